//! Peers send bodies by name, and the reader's node revalidates.

use crate::client::{Headers, Received, begin, get};
use crate::nodes::Nodes;
use crate::origin::{Flag, Origin, Reply};
use crate::support::wait;
use crate::{MD5, MIB, random};

const ALICE: Headers = &[("authorization", "alice")];
const BOB: Headers = &[("authorization", "bob")];

#[test]
fn a_private_body_leaves_a_node_without_its_revalidation_only_with_trust_peers() {
    let file = random(1, 2 * MIB);
    for (key, first, revalidator) in [("", &[][..], 1), ("", ALICE, 0), ("trust_peers = true", ALICE, 1)] {
        let origin = Origin::start(move |request| {
            if request.header("authorization") == "eve" {
                Reply::new(403, "no")
            } else {
                request.file(MD5, file)
            }
        });
        let nodes = Nodes::start(&origin.section("web", key));
        for path in ["web/a", "web/b"] {
            get(&nodes.url(0, path), first).assert(200, file);
        }
        let received =
            || [0, 1].map(|node| nodes[node].metric("smartswitch_content_received_bytes_total") as usize);
        let before = received();
        get(&nodes.url(1, "web/a"), BOB).assert(200, file);
        let costs = [0, 1].map(|node| received()[node] - before[node]);
        assert!(
            (1..200).contains(&costs[revalidator]) && costs[1 - revalidator] == 0,
            "{key} {first:?}: {costs:?}"
        );
        for _ in 0..2 {
            get(&nodes.url(1, "web/b"), &[("authorization", "eve")]).assert(403, b"no");
        }
    }
}

#[test]
fn the_old_version_of_a_peer_arrives_during_the_revalidation_and_reaches_no_client() {
    let (old, new, replaced, release) = (random(1, 2 * MIB), random(2, 2 * MIB), Flag::new(), Flag::new());
    let origin = Origin::start(move |request| {
        if !replaced.is_set() {
            return request.file("old", old);
        }
        wait("the release of the verdict", || release.is_set().then_some(()));
        request.file("new", new)
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    get(&nodes.url(0, "web/a"), &[]).assert(200, old);
    replaced.set();
    let url = nodes.url(1, "web/a");
    let reader = std::thread::spawn(move || get(&url, &[]));
    wait("the peer's bytes", || {
        (nodes[1].metric("smartswitch_content_bytes_total{from=\"nodes\"}") > 0.0).then_some(())
    });
    release.set();
    reader.join().unwrap().assert(200, new);
}

/// The reader's node has the start of the file, and requests the rest only when the client arrives there.
#[test]
fn a_started_download_outlasts_its_token_and_its_version() {
    let (old, new) = (random(1, 32 * MIB), random(2, 100));
    for is_replaced in [false, true] {
        let ended = Flag::new();
        let origin = Origin::start(move |request| match (ended.is_set(), is_replaced) {
            (false, _) => request.file("old", old),
            (true, true) => request.file("new", new),
            (true, false) => Reply::new(403, "expired"),
        });
        let nodes = Nodes::start(&origin.section("web", ""));
        get(&nodes.url(0, "web/a"), ALICE).assert(200, old);
        get(&nodes.url(1, "web/a"), &[ALICE[0], ("range", "bytes=0-24999999")])
            .assert(206, &old[..25_000_000]);
        let running = begin("GET", &nodes.url(1, "web/a"), ALICE, b"").unwrap();
        ended.set();
        assert!(get(&nodes.url(0, "web/a"), ALICE).body.len() <= new.len());
        Received::read(running).assert(200, old);
        assert!(get(&nodes.url(1, "web/a"), ALICE).body.len() <= new.len());
    }
}

#[test]
fn another_user_fetches_a_personal_file_past_the_tree() {
    let origin = Origin::start(|request| {
        let user = request.header("authorization");
        request.file(&format!("{:032}", user.len()), user.as_bytes())
    });
    let nodes = Nodes::start(&origin.section("web", "trust_peers = true"));
    get(&nodes.url(0, "web/a"), ALICE).assert(200, b"alice");
    let reply = get(&nodes.url(1, "web/a"), BOB);
    reply.assert(200, b"bob");
    assert_eq!((reply.header("x-cache"), origin.requests().len()), ("origin", 3));
}

#[test]
fn nodes_fetch_their_own_large_ranges_and_share_them_later() {
    let file = random(1, 16 * MIB);
    let origin = Origin::start(move |request| request.file("1", file));
    let nodes = Nodes::start(&origin.section("web", ""));
    let read = |node, first: usize, length: usize| {
        let range = format!("bytes={first}-{}", first + length - 1);
        get(&nodes.url(node, "web/a"), &[("range", &range)]).assert(206, &file[first..][..length]);
    };
    // Readers of Parquet begin with the footer.
    (0..2).for_each(|node| read(node, file.len() - 100, 100));
    (0..4).for_each(|quarter| read(quarter % 2, quarter * 4 * MIB, 4 * MIB));
    let received = [0, 1].map(|node| nodes[node].metric("smartswitch_content_received_bytes_total"));
    assert_eq!(received.map(|bytes| (bytes / MIB as f64).round()), [8.0; 2]);
    read(0, 5 * MIB + 1, 2 * MIB);
    (0..2).for_each(|node| get(&nodes.url(node, "web/a"), &[]).assert(200, file));
    assert!(origin.sent() < 17 * MIB, "{}", origin.sent());
}

#[test]
fn two_versions_that_are_read_at_once_come_once_each() {
    let (old, new, replaced, release) = (random(1, 8 * MIB), random(2, 4 * MIB), Flag::new(), Flag::new());
    let origin = Origin::start(move |request| match replaced.is_set() {
        false => request.file("old", old).hold(MIB, release),
        true => request.file("new", new),
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    let running = [0, 1].map(|node| begin("GET", &nodes.url(node, "web/a"), &[], b"").unwrap());
    replaced.set();
    for node in [1, 0] {
        get(&nodes.url(node, "web/a"), &[]).assert(200, new);
    }
    release.set();
    running.into_iter().for_each(|reply| Received::read(reply).assert(200, old));
    assert!(origin.sent() < 13 * MIB, "{}", origin.sent());
}

#[test]
fn a_signed_range_ends_whole_although_a_peer_has_only_its_start() {
    let file = random(1, 16 * MIB);
    let origin = Origin::start(move |request| request.file(MD5, file));
    let nodes = Nodes::start(&origin.section("web", ""));
    for (node, length) in [(0, MIB), (1, 8 * MIB)] {
        let signature =
            "AWS4-HMAC-SHA256 Credential=a/20260101/r/s3/aws4_request, SignedHeaders=host;range, Signature=0";
        let range = format!("bytes=0-{}", length - 1);
        get(&nodes.url(node, "web/a"), &[("authorization", signature), ("range", &range)])
            .assert(206, &file[..length]);
    }
}
