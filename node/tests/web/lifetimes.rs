//! With `honor_max_age` and `remember_s`, the origin's decision lasts for a while.

use crate::client::{Headers, get, send, sha256};
use crate::nodes::Nodes;
use crate::origin::{Flag, Origin, Reply};
use crate::support::wait;

const ALICE: Headers = &[("authorization", "Bearer alice")];

/// Returns the status of a request, and whether the origin has seen its credentials.
fn read(origin: &Origin, url: &str, headers: Headers) -> (u16, bool) {
    let (before, login) = (
        origin.requests().len(),
        headers.iter().find(|(name, _)| *name == "authorization").map_or("", |(_, value)| value),
    );
    let status = get(url, headers).status;
    (status, origin.requests()[before..].iter().any(|request| request.header("authorization") == login))
}

#[test]
fn a_public_file_is_a_hit_at_a_peer_and_after_a_restart_until_it_is_written() {
    let origin = Origin::start(|request| {
        request
            .file("1", b"file")
            .with("cache-control", "public, max-age=9000")
            .with("age", 700)
            .with("set-cookie", "a=b")
    });
    let mut nodes = Nodes::start(&origin.section("web", "honor_max_age = true"));
    // `public` in the response to a login proves nothing.
    for user in [ALICE, ALICE, &[]] {
        assert_eq!(read(&origin, &nodes.url(0, "web/a"), user), (200, true));
    }
    send("POST", &nodes.url(0, "web/audit"), &[], b"{}");
    let assert_hit = |url: String| {
        for user in [ALICE, &[]] {
            assert_eq!(read(&origin, &url, user), (200, false), "{url} {user:?}");
        }
        let reply = get(&url, &[]);
        assert!(
            (700..900).contains(&reply.header("age").parse().unwrap())
                && reply.header("set-cookie").is_empty()
        );
    };
    (0..2).for_each(|node| assert_hit(nodes.url(node, "web/a")));
    nodes.restart(1);
    assert_hit(nodes.url(1, "web/a"));
    send("PUT", &nodes.url(1, "web/a"), &[], b"new");
    assert_eq!(read(&origin, &nodes.url(1, "web/a"), &[]), (200, true));
    assert_hit(nodes.url(1, "web/a"));
}

#[test]
fn a_declared_file_is_a_hit_beyond_its_ttl_at_a_peer_and_after_a_restart_until_it_is_purged() {
    // The TTL is over when the response arrives.
    let origin = Origin::start(|request| {
        request.file("1", b"file").with("cache-control", "max-age=60").with("age", 60)
    });
    let keys = "honor_max_age = true\nimmutable_paths = ['/sets/*']";
    let mut nodes = Nodes::start(&origin.section("web", keys));
    for path in ["web/sets/a", "web/live/a"] {
        assert_eq!(read(&origin, &nodes.url(0, path), &[]), (200, true));
    }
    let before = origin.requests().len();
    for node in [0, 1] {
        get(&nodes.url(node, "web/sets/a"), &[]).assert(200, b"file");
    }
    nodes.restart(1);
    get(&nodes.url(1, "web/sets/a"), &[]).assert(200, b"file");
    assert_eq!(read(&origin, &nodes.url(0, "web/live/a"), &[]), (200, true));
    assert_eq!(origin.requests().len(), before + 1, "not even a background revalidation is sent");
    assert_eq!(read(&origin, &nodes.url(0, "web/sets/a"), ALICE), (200, true));
    nodes.shell.run(&nodes.command(0, "forget web/sets/"));
    assert_eq!(read(&origin, &nodes.url(1, "web/sets/a"), &[]), (200, true));
}

