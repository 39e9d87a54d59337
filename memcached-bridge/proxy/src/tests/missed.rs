//! Servers of a route that miss writes, and return with their old items.

use std::fmt::Write;
use std::time::Duration;

use super::rig::{Rig, binary, never_ejecting};
use super::routes::{named, route};
use crate::pool::Pool;
use crate::route::{Destination, Reads};
use crate::servers::missed::MAX_MISSED_KEYS;
use crate::{ClientId, Proxy, SharedRoute};

const MISS: &str = "END\r\n";
const OLD: &str = "VALUE a 0 1\r\n7\r\nEND\r\n";

/// Returns each kind of destination with the pools 0 and 1, and the server that is to miss writes.
fn destinations() -> Vec<(Destination, usize)> {
    let replicas = Destination { replicas: vec![1], ..Destination::of(0) };
    let failover = Destination { failover: vec![1], ..Destination::of(0) };
    vec![
        (replicas.clone(), 0),
        (replicas.clone(), 1),
        (Destination { reads: Reads::Fastest, ..replicas.clone() }, 0),
        (Destination { failover_on_miss: true, ..replicas }, 1),
        (failover.clone(), 0),
        (Destination { failover_on_miss: true, ..failover }, 1),
        (Destination { warm_from: Some(1), ..Destination::of(0) }, 1),
    ]
}

/// Returns two pools of one server each. They cache nothing, and track their writes only if `to` needs that.
fn pools(to: &Destination) -> Vec<Pool> {
    let tracks = to.reads == Reads::Fastest || to.failover_on_miss && !to.replicas.is_empty();
    let mut pools = ["one", "two"].map(|name| never_ejecting(named(name, 1, tracks)));
    pools.iter_mut().flat_map(|pool| &mut pool.cache).for_each(|cache| cache.capacity_bytes = 0);
    pools.into()
}

/// Returns a route whose server `away` has the key `a`, and has just become unreachable.
fn outage(to: &Destination, away: usize) -> (Rig, ClientId) {
    let (mut rig, client) = Rig::routed(pools(to), route(to.clone(), vec![])).with_client();
    rig.pass(Duration::from_millis(10));
    assert_eq!(rig.ask_server(away, "set a 0 0 1\r\n7\r\n"), "STORED\r\n");
    rig.kill(away);
    (rig, client)
}

/// Brings the server `away` back. Checks that no read gets the old value from then on, and that the server loses it.
fn assert_old_value_is_gone(rig: &mut Rig, client: ClientId, away: usize, context: &str) {
    rig.refusing.clear();
    for _ in 0..100 {
        rig.pass(Duration::from_millis(10));
        for read in ["get a\r\n", "get none a\r\n", "mg a v\r\n"] {
            let reply = rig.ask(client, read);
            assert!(!reply.contains("\r\n7\r\n"), "{context}: {reply:?} for {read:?}");
        }
    }
    assert_ne!(rig.ask_server(away, "get a\r\n"), OLD, "{context}");
    assert!(rig.proxy.servers.pools[away].shared.health().is_up(0), "{context}");
}

#[test]
fn no_kind_of_write_is_undone_by_a_server_that_returns() {
    let large = format!("set a 0 0 100000\r\n{}\r\n", "v".repeat(100_000));
    let text = [
        "delete a\r\n",
        "delete a noreply\r\n",
        "set a 0 0 1\r\n8\r\n",
        "add a 0 0 1\r\n8\r\n",
        "incr a 1\r\n",
        "append a 0 0 1\r\n8\r\n",
        "touch a -1\r\n",
        "gat -1 none a\r\n",
        "mg a T-1\r\n",
        "md YQ== b q\r\n",
        "ms a 1 q\r\n8\r\n",
        "flush_all\r\n",
        &large,
    ];
    let quiet_binary = [binary(0x14, b"", b"a", b""), binary(0x11, &[0; 8], b"a", b"8")];
    for write in text.map(Vec::from).into_iter().chain(quiet_binary) {
        for ((to, away), is_known) in
            destinations().into_iter().flat_map(|case| [(case.clone(), false), (case, true)])
        {
            let (mut rig, client) = outage(&to, away);
            if !to.replicas.is_empty() && !write.starts_with(b"add") {
                assert_eq!(rig.ask_server(1 - away, "set a 0 0 1\r\n7\r\n"), "STORED\r\n");
            }
            rig.pass(Duration::from_millis(if is_known { 500 } else { 0 }));
            let writer = rig.open();
            rig.ask(writer, &write);
            let context = format!("{:?} without {away} in {to:?}", String::from_utf8_lossy(&write[..8]));
            assert_old_value_is_gone(&mut rig, client, away, &context);
        }
    }
}

