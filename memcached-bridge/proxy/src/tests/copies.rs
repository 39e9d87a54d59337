//! Keys with copies in several pools.

use std::time::Duration;

use super::rig::{Rig, UNREACHABLE, binary, never_ejecting};
use super::routes::{items, named, route};
use crate::failure::Failure;
use crate::pool::Pool;
use crate::route::Destination;
use crate::{ClientId, ServerId};

/// So many pools of one server, each with a copy of everything. None is ejected.
fn copied(copies: usize) -> (Rig, ClientId) {
    copied_to(copies, false)
}

fn copied_to(copies: usize, require_all_copies: bool) -> (Rig, ClientId) {
    let copy = |index: usize| never_ejecting(named(&format!("copy{index}"), 1, true));
    let pools: Vec<Pool> = (0..copies).map(copy).collect();
    let to = Destination { replicas: (1..copies as u16).collect(), require_all_copies, ..Destination::of(0) };
    Rig::routed(pools, route(to, vec![])).with_client()
}

/// What each pool says to `request`.
fn each(rig: &mut Rig, request: &str) -> Vec<String> {
    (0..rig.servers.len())
        .map(|pool| {
            let client = rig.open_at(pool as u16);
            rig.ask(client, request)
        })
        .collect()
}

#[test]
fn a_write_goes_to_all_copies() {
    let (mut rig, client) = copied(3);
    for (request, reply, held) in [
        ("set a 5 0 1\r\n1\r\n", "STORED\r\n", "VA 1 f5\r\n1\r\n"),
        ("append a 0 0 1\r\n0\r\n", "STORED\r\n", "VA 2 f5\r\n10\r\n"),
        ("incr a 7\r\n", "17\r\n", "VA 2 f5\r\n17\r\n"),
        ("ma a N0 q\r\nmn\r\n", "MN\r\n", "VA 2 f5\r\n18\r\n"),
        ("add a 0 0 1\r\n0\r\n", "NOT_STORED\r\n", "VA 2 f5\r\n18\r\n"),
        ("replace a 6 0 1\r\n2\r\n", "STORED\r\n", "VA 1 f6\r\n2\r\n"),
        ("set a 0 0 1 noreply\r\n3\r\nmn\r\n", "MN\r\n", "VA 1 f0\r\n3\r\n"),
        ("ms a 1 q F9\r\n4\r\nmn\r\n", "MN\r\n", "VA 1 f9\r\n4\r\n"),
        ("delete a\r\n", "DELETED\r\n", "EN\r\n"),
        ("delete a\r\n", "NOT_FOUND\r\n", "EN\r\n"),
        ("incr a 1\r\n", "NOT_FOUND\r\n", "EN\r\n"),
        ("ms a 1 ME\r\n5\r\n", "HD\r\n", "VA 1 f0\r\n5\r\n"),
    ] {
        assert_eq!(rig.ask(client, request), reply, "{request}");
        assert_eq!(each(&mut rig, "mg a v f\r\n"), [held, held, held], "{request}");
    }
    assert_eq!(rig.ask(client, "flush_all\r\n"), "OK\r\n");
    assert_eq!(each(&mut rig, "get a\r\n"), ["END\r\n"; 3]);
}

#[test]
fn a_touch_reaches_all_copies_and_the_nearest_answers() {
    let (mut rig, client) = copied(2);
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n1\r\nset b 0 0 1\r\n1\r\n"), "STORED\r\nSTORED\r\n");
    assert_eq!(rig.ask(client, "gat 100 a\r\n"), "VALUE a 0 1\r\n1\r\nEND\r\n");
    assert_eq!(each(&mut rig, "mg a t\r\n"), ["HD t100\r\n"; 2]);
    assert_eq!(rig.ask(client, "gat 200 a b\r\n"), "VALUE a 0 1\r\n1\r\nVALUE b 0 1\r\n1\r\nEND\r\n");
    assert_eq!(each(&mut rig, "mg b t\r\n"), ["HD t200\r\n"; 2]);
    assert_eq!(rig.ask(client, "mg a T300 t\r\n"), "HD t300\r\n");
    assert_eq!(rig.ask(client, "touch b 300\r\n"), "TOUCHED\r\n");
    assert_eq!(each(&mut rig, "mg b t\r\n"), ["HD t300\r\n"; 2]);
}

