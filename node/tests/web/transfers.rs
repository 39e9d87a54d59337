//! One transfer serves all readers, whatever the origin can do and whoever fails.

use std::io::Read as _;
use std::sync::Barrier;
use std::thread;
use std::time::Instant;

use crate::client::{Received, begin, get};
use crate::nodes::{Nodes, STALE};
use crate::origin::{Flag, Origin, Reply};
use crate::support::{DEADLINE, wait};
use crate::{MIB, assert_comes_once, random};

/// Runs `count` readers that begin at the same moment.
fn together(count: usize, read: impl Fn(usize) + Sync) {
    let (barrier, read) = (&Barrier::new(count), &read);
    thread::scope(|scope| {
        for reader in 0..count {
            scope.spawn(move || {
                barrier.wait();
                read(reader);
            });
        }
    });
}

#[track_caller]
fn assert_sent_at_most(origin: &Origin, length: usize) {
    assert!(origin.sent() < length + length / 100, "{} bytes were sent for {length}", origin.sent());
}

#[test]
fn many_readers_at_two_cold_nodes_cause_one_transfer() {
    let file = random(1, 8 * MIB + 1);
    let origin = Origin::start(move |request| request.file("1", file));
    let nodes = Nodes::start(&origin.section("web", ""));
    for round in 1..=5 {
        together(12, |reader| get(&nodes.url(reader % 2, &format!("web/{round}")), &[]).assert(200, file));
        assert_sent_at_most(&origin, round * file.len());
    }
}

#[test]
fn ranges_of_a_new_file_come_once() {
    let file = random(1, 16 * MIB);
    let origin = Origin::start(move |request| request.file("1", file));
    let nodes = Nodes::start(&origin.section("web", ""));
    let read = |node, first: usize, length: usize| {
        let range = format!("bytes={first}-{}", first + length - 1);
        get(&nodes.url(node, "web/a"), &[("range", &range)]).assert(206, &file[first..][..length]);
    };
    assert_comes_once(
        file.len(),
        || origin.sent(),
        |node| together(8, |part| read(node, part * 2 * MIB, 2 * MIB)),
    );
    read(1, MIB - 5, 10);
}

