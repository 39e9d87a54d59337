//! Bounds: slow clients, slow servers, large values, long pipelines.

use std::time::Duration;

use super::rig::Rig;
use crate::{MAX_HELD_REPLIES, MAX_HELD_VALUE, MAX_ON_THE_WAY, MAX_PIPELINE, MAX_UNSENT};

fn set(key: &str, len: usize) -> String {
    format!("set {key} 0 0 {len}\r\n{}\r\n", "v".repeat(len))
}

fn item(key: &str, len: usize) -> String {
    format!("VALUE {key} 0 {len}\r\n{}\r\n", "v".repeat(len))
}

#[test]
fn large_values_pass_both_ways() {
    for step in [4096, usize::MAX] {
        let (mut rig, client) = Rig::new(2).with_client();
        rig.step = step;
        let len = 20 << 20;
        let requests = format!("{}get big\r\nget none\r\n", set("big", len));
        let reply = rig.ask(client, requests);
        assert!(reply == format!("STORED\r\n{}END\r\nEND\r\n", item("big", len)), "{} bytes", reply.len());
    }
}

#[test]
fn a_client_that_sends_slowly_holds_up_nobody() {
    let mut rig = Rig::new(1);
    let (slow, quick) = (rig.open(), rig.open());
    assert_eq!(rig.ask(quick, "version\r\n"), "VERSION 1.6.18\r\n");
    // Small enough to be held, and large enough to be streamed.
    for len in [MAX_HELD_VALUE / 2, 4 * MAX_HELD_VALUE] {
        let request = set("a", len);
        rig.ask(slow, &request[..request.len() / 2]);
        assert_eq!(rig.ask(quick, "set b 0 0 1\r\n1\r\nget b\r\n"), "STORED\r\nVALUE b 0 1\r\n1\r\nEND\r\n");
        assert_eq!(rig.ask(slow, &request[request.len() / 2..]), "STORED\r\n");
        assert_eq!(rig.ask(quick, "get a\r\n"), format!("{}END\r\n", item("a", len)));
    }
    assert_eq!(rig.open_connections(0), 2, "the connection for large values is kept");
}

#[test]
fn a_streamed_value_keeps_the_order_of_its_client() {
    let (mut rig, client) = Rig::new(1).with_client();
    rig.step = 10_000;
    let len = 3 * MAX_HELD_VALUE;
    let requests = format!("get a\r\n{}get a\r\ndelete a\r\n{}", set("a", len), set("a", len));
    let expected = format!("END\r\nSTORED\r\n{}END\r\nDELETED\r\nSTORED\r\n", item("a", len));
    assert!(rig.ask(client, requests) == expected);
}

#[test]
fn half_a_value_is_never_stored() {
    let (mut rig, client) = Rig::new(1).with_client();
    let request = set("a", 4 * MAX_HELD_VALUE);
    rig.ask(client, &request[..request.len() - 1]);
    rig.proxy.client_closed(client, rig.now);
    rig.run();
    let other = rig.open();
    assert_eq!(rig.ask(other, "get a\r\n"), "END\r\n");
    assert_eq!(rig.open_connections(0), 1);
}

#[test]
fn a_value_that_the_server_refuses_is_swallowed() {
    let (mut rig, client) = Rig::new(1).with_client();
    rig.step = 100_000;
    let reply = rig.ask(client, format!("{}get a\r\n", set("a", 65 << 20)));
    assert_eq!(reply, "SERVER_ERROR object too large for cache\r\nEND\r\n");
}

#[test]
fn a_long_pipeline_is_read_as_far_as_it_may_be() {
    let (mut rig, client) = Rig::new(2).with_client();
    rig.ask(client, "get a\r\nget b\r\nget c\r\nget d\r\n");
    rig.silent = vec![0, 1];
    let requests = "get a\r\n".repeat(5 * MAX_PIPELINE);
    let rest = rig.send(client, requests.as_bytes()).len();
    rig.run();
    assert!(requests.len() - rest < 4 * 7 * MAX_PIPELINE && rest > 0, "{rest} bytes are left");
    rig.silent.clear();
    rig.run();
    let replies = rig.ask(client, &requests[requests.len() - rest..]);
    assert_eq!(replies, "END\r\n".repeat(5 * MAX_PIPELINE));
}