#[test]
fn a_cas_is_decided_where_its_unique_was_read() {
    let (mut rig, client) = copied(2);
    let far = rig.open_at(1);
    // Uniques of the copies drift apart.
    assert_eq!(rig.ask(far, "set x 0 0 1\r\n1\r\nset y 0 0 1\r\n1\r\n"), "STORED\r\nSTORED\r\n");
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
    let gets = rig.ask(client, "gets a\r\n");
    let unique = gets.lines().next().unwrap().rsplit(' ').next().unwrap();
    assert_eq!(rig.ask(client, format!("cas a 0 0 1 {unique}\r\n2\r\n")), "STORED\r\n");
    assert_eq!(each(&mut rig, "get a\r\n"), ["VALUE a 0 1\r\n2\r\nEND\r\n"; 2]);
    assert_eq!(rig.ask(client, format!("cas a 0 0 1 {unique}\r\n3\r\n")), "EXISTS\r\n");
    assert_eq!(rig.ask(client, format!("ms a 1 C{unique}\r\n3\r\n")), "EX\r\n");
    assert_eq!(each(&mut rig, "get a\r\n"), ["VALUE a 0 1\r\n2\r\nEND\r\n"; 2]);
}

#[test]
fn a_write_with_an_older_cas_value_is_stale_in_all_copies() {
    for quiet in ["", " q"] {
        let (mut rig, client) = copied(3);
        let done = if quiet.is_empty() { "HD\r\n" } else { "" };
        assert_eq!(rig.ask(client, "set a 0 100 1\r\n1\r\n"), "STORED\r\n");
        let older = rig.ask(client, "mg a c\r\n")["HD c".len()..].trim().to_owned();
        let write = |value: u8| format!("ms a 1 I C{older} T50{quiet}\r\n{value}\r\n");
        assert_eq!(rig.ask(client, write(2)), done);
        assert_eq!(each(&mut rig, "mg a v t\r\n"), ["VA 1 t50\r\n2\r\n"; 3], "the CAS value matched");
        assert_eq!(rig.ask(client, "touch a 70\r\n"), "TOUCHED\r\n");
        assert_eq!(rig.ask(client, write(3) + "get a\r\n"), format!("{done}VALUE a 0 1\r\n3\r\nEND\r\n"));
        assert_eq!(each(&mut rig, "mg a v t\r\n"), ["VA 1 t70 X W\r\n3\r\n"; 3]);
        assert_eq!(
            rig.ask(client, format!("ms a 1 I C{}\r\n4\r\nms b 1 I C1\r\n4\r\n", u64::MAX)),
            "EX\r\nNF\r\n"
        );
        assert_eq!(each(&mut rig, "get a b\r\n"), ["VALUE a 0 1\r\n3\r\nEND\r\n"; 3]);
    }
}

#[test]
fn a_write_is_acknowledged_when_all_copies_have_answered_or_failed() {
    for (require_all, silent, reply) in [
        (false, vec![], "STORED\r\n2\r\n"),
        (false, vec![1, 2], "STORED\r\n2\r\n"),
        (true, vec![], "STORED\r\n2\r\n"),
        (true, vec![2], "SERVER_ERROR "),
    ] {
        let (mut rig, client) = copied_to(3, require_all);
        rig.silent = silent.clone();
        let mut replies = rig.ask(client, "set a 0 0 1\r\n1\r\nincr a 1\r\n");
        assert_eq!(replies.is_empty(), !silent.is_empty(), "without {silent:?}: {replies}");
        rig.pass(Duration::from_millis(1500));
        replies += &rig.take(client);
        assert!(replies.starts_with(reply), "all: {require_all}, without {silent:?}: {replies}");
        assert_eq!(rig.ask(client, "get a\r\n"), "VALUE a 0 1\r\n2\r\nEND\r\n", "reads need one copy");
    }
}

