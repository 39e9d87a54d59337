//! Crowds that read more than a thread may hold for them: each client is slowed down, and none is disconnected.

use std::time::Duration;

use super::rig::{Rig, binary, never_ejecting, pool};
use crate::route::{Destination, Route};
use crate::{ClientId, MAX_HELD_REPLIES};

const LEN: usize = 500_000;
/// So many values are one and a half times what a thread may hold.
const CLIENTS: usize = 3 * MAX_HELD_REPLIES / 2 / LEN;
/// Bytes that the clients' link carries in a step.
const LINK_BYTES: usize = 1 << 20;
/// With this step, a crowd takes longer than a server may take for a reply.
const STEP: Duration = Duration::from_millis(40);

fn store(rig: &Rig, server: usize, key: &str, len: usize) {
    let value = key.repeat(len);
    assert_eq!(
        rig.ask_server(server, &format!("set {key} 0 0 {len}\r\n{}\r\n", &value[..len])),
        "STORED\r\n"
    );
}

/// Returns a rig with the large values `a` and `b`, and the small value `s`.
fn rig(cache: bool) -> Rig {
    let rig = Rig::with(never_ejecting(pool(1, cache)));
    for (key, len) in [("a", LEN), ("b", LEN), ("s", 1)] {
        store(&rig, 0, key, len);
    }
    rig
}

/// Returns a route that finds `a` in its first pool, or else after a miss in its second.
fn routed(cache: bool, server: usize) -> Rig {
    let [first, mut second] = [(); 2].map(|()| never_ejecting(pool(1, cache)));
    second.servers[0].address = "second:11211".to_owned();
    let default = Destination { failover: vec![1], failover_on_miss: true, ..Destination::of(0) };
    let limits = first.limits;
    let route = Route { name: "test".to_owned(), default, prefixes: Vec::new(), limits, credentials: None };
    let rig = Rig::routed(vec![first, second], route);
    store(&rig, server, "a", LEN);
    store(&rig, 0, "s", 1);
    rig
}

/// Returns the reply that a single client gets.
fn reply_to(rig: &mut Rig, request: &[u8]) -> Vec<u8> {
    let client = rig.open();
    rig.send(client, request);
    rig.run();
    rig.take_bytes(client)
}

/// Makes the cache fetch the keys of a request.
fn heat(rig: &mut Rig, request: &str) {
    for _ in 0..4 {
        reply_to(rig, request.as_bytes());
    }
}

/// A client that takes only what [`read_all`] gives it.
struct Reader {
    id: ClientId,
    /// The part of its reply that it has not got yet begins here.
    at: usize,
}

fn reader(rig: &mut Rig, request: &[u8]) -> Reader {
    let id = rig.open();
    rig.deafen(id);
    assert!(rig.send(id, request).is_empty());
    Reader { id, at: 0 }
}

fn crowd(rig: &mut Rig, request: &[u8]) -> Vec<Reader> {
    (0..CLIENTS).map(|_| reader(rig, request)).collect()
}

/// Lets the clients share their link until each has got `reply`. Calls `meanwhile` in each step.
fn read_all(rig: &mut Rig, mut readers: Vec<Reader>, reply: &[u8], meanwhile: impl Fn(&mut Rig)) {
    for _ in 0..1000 {
        rig.run();
        assert_eq!(rig.closed, []);
        assert!(rig.proxy.clients.context.held_bytes <= MAX_HELD_REPLIES);
        meanwhile(rig);
        let busy = readers.iter().filter(|reader| !rig.proxy.client_output(reader.id).is_empty()).count();
        for reader in &mut readers {
            let output = rig.proxy.client_output(reader.id);
            let len = output.len().min(LINK_BYTES / busy.max(1));
            assert!(
                reply[reader.at..].starts_with(&output[..len]),
                "a wrong reply after {} bytes",
                reader.at
            );
            reader.at += len;
            if len > 0 {
                rig.proxy.client_sent(reader.id, len, rig.now, &mut rig.taken);
            }
        }
        readers.retain(|reader| reader.at < reply.len());
        if readers.is_empty() {
            assert_eq!(rig.proxy.clients.context.held_bytes, 0);
            assert_eq!(rig.published("replies_timed_out"), 0);
            return;
        }
        rig.pass(STEP);
    }
    panic!("{} clients still wait", readers.len());
}

