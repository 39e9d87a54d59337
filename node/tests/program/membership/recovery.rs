//! Running nodes follow a recovered, restored or empty directory, and publish their disks again.

use std::fs;
use std::process::Command;

use cluster_tests::config::peer_section;
use nix::sys::signal::Signal;

use super::{Site, three_voters, wait_for_origin};
use crate::health::wait_for;
use crate::support::{Node, SMARTSWITCH, assert_has, smartswitch, wait};
use crate::troubles::wait_for_fault;

impl Site {
    /// Runs `smartswitch directory` with the configuration of node `id`.
    fn offline(&self, id: usize, words: &[&str], code: i32) -> String {
        let config = self.home.join(format!("{id}.toml"));
        smartswitch(&[&["directory"], words, &["--config", config.to_str().unwrap()]].concat(), code)
    }

    fn delete_directory(&self, id: usize) {
        fs::remove_dir_all(self.home.join(format!("data-{id}/directory"))).unwrap();
    }

    /// Replaces the store of a node by the one that it has set aside.
    fn put_old_store_back(&self, id: usize) {
        let data = self.home.join(format!("data-{id}"));
        let mut paths = fs::read_dir(&data).unwrap().map(|entry| entry.unwrap().path());
        let kept = paths.find(|path| path.to_string_lossy().contains("directory.before-")).unwrap();
        fs::rename(data.join("directory"), data.join("directory.unwanted")).unwrap();
        fs::rename(kept, data.join("directory")).unwrap();
    }

    /// Starts node 2 with a disk.
    fn start_cache(&self) -> Node {
        let disk = format!("disk = {:?}\ncapacity = '1GiB'", self.home.join("disk"));
        self.start_sections(2, "", &disk)
    }
}

fn wait_for_text(node: &Node, command: &str, text: &str) {
    let says = || {
        let output = node.command(command).output().unwrap();
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).contains(text).then_some(())
    };
    wait(&format!("`{text}` from `{command}`"), says);
}

fn cache_a_file(cache: &Node, voter: &Node) {
    wait_for_origin(cache, 1, true);
    cache.run("get folder-1/a --nodes all", 0);
    wait_for_copy(voter);
}

fn wait_for_copy(voter: &Node) {
    wait_for_text(voter, "directory ls /files", "seg=0");
}

fn add_voter(leader: &Node, id: usize) {
    let command = format!("directory add-node {id}");
    wait("the old voter's return", || {
        leader.command(&command).output().unwrap().status.success().then_some(())
    });
}

/// Restarts a voter with an empty store, and waits until it is barred.
fn bar(site: &Site, mut voter: Node, id: usize) -> Node {
    voter.stop(Signal::SIGKILL);
    site.delete_directory(id);
    let barred = site.start(id);
    wait_for_fault(&barred, "barred", "docs/recovery.md#a-voter-has-a-new-store");
    assert_has(&barred.run(&format!("get folder-{id}/a -o -"), 0), &["content"]);
    assert_eq!(barred.status()["directory"]["replicas"], serde_json::json!([]));
    barred
}

#[test]
fn a_barred_voter_serves_and_may_be_added_again_after_its_removal() {
    let site = Site::new();
    let [first, _second, third] = three_voters(&site);
    let third = bar(&site, third, 3);
    first.run("directory remove-node 3", 0);
    add_voter(&first, 3);
    wait_for(&third, "status", 0, "directory");
}

#[test]
fn a_barred_second_voter_follows_the_recovery_of_the_first() {
    let site = Site::new();
    let mut first = site.start(1);
    let second = site.start(2);
    add_voter(&first, 2);
    let second = bar(&site, second, 2);
    first.stop(Signal::SIGKILL);
    site.offline(1, &["recover"], 0);
    let first = site.start(1);
    add_voter(&first, 2);
    wait_for(&second, "status", 0, "directory");
}

