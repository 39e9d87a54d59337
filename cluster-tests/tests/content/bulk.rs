//! Bytes between nodes travel over TCP, or over QUIC where TCP is blocked. Hot chunks leave without a copy.

use std::process::Command;
use std::thread;

use cluster_tests::fleet::{address, id};
use cluster_tests::rack::smartswitch_binary;

use crate::site::{DIRECTORY, FAR, MIB, NEAR, ORIGIN, Site, assert_same, take};

/// Returns a counter of a node's endpoint.
fn count(site: &Site, node: u64, name: &str) -> u64 {
    site.metric(node, &format!("fabric_{name}")) as u64
}

/// Reads a new file from the folder's node, from a node with a copy, and from the HTTP origin's node.
fn read_in_all_ways(site: &Site, name: &str) {
    let file = site.file(name, 12 * MIB + 1);
    assert_same(&site.read(NEAR, &format!("files/{name}")).body, &file);
    site.wait_copy(NEAR, &format!("files/{name}"));
    for path in ["files", "web"] {
        assert_same(&site.read(FAR, &format!("{path}/{name}")).body, &file);
    }
}

#[test]
fn chunks_and_bodies_travel_on_a_few_lasting_tcp_connections() {
    let site = Site::with("bulk-tcp", &[NEAR, FAR]);
    let _web = site.start_web("");
    for name in ["a", "b", "c", "d"] {
        read_in_all_ways(&site, name);
    }
    // The node with the folder gets a request for each chunk, and other peers one for each file.
    for (node, requests) in [(NEAR, 48), (FAR, 8)] {
        let [over_tcp, dialed] =
            ["bulk_over_tcp", "tcp_connections_dialed"].map(|name| count(&site, node, name));
        assert!(
            over_tcp >= requests && dialed < over_tcp / 2,
            "node {node}: {over_tcp} requests, {dialed} connections"
        );
    }
}

#[test]
fn long_quic_carries_the_bytes_while_tcp_is_blocked() {
    let site = Site::with("bulk-blocked", &[NEAR, FAR]);
    let _web = site.start_web("");
    let notes = || site.admin(FAR).status().unwrap()["parts"].to_string();
    // The second time, the nodes have connections that the block leaves hanging.
    for (name, ports) in [("a", "dport"), ("b", "sport")] {
        site.block_tcp(ports);
        read_in_all_ways(&site, name);
        let reason = format!("TCP to {}:6364", address(ORIGIN));
        site.wait("the fallback in the status", |site| {
            site.read(FAR, &format!("web/{name}"));
            let fallbacks = &site.admin(FAR).status().unwrap()["content"]["quic_fallbacks"];
            fallbacks[id(ORIGIN)].as_str()?.contains(&reason).then_some(())
        });
        assert!(notes().contains("use QUIC"), "{}", notes());
        let log = || std::fs::read_to_string(site.path(&format!("node-{FAR}.err"))).unwrap();
        site.wait("the fallback in the log", |_| log().contains("bulk transfers use QUIC").then_some(()));
        site.heal();
        let before = count(&site, FAR, "bulk_over_tcp");
        site.wait("a request over TCP", |site| {
            site.read(FAR, &format!("web/{name}"));
            (count(site, FAR, "bulk_over_tcp") > before).then_some(())
        });
    }
}

#[test]
fn a_leader_that_sends_at_full_speed_stays_the_leader() {
    let mut site = Site::prepare_with_founders("bulk-leader", &[DIRECTORY, ORIGIN, NEAR]);
    let origin = format!("[[origin]]\nname = \"NAME\"\npath = {:?}\n", site.path("files"));
    for node in [DIRECTORY, ORIGIN, NEAR] {
        site.add_content(node, &origin.replace("NAME", &format!("of{node}")));
        site.start(node);
    }
    let files = [0, 1, 2, 3].map(|reader| site.file(&reader.to_string(), 96 * MIB + reader));
    let (leader, follower) = (site.leader(), site.follower());
    let term = || site.status(leader)["shards"][0]["term"].as_u64().unwrap();
    let before = term();
    thread::scope(|scope| {
        for (reader, file) in files.iter().enumerate() {
            let site = &site;
            scope
                .spawn(move || assert_same(&site.read(follower, &format!("of{leader}/{reader}")).body, file));
        }
    });
    assert_eq!((site.leader(), term()), (leader, before));
}

#[test]
fn slow_readers_get_the_right_bytes_of_hot_chunks_that_are_evicted() {
    let site = Site::with("bulk-evicted", &[]);
    let (hot, other) = (site.file("hot", 8 * MIB), site.file("other", 96 * MIB));
    for _ in 0..2 {
        assert_same(&site.read(ORIGIN, "files/hot").body, &hot);
    }
    let mut readers: Vec<_> = (0..8).map(|_| site.open(ORIGIN, "files/hot")).collect();
    let starts: Vec<_> = readers.iter_mut().map(|reader| take(reader, MIB / 2)).collect();
    let admin = format!("{}:9311", address(ORIGIN));
    let forget = Command::new(smartswitch_binary().unwrap())
        .args(["forget", "files/hot", "--admin", &admin])
        .output()
        .unwrap();
    assert!(forget.status.success(), "{forget:?}");
    for _ in 0..3 {
        assert_same(&site.read(ORIGIN, "files/other").body, &other);
    }
    for (mut read, mut reader) in starts.into_iter().zip(readers) {
        read.extend(take(&mut reader, 8 * MIB));
        assert_same(&read, &hot);
    }
}
