//! The directory of one node: its configuration, its data, and the command line.

use std::io::BufReader;
use std::path::Path;
use std::process::Stdio;

use crate::support::{Node, assert_has, fresh_directory, line, said, smartswitch, wait, write_config};
use crate::troubles::wait_for_fault;
use nix::sys::signal::Signal;
use serde_json::Value;

/// Runs `smartswitch directory`, which has to end with `code`. Returns all that it prints.
fn directory(node: &Node, arguments: &[&str], code: i32) -> String {
    said(node.command("directory").args(arguments), code)
}

fn json(node: &Node, arguments: &[&str]) -> Value {
    serde_json::from_str(&directory(node, &[arguments, &["--json"]].concat(), 0)).unwrap()
}

/// Waits until the node is registered: then everything else is there, too.
fn registered(node: &Node) -> Value {
    wait("the node's registration", || {
        let listed = node.command("directory ls /node --json").output().unwrap();
        let entries: Value = serde_json::from_slice(&listed.stdout).ok()?;
        entries.get(0).cloned()
    })
}

fn restarted(data: &Path) -> Node {
    let data = data.to_str().unwrap();
    Node::start_with(&["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--data", data])
}

#[test]
fn a_node_without_a_configuration_is_a_directory_of_its_own() {
    let node = Node::start();
    assert!(node.ready.contains("directory (node 0000000000000001), "), "{}", node.ready);
    let entry = registered(&node);
    assert_eq!((&entry["name"], &entry["kind"]), (&"/node/0000000000000001".into(), &"node".into()));
    let status = json(&node, &["status"]);
    let shard = &status["shards"][0];
    assert_eq!((&shard["from"], &shard["until"]), (&"/".into(), &Value::Null));
    assert_eq!(shard["leader"], "0000000000000001");
    assert_eq!(shard["members"][0]["role"], "leader");
    let shown = directory(&node, &["status"], 0);
    assert!(shown.contains("/ to the end  1 name  led by 0000000000000001"), "{shown}");
    assert!(shown.contains("knows nodes 1"), "{shown}");
    let members = directory(&node, &["members"], 0);
    assert!(members.contains("node 0000000000000001  leads 1 shard  rack default  alone"), "{members}");
    let resolved = directory(&node, &["resolve", "/a/b"], 0);
    assert!(resolved.starts_with("/a/b\n") && resolved.contains("copies     none"), "{resolved}");
    assert_eq!(json(&node, &["resolve", "/a/b", "--local"])["name"], "/a/b");

    let status = node.status();
    assert_eq!(status["directory"]["node"], "0000000000000001");
    node.wait_metric("smartswitch_directory_leads", 1.0);
    assert!(node.metric("smartswitch_directory_syncs_total") > 0.0);
    assert!(node.data.join("directory/IDENTITY").exists());
}

#[test]
fn what_the_directory_knows_outlives_the_node() {
    let data = fresh_directory();
    let mut node = restarted(&data);
    let before = registered(&node)["epoch"].as_u64().unwrap();
    assert!(node.stop(Signal::SIGTERM).success());
    let node = restarted(&data);
    // The same node in another life, in the log that it had.
    wait("a later epoch", || (registered(&node)["epoch"].as_u64().unwrap() > before).then_some(()));
    drop(node);
    let node = restarted(&data);
    wait("a later epoch, after a kill", || {
        (registered(&node)["epoch"].as_u64().unwrap() > before).then_some(())
    });
}

#[test]
fn a_watch_tells_what_is_there() {
    let node = Node::start();
    registered(&node);
    let mut watch = node.command("directory watch /node --json").stdout(Stdio::piped()).spawn().unwrap();
    let told = line(&mut BufReader::new(watch.stdout.take().unwrap()));
    _ = watch.kill();
    _ = watch.wait();
    let told: Value = serde_json::from_str(&told).unwrap();
    assert_eq!(told["listing"]["entries"][0]["name"], "/node/0000000000000001");
}