#[test]
fn a_server_that_returns_keeps_the_keys_that_were_not_written() {
    for (to, away) in destinations() {
        let (mut rig, client) = outage(&to, away);
        assert_eq!(rig.ask(client, "set b 0 0 1\r\n1\r\n"), "STORED\r\n");
        rig.refusing.clear();
        rig.pass(Duration::from_secs(1));
        assert_eq!(rig.ask_server(away, "get a\r\n"), OLD, "{to:?}");
    }
}

#[test]
fn a_request_does_not_wait_for_the_batch_that_deletes_its_key() {
    for (to, away) in [0, 4].map(|index| destinations().swap_remove(index)) {
        let (mut rig, client) = outage(&to, away);
        assert_eq!(rig.ask(client, "get a\r\n"), MISS);
        rig.ask(client, deletes(20_000) + "delete a\r\ndelete b\r\ndelete c\r\n");
        rig.ask_server(away, "set c 0 0 1\r\n7\r\n");
        rig.refusing.clear();
        while rig.proxy.servers.is_down(0, b"a") {
            rig.pass(Duration::from_millis(10));
        }
        assert_eq!(rig.ask_server(away, "get a\r\n"), OLD);
        assert_eq!(rig.ask(client, "get none a\r\n"), MISS);
        assert_eq!(rig.ask(client, "set b 0 0 1\r\n8\r\nincr b 1\r\n"), "STORED\r\n9\r\n");
        let other = rig.open();
        assert_eq!(rig.ask_binary(other, &[binary(0x00, b"", b"c", b"")])[0].status, 1);
        rig.pass(Duration::from_secs(1));
        assert!(rig.shared.missed().of(0).is_empty());
        assert_eq!(rig.ask_server(away, "get b\r\n"), "VALUE b 0 1\r\n9\r\nEND\r\n");
    }
}

#[test]
fn a_failover_pool_keeps_no_value_for_the_next_outage() {
    let to = Destination { failover: vec![1], ..Destination::of(0) };
    let (mut rig, client) = Rig::routed(pools(&to), route(to, vec![])).with_client();
    // Another node has stored this during an earlier outage.
    rig.ask_server(1, "set a 0 0 1\r\n7\r\n");
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n8\r\n"), "STORED\r\n");
    assert_eq!(rig.ask_server(1, "get a\r\n"), MISS);
    rig.kill(0);
    assert_eq!(rig.ask(client, "get a\r\n"), MISS);
}

#[test]
fn a_write_that_a_frozen_replica_executes_late_is_deleted() {
    let to = Destination { replicas: vec![1], ..Destination::of(0) };
    let (mut rig, client) = Rig::routed(pools(&to), route(to, vec![])).with_client();
    assert_eq!(rig.ask(client, "get a\r\n"), MISS);
    rig.deaf_connections = rig.connections_of(0);
    rig.ask(client, "set a 0 0 1\r\n7\r\n");
    rig.pass(Duration::from_millis(1100));
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n8\r\n"), "STORED\r\nSTORED\r\n");
    assert_eq!(rig.ask(client, "get a\r\n"), "VALUE a 0 1\r\n8\r\nEND\r\n");
    rig.deaf_connections.clear();
    rig.run();
    assert_old_value_is_gone(&mut rig, client, 0, "frozen");
}

#[test]
fn a_replica_that_refuses_a_write_loses_the_key() {
    let to = Destination { replicas: vec![1], ..Destination::of(0) };
    let (mut rig, client) = Rig::routed(pools(&to), route(to, vec![])).with_client();
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n7\r\n"), "STORED\r\n");
    rig.silent = vec![0];
    assert_eq!(rig.ask(client, "delete a\r\n"), "");
    rig.answer =
        Some(|request| (!request.is_empty()).then(|| (request.len(), b"SERVER_ERROR busy\r\n".to_vec())));
    rig.silent.clear();
    assert_eq!(rig.ask(client, ""), "DELETED\r\n");
    rig.answer = None;
    assert_old_value_is_gone(&mut rig, client, 0, "refused");
}

#[test]
fn an_ejected_server_returns_without_the_keys_that_it_missed() {
    for write in ["delete", "flush_all"] {
        let to = Destination { replicas: vec![1], ..Destination::of(0) };
        let pools = vec![named("one", 2, false), named("two", 1, false)];
        let (mut rig, client) = Rig::routed(pools, route(to, vec![])).with_client();
        let key = rig.key_of(0);
        rig.ask(client, format!("set {key} 0 0 1\r\n7\r\n"));
        rig.kill(0);
        rig.pass(Duration::from_secs(2));
        assert_eq!(rig.home(&key), 1);
        let request = if write == "delete" { format!("delete {key}\r\n") } else { format!("{write}\r\n") };
        assert!(!rig.ask(client, request).contains("ERROR"));
        rig.refusing.clear();
        rig.pass(Duration::from_secs(2));
        assert_eq!(
            (rig.home(&key), rig.ask(client, format!("get {key}\r\n")).as_str()),
            (0, MISS),
            "{write}"
        );
    }
}