/// Checks that small values and writes are answered while no time passes and no client of the crowd reads.
fn others_do_not_wait(rig: &mut Rig) {
    let replies = reply_to(rig, b"get s\r\nset w 0 0 1\r\nw\r\nget s w\r\n");
    let expected = "VALUE s 0 1\r\ns\r\nEND\r\nSTORED\r\nVALUE s 0 1\r\ns\r\nVALUE w 0 1\r\nw\r\nEND\r\n";
    assert_eq!(String::from_utf8_lossy(&replies), expected);
}

fn requests() -> Vec<Vec<u8>> {
    let text =
        ["get a\r\n", "gets a\r\n", "mg a v O1\r\n", "get cold a s\r\n", "get a b\r\n", "get a\r\nget b\r\n"];
    let quiet = [binary(0x0d, b"", b"a", b""), binary(0x0a, b"", b"", b"")].concat();
    text.into_iter().map(Vec::from).chain([binary(0x00, b"", b"a", b""), quiet]).collect()
}

#[test]
fn a_crowd_gets_a_shared_value() {
    for request in requests() {
        println!("{}", request.escape_ascii());
        let mut rig = rig(false);
        let reply = reply_to(&mut rig, &request);
        let readers = crowd(&mut rig, &request);
        read_all(&mut rig, readers, &reply, others_do_not_wait);
    }
}

#[test]
fn a_crowd_gets_a_cached_value() {
    for request in requests() {
        println!("{}", request.escape_ascii());
        let mut rig = rig(true);
        heat(&mut rig, "get a b\r\n");
        let reply = reply_to(&mut rig, &request);
        let readers = crowd(&mut rig, &request);
        read_all(&mut rig, readers, &reply, others_do_not_wait);
    }
}

#[test]
fn a_crowd_gets_a_value_through_a_route() {
    for (cache, server) in [(false, 0), (false, 1), (true, 0)] {
        for request in [&b"get a\r\n"[..], b"get cold a\r\n"] {
            let mut rig = routed(cache, server);
            heat(&mut rig, "get a\r\n");
            let reply = reply_to(&mut rig, request);
            let readers = crowd(&mut rig, request);
            read_all(&mut rig, readers, &reply, others_do_not_wait);
        }
    }
}

#[test]
fn a_crowd_gets_the_first_value_after_a_miss() {
    let mut rig = rig(false);
    let reply = reply_to(&mut rig, b"get a\r\n");
    rig.ask_server(0, "delete a\r\n");
    for _ in 0..3 {
        let client = rig.open();
        rig.send(client, b"get a\r\n");
    }
    rig.run();
    store(&rig, 0, "a", LEN);
    let readers = crowd(&mut rig, b"get a\r\n");
    read_all(&mut rig, readers, &reply, others_do_not_wait);
}

#[test]
fn a_crowd_that_arrives_one_by_one_gets_its_value() {
    for request in [&b"get a\r\n"[..], b"gat 0 a\r\n", b"mg a v T0\r\n"] {
        let mut rig = rig(false);
        let reply = reply_to(&mut rig, request);
        let mut readers = Vec::new();
        for _ in 0..CLIENTS {
            readers.push(reader(&mut rig, request));
            rig.run();
        }
        read_all(&mut rig, readers, &reply, others_do_not_wait);
    }
}

#[test]
fn a_get_that_waits_has_the_value_from_before_its_clients_write() {
    let mut rig = rig(false);
    let reply = reply_to(&mut rig, b"get a\r\n");
    let readers = crowd(&mut rig, b"get a\r\n");
    let writer = rig.open();
    rig.send(writer, b"get a\r\ndelete a\r\nget a\r\n");
    rig.run();
    assert_eq!(rig.ask_server(0, "get a\r\n"), "END\r\n");
    read_all(&mut rig, readers, &reply, |_| {});
    assert!(rig.take_bytes(writer) == [&reply[..], b"DELETED\r\nEND\r\n"].concat());
}

#[test]
fn a_server_that_is_faster_than_its_crowd_is_slowed_down() {
    let mut rig = rig(false);
    rig.step = LINK_BYTES;
    let reply = reply_to(&mut rig, b"gat 0 a\r\n");
    let readers = crowd(&mut rig, b"gat 0 a\r\n");
    read_all(&mut rig, readers, &reply, |_| {});
}

