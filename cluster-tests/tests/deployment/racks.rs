//! Runs the programs in `cluster-tests/racks`, which deploy fleets with `site.yml`.

use std::process::Command;

use cluster_tests::rack::smartswitch_binary;

use crate::lab::{ops, run};

/// Debian's Python, which has the clients that apt installs.
const PYTHON: &str = "/usr/bin/python3";

/// Returns a command that starts `hosts` lab hosts, and then runs the Python module `cluster-tests.racks.PROGRAM`.
fn in_lab(hosts: usize, program: &str) -> Command {
    let mut lab = Command::new(ops().join("lab/hosts"));
    lab.current_dir(ops().join("..")).arg(hosts.to_string());
    lab.args([PYTHON, "-B", "-m"]).arg(format!("cluster-tests.racks.{program}"));
    lab
}

fn passes(hosts: usize, program: &str, arguments: &[&str]) {
    let mut lab = in_lab(hosts, program);
    assert!(lab.arg(smartswitch_binary().unwrap()).args(arguments).status().unwrap().success());
}

#[test]
fn long_switches_serve_hadoop_memcached_and_a_stream_through_changes() {
    let built = run(&mut Command::new(ops().join("releases")));
    let (_, last_release) = built.trim().split_once('=').unwrap();
    passes(4, "test_example", &[last_release]);
}

#[test]
fn long_the_playbook_reports_failures_and_protects_the_fleet() {
    passes(3, "test_failures", &[]);
}

#[test]
fn long_the_role_makes_a_bridge_that_survives_changes_and_reboots() {
    assert!(in_lab(1, "test_bridge").status().unwrap().success());
}

#[test]
fn no_failed_step_of_the_bridges_script_cuts_the_host_off() {
    let mut test = Command::new("unshare");
    test.current_dir(ops().join("..")).args(["--mount", "--net"]);
    run(test.args([PYTHON, "-B", "-m", "cluster-tests.racks.test_bridge_script"]));
}

#[test]
fn the_role_decides_correctly_and_documents_its_variables() {
    run(Command::new(PYTHON).current_dir(ops().join("..")).args([
        "-B",
        "-m",
        "cluster-tests.racks.test_role",
    ]));
}

#[test]
fn the_playbooks_refuse_slips_in_the_inventory() {
    let mut test = Command::new("unshare");
    run(test.current_dir(ops().join("..")).args([
        "--mount",
        PYTHON,
        "-B",
        "-m",
        "cluster-tests.racks.test_slips",
    ]));
}