/// What the proxy has read from servers.
fn fetched(rig: &Rig) -> usize {
    rig.proxy.servers.pools[0].counters.bytes_from_servers as usize
}

#[test]
fn a_client_that_takes_nothing_is_not_read_and_nobody_waits_for_it() {
    let mut rig = Rig::new(1);
    let (deaf, other) = (rig.open(), rig.open());
    assert_eq!(rig.ask(other, set("a", MAX_UNSENT / 4)), "STORED\r\n");
    rig.deafen(deaf);
    assert_eq!(rig.send(deaf, "get a\r\n".repeat(200).as_bytes()).len(), 0);
    rig.run();
    assert!(rig.proxy.client_output(deaf).len() <= 2 * MAX_UNSENT, "{}", rig.proxy.client_output(deaf).len());
    assert_eq!(rig.proxy.client_wants(deaf), 0);
    // No time passes.
    assert_eq!(
        rig.ask(other, "get b\r\nset b 0 0 1\r\n1\r\nget b\r\n"),
        "END\r\nSTORED\r\nVALUE b 0 1\r\n1\r\nEND\r\n"
    );
    rig.pass(Duration::from_secs(5));
    assert_eq!(rig.closed, []);
    rig.hear(deaf);
    rig.run();
    assert!(rig.take(deaf) == format!("{}END\r\n", item("a", MAX_UNSENT / 4)).repeat(200));
    rig.pass(Duration::from_secs(1));
    assert_eq!(rig.proxy.clients.context.held_bytes, 0);
}

#[test]
fn requests_that_wait_behind_a_client_that_takes_nothing_are_answered() {
    for request in ["get b\r\n", "get b c\r\n", "incr b 1\r\n", "get b\r\nincr b 1\r\nget b\r\n"] {
        let mut rig = Rig::new(1);
        rig.step = MAX_UNSENT / 8;
        let (deaf, other) = (rig.open(), rig.open());
        assert_eq!(rig.ask(other, set("a", MAX_UNSENT / 4) + "set b 0 0 1\r\n1\r\n"), "STORED\r\nSTORED\r\n");
        let expected = match request {
            "incr b 1\r\n" => "2\r\n",
            "get b\r\nincr b 1\r\nget b\r\n" => "VALUE b 0 1\r\n1\r\nEND\r\n2\r\nVALUE b 0 1\r\n2\r\nEND\r\n",
            _ => "VALUE b 0 1\r\n1\r\nEND\r\n",
        };
        rig.deafen(deaf);
        // They leave in one write.
        rig.send(deaf, "get a\r\n".repeat(40).as_bytes());
        rig.send(other, request.as_bytes());
        rig.run();
        assert_eq!(rig.take(other), expected, "{request:?}");
        assert_eq!(rig.closed, []);
    }
}

#[test]
fn many_clients_that_take_nothing_hold_up_nobody() {
    let mut rig = Rig::new(2);
    let other = rig.open();
    let keys = [rig.key_of(0), rig.key_of(1)];
    for key in &keys {
        assert_eq!(rig.ask(other, set(key, MAX_UNSENT)), "STORED\r\n");
    }
    let requests = [
        format!("get {}\r\n", keys[0]).repeat(4),
        format!("get {}\r\nget {}\r\n", keys[0], keys[1]).repeat(2),
        format!("get {}\r\n", keys.join(" ")).repeat(2),
    ];
    for number in 0..200 {
        let deaf = rig.open();
        rig.deafen(deaf);
        rig.send(deaf, requests[number % 3].as_bytes());
        rig.run();
        let reply = rig.ask(other, "get k1\r\nget k2\r\nget k3\r\n");
        assert_eq!(reply, "END\r\n".repeat(3), "behind {number} others");
        rig.pass(Duration::from_millis(10));
    }
    for server in 0..2 {
        assert!(rig.open_connections(server) < 140, "{} connections", rig.open_connections(server));
    }
    assert!(!rig.closed.is_empty() && !rig.closed.contains(&other));
}

