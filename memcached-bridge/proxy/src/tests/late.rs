//! A write leaves the node soon, or never.

use std::time::Duration;

use memcached_bridge::coherence::agreement::{Agreement, Mode, Settings};
use naming::NodeId;

use super::rig::{Rig, binary, pool};
use super::routes::{items, named, route};
use crate::route::Destination;
use crate::{Arrival, ClientId, Pool};

const SET: &str = "set k 0 0 3\r\nnew\r\n";
const CUT_OFF: &str = "SERVER_ERROR this node is cut off from the other nodes of the pool\r\n";
const ABANDONED: &str = "SERVER_ERROR the client closed its connection while the write waited\r\n";

fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn quiet_sets() -> [Vec<u8>; 3] {
    [
        b"set k 0 0 3 noreply\r\nnew\r\n".into(),
        b"ms k 3 q\r\nnew\r\n".into(),
        binary(0x11, &[0; 8], b"k", b"new"),
    ]
}

/// Returns a node without a directory, which holds writes for `hold` more. Its server has the key `k`.
fn holding(hold: Duration) -> (Rig, ClientId, Agreement) {
    let (mut rig, client) = Rig::with(Pool { shared: true, ..pool(1, true) }).with_client();
    let settings = Settings { node: NodeId::FIRST, run: 0, host: 0, mode: Mode::Fabric };
    let agreement = Agreement::new(rig.shared.tracking(), settings, rig.now).unwrap();
    rig.ask_server(0, "set k 0 0 3\r\nold\r\n");
    rig.pass(Duration::from_secs(5) - hold);
    (rig, client, agreement)
}

fn value(rig: &Rig, server: usize) -> String {
    rig.ask_server(server, "mg k v\r\n").lines().nth(1).unwrap_or("none").to_owned()
}

#[test]
fn overdue_writes_are_refused_and_their_connection_goes_on() {
    let (mut rig, client, _agreement) = holding(millis(3000));
    rig.ask(client, format!("{SET}mg k v\r\nms k 3\r\nnew\r\ndelete other\r\nappend k 0 0 1\r\n!\r\n"));
    rig.pass(millis(1700));
    assert_eq!(rig.take(client), format!("{CUT_OFF}VA 3\r\nold\r\n{CUT_OFF}"));
    rig.pass(millis(1400));
    assert_eq!(rig.take(client), format!("NOT_FOUND\r\n{CUT_OFF}"));
    assert_eq!(value(&rig, 0), "old");
    assert_eq!(rig.ask(client, SET), "STORED\r\n");
    assert_eq!(rig.published("refused_late_writes"), 3);
}

#[test]
fn a_close_ends_a_write_only_if_its_client_has_waited_for_the_reply() {
    let loud = [
        (SET, 0, "STORED\r\n", "new"),
        (SET, 200, ABANDONED, "old"),
        ("delete k\r\n", 200, "DELETED\r\n", "none"),
    ];
    let loud = loud.map(|(request, closes_ms, reply, stored)| (request.into(), closes_ms, reply, stored));
    let quiet = quiet_sets().map(|request| (request, 200, "", "new"));
    for (request, closes_ms, reply, stored) in loud.into_iter().chain(quiet) {
        let (mut rig, client, _agreement) = holding(millis(1500));
        rig.ask(client, request);
        rig.pass(millis(closes_ms));
        rig.shut_down(client);
        rig.pass(millis(2000));
        assert_eq!(rig.take(client), reply);
        assert_eq!(value(&rig, 0), stored);
    }
}

#[test]
fn an_overdue_quiet_set_leaves_neither_its_value_nor_the_old_one() {
    for request in quiet_sets() {
        let (mut rig, client, _agreement) = holding(millis(3000));
        rig.ask(client, request);
        rig.shut_down(client);
        rig.pass(millis(3100));
        assert_eq!(value(&rig, 0), "none");
    }
}

#[test]
fn an_overdue_quiet_write_deletes_the_item_unless_it_has_a_condition() {
    for (request, left) in [
        ("replace k 0 0 3 noreply\r\nnew\r\n", "none"),
        ("append k 0 0 3 noreply\r\nnew\r\n", "none"),
        ("incr k 1 noreply\r\n", "none"),
        ("touch k 1 noreply\r\n", "none"),
        ("add k 0 0 3 noreply\r\nnew\r\n", "old"),
        ("cas k 0 0 3 77 noreply\r\nnew\r\n", "old"),
        ("ms k 3 ME q\r\nnew\r\n", "old"),
        ("ms k 3 C77 q\r\nnew\r\n", "old"),
    ] {
        let (mut rig, client, _agreement) = holding(millis(3000));
        rig.ask(client, request);
        rig.pass(millis(3100));
        assert_eq!(value(&rig, 0), left, "{request}");
    }
}

