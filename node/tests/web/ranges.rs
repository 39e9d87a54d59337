//! An object is a set of byte ranges: any range inside the cached ones is a hit, and only gaps are fetched.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::ops::Range;
use std::process::Command;

use nix::sys::socket::{setsockopt, sockopt};
use test_kit::random::Random;

use crate::client::{Received, begin, get};
use crate::nodes::Nodes;
use crate::origin::{Flag, Origin, Reply};
use crate::support::{DEADLINE, said, wait};
use crate::{MD5, MIB, random};

const SIGNED: &str = "AWS4-HMAC-SHA256 Credential=key/eu, SignedHeaders=host;range, Signature=";
/// The bytes that the headers of a revalidation may cost.
const HEADERS: usize = 200;

/// Two nodes in front of a store that refuses a signed request with another range.
struct Store {
    nodes: Nodes,
    origin: Origin,
    file: &'static [u8],
}

impl Store {
    fn start(length: usize) -> Self {
        let file = random(1, length);
        let origin =
            Origin::start(move |request| match request.header("authorization").strip_prefix(SIGNED) {
                Some(signed) if signed != request.header("range") => Reply::new(403, "wrong signature"),
                _ => request.file(MD5, file),
            });
        Self { nodes: Nodes::start(&origin.section("web", "")), origin, file }
    }

    /// Reads a range, and returns the response and its cost at the origin.
    #[track_caller]
    fn read(&self, node: usize, range: Range<usize>, is_signed: bool) -> (Received, usize) {
        let (before, asked) = (self.origin.sent(), format!("bytes={}-{}", range.start, range.end - 1));
        let login = if is_signed { format!("{SIGNED}{asked}") } else { "Bearer a".to_owned() };
        let reply = get(
            &self.nodes.url(node, "web/a"),
            &[("range", &asked), ("authorization", &login), ("if-match", MD5)],
        );
        reply.assert(206, &self.file[range]);
        (reply, self.origin.sent() - before)
    }
}

#[test]
fn any_range_inside_earlier_ones_is_a_hit_on_both_nodes_and_after_a_restart() {
    let mut store = Store::start(6 * MIB);
    for range in [4..10, 10..300_000, 250_000..2 * MIB + 5, 2 * MIB + 5..2 * MIB + 6] {
        store.read(0, range, true);
    }
    let assert_hits = |store: &Store, node| {
        for range in [4..5, 8..12, 299_999..300_001, MIB - 1..MIB + 1, 4..2 * MIB + 6] {
            let (_, cost) = store.read(node, range.clone(), true);
            assert!(cost < HEADERS, "{range:?} at node {node} cost {cost}");
        }
    };
    (0..2).for_each(|node| assert_hits(&store, node));
    store.nodes.kill(1);
    store.nodes.restart(0);
    assert_hits(&store, 0);
}

#[test]
fn only_the_gaps_of_a_range_are_fetched() {
    let store = Store::start(8 * MIB);
    let cached = [100..200_000, 3 * MIB - 7..5 * MIB + 9];
    cached.iter().for_each(|range| _ = store.read(0, range.clone(), false));
    let (reply, cost) = store.read(0, 0..6 * MIB, false);
    let missing = 6 * MIB - cached.iter().map(Range::len).sum::<usize>();
    assert!((missing..missing + 5 * HEADERS).contains(&cost), "{cost} for {missing}");
    assert_eq!(reply.header("cache-status"), "smartswitch; fwd=partial; stored");
    let before = store.origin.sent();
    get(&store.nodes.url(0, "web/a"), &[]).assert(200, store.file);
    assert!(store.origin.sent() - before < 2 * MIB + 3 * HEADERS);
}

#[test]
fn a_signed_range_with_a_cached_start_costs_one_request() {
    for node in 0..2 {
        let store = Store::start(4 * MIB);
        store.read(0, 0..MIB, true);
        let before = store.origin.requests().len();
        store.read(node, 0..3 * MIB, true);
        assert_eq!(store.origin.requests().len() - before, 1, "at node {node}");
    }
}