#[test]
fn what_is_held_for_all_clients_is_bounded() {
    let mut rig = Rig::new(1);
    let other = rig.open();
    assert_eq!(rig.ask(other, set("a", 4 << 20)), "STORED\r\n");
    for _ in 0..2 * MAX_HELD_REPLIES / (4 << 20) {
        let deaf = rig.open();
        rig.deafen(deaf);
        rig.send(deaf, b"get a\r\n");
        rig.run();
        assert!(rig.proxy.clients.context.held_bytes <= MAX_HELD_REPLIES);
    }
    rig.pass(Duration::from_millis(1100));
    assert!(!rig.closed.is_empty());
    assert_eq!(rig.ask(other, "get b\r\n"), "END\r\n");
}

#[test]
fn a_line_of_many_keys_has_nobody_behind_it() {
    let mut rig = Rig::new(1);
    rig.step = MAX_UNSENT;
    let (deaf, other) = (rig.open(), rig.open());
    assert_eq!(rig.ask(other, set("a", MAX_UNSENT / 4)), "STORED\r\n");
    let before = fetched(&rig);
    rig.deafen(deaf);
    rig.send(deaf, format!("get{}\r\n", " a".repeat(1000)).as_bytes());
    rig.send(other, b"set b 0 0 1\r\n1\r\n");
    rig.run();
    assert_eq!(rig.take(other), "STORED\r\n");
    assert!(fetched(&rig) - before < 3 * MAX_UNSENT, "{} bytes", fetched(&rig) - before);
    rig.hear(deaf);
    rig.run();
    assert!(rig.take(deaf) == item("a", MAX_UNSENT / 4).repeat(1000) + "END\r\n");
    let connected = rig.connected[0];
    for _ in 0..5 {
        rig.ask(other, format!("get{}\r\nget b\r\n", " b".repeat(100)));
    }
    assert_eq!(rig.connected[0], connected, "connections are used again");
}

#[test]
fn nothing_more_is_fetched_for_a_client_that_left() {
    for request in ["get a\r\n".repeat(10_000), format!("get{}\r\n", " a".repeat(1000))] {
        let mut rig = Rig::new(1);
        rig.step = MAX_UNSENT;
        let (gone, other) = (rig.open(), rig.open());
        assert_eq!(rig.ask(other, set("a", MAX_UNSENT / 4)), "STORED\r\n");
        let before = fetched(&rig);
        // A server reads no more than a connection holds.
        rig.silent = vec![0];
        rig.send(gone, request.as_bytes());
        rig.act();
        rig.proxy.client_closed(gone, rig.now);
        rig.send(other, b"get b\r\n");
        rig.silent.clear();
        rig.serve_once();
        rig.run();
        assert_eq!(rig.take(other), "END\r\n");
        assert!(fetched(&rig) - before < 4 * MAX_UNSENT, "{} bytes", fetched(&rig) - before);
    }
}

#[test]
fn a_client_that_sends_no_more_gets_all_replies() {
    let (mut rig, client) = Rig::new(1).with_client();
    assert_eq!(rig.ask(client, set("a", MAX_UNSENT / 2)), "STORED\r\n");
    rig.deafen(client);
    let request = format!("get{}\r\n", " a".repeat(50));
    assert_eq!(rig.send(client, request.as_bytes()).len(), 0);
    rig.proxy.client_ended(client, rig.now);
    rig.run();
    assert_eq!(rig.closed, []);
    rig.hear(client);
    rig.run();
    assert!(rig.take(client) == item("a", MAX_UNSENT / 2).repeat(50) + "END\r\n");
    assert_eq!(rig.closed, [client]);
}

