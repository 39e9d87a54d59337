//! Replicas that are refilled from each other.

use std::fmt::Write;
use std::time::Duration;

use super::rig::{Rig, binary, never_ejecting};
use super::routes::{items, named, route};
use crate::ClientId;
use crate::route::{Destination, Rule};

const ITEM: &str = "VALUE a 3 1\r\n7\r\nEND\r\n";

/// Returns a route to so many replicas of one server each, all with the key `a`.
fn replicas(count: u16) -> (Rig, ClientId) {
    let pools = (0..count).map(|index| never_ejecting(named(&format!("copy{index}"), 1, true)));
    let to = Destination { replicas: (1..count).collect(), failover_on_miss: true, ..Destination::of(0) };
    let (mut rig, client) = Rig::routed(pools.collect(), route(to, vec![])).with_client();
    assert_eq!(rig.ask(client, "set a 3 100 1\r\n7\r\n"), "STORED\r\n");
    (rig, client)
}

fn restart(rig: &mut Rig, server: usize) {
    rig.reset(server);
    assert_eq!(rig.ask_server(server, "flush_all\r\n"), "OK\r\n");
}

fn bring_back(rig: &mut Rig) {
    rig.refusing.clear();
    rig.pass(Duration::from_secs(3));
}

#[test]
fn a_restarted_replica_gets_an_item_back_with_its_flags_and_ttl() {
    let (mut rig, client) = replicas(3);
    rig.pass(Duration::from_secs(10));
    restart(&mut rig, 0);
    restart(&mut rig, 1);
    assert_eq!(rig.ask(client, "get a\r\nget none\r\n"), format!("{ITEM}END\r\n"));
    assert_eq!(rig.ask_server(0, "mg a v f t\r\n"), "VA 1 f3 t90\r\n7\r\n");
    assert_eq!((rig.route_counters().refilled, rig.route_counters().missed_over), (1, 2));
}

#[test]
fn after_a_restart_requests_get_the_replies_of_one_server_in_their_order() {
    let binary_gat = binary(0x1d, &[0, 0, 0, 50], b"a", b"");
    for requests in [
        "incr a 5\r\nset a 0 0 1\r\n1\r\n",
        "get a\r\ndelete a noreply\r\nget a\r\n",
        "get none a a\r\nappend a 0 0 1\r\nx\r\n",
        "append a 0 0 1\r\nx\r\nget a none\r\n",
        "replace a 0 0 1\r\nx\r\n",
        "touch a 50\r\n",
        "gat 50 a\r\n",
        "gat 50 none a\r\n",
        "mg a v q T50\r\nmn\r\n",
        "ma a v\r\nflush_all\r\n",
        "ms a 1 MA q\r\nx\r\nms a 1 ME\r\ny\r\n",
    ] {
        let ((mut rig, client), (mut one, reference)) = (replicas(2), replicas(1));
        restart(&mut rig, 0);
        assert_eq!(rig.ask(client, requests), one.ask(reference, requests), "{requests}");
        rig.pass(Duration::from_millis(100));
        for server in 0..2 {
            assert_eq!(
                rig.ask_server(server, "mg a v f t\r\n"),
                one.ask_server(0, "mg a v f t\r\n"),
                "{requests}"
            );
        }
        assert!(rig.proxy.routes.attempts.is_empty());
    }
    let (mut rig, _) = replicas(2);
    restart(&mut rig, 0);
    let client = rig.open();
    assert_eq!(rig.ask_binary(client, &[binary_gat])[0].status, 0);
}

#[test]
fn clients_that_touch_a_key_at_the_same_time_all_find_it() {
    for (request, reply) in [("gat 50 a\r\n", ITEM), ("touch a 50\r\n", "TOUCHED\r\n"), ("get a\r\n", ITEM)] {
        let (mut rig, _) = replicas(2);
        restart(&mut rig, 0);
        let clients: Vec<ClientId> = (0..4).map(|_| rig.open()).collect();
        clients.iter().for_each(|client| _ = rig.send(*client, request.as_bytes()));
        rig.pass(Duration::from_millis(100));
        clients.iter().for_each(|client| assert_eq!(rig.take(*client), reply, "{request}"));
        assert_eq!([0, 1].map(|server| rig.ask_server(server, "get a\r\n")), [ITEM; 2], "{request}");
    }
}

#[test]
fn a_get_of_more_keys_than_are_refilled_at_a_time_finds_all() {
    let (mut rig, client) = replicas(2);
    let mut get = "get".to_owned();
    for number in 0..1000 {
        assert_eq!(rig.ask(client, format!("set k{number} 0 0 1\r\n1\r\n")), "STORED\r\n");
        write!(get, " k{number}").unwrap();
    }
    restart(&mut rig, 0);
    assert_eq!(rig.ask(client, get + "\r\n").matches("VALUE").count(), 1000);
}

