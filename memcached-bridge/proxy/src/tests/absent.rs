//! Cached misses: hot keys that do not exist.

use std::time::Duration;

use super::rig::{Rig, binary, pool};
use super::routes::{named, route};
use crate::ClientId;
use crate::route::Destination;

const VALUE: &str = "VALUE k 0 1\r\n7\r\nEND\r\n";

/// Makes the absent key `k` hot.
fn heat(rig: &mut Rig, client: ClientId) {
    for _ in 0..4 {
        assert_eq!(rig.ask(client, "get k\r\n"), "END\r\n");
    }
}

fn with_cached_miss() -> (Rig, ClientId) {
    let (mut rig, client) = Rig::with(pool(1, true)).with_client();
    heat(&mut rig, client);
    assert_eq!(hits(&rig), 1);
    (rig, client)
}

fn hits(rig: &Rig) -> u64 {
    rig.proxy.servers.pools[0].counters.hits
}

/// Returns the reply that a new client gets.
fn reply_to(rig: &mut Rig, request: &[u8]) -> Vec<u8> {
    let client = rig.open();
    rig.send(client, request);
    rig.run();
    rig.take_bytes(client)
}

#[test]
fn a_cached_miss_reads_as_the_servers_in_every_form() {
    let text = [
        "get k",
        "gets k",
        "get k k",
        "gets k k",
        "mg k",
        "mg k v f c s",
        "mg k Oab k v",
        "mg k k O1",
        "mg k v q k",
    ];
    let text = text.map(|line| format!("{line}\r\nmn\r\n").into_bytes());
    let binary = [0x00, 0x09, 0x0c, 0x0d]
        .map(|get| [binary(get, b"", b"k", b""), binary(0x0a, b"", b"", b"")].concat());
    for request in text.iter().chain(&binary) {
        let (mut rig, _) = with_cached_miss();
        rig.silent = vec![0];
        let expected = reply_to(&mut Rig::new(1), request);
        assert!(!expected.is_empty());
        assert_eq!(reply_to(&mut rig, request), expected, "{}", request.escape_ascii());
    }
}

#[test]
fn a_cached_miss_keeps_the_order_of_a_multi_get() {
    for verb in ["get", "gets"] {
        for keys in
            ["k hot", "k cold", "cold k", "cold k hot", "hot k cold k hot k cold", "none k hot none k"]
        {
            let (mut rig, client) = with_cached_miss();
            rig.ask(client, "set hot 0 0 1\r\nh\r\nset cold 0 0 1\r\nc\r\n");
            (0..4).for_each(|_| _ = rig.ask(client, "get hot\r\n"));
            let request = format!("{verb} {keys}\r\n");
            assert_eq!(rig.ask(client, &request), rig.ask_server(0, &request), "{request:?}");
        }
    }
}

#[test]
fn each_command_that_creates_the_item_shows_at_once() {
    let counter = [&1_u64.to_be_bytes()[..], &7_u64.to_be_bytes(), &[0; 4]].concat();
    for request in [
        &b"set k 0 0 1\r\n7\r\n"[..],
        b"add k 0 0 1 noreply\r\n7\r\n",
        b"ms k 1 q\r\n7\r\n",
        b"ms aw== 1 b ME\r\n7\r\n",
        b"ma k N0 J7\r\n",
        b"mg k N30\r\n",
        &binary(0x02, &[0; 8], b"k", b"7"),
        &binary(0x05, &counter, b"k", b""),
        &binary(0x16, &counter, b"k", b""),
    ] {
        let (mut rig, client) = with_cached_miss();
        reply_to(&mut rig, request);
        assert!(rig.ask(client, "get k\r\n").starts_with("VALUE k "), "{}", request.escape_ascii());
    }
    let (mut rig, client) = with_cached_miss();
    assert_eq!(rig.ask(client, "get k\r\nadd k 0 0 1 noreply\r\n7\r\nget k\r\n"), format!("END\r\n{VALUE}"));
}

