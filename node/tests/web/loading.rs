//! Requests, writes, purges and upgrades while a drive of node 1 loads its index. Only a build with debug assertions can hold a load.
#![cfg(debug_assertions)]

use std::process::Stdio;

use crate::client::{get, send};
use crate::nodes::Nodes;
use crate::origin::{Flag, Origin, Reply};
use crate::support::wait_true;

/// The index stays loading while this file exists.
const HOLD_FILE: &str = "disk-1/smartswitch-hold-load";

/// Leaves node 1 stopped, with the version `old` of `web/a` and `web/b` on its disk. The origin then has the version `new`.
fn stopped_with_old_files() -> (Origin, Nodes) {
    let changed = Flag::new();
    let origin = Origin::start(move |request| {
        let version = if changed.is_set() { "new" } else { "old" };
        request.file(version, version.as_bytes()).with("cache-control", "public, max-age=9000")
    });
    let mut nodes = Nodes::start(&origin.section("web", "honor_max_age = true"));
    assert_reads(&nodes, "web/a", "old");
    assert_reads(&nodes, "web/b", "old");
    nodes.stop(1);
    changed.set();
    nodes.shell.write(HOLD_FILE, "");
    (origin, nodes)
}

/// Gives node 1 a second drive, which is empty and so in use at once.
fn add_drive(nodes: &Nodes) {
    nodes.shell.run(r#"sed -i -E "s|^disk = '(.*)'|disk = ['\1', '\1-empty']|" 1.toml"#);
}

fn is_loading(nodes: &Nodes) -> bool {
    nodes[1].status()["content"]["store"]["disk"]["is_loading"].as_bool().unwrap()
}

fn finish_load(nodes: &Nodes) {
    assert!(is_loading(nodes));
    nodes.shell.run(&format!("rm {HOLD_FILE}"));
    wait_true("the end of the load", || !is_loading(nodes));
}

#[track_caller]
fn assert_reads(nodes: &Nodes, path: &str, version: &str) {
    assert_eq!(String::from_utf8_lossy(&get(&nodes.url(1, path), &[]).body), version, "{path}");
}

#[test]
fn a_write_during_the_load_invalidates_the_file_on_the_drive() {
    let (_origin, mut nodes) = stopped_with_old_files();
    nodes.resume(1);
    send("PUT", &nodes.url(1, "web/a"), &[], b"new");
    finish_load(&nodes);
    assert_reads(&nodes, "web/a", "new");
    assert_reads(&nodes, "web/b", "old");
}

#[test]
fn a_write_during_the_load_outlasts_a_later_restart() {
    let (_origin, mut nodes) = stopped_with_old_files();
    add_drive(&nodes);
    nodes.resume(1);
    send("PUT", &nodes.url(1, "web/a"), &[], b"new");
    finish_load(&nodes);
    wait_true("the invalidation", || nodes.log(1).contains("out of use are invalidated"));
    nodes.restart(1);
    assert_reads(&nodes, "web/a", "new");
    assert_reads(&nodes, "web/b", "old");
}

#[test]
fn a_refusal_during_the_load_outlasts_a_restart_right_after_it() {
    let is_closed = Flag::new();
    let origin = Origin::start(move |request| match is_closed.is_set() {
        true => Reply::new(403, "closed"),
        false => request.file("old", b"old").with("cache-control", "public, max-age=9000"),
    });
    let mut nodes = Nodes::start(&origin.section("web", "honor_max_age = true"));
    assert_reads(&nodes, "web/a", "old");
    assert_reads(&nodes, "web/b", "old");
    nodes.stop(1);
    is_closed.set();
    nodes.shell.write(HOLD_FILE, "");
    nodes.resume(1);
    assert_reads(&nodes, "web/a", "closed");
    finish_load(&nodes);
    nodes.restart(1);
    assert_reads(&nodes, "web/a", "closed");
    assert_reads(&nodes, "web/b", "old");
}

#[test]
fn a_missed_purge_is_done_before_the_loaded_drive_serves() {
    let (_origin, mut nodes) = stopped_with_old_files();
    nodes.shell.assert_fails(&nodes.command(0, "forget web/a --nodes 2"), "it will catch up");
    nodes.resume(1);
    assert_reads(&nodes, "web/c", "new");
    finish_load(&nodes);
    assert_reads(&nodes, "web/a", "new");
    assert_reads(&nodes, "web/b", "old");
}

#[test]
fn a_purge_waits_for_the_load_and_requests_do_not() {
    let (_origin, mut nodes) = stopped_with_old_files();
    add_drive(&nodes);
    nodes.resume(1);
    assert_reads(&nodes, "web/c", "new");
    let mut purge = nodes[1].command("forget web/a").stdout(Stdio::null()).spawn().unwrap();
    wait_true("the purge", || nodes.log(1).contains("a purge waits"));
    assert_reads(&nodes, "web/c", "new");
    finish_load(&nodes);
    assert!(purge.wait().unwrap().success());
    assert_reads(&nodes, "web/a", "new");
    assert_reads(&nodes, "web/b", "old");
}

#[test]
fn an_upgrade_succeeds_although_the_new_process_is_still_loading() {
    let (_origin, mut nodes) = stopped_with_old_files();
    nodes.shell.run(&format!("rm {HOLD_FILE}"));
    nodes.resume(1);
    assert_reads(&nodes, "web/a", "old");
    nodes.shell.write(HOLD_FILE, "");
    let _successor = nodes[1].upgrade();
    wait_true("the status of the new process", || is_loading(&nodes));
    assert_reads(&nodes, "web/c", "new");
    finish_load(&nodes);
    assert_reads(&nodes, "web/b", "old");
}
