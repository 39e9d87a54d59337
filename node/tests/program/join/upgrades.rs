//! Upgrades of a node in a fleet.

use std::fs;
use std::net::UdpSocket;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::{Command, Stdio};

use cluster_tests::upgrade::{Successor, has_ended};

use super::{Machine, wait_registered, with_own_pki};
use crate::support::{Node, SMARTSWITCH, assert_has};

#[test]
fn an_upgrade_to_a_taken_port_of_the_fabric_is_refused() {
    let [machine] = with_own_pki();
    let node = machine.start();
    let taken = UdpSocket::bind((machine.address, 0)).unwrap();
    let address = taken.local_addr().unwrap();
    machine.edit(":6364'", &format!(":{}'", address.port()));
    // The playbook reloads first. The new port is then in the configuration in force, but not open.
    node.run("reload", 0);
    assert_has(&node.run("upgrade", 1), &["goes on serving", &format!("cannot listen on {address} (udp)")]);
    assert!(!has_ended(node.pid()));
    node.run("status", 0);
}

#[test]
fn an_upgrade_is_refused_if_a_shared_version_arrives_after_its_check() {
    let machine = Machine::new();
    machine.init();
    machine.edit(
        "[directory]",
        "[[origin]]\nname = 'web'\nurl = 'http://127.0.0.1:1/'\nfleet = true\n[directory]",
    );
    let binary = machine.home.join("smartswitch");
    symlink(SMARTSWITCH, &binary).unwrap();
    let config = machine.config();
    let node =
        Node::start_by(Command::new(&binary), &["--config", config.to_str().unwrap()], Stdio::inherit());
    wait_registered(&node, &machine);
    node.run("config apply", 0);

    fs::remove_file(&binary).unwrap();
    let script = format!(
        "#!/bin/sh\n'{SMARTSWITCH}' config rollback --admin {} >&2\nexec '{SMARTSWITCH}' \"$@\"\n",
        node.admin
    );
    fs::write(&binary, script).unwrap();
    fs::set_permissions(&binary, fs::Permissions::from_mode(0o755)).unwrap();
    assert_has(&node.run("upgrade", 1), &["goes on serving", "has changed after its check"]);
    assert_has(&node.run("config rollback", 0), &["applied version 3"]);
}

#[test]
fn long_a_new_process_that_gets_no_lease_gives_the_node_back() {
    let machines = with_own_pki::<2>();
    let [_first, second] = machines.each_ref().map(Machine::start);
    wait_registered(&second, &machines[1]);
    // The files of another CA pass the check, but the first node refuses them.
    let foreign = with_own_pki::<2>();
    let [own_folder, foreign_folder] = [&machines[1], &foreign[1]].map(|machine| machine.pki(""));
    machines[1].edit(own_folder.to_str().unwrap(), foreign_folder.to_str().unwrap());
    let said = second.run("upgrade", 1);
    let _replacement = Successor(said.split_whitespace().last().unwrap().parse().expect(&said));
    assert_has(&said, &["lease", "serve again"]);
    wait_registered(&second, &machines[0]);
}
