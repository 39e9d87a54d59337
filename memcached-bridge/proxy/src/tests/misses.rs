//! Failed reads that are reported as misses.

use std::time::Duration;

use node_part::limits::Rate;

use super::rig::{Rig, UNREACHABLE, binary, never_ejecting, pool};
use super::routes::{named, route};
use crate::ClientId;
use crate::limits::{ClientLimits, MissOnError};
use crate::pool::Pool;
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
