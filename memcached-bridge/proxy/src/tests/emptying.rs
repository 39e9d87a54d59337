//! Servers that are emptied when they come back: `flush_on_return`.

use std::time::Duration;

use super::rig::{Rig, TIMED_OUT, UNREACHABLE, pool};
use crate::pool::Pool;
use crate::servers::backend::Role;
use crate::servers::health::ConnectionState;

/// A pool of so many servers that are emptied when they come back.
fn emptied(servers: usize, cache: bool, auto_eject: bool) -> Pool {
    let mut pool = pool(servers, cache);
    (pool.probing.flush_on_return, pool.probing.auto_eject) = (true, auto_eject);
    pool
}

#[test]
fn a_server_that_was_down_is_empty_when_it_is_used_again() {
    for (cache, auto_eject) in [(false, false), (false, true), (true, false), (true, true)] {
        let (mut rig, client) = Rig::with(emptied(2, cache, auto_eject)).with_client();
        let keys = [rig.key_of(0), rig.key_of(1)];
        for key in &keys {
            assert_eq!(rig.ask(client, format!("set {key} 0 0 3\r\nold\r\n")), "STORED\r\n");
        }
        rig.kill(1);
        rig.pass(Duration::from_secs(2));
        let elsewhere = rig.ask(client, format!("set {} 0 0 3\r\nnew\r\n", keys[1]));
        assert_eq!(elsewhere, if auto_eject { "STORED\r\n" } else { UNREACHABLE });
        rig.refusing.clear();
        rig.pass(Duration::from_secs(1));
        assert!(rig.shared.health().is_up(1));
        assert_eq!(rig.home(&keys[1]), 1);
        assert_eq!(rig.ask(client, format!("get {}\r\n", keys[1])), "END\r\n", "cache {cache}");
        assert!(rig.ask(client, format!("get {}\r\n", keys[0])).contains("old"), "the other server");
        assert_eq!(rig.proxy.servers.pools[0].counters.servers_emptied, 1);
    }
}

#[test]
fn a_write_from_before_is_executed_before_the_flush_or_never() {
    for cache in [false, true] {
        let (mut rig, client) = Rig::with(emptied(1, cache, false)).with_client();
        assert_eq!(rig.ask(client, "set a 0 0 3\r\nold\r\n"), "STORED\r\n");
        rig.silent = vec![0];
        rig.send(client, b"set a 0 0 4\r\nlate\r\n");
        rig.pass(Duration::from_secs(5));
        assert_eq!(rig.take(client), TIMED_OUT);
        assert!(!rig.shared.health().is_up(0));
        // The server goes on, but has not come to that connection.
        let is_spent =
            |id: &_| rig.proxy.servers.backends.get(*id).is_some_and(|to| to.role == Role::Lingering);
        let spent: Vec<_> = rig.connections_of(0).into_iter().filter(is_spent).collect();
        assert_eq!(spent.len(), 1);
        rig.deaf_connections = spent;
        rig.silent.clear();
        rig.pass(Duration::from_secs(5));
        assert_eq!(rig.ask(client, "get a\r\n"), UNREACHABLE, "a write is under way");
        rig.deaf_connections.clear();
        rig.pass(Duration::from_secs(1));
        assert_eq!(rig.ask(client, "get a\r\n"), "END\r\n");
        assert_eq!(rig.ask(client, "set a 0 0 3\r\nnew\r\n"), "STORED\r\n");
    }
}

#[test]
fn a_server_is_emptied_though_a_client_leaves_its_replies_or_its_value_unfinished() {
    let mut rig = Rig::with(emptied(1, false, false));
    let (reader, writer) = (rig.open(), rig.open());
    let value = "v".repeat(400_000);
    assert_eq!(rig.ask(reader, format!("set a 0 0 400000\r\n{value}\r\n")), "STORED\r\n");
    rig.deafen(reader);
    rig.send(reader, "get a\r\n".repeat(3).as_bytes());
    rig.run();
    rig.send(writer, format!("set b 0 0 400000\r\n{}", &value[..200_000]).as_bytes());
    rig.run();
    rig.proxy.servers.server_down(crate::ServerId { pool: 0, server: 0 }, "a test");
    rig.pass(Duration::from_secs(2));
    assert!(rig.shared.health().is_up(0));
    let client = rig.open();
    assert_eq!(rig.ask(client, "get a b\r\n"), "END\r\n");
}

#[test]
fn a_server_that_refuses_the_flush_stays_down() {
    let mut rig = Rig::with(emptied(1, false, false));
    rig.refusing = vec![0];
    rig.pass(Duration::from_millis(100));
    rig.refusing.clear();
    rig.silent = vec![0];
    for reply in ["VERSION 1.6.18\r\n", "CLIENT_ERROR flush_all not allowed\r\n"] {
        rig.pass(Duration::from_millis(400));
        let probe = rig.connections_of(0)[0];
        rig.proxy.backend_received(probe, reply.as_bytes(), rig.now, &mut rig.taken);
    }
    let why = rig.shared.health().why_down(0).unwrap();
    assert!(why.contains("flush_all"), "{why}");
    rig.silent.clear();
    rig.pass(Duration::from_secs(1));
    assert!(rig.shared.health().is_up(0), "it is asked again");
}

#[test]
fn no_server_waits_for_connections_of_a_proxy_that_has_ended() {
    let (mut rig, client) = Rig::with(emptied(1, false, false)).with_client();
    assert_eq!(rig.ask(client, "get a\r\n"), "END\r\n");
    assert!(rig.shared.health().has(0, ConnectionState::Open));
    rig.proxy.retire(rig.now);
    rig.proxy.forget_servers();
    assert!(!rig.shared.health().has(0, ConnectionState::Open));
}

#[test]
fn a_server_that_is_down_during_a_reload_is_emptied_after_it() {
    let rig = {
        let mut rig = Rig::with(emptied(2, false, false));
        rig.refusing = vec![1];
        rig.pass(Duration::from_millis(100));
        rig
    };
    let changed = Pool { lanes: 2, ..emptied(2, false, false) };
    let successor = rig.shared.successor(changed, 5, rig.now, rig.now).unwrap();
    assert!(successor.health().is_up(0) && !successor.health().is_up(1));
}
