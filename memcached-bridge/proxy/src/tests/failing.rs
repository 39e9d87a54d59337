//! Servers that fail.

use std::time::Duration;

use memcached_bridge::members::Change;

use super::rig::{Rig, TIMED_OUT, UNREACHABLE, never_ejecting, pool};
use crate::ServerId;
use crate::servers::backend::Role;

const CLOSED: &str = "SERVER_ERROR the server of this key closed the connection\r\n";

#[test]
fn a_connection_that_was_closed_while_idle_fails_no_request() {
    let (mut rig, client) = Rig::new(1).with_client();
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
    rig.reset(0);
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n2\r\n"), "STORED\r\n");
    // The server closes while the request is on its way.
    rig.reset_during(client, b"get a\r\nget b\r\n");
    assert_eq!(rig.take(client), "VALUE a 0 1\r\n2\r\nEND\r\nEND\r\n");
    assert_eq!(rig.connected, [3]);
}

#[test]
fn a_write_that_may_have_been_carried_out_is_not_repeated() {
    let (mut rig, client) = Rig::new(1).with_client();
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
    rig.reset_during(client, b"incr a 1\r\nget a\r\nincr a 1\r\n");
    assert_eq!(rig.take(client), format!("{CLOSED}VALUE a 0 1\r\n1\r\nEND\r\n{CLOSED}"));
}

#[test]
fn a_server_that_cannot_be_reached_is_ejected_and_comes_back() {
    let (mut rig, client) = Rig::new(2).with_client();
    let key = rig.key_of(1);
    rig.kill(1);
    let get = format!("get {key}\r\n");
    assert_eq!(rig.ask(client, &get), UNREACHABLE);
    for _ in 0..100 {
        rig.pass(Duration::from_millis(10));
        if !rig.changes.is_empty() {
            break;
        }
        rig.ask(client, &get);
    }
    assert_eq!(rig.changes, [Change::Ejected(1)]);
    let reloaded = rig.shared.successor(rig.shared.pool().clone(), 5, rig.now, rig.now).unwrap();
    assert!(reloaded.members().is_ejected(1), "a reload keeps the server ejected");
    assert_eq!(rig.home(&key), 0);
    assert_eq!(rig.ask(client, &get), "END\r\n");
    rig.pass(Duration::from_secs(1));
    rig.refusing.clear();
    rig.pass(Duration::from_millis(400));
    assert_eq!(rig.changes, [Change::Ejected(1), Change::Returned(1)]);
    assert_eq!(rig.home(&key), 1);
    assert_eq!(rig.ask(client, &get), "END\r\n");
}

#[test]
fn a_server_that_does_not_answer_fails_its_keys_and_no_others() {
    let mut rig = Rig::new(2);
    let (one, other) = (rig.open(), rig.open());
    let keys = [rig.key_of(0), rig.key_of(1)];
    for key in &keys {
        assert_eq!(rig.ask(one, format!("set {key} 0 0 1\r\n1\r\n")), "STORED\r\n");
    }
    rig.silent = vec![1];
    rig.send(one, format!("get {}\r\nget {}\r\n", keys[1], keys[0]).as_bytes());
    rig.send(other, format!("get {} {}\r\n", keys[1], keys[0]).as_bytes());
    rig.run();
    let item = format!("VALUE {} 0 1\r\n1\r\n", keys[0]);
    assert_eq!((rig.take(one).as_str(), rig.take(other).as_str()), ("", ""));
    rig.pass(Duration::from_millis(1100));
    assert_eq!(rig.take(one), format!("{TIMED_OUT}{item}END\r\n"));
    assert_eq!(rig.take(other), format!("{item}END\r\n"), "the values that could be had");
    assert_eq!(rig.ask(other, "version\r\n"), "VERSION 1.6.18\r\n");
}

/// A rig whose server has sent a part of a value of `len` bytes to a get, and what its client got of it.
fn half_way(len: usize) -> (Rig, crate::ClientId, String) {
    let (mut rig, client) = Rig::new(1).with_client();
    assert_eq!(rig.ask(client, format!("set a 0 0 {len}\r\n{}\r\n", "v".repeat(len))), "STORED\r\n");
    rig.step = len / 2;
    rig.send(client, b"get a\r\n");
    rig.act();
    rig.serve_once();
    rig.act();
    let half = rig.take(client);
    (rig, client, half)
}

#[test]
fn a_client_with_half_a_reply_is_cut() {
    let (mut rig, client, half) = half_way(50_000);
    assert!(half.starts_with("VALUE a 0 50000\r\nv") && !half.ends_with("END\r\n"), "{}", half.len());
    rig.reset(0);
    rig.run();
    assert_eq!(rig.closed, [client]);
}

#[test]
fn half_a_reply_that_has_not_left_is_taken_back() {
    let (mut rig, client, half) = half_way(50);
    assert_eq!(half, "");
    rig.reset(0);
    rig.run();
    assert_eq!((rig.take(client).as_str(), &rig.closed[..]), (CLOSED, &[][..]));
    assert!(rig.ask(client, "get a\r\n").ends_with("v\r\nEND\r\n"));
}

#[test]
fn a_server_that_sends_nonsense_is_left() {
    let (mut rig, client) = Rig::new(1).with_client();
    rig.ask(client, "get a\r\n");
    rig.inject(0, b"VALUE a 0 1\r\n1\r\nEND\r\n");
    rig.run();
    assert_eq!((rig.take(client).as_str(), rig.open_connections(0)), ("", 0));
    assert_eq!(rig.ask(client, "get a\r\n"), "END\r\n");
}

