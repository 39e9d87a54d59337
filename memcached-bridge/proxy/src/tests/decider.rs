//! Replicas whose deciding order differs from the order for reads.

use super::rig::{Rig, binary, never_ejecting};
use super::routes::{named, route};
use crate::ClientId;
use crate::route::Destination;

/// Three replicas. Reads prefer the first, and the last decides.
fn replicas() -> (Rig, ClientId) {
    let pools = ["near", "next", "far"].map(|name| never_ejecting(named(name, 1, true)));
    let to = Destination { replicas: vec![1, 2], deciding_order: vec![2, 1, 0], ..Destination::of(0) };
    Rig::routed(pools.into(), route(Destination::of(0), vec![("k", to)])).with_client()
}

/// Like [`replicas`], but each replica has another value and CAS value of the key `k`: 100, 101 and 102.
fn diverged() -> (Rig, ClientId) {
    let (rig, client) = replicas();
    for server in 0..3 {
        assert_eq!(rig.ask_server(server, &format!("ms k 3 E10{server}\r\n10{server}\r\n")), "HD\r\n");
    }
    (rig, client)
}

#[test]
fn only_reads_without_a_cas_value_use_the_nearest_replica() {
    let nearest = ["get k", "get k k2", "gat 0 k", "gat 0 k k2", "mg k v", "mg k v t T0"];
    let deciding = [
        "gets k",
        "gets k k2",
        "gats 0 k",
        "gats 0 k k2",
        "mg k c",
        "mg k v N9",
        "mg k v R9",
        "incr k 0",
        "ma k D0 v",
    ];
    for (requests, value) in [(&nearest[..], "100\r\n"), (&deciding[..], "102\r\n")] {
        for request in requests {
            let (mut rig, client) = diverged();
            // Later replies come from the cache.
            for _ in 0..6 {
                let reply = rig.ask(client, format!("{request}\r\n"));
                assert!(reply.contains(value), "{request}: {reply}");
                rig.ask(client, "get k\r\n");
            }
        }
    }
}

#[test]
fn binary_replies_have_the_cas_values_of_the_deciding_replica() {
    let (mut rig, client) = diverged();
    rig.ask_server(2, "set other 0 0 1\r\n1\r\n");
    for request in [binary(0x00, b"", b"k", b""), binary(0x01, &[0; 8], b"k", b"v")] {
        let cas = rig.ask_binary(client, &[request])[0].cas;
        assert_eq!(rig.ask_server(2, "mg k c\r\n"), format!("HD c{cas}\r\n"));
    }
}

#[test]
fn a_refused_conditional_write_changes_no_follower() {
    let (mut rig, client) = diverged();
    assert_eq!(rig.ask(client, "cas k 0 0 1 100\r\n1\r\nmd k C100\r\n"), "EXISTS\r\nEX\r\n");
    assert_eq!(rig.ask(client, "mg k v\r\n"), "VA 3\r\n100\r\n");
}

#[test]
fn each_order_fails_over_to_its_own_next_replica() {
    for (dead, request) in [(0, "get k"), (0, "get k k2"), (2, "gets k"), (2, "gets k k2"), (2, "incr k 0")] {
        let (mut rig, client) = diverged();
        rig.kill(dead);
        let reply = rig.ask(client, format!("{request}\r\n"));
        assert!(reply.contains("101\r\n"), "{request}: {reply}");
    }
}

#[test]
fn no_pipelined_request_overtakes_a_conditional_write() {
    for (next, reply, held) in [
        ("mg k v", "VA 1\r\n1", "VA 1\r\n1"),
        ("get k2 k", "VALUE k 0 1\r\n1\r\nEND", "VA 1\r\n1"),
        ("gat 0 k", "VALUE k 0 1\r\n1\r\nEND", "VA 1\r\n1"),
        ("incr k 1", "2", "VA 1\r\n2"),
        ("set k 0 0 1\r\n3", "STORED", "VA 1\r\n3"),
        ("delete k", "DELETED", "EN"),
        ("flush_all", "OK", "EN"),
    ] {
        let (mut rig, client) = replicas();
        let pipeline = format!("add k 0 0 1 noreply\r\n1\r\n{next}\r\n");
        assert_eq!(rig.ask(client, pipeline), format!("{reply}\r\n"), "{next}");
        for server in 0..3 {
            assert_eq!(rig.ask_server(server, "mg k v\r\n"), format!("{held}\r\n"), "{next}");
        }
    }
}

#[test]
fn reads_and_requests_for_other_keys_do_not_wait_for_a_decision() {
    let (mut rig, client) = replicas();
    rig.silent = vec![2];
    assert_eq!(rig.ask(client, "incr k 1\r\nincr k 1\r\nget k\r\nget k2\r\nset k3 0 0 1\r\n1\r\n"), "");
    assert_eq!(rig.ask_server(0, "mg k3\r\n"), "HD\r\n");
}

#[test]
fn the_nearest_replica_gets_the_large_value_of_a_conditional_write() {
    let (mut rig, client) = replicas();
    let add = format!("add k 0 0 900000\r\n{}\r\nmg k s\r\n", "v".repeat(900_000));
    assert_eq!(rig.ask(client, &add), "STORED\r\nHD s900000\r\n");
    assert_eq!(rig.ask(client, &add), "NOT_STORED\r\nHD s900000\r\n");
}

#[test]
fn a_slow_follower_holds_up_the_next_large_conditional_write() {
    let (mut rig, client) = replicas();
    rig.silent = vec![0];
    let add = |key| format!("add {key} 0 0 100000\r\n{}\r\n", "v".repeat(100_000));
    assert_eq!(rig.ask(client, add("k1") + &add("k2")), "");
    assert_eq!(rig.ask_server(2, "mg k1\r\nmg k2\r\n"), "HD\r\nEN\r\n");
}
