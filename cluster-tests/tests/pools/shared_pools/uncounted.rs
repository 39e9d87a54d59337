//! Writers that the caching nodes may not count as members, and nodes whose settings differ.

use std::process::Command;
use std::time::Duration;

use cluster_tests::fleet::{Fleet, address, id};
use cluster_tests::rack::{run, smartswitch_binary};
use nix::sys::signal::Signal;

use super::{FABRIC, NODES, Shared, assert_writes_are_seen, pool, set};

const LEASE: Duration = Duration::from_secs(1);
const WRITES: u32 = 20;

/// Starts the nodes, with the first one as the only voter. Returns when the second one caches the key `a`.
fn start(name: &str) -> Shared {
    let mut shared = Shared::prepare(name, LEASE, FABRIC);
    for node in NODES {
        shared.fleet.configure(node, &[1], "");
        shared.fleet.add_sections(node, &pool(node, &shared.servers, LEASE, FABRIC));
        shared.fleet.start(node);
    }
    NODES.iter().for_each(|node| shared.fleet.registered(1, *node));
    set(1, "a", "v");
    shared.wait_hit(2, "a");
    shared
}

fn reload(fleet: &Fleet, node: u64, sections: &str) {
    fleet.configure(node, &[1], "");
    fleet.add_sections(node, sections);
    let admin = format!("{}:9311", address(node));
    let said =
        run(Command::new(smartswitch_binary().unwrap()).args(["reload", "--admin", &admin]), "").unwrap();
    assert!(!said.contains("restart"), "{said}");
}

fn wait_fault(fleet: &Fleet, node: u64, fault: &str) {
    fleet.wait(fault, |fleet| {
        fleet.admin(node).status().unwrap()["parts"].to_string().contains(fault).then_some(())
    });
}

#[test]
fn a_node_that_starts_cut_off_writes_and_says_so() {
    let mut shared = start("shared-slow-start");
    shared.fleet.stop(3, Signal::SIGTERM);
    [1, 2].iter().for_each(|other| shared.fleet.cut(3, *other));
    shared.wait_hit(2, "a");
    shared.fleet.start(3);
    assert_writes_are_seen(3, 2, WRITES);
    wait_fault(&shared.fleet, 3, "without the agreement of all nodes");
    let signature = super::get(2, "smartswitch:writer");
    assert!(signature.starts_with(&format!("node {} ({}:", id(3), address(3))), "{signature}");
    shared.fleet.heal();
    shared.wait_hit(2, "a");
}

#[test]
fn a_node_that_takes_no_leases_still_recalls_those_of_others() {
    let mut shared = start("shared-mixed");
    for keys in ["", "coherence = 'fabric'\ncache = 0", "coherence = 'node'"] {
        reload(&shared.fleet, 3, &pool(3, &shared.servers, LEASE, keys));
        assert_writes_are_seen(3, 2, WRITES);
        shared.fleet.stop(3, Signal::SIGTERM);
        shared.wait_hit(2, "a");
        shared.fleet.start(3);
        assert_writes_are_seen(3, 2, WRITES);
        shared.wait_hit(2, "a");
    }
}

#[test]
fn a_rolling_rename_is_a_fault_until_it_is_complete() {
    let shared = start("shared-rename");
    let rename = |node| {
        reload(
            &shared.fleet,
            node,
            &pool(node, &shared.servers, LEASE, FABRIC).replace("\"web\"", "\"shop\""),
        )
    };
    rename(3);
    assert_writes_are_seen(3, 2, WRITES);
    assert_writes_are_seen(2, 3, WRITES);
    NODES.iter().for_each(|node| wait_fault(&shared.fleet, *node, "under another name"));
    let blockers = || shared.fleet.admin(2).metrics().unwrap().sum("smartswitch_pool_blocked_by_member");
    assert!(blockers() > 0.0, "the alert needs this metric");
    [1, 2].into_iter().for_each(rename);
    shared.wait_hit(2, "a");
    shared.fleet.wait("the end of the alert", |_| (blockers() == 0.0).then_some(()));
}

#[test]
fn long_the_founder_of_a_new_directory_and_the_followers_of_the_old_one_see_each_other() {
    let mut shared = start("shared-new-directory");
    shared.fleet.stop(1, Signal::SIGTERM);
    shared.fleet.lose_disk(1);
    shared.fleet.start(1);
    shared.fleet.wait("a hit in the new directory", |fleet| {
        assert_writes_are_seen(1, 2, 3);
        assert_writes_are_seen(2, 1, 3);
        (super::count(fleet, 1, "hits") > 0).then_some(())
    });
    assert_writes_are_seen(2, 1, WRITES);
}
