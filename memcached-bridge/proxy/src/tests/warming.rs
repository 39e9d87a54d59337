//! A pool that is filled from an older one.

use std::time::Duration;

use super::rig::{Rig, TIMED_OUT, binary, never_ejecting};
use super::routes::{named, route};
use crate::ClientId;
use crate::route::Destination;

/// A cold pool and a warm one, a client of the route, and one of the warm pool's own.
fn warming() -> (Rig, ClientId, ClientId) {
    let to = Destination { warm_from: Some(1), ..Destination::of(0) };
    let mut rig = Rig::routed(vec![named("cold", 2, true), named("warm", 1, true)], route(to, vec![]));
    let (client, warm) = (rig.open(), rig.open_at(1));
    (rig, client, warm)
}

#[test]
fn what_is_missing_comes_from_the_warm_pool_with_its_life() {
    let (mut rig, client, warm) = warming();
    let cold = rig.open_at(0);
    assert_eq!(rig.ask(warm, "set a 5 100 1\r\n1\r\nset b 6 0 1\r\n2\r\n"), "STORED\r\nSTORED\r\n");
    rig.pass(Duration::from_secs(10));
    assert_eq!(rig.ask(cold, "get a b\r\n"), "END\r\n");
    assert_eq!(rig.ask(client, "get a\r\n"), "VALUE a 5 1\r\n1\r\nEND\r\n");
    assert_eq!(rig.ask(cold, "mg a v f t\r\n"), "VA 1 f5 t90\r\n1\r\n");
    let both = rig.ask(client, "get b none a\r\n");
    assert!(both.contains("VALUE a 5 1\r\n1\r\n") && both.contains("VALUE b 6 1\r\n2\r\n"), "{both}");
    assert!(both.ends_with("END\r\n") && both.matches("VALUE").count() == 2, "{both}");
    assert_eq!(rig.ask(cold, "mg b v f t\r\n"), "VA 1 f6 t-1\r\n2\r\n");
    assert_eq!((rig.route_counters().warm_hits, rig.route_counters().warm_misses), (2, 1));
    assert_eq!(rig.ask(client, "get a\r\n"), "VALUE a 5 1\r\n1\r\nEND\r\n");
    assert_eq!(rig.route_counters().warm_hits, 2, "it is there now");
}

#[test]
fn every_request_that_needs_its_key_finds_it() {
    for (request, reply, held) in [
        ("incr a 5\r\n", "12\r\n", "12"),
        ("decr a 5 noreply\r\nmn\r\n", "MN\r\n", "2"),
        ("append a 0 0 1\r\nx\r\n", "STORED\r\n", "7x"),
        ("prepend a 0 0 1\r\nx\r\n", "STORED\r\n", "x7"),
        ("replace a 0 0 1\r\nx\r\n", "STORED\r\n", "x"),
        ("touch a 0\r\n", "TOUCHED\r\n", "7"),
        ("gat 0 a\r\n", "VALUE a 3 1\r\n7\r\nEND\r\n", "7"),
        ("gets a\r\n", "VALUE a 3 1 1\r\n7\r\nEND\r\n", "7"),
        ("mg a v q\r\nmn\r\n", "VA 1\r\n7\r\nMN\r\n", "7"),
        ("mg YQ== b k v\r\n", "VA 1 ka\r\n7\r\n", "7"),
        ("ma a v\r\n", "VA 1\r\n8\r\n", "8"),
        ("ms a 1 MR q\r\nx\r\nmn\r\n", "MN\r\n", "x"),
        ("ms a 1 MA\r\nx\r\n", "HD\r\n", "7x"),
        ("set a 0 0 1\r\nx\r\n", "STORED\r\n", "x"),
        ("add a 0 0 1\r\nx\r\n", "NOT_STORED\r\n", "7"),
        ("ma a N0 v\r\n", "VA 1\r\n8\r\n", "8"),
    ] {
        let (mut rig, client, warm) = warming();
        assert_eq!(rig.ask(warm, "set a 3 0 1\r\n7\r\n"), "STORED\r\n");
        assert_eq!(rig.ask(client, request), reply, "{request}");
        let expected = rig.ask(client, "get a\r\n");
        assert!(expected.contains(&format!("\r\n{held}\r\n")), "{request}: {expected}");
        assert!(rig.proxy.routes.attempts.is_empty() && rig.proxy.routes.warming == 0);
    }
}

