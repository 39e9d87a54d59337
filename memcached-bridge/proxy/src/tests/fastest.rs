//! Reads that go to the copy that answers fastest.

use std::time::Duration;

use super::rig::{Rig, binary, never_ejecting};
use super::routes::{named, route};
use crate::ClientId;
use crate::route::{Destination, Reads};

const FIRST: usize = 0;
const SECOND: usize = 1;

/// Two pools of one server with a copy of everything each. None is ejected.
fn balanced() -> (Rig, ClientId) {
    let copy = |name: &str| {
        let mut copy = never_ejecting(named(name, 1, true));
        // Nothing is answered from the cache.
        copy.cache.as_mut().unwrap().hot_threshold = u16::MAX;
        copy
    };
    let to = Destination { replicas: vec![1], reads: Reads::Fastest, ..Destination::of(0) };
    Rig::routed(vec![copy("first"), copy("second")], route(to, vec![])).with_client()
}

/// How many of `reads` the second copy answers.
fn answered_by_second(rig: &mut Rig, client: ClientId, reads: u64) -> u64 {
    let before = rig.route_counters().read_elsewhere;
    for _ in 0..reads {
        assert_eq!(rig.ask(client, "get a\r\n"), "VALUE a 0 1\r\n1\r\nEND\r\n");
    }
    rig.route_counters().read_elsewhere - before
}

#[test]
fn copies_that_are_alike_share_the_reads() {
    let (mut rig, client) = balanced();
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
    let second = answered_by_second(&mut rig, client, 1000);
    assert!((400..600).contains(&second), "{second} of 1000");
    assert_eq!(rig.route_counters().read_again, 0);
}

#[test]
fn a_copy_that_gets_slower_loses_its_share_and_wins_it_back() {
    let (mut rig, client) = balanced();
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
    let others: Vec<ClientId> = (0..20).map(|_| rig.open()).collect();
    for (slow, range) in [(SECOND, 0..5), (FIRST, 15..21)] {
        rig.silent = vec![slow];
        others.iter().for_each(|other| _ = rig.send(*other, b"get a\r\n"));
        rig.run();
        let answered = others.iter().filter(|other| !rig.take(**other).is_empty()).count();
        assert!(answered >= 10, "{answered} of 20 were answered at once");
        rig.silent.clear();
        rig.now = rig.now + Duration::from_millis(20);
        rig.run();
        others.iter().for_each(|other| _ = rig.take(*other));
        let second = answered_by_second(&mut rig, client, 20);
        assert!(range.contains(&second), "{second} of 20 reads for the second copy while {slow} is slow");
        rig.pass(Duration::from_secs(2));
        let second = answered_by_second(&mut rig, client, 200);
        assert!((50..150).contains(&second), "{second} of 200 when it is fast again");
    }
}