#[test]
fn a_write_behind_an_overdue_delete_has_its_own_deadline() {
    let (mut rig, client, _agreement) = holding(millis(3600));
    rig.ask(client, "delete other noreply\r\n");
    rig.pass(millis(3000));
    rig.ask(client, SET);
    rig.pass(millis(700));
    assert_eq!(rig.take(client), "STORED\r\n");
}

#[test]
fn an_abandoned_write_is_withdrawn_from_all_replicas() {
    let to = Destination { replicas: vec![1], ..Destination::of(0) };
    let pools = vec![named("a", 1, false), named("b", 1, false)];
    let (mut rig, client) = Rig::routed(pools, route(to, vec![])).with_client();
    rig.connecting = Some(Vec::new());
    rig.ask(client, SET);
    rig.pass(millis(200));
    rig.shut_down(client);
    rig.pass(millis(20));
    rig.finish_connects();
    assert_eq!([value(&rig, 0), value(&rig, 1)], ["none"; 2]);
}

#[test]
fn an_abandoned_write_behind_slow_reads_is_refused() {
    let (mut rig, client) = Rig::new(2).with_client();
    let slow = 1 - rig.home("k");
    rig.silent = vec![slow];
    rig.ask(client, format!("get {}\r\n", rig.key_of(slow)).repeat(8) + SET);
    rig.pass(millis(500));
    rig.shut_down(client);
    rig.silent.clear();
    rig.run();
    assert_eq!(rig.take(client), "END\r\n".repeat(8) + ABANDONED);
}

#[test]
fn only_abandoned_writes_are_withdrawn_from_a_connection_that_is_not_made_yet() {
    let (mut rig, client) = Rig::new(1).with_client();
    let other = rig.open();
    rig.connecting = Some(Vec::new());
    rig.ask(other, "set a 0 0 1\r\n1\r\n");
    rig.ask(client, format!("{SET}set b 0 0 1 noreply\r\n2\r\n"));
    rig.ask(other, "mg b v\r\n");
    rig.pass(millis(200));
    rig.shut_down(client);
    rig.pass(millis(20));
    rig.finish_connects();
    assert_eq!(rig.take(client), ABANDONED);
    assert_eq!(rig.take(other), "STORED\r\nVA 1\r\n2\r\n");
    assert_eq!(value(&rig, 0), "none");
}

#[test]
fn an_abandoned_write_does_not_fail_over() {
    for (closes_ms, spare_items) in [(0, 1), (500, 0)] {
        let to = Destination { failover: vec![1], ..Destination::of(0) };
        let pools = vec![named("a", 1, false), named("b", 1, false)];
        let (mut rig, client) = Rig::routed(pools, route(to, vec![])).with_client();
        rig.silent = vec![0];
        rig.ask(client, SET);
        rig.pass(millis(closes_ms));
        rig.shut_down(client);
        rig.pass(millis(1100));
        assert_eq!(items(&rig)[1], spare_items);
    }
}

#[test]
fn a_client_that_gave_up_in_the_backlog_writes_nothing() {
    let (mut rig, client) = Rig::new(1).with_client();
    rig.taken.arrivals.insert(client, Arrival { age: millis(300), closed_after: Some(millis(200)) });
    assert_eq!(rig.ask(client, SET), ABANDONED);
}

const STALLED: &str = "SERVER_ERROR the node did not run while the write waited\r\n";

/// Returns a client that has stored `old`, and whose node has then not run for `stall`. Its next bytes arrived `age` ago.
fn after_stall(stall: Duration, age: Duration) -> (Rig, ClientId) {
    let (mut rig, client) = Rig::new(1).with_client();
    rig.ask(client, "set k 0 0 3\r\nold\r\n");
    rig.now = rig.now + stall;
    rig.taken.arrivals.insert(client, Arrival { age, closed_after: None });
    (rig, client)
}

#[test]
fn a_write_that_waited_in_the_socket_of_a_frozen_node_is_not_executed() {
    for (request, reply, left) in [
        (SET, STALLED, "old"),
        ("delete k\r\n", STALLED, "old"),
        ("flush_all\r\n", STALLED, "old"),
        ("mg k v\r\n", "VA 3\r\nold\r\n", "old"),
        ("set k 0 0 3 noreply\r\nnew\r\n", "", "none"),
        ("delete k noreply\r\n", "", "none"),
    ] {
        let (mut rig, client) = after_stall(millis(5000), millis(2000));
        assert_eq!((rig.ask(client, request).as_str(), value(&rig, 0).as_str()), (reply, left), "{request}");
        rig.taken.arrivals.clear();
        assert_eq!(rig.ask(client, SET), "STORED\r\n");
    }
}