#[test]
fn a_crowd_gets_many_small_cached_values() {
    let multi_get = format!("get{}\r\n", " m".repeat(60));
    for request in [multi_get, "get m\r\n".repeat(60)] {
        let mut rig = rig(true);
        store(&rig, 0, "m", 8000);
        heat(&mut rig, "get m\r\n");
        let reply = reply_to(&mut rig, request.as_bytes());
        let readers = Vec::from_iter((0..3).flat_map(|_| crowd(&mut rig, request.as_bytes())));
        read_all(&mut rig, readers, &reply, |_| {});
    }
}

#[test]
fn clients_that_take_nothing_make_room_for_one_that_reads() {
    for (cache, request) in [(false, "get a\r\n"), (true, "get a\r\n"), (false, "gat 0 a\r\n")] {
        let mut rig = rig(cache);
        rig.step = LINK_BYTES;
        heat(&mut rig, "get a\r\n");
        let reply = reply_to(&mut rig, request.as_bytes());
        crowd(&mut rig, request.as_bytes());
        let client = rig.open();
        rig.send(client, request.as_bytes());
        rig.pass(Duration::from_secs(5));
        assert!(rig.take_bytes(client) == reply, "{request:?}");
        assert!(!rig.closed.is_empty() && !rig.closed.contains(&client));
        assert_eq!(rig.published("cut_slow") as usize, rig.closed.len());
    }
}

#[test]
fn a_stall_of_the_thread_does_not_count_against_a_crowd() {
    let mut rig = rig(false);
    let reply = reply_to(&mut rig, b"get a\r\n");
    let readers = crowd(&mut rig, b"get a\r\n");
    rig.pass(STEP);
    rig.now = rig.now + Duration::from_secs(5);
    rig.pass(STEP);
    read_all(&mut rig, readers, &reply, |_| {});
}

#[test]
fn nothing_is_held_for_a_crowd_that_has_left() {
    let mut rig = rig(false);
    let readers = crowd(&mut rig, b"get a b\r\n");
    rig.run();
    for reader in readers {
        rig.proxy.client_closed(reader.id, rig.now);
    }
    rig.pass(STEP);
    assert_eq!(rig.proxy.clients.context.held_bytes, 0);
}

#[test]
fn a_client_that_takes_nothing_does_not_block_others_with_its_reservation() {
    let mut rig = rig(true);
    rig.step = LINK_BYTES;
    heat(&mut rig, "get a\r\n");
    let reply = reply_to(&mut rig, b"get a\r\n");
    let still = reader(&mut rig, b"gat 0 b b b b b b\r\n");
    let readers = crowd(&mut rig, b"get a\r\n");
    rig.send(still.id, format!("get{}\r\n", " a".repeat(CLIENTS)).as_bytes());
    rig.run();
    let client = rig.open();
    rig.send(client, b"get a\r\n");
    for reader in readers {
        rig.proxy.client_closed(reader.id, rig.now);
    }
    rig.pass(Duration::from_secs(5));
    assert!(rig.take_bytes(client) == reply);
}

#[test]
fn slow_readers_stay_when_no_more_connections_can_be_detached() {
    let mut rig = rig(false);
    rig.step = 16 << 10;
    store(&rig, 0, "m", 100_000);
    let request = b"gat 0 m m\r\n";
    let reply = reply_to(&mut rig, request);
    let mut readers: Vec<Reader> = Vec::new();
    for _ in 0..140 {
        readers.push(reader(&mut rig, request));
        rig.pass(STEP);
        for reader in &mut readers {
            rig.proxy.client_sent(reader.id, 1, rig.now, &mut rig.taken);
            reader.at += 1;
        }
    }
    assert!(rig.published("set_apart") >= 128);
    read_all(&mut rig, readers, &reply, |_| {});
}

#[test]
fn a_due_reply_is_found_behind_many_that_are_not() {
    let mut rig = Rig::with(never_ejecting(pool(2, false)));
    let large = rig.key_of(0);
    store(&rig, 0, &large, LEN);
    let get = format!("get {large}\r\n");
    let reply = reply_to(&mut rig, get.as_bytes());
    rig.silent = vec![1];
    let pipeline = format!("get {}\r\n{get}", rig.key_of(1));
    let readers = Vec::from_iter((0..4).flat_map(|_| crowd(&mut rig, pipeline.as_bytes())));
    let client = rig.open();
    rig.send(client, get.as_bytes());
    rig.pass(STEP);
    assert!(rig.take_bytes(client) == reply);

    // An event looks at only a few of the replies that wait for the silent server.
    let checked = rig.proxy.clients.memory_waiters.checked_replies;
    rig.send(client, b"version\r\n");
    assert!(rig.proxy.clients.memory_waiters.checked_replies - checked < CLIENTS);

    rig.silent.clear();
    read_all(&mut rig, readers, &[b"END\r\n", &reply[..]].concat(), |_| {});
}