#[test]
fn random_ranges_are_right_and_never_cost_more_than_directly() {
    let store = Store::start(5 * MIB + 3);
    std::thread::scope(|scope| {
        let read = |seed| {
            let (mut random, mut direct) = (Random::new(seed), 0);
            for _ in 0..60 {
                let (start, longest) =
                    (random.below(store.file.len()), random.choose(&[10, 50_000, 2 * MIB]));
                let range = start..store.file.len().min(start + 1 + random.below(longest));
                direct += range.len();
                store.read(random.below(2), range, random.one_in(2));
            }
            direct
        };
        let readers = [1, 2, 3].map(|seed| scope.spawn(move || read(seed)));
        let direct: usize = readers.into_iter().map(|reader| reader.join().unwrap()).sum();
        assert!(store.origin.sent() < direct / 2, "{} of {direct}", store.origin.sent());
    });
}

#[test]
fn the_transfer_of_a_range_stops_when_its_reader_leaves_and_keeps_its_bytes() {
    let (file, never) = (random(1, 8 * MIB), Flag::new());
    let origin = Origin::start(move |request| request.file(MD5, file).hold(200_000, never));
    let nodes = Nodes::start_each([&origin.section("web", ""), ""]);
    let url = nodes.url(0, "web/a");
    let reply = begin("GET", &url, &[("range", "bytes=5-")], b"").unwrap();
    reply.into_body().into_reader().read_exact(&mut vec![0; 200_000]).unwrap();
    let fetched = || nodes[0].metric("smartswitch_content_bytes_total{from=\"origin\"}");
    wait("the end of the transfer", || (fetched() >= 200_000.0).then_some(()));
    let reply = get(&url, &[("range", "bytes=5-200004")]);
    reply.assert(206, &file[5..200_005]);
    assert_eq!(reply.header("x-cache"), "memory");
}

/// The origin has only `Last-Modified`, and refuses any range but the one that the client has named in a header of its own.
#[test]
fn gaps_are_filled_if_the_origin_refuses_another_range_or_has_no_etag() {
    let file = random(1, 3 * MIB);
    let origin = Origin::start(move |request| {
        if ![request.header("range"), ""].contains(&request.header("x-signed")) {
            return Reply::new(403, "");
        }
        let reply = request.range(file).with("last-modified", "Tue, 14 Nov 2023 22:13:20 GMT");
        reply.with("date", "Wed, 15 Nov 2023 22:13:20 GMT")
    });
    let nodes = Nodes::start(&origin.section("web", "shared = true"));
    for (node, end) in [(0, 100_000), (0, 200_000), (1, MIB), (0, 3 * MIB), (1, 3 * MIB)] {
        let range = format!("bytes=0-{}", end - 1);
        let reply = get(&nodes.url(node, "web/a"), &[("range", &range), ("x-signed", &range)]);
        reply.assert(206, &file[..end]);
        assert_ne!(reply.header("x-cache"), "", "{range} at node {node}");
    }
}

/// Hadoop's S3A signs a range to the end of the file, and leaves after its split.
#[test]
fn a_signed_range_is_not_fetched_beyond_the_start_of_cached_bytes() {
    let store = Store::start(64 * MIB);
    store.read(0, MIB..60 * MIB, true);
    let fetched = || store.nodes[0].metric("smartswitch_content_bytes_total{from=\"origin\"}") as usize;
    let before = fetched();
    let login = format!("{SIGNED}bytes=0-");
    let reply =
        begin("GET", &store.nodes.url(0, "web/a"), &[("range", "bytes=0-"), ("authorization", &login)], b"")
            .unwrap();
    let (mut body, mut read) = (reply.into_body().into_reader(), vec![0; 10 * MIB]);
    body.read_exact(&mut read).unwrap();
    assert!(fetched() - before < 2 * MIB, "{} bytes", fetched() - before);
    body.read_to_end(&mut read).unwrap();
    assert!(read == store.file);
}

