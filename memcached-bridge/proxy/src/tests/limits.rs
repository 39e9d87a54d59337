//! What clients may do.

use std::sync::Arc;
use std::time::Duration;

use node_part::limits::{Rate, TokenBucket};

use super::rig::{Rig, binary, pool};
use super::routes::{items, named, route};
use crate::limits::{ClientLimits, ENOUGH_BYTES, MaxTtl};
use crate::pool::Pool;
use crate::route::Destination;

fn limited(limits: ClientLimits) -> Rig {
    Rig::with(Pool { limits, ..pool(2, false) })
}

#[test]
fn beyond_the_pools_rate_requests_are_refused_in_their_turn() {
    let rate = Some(Rate { per_second: 10, burst: 5 });
    let mut rig = limited(ClientLimits { rate, ..ClientLimits::default() });
    let (first, second) = (rig.open(), rig.open());
    assert_eq!(rig.ask(first, "get a b c\r\nmn\r\n"), "END\r\nMN\r\n");
    let busy = "SERVER_ERROR the pool gets too many requests\r\n";
    let asked = "get a\r\nget b\r\nget c\r\nset a 0 0 2\r\nhi\r\nset b 0 0 2 noreply\r\nhi\r\nversion\r\n";
    assert_eq!(rig.ask(second, asked), format!("END\r\nEND\r\n{busy}{busy}VERSION 1.6.18\r\n"));
    rig.pass(Duration::from_millis(100));
    assert_eq!(rig.ask(first, "get a\r\nget a\r\n"), format!("END\r\n{busy}"));
    assert_eq!(rig.published("refused_pool_rate"), 4);
}

#[test]
fn a_clients_connections_share_its_rate_and_others_have_theirs() {
    let mut rig = limited(ClientLimits::default());
    let bucket = || Arc::new(TokenBucket::new(Rate { per_second: 1, burst: 3 }));
    let (one, other) = (bucket(), bucket());
    let clients = [one.clone(), one, other].map(|bucket| {
        let client = rig.open();
        rig.proxy.limit_client(client, Some(bucket));
        client
    });
    assert_eq!(rig.ask(clients[0], "get a\r\nget a\r\n"), "END\r\nEND\r\n");
    let busy = "SERVER_ERROR this client sends too many requests\r\n";
    assert_eq!(rig.ask(clients[1], "get a\r\nget a\r\n"), format!("END\r\n{busy}"));
    assert_eq!(rig.ask(clients[2], "get a\r\nget a\r\n"), "END\r\nEND\r\n");
    assert_eq!(rig.published("refused_client_rate"), 1);
}

#[test]
fn a_request_that_comes_byte_by_byte_is_counted_once() {
    let rate = Some(Rate { per_second: 1, burst: 3 });
    let (mut rig, client) = limited(ClientLimits { rate, ..ClientLimits::default() }).with_client();
    rig.step = 1;
    let set = format!("set a 0 0 100000\r\n{}\r\n", "v".repeat(100_000));
    assert_eq!(rig.ask(client, format!("{set}set b 0 0 4\r\nabcd\r\n")), "STORED\r\nSTORED\r\n");
    assert_eq!(rig.ask(client, "touch a 0\r\n"), "TOUCHED\r\n");
    let busy = "SERVER_ERROR the pool gets too many requests\r\n";
    assert_eq!(rig.ask(client, set + "mn\r\n"), format!("{busy}MN\r\n"));
}

#[test]
fn binary_clients_are_told_by_status() {
    let rate = Some(Rate { per_second: 1, burst: 1 });
    let mut rig = limited(ClientLimits { rate, max_value: Some(3), ..ClientLimits::default() });
    let client = rig.open();
    let get = binary(0x00, b"", b"k", b"");
    let replies = rig.ask_binary(client, &[binary(0x01, &[0; 8], b"k", b"long"), get.clone(), get]);
    assert_eq!(Vec::from_iter(replies.iter().map(|reply| reply.status)), [0x03, 0x01, 0x85]);
}

#[test]
fn a_value_that_is_too_large_is_refused_and_swallowed() {
    let mut rig = limited(ClientLimits { max_value: Some(70_000), ..ClientLimits::default() });
    let client = rig.open();
    for (len, reply) in
        [(70_000, "STORED\r\n"), (70_001, "SERVER_ERROR object too large for cache\r\n"), (10, "STORED\r\n")]
    {
        let set = format!("set a 0 0 {len}\r\n{}\r\nmn\r\n", "v".repeat(len));
        assert_eq!(rig.ask(client, set), format!("{reply}MN\r\n"));
    }
    assert_eq!(rig.published("refused_too_large"), 1);
}

const TOO_LARGE: &str = "SERVER_ERROR object too large for cache\r\n";

