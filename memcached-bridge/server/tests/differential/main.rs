//! The embedded server against memcached itself: the same random streams of commands, cut in odd places, must bring
//! the same bytes.
//!
//! `MEMCACHED_SEED` repeats a run. Needs `/usr/bin/memcached` (1.6.18).
#![allow(clippy::unwrap_used, reason = "a test that cannot go on ends here")]
#![allow(unreachable_pub, missing_docs, reason = "the modules of a test")]

mod datagrams;
mod memcached;
mod ours;

use memcached::Memcached;
use memcached_server::session::Server;
use memcached_server::session::stats::ServerFacts;
use memcached_server::store::{Limits, Now, Store};
use test_kit::random::Random;
use test_kit::streams::{DETERMINISTIC, Reply, binary, converse, cuts, difference, same, seed, text, unix};

const STREAMS: usize = 400;
const DATAGRAMS: usize = 4000;

#[test]
fn text_streams_get_the_same_bytes_as_from_memcached() {
    let unix = unix();
    compare(unix, text::LAST_REPLY, text::without_unsteady, |random| {
        text::Generator { random, unix, administers: true, invalidates: true }.stream()
    });
}

#[test]
fn binary_streams_get_the_same_bytes_as_from_memcached() {
    let unix = unix();
    compare(unix, binary::LAST_REPLY, <[u8]>::to_vec, |random| binary::Generator { random, unix }.stream());
}

#[test]
fn datagrams_get_the_same_bytes_as_from_memcached() {
    let unix = unix();
    let mut random = Random::new(seed(unix));
    let memcached = Memcached::start();
    let client = datagrams::Client::new(memcached.address);
    let (server, now) = (server(), Now { unix, ..Now::default() });
    let mut sent = 0;
    while sent < DATAGRAMS {
        let mut commands = Vec::new();
        match random.one_in(2) {
            true => text::Generator { random: &mut random, unix, administers: true, invalidates: true }
                .command(&mut commands),
            false => binary::Generator { random: &mut random, unix }.command(&mut commands),
        }
        if datagrams::fits(&commands) {
            sent += 1;
            let expected = Reply::whole(client.converse(&commands)).map(text::without_unsteady);
            let reply =
                Reply::whole(datagrams::converse(&server, now, &commands)).map(text::without_unsteady);
            same(&commands, &expected, &reply, sent);
        }
    }
}

#[test]
fn items_are_listed_as_by_memcached() {
    let unix = unix();
    // As the other tests, but with the listing allowed.
    let memcached = Memcached::start_with(&DETERMINISTIC[2..]);
    let limits = Limits { memory_bytes: 4 << 20, ..Limits::default() };
    let (server, now) = (Server { store: Store::new(limits), ..server() }, Now { unix, ..Now::default() });
    let input = b"set a 0 0 1\r\n1\r\nset b:c 0 0 5\r\n12345\r\nset d 0 0 0\r\n\r\nms ZQ== 2 b\r\nhi\r\nget a\r\n\
        stats cachedump\r\nstats cachedump 1\r\nstats cachedump 1 0\r\nstats cachedump 1 2\r\nstats cachedump 2 0\r\n\
        stats cachedump 64 0\r\nstats cachedump -1 0\r\nstats cachedump 1 x\r\nstats cachedump 1 1 1\r\nmn\r\n";
    let expected = converse(memcached.address.into(), input, &[], b"MN\r\n");
    same(input, &expected, &Reply::whole(ours::converse(&server, now, input, &[])), 0);
}

#[test]
fn all_items_are_dumped_as_by_memcached() {
    let unix = unix();
    // As the other tests, but with the crawler, which writes the list.
    let memcached = Memcached::start_with(&["-o", "no_lru_maintainer,no_slab_reassign"]);
    let (server, now) = (server(), Now { unix, ..Now::default() });
    let mut input =
        b"ms AAECIA== 2 b\r\nhi\r\nset b%c:d 5 0 5\r\n12345\r\nset \xc3\xbc 0 1000 0\r\n\r\n".to_vec();
    input.extend_from_slice(b"set past 0 -1 0\r\n\r\nget b%c:d\r\nmn\r\n");
    converse(memcached.address.into(), &input, &[], b"MN\r\n");
    ours::converse(&server, now, &input, &[]);

    let dump = b"lru_crawler metadump all\r\n";
    let lines = |reply: &[u8]| {
        let reply = String::from_utf8(reply.to_vec()).unwrap();
        let mut lines: Vec<String> = reply.lines().map(|line| without_times(line, unix)).collect();
        lines.sort_unstable();
        lines
    };
    let expected = lines(&converse(memcached.address.into(), dump, &[], b"END\r\n").bytes);
    assert_eq!(lines(&ours::converse(&server, now, dump, &[])), expected);
    assert_eq!(expected.len(), 4);
}

/// A line of a dump without what newer versions append, and with times relative to the beginning of the test.
fn without_times(line: &str, unix: u64) -> String {
    let field = |field: &str| match field.split_once('=') {
        Some(("flags", _)) => String::new(),
        Some((name @ ("la" | "exp"), time)) => match time.parse::<u64>() {
            Ok(time) => format!("{name}={} ", time.saturating_sub(unix) / 100),
            Err(_) => format!("{field} "),
        },
        _ => format!("{field} "),
    };
    line.split(' ').map(field).collect()
}

fn server() -> Server {
    Server { store: Store::new(Limits::default()), facts: ServerFacts::default(), credentials: None }
}

/// Sends the streams that `stream` makes to both. Each reply ends with `last` or with the connection.
///
/// A difference counts if it is there again in a second run of the same streams: memcached's clock ticks while it runs, ours
/// stands still, and what depends on the moment of a tick is not the same twice.
fn compare(
    unix: u64,
    last: &'static [u8],
    normalized: impl Fn(&[u8]) -> Vec<u8>,
    mut stream: impl FnMut(&mut Random) -> Vec<u8>,
) {
    let seed = seed(unix);
    let mut run = || -> Result<(), String> {
        let mut random = Random::new(seed);
        let memcached = Memcached::start();
        let (server, now) = (server(), Now { unix, ..Now::default() });
        for number in 0..STREAMS {
            let input = stream(&mut random);
            let (theirs, ours) = (cuts(&mut random, input.len()), cuts(&mut random, input.len()));
            let expected = converse(memcached.address.into(), &input, &theirs, last).map(&normalized);
            let reply = Reply::whole(ours::converse(&server, now, &input, &ours)).map(&normalized);
            difference(&input, &expected, &reply, number)?;
        }
        Ok(())
    };
    if let Err(first) = run() {
        println!("once more, for it differs: {first}");
        run().unwrap_or_else(|again| panic!("{again}"));
    }
}
