//! The node's proxy in front of one memcached against memcached itself: the same random streams of commands, cut in odd
//! places, must bring the same bytes.
//!
//! `MEMCACHED_SEED` repeats a run.

use cluster_tests::loopback::Service;
use cluster_tests::proxied::Proxied;
use cluster_tests::random::Random;
use test_kit::streams::{DETERMINISTIC, binary, converse, cuts, same, seed, text, unix};

const STREAMS: usize = 300;
/// Replies leave after two commands at the latest: what the streams need for memcached to count alike.
const ONE_BY_ONE: [&str; 2] = ["-R", "1"];

/// The keys of a pool that caches each key at its second read.
const HOT: &str = "coherence = 'node'\nhot_threshold = 2";

#[test]
fn text_streams() {
    compare("text", "", text::LAST_REPLY, text::without_unsteady, text_stream(true));
}

#[test]
fn text_streams_of_hot_keys() {
    compare("text-hot", HOT, text::LAST_REPLY, text::without_unsteady, text_stream(false));
}

#[test]
fn binary_streams() {
    compare("binary", "", binary::LAST_REPLY, <[u8]>::to_vec, binary_stream);
}

#[test]
fn binary_streams_of_hot_keys() {
    compare("binary-hot", HOT, binary::LAST_REPLY, <[u8]>::to_vec, binary_stream);
}

/// Requests about a whole server, and how their replies end. `mn` is sent behind those that memcached answers in turn.
const ABOUT_SERVERS: &[(&str, &str)] = &[
    ("flush_all 3000000", "MN\r\n"),
    ("flush_all 0 noreply", "MN\r\n"),
    ("flush_all -1", "MN\r\n"),
    ("set a:b 0 0 1\r\n1", "MN\r\n"),
    ("stats", "MN\r\n"),
    ("stats cachedump", "MN\r\n"),
    ("stats cachedump 1 0", "MN\r\n"),
    ("stats cachedump 1 x", "MN\r\n"),
    ("stats cachedump 99 0", "MN\r\n"),
    ("stats detail", "MN\r\n"),
    ("stats detail on", "MN\r\n"),
    ("get a:b", "MN\r\n"),
    ("stats detail dump", "MN\r\n"),
    ("stats detail off", "MN\r\n"),
    ("stats items", "MN\r\n"),
    ("stats nonsense", "MN\r\n"),
    ("stats reset", "MN\r\n"),
    ("stats settings", "MN\r\n"),
    ("stats sizes", "MN\r\n"),
    ("stats sizes_enable", "MN\r\n"),
    ("stats sizes_disable", "MN\r\n"),
    ("stats slabs", "MN\r\n"),
    ("verbosity", "MN\r\n"),
    ("verbosity 0", "MN\r\n"),
    ("lru_crawler metadump", "MN\r\n"),
    ("lru_crawler metadump 99", "class id\r\n"),
    ("lru_crawler metadump all", "END\r\n"),
    ("lru_crawler metadump hash", "END\r\n"),
];

#[test]
fn requests_about_a_server() {
    // `stats cachedump` would list an item only after this thread of memcached has moved it.
    let arguments = ["-o", "no_lru_maintainer"];
    let pool = Proxied::start_with("differential-servers", 1, &arguments, "").unwrap();
    let memcached = Service::memcached_with("memcached", pool.directory(), &arguments).unwrap();
    for (number, (request, last)) in ABOUT_SERVERS.iter().enumerate() {
        let marker = if *last == "MN\r\n" { "mn\r\n" } else { "" };
        let input = format!("{request}\r\n{marker}").into_bytes();
        let ask = |address| converse(address, &input, &[], last.as_bytes()).map(without_numbers);
        same(&input, &ask(memcached.address().into()), &ask(pool.address().into()), number);
    }
}

/// The reply with a `~` for every number: times, ports and counts differ.
fn without_numbers(reply: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(reply.len());
    for &byte in reply {
        match byte {
            b'0'..=b'9' if out.last() == Some(&b'~') => {}
            b'0'..=b'9' => out.push(b'~'),
            other => out.push(other),
        }
    }
    out
}

/// The proxy administers no server, so nothing here does.
fn text_stream(invalidates: bool) -> impl Fn(&mut Random, u64) -> Vec<u8> {
    move |random, unix| text::Generator { random, unix, administers: false, invalidates }.stream()
}

fn binary_stream(random: &mut Random, unix: u64) -> Vec<u8> {
    binary::Generator { random, unix }.stream()
}

/// Sends the streams that `stream` makes to both. Each reply ends with `last` or with the connection.
fn compare(
    name: &str,
    keys: &str,
    last: &'static [u8],
    normalized: impl Fn(&[u8]) -> Vec<u8>,
    stream: impl Fn(&mut Random, u64) -> Vec<u8>,
) {
    let unix = unix();
    let mut random = Random::new(seed(unix));
    let arguments = [&DETERMINISTIC[..], &ONE_BY_ONE].concat();
    let pool = Proxied::start_with(&format!("differential-{name}"), 1, &arguments, keys).unwrap();
    let memcached = Service::memcached_with("memcached", pool.directory(), &arguments).unwrap();
    for number in 0..STREAMS {
        let input = stream(&mut random, unix);
        let (theirs, ours) = (cuts(&mut random, input.len()), cuts(&mut random, input.len()));
        let expected = converse(memcached.address().into(), &input, &theirs, last).map(&normalized);
        let reply = converse(pool.address().into(), &input, &ours, last).map(&normalized);
        same(&input, &expected, &reply, number);
    }
    let hits = pool.admin().metrics().unwrap().sum("hits");
    println!("{STREAMS} streams, {hits} hits");
}
