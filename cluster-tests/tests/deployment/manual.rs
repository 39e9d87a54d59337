//! Runs the programs in `cluster-tests/manual`, which follow the manual's guides as they are written.

use std::process::Command;

use cluster_tests::rack::smartswitch_binary;

use crate::lab::ops;

fn passes(python: &mut Command, program: &str) {
    python.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    python.args(["-B", "-m"]).arg(format!("cluster-tests.manual.{program}"));
    assert!(python.arg(smartswitch_binary().unwrap()).status().unwrap().success());
}

#[test]
fn long_keepalived_moves_the_address_for_a_failure_but_not_for_an_upgrade() {
    passes(&mut Command::new("python3"), "keepalived");
}

#[test]
fn long_keepalived_moves_a_vip_of_the_packet_path_in_both_directions() {
    passes(&mut Command::new("python3"), "keepalived_vip");
}

#[test]
fn long_the_recovery_procedures_work_as_written() {
    passes(Command::new(ops().join("lab/hosts")).args(["4", "python3"]), "recovery");
}