#[test]
fn a_release_needs_no_max_age_but_the_setting() {
    let origin = Origin::start(|request| request.file("1", b"file"));
    let nodes = Nodes::start_each(
        ["honor_max_age = true", ""]
            .map(|key| &*origin.section("web", &format!("kind = 'packages'\n{key}")).leak()),
    );
    for (path, node, is_revalidated) in
        [("a-1.0.jar", 0, false), ("a-1.0-SNAPSHOT.jar", 0, true), ("a-1.0.jar", 1, true)]
    {
        let reads = [(); 2].map(|()| {
            read(&origin, &nodes.url(node, &format!("web/{path}")), &[("cache-control", "no-cache")])
        });
        assert_eq!(reads, [(200, true), (200, is_revalidated)], "{path} at node {node}");
    }
}

#[test]
fn a_release_is_a_hit_during_its_one_revalidation_and_not_after_a_refusal() {
    let [withdrawn, verdict] = [(); 2].map(|()| Flag::new());
    let origin = Origin::start(move |request| {
        if withdrawn.is_set() {
            wait("the verdict", || verdict.is_set().then_some(()));
            return Reply::new(404, "");
        }
        request.file("1", b"file").with("cache-control", "public, max-age=1")
    });
    let mut nodes = Nodes::start(&origin.section("web", "kind = 'packages'\nhonor_max_age = true"));
    get(&nodes.url(0, "web/a-1.0.whl"), &[]);
    nodes.restart(0);
    withdrawn.set();
    let url = nodes.url(0, "web/a-1.0.whl");
    let assert_hit = || assert_eq!(get(&url, ALICE).header("cache-status"), "smartswitch; hit");
    let revalidation = wait("a revalidation", || {
        assert_hit();
        origin.requests().get(1).cloned()
    });
    (0..5).for_each(|_| assert_hit());
    assert_eq!((origin.requests().len(), revalidation.header("authorization")), (2, ""));
    verdict.set();
    wait("the refusal", || (get(&url, &[]).status == 404).then_some(()));
}

#[test]
fn each_kind_of_immutable_url_is_renewed_and_withdrawn_in_the_background() {
    let commit = format!("web/team/model/resolve/{}/config.json", "0".repeat(40));
    for (kind, path, user, refusal) in [
        ("packages", "web/a-1.0.whl", &[][..], 400),
        ("packages", "web/a.io/b/@v/v1.0.0.mod", &[], 410),
        ("registry", &blob("app", b"a"), ALICE, 404),
        ("registry", &blob("app", b"a"), ALICE, 400),
        ("huggingface", &commit, &[], 401),
    ] {
        let withdrawn = Flag::new();
        let origin = Origin::start(move |request| {
            if withdrawn.is_set() {
                return Reply::new(refusal, "");
            }
            let has_validator = !request.target.ends_with(".mod");
            let reply = if has_validator { request.file("1", b"a") } else { Reply::new(200, "a") };
            reply.with("cache-control", "max-age=1")
        });
        let nodes = Nodes::start(&origin.section("web", &format!("kind = '{kind}'\nhonor_max_age = true")));
        let url = nodes.url(0, path);
        let is_hit = || get(&url, user).header("cache-status") == "smartswitch; hit";
        wait("a hit", || is_hit().then_some(()));
        let before = origin.requests().len();
        wait("two revalidations", || {
            assert!(is_hit(), "{path}");
            (origin.requests().len() >= before + 2).then_some(())
        });
        withdrawn.set();
        wait("the refusal", || (get(&url, user).status == refusal).then_some(()));
    }
}

#[test]
fn a_peer_does_not_undo_a_withdrawal() {
    let withdrawn = Flag::new();
    let digest = sha256(b"weights");
    let origin = Origin::start(move |request| {
        if withdrawn.is_set() {
            Reply::new(302, "").with("location", "https://login.example/")
        } else {
            request.file(digest, b"weights")
        }
    });
    let keys = "kind = 'huggingface'\nhonor_max_age = true";
    let nodes = Nodes::start_each([
        &origin.section("web", keys),
        &origin.section("web", &format!("{keys}\nimmutable_s = 0")),
    ]);
    let path = format!("web/team/model/resolve/{}/weights", "0".repeat(40));
    for node in [0, 1] {
        get(&nodes.url(node, &path), &[]).assert(200, b"weights");
    }
    withdrawn.set();
    assert_eq!(get(&nodes.url(1, &path), &[]).status, 302);
}