/// The first split's transfer has paused before the cached bytes. To serve the next split, it would have to read them all.
#[test]
fn a_split_behind_cached_bytes_does_not_fetch_them_again() {
    for first_stays in [true, false] {
        let store = Store::start(64 * MIB);
        store.read(0, MIB..60 * MIB, true);
        let login = format!("{SIGNED}bytes=0-");
        let headers = [("range", "bytes=0-"), ("authorization", &login)];
        let mut first =
            begin("GET", &store.nodes.url(0, "web/a"), &headers, b"").unwrap().into_body().into_reader();
        first.read_exact(&mut vec![0; 2 * MIB]).unwrap();
        let _first = first_stays.then_some(first);
        let (_, cost) = store.read(0, 60 * MIB..61 * MIB, true);
        // The origin's socket may still be taking bytes of the first response.
        assert!(cost < 16 * MIB, "{cost} bytes; the first reader stays: {first_stays}");
    }
}

/// Returns the number of bytes from the origin that wait unread in the node's sockets. It depends on TCP's receive buffer autotuning.
fn unread_bytes(origin: &Origin) -> usize {
    let sockets = said(Command::new("ss").args(["-Htn", "dst", &origin.address.to_string()]), 0);
    sockets.lines().map(|line| line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap()).sum()
}

/// A client may leave at any byte, and all that the origin has sent beyond it is then wasted. Node 1 reads through node 0.
#[test]
fn the_origin_is_never_far_ahead_of_a_client_that_seeks() {
    const STEP: usize = 32 << 10;
    let signed = format!("authorization: {SIGNED}x\r\n");
    let file = random(1, 48 * MIB);
    for (node, headers) in [(0, ""), (0, &signed), (0, "x-amz-unknown: relayed\r\n"), (1, &signed)] {
        let origin = Origin::start(move |request| request.file(MD5, file));
        origin.use_small_buffers();
        let nodes = Nodes::start_each([&origin.section("web", ""), ""]);
        let url = nodes.url(node, "");
        wait("the origin", || {
            (get(&format!("{url}web/b"), &[("range", "bytes=0-0")]).status == 206).then_some(())
        });
        let mut client = TcpStream::connect(url.trim_start_matches("http://").trim_end_matches('/')).unwrap();
        setsockopt(&client, sockopt::RcvBuf, &(64 << 10)).unwrap();
        client.set_read_timeout(Some(DEADLINE)).unwrap();
        write!(client, "GET /web/a HTTP/1.1\r\nhost: a\r\nrange: bytes=5-\r\n{headers}\r\n").unwrap();
        for read in (0..4 * MIB).step_by(STEP) {
            client.read_exact(&mut [0; STEP]).unwrap();
            // This request makes the client slower than the nodes.
            nodes.received();
            let allowed = read + (node + 1) * 8 * MIB;
            let taken = origin.sent().saturating_sub(unread_bytes(&origin));
            assert!(taken < allowed, "{taken} bytes for {read} at node {node} with {headers:?}");
        }
    }
}

#[test]
fn the_disk_reads_no_whole_chunk_for_the_ends_of_a_long_range() {
    let mut store = Store::start(16 * MIB);
    store.read(0, 0..16 * MIB, false);
    store.nodes.restart(0);
    let from_disk = || store.nodes[0].status()["content"]["disk_bytes"].as_u64().unwrap() as usize;
    let borders = [MIB / 4, MIB + MIB / 2, 3 * MIB - 1000, 9 * MIB + 1000, 9 * MIB + 700_000];
    for range in borders.array_windows().map(|[start, end]| *start..*end) {
        let before = from_disk();
        store.read(0, range.clone(), false);
        let read = from_disk() - before;
        assert!((range.len()..range.len() + (32 << 10)).contains(&read), "{read} bytes for {range:?}");
    }
}
