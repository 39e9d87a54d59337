//! Pools of one route that share servers.

use memcached_bridge::random::Random;

use super::rig::{Rig, pool};
use super::routes::{items, route};
use crate::pool::{Pool, Server};
use crate::route::{Destination, Shadow, Share};
use crate::{BackendId, ClientId};

/// A pool of the servers with these numbers.
fn of_servers(name: &str, servers: &[usize]) -> Pool {
    let server = |number: &usize| {
        let address = format!("10.0.0.{number}:11211");
        Server { name: address.clone(), address, weight: 1 }
    };
    Pool { name: name.to_owned(), servers: servers.iter().map(server).collect(), ..pool(1, true) }
}

/// A route to the first of `pools`.
fn routed(pools: &[&[usize]], to: Destination) -> (Rig, ClientId) {
    let pools = pools.iter().enumerate().map(|(index, servers)| of_servers(&format!("pool{index}"), servers));
    Rig::routed(pools.collect(), route(to, vec![])).with_client()
}

#[test]
fn a_server_joins_two_and_the_new_pool_is_filled_from_the_old_one() {
    let to = Destination { warm_from: Some(1), ..Destination::of(0) };
    let (mut rig, client) = routed(&[&[0, 1, 2], &[0, 1]], to);
    let old = rig.open_at(1);
    for number in 0..100 {
        assert_eq!(rig.ask(old, format!("set old:{number} 0 0 1\r\n1\r\n")), "STORED\r\n");
        assert_eq!(rig.ask(client, format!("set new:{number} 0 0 1\r\n2\r\n")), "STORED\r\n");
    }
    for number in 0..100 {
        let value = |key: &str, value: u8| format!("VALUE {key}:{number} 0 1\r\n{value}\r\nEND\r\n");
        assert_eq!(rig.ask(client, format!("get new:{number}\r\n")), value("new", 2));
        assert_eq!(rig.ask(client, format!("get old:{number}\r\n")), value("old", 1));
    }
    assert!(items(&rig).iter().all(|items| *items > 30), "{:?}", items(&rig));
}

#[test]
fn two_copies_on_one_server_are_one() {
    for require_all_copies in [false, true] {
        let to = Destination { replicas: vec![1], require_all_copies, ..Destination::of(0) };
        let (mut rig, client) = routed(&[&[0], &[0]], to);
        let large = "v".repeat(100_000);
        for (request, reply) in [
            ("set a 0 0 1\r\n1\r\n", "STORED\r\n"),
            ("incr a 1\r\n", "2\r\n"),
            ("append a 0 0 1\r\n3\r\n", "STORED\r\n"),
            ("get a\r\n", "VALUE a 0 2\r\n23\r\nEND\r\n"),
            (&format!("set b 0 0 100000\r\n{large}\r\n"), "STORED\r\n"),
            (&format!("replace b 0 0 100000\r\n{large}\r\n"), "STORED\r\n"),
            ("mg b s\r\n", "HD s100000\r\n"),
        ] {
            assert_eq!(rig.ask(client, request), reply, "{}", &request[..request.len().min(40)]);
        }
        assert!(rig.ask(client, "stats\r\n").contains("STAT curr_items 2\r\n"), "the server counts once");
    }
}

#[test]
fn a_server_that_fails_is_not_asked_again_as_one_of_the_next_pool() {
    let to = Destination { failover: vec![1], ..Destination::of(0) };
    let (mut rig, client) = routed(&[&[0], &[0]], to);
    rig.silent = vec![0];
    assert_eq!(rig.ask(client, "incr a 1\r\n"), "");
    rig.pass(std::time::Duration::from_millis(1100));
    assert_eq!(rig.take(client), "SERVER_ERROR the server of this key did not answer in time\r\n");
}

#[test]
fn a_write_does_not_overtake_a_flush() {
    let to = Destination { warm_from: Some(1), ..Destination::of(0) };
    let (mut rig, client) = routed(&[&[0], &[0, 1]], to);
    assert_eq!(rig.ask(client, "flush_all\r\n"), "OK\r\n");
    let is_old = |id: &BackendId| rig.proxy.servers.backends[*id].server.pool == 1;
    rig.deaf_connections = rig.connections_of(0).into_iter().filter(is_old).collect();
    assert_eq!(rig.ask(client, "flush_all noreply\r\nset a 0 0 1\r\n2\r\nget a\r\n"), "");
    rig.deaf_connections.clear();
    rig.run();
    assert_eq!(rig.take(client), "STORED\r\nVALUE a 0 1\r\n2\r\nEND\r\n");
}