#[test]
fn a_backup_becomes_the_data_of_another_node() {
    let node = Node::start();
    registered(&node);
    let (place, data) = (fresh_directory(), fresh_directory());
    let file = place.join("backup");
    let file = file.to_str().unwrap();
    let backup = json(&node, &["backup", file]);
    assert_eq!((&backup["shards"], backup["bytes"].as_u64().unwrap() > 100), (&1.into(), true));
    assert_has(&directory(&node, &["backup", file], 1), &["give a file that does not exist yet"]);

    let restore = |data: &Path, code| {
        smartswitch(&["directory", "restore", file, "--data", data.to_str().unwrap()], code)
    };
    restore(&data, 0);
    let other = restarted(&data);
    assert_eq!(json(&other, &["ls", "/node", "--local"])[0]["name"], "/node/0000000000000001");
    drop(other);
    assert_has(&restore(&data, 1), &["already has a directory"]);
    let bytes = std::fs::read(file).unwrap();
    std::fs::write(file, &bytes[..bytes.len() - 1]).unwrap();
    let data = fresh_directory();
    assert_has(&restore(&data, 1), &["unexpected end"]);
    assert!(!data.join("directory").exists(), "nothing is made of half a backup");
}

#[test]
fn data_that_cannot_be_used_is_told_with_a_remedy() {
    let data = fresh_directory();
    let node = restarted(&data);
    registered(&node);
    let assert_waits = |id: &str, remedy: &str| {
        let text = format!(
            "[node]\nid = \"{id}\"\ndata = {data:?}\n[admin]\nlisten = \"127.0.0.1:0\"\n[directory]\n"
        );
        wait_for_fault(&Node::start_file(&write_config(&format!("directory-{id}"), &text)), "store", remedy);
    };
    assert_waits("1", "stop that one first");
    // Who did not ask for a directory does without.
    let other = restarted(&data);
    assert_has(&directory(&other, &["status"], 1), &["has no part in a directory"]);
    assert!(!other.ready.contains("directory"));

    drop(node);
    assert_waits("2", "give each node its own folder");
    let identity = data.join("directory/IDENTITY");
    std::fs::write(&identity, "smartswitch directory\nformat 9\nnode 0000000000000001\n").unwrap();
    assert_waits("1", "upgrade this node");
    std::fs::write(&identity, "nonsense").unwrap();
    assert_waits("1", "delete only `directory`");
}

#[test]
fn what_cannot_be_asked_is_said() {
    let node = Node::start_configured("no-directory", "", "");
    assert_has(&directory(&node, &["ls", "/"], 1), &["add [directory] to its configuration"]);
    let (status, body) = node.http("/api/directory");
    assert_eq!((status, body.contains("[directory]")), (404, true));

    let node = Node::start();
    registered(&node);
    directory(&node, &["resolve", "no name"], 2);
    assert_has(&directory(&node, &["add-node", "2"], 1), &["node 0000000000000002 is not registered"]);
    directory(&node, &["remove-node", "1"], 1);
    assert_eq!(node.post_as_page("/api/directory/remove-node?node=1"), 403);

    let help = smartswitch(&["directory", "--help"], 0);
    assert_has(&help, &["add-node 2", "backup", "docs/joining.md#the-directory"]);
    assert!(help.find("\n  recover ").unwrap() < help.find("\n  resolve ").unwrap(), "{help}");
}

#[test]
fn a_shard_is_split_by_hand() {
    let node = Node::start();
    registered(&node);
    let split = json(&node, &["split", "/hdfs"]);
    assert_eq!(
        (&split["at"], &split["shard"], &split["leader"]),
        (&"/hdfs".into(), &"0000000000000001".into(), &"0000000000000001".into())
    );
    let status = json(&node, &["status"]);
    let range = |shard: &Value| (shard["id"].clone(), shard["from"].clone(), shard["until"].clone());
    let shards: Vec<_> = status["shards"].as_array().unwrap().iter().map(range).collect();
    assert_eq!(
        shards,
        [
            (split["shard"].clone(), "/".into(), "/hdfs".into()),
            (split["new"].clone(), "/hdfs".into(), Value::Null)
        ]
    );
    let said = directory(&node, &["split", "/mc"], 0);
    // In the order of names a shorter component is before a longer one.
    let expected = "shard 0000000000000001 keeps the names before /mc; those from it on are shard ";
    assert!(said.starts_with(expected) && said.contains("led by 0000000000000001"), "{said}");
    for (prefix, expected) in [
        ("/hdfs", "begins with /hdfs already"),
        ("/", "shard 0000000000000001 begins with / already"),
        ("/node/1", "names of nodes"),
    ] {
        assert_has(&directory(&node, &["split", prefix], 1), &[expected]);
    }
    assert_eq!(node.post_as_page("/api/directory/split?prefix=/x"), 403);
}