/// The expected values are those of memcached 1.6.
#[test]
fn a_value_that_is_too_large_deletes_the_item_where_memcached_does() {
    let (mut rig, client) =
        limited(ClientLimits { max_value: Some(3), ..ClientLimits::default() }).with_client();
    for (line, reply, left) in [
        ("set a 0 0 4", TOO_LARGE, "EN"),
        ("set a 0 0 4 noreply", "", "EN"),
        ("ms a 4", TOO_LARGE, "EN"),
        ("ms a 4 q", TOO_LARGE, "EN"),
        ("ms YQ== 4 b", TOO_LARGE, "EN"),
        ("ms a 4 ME", TOO_LARGE, "EN"),
        ("ms a 4 MA", TOO_LARGE, "EN"),
        ("ms a 4 C999", TOO_LARGE, "EN"),
        ("add a 0 0 4", TOO_LARGE, "HD"),
        ("replace a 0 0 4", TOO_LARGE, "HD"),
        ("append a 0 0 4", TOO_LARGE, "HD"),
        ("prepend a 0 0 4", TOO_LARGE, "HD"),
        ("cas a 0 0 4 999", TOO_LARGE, "HD"),
    ] {
        let pipeline = format!("set a 0 0 1\r\n1\r\n{line}\r\nlong\r\nmg a\r\n");
        assert_eq!(rig.ask(client, pipeline), format!("STORED\r\n{reply}{left}\r\n"), "{line}");
    }
    assert_eq!(rig.published("refused_too_large"), 13);
    let client = rig.open();
    for (opcode, status_of_get) in [(0x01, 1), (0x11, 1), (0x02, 0), (0x03, 0)] {
        let set = binary(0x01, &[0; 8], b"a b", b"1");
        let pipeline = [set, binary(opcode, &[0; 8], b"a b", b"long"), binary(0x00, b"", b"a b", b"")];
        let replies = rig.ask_binary(client, &pipeline);
        let replies = Vec::from_iter(replies.iter().map(|reply| (reply.opcode, reply.status)));
        assert_eq!(replies, [(0x01, 0), (opcode, 3), (0x00, status_of_get)]);
    }
}

#[test]
fn a_value_that_is_too_large_deletes_the_item_in_all_pools_and_caches_before_it_is_refused() {
    let plain = Destination::of(0);
    for to in [
        Destination { replicas: vec![1], ..plain.clone() },
        Destination { replicas: vec![1], failover_on_miss: true, ..plain.clone() },
        Destination { failover: vec![1], ..plain.clone() },
        Destination { warm_from: Some(1), ..plain.clone() },
    ] {
        let mut route = route(to.clone(), vec![]);
        route.limits.max_value = Some(3);
        let pools = vec![named("first", 1, true), named("second", 1, true)];
        let (mut rig, client) = Rig::routed(pools, route).with_client();
        for server in [0, 1] {
            rig.ask_server(server, "set a 0 0 1\r\n1\r\n");
        }
        while rig.published("hits") == 0 {
            rig.ask(client, "get a\r\n");
        }
        rig.silent = vec![0];
        assert_eq!(rig.ask(client, "set a 0 0 4\r\nlong\r\n"), "", "{to:?}");
        rig.silent.clear();
        assert_eq!(rig.ask(client, ""), TOO_LARGE, "{to:?}");
        assert_eq!(items(&rig), [0, 0], "{to:?}");
        assert_eq!(rig.ask(client, "get a\r\n"), "END\r\n", "{to:?}");
    }
}

#[test]
fn items_live_no_longer_than_the_pool_allows() {
    let max_ttl = Some(MaxTtl { seconds: 60 });
    let (mut rig, client) = limited(ClientLimits { max_ttl, ..ClientLimits::default() }).with_client();
    let dialogue = "set a 0 0 1\r\n1\r\nmg a t\r\nms b 1 T30\r\n1\r\nmg b t\r\ntouch b 0\r\nmg b t\r\n\
                    gat 90 a b\r\nset big 0 0 70000\r\n";
    let value = "v".repeat(70_000);
    rig.ask(client, format!("{dialogue}{value}\r\n"));
    assert_eq!(rig.ask(client, "mg a t\r\nmg b t\r\nmg big t\r\n"), "HD t60\r\nHD t60\r\nHD t60\r\n");
    assert_eq!(rig.ask(client, "ms c 1 q T9 I c f h k l s t u v\r\n1\r\nmn\r\n"), "MN\r\n");
    let full = "ms c 1 q I c f h k l s t u v F0 J0 D1 MS P L E\r\n1\r\nmn\r\n";
    assert!(rig.ask(client, full).ends_with("MN\r\n"));
}

#[test]
fn who_leaves_a_request_unfinished_is_cut_however_slowly_it_sends() {
    let mut rig = limited(ClientLimits { stall: Duration::from_secs(10), ..ClientLimits::default() });
    let (idle, begins, trickles, uploads) = (rig.open(), rig.open(), rig.open(), rig.open());
    rig.send(begins, b"get so");
    let mut large = format!("set a 0 0 {}\r\n", 100 * ENOUGH_BYTES);
    large.push_str(&"v".repeat(100));
    rig.send(uploads, large.as_bytes());
    for _ in 0..9 {
        rig.send(trickles, b"x");
        rig.send(uploads, &vec![b'v'; ENOUGH_BYTES]);
        rig.pass(Duration::from_secs(1));
    }
    assert_eq!(rig.closed, []);
    for _ in 0..3 {
        rig.send(trickles, b"x");
        rig.send(uploads, &vec![b'v'; ENOUGH_BYTES]);
        rig.pass(Duration::from_secs(1));
    }
    assert_eq!(rig.closed.len(), 2, "{:?}", rig.closed);
    assert!(rig.closed.contains(&begins) && rig.closed.contains(&trickles));
    for _ in 0..12 {
        rig.send(uploads, b"v");
        rig.pass(Duration::from_secs(1));
    }
    assert!(rig.closed.contains(&uploads), "a value that trickles holds a connection");
    assert_eq!(rig.ask(idle, "mn\r\n"), "MN\r\n", "an idle connection is no offence");
    assert_eq!(rig.published("cut_stalled"), 3);
}
