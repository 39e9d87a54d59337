//! Failed reads that are reported as misses.

use std::time::Duration;

use memcached_bridge::protocol::binary::{HEADER_LEN, Header};
use node_part::limits::Rate;

use super::rig::{Rig, UNREACHABLE, binary, never_ejecting, pool};
use super::routes::{named, route};
use crate::ClientId;
use crate::in_flight::BinaryTag;
use crate::limits::{ClientLimits, MissOnError};
use crate::pool::Pool;
use crate::reply::MAX_WHOLE_ITEM;
use crate::route::{Destination, Route};

const GETK: u8 = 0x0c;
const GETKQ: u8 = 0x0d;
const NOOP: u8 = 0x0a;

/// Returns a pool of two servers, a client, and a stored key of each server.
fn stored(miss_on_error: MissOnError) -> (Rig, ClientId, [String; 2]) {
    let limits = ClientLimits { miss_on_error, ..ClientLimits::default() };
    let (mut rig, client) = Rig::with(never_ejecting(Pool { limits, ..pool(2, false) })).with_client();
    let keys = [rig.key_of(0), rig.key_of(1)];
    for key in &keys {
        assert_eq!(rig.ask(client, format!("set {key} 0 0 1\r\n1\r\n")), "STORED\r\n");
    }
    (rig, client, keys)
}

#[test]
fn a_multi_get_has_the_values_of_the_servers_that_are_up_and_its_usual_end() {
    for hangs in [false, true] {
        let (mut rig, client, [down, up]) = stored(MissOnError::default());
        if hangs {
            rig.silent = vec![0]
        } else {
            rig.kill(0)
        }
        let item = format!("VALUE {up} 0 1\r\n1\r\nEND\r\n");
        let requests = [
            (format!("mg {down} v q\r\nmg {up} v q\r\nmg {down} v q T9\r\nmn\r\n"), "VA 1\r\n1\r\nMN\r\n"),
            // An unknown flag.
            (format!("mg {down} v q Y\r\nmn\r\n"), "MN\r\n"),
            (format!("get {down} {up}\r\n"), &item),
            (format!("gat 0 {up} {down}\r\n"), &item),
            (format!("gets {down} {down}\r\n"), "END\r\n"),
        ];
        // The first requests find the failure, and later ones are refused at once.
        for (request, expected) in requests.iter().chain(&requests) {
            let reply = rig.ask(client, request);
            rig.pass(Duration::from_millis(1100));
            assert_eq!(reply + &rig.take(client), *expected, "{request}");
        }
        assert_eq!(rig.published("misses_on_error"), 12);
        assert_eq!(
            rig.ask(client, format!("get {down}\r\nmg {down} v\r\nmd {down} q\r\n")),
            UNREACHABLE.repeat(3)
        );
    }
}

#[test]
fn a_binary_multi_get_has_no_error_before_its_end() {
    let (mut rig, _, keys) = stored(MissOnError::default());
    let client = rig.open();
    rig.kill(0);
    let mut requests = keys.map(|key| binary(GETKQ, b"", key.as_bytes(), b"")).to_vec();
    requests.push(binary(NOOP, b"", b"", b""));
    for _ in 0..2 {
        let replies = rig.ask_binary(client, &requests);
        assert_eq!(
            replies.iter().map(|reply| (reply.opcode, reply.status)).collect::<Vec<_>>(),
            [(GETKQ, 0), (NOOP, 0)]
        );
    }
}

#[test]
fn a_quiet_get_over_the_rate_limit_is_a_miss() {
    let limits = ClientLimits { rate: Some(Rate { per_second: 1, burst: 1 }), ..ClientLimits::default() };
    let (mut rig, client) = Rig::with(Pool { limits, ..pool(1, false) }).with_client();
    assert_eq!(rig.ask(client, "mg a v q\r\nmg b v q\r\nmn\r\n"), "MN\r\n");
    assert_eq!((rig.published("refused_pool_rate"), rig.published("misses_on_error")), (1, 1));
}

#[test]
fn with_never_each_failed_read_is_an_error() {
    let (mut rig, client, [down, up]) = stored(MissOnError::Never);
    rig.kill(0);
    let reply = rig.ask(client, format!("get {down} {up}\r\nmg {down} v q\r\n"));
    assert_eq!(reply, format!("VALUE {up} 0 1\r\n1\r\n{UNREACHABLE}{UNREACHABLE}"));
    assert_eq!(rig.published("misses_on_error"), 0);
}

