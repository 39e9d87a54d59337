//! Bodies that a digest names: they are checked, and shared between origins that trust each other.

use std::thread;

use crate::client::{Received, begin, get, sha256};
use crate::nodes::Nodes;
use crate::origin::{Flag, Origin, Reply};
use crate::support::wait;
use crate::{MIB, assert_comes_once, random};

const REGISTRY: &str = "kind = 'registry'";

/// The path of a layer at a node's shared address.
fn blob(origin: &str, repository: &str, layer: &[u8]) -> String {
    format!("{origin}/v2/{repository}/blobs/sha256:{}", sha256(layer))
}

#[test]
fn a_layer_of_two_repositories_comes_once_from_the_store_of_the_registry() {
    let layer = random(1, 8 * MIB);
    let store = Origin::start(move |request| request.file("of-the-store", layer));
    let address = store.address;
    let origin =
        Origin::start(move |_| Reply::new(307, "").with("location", format!("http://{address}/data")));
    let nodes = Nodes::start(&origin.section("web", &format!("{REGISTRY}\nfollow = ['{address}']")));
    let paths = ["a", "b"].map(|repository| blob("web", repository, layer));
    let login = [("authorization", "Bearer good"), ("cookie", "login=good")];
    let read = |node| get(&nodes.url(node, &paths[node]), &login).assert(200, layer);
    assert_comes_once(layer.len(), || origin.sent() + store.sent(), read);
    assert!(
        store.requests().iter().all(|request| login.iter().all(|(name, _)| request.header(name).is_empty()))
    );
}

#[test]
fn origins_of_a_group_share_a_body() {
    let (layer, digest) = (random(1, 8 * MIB), sha256(random(1, 8 * MIB)));
    let first = Origin::start(move |request| request.range(layer).with("x-checksum-sha256", digest));
    let second = Origin::start(move |request| request.range(layer));
    let by_header = first.section("a", "group = 'ours'\ndigest_headers = ['x-checksum-sha256']");
    let by_path = second.section("b", "group = 'ours'\ndigest_paths = ['*/by-hash/{sha256}']");
    let nodes = Nodes::start(&(by_header + &by_path));
    let paths = ["a/layer".to_owned(), format!("b/pool/by-hash/{digest}")];
    let read = |node| get(&nodes.url(node, &paths[node]), &[]).assert(200, layer);
    assert_comes_once(layer.len(), || first.sent() + second.sent(), read);
}

#[test]
fn a_known_digest_is_no_permission() {
    let (layer, zeros) = (random(1, 2 * MIB), vec![0; 2 * MIB]);
    let private = Origin::start(move |request| match request.target.split('/').nth(2).unwrap_or_default() {
        _ if request.header("authorization") == "Bearer good" => request.range(layer),
        "page" => Reply::new(200, "who are you?"),
        "page-with-ranges" => request.file("login", b"who are you?"),
        "page-of-equal-length" => request.range(&vec![b' '; layer.len()]).with("content-type", "text/html"),
        "redirect" => Reply::new(302, "").with("location", "/login"),
        _ => Reply::new(404, ""),
    });
    // This origin claims every digest.
    let liar = Origin::start(move |request| request.file(request.target.rsplit('/').next().unwrap(), &zeros));
    let nodes = Nodes::start(&(private.section("web", REGISTRY) + &liar.section("liar", REGISTRY)));
    let paths = [
        ("web", "page"),
        ("web", "page-with-ranges"),
        ("web", "page-of-equal-length"),
        ("web", "redirect"),
        ("web", "other"),
        ("liar", "page"),
    ];
    let paths = paths.map(|(origin, repository)| blob(origin, repository, layer));
    get(&nodes.url(0, &paths[0]), &[("authorization", "Bearer good")]).assert(200, layer);
    let assert_closed = || {
        for url in paths.iter().flat_map(|path| [1, 0].map(|node| nodes.url(node, path))) {
            let reply = begin("GET", &url, &[], b"").map(Received::read);
            assert!(!reply.is_ok_and(|reply| reply.body.starts_with(&layer[..8])), "{url}");
        }
    };
    assert_closed();
    private.leave();
    assert_closed();
}

