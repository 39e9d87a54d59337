//! Purges and pins reach a node that was down. Node 0 is the directory's only member.

use crate::client::get;
use crate::nodes::{Nodes, STALE};
use crate::origin::Origin;
use crate::support::wait;
use crate::{MIB, random};

const CATCHES_UP: &str = "it will catch up when it returns";

fn origin() -> Origin {
    let file = random(1, MIB);
    Origin::start(move |request| request.file("1", file))
}

/// Brings a file to the disk of node 1, and keeps it there.
fn pin(nodes: &Nodes, path: &str) {
    nodes.shell.run(&nodes.command(0, &format!("get {path} --nodes 2 --pin 1h")));
}

fn serves(nodes: &Nodes, node: usize, path: &str) -> bool {
    get(&nodes.url(node, path), &[]).status == 200
}

/// Returns whether node 1 has pinned exactly these files.
fn has_pinned(nodes: &Nodes, names: &[&str]) -> bool {
    let list = get(&format!("http://{}/api/content/cached?path=/web", nodes[1].admin), &[]).body;
    let list: Vec<serde_json::Value> = serde_json::from_slice(&list).unwrap_or_default();
    let pinned = list.iter().filter(|file| !file["pinned_until"].is_null());
    pinned.filter_map(|file| file["name"].as_str()).eq(names.iter().copied())
}

/// Stops node 0, and replaces its directory by the file `old.backup`.
fn restore_old_backup(nodes: &mut Nodes) {
    nodes.stop(0);
    let restore = format!("'{}' directory restore old.backup --config 0.toml", crate::support::SMARTSWITCH);
    nodes.shell.run(&format!("rm -r data-0/directory && {restore}"));
}

#[test]
fn long_a_returning_node_purges_and_pins_what_it_has_missed() {
    let origin = origin();
    let mut nodes = Nodes::start_each([&origin.section("web", STALE), ""]);
    ["web/kept", "web/leaked"].iter().for_each(|path| pin(&nodes, path));
    nodes.stop(1);
    for command in [
        "get web/new --nodes all --pin 1h",
        "get web/old --nodes all --pin 1h",
        "forget web/old",
        "forget web/leaked",
    ] {
        nodes.shell.assert_fails(&nodes.command(0, command), CATCHES_UP);
    }
    let private = nodes.command(0, "get web/private --nodes all --pin 1h -H 'Authorization: Bearer secret'");
    nodes.shell.assert_fails(&private, "it will miss this");
    nodes.shell.run("test -s data-0/records && ! grep -q secret data-0/records");
    nodes.resume(1);
    wait("the replay", || has_pinned(&nodes, &["kept", "new"]).then_some(()));
    origin.leave();
    assert_eq!([0, 1].map(|node| serves(&nodes, node, "web/leaked")), [false; 2]);
}

#[test]
fn long_a_purge_spares_later_files_and_a_node_serves_them_without_a_directory() {
    let origin = origin();
    let mut nodes = Nodes::start(&origin.section("web", STALE));
    nodes.shell.run(&nodes.command(0, "forget web"));
    pin(&nodes, "web/later");
    wait("the saved cursor", || nodes.shell.home.join("data-1/purged").exists().then_some(()));
    nodes.stop(0);
    origin.leave();
    nodes.restart(1);
    assert!(serves(&nodes, 1, "web/later"));
    let said = nodes.shell.run(&nodes.command(1, "forget web/later --nodes 2 2>&1"));
    assert!(
        said.contains("has forgotten it") && said.contains("absent nodes will miss this purge"),
        "{said}"
    );
}

#[test]
fn long_an_old_backup_does_not_undo_a_purge() {
    let origin = origin();
    let mut nodes = Nodes::start(&origin.section("web", ""));
    ["web/kept", "web/leaked"].iter().for_each(|path| pin(&nodes, path));
    nodes.shell.run(&nodes.command(0, "directory backup old.backup"));
    nodes.stop(1);
    nodes.shell.assert_fails(&nodes.command(0, "forget web/leaked"), CATCHES_UP);
    restore_old_backup(&mut nodes);
    (0..2).for_each(|node| nodes.resume(node));
    wait("the replay", || has_pinned(&nodes, &["kept"]).then_some(()));
}

#[test]
fn long_a_returning_node_does_not_undo_a_purge_that_followed_a_restore() {
    let origin = origin();
    let mut nodes = Nodes::start(&origin.section("web", ""));
    ["web/kept", "web/leaked"].iter().for_each(|path| pin(&nodes, path));
    nodes.shell.run(&nodes.command(0, "directory backup old.backup"));
    // Node 1 gets a higher version of the record than the restored directory will have.
    for name in ["first", "second", "third"] {
        nodes.shell.run(&nodes.command(0, &format!("forget web/{name}")));
    }
    wait("the mirror", || {
        nodes.shell.run("grep -c third data-1/records || true").starts_with('1').then_some(())
    });
    nodes.stop(1);
    restore_old_backup(&mut nodes);
    nodes.shell.run("rm data-0/records");
    nodes.resume(0);
    let forget = nodes.command(0, "forget web/leaked") + " 2>&1 || true";
    wait("the purge", || nodes.shell.run(&forget).contains(CATCHES_UP).then_some(()));
    nodes.resume(1);
    wait("the replay", || has_pinned(&nodes, &["kept"]).then_some(()));
}