#[test]
fn only_the_wait_during_a_stall_counts() {
    for (stall, age) in [(millis(5000), millis(1000)), (millis(100), millis(5000))] {
        let (mut rig, client) = after_stall(stall, age);
        assert_eq!(rig.ask(client, SET), "STORED\r\n", "{stall:?} {age:?}");
    }
}

#[test]
fn a_large_value_is_not_completed_after_a_freeze() {
    let (mut rig, client) = after_stall(Duration::ZERO, Duration::ZERO);
    rig.ask(client, format!("set k 0 0 100000\r\n{}", "v".repeat(99_000)));
    rig.now = rig.now + millis(5000);
    rig.taken.arrivals.insert(client, Arrival { age: millis(5000), closed_after: None });
    rig.send(client, format!("{}\r\n", "v".repeat(1000)).as_bytes());
    rig.run();
    assert_eq!((value(&rig, 0).as_str(), &rig.closed[..]), ("old", &[client][..]));
}

#[test]
fn an_undelivered_write_dies_when_the_node_or_its_client_gives_up() {
    for (closes, waited_ms) in [(false, 1100), (true, 100)] {
        let (mut rig, client) = after_stall(Duration::ZERO, Duration::ZERO);
        let [connection] = rig.connections_of(0)[..] else { panic!("one connection") };
        rig.taken.undelivered.insert(connection, 0);
        rig.ask(client, SET);
        rig.pass(millis(100));
        if closes {
            rig.shut_down(client);
        }
        rig.pass(millis(waited_ms));
        assert!(rig.take(client).starts_with("SERVER_ERROR"));
        rig.taken.undelivered.clear();
        rig.pass(millis(1000));
        assert_eq!(value(&rig, 0), "old");
        assert_eq!(rig.proxy.in_flight(), 0, "the connection is forgotten");
    }
}

#[test]
fn other_clients_keep_their_reads_and_quiet_writes_when_one_gives_up() {
    let (mut rig, client) = after_stall(Duration::ZERO, Duration::ZERO);
    let other = rig.open();
    rig.ask(other, "set gone 0 0 1\r\n1\r\n");
    let [connection] = rig.connections_of(0)[..] else { panic!("one connection") };
    rig.taken.undelivered.insert(connection, 0);
    rig.ask(client, SET);
    rig.ask(other, "delete gone noreply\r\nmg gone v\r\nmg k v\r\n");
    rig.pass(millis(100));
    rig.shut_down(client);
    rig.pass(millis(100));
    assert_eq!(rig.take(other), "EN\r\nVA 3\r\nold\r\n");
}

/// Returns a route with two replicas, which have the key `k`.
fn replicated() -> (Rig, ClientId) {
    let to = Destination { replicas: vec![1], ..Destination::of(0) };
    let pools = vec![named("a", 1, false), named("b", 1, false)];
    let (mut rig, client) = Rig::routed(pools, route(to, vec![])).with_client();
    rig.ask(client, "set k 0 0 5\r\nfirst\r\n");
    (rig, client)
}

/// Freezes the node while a standby stores a newer value in both replicas.
fn freeze_beside_standby(rig: &mut Rig) {
    rig.now = rig.now + millis(5000);
    for server in 0..2 {
        rig.ask_server(server, SET);
    }
}

#[test]
fn a_replica_gets_no_retry_after_a_freeze() {
    let (mut rig, client) = replicated();
    rig.silent = vec![1];
    rig.ask(client, "set k 0 0 3\r\nold\r\n");
    freeze_beside_standby(&mut rig);
    rig.silent.clear();
    rig.reset(1);
    rig.pass(millis(100));
    assert_ne!(value(&rig, 1), "old");
}

#[test]
fn a_follower_gets_no_conditional_write_after_a_freeze() {
    let (mut rig, client) = replicated();
    rig.send(client, b"replace k 0 0 3\r\nold\r\n");
    rig.act();
    rig.serve_over_link(0);
    freeze_beside_standby(&mut rig);
    rig.proxy.tick(rig.now, &mut rig.taken);
    rig.pass(millis(100));
    assert_eq!(value(&rig, 0), "new");
    assert_ne!(value(&rig, 1), "old");
}