/// Returns a rig with two servers, and a multi-get of 50 values of `len` bytes from both. The proxy has seen its reply, which is returned too.
fn two_servers(len: usize) -> (Rig, Vec<u8>, Vec<u8>) {
    let mut rig = Rig::with(never_ejecting(pool(2, false)));
    let keys = Vec::from_iter((0..50).map(|number| format!("k{number}")));
    keys.iter().for_each(|key| store(&rig, rig.home(key), key, len));
    let request = format!("gat 0 {}\r\n", keys.join(" ")).into_bytes();
    heat(&mut rig, str::from_utf8(&request).unwrap());
    let reply = reply_to(&mut rig, &request);
    (rig, request, reply)
}

#[test]
fn multi_gets_of_small_values_do_not_wait() {
    let (mut rig, request, reply) = two_servers(20);
    let readers = Vec::from_iter((0..2000).map(|_| reader(&mut rig, &request)));
    read_all(&mut rig, readers, &reply, |_| {});
    assert_eq!(rig.published("waits_for_memory"), 0);
}

#[test]
fn multi_gets_that_wait_for_a_paused_server_harm_no_other_client() {
    let (mut rig, request, reply) = two_servers(2000);
    let key = rig.key_of(0);
    store(&rig, 0, &key, LEN);
    let lone_get = format!("get {key}\r\n");
    let lone_reply = reply_to(&mut rig, lone_get.as_bytes());
    rig.silent = vec![1];
    let readers = Vec::from_iter((0..1000).map(|_| reader(&mut rig, &request)));
    rig.run();
    assert!(rig.proxy.clients.context.held_bytes <= MAX_HELD_REPLIES / 2);
    assert!(reply_to(&mut rig, lone_get.as_bytes()) == lone_reply);
    rig.pass(Duration::from_millis(400));
    rig.silent.clear();
    read_all(&mut rig, readers, &reply, |_| {});
}

#[test]
fn a_client_with_little_output_stays_while_others_wait_for_reserved_memory() {
    let (mut rig, request, _) = two_servers(2000);
    reader(&mut rig, b"version\r\n");
    rig.silent = vec![0, 1];
    for _ in 0..1000 {
        let client = rig.open();
        rig.send(client, &request);
    }
    rig.pass(Duration::from_secs(2));
    assert!(rig.published("waits_for_memory") > 0);
    assert_eq!(rig.closed, []);
}

#[test]
fn slow_readers_of_long_replies_keep_no_memory_reserved() {
    let (mut rig, request, reply) = two_servers(2000);
    rig.step = 16 << 10;
    let long = format!("get{}\r\n", " k1".repeat(3000));
    for _ in 0..8 {
        reader(&mut rig, long.as_bytes());
        rig.run();
    }
    assert!(reply_to(&mut rig, &request) == reply);
    assert_eq!(rig.closed, []);
}

#[test]
fn a_get_behind_an_early_reply_has_the_value_from_before_its_clients_write() {
    let mut rig = Rig::with(never_ejecting(pool(2, false)));
    let hot = rig.key_of(0);
    store(&rig, 0, &hot, 1);
    let get = format!("get {hot}\r\n");
    let old_value = reply_to(&mut rig, get.as_bytes());
    rig.silent = vec![0, 1];
    for _ in 0..4 {
        reader(&mut rig, get.as_bytes());
        rig.run();
    }
    // The writer's get waits to be shared, and so is sent behind the younger multi-get.
    let writer = rig.open();
    rig.send(writer, get.as_bytes());
    let multi_get = format!("gat 0 {} {hot}\r\n", rig.key_of(1));
    reader(&mut rig, multi_get.as_bytes());
    rig.send(writer, format!("delete {hot}\r\n").as_bytes());

    rig.proxy.clients.context.held_bytes += MAX_HELD_REPLIES / 4 * 3;
    rig.silent = vec![1];
    rig.run();
    assert_eq!(rig.take_bytes(writer), [&old_value[..], b"DELETED\r\n"].concat());
}