#[test]
fn a_cached_miss_is_refreshed_and_lasts_for_one_lease_at_most() {
    let (mut rig, client) = with_cached_miss();
    for _ in 0..60 {
        rig.pass(Duration::from_millis(50));
        assert_eq!(rig.ask(client, "get k\r\n"), "END\r\n");
    }
    assert_eq!(hits(&rig), 61);
    rig.ask_server(0, "set k 0 0 1\r\n7\r\n");
    rig.pass(Duration::from_secs(1));
    assert_eq!(rig.ask(client, "get k\r\n"), VALUE);
}

#[test]
fn a_stale_item_is_no_miss() {
    let (mut rig, client) = Rig::with(pool(1, true)).with_client();
    rig.ask(client, "set k 0 0 1\r\n7\r\nmd k I\r\n");
    (0..8).for_each(|_| assert_eq!(rig.ask(client, "get k\r\n"), VALUE));
    assert_eq!(hits(&rig), 0);
}

#[test]
fn the_end_of_a_value_that_is_too_large_is_no_miss() {
    let (mut rig, client) = Rig::with(pool(1, true)).with_client();
    rig.ask(client, "get k\r\n");
    rig.ask(client, "get k\r\n");
    rig.silent = vec![0];
    rig.ask(client, "get k\r\n");
    assert_eq!(rig.proxy.servers.pools[0].counters.fills_sent, 1);
    let is_used = |id: &_| rig.proxy.servers.backends.get(*id).is_some_and(|to| !to.fills.is_empty());
    let backend = rig.connections_of(0).into_iter().find(is_used).unwrap();
    let head = format!("END\r\nVA {} f0 c1 t-1\r\n", (1 << 20) + 2);
    for piece in [head.as_bytes(), &vec![b'v'; 1 << 20], b"EN\r\n"] {
        rig.proxy.backend_received(backend, piece, rig.now, &mut rig.taken);
    }
    assert_eq!(rig.proxy.servers.pools[0].counters.fills_unfit, 1);
}

#[test]
fn a_route_that_goes_on_after_a_miss_also_does_after_a_cached_one() {
    let warming = Destination { warm_from: Some(1), ..Destination::of(0) };
    let failover = Destination { failover: vec![1], failover_on_miss: true, ..Destination::of(0) };
    let refilling = Destination { replicas: vec![1], failover_on_miss: true, ..Destination::of(0) };
    for (to, is_copied) in [(warming, true), (failover, false), (refilling, true)] {
        for request in ["get k\r\n", "get k none\r\n", "get none k\r\n"] {
            let pools = vec![named("first", 1, true), named("second", 1, true)];
            let (mut rig, client) = Rig::routed(pools, route(to.clone(), vec![])).with_client();
            let of_first = rig.open_at(0);
            heat(&mut rig, of_first);
            assert_eq!(hits(&rig), 1);
            rig.ask_server(1, "set k 0 0 1\r\n7\r\n");
            assert_eq!(rig.ask(client, request), VALUE, "{request:?} {to:?}");
            let expected = if is_copied { VALUE } else { "END\r\n" };
            assert_eq!(rig.ask(of_first, "get k\r\n"), expected, "{request:?} {to:?}");
        }
    }
}

#[test]
fn a_route_whose_misses_are_final_uses_a_cached_miss() {
    for to in [
        Destination { failover: vec![1], ..Destination::of(0) },
        Destination { replicas: vec![1], ..Destination::of(0) },
    ] {
        let pools = vec![named("first", 1, true), named("second", 1, true)];
        let (mut rig, client) = Rig::routed(pools, route(to, vec![])).with_client();
        heat(&mut rig, client);
        assert_eq!((rig.ask(client, "get k k\r\n").as_str(), hits(&rig)), ("END\r\n", 3));
        assert_eq!(rig.ask(client, "set k 0 0 1\r\n7\r\nget k\r\n"), format!("STORED\r\n{VALUE}"));
    }
}