#[test]
fn a_survivor_starts_over_and_old_voters_keep_their_replicas_and_vote_again() {
    let site = Site::new();
    let [mut first, mut second, third] = three_voters(&site);
    assert_has(&site.offline(1, &["recover"], 1), &["in use by another process"]);
    first.run("directory split /origin", 0);
    second.stop(Signal::SIGKILL);
    first.stop(Signal::SIGKILL);
    assert_has(&site.offline(1, &["recover"], 0), &["2 recovered shards"]);
    let (mut second, first) = (site.start(2), site.start(1));
    for (id, old) in [(2, &second), (3, &third)] {
        wait_for_text(old, "status", &format!("data-{id}/directory.before-"));
        assert_eq!(old.http("/healthz/content").0, 200);
        wait_for_text(old, "directory ls /origin", "folder-1");
        add_voter(&first, id);
    }

    // The restore was a mistake.
    second.stop(Signal::SIGKILL);
    site.put_old_store_back(2);
    assert_has(&site.offline(2, &["recover"], 0), &["2 recovered shards"]);
    let second = site.start(2);
    add_voter(&second, 1);
}

#[test]
fn an_old_store_that_is_put_back_does_not_vote_a_second_time() {
    let site = Site::new();
    let [mut first, mut second, _third] = three_voters(&site);
    first.stop(Signal::SIGKILL);
    site.offline(1, &["recover"], 0);
    let first = site.start(1);
    add_voter(&first, 2);
    second.stop(Signal::SIGKILL);
    site.put_old_store_back(2);
    let output = Command::new("timeout")
        .args(["60", SMARTSWITCH, "run", "--config"])
        .arg(site.home.join("2.toml"))
        .output();
    assert_has(&String::from_utf8_lossy(&output.unwrap().stderr), &["has node 0000000000000002 as a voter"]);
}

#[test]
fn a_node_without_a_replica_starts_an_empty_directory_and_the_only_voter_joins_it() {
    let site = Site::new();
    let (first, mut second) = (site.start(1), site.start(2));
    wait_for_origin(&second, 1, true);
    assert_has(&site.offline(2, &["recover", "--empty"], 1), &["in use by another process"]);
    second.stop(Signal::SIGTERM);
    assert_has(&site.offline(2, &["recover"], 1), &["has no replica"]);
    assert_has(&site.offline(2, &["recover", "--empty"], 0), &["the empty directory"]);
    let second = site.start(2);
    wait_for_text(&first, "status", "data-1/directory.before-");
    wait_for_origin(&second, 1, true);
    add_voter(&second, 1);
}

#[test]
fn a_restored_directory_learns_what_was_cached_after_the_backup() {
    let site = Site::new();
    let (mut first, cache) = (site.start(1), site.start_cache());
    wait_for_text(&first, "directory ls /published", "/published/0");
    let backup = site.home.join("backup");
    first.run(&format!("directory backup {}", backup.display()), 0);
    cache_a_file(&cache, &first);
    first.stop(Signal::SIGTERM);
    site.delete_directory(1);
    site.offline(1, &["restore", backup.to_str().unwrap()], 0);
    let (first, _third) = (site.start(1), site.start(3));
    wait_for_copy(&first);
    wait_for_origin(&cache, 3, true);
}

#[test]
fn long_an_empty_directory_learns_the_disks_and_so_does_one_that_has_removed_the_node() {
    let site = Site::new();
    let (mut first, mut cache) = (site.start(1), site.start_cache());
    cache_a_file(&cache, &first);
    first.stop(Signal::SIGTERM);
    site.delete_directory(1);
    let (first, _third) = (site.start(1), site.start(3));
    wait_for_origin(&cache, 3, true);
    wait_for_copy(&first);
    wait_for_origin(&first, 2, true);

    cache.stop(Signal::SIGTERM);
    first.run("directory remove-node 2", 0);
    assert_eq!(first.run("directory ls /files --json", 0).trim(), "[]");
    let _cache = site.start_cache();
    wait_for_copy(&first);
}

#[test]
fn emptied_founders_join_a_directory_that_another_node_has_restored() {
    let site = Site::new();
    let mut first = site.start(1);
    wait_for_text(&first, "directory ls /origin", "folder-1");
    let backup = site.home.join("backup");
    first.run(&format!("directory backup {}", backup.display()), 0);
    first.stop(Signal::SIGTERM);
    site.delete_directory(1);
    site.offline(1, &["restore", backup.to_str().unwrap()], 0);
    let first = site.start(1);
    let _founders = [(2, 3), (3, 2)].map(|(id, other)| {
        let peer = peer_section(other, site.addresses[other - 1]);
        site.start_with(id, &format!("founders = ['2', '3']\n{peer}"))
    });
    [2, 3].into_iter().for_each(|id| wait_for_origin(&first, id, true));
}