#[test]
fn with_always_a_failed_read_gets_the_reply_of_an_empty_server() {
    let limits = ClientLimits { miss_on_error: MissOnError::Always, ..ClientLimits::default() };
    let pools = || ["a", "b"].map(|name| never_ejecting(Pool { limits, ..named(name, 1, false) }));
    let replicas = Route { limits, ..route(Destination { replicas: vec![1], ..Destination::of(0) }, vec![]) };
    let text = b"get a\r\ngat 0 a\r\nmg a v\r\nmg a v Oabc k\r\nmg YSBi b k t\r\n".to_vec();
    let binaries = [binary(0x00, b"", b"a", b""), binary(GETK, b"", b"a", b"")].concat();
    for requests in [text, binaries] {
        let (mut empty, reference) = Rig::new(1).with_client();
        let expected = empty.ask(reference, &requests);
        for mut rig in [Rig::with(pools()[0].clone()), Rig::routed(pools().to_vec(), replicas.clone())] {
            rig.refusing = vec![0, 1];
            let (client, writer) = (rig.open(), rig.open());
            for _ in 0..2 {
                assert_eq!(rig.ask(client, &requests), expected);
            }
            assert!(rig.ask(writer, "delete a\r\n").starts_with("SERVER_ERROR"), "writes still fail");
        }
    }
}

#[test]
fn a_long_get_has_one_end() {
    for (miss_on_error, end) in [(MissOnError::MultiGet, "END\r\n"), (MissOnError::Never, UNREACHABLE)] {
        let (mut rig, client, [down, up]) = stored(miss_on_error);
        rig.kill(0);
        let get = format!("get {0}{up} {0}\r\n", format!("{down} ").repeat(30_000));
        assert_eq!(rig.ask(client, get), format!("VALUE {up} 0 1\r\n1\r\n{end}"));
    }
}

const OUT_OF_MEMORY: &str = "SERVER_ERROR out of memory\r\n";

/// Returns a rig of one pool, and one of a route with two replicas. Each pool has two servers.
fn pool_and_route(miss_on_error: MissOnError) -> [Rig; 2] {
    let limits = ClientLimits { miss_on_error, ..ClientLimits::default() };
    let pools = ["a", "b"].map(|name| never_ejecting(Pool { limits, ..named(name, 2, false) }));
    let replicas = Route { limits, ..route(Destination { replicas: vec![1], ..Destination::of(0) }, vec![]) };
    [Rig::with(pools[0].clone()), Rig::routed(pools.to_vec(), replicas)]
}

/// Answers each command but `mn` and the binary no-op with an error.
fn out_of_memory(input: &[u8]) -> Option<(usize, Vec<u8>)> {
    if input.first() != Some(&0x80) {
        let len = input.iter().position(|byte| *byte == b'\n')? + 1;
        return Some((len, if input.starts_with(b"mn") { "MN\r\n" } else { OUT_OF_MEMORY }.into()));
    }
    let Header { opcode, opaque, body_len, .. } = Header::parse(input)?;
    let (len, mut reply) = (HEADER_LEN + body_len as usize, Vec::new());
    crate::binary::push_reply(&mut reply, BinaryTag { opcode, opaque }, 0x82, b"", b"Out of memory");
    (input.len() >= len).then_some((len, reply))
}

