//! A download that would finish directly finishes through the node.

use std::collections::HashSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::client::{Received, Shell, begin, get};
use crate::nodes::{Nodes, listener};
use crate::origin::{Flag, Origin, Reply, Request};
use crate::support::{DEADLINE, Node, wait, wait_true};
use crate::{MD5, MIB, pooled, random};

const ALICE: (&str, &str) = ("authorization", "Bearer alice");
const OTHER_MD5: &str = "00112233445566778899aabbccddeeff";

/// Serves `/0`, `/1` and so on with `reply`. A path gets 401, as for an expired token, if its number is less than the returned counter.
fn origin_with_expiring_tokens(
    reply: impl Fn(&Request) -> Reply + Send + Sync + 'static,
) -> (Origin, &'static AtomicUsize) {
    let expired: &AtomicUsize = Box::leak(Box::default());
    let origin = Origin::start(move |request| match request.target[1..].parse::<usize>().unwrap() {
        number if number < expired.load(SeqCst) => Reply::new(401, ""),
        _ => reply(request),
    });
    (origin, expired)
}

#[test]
fn readers_in_both_racks_leave_a_connection_that_stalls() {
    let file = random(1, 4 * MIB);
    let end_of_test = Flag::new();
    let origin = Origin::start(move |request| match request.header("range") {
        "" => request.file("1", file).hold(MIB + 5, end_of_test),
        _ => request.file("1", file),
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    let running = [0, 1].map(|node| begin("GET", &nodes.url(node, "web/a"), &[], b"").unwrap());
    for response in running {
        Received::read(response).assert(200, file);
    }
    // A request after a broken connection would begin five bytes later.
    let hedge = format!("bytes={MIB}-{}", file.len() - 1);
    assert!(origin.requests().iter().any(|request| request.header("range") == hedge));
    end_of_test.set();
}

#[test]
fn another_rack_does_not_wait_for_a_first_request_that_hangs() {
    let requests = AtomicUsize::new(0);
    let origin = Origin::start(move |request| {
        requests.fetch_add(1, SeqCst);
        wait("a second request", || (requests.load(SeqCst) > 1).then_some(()));
        request.file("1", b"file")
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    let url = nodes.url(0, "web/a");
    let first = std::thread::spawn(move || get(&url, &[]));
    wait("the first request", || origin.requests().pop());
    let began = Instant::now();
    get(&nodes.url(1, "web/a"), &[]).assert(200, b"file");
    assert!(began.elapsed() < DEADLINE, "the request has waited as long as one deep in a tree may");
    first.join().unwrap().assert(200, b"file");
}

#[test]
fn a_peer_with_the_rest_of_a_file_repeats_a_revalidation_that_hangs() {
    let file = random(1, 4 * MIB);
    // The range is signed, so that the request for the gap cannot be node 0's revalidation.
    let bob = ("authorization", "AWS4-HMAC-SHA256 Credential=bob/eu, SignedHeaders=host;range, Signature=1");
    let requests: &AtomicUsize = Box::leak(Box::default());
    let end_of_test = Flag::new();
    let origin = Origin::start(move |request| {
        // Node 0 asks the origin first whether Bob may read the file, and node 1 asks second. That request hangs.
        if request.header("authorization") == bob.1 && requests.fetch_add(1, SeqCst) == 1 {
            wait_true("the end of the test", || end_of_test.is_set());
        }
        request.file(MD5, file)
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    get(&nodes.url(1, "web/a"), &[ALICE]).assert(200, file);
    let url = nodes.url(0, "web/a");
    get(&url, &[ALICE, ("range", "bytes=0-99")]).assert(206, &file[..100]);
    let reader = std::thread::spawn(move || get(&url, &[bob, ("range", "bytes=0-")]));
    wait_true("the peer's revalidation", || requests.load(SeqCst) > 1);
    // Freeze node 0, so that it cannot give up on node 1 and fetch the file from the origin itself.
    nodes[0].signal(Signal::SIGSTOP);
    wait_true("a hedged revalidation", || requests.load(SeqCst) > 2);
    nodes[0].signal(Signal::SIGCONT);
    reader.join().unwrap().assert(206, file);
    end_of_test.set();
}

#[test]
fn a_request_that_hangs_is_repeated_if_the_origin_has_answered_it_at_another_node() {
    let file = random(1, 2 * MIB);
    let bob = ("authorization", "Bearer bob");
    // A revalidation shows that the cached file is outdated, and then the request for the new version hangs.
    // Without pooled disks, node 1 revalidates and node 0 sends the hanging request.
    // With pooled disks, the file's owner sends the hanging request. A hash chooses the owner, so the test reads through each node.
    for (is_pooled, reader) in [(false, 0), (true, 0), (true, 1)] {
        let requests: &AtomicUsize = Box::leak(Box::default());
        let end_of_test = Flag::new();
        let origin = Origin::start(move |request| {
            if request.header("authorization") != bob.1 {
                return request.file(MD5, file);
            }
            match requests.fetch_add(1, SeqCst) {
                0 => return Reply::new(304, "").with("etag", format!("\"{OTHER_MD5}\"")),
                1 => wait_true("the end of the test", || end_of_test.is_set()),
                _ => {}
            }
            request.file(OTHER_MD5, file)
        });
        let mut nodes =
            if is_pooled { pooled::start(&origin, "") } else { Nodes::start(&origin.section("web", "")) };
        let first_reader = if is_pooled { reader } else { 1 };
        get(&nodes.url(first_reader, "web/a"), &[ALICE]).assert(200, file);
        if !is_pooled {
            // Restart node 1, so that it only serves its cached file, and node 0 must fetch a new version from the origin itself.
            nodes.restart(1);
            wait_true("node 1", || get(&nodes.url(0, "folder-1/"), &[]).status == 200);
            wait_true("the copy", || nodes.shell.run(&nodes.command(0, "where web/a")).ends_with("100 %"));
        }
        let began = Instant::now();
        get(&nodes.url(reader, "web/a"), &[bob]).assert(200, file);
        assert!(began.elapsed() < DEADLINE, "the reader has waited until it gave up on its peer");
        assert!(requests.load(SeqCst) > 2);
        end_of_test.set();
    }
}

#[test]
fn a_reader_leaves_a_hanging_request_whose_token_has_expired() {
    let file = random(1, 2 * MIB);
    let is_hanging = Flag::new();
    let end_of_test = Flag::new();
    let origin = Origin::start(move |request| {
        if request.header("authorization") != ALICE.1 || request.header("range").starts_with("bytes=0-") {
            return request.file(MD5, file);
        }
        if !is_hanging.is_set() {
            is_hanging.set();
            wait_true("the end of the test", || end_of_test.is_set());
        }
        Reply::new(401, "")
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    let url = nodes.url(0, "web/a");
    get(&url, &[ALICE, ("range", "bytes=0-99999")]).assert(206, &file[..100_000]);
    let mut alice = TcpStream::connect(listener(&nodes[0], "files").trim_start_matches("http://")).unwrap();
    alice.write_all(b"GET /web/a HTTP/1.1\r\nHost: node\r\nAuthorization: Bearer alice\r\n\r\n").unwrap();
    wait_true("the request for the gap", || is_hanging.is_set());
    get(&url, &[("authorization", "Bearer bob")]).assert(200, file);
    end_of_test.set();
}

#[test]
fn a_reader_at_a_peer_does_not_wait_for_the_stalled_body_of_another_user() {
    let of_alice = random(1, 3 * MIB);
    let of_bob = random(2, 3 * MIB);
    let has_begun = Flag::new();
    let end_of_test = Flag::new();
    let origin = Origin::start(move |request| {
        if request.header("authorization") != ALICE.1 {
            return request.file(OTHER_MD5, of_bob);
        }
        if has_begun.is_set() {
            return Reply::new(401, "");
        }
        request.file(MD5, of_alice).hold(MIB, end_of_test)
    });
    let nodes = Nodes::start(&origin.section("web", "trust_peers = true"));
    let alice = begin("GET", &nodes.url(0, "web/a"), &[ALICE], b"").unwrap();
    has_begun.set();
    let range = format!("bytes={}-{}", 2 * MIB, 3 * MIB - 1);
    let bob = [("authorization", "Bearer bob"), ("range", &range)];
    let received = get(&nodes.url(1, "web/a"), &bob);
    received.assert(206, &of_bob[2 * MIB..]);
    assert!(received.header("x-cache").starts_with("node"), "node 1 has waited until it gave up on its peer");
    end_of_test.set();
    Received::read(alice).assert(200, of_alice);
}

#[test]
fn a_wait_for_the_bandwidth_limit_is_no_stall() {
    let file = random(1, MIB);
    let origin = Origin::start(move |request| request.file("1", file));
    origin.use_small_buffers();
    let nodes = Nodes::start(&origin.section("web", "bandwidth = '1MiB'"));
    let open = |name| begin("GET", &nodes.url(0, &format!("web/{name}")), &[], b"").unwrap();
    // Each download takes eight seconds for its only chunk.
    let running: Vec<_> = (0..8).map(open).collect();
    for response in running.into_iter().rev() {
        Received::read(response).assert(200, file);
    }
    assert_eq!(origin.requests().len(), 8);
}

#[test]
fn cached_ranges_at_either_node_do_not_cut_a_download_whose_token_expires() {
    let file = random(1, 40 * MIB);
    let (origin, expired) = origin_with_expiring_tokens(move |request| request.file("1", file));
    let nodes = Nodes::start(&origin.section("web", ""));
    for (number, (node, mebibytes)) in
        [(0, 20..21), (0, 20..30), (0, 0..30), (1, 0..30)].into_iter().enumerate()
    {
        let path = format!("web/{number}");
        let range = format!("bytes={}-{}", mebibytes.start * MIB, mebibytes.end * MIB - 1);
        let before = origin.sent();
        assert_eq!(get(&nodes.url(node, &path), &[ALICE, ("range", &range)]).status, 206);
        let running = begin("GET", &nodes.url(0, &path), &[ALICE], b"").unwrap();
        expired.fetch_add(1, SeqCst);
        Received::read(running).assert(200, file);
        assert!(origin.sent() - before < file.len() + 2 * MIB, "{range} at node {node}");
    }
}

#[test]
fn a_slow_reader_whose_token_expires_finishes_behind_a_fast_one_on_a_node_without_a_disk() {
    let file = random(1, 30 * MIB);
    let (origin, expired) = origin_with_expiring_tokens(move |request| request.file("1", file));
    let shell = Shell::new();
    let sections = "[admin]\nlisten = '127.0.0.1:0'\n[content]\nlisten = '127.0.0.1:0'\nmemory = '64MiB'\n";
    shell.write("node.toml", format!("{sections}{}", origin.section("web", "")));
    let node = Node::start_file(&shell.home.join("node.toml"));
    let url = |number: usize| format!("{}/web/{number}", listener(&node, "files"));
    let slow = begin("GET", &url(0), &[ALICE], b"").unwrap();
    get(&url(0), &[ALICE]).assert(200, file);
    expired.fetch_add(1, SeqCst);
    // These files are read once, and turn the memory over.
    for number in 1..4 {
        get(&url(number), &[]).assert(200, file);
    }
    Received::read(slow).assert(200, file);
}

#[test]
fn a_resumed_download_from_pooled_disks_outlasts_its_token() {
    let file = random(1, 40 * MIB);
    let (origin, expired) = origin_with_expiring_tokens(move |request| request.file("1", file));
    let nodes = pooled::start(&origin, "");
    // A hash of the path decides which node stores each slice, so several paths cover both nodes.
    for number in 0..4 {
        let url = nodes.url(0, &format!("web/{number}"));
        let running = begin("GET", &url, &[ALICE, ("range", "bytes=5-")], b"").unwrap();
        expired.fetch_add(1, SeqCst);
        Received::read(running).assert(206, &file[5..]);
    }
}

#[test]
fn a_pooled_download_from_an_origin_without_ranges_outlasts_its_token() {
    let file = random(1, 40 * MIB);
    let (origin, expired) = origin_with_expiring_tokens(move |_| Reply::new(200, file).with("etag", "\"1\""));
    let nodes = pooled::start(&origin, "");
    for number in 0..4 {
        let running = begin("GET", &nodes.url(0, &format!("web/{number}")), &[ALICE], b"").unwrap();
        expired.fetch_add(1, SeqCst);
        Received::read(running).assert(200, file);
    }
}

#[test]
fn the_request_for_the_rest_outlasts_errors_and_other_replicas() {
    let file = random(1, 2 * MIB);
    let requests = AtomicUsize::new(0);
    let origin = Origin::start(move |request| match requests.fetch_add(1, SeqCst) {
        0 => request.file("1", file).cut(MIB),
        1 => Reply::new(500, ""),
        2 => Reply::new(502, ""),
        3 => Reply::new(429, "").with("retry-after", 1),
        4..8 => request.file("of another replica", file),
        8..12 => request.file("1", file).cut(0),
        _ => request.file("1", file),
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    get(&nodes.url(0, "web/a"), &[]).assert(200, file);
}

#[test]
fn an_error_reaches_the_client_only_if_it_answers_the_first_request() {
    let requests = AtomicUsize::new(0);
    let origin = Origin::start(move |request| match requests.fetch_add(1, SeqCst) {
        0 | 3 => Reply::new(500, "error"),
        1 => request.file("old", b"old"),
        _ => request.file("new", b"new"),
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    for (status, body) in [(500, "error"), (200, "old"), (200, "new")] {
        get(&nodes.url(0, "web/a"), &[]).assert(status, body.as_bytes());
    }
}

#[test]
fn a_file_that_is_replaced_right_after_its_revalidation_arrives_whole() {
    let old = random(1, 2 * MIB);
    let new = random(2, 3 * MIB);
    let origin = Origin::start(move |request| match request.header("range") {
        "bytes=0-9" | "bytes=0-0" => request.file("old", old),
        _ => request.file("new", new),
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    get(&nodes.url(0, "web/a"), &[("range", "bytes=0-9")]).assert(206, &old[..10]);
    get(&nodes.url(0, "web/a"), &[]).assert(200, new);
}

#[test]
fn a_new_etag_for_the_same_digest_reaches_the_client() {
    let is_uploaded_again = Flag::new();
    let origin = Origin::start(move |request| {
        let tag = if is_uploaded_again.is_set() { "new" } else { "old" };
        request
            .file(tag, b"file")
            .with("repr-digest", "sha-256=:O5w1jzbwoxtq0+FPMJx88ZiskkboMW+c5UPVsZrAK4A=:")
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    for tag in ["\"old\"", "\"new\"", "\"new\""] {
        let received = get(&nodes.url(0, "web/a"), &[]);
        received.assert(200, b"file");
        assert_eq!(received.header("etag"), tag);
        is_uploaded_again.set();
    }
}

#[test]
fn a_partly_cached_file_is_no_hit_by_a_permit_or_by_the_lifetime_of_a_peer() {
    let old = random(1, 2 * MIB);
    let new = random(2, 3 * MIB);
    for (key, node) in [("remember_s = 60", 0), ("honor_max_age = true", 1)] {
        let replaced = Flag::new();
        let origin = Origin::start(move |request| match replaced.is_set() {
            true => request.file("new", new),
            false => request.file("old", old).with("cache-control", "max-age=600").hold(MIB, replaced),
        });
        let nodes = Nodes::start(&origin.section("web", key));
        let open_range = [("range", "bytes=0-")];
        let first = begin("GET", &nodes.url(0, "web/a"), &open_range, b"").unwrap();
        first.into_body().into_reader().read_exact(&mut vec![0; MIB]).unwrap();
        wait("the end of the transfer", || {
            (nodes[0].metric("smartswitch_buffers_bytes") == 0.0).then_some(())
        });
        replaced.set();
        get(&nodes.url(node, "web/a"), &open_range).assert(206, new);
    }
}

/// The other node owns about half of the files.
#[test]
fn uncacheable_downloads_outlive_the_other_node() {
    let file = random(1, MIB);
    let release = Flag::new();
    let targets = Mutex::new(Vec::new());
    let origin = Origin::start(move |request| {
        let mut targets = targets.lock().unwrap();
        let earlier = targets.iter().filter(|target| **target == request.target).count();
        targets.push(request.target.clone());
        match earlier {
            // The first repetition of a request meets a transient error.
            1 => Reply::new(503, ""),
            _ => request.file("1", file).with("cache-control", "no-store").hold(MIB / 2, release),
        }
    });
    let mut nodes = pooled::start(&origin, "");
    let open = |name| begin("GET", &nodes.url(0, &format!("web/{name}")), &[], b"").unwrap();
    let running: Vec<_> = (0..16).map(open).collect();
    nodes.kill(1);
    release.set();
    for response in running {
        Received::read(response).assert(200, file);
    }
}

#[test]
fn a_node_that_was_frozen_still_waits_for_its_own_request_for_an_uncacheable_body() {
    /// The duration of the freeze. It exceeds the node's `DIRECT_TIMEOUT` of 4 s for the repeated request.
    const FREEZE: Duration = Duration::from_secs(5);

    let file = random(1, MIB);
    let is_repeated = Flag::new();
    let release = Flag::new();
    let targets = Mutex::new(HashSet::new());
    let origin = Origin::start(move |request| {
        let is_first = targets.lock().unwrap().insert(request.target.clone());
        if !is_first {
            is_repeated.set();
            wait_true("the end of the freeze", || release.is_set());
        }
        request.file("1", file).with("cache-control", "no-store").hold(MIB / 2, release)
    });
    let mut nodes = pooled::start(&origin, "");
    // Find a file that node 1 owns. Node 0 gets its response from node 1, and then repeats the request at the origin.
    let reader_of_repeated = |name| {
        let url = nodes.url(0, &format!("web/{name}"));
        let reader = std::thread::spawn(move || begin("GET", &url, &[], b"").unwrap());
        wait_true("a response or a repeated request", || reader.is_finished() || is_repeated.is_set());
        is_repeated.is_set().then_some(reader)
    };
    let reader = (0..64).find_map(reader_of_repeated).unwrap();

    nodes[0].signal(Signal::SIGSTOP);
    nodes.kill(1);
    std::thread::sleep(FREEZE);
    nodes[0].signal(Signal::SIGCONT);
    // Wait until node 0 serves again, so that its expired timers fire before the origin responds.
    nodes[0].metric("smartswitch_buffers_bytes");
    release.set();
    Received::read(reader.join().unwrap()).assert(200, file);
}

#[test]
fn an_uncacheable_url_that_works_only_once_arrives_through_its_owner() {
    let file = random(1, MIB);
    let used = Mutex::new(HashSet::new());
    let origin = Origin::start(move |request| match used.lock().unwrap().insert(request.target.clone()) {
        true => Reply::new(200, file),
        false => Reply::new(410, ""),
    });
    let nodes = pooled::start(&origin, "");
    for name in 0..16 {
        get(&nodes.url(0, &format!("web/{name}")), &[]).assert(200, file);
    }
}