#[test]
fn a_deleted_value_that_another_node_copies_from_the_returning_server_does_not_stay() {
    for is_known in [false, true] {
        let (to, away) = destinations().swap_remove(6);
        let (mut rig, client) = outage(&to, away);
        rig.pass(Duration::from_millis(if is_known { 500 } else { 0 }));
        rig.ask(client, "delete a\r\nreplace a 0 0 1\r\n8\r\nset b 0 0 1\r\n8\r\n");
        assert_eq!(rig.ask_server(0, "add a 0 0 1\r\n7\r\n"), "STORED\r\n");
        rig.refusing.clear();
        rig.pass(Duration::from_secs(1));
        assert_eq!(rig.ask_server(0, "get a b\r\n"), "VALUE b 0 1\r\n8\r\nEND\r\n");
    }
}

#[test]
fn a_reload_during_the_outage_keeps_the_list() {
    for (to, away) in destinations() {
        let (mut rig, client) = outage(&to, away);
        rig.ask(client, "delete a\r\n");
        let successor = |(index, mut pool): (usize, Pool)| {
            pool.servers[0].name = "renamed".to_owned();
            pool.cache.iter_mut().for_each(|cache| cache.lease *= 2);
            rig.proxy.servers.pools[index].shared.successor(pool, 5, rig.now, rig.now).unwrap()
        };
        let pools = pools(&to).into_iter().enumerate().map(successor).collect();
        rig.proxy =
            Proxy::new(pools, 0, 12).with_routes(vec![SharedRoute::new(route(to.clone(), vec![]), 1)]);
        rig.reset_connections();
        let client = rig.open();
        assert_old_value_is_gone(&mut rig, client, away, &format!("{to:?}"));
    }
}

fn deletes(keys: usize) -> String {
    (0..keys).fold(String::new(), |mut all, number| {
        write!(all, "delete k{number} noreply\r\n").unwrap();
        all
    })
}

#[test]
fn a_server_whose_list_is_full_is_flushed() {
    for (to, away) in [0, 4, 6].map(|index| destinations().swap_remove(index)) {
        let (mut rig, client) = outage(&to, away);
        rig.pass(Duration::from_millis(500));
        rig.ask(client, deletes(MAX_MISSED_KEYS + 256) + "delete a\r\n");
        assert_old_value_is_gone(&mut rig, client, away, &format!("{to:?}"));
        let emptied = rig.proxy.servers.pools.iter().map(|pool| pool.counters.servers_emptied);
        assert_eq!(Vec::from_iter(emptied), [0, 1].map(|server| u64::from(server == away)));
    }
}

#[test]
fn a_healthy_replica_is_not_flushed_when_too_many_keys_are_in_doubt() {
    for (to, _) in [2, 3].map(|index| destinations().swap_remove(index)) {
        let pools = vec![never_ejecting(named("one", 1, true)), never_ejecting(named("two", 2, true))];
        let (mut rig, client) = Rig::routed(pools, route(to, vec![])).with_client();
        let doubts = rig.proxy.servers.pools[1].shared.tracking().doubts.clone();
        let keys = (0_u64..).map(|number| number.to_string());
        keys.take_while(|_| !doubts.is_full()).for_each(|key| doubts.add(0, key.as_bytes()));
        // Two writes of a key are in flight together, so the replicas may differ.
        rig.ask(client, "set a 0 0 1\r\n1\r\nset a 0 0 1\r\n2\r\n");
        rig.pass(Duration::from_secs(1));
        assert_eq!(rig.proxy.servers.pools[1].counters.servers_emptied, 0);
    }
}

#[test]
fn a_server_whose_list_is_full_stays_down_while_it_refuses_the_flush() {
    let (to, away) = destinations().swap_remove(0);
    let (mut rig, _) = outage(&to, away);
    rig.shared.missed().of(0).overflow();
    rig.answer = Some(|request| {
        let len = request.iter().position(|byte| *byte == b'\n')? + 1;
        let reply =
            if request.starts_with(b"version") { "VERSION 1.6.0" } else { "CLIENT_ERROR not allowed" };
        Some((len, format!("{reply}\r\n").into_bytes()))
    });
    rig.refusing.clear();
    rig.pass(Duration::from_secs(2));
    assert!(rig.shared.health().why_down(0).is_some_and(|why| why.contains("missed too many writes")));
    rig.answer = None;
    rig.pass(Duration::from_secs(2));
    assert!(rig.shared.health().is_up(0));
    assert_eq!(rig.ask_server(0, "get a\r\n"), MISS);
}

#[test]
fn a_pool_without_a_cache_copies_nothing_near_a_delayed_flush() {
    let (to, _) = destinations().swap_remove(6);
    let (mut rig, client) = Rig::routed(pools(&to), route(to, vec![])).with_client();
    assert_eq!(rig.ask(client, "flush_all 1\r\n"), "OK\r\n");
    assert_eq!(rig.ask(client, "get a\r\n"), MISS);
    assert_eq!(rig.route_counters().warm_skipped, 1);
}