#[test]
fn a_large_file_costs_one_request_of_an_origin_without_head_or_ranges() {
    let file = random(1, 64 * MIB);
    let origin = Origin::start(move |request| match request.header("if-none-match") {
        _ if request.method == "HEAD" => Reply::new(403, "").without("content-length"),
        "" => Reply::new(200, file).with("etag", "\"1\""),
        _ => request.file("1", file),
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    let read = |node| {
        get(&nodes.url(node, "web/a"), &[]).assert(200, file);
        assert_eq!(origin.requests().len(), node + 1);
    };
    assert_comes_once(file.len(), || origin.sent(), read);
}

#[test]
fn an_origin_that_ignores_conditions_sends_a_file_once() {
    let file = random(1, 8 * MIB);
    let origin = Origin::start(move |request| request.range(file).with("etag", "\"1\""));
    let nodes = Nodes::start(&origin.section("web", ""));
    assert_comes_once(
        file.len(),
        || origin.sent(),
        |node| get(&nodes.url(node, "web/a"), &[]).assert(200, file),
    );
}

#[test]
fn the_node_asks_for_the_rest_of_a_cut_reply() {
    let file = random(1, 16 * MIB);
    let origin = Origin::start(move |request| request.file("1", file).cut(3 * MIB + 1000));
    let nodes = Nodes::start(&origin.section("web", ""));
    assert_comes_once(
        file.len(),
        || origin.sent(),
        |node| get(&nodes.url(node, "web/a"), &[]).assert(200, file),
    );
}

#[test]
fn the_rest_of_a_cut_reply_never_comes_from_a_new_version() {
    let (old, new, replaced) = (random(1, 4 * MIB), random(2, 4 * MIB), Flag::new());
    let origin = Origin::start(move |request| {
        if replaced.is_set() {
            return request.range(new).with("etag", "\"new\"");
        }
        replaced.set();
        request.file("old", old).cut(2 * MIB)
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    let cut = get(&nodes.url(0, "web/a"), &[]);
    assert!(!cut.is_whole && old.starts_with(&cut.body));
    (0..2).for_each(|node| get(&nodes.url(node, "web/a"), &[]).assert(200, new));
}

#[test]
fn a_new_version_is_there_at_once_and_comes_once() {
    let (old, new, replaced) = (random(1, 4 * MIB), random(2, 4 * MIB), Flag::new());
    let origin =
        Origin::start(
            move |request| {
                if replaced.is_set() { request.file("new", new) } else { request.file("old", old) }
            },
        );
    let nodes = Nodes::start(&origin.section("web", ""));
    assert_comes_once(
        old.len(),
        || origin.sent(),
        |node| get(&nodes.url(node, "web/a"), &[]).assert(200, old),
    );
    replaced.set();
    assert_comes_once(
        new.len(),
        || origin.sent(),
        |node| get(&nodes.url(1 - node, "web/a"), &[]).assert(200, new),
    );
    get(&nodes.url(0, "web/a"), &[("range", "bytes=9-"), ("if-range", "\"old\"")]).assert(200, new);
}

#[test]
fn a_transfer_streams_and_goes_on_without_its_first_reader() {
    let (file, release) = (random(1, 8 * MIB), Flag::new());
    let origin = Origin::start(move |request| request.file("1", file).hold(MIB / 2, release));
    let nodes = Nodes::start(&origin.section("web", ""));
    let [first, second] = [0, 1].map(|node| begin("GET", &nodes.url(node, "web/a"), &[], b"").unwrap());
    first.into_body().into_reader().read_exact(&mut [0; 1000]).unwrap();
    release.set();
    Received::read(second).assert(200, file);
    assert_sent_at_most(&origin, file.len());
}

/// Several files are read, so that some of them come through the node that dies.
#[test]
fn readers_get_their_files_when_the_other_node_dies() {
    let (file, release) = (random(1, 4 * MIB), Flag::new());
    let origin = Origin::start(move |request| request.file("1", file).hold(2 * MIB, release));
    let mut nodes = Nodes::start(&origin.section("web", ""));
    let open =
        |name| [1, 0].map(|node| begin("GET", &nodes.url(node, &format!("web/{name}")), &[], b"").unwrap());
    let running: Vec<_> = (0..6).map(open).collect();
    nodes.kill(1);
    release.set();
    running.into_iter().for_each(|[_, reply]| Received::read(reply).assert(200, file));
    (0..12).for_each(|name| get(&nodes.url(0, &format!("web/{name}")), &[]).assert(200, file));
}

#[test]
fn a_node_and_its_gateway_do_not_wait_for_each_other() {
    let (is_refused, release) = (Flag::new(), Flag::new());
    let origin = Origin::start(move |request| match request.header("range") {
        "" => Reply::new(403, "not cached"),
        _ if !is_refused.is_set() => {
            is_refused.set();
            Reply::new(421, "")
        }
        _ => {
            wait("the release of the range", || release.is_set().then_some(()));
            request.file("1", b"file")
        }
    });
    let nodes = Nodes::start_each([&origin.section("web", ""), ""]);
    wait("the origin at node 1", || (get(&nodes.url(1, "web/b"), &[]).status == 403).then_some(()));
    let [at_gateway, at_node] = [0, 1].map(|node| nodes.url(node, "web/a"));
    let sent = nodes[1].metric("smartswitch_content_sent_bytes_total");
    thread::scope(|scope| {
        // After the 421, the route of node 1 leads to the origin. Its requests still pass the gateway, unknown to the arbiter.
        scope.spawn(|| get(&at_node, &[("range", "bytes=0-1")]).assert(206, b"fi"));
        wait("the second request for the range", || (origin.requests().len() == 3).then_some(()));
        // So the gateway becomes a child of node 1, and its request comes back while it holds the cache lock.
        wait("a response from node 1 to its gateway", || {
            let began = Instant::now();
            get(&at_gateway, &[]).assert(403, b"not cached");
            assert!(began.elapsed() < DEADLINE, "the request has waited until the cache lock timed out");
            (nodes[1].metric("smartswitch_content_sent_bytes_total") > sent).then_some(())
        });
        release.set();
    });
}

#[test]
fn an_open_file_is_served_after_a_restart_while_the_origin_is_away() {
    let file = random(1, 3 * MIB);
    let origin = Origin::start(move |request| request.file("1", file));
    let mut nodes = Nodes::start(&origin.section("web", STALE));
    get(&nodes.url(0, "web/private"), &[("authorization", "Bearer good")]).assert(200, file);
    get(&nodes.url(0, "web/open"), &[]).assert(200, file);
    origin.leave();
    (0..2).for_each(|node| get(&nodes.url(node, "web/open"), &[]).assert(200, file));
    nodes.kill(1);
    nodes.restart(0);
    get(&nodes.url(0, "web/open"), &[]).assert(200, file);
    assert_eq!(get(&nodes.url(0, "web/private"), &[]).status, 502);
}

#[test]
fn a_node_without_the_origin_serves_an_open_file_after_a_restart_without_the_directory() {
    let file = random(1, 3 * MIB);
    let origin = Origin::start(move |request| request.file("1", file));
    let mut nodes = Nodes::start_each([&origin.section("web", STALE), ""]);
    get(&nodes.url(1, "web/private"), &[("authorization", "Bearer good")]).assert(200, file);
    get(&nodes.url(1, "web/open"), &[]).assert(200, file);
    nodes.kill(0);
    nodes.restart(1);
    let read = || Some(get(&nodes.url(1, "web/open"), &[])).filter(|reply| reply.status != 502);
    wait("the end of the search for other nodes", read).assert(200, file);
    assert_eq!(get(&nodes.url(1, "web/private"), &[]).status, 502);
}

#[test]
fn a_download_that_a_write_in_place_has_cut_is_not_resumed_with_the_new_version() {
    let (nodes, old, new) = (Nodes::start(""), vec![1; 48 * MIB], vec![2; 48 * MIB]);
    for node in 0..2 {
        let path = format!("folder-0/{node}");
        let url = nodes.url(node, &path);
        nodes.shell.write(&path, &old);
        let running = begin("GET", &url, &[], b"").unwrap();
        nodes.shell.write(&path, &new);
        let cut = Received::read(running);
        assert!(!cut.is_whole && old.starts_with(&cut.body));
        nodes.shell.write("part", &cut.body);
        nodes.shell.assert_fails(&format!("wget -nv --no-proxy -c -O part {url}"), "409");
        let rest = format!("bytes={}-", cut.body.len());
        get(&url, &[("range", &rest), ("if-range", cut.header("etag"))]).assert(200, &new);
    }
}

#[test]
fn a_reader_with_credentials_leaves_a_small_file_open_for_an_outage() {
    let file = random(1, 100);
    let origin = Origin::start(move |request| request.file("1", file));
    let mut nodes = Nodes::start_each([&origin.section("web", STALE), ""]);
    let url = nodes.url(1, "web/open");
    get(&url, &[]).assert(200, file);
    get(&url, &[("cookie", "user=alice")]).assert(200, file);
    nodes.kill(0);
    get(&url, &[]).assert(200, file);
}

#[test]
fn the_end_of_a_changed_file_is_served_if_no_download_was_cut() {
    let (nodes, new) = (Nodes::start(""), vec![2; 3 * MIB]);
    let url = nodes.url(1, "folder-0/file");
    nodes.shell.write("folder-0/file", vec![1; 3 * MIB]);
    get(&url, &[("range", "bytes=0-0")]).assert(206, &[1]);
    nodes.shell.write("folder-0/file", &new);
    get(&url, &[("range", &format!("bytes={}-", 2 * MIB))]).assert(206, &new[2 * MIB..]);
}