/// Some of the servers in some order.
fn some(random: &mut Random) -> Vec<usize> {
    let mut servers: Vec<usize> = (0..4).collect();
    (0..4).for_each(|index| servers.swap(index, random.below(4) as usize));
    servers.truncate(1 + random.below(3) as usize);
    servers
}

/// A destination of four pools. The last is that of its shadow, if it has one.
fn destination(random: &mut Random) -> Destination {
    let all = Share::of(1.0);
    let to = Destination {
        shadow: random.chance(40).then_some(Shadow { pool: 3, share: all }),
        ..Destination::of(0)
    };
    match random.below(3) {
        0 => Destination {
            replicas: vec![1, 2],
            deciding_order: if random.chance(50) { vec![2, 0, 1] } else { Vec::new() },
            require_all_copies: random.chance(50),
            failover_on_miss: random.chance(50),
            ..to
        },
        1 => Destination { failover: vec![1, 2], failover_on_miss: random.chance(50), ..to },
        _ => Destination { warm_from: Some(1), ..to },
    }
}

/// A write of `key`, and reads behind it.
fn requests(random: &mut Random, key: &str, may_be_large: bool) -> String {
    let value = random.below(1000).to_string();
    let len = value.len();
    let large = || "7".repeat(100_000);
    let write = match random.below(if may_be_large { 14 } else { 13 }) {
        0..3 => format!("set {key} 0 0 {len}\r\n{value}\r\n"),
        3 => format!("ms {key} {len} F5\r\n{value}\r\n"),
        4 => format!("append {key} 0 0 1\r\n7\r\n"),
        5 => format!("ms {key} 1 MP\r\n7\r\n"),
        6 => format!("replace {key} 0 0 {len}\r\n{value}\r\n"),
        7 => format!("incr {key} 3\r\n"),
        8 => format!("ma {key} D5 v\r\n"),
        9 => format!("decr {key} 1 noreply\r\n"),
        // A key that only the old pool has is deleted there, and its client is told that it is missing.
        10 => format!("delete {key} noreply\r\n"),
        11 => format!("touch {key} 0\r\n"),
        12 => format!("gat 0 {key}\r\n"),
        _ => format!("set {key} 0 0 100000\r\n{}\r\n", large()),
    };
    format!("{write}get {key}\r\nmg {key} v f\r\nmn\r\n")
}

/// A client cannot tell the route from one server, and each server that has a key has what the client wrote: it got each write once.
#[test]
fn a_route_over_shared_servers_is_like_one_server() {
    for seed in 1..=test_kit::size::sized(100, 400) {
        let random = &mut Random(seed);
        let to = destination(random);
        let pools: Vec<Vec<usize>> = (0..4).map(|_| some(random)).collect();
        let slices: Vec<&[usize]> = pools.iter().map(Vec::as_slice).collect();
        let about = format!("seed {seed}: {pools:?} {to:?}");
        let (may_be_large, is_warmed) = (to.shadow.is_none(), to.warm_from.is_some());
        let (mut rig, client) = routed(&slices, to);
        let (mut one, reference) = routed(&[&[0]], Destination::of(0));
        if is_warmed {
            let old = rig.open_at(1);
            for key in 0..4 {
                let set = format!("set k{key} 0 0 2\r\n1{key}\r\n");
                assert_eq!(rig.ask(old, &set), one.ask(reference, &set));
            }
        }
        for _ in 0..40 {
            let key = format!("k{}", random.below(8));
            let requests = requests(random, &key, may_be_large);
            let expected = one.ask(reference, &requests);
            let asked = &requests[..requests.len().min(60)];
            assert_eq!(rig.ask(client, &requests), expected, "{about}: {asked}");
            let held = one.ask_server(0, &format!("mg {key} v\r\n"));
            for server in 0..rig.servers.len() {
                let holds = rig.ask_server(server, &format!("mg {key} v\r\n"));
                assert!(holds == held || holds == "EN\r\n", "{about}: {asked} server {server} has {holds}");
            }
        }
        assert!(rig.proxy.routes.attempts.is_empty());
    }
}