#[test]
fn a_replica_that_missed_a_write_brings_nothing_back() {
    for write in ["delete a\r\n", "flush_all\r\n", "gat -1 a\r\n", "touch a -1\r\n", "set a 0 1 1\r\n8\r\n"] {
        for (away, knows) in [(0, false), (0, true), (1, false), (1, true)] {
            let (mut rig, client) = replicas(2);
            rig.kill(away);
            rig.pass(Duration::from_millis(if knows { 500 } else { 0 }));
            rig.ask(client, write);
            rig.pass(Duration::from_millis(1100));
            rig.refusing.clear();
            for _ in 0..200 {
                rig.pass(Duration::from_millis(10));
                assert_eq!(rig.ask(client, "get a\r\n"), "END\r\n", "{write} without {away}");
            }
            assert_eq!(rig.ask(client, "set a 3 0 1\r\n7\r\n"), "STORED\r\n");
            restart(&mut rig, 0);
            assert_eq!(rig.ask(client, "get a\r\n"), ITEM, "both are in use again after {write}");
        }
    }
}

#[test]
fn a_delete_that_overtakes_a_refill_is_not_undone() {
    for (without, status) in [(None, 1), (Some(Rule::Overtaking), 0)] {
        let (mut rig, client) = replicas(2);
        rig.proxy.routes.table[0].balance.without = without;
        assert_eq!(rig.ask_server(0, "delete a\r\n"), "DELETED\r\n");
        // The first replica misses, and then reads no more from this connection. So the addition stays in flight.
        rig.silent = vec![1];
        assert_eq!(rig.ask(client, "get a\r\n"), "");
        rig.deaf_connections = rig.connections_of(0);
        rig.silent.clear();
        rig.run();
        // A binary client has other connections.
        let (other, get) = (rig.open(), [binary(0x00, b"", b"a", b"")]);
        assert_eq!(rig.ask_binary(other, &get)[0].status, 0, "the source answers meanwhile");
        assert_eq!(rig.ask_binary(other, &[binary(0x04, b"", b"a", b"")]).len(), 1);
        // The delete has seen the addition in flight. One in another thread may begin too early for that.
        let first = &rig.proxy.servers.pools[0].shared;
        first.tracking().doubts.overwritten(first.hash(b"a"), b"a");
        rig.deaf_connections.clear();
        for _ in 0..5 {
            rig.run();
            assert_eq!(rig.ask_binary(other, &get)[0].status, status, "without {without:?}");
            rig.pass(Duration::from_millis(10));
        }
    }
}

#[test]
fn a_replica_that_was_down_gets_the_values_that_were_written_meanwhile() {
    let (mut rig, client) = replicas(2);
    rig.kill(1);
    assert_eq!(rig.ask(client, "incr a 1\r\nset b 0 0 1\r\n1\r\n"), "8\r\nSTORED\r\n");
    bring_back(&mut rig);
    assert_eq!(rig.ask_server(1, "get a b\r\n"), "VALUE a 3 1\r\n8\r\nVALUE b 0 1\r\n1\r\nEND\r\n");
}

#[test]
fn a_replica_that_missed_more_writes_than_the_node_remembers_is_emptied() {
    let (mut rig, client) = replicas(2);
    rig.kill(1);
    rig.pass(Duration::from_millis(500));
    let doubts = rig.proxy.servers.pools[1].shared.tracking().doubts.clone();
    (0_u64..)
        .take_while(|_| !doubts.is_full())
        .for_each(|number| doubts.add(0, number.to_string().as_bytes()));
    let missed = rig.proxy.servers.pools[1].shared.missed();
    (0_u64..)
        .take_while(|_| !missed.of(0).has_overflowed())
        .for_each(|number| missed.add(0, &number.to_be_bytes()));
    assert_eq!(rig.ask(client, "delete a\r\n"), "DELETED\r\n");
    rig.refusing.clear();
    while rig.proxy.servers.pools[1].counters.servers_emptied == 0 {
        assert_eq!(rig.ask(client, "get a\r\n"), "END\r\n");
        rig.pass(Duration::from_millis(10));
        assert!(rig.now.0 < 5_000_000_000, "it is not emptied");
    }
    assert_eq!(rig.ask_server(1, "get a\r\n"), "END\r\n");
}

#[test]
fn a_delete_with_a_cas_value_that_finds_nothing_leaves_nothing() {
    let (mut rig, client) = replicas(2);
    restart(&mut rig, 0);
    assert_eq!(rig.ask(client, "md a C99\r\nget a\r\n"), "NF\r\nEND\r\n");
    rig.pass(Duration::from_millis(100));
    assert_eq!(items(&rig), [0, 0]);
}

#[test]
fn an_item_that_is_stale_or_about_to_expire_is_not_refilled() {
    for write in ["md a I\r\n", "touch a 2\r\n"] {
        let (mut rig, client) = replicas(2);
        rig.ask(client, write);
        restart(&mut rig, 0);
        assert_eq!(rig.ask(client, "get a\r\n"), "END\r\n", "{write}");
        assert_eq!(rig.route_counters().refills_skipped, 1);
    }
}