#[test]
fn after_two_writes_at_the_same_time_all_reads_agree() {
    for writes in [["set a 0 0 1\r\n1\r\n", "set a 0 0 1\r\n2\r\n"], ["incr a 1\r\n", "set a 0 0 1\r\n7\r\n"]]
    {
        let (mut rig, client) = balanced();
        let other = rig.open();
        assert_eq!(rig.ask(client, "set a 0 0 1\r\n0\r\n"), "STORED\r\n");
        // Each copy gets the writes in another order, as if they came over two connections.
        rig.send(client, writes[0].as_bytes());
        rig.send(other, writes[1].as_bytes());
        rig.run();
        rig.take(client);
        rig.take(other);
        rig.ask_server(SECOND, "set a 0 0 1\r\n5\r\n");
        let decided = rig.ask_server(FIRST, "get a\r\n");
        for round in 0..100 {
            assert_eq!(rig.ask(client, "get a\r\n"), decided, "{writes:?}");
            if round == 50 {
                rig.pass(Duration::from_millis(100));
                assert_eq!(rig.ask_server(SECOND, "get a\r\n"), "END\r\n", "it is deleted there");
            }
        }
        assert!(rig.route_counters().read_again > 0, "the second copy is read again");
        assert_eq!(rig.ask(client, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
        assert!(answered_by_second(&mut rig, client, 100) > 20);
    }
}

#[test]
fn a_conditional_write_that_a_flush_overtakes_does_not_come_back() {
    let (mut rig, client) = balanced();
    let flusher = rig.open();
    rig.send(client, b"add a 0 0 1\r\n1\r\n");
    rig.act();
    // A binary client has connections of its own, so its flush is answered before the write.
    rig.deaf_connections = rig.connections_of(FIRST);
    assert_eq!(rig.ask_binary(flusher, &[binary(0x08, b"", b"", b"")]).len(), 1);
    rig.deaf_connections.clear();
    rig.run();
    assert_eq!(rig.take(client), "STORED\r\n");
    // The deciding copy has executed the write first, and only its reply was late.
    assert_eq!(rig.ask_server(FIRST, "delete a\r\n"), "DELETED\r\n");
    for _ in 0..50 {
        assert_eq!(rig.ask(client, "get a\r\n"), "END\r\n");
        rig.pass(Duration::from_millis(10));
    }
}

#[test]
fn a_write_that_leaves_the_value_leaves_its_key_in_doubt() {
    let refused_upload = format!("set a 0 0 100000\r\n{}", "3".repeat(100_002));
    for write in ["md a I\r\n", "ms a 1 Y\r\n3\r\n", "set a 0 0 1\r\n333", &refused_upload] {
        let (mut rig, client) = balanced();
        let other = rig.open();
        rig.send(other, b"set a 0 0 1\r\n2\r\n");
        assert_eq!(rig.ask(client, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
        // The second copy has executed the two writes in the other order.
        rig.ask_server(SECOND, "set a 0 0 1\r\n2\r\n");
        rig.ask(client, write);
        assert_eq!(answered_by_second(&mut rig, client, 50), 0, "{write:.20}");
    }
}

#[test]
fn a_write_that_creates_a_key_which_one_copy_has_evicted_leaves_one_value() {
    // Adds 1 to `a`, or stores 0.
    let binary_incr = binary(0x05, &[&1_u64.to_be_bytes()[..], &[0; 12]].concat(), b"a", b"");
    for write in [&b"ma a N0\r\n"[..], b"mg a N30 v\r\n", b"ms a 1 MA N0\r\n7\r\n", &binary_incr] {
        for evicted in [FIRST, SECOND] {
            let (mut rig, client) = balanced();
            let writer = rig.open();
            assert_eq!(rig.ask(client, "set a 0 0 2\r\n42\r\n"), "STORED\r\n");
            assert_eq!(rig.ask_server(evicted, "delete a\r\n"), "DELETED\r\n");
            rig.ask(writer, write);
            let decided = rig.ask_server(FIRST, "get a\r\n");
            assert!(decided.starts_with("VALUE"), "{decided}");
            for _ in 0..50 {
                let reply = rig.ask(client, "get a\r\n");
                assert_eq!(reply, decided, "{} evicted in {evicted}", write.escape_ascii());
                rig.pass(Duration::from_millis(10));
            }
        }
    }
}

#[test]
fn a_copy_that_missed_writes_returns_no_old_value() {
    for away in [FIRST, SECOND] {
        let (mut rig, client) = balanced();
        let key = |number: usize| format!("key{number}");
        let write = |rig: &mut Rig, value: usize| {
            for number in 0..50 {
                let set = format!("set {} 0 0 1\r\n{value}\r\n", key(number));
                assert_eq!(rig.ask(client, set), "STORED\r\n");
            }
        };
        write(&mut rig, 1);
        rig.kill(away);
        write(&mut rig, 2);
        rig.refusing.clear();
        for round in 0..20 {
            rig.pass(Duration::from_millis(50));
            for number in 0..50 {
                let reply = rig.ask(client, format!("get {}\r\n", key(number)));
                assert!(!reply.contains("\r\n1\r\n"), "round {round}: {reply}");
            }
        }
        write(&mut rig, 3);
        let before = rig.route_counters().read_elsewhere;
        for number in 0..50 {
            assert!(rig.ask(client, format!("get {}\r\n", key(number))).contains("\r\n3\r\n"));
        }
        assert!(rig.route_counters().read_elsewhere > before + 5, "both copies are read again");
    }
}

#[test]
fn a_write_whose_answer_is_lost_leaves_its_key_in_doubt() {
    let (mut rig, client) = balanced();
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n0\r\n"), "STORED\r\n");
    rig.silent = vec![SECOND];
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n1\r\n"), "");
    rig.reset(SECOND);
    rig.reset(SECOND);
    rig.reset(SECOND);
    rig.silent.clear();
    rig.run();
    assert_eq!(rig.take(client), "STORED\r\n");
    answered_by_second(&mut rig, client, 50);
    rig.pass(Duration::from_secs(2));
    answered_by_second(&mut rig, client, 50);
}

#[test]
fn a_cas_unique_comes_from_the_copy_that_decides() {
    let (mut rig, client) = balanced();
    let second = rig.open_at(1);
    assert_eq!(rig.ask(second, "set x 0 0 1\r\n1\r\n"), "STORED\r\n");
    assert_eq!(rig.ask(client, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
    for _ in 0..20 {
        for request in ["gets a\r\n", "mg a c\r\n"] {
            let reply = rig.ask(client, request);
            let unique = reply.lines().next().unwrap().rsplit([' ', 'c']).next().unwrap().to_owned();
            assert_eq!(rig.ask(client, format!("cas a 0 0 1 {unique}\r\n1\r\n")), "STORED\r\n", "{request}");
        }
    }
    assert_eq!(rig.route_counters().read_elsewhere, 0);
}

#[test]
fn a_clients_requests_for_a_key_keep_their_order() {
    let (mut rig, client) = balanced();
    for round in 0..50 {
        assert_eq!(rig.ask(client, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
        let pipeline = "get a\r\nget a\r\nset a 0 0 1\r\n2\r\nget a\r\nget a b\r\nincr a 1\r\nget a\r\nflush_all\r\nget a\r\n";
        let value = |value: u8| format!("VALUE a 0 1\r\n{value}\r\nEND\r\n");
        let expected =
            [value(1), value(1), "STORED\r\n".to_owned(), value(2), value(2), "3\r\n".to_owned(), value(3)];
        assert_eq!(rig.ask(client, pipeline), expected.concat() + "OK\r\nEND\r\n", "round {round}");
    }
    assert!(rig.route_counters().read_elsewhere > 20);
}

#[test]
fn while_one_copy_is_down_the_other_answers() {
    for away in [FIRST, SECOND] {
        let (mut rig, client) = balanced();
        assert_eq!(rig.ask(client, "set a 0 0 1\r\n1\r\n"), "STORED\r\n");
        rig.kill(away);
        answered_by_second(&mut rig, client, 50);
        rig.silent = vec![away];
        rig.refusing.clear();
        rig.pass(Duration::from_secs(3));
        answered_by_second(&mut rig, client, 50);
    }
}