#[test]
fn an_error_of_the_server_itself_is_a_miss_like_any_other_failure() {
    let error = OUT_OF_MEMORY;
    let requests = [
        ("mg a v q\r\nmg b v q k\r\nmn\r\n", [&format!("{error}{error}MN\r\n"), "MN\r\n", "MN\r\n"]),
        ("mg a v q Y\r\nmn\r\n", [&format!("{error}MN\r\n"), "MN\r\n", "MN\r\n"]),
        ("get a a\r\n", [error, "END\r\n", "END\r\n"]),
        ("get a\r\n", [error, error, "END\r\n"]),
        ("mg a v Oabc k\r\n", [error, error, "EN Oabc ka\r\n"]),
        ("md a q\r\n", [error, error, error]),
    ];
    let settings = [MissOnError::Never, MissOnError::MultiGet, MissOnError::Always];
    for (column, miss_on_error) in settings.into_iter().enumerate() {
        for step in [usize::MAX, 1] {
            for mut rig in pool_and_route(miss_on_error) {
                rig.answer = Some(out_of_memory);
                rig.step = step;
                let (text, of_binary) = (rig.open(), rig.open());
                let gets = [binary(GETKQ, b"", b"a", b""), binary(GETK, b"", b"a", b"")];
                let replies = rig.ask_binary(of_binary, &gets);
                let replies: Vec<_> = replies.iter().map(|reply| (reply.opcode, reply.status)).collect();
                let expected = [&[(GETKQ, 0x82), (GETK, 0x82)][..], &[(GETK, 0x82)], &[(GETK, 1)]];
                assert_eq!(replies, expected[column], "{miss_on_error:?}");
                for (request, expected) in &requests {
                    assert_eq!(rig.ask(text, request), expected[column], "{request:?}, {miss_on_error:?}");
                }
                assert_eq!(rig.published("misses_on_error"), [0, 5, 8][column]);
            }
        }
    }
}

/// Sends `request`, lets `arrived` bytes of the first server's reply arrive, and kills that server. Returns what the client gets.
fn reply_if_server_dies(rig: &mut Rig, request: &[u8], arrived: usize) -> Vec<u8> {
    let client = rig.open();
    rig.send(client, request);
    rig.act();
    rig.step = arrived;
    rig.serve_once();
    rig.act();
    rig.kill(0);
    rig.step = usize::MAX;
    rig.run();
    assert_eq!(rig.closed, []);
    rig.take_bytes(client)
}

/// Like [`stored`], and the first server has a value of `len` bytes under the key that is returned first.
fn with_value(len: usize) -> (Rig, [String; 3]) {
    let (mut rig, client, [small, up]) = stored(MissOnError::default());
    let large = (0..).map(|number| format!("large{number}")).find(|key| rig.home(key) == 0).unwrap();
    assert_eq!(rig.ask(client, format!("set {large} 0 0 {len}\r\n{}\r\n", "v".repeat(len))), "STORED\r\n");
    (rig, [large, small, up])
}

#[test]
fn a_server_that_dies_within_a_value_costs_a_multi_get_only_its_own_keys() {
    // Of a longer value, the node can take back what has not left yet.
    for (len, arrived) in [(400, 200), (900_000, 500_000), (MAX_WHOLE_ITEM, 200)] {
        let (_, [large, small, up]) = with_value(1);
        let [of_small, of_up] = [&small, &up].map(|key| format!("VALUE {key} 0 1\r\n1\r\n"));
        for (request, expected) in [
            (format!("get {up} {large} {up}\r\n"), format!("{of_up}{of_up}END\r\n")),
            (format!("get {large} {up}\r\n"), format!("{of_up}END\r\n")),
            (format!("gat 0 {small} {large} {small} {up}\r\n"), format!("{of_small}{of_up}END\r\n")),
            (format!("get {small} {large}\r\n"), format!("{of_small}END\r\n")),
            (format!("mg {large} v q\r\nmg {up} v q\r\nmn\r\n"), "VA 1\r\n1\r\nMN\r\n".to_owned()),
        ] {
            let reply = reply_if_server_dies(&mut with_value(len).0, request.as_bytes(), arrived);
            assert_eq!(String::from_utf8_lossy(&reply), expected, "{request:?}, {len} bytes");
        }
        let gets = [&large, &up].map(|key| binary(GETKQ, b"", key.as_bytes(), b"")).concat();
        let reply = reply_if_server_dies(&mut with_value(len).0, &gets, arrived);
        assert_eq!(&reply[HEADER_LEN + 4..], format!("{up}1").as_bytes(), "binary, {len} bytes");
    }
}

#[test]
fn a_value_of_a_multi_get_comes_from_the_next_replica_if_its_server_dies_within_it() {
    let [_, mut rig] = pool_and_route(MissOnError::default());
    let (client, key, value) = (rig.open(), rig.key_of(0), "v".repeat(50_000));
    assert_eq!(rig.ask(client, format!("set {key} 0 0 50000\r\n{value}\r\n")), "STORED\r\n");
    let reply = reply_if_server_dies(&mut rig, format!("get {key} none\r\n").as_bytes(), 30_000);
    assert!(reply == format!("VALUE {key} 0 50000\r\n{value}\r\nEND\r\n").as_bytes());
}
