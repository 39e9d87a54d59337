//! Commands on a machine that has joined before.

use std::fs;
use std::process::Command;

use super::{Machine, token_in, wait_registered, wait_status};
use crate::support::{SMARTSWITCH, assert_has, said};

#[test]
fn join_brings_back_a_node_that_has_left_and_knows_no_peer() {
    let (first, second) = (Machine::new(), Machine::new());
    let token = first.init();
    let issuer = first.start();
    second.join(&token);
    second.edit(&format!("{}:6364", first.address), &format!("{}:6363", first.address));
    fs::write(second.pki("peers.json"), "{}").unwrap();
    fs::write(second.home.join("data/left"), "").unwrap();

    // A folder in its place fails the write of the certificate, as a full disk would.
    fs::create_dir(second.pki("node.next")).unwrap();
    second.refuses(&["join", &token], "cannot write");
    fs::remove_dir(second.pki("node.next")).unwrap();
    assert_has(&said(&mut second.command_at("127.0.0.1", &["join", &token]), 1), &["leave --address out"]);

    assert_has(&second.join(&token), &["it had left the fleet", "smartswitch run --config"]);
    let _member = second.start();
    wait_registered(&issuer, &second);
}

#[test]
fn the_former_first_node_joins_its_successor_and_keeps_its_id() {
    let (first, second) = (Machine::new(), Machine::new());
    let token = first.init();
    let issuer = first.start();
    second.join(&token);
    drop(issuer);
    second.edit(
        &format!("server = \"{}\"", first.join_address()),
        &format!("listen = \"{}\"", second.join_address()),
    );
    wait_status(&second.start(), "copy it from the issuer's backup");

    fs::copy(first.pki("ca.key"), second.pki("ca.key")).unwrap();
    let heir = second.start();
    let old = first.certificate();
    assert_has(&first.join(&token_in(&heir.run("token create", 0))), &["the issuer has moved"]);
    assert_ne!(first.certificate(), old);
    assert_eq!(first.certificate().node, old.node);
}

#[test]
fn a_token_that_cannot_be_saved_does_not_exist() {
    let first = Machine::new();
    first.init();
    let issuer = first.start();
    let before = issuer.run("token list", 0);
    fs::create_dir(first.pki("ledger.new")).unwrap();
    assert_has(&issuer.run("token create", 1), &["cannot write"]);
    assert_eq!(issuer.run("token list", 0), before);
}

#[test]
fn root_recovery_commands_use_the_configuration_of_the_machine() {
    let machine = Machine::new();
    let data = machine.home.join("data");
    let other = machine.home.join("other");
    fs::create_dir(machine.home.join("smartswitch")).unwrap();
    fs::write(machine.home.join("smartswitch/node.toml"), format!("[node]\nid = '2a'\ndata = {data:?}\n"))
        .unwrap();
    let recover = |options: &[&str], code| {
        // In a new user namespace the command is not root, and so does not read /etc.
        let mut command = Command::new("unshare");
        command.args(["--user", SMARTSWITCH, "directory", "recover", "--empty"]).args(options);
        said(command.env("XDG_CONFIG_HOME", &machine.home).env("STATE_DIRECTORY", &other), code)
    };
    assert_has(&recover(&[], 0), &["node 000000000000002a"]);
    assert_has(
        &recover(&["--data", data.to_str().unwrap()], 0),
        &["node 000000000000002a", "data/directory.before-"],
    );
    assert_has(&recover(&["--data", other.to_str().unwrap()], 0), &["node 0000000000000001"]);
    fs::write(data.join("left"), "").unwrap();
    assert_has(&recover(&[], 1), &["has left its fleet"]);
}

#[test]
fn a_late_failure_of_join_changes_no_file() {
    let [first, second, third] = [(); 3].map(|()| Machine::new());
    let token = first.init();
    let _issuer = first.start();

    // The certificate and the shared configuration of an earlier run stay as they are.
    second.join(&token);
    fs::write(second.home.join("data/shared-config.json"), "{}").unwrap();
    second.write_config("[embedded]\ncolour = 1\n");
    second.refuses(&["join", &token], "unknown key `colour`");

    // A folder in place of the marker fails the last step, when the configuration is written already.
    fs::create_dir_all(third.home.join("data/left")).unwrap();
    third.refuses(&["join", &token], "cannot remove");
}

#[test]
fn a_failed_restore_stores_no_new_id_and_keeps_an_old_one() {
    let machine = Machine::new();
    let data = machine.home.join("data");
    machine.write_config(&format!("[node]\nid = 'auto'\ndata = {data:?}\n"));
    let backup = machine.home.join("backup");
    fs::write(&backup, "not a backup").unwrap();
    let mut restore = Command::new(SMARTSWITCH);
    restore.args(["directory", "restore"]).arg(&backup).arg("--config").arg(machine.config());
    let id_file = data.join("node-id");

    said(&mut restore, 1);
    assert!(!id_file.exists());

    fs::create_dir_all(&data).unwrap();
    fs::write(&id_file, "2a\n").unwrap();
    said(&mut restore, 1);
    assert_eq!(fs::read_to_string(&id_file).unwrap(), "2a\n");
}