/// Starts a registry whose repository `app` has blobs with one letter each. All but `bob` may read it. After `closed`, they need a token.
fn registry(closed: Flag) -> Origin {
    let (manifest, blobs) = (sha256(b"{}"), [b"a", b"b", b"c"].map(|blob| (sha256(blob), blob)));
    Origin::start(move |request| match request.header("authorization") {
        "" if closed.is_set() => Reply::new(403, ""),
        "Bearer bob" if request.target.contains("/app/") => Reply::new(403, ""),
        _ if request.target.contains("/manifests/") => {
            request.file("1", b"{}").with("docker-content-digest", format!("sha256:{manifest}"))
        }
        _ if request.target.contains("/app/") => {
            request.file("1", blobs.iter().find(|(digest, _)| request.target.ends_with(digest)).unwrap().1)
        }
        _ => Reply::new(404, ""),
    })
}

fn blob(repository: &str, content: &[u8]) -> String {
    format!("web/v2/{repository}/blobs/sha256:{}", sha256(content))
}

#[test]
fn a_permission_covers_the_blobs_of_one_repository_for_one_token() {
    let closed = Flag::new();
    closed.set();
    let origin = registry(closed);
    let nodes = Nodes::start(&origin.section("web", "kind = 'registry'\nremember_s = 60"));
    let pull = |token: &str, path: &str| {
        read(&origin, &nodes.url(0, path), &[("authorization", &format!("Bearer {token}"))])
    };
    let (tag, layer) = ("web/v2/app/manifests/1", &*blob("app", b"a"));
    pull("first", layer);
    assert_eq!([tag, tag, layer].map(|path| pull("alice", path)), [(200, true), (200, true), (200, false)]);
    let of_bob = ["web/v2/other/manifests/1", &blob("other", b"a"), layer];
    assert_eq!(of_bob.map(|path| pull("bob", path).0), [200, 404, 403]);
    // This token has the claim `"exp":1`.
    assert_eq!([tag, layer, layer].map(|path| pull("a.eyJleHAiOjF9.b", path)), [(200, true); 3]);
}

#[test]
fn two_checks_make_a_pull_public_but_not_a_later_pull_of_a_closed_repository() {
    let closed = Flag::new();
    let origin = registry(closed);
    let nodes = Nodes::start(&origin.section("web", "kind = 'registry'\nhonor_max_age = true"));
    let [a, b, c] = [b"a", b"b", b"c"].map(|content| nodes.url(0, &blob("app", content)));
    get(&nodes.url(0, "web/v2/app/manifests/1"), ALICE);
    for url in [&a, &b] {
        wait("a hit", || (read(&origin, url, ALICE) == (200, false)).then_some(()));
    }
    assert_eq!(
        origin.requests().iter().filter(|request| request.header("authorization").is_empty()).count(),
        2
    );
    assert_eq!(
        read(&origin, &nodes.url(1, &blob("app", b"b")), &[("authorization", "Bearer carol")]),
        (200, false)
    );
    closed.set();
    get(&c, &[("authorization", "Bearer carol")]).assert(200, b"c");
    assert_eq!(get(&c, &[]).status, 403);
}

#[test]
fn a_page_of_npm_comes_from_a_peer_with_its_lifetime() {
    let origin =
        Origin::start(|_| Reply::new(200, "{}").with("etag", "W/\"1\"").with("cache-control", "max-age=300"));
    let nodes = Nodes::start(&origin.section("registry.npmjs.org", "kind = 'npm'\nhonor_max_age = true"));
    for node in [0, 1, 1] {
        get(&nodes.url(node, "registry.npmjs.org/a"), &[("user-agent", "npm/10.8.2 node/v22.0.0")])
            .assert(200, b"{}");
    }
    assert_eq!(origin.requests().len(), 1);
}