#[test]
fn a_body_with_a_wrong_digest_is_cut_and_not_kept() {
    for length in [100_000, 3 * MIB] {
        let (right, wrong, mended) = (random(1, length), random(2, length), Flag::new());
        let origin =
            Origin::start(move |request| request.file("1", if mended.is_set() { right } else { wrong }));
        let nodes = Nodes::start(&origin.section("web", REGISTRY));
        let urls = [0, 1, 0].map(|node| nodes.url(node, &blob("web", "app", right)));
        for url in &urls {
            let reply = begin("GET", url, &[], b"").map(Received::read);
            assert!(
                !reply.is_ok_and(|reply| reply.status == 200 && reply.is_whole),
                "{length} bytes at {url}"
            );
        }
        mended.set();
        urls.iter().for_each(|url| get(url, &[]).assert(200, right));
    }
}

/// Starts a registry whose repository `bad` has wrong bytes for `layer`. Their transfer pauses until `release` is set.
fn damaged_registry(layer: &'static [u8], release: Flag) -> (Origin, Nodes) {
    let wrong = random(2, layer.len());
    let origin = Origin::start(move |request| {
        if request.target.contains("/bad/") {
            request.range(wrong).hold(3 * MIB, release)
        } else {
            request.range(layer)
        }
    });
    let nodes = Nodes::start(&origin.section("web", REGISTRY));
    (origin, nodes)
}

#[test]
fn unchecked_ranges_reach_no_reader_of_another_repository() {
    let (layer, release) = (random(1, 4 * MIB), Flag::new());
    release.set();
    let (_origin, nodes) = damaged_registry(layer, release);
    let range = [("range", "bytes=0-2097151")];
    _ = begin("GET", &nodes.url(0, &blob("web", "bad", layer)), &range, b"").map(Received::read);
    for url in [1, 0].map(|node| nodes.url(node, &blob("web", "good", layer))) {
        get(&url, &range).assert(206, &layer[..2 * MIB]);
        get(&url, &[]).assert(200, layer);
    }
}

#[test]
fn an_unchecked_transfer_reaches_no_reader_of_another_repository() {
    let (layer, release) = (random(1, 4 * MIB), Flag::new());
    let (origin, nodes) = damaged_registry(layer, release);
    let running = begin("GET", &nodes.url(0, &blob("web", "bad", layer)), &[], b"").unwrap();
    thread::scope(|scope| {
        scope.spawn(|| Received::read(running));
        scope.spawn(|| get(&nodes.url(0, &blob("web", "good", layer)), &[]).assert(200, layer));
        wait("the second reader", || {
            origin.requests().into_iter().find(|request| request.target.contains("/good/"))
        });
        release.set();
    });
}

#[test]
fn a_client_with_the_cached_etag_keeps_it_although_a_replica_has_another_one() {
    let origin = Origin::start(|request| match request.header("if-none-match") {
        "" => request.file("first", b"file"),
        _ => request.file("second", b"file"),
    });
    let nodes = Nodes::start(&origin.section("web", "digest_paths = ['/{sha256}']"));
    let url = nodes.url(0, &format!("web/{}", sha256(b"file")));
    get(&url, &[]).assert(200, b"file");
    get(&url, &[("if-none-match", "\"first\"")]).assert(304, b"");
    let resumed = get(&url, &[("range", "bytes=2-"), ("if-range", "\"first\"")]);
    resumed.assert(206, b"le");
    assert_eq!(resumed.header("etag"), "\"first\"");
}

#[test]
fn a_conditional_request_sees_that_the_same_bytes_were_uploaded_again() {
    const NEW_TIME: &str = "Tue, 02 Jan 2024 00:00:00 GMT";
    let is_uploaded_again = Flag::new();
    let origin = Origin::start(move |request| {
        if is_uploaded_again.is_set() {
            request.file("new", b"file").with("last-modified", NEW_TIME)
        } else {
            request.file("old", b"file").with("last-modified", "Mon, 01 Jan 2024 00:00:00 GMT")
        }
    });
    let nodes = Nodes::start(&origin.section("web", "digest_paths = ['*/{sha256}']"));
    let revalidating = nodes.url(0, &format!("web/a/{}", sha256(b"file")));
    let resuming = nodes.url(0, &format!("web/b/{}", sha256(b"file")));
    get(&revalidating, &[]).assert(200, b"file");
    get(&resuming, &[]).assert(200, b"file");

    is_uploaded_again.set();
    let revalidated = get(&revalidating, &[("if-none-match", "\"old\"")]);
    let resumed = get(&resuming, &[("range", "bytes=2-"), ("if-range", "\"old\"")]);
    for received in [revalidated, resumed] {
        received.assert(200, b"file");
        assert_eq!(received.header("etag"), "\"new\"");
        assert_eq!(received.header("last-modified"), NEW_TIME);
    }
}