#[test]
fn a_client_that_takes_again_gets_all() {
    let (mut rig, client) = Rig::new(2).with_client();
    rig.step = 50_000;
    let keys: Vec<String> = (0..8).map(|number| format!("k{number}")).collect();
    let len = MAX_UNSENT / 2 + 3;
    for key in &keys {
        assert_eq!(rig.ask(client, set(key, len)), "STORED\r\n");
    }
    rig.deafen(client);
    let one_by_one: String = keys.iter().map(|key| format!("get {key}\r\n")).collect();
    let requests = format!("{one_by_one}get {}\r\n", keys.join(" "));
    assert_eq!(rig.send(client, requests.as_bytes()).len(), 0);
    rig.run();
    rig.hear(client);
    rig.run();
    let reply = rig.take(client);
    let expected: String = keys.iter().map(|key| format!("{}END\r\n", item(key, len))).collect();
    assert!(reply.starts_with(&expected));
    assert_eq!(reply.len(), 2 * expected.len() - 7 * "END\r\n".len());
    assert!(reply.ends_with("\r\nEND\r\n"));
}

#[test]
fn a_stalled_client_is_cut() {
    let mut rig = Rig::new(1);
    let (half, deaf, idle) = (rig.open(), rig.open(), rig.open());
    rig.send(half, b"set a 0 0 100\r\nabc");
    rig.deafen(deaf);
    rig.send(deaf, b"version\r\n");
    rig.run();
    rig.pass(Duration::from_secs(58));
    assert_eq!(rig.closed, []);
    rig.pass(Duration::from_secs(4));
    rig.closed.sort();
    assert_eq!(rig.closed, [half, deaf]);
    assert_eq!(rig.ask(idle, "get a\r\n"), "END\r\n");
}

#[test]
fn a_server_that_reads_nothing_is_not_sent_without_bound() {
    let mut rig = Rig::new(1);
    let clients: Vec<_> = (0..300).map(|_| rig.open()).collect();
    rig.ask(clients[0], "get a\r\n");
    rig.silent = vec![0];
    let request = set("a", 60_000);
    for client in &clients {
        assert_eq!(rig.send(*client, request.as_bytes()).len(), 0);
        rig.act();
    }
    let on_the_way: usize = rig.proxy.servers.backends.values().map(|backend| backend.outgoing.len()).sum();
    assert!(on_the_way < MAX_ON_THE_WAY + request.len(), "{on_the_way} bytes");
    let waiting = clients.iter().filter(|client| rig.proxy.client_wants(**client) == 0).count();
    assert_eq!(waiting, clients.len() - on_the_way / request.len());
    rig.silent.clear();
    rig.run();
    let mut stored = 0;
    for client in &clients {
        stored += usize::from(rig.take(*client) == "STORED\r\n");
    }
    assert_eq!(stored, clients.len());
}

#[test]
fn a_client_that_comes_just_before_the_node_stops_is_answered() {
    let mut rig = Rig::new(1);
    let (old, new, silent) = (rig.open(), rig.open(), rig.open());
    assert_eq!(rig.ask(old, "get a\r\n"), "END\r\n");
    rig.proxy.drain(rig.now);
    rig.run();
    assert_eq!(rig.closed, [old]);
    assert_eq!(rig.ask(new, "get a\r\n"), "END\r\n");
    assert_eq!(rig.closed, [old, new]);
    rig.pass(Duration::from_millis(200));
    assert_eq!(rig.closed, [old, new, silent]);
}

#[test]
fn a_get_of_many_keys_has_its_own_connection_if_their_values_are_long() {
    let keys: Vec<String> = (0..100).map(|key| format!("k{key}")).collect();
    for (len, of_their_own) in [(10, 1), (2000, 5)] {
        let (mut rig, client) = Rig::new(1).with_client();
        let items: String = keys.iter().map(|key| item(key, len)).collect();
        keys.iter().for_each(|key| assert_eq!(rig.ask(client, set(key, len)), "STORED\r\n"));
        for _ in 0..5 {
            assert!(rig.ask(client, format!("get {}\r\n", keys.join(" "))) == format!("{items}END\r\n"));
        }
        // Nobody knows before the first reply how long it will be.
        assert_eq!(rig.proxy.servers.pools[0].counters.set_apart, of_their_own, "values of {len} bytes");
    }
}