#[test]
fn nothing_comes_back_that_was_written() {
    for write in ["delete a\r\n", "set a 0 1 1\r\n2\r\n", "incr a 1\r\n", "md a q\r\nmn\r\n", "gat 1 a\r\n"] {
        let (mut rig, client, warm) = warming();
        assert_eq!(rig.ask(warm, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
        rig.ask(client, write);
        assert_eq!(rig.ask(warm, "get a\r\n"), "END\r\n", "{write}");
        let cold = rig.open_at(0);
        rig.ask(cold, "delete a\r\n");
        assert_eq!(rig.ask(client, "get a\r\n"), "END\r\n", "{write}");
    }
    let (mut rig, client, warm) = warming();
    assert_eq!(rig.ask(warm, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
    let value = "v".repeat(100_000);
    assert_eq!(rig.ask(client, format!("set a 0 0 {}\r\n{value}\r\n", value.len())), "STORED\r\n");
    assert_eq!(rig.ask(warm, "get a\r\n"), "END\r\n");
    assert_eq!(rig.ask(client, "flush_all\r\n"), "OK\r\n");
    assert_eq!(rig.ask(client, "get a\r\n"), "END\r\n");
}

/// Returns a node without caches. Server 0 is of the new pool, and server 1 of the old one.
fn node() -> (Rig, ClientId) {
    let to = Destination { warm_from: Some(1), ..Destination::of(0) };
    let pools = ["new", "old"].map(|name| never_ejecting(named(name, 1, false)));
    Rig::routed(pools.into(), route(to, vec![])).with_client()
}

/// Has two nodes execute one request each, in every order of their first round trips. At first, only the old pool has the key `a`, with
/// the value 7. `check` gets the two replies, and the reply to a later `get a`.
fn in_every_order(requests: [&[u8]; 2], check: impl Fn([String; 2], String) -> bool) {
    const ROUND_TRIPS: u32 = 8;
    let mut nodes = [node(), node()];
    let mut servers = std::mem::take(&mut nodes[0].0.servers);
    for order in 0..1u32 << ROUND_TRIPS {
        let mut on_node = |index: usize, act: &mut dyn FnMut(&mut Rig, ClientId)| {
            let (rig, client) = &mut nodes[index];
            std::mem::swap(&mut rig.servers, &mut servers);
            act(rig, *client);
            std::mem::swap(&mut rig.servers, &mut servers);
        };
        on_node(0, &mut |rig, _| {
            rig.ask_server(0, "delete a\r\n");
            assert_eq!(rig.ask_server(1, "set a 0 0 1\r\n7\r\n"), "STORED\r\n");
        });
        let mut unsent = requests;
        for index in (0..ROUND_TRIPS).map(|bit| (order >> bit & 1) as usize) {
            on_node(index, &mut |rig, client| {
                unsent[index] = rig.send(client, unsent[index]);
                rig.act();
                rig.serve_once();
            });
        }
        let mut replies = [String::new(), String::new()];
        for index in [0, 1] {
            on_node(index, &mut |rig, client| {
                rig.run();
                replies[index] = rig.ask(client, unsent[index]);
                assert!(rig.proxy.routes.attempts.is_empty() && rig.proxy.routes.warming == 0);
            });
        }
        let mut later = String::new();
        on_node(0, &mut |rig, _| {
            let client = rig.open();
            later = rig.ask(client, "get a\r\n");
        });
        let requests = requests.map(|request| String::from_utf8_lossy(&request[..request.len().min(40)]));
        let about = format!("{requests:?} in order {order:#b}: {replies:?}, then {later:?}");
        assert!(check(replies, later), "{about}");
    }
}

#[test]
fn a_key_that_another_node_removes_while_it_is_fetched_stays_removed() {
    let large = format!("set a 0 -1 70000\r\n{}\r\n", "v".repeat(70_000));
    let text = [
        "delete a\r\n",
        "delete a noreply\r\n",
        "md a q\r\n",
        "set a 0 -1 1\r\n2\r\n",
        "ms a 1 T-1 q\r\n2\r\n",
        "replace a 0 -1 1\r\n2\r\n",
        "touch a -1\r\n",
        "gat -1 a\r\n",
        "gat -1 b a\r\n",
        "mg a T-1\r\n",
        "ma a T-1\r\n",
        "flush_all\r\n",
        "flush_all noreply\r\n",
        &large,
    ];
    let binaries = [binary(0x04, b"", b"a", b""), binary(0x14, b"", b"a", b""), binary(0x18, b"", b"", b"")];
    for write in text.map(str::as_bytes).into_iter().chain(binaries.iter().map(Vec::as_slice)) {
        in_every_order([b"get a\r\n", write], |_, later| later == "END\r\n");
    }
}

#[test]
fn a_value_that_another_node_stores_while_its_key_is_fetched_stays() {
    in_every_order([b"get a\r\n", b"set a 0 0 1\r\n2\r\n"], |_, later| {
        later == "VALUE a 0 1\r\n2\r\nEND\r\n"
    });
}

#[test]
fn two_nodes_count_on_from_the_old_pools_value() {
    in_every_order([b"incr a 1\r\n"; 2], |mut replies, later| {
        replies.sort();
        replies == ["8\r\n", "9\r\n"] && later == "VALUE a 0 1\r\n9\r\nEND\r\n"
    });
}

#[test]
fn a_clients_requests_for_a_key_keep_their_order() {
    let requests = [
        "get a\r\n",
        "get b a\r\n",
        "gat 0 b a\r\n",
        "incr a 1\r\n",
        "append a 0 0 1\r\n1\r\n",
        "replace a 0 0 1\r\n3\r\n",
        "set a 0 0 1 noreply\r\n5\r\n",
        "delete a noreply\r\n",
        "flush_all\r\n",
    ];
    let (mut rig, client, warm) = warming();
    let (mut one, reference) = Rig::new(1).with_client();
    for first in requests {
        for second in requests {
            rig.ask(client, "delete a\r\n");
            rig.ask(warm, "set a 0 0 1\r\n7\r\n");
            one.ask(reference, "set a 0 0 1\r\n7\r\n");
            let pipeline = format!("{first}{second}get a\r\n");
            assert_eq!(rig.ask(client, &pipeline), one.ask(reference, &pipeline), "{pipeline}");
        }
    }
}

#[test]
fn writes_of_different_keys_share_their_round_trips() {
    let (mut rig, client) = node();
    rig.send(client, b"set a 0 0 1\r\n1\r\ndelete b\r\nset c 0 0 1\r\n1\r\n");
    for _ in 0..2 {
        rig.act();
        rig.serve_once();
    }
    rig.act();
    assert_eq!(rig.take(client), "STORED\r\nNOT_FOUND\r\nSTORED\r\n");
}

#[test]
fn a_delayed_flush_empties_the_old_pool_first() {
    let (mut rig, client) = node();
    rig.ask_server(0, "set b 0 0 1\r\n1\r\n");
    rig.ask_server(1, "set a 0 0 1\r\n1\r\n");
    assert_eq!(rig.ask(client, "flush_all 10\r\n"), "OK\r\n");
    rig.pass(Duration::from_secs(5));
    assert_eq!(rig.ask_server(1, "mg a\r\n"), "HD\r\n");
    while rig.ask_server(1, "mg a\r\n") == "HD\r\n" {
        rig.pass(Duration::from_millis(100));
    }
    // The clocks of two servers may tick a second apart.
    rig.pass(Duration::from_secs(1));
    assert_eq!(rig.ask_server(0, "mg b\r\n"), "HD\r\n");
    rig.pass(Duration::from_secs(3));
    assert_eq!(rig.ask(client, "get a b\r\n"), "END\r\n");
}

#[test]
fn a_copy_that_the_old_pool_does_not_confirm_is_deleted() {
    let (mut rig, client) = node();
    rig.ask_server(1, "set a 0 0 1\r\n1\r\n");
    rig.send(client, b"get a\r\n");
    while rig.ask_server(0, "mg a\r\n") == "EN\r\n" {
        rig.act();
        rig.serve_once();
    }
    rig.kill(1);
    rig.run();
    assert_eq!(rig.take(client), "END\r\n");
    assert_eq!(rig.ask_server(0, "mg a\r\n"), "EN\r\n");
}

#[test]
fn a_write_that_the_old_pool_does_not_confirm_fails_and_leaves_no_outdated_value() {
    let large = format!("set a 0 0 70000\r\n{}\r\n", "v".repeat(70_000));
    for (write, left) in [
        ("set a 0 0 1\r\n2\r\n", "EN\r\n"),
        ("delete a\r\n", "EN\r\n"),
        ("flush_all\r\n", "EN\r\n"),
        (&large, "EN\r\n"),
        ("add a 0 0 1\r\n2\r\n", "HD\r\n"),
    ] {
        let (mut rig, client) = node();
        assert_eq!(rig.ask(client, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
        rig.silent = vec![1];
        let unsent = rig.send(client, write.as_bytes());
        rig.pass(Duration::from_millis(1100));
        assert_eq!(rig.ask(client, unsent), TIMED_OUT, "{write:.20}");
        assert_eq!(rig.ask_server(0, "mg a\r\n"), left, "{write:.20}");
    }
}

#[test]
fn a_write_whose_client_gives_up_while_the_old_pool_is_slow_is_not_executed() {
    for (write, left) in [("set a 0 0 1\r\n1\r\n", "EN\r\n"), ("set a 0 0 1 noreply\r\n1\r\n", "HD\r\n")] {
        let (mut rig, client) = node();
        rig.silent = vec![1];
        assert_eq!(rig.ask(client, write), "");
        rig.pass(Duration::from_millis(500));
        assert!(!rig.proxy.postpone_end(client, rig.now));
        rig.proxy.client_ended(client, rig.now);
        rig.silent.clear();
        rig.run();
        assert_eq!(rig.ask_server(0, "mg a\r\n"), left, "{write}");
    }
}

#[test]
fn with_flush_on_return_a_key_that_is_deleted_while_the_old_pool_is_down_stays_deleted() {
    let mut old = named("old", 1, true);
    old.probing.flush_on_return = true;
    let to = Destination { warm_from: Some(1), ..Destination::of(0) };
    let (mut rig, client) = Rig::routed(vec![named("new", 1, true), old], route(to, vec![])).with_client();
    rig.ask_server(1, "set a 0 0 1\r\n1\r\n");
    rig.kill(1);
    rig.pass(Duration::from_secs(1));
    assert_eq!(rig.ask(client, "delete a\r\n"), "NOT_FOUND\r\n");
    rig.refusing.clear();
    for _ in 0..30 {
        assert_eq!(rig.ask(client, "get a\r\n"), "END\r\n");
        rig.pass(Duration::from_millis(100));
    }
    assert_eq!(rig.ask_server(1, "mg a\r\n"), "EN\r\n");
}

#[test]
fn a_value_that_is_stored_while_its_key_is_fetched_stays() {
    // The write comes after so many steps of the fetch.
    for steps in 0..12 {
        let (mut rig, client, warm) = warming();
        let other = rig.open();
        assert_eq!(rig.ask(warm, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
        rig.send(client, b"get a\r\n");
        for _ in 0..steps {
            rig.act();
            rig.serve_once();
        }
        assert_eq!(rig.ask(other, "set a 0 0 1\r\n2\r\n"), "STORED\r\n");
        rig.run();
        assert_eq!(rig.ask(other, "get a\r\n"), "VALUE a 0 1\r\n2\r\nEND\r\n", "after {steps} steps");
        rig.take(client);
        assert_eq!(rig.ask(client, "append a 0 0 1\r\n3\r\nget a\r\n").lines().nth(2), Some("23"));
    }
}

#[test]
fn without_the_warm_pool_a_miss_is_a_miss() {
    let (mut rig, client, warm) = warming();
    assert_eq!(rig.ask(warm, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
    rig.kill(2);
    assert_eq!(rig.ask(client, "get a\r\n"), "END\r\n");
    assert_eq!(rig.ask(client, "get a b\r\n"), "END\r\n");
    assert_eq!(rig.ask(client, "set b 0 0 1\r\n1\r\n"), "STORED\r\n");
    assert!(rig.route_counters().warm_lost + rig.route_counters().warm_skipped >= 2);
    rig.refusing.clear();
    rig.pass(Duration::from_secs(1));
    rig.silent = vec![2];
    assert_eq!(rig.ask(client, "get a\r\n"), "");
    rig.pass(Duration::from_millis(1100));
    assert_eq!(rig.take(client), "END\r\n");
    assert_eq!(rig.proxy.routes.warming, 0);
}

#[test]
fn a_value_that_is_too_large_to_be_held_is_not_warmed() {
    let (mut rig, client, warm) = warming();
    let value = "v".repeat(2 << 20);
    assert_eq!(rig.ask(warm, format!("set a 0 0 {}\r\n{value}\r\n", value.len())), "STORED\r\n");
    assert_eq!(rig.ask(client, "get a\r\n"), "END\r\n");
    assert_eq!(rig.ask(warm, "mg a s\r\n"), "HD s2097152\r\n");
}