#[test]
fn two_copies_are_more_available_than_one() {
    for dead in [0, 1] {
        let (mut rig, client) = copied(2);
        assert_eq!(rig.ask(client, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
        // It dies with writes under way.
        rig.silent = vec![dead];
        rig.send(client, b"set a 0 0 1\r\n2\r\ndelete b\r\n");
        rig.run();
        rig.kill(dead);
        rig.run();
        assert_eq!(rig.take(client), "STORED\r\nNOT_FOUND\r\n");
        assert_eq!(rig.ask(client, "get a\r\n"), "VALUE a 0 1\r\n2\r\nEND\r\n");
        assert_eq!(rig.ask(client, "incr a 1\r\ndelete a\r\nget a\r\n"), "3\r\nDELETED\r\nEND\r\n");
        rig.refusing = vec![0, 1];
        rig.reset(1 - dead);
        assert!(rig.ask(client, "set a 0 0 1\r\n1\r\n").starts_with("SERVER_ERROR "), "no copy is up");
    }
}

#[test]
fn a_write_that_did_not_reach_a_copy_before_its_connection_ended_is_repeated_there() {
    let (mut rig, client) = copied(2);
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
    rig.silent = vec![0];
    rig.send(client, b"delete a\r\n");
    rig.run();
    rig.reset(0);
    rig.silent.clear();
    rig.run();
    assert_eq!(rig.take(client), "DELETED\r\n");
    assert_eq!(each(&mut rig, "get a\r\n"), ["END\r\n"; 2]);
}

#[test]
fn a_copy_that_takes_no_further_connections_is_written_over_those_it_has() {
    let (mut rig, client) = copied(2);
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
    for _ in 0..3 {
        rig.proxy.servers.server_failed(ServerId { pool: 1, server: 0 }, Failure::Unreachable);
    }
    assert!(!rig.proxy.servers.pools[1].shared.health().is_up(0));
    assert_eq!(rig.ask(client, "delete a\r\n"), "DELETED\r\n");
    assert_eq!(each(&mut rig, "get a\r\n"), ["END\r\n"; 2]);
}

#[test]
fn if_all_copies_are_required_nothing_is_written_while_one_is_down() {
    let (mut rig, client) = copied_to(2, true);
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
    rig.kill(1);
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n2\r\n"), UNREACHABLE, "it has to find out first");
    assert_eq!(
        rig.ask(client, "set a 0 0 1\r\n3\r\n"),
        "SERVER_ERROR too few copies of this key can be written\r\n"
    );
    assert_eq!(rig.ask(client, "get a\r\n"), "VALUE a 0 1\r\n2\r\nEND\r\n", "the second may have been done");
    rig.refusing.clear();
    rig.pass(Duration::from_secs(1));
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n4\r\n"), "STORED\r\n");
    assert_eq!(each(&mut rig, "get a\r\n"), ["VALUE a 0 1\r\n4\r\nEND\r\n"; 2]);
}

#[test]
fn no_request_fails_when_one_of_three_copies_dies() {
    let (mut rig, client) = copied(3);
    for dead in 0..3 {
        rig.kill(dead);
        for round in 0..5 {
            let value = format!("{dead}{round}");
            assert_eq!(rig.ask(client, format!("set a 0 0 2\r\n{value}\r\n")), "STORED\r\n", "{value}");
            let expected = format!("VALUE a 0 2\r\n{value}\r\nEND\r\n");
            assert_eq!(rig.ask(client, "get a\r\n"), expected);
            assert_eq!(rig.ask(client, "get none a\r\n"), expected);
            assert_eq!(rig.ask(client, "add b 0 0 1\r\n1\r\ndelete b\r\n"), "STORED\r\nDELETED\r\n");
        }
        rig.refusing.clear();
        rig.pass(Duration::from_secs(2));
        assert_eq!(rig.ask(client, "set a 0 0 2\r\nok\r\n"), "STORED\r\n");
    }
    rig.run();
    assert!(rig.proxy.routes.attempts.is_empty());
}

#[test]
fn a_large_value_is_streamed_to_all_copies() {
    let (mut rig, client) = copied(3);
    let value = "v".repeat(700_000);
    let set = |key: &str| format!("set {key} 0 0 {}\r\n{value}\r\n", value.len());
    assert_eq!(rig.ask(client, set("a")), "STORED\r\n");
    assert_eq!(each(&mut rig, "mg a s\r\n"), ["HD s700000\r\n"; 3]);
    let (first, rest) = (set("b").split_at(200_000).0.to_owned(), set("b").split_at(200_000).1.to_owned());
    assert_eq!(rig.ask(client, &first), "");
    rig.kill(0);
    assert_eq!(rig.ask(client, &rest), "STORED\r\n", "two of three have it");
    assert_eq!(rig.ask(client, "mg b s\r\n"), "HD s700000\r\n");
    rig.refusing = vec![0, 1, 2];
    assert_eq!(rig.ask(client, &first), "");
    rig.reset(1);
    rig.reset(2);
    let reply = rig.ask(client, &rest);
    assert!(reply.starts_with("SERVER_ERROR "), "{reply}");
    assert_eq!(rig.ask(client, "mn\r\n"), "MN\r\n");
}

#[test]
fn a_large_value_that_one_copy_decides_is_dropped_by_the_others() {
    let (mut rig, client) = copied(2);
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
    let value = "v".repeat(1_100_000);
    assert_eq!(rig.ask(client, format!("replace a 0 0 {}\r\n{value}\r\n", value.len())), "STORED\r\n");
    assert_eq!(each(&mut rig, "mg a s\r\n"), ["HD s1100000\r\n", "EN\r\n"]);
}

#[test]
fn a_client_that_leaves_in_the_middle_of_a_value_leaves_no_copy_of_it() {
    let (mut rig, client) = copied(2);
    assert_eq!(rig.ask(client, "set a 0 0 300000\r\nhalf of it"), "");
    rig.proxy.client_closed(client, rig.now);
    rig.run();
    assert_eq!(items(&rig), [0, 0]);
    let other = rig.open();
    assert_eq!(rig.ask(other, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
}

#[test]
fn a_cached_value_is_voided_in_every_pool_that_a_write_goes_to() {
    let (mut rig, client) = copied(2);
    let far = rig.open_at(1);
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
    for _ in 0..6 {
        assert_eq!(rig.ask(client, "get a\r\n"), "VALUE a 0 1\r\n1\r\nEND\r\n");
        assert_eq!(rig.ask(far, "get a\r\n"), "VALUE a 0 1\r\n1\r\nEND\r\n");
    }
    assert!(rig.proxy.servers.pools.iter().all(|pool| pool.counters.hits > 0));
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n2\r\n"), "STORED\r\n");
    assert_eq!(rig.ask(far, "get a\r\n"), "VALUE a 0 1\r\n2\r\nEND\r\n");
    assert_eq!(rig.ask(client, "incr a 1\r\n"), "3\r\n");
    assert_eq!(rig.ask(far, "get a\r\n"), "VALUE a 0 1\r\n3\r\nEND\r\n");
    assert_eq!(rig.ask(client, "get a\r\n"), "VALUE a 0 1\r\n3\r\nEND\r\n");
}

#[test]
fn binary_clients_write_all_copies_too() {
    let (mut rig, client) = copied(2);
    let noop = binary(0x0a, b"", b"", b"");
    // set, setq, add, addq: the last two find the key there.
    for (opcode, replies) in
        [(0x01, vec![(0x01, 0)]), (0x11, vec![]), (0x02, vec![(0x02, 2)]), (0x12, vec![(0x12, 2)])]
    {
        let headers = rig.ask_binary(client, &[binary(opcode, &[0; 8], b"k", b"v"), noop.clone()]);
        let mut found: Vec<_> = headers.iter().map(|header| (header.opcode, header.status)).collect();
        assert_eq!(found.pop(), Some((0x0a, 0)));
        assert_eq!(found, replies, "{opcode:#x}");
        assert_eq!(items(&rig), [1, 1]);
    }
}