#[test]
fn no_failure_lasts_if_servers_are_not_ejected() {
    let (mut rig, client) = Rig::with(never_ejecting(pool(1, false))).with_client();
    rig.refusing = vec![0];
    for _ in 0..20 {
        assert_eq!(rig.ask(client, "get a\r\n"), UNREACHABLE);
        rig.pass(Duration::from_millis(50));
    }
    rig.refusing.clear();
    rig.pass(Duration::from_millis(300));
    assert_eq!(rig.ask(client, "get a\r\n"), "END\r\n");
    assert_eq!(rig.changes, []);
}

#[test]
fn a_server_with_too_many_connections_cannot_be_reached() {
    let (mut rig, client) = Rig::new(1).with_client();
    rig.silent = vec![0];
    rig.send(client, b"get a\r\nset a 0 0 1\r\n1\r\n");
    rig.act();
    rig.inject(0, b"ERROR Too many open connections\r\n");
    rig.silent.clear();
    rig.run();
    assert_eq!(rig.take(client), UNREACHABLE.repeat(2));
}

#[test]
fn a_server_that_takes_no_connection_is_down_before_any_client_asks() {
    for (servers, auto_eject) in [(1, true), (1, false), (2, false)] {
        let mut pool = pool(servers, false);
        pool.probing.auto_eject = auto_eject;
        let mut rig = Rig::with(pool);
        let shared = rig.shared.clone();
        let server = ServerId { pool: 0, server: 0 };
        rig.refusing = vec![0];
        rig.pass(Duration::from_millis(20));
        assert_eq!(shared.health().why_down(0).as_deref(), Some("connection refused"));
        rig.pass(Duration::from_secs(5));
        assert!(!shared.health().is_up(0) && !shared.members().is_ejected(0));
        rig.refusing.clear();
        rig.pass(Duration::from_millis(400));
        assert!(shared.health().is_up(0));
        // It dies while nobody uses it.
        rig.kill(0);
        rig.pass(Duration::from_millis(20));
        let down = (server, Some("connection refused".to_owned()));
        assert_eq!(rig.health, [down.clone(), (server, None), down], "each change is told once");
    }
}

#[test]
fn a_server_that_stands_still_is_down_after_some_probes() {
    let mut rig = Rig::new(2);
    rig.pass(Duration::from_secs(1));
    rig.silent = vec![1];
    rig.pass(Duration::from_secs(1));
    assert!(rig.shared.health().is_up(1), "it may be slow");
    rig.pass(Duration::from_secs(4));
    assert_eq!(rig.shared.health().why_down(1).as_deref(), Some("no answer in time"));
    assert!(rig.shared.members().is_ejected(1) && rig.health.len() == 1);
    rig.silent.clear();
    rig.pass(Duration::from_secs(1));
    assert!(rig.shared.health().is_up(1) && !rig.shared.members().is_ejected(1));
    let requests: Vec<u64> = rig.shared.threads()[0].status.server_requests().collect();
    assert_eq!(requests, [0, 0], "probes are no requests");
}

#[test]
fn clients_do_not_wait_for_a_server_that_hangs() {
    let (mut rig, client) = Rig::with(never_ejecting(pool(1, false))).with_client();
    rig.silent = vec![0];
    rig.send(client, b"get a\r\n");
    rig.pass(Duration::from_secs(6));
    assert_eq!(rig.take(client), TIMED_OUT);
    for _ in 0..50 {
        assert_eq!(rig.ask(client, "get a\r\n"), UNREACHABLE);
        rig.pass(Duration::from_millis(100));
    }
    rig.silent.clear();
    rig.pass(Duration::from_millis(400));
    assert_eq!(rig.ask(client, "get a\r\n"), "END\r\n");
}

#[test]
fn a_server_that_hung_executes_its_old_writes_before_new_ones() {
    for answers in [true, false] {
        let (mut rig, client) = Rig::with(never_ejecting(pool(1, false))).with_client();
        assert_eq!(rig.ask(client, "get a\r\n"), "END\r\n");
        rig.silent = vec![0];
        rig.send(client, b"set a 0 0 3\r\nold\r\n");
        rig.pass(Duration::from_secs(6));
        assert_eq!(rig.take(client), TIMED_OUT);
        let is_spent =
            |id: &_| rig.proxy.servers.backends.get(*id).is_some_and(|to| to.role == Role::Lingering);
        rig.deaf_connections = rig.connections_of(0).into_iter().filter(is_spent).collect();
        assert_eq!(rig.deaf_connections.len(), 1);
        rig.silent.clear();
        rig.pass(Duration::from_millis(500));
        assert_eq!(rig.ask(client, "set a 0 0 3\r\nnew\r\n"), UNREACHABLE);
        if answers {
            rig.deaf_connections.clear();
            rig.pass(Duration::from_millis(50));
        } else {
            // It cannot be waited for without end.
            rig.pass(Duration::from_secs(1));
        }
        assert_eq!(rig.ask(client, "set a 0 0 3\r\nnew\r\n"), "STORED\r\n");
        assert_eq!(rig.ask(client, "get a\r\n"), "VALUE a 0 3\r\nnew\r\nEND\r\n");
    }
}

#[test]
fn no_first_request_fails_since_probes_did() {
    for down in [50, 2000] {
        let (mut rig, client) = Rig::new(1).with_client();
        assert_eq!(rig.ask(client, "get a\r\n"), "END\r\n");
        rig.kill(0);
        rig.pass(Duration::from_millis(down));
        assert!(!rig.shared.health().is_up(0));
        rig.refusing.clear();
        assert_eq!(rig.ask(client, "get a\r\n"), "END\r\n", "after {down} ms");
    }
}