#[test]
fn a_permit_repeats_the_headers_of_its_client_and_fits_its_range() {
    let origin = Origin::start(|_| {
        Reply::new(200, "whole file").with("etag", "\"1\"").with("access-control-allow-origin", "*")
    });
    let nodes = Nodes::start(&origin.section("web", "remember_s = 60"));
    let read = || get(&nodes.url(0, "web/a"), &[ALICE[0], ("range", "bytes=6-9")]);
    read().assert(200, b"whole file");
    read().assert(206, b"file");
    let hit = read();
    hit.assert(206, b"file");
    assert_eq!(
        [hit.header("cache-status"), hit.header("access-control-allow-origin")],
        ["smartswitch; hit", "*"]
    );
}

#[test]
fn no_store_is_ignored_only_for_anonymous_requests_of_releases() {
    let origin = Origin::start(|request| {
        let control = if request.target.contains("private") {
            "no-store, private"
        } else {
            "max-age=0, no-cache, no-store"
        };
        request.file("1", b"file").with("cache-control", control)
    });
    let keys = "kind = 'packages'\nhonor_max_age = true";
    let strict = origin.section("strict", keys).replace("/'", "/strict/'");
    let nodes = Nodes::start(&(origin.section("web", &format!("{keys}\nignore_no_store = true")) + &strict));
    for (path, user, expected) in [
        ("web/a-1.0.whl", &[][..], "hit"),
        ("web/a-1.0.whl", ALICE, "no-store"),
        ("web/private-1.0.whl", &[], "no-store"),
        ("web/nightly/a-1.0.whl", &[], "no-store"),
        ("web/simple/a/", &[], "no-store"),
        ("strict/a-1.0.whl", &[], "no-store"),
    ] {
        let [_, second] = [(); 2].map(|()| get(&nodes.url(0, path), user));
        assert!(second.header("cache-status").ends_with(expected), "{path}: {:?}", second.headers);
    }
}

#[test]
fn ranges_of_one_reader_share_a_revalidation_but_a_head_permits_nothing() {
    let origin = Origin::start(|request| {
        let is_refused = request.header("authorization") == "Bearer bob" && request.method == "GET";
        if is_refused { Reply::new(403, "") } else { request.file("1", b"0123456789abcdef") }
    });
    let nodes = Nodes::start(&origin.section("web", "remember_s = 60\nshared = true"));
    let url = &nodes.url(0, "web/a");
    get(url, &[("authorization", "Bearer carol")]);
    std::thread::scope(|threads| {
        for byte in 0..16 {
            threads.spawn(move || {
                get(url, &[ALICE[0], ("range", &format!("bytes={byte}-{byte}")), ("if-match", "\"1\"")])
                    .assert(206, format!("{byte:x}").as_bytes());
            });
        }
    });
    assert_eq!(send("HEAD", url, ALICE, b"").header("content-length"), "16");
    assert_eq!(origin.requests().len(), 2);
    let of_bob =
        ["HEAD", "GET"].map(|method| send(method, url, &[("authorization", "Bearer bob")], b"").status);
    assert_eq!(of_bob, [200, 403]);
}

#[test]
fn a_head_is_answered_by_a_peer() {
    let origin = Origin::start(|request| request.file("1", b"file").with("cache-control", "max-age=600"));
    let nodes = Nodes::start(&origin.section("web", "honor_max_age = true"));
    get(&nodes.url(0, "web/a"), &[]);
    // The directory learns of a copy a little later.
    wait("a HEAD without the origin", || {
        let before = origin.requests().len();
        assert_eq!(send("HEAD", &nodes.url(1, "web/a"), &[], b"").header("content-length"), "4");
        (origin.requests().len() == before).then_some(())
    });
}
