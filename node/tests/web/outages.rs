//! Public content stays readable while its origin is down, hangs, or limits its rate.

use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicU16, Ordering::SeqCst};

use socket2::{Domain, Socket, Type};

use crate::client::{Headers, get, send, sha256};
use crate::nodes::{Nodes, STALE};
use crate::origin::{Flag, Origin, Reply, Request};
use crate::support::wait;
use crate::{MIB, random};

const MANIFEST: &[u8] = br#"{"schemaVersion":2}"#;
const KIND: &str = "application/vnd.oci.image.manifest.v1+json";

/// Starts an origin that answers with the returned status instead, once that is not 0.
fn failing(answer: impl Fn(&Request) -> Reply + Send + Sync + 'static) -> (Origin, &'static AtomicU16) {
    let failure: &AtomicU16 = Box::leak(Box::default());
    let origin = Origin::start(move |request| match failure.load(SeqCst) {
        0 => answer(request),
        status => Reply::new(status, "failure"),
    });
    (origin, failure)
}

/// Starts a registry that demands a token. Anybody gets one for the repository `public`.
fn registry(layer: &'static [u8]) -> (Origin, &'static AtomicU16) {
    let digest = sha256(MANIFEST);
    failing(move |request| match request.header("authorization") {
        _ if request.target.starts_with("/token") => Reply::new(200, r#"{"token":"anybody"}"#),
        token
            if token != "Bearer alice"
                && !(token == "Bearer anybody" && request.target.contains("/public/")) =>
        {
            let realm =
                format!("Bearer realm=\"http://{}/token\",service=\"images\"", request.header("host"));
            Reply::new(401, "").with("www-authenticate", realm)
        }
        _ if request.target.contains("/blobs/") => request.range(layer),
        _ => request
            .file("1", MANIFEST)
            .with("content-type", KIND)
            .with("docker-content-digest", format!("sha256:{digest}")),
    })
}

#[test]
fn a_public_image_outlasts_its_registry_and_a_private_one_does_not() {
    let layer = random(1, 2 * MIB);
    let (origin, failure) = registry(layer);
    let mut nodes = Nodes::start(&origin.section("web", "kind = 'registry'"));
    let [tag, manifest, blob] = [
        "manifests/1".to_owned(),
        format!("manifests/sha256:{}", sha256(MANIFEST)),
        format!("blobs/sha256:{}", sha256(layer)),
    ];
    let read = |nodes: &Nodes, method, path: String, token: &str| {
        let headers = [("accept", KIND), ("authorization", token)];
        send(
            method,
            &nodes.url(0, &format!("web/v2/{path}")),
            &headers[..1 + usize::from(!token.is_empty())],
            b"",
        )
    };
    for (repository, token) in [("public", "Bearer anybody"), ("private", "Bearer alice")].repeat(3) {
        assert_eq!(read(&nodes, "GET", format!("{repository}/{tag}"), "").status, 401);
        read(&nodes, "GET", format!("{repository}/{tag}"), token).assert(200, MANIFEST);
        read(&nodes, "GET", format!("{repository}/{blob}"), token).assert(200, layer);
    }
    let is_counted = |request: &Request| {
        request.method == "GET"
            && request.target.contains("/manifests/")
            && !request.header("authorization").is_empty()
    };
    assert_eq!(origin.requests().into_iter().filter(is_counted).count(), 2);

    let assert_outage = |nodes: &Nodes, status| {
        get(&nodes.url(0, "web/v2/"), &[]).assert(200, b"{}");
        assert_eq!(get(&nodes.url(0, "web/token?service=images"), &[]).status, 200);
        for token in ["", "Bearer another"] {
            assert!(manifest.ends_with(
                read(nodes, "HEAD", format!("public/{tag}"), token).header("docker-content-digest")
            ));
            for (path, body) in [(&tag, MANIFEST), (&manifest, MANIFEST), (&blob, layer)] {
                read(nodes, "GET", format!("public/{path}"), token).assert(200, body);
                assert_eq!(read(nodes, "GET", format!("private/{path}"), token).status, status);
            }
        }
    };
    failure.store(429, SeqCst);
    assert_outage(&nodes, 429);
    origin.leave();
    nodes.restart(0);
    assert_outage(&nodes, 502);
}

#[test]
fn indexes_redirects_and_missing_files_outlast_their_origin() {
    let (origin, failure) = failing(|request| match request.target.as_str() {
        "/simple/a/" => Reply::new(200, format!("http://{}/a.whl", request.header("host"))),
        "/long" => Reply::new(200, random(1, 2 * MIB + 1)),
        "/moved" => Reply::new(307, "").with("location", "/long"),
        _ => Reply::new(404, "no such package"),
    });
    let mut nodes = Nodes::start_each([&origin.section("web", "kind = 'packages'"), ""]);
    let assert_all = |nodes: &Nodes| {
        for node in 0..2 {
            let url = |path: &str| nodes.url(node, &format!("web/{path}"));
            get(&url("simple/a/"), &[]).assert(200, url("a.whl").as_bytes());
            get(&url("long"), &[]).assert(200, random(1, 2 * MIB + 1));
            assert_eq!(send("HEAD", &url("moved"), &[], b"").header("location"), "/web/long");
            assert_eq!(get(&url("simple/b/"), &[]).status, 404);
        }
    };
    assert_all(&nodes);
    failure.store(503, SeqCst);
    assert_all(&nodes);
    let url = nodes.url(0, "web/long");
    assert_eq!(
        get(&url, &[]).header("cache-status"),
        "smartswitch; fwd=stale; detail=stale-if-error/origin-error"
    );
    let host = url.split('/').nth(2).unwrap();
    nodes.restart(0);
    get(&nodes.url(0, "web/long"), &[("host", host)]).assert(200, random(1, 2 * MIB + 1));
}

#[test]
fn only_some_kinds_outlast_an_outage_by_default_also_at_a_node_without_their_section() {
    let kinds = [
        ("kind = 'http'", false),
        ("kind = 's3'", false),
        ("kind = 's3'\nstale_if_error = true", true),
        ("kind = 'pypi'", true),
        ("kind = 'pypi'\nstale_if_error = false", false),
    ];
    let (origin, failure) = failing(|request| request.file("1", b"file"));
    let sections =
        kinds.iter().enumerate().map(|(number, (keys, _))| origin.section(&number.to_string(), keys));
    let mut nodes = Nodes::start_each([&String::from_iter(sections), ""]);
    let served = |nodes: &Nodes, node| {
        std::array::from_fn(|number| get(&nodes.url(node, &format!("{number}/{number}")), &[]).status == 200)
    };
    assert_eq!([0, 1].map(|node| served(&nodes, node)), [[true; 5]; 2]);
    failure.store(503, SeqCst);
    let expected = kinds.map(|(_, outlasts)| outlasts);
    assert_eq!([0, 1].map(|node| served(&nodes, node)), [expected; 2]);
    nodes.stop(0);
    assert_eq!(served(&nodes, 1), expected);
}

#[test]
fn one_error_of_a_hub_brings_no_old_file_back_for_a_client_with_a_token() {
    let (changed, has_failed) = (Flag::new(), Flag::new());
    let [old, new] = [b"old", b"new"].map(|weights| sha256(weights));
    let origin = Origin::start(move |request| match (changed.is_set(), has_failed.is_set()) {
        (false, _) => request.file(old, b"old"),
        (true, false) => {
            has_failed.set();
            Reply::new(503, "")
        }
        (true, true) => request.file(new, b"new"),
    });
    let nodes = Nodes::start_each([&origin.section("hub", "kind = 'huggingface'"), ""]);
    let url = nodes.url(0, "hub/a/b/resolve/main/weights");
    get(&url, &[]).assert(200, b"old");
    changed.set();
    get(&url, &[("authorization", "Bearer hf_a")]).assert(200, b"new");
}

#[test]
fn a_hanging_origin_gets_few_requests_and_is_used_again_once_it_answers() {
    let (hangs, release) = (Flag::new(), Flag::new());
    let origin = Origin::start(move |request| {
        while hangs.is_set() && !release.is_set() {
            std::thread::park_timeout(std::time::Duration::from_millis(10));
        }
        if hangs.is_set() { request.file("2", b"new") } else { request.file("1", b"old") }
    });
    let nodes = Nodes::start_each([&origin.section("web", STALE), ""]);
    let url = nodes.url(0, "web/a");
    get(&url, &[]).assert(200, b"old");
    hangs.set();
    for _ in 0..20 {
        assert_eq!(send("HEAD", &url, &[], b"").header("etag"), "\"1\"");
        get(&url, &[]).assert(200, b"old");
    }
    assert!(origin.requests().len() < 20, "{} requests", origin.requests().len());
    release.set();
    wait("the new version", || (get(&url, &[]).body == b"new").then_some(()));
}

#[test]
fn a_grace_period_serves_only_credentials_that_were_not_refused() {
    let (origin, failure) = failing(|request| request.file("1", b"file").with("cache-control", "public"));
    let nodes = Nodes::start(
        &(origin.section("web", "grace_s = 600") + &origin.section("strict", "").replace("/'", "/strict/'")),
    );
    let status =
        |origin: &str, user| get(&nodes.url(0, &format!("{origin}/a")), &[("authorization", user)]).status;
    assert_eq!([status("web", "alice"), status("web", "bob"), status("strict", "alice")], [200; 3]);
    failure.store(401, SeqCst);
    assert_eq!(status("web", "bob"), 401);
    failure.store(503, SeqCst);
    assert_eq!(["alice", "bob", "carol"].map(|user| status("web", user)), [200, 503, 503]);
    assert_eq!(status("strict", "alice"), 503);
}

#[test]
fn max_age_spares_the_origin_requests_for_public_files_until_a_write() {
    let origin =
        Origin::start(|request| request.file("1", b"file").with("cache-control", "public, max-age=600"));
    let nodes = Nodes::start_each([&origin.section("web", "honor_max_age = true"), ""]);
    let url = nodes.url(0, "web/a");
    let reaches_origin = |headers: Headers| {
        let before = origin.requests().len();
        get(&url, headers).assert(200, b"file");
        origin.requests().len() > before
    };
    let clients: [Headers; 4] =
        [&[], &[("user-agent", "other")], &[("cookie", "a")], &[("cache-control", "no-cache")]];
    assert_eq!(clients.map(reaches_origin), [true, false, false, true]);
    assert_eq!(get(&url, &[("if-none-match", "\"1\"")]).status, 304);
    send("PUT", &url, &[], b"new");
    assert!(reaches_origin(&[]));
}

#[test]
fn an_outage_serves_nothing_that_may_be_incomplete() {
    let file = random(1, 66 * MIB);
    let (origin, failure) = failing(move |request| match request.target.as_str() {
        "/large" => request.file("1", file),
        _ => Reply::new(200, "a page that breaks off").without("content-length").with("etag", "\"1\"").cut(6),
    });
    let nodes = Nodes::start_each([&origin.section("web", "kind = 'packages'"), ""]);
    let start = format!("bytes=0-{}", 65 * MIB - 1);
    get(&nodes.url(0, "web/large"), &[("range", &start)]).assert(206, &file[..65 * MIB]);
    get(&nodes.url(0, "web/cut"), &[]).assert(200, b"a page");
    failure.store(503, SeqCst);
    assert_eq!(["web/large", "web/cut"].map(|path| get(&nodes.url(0, path), &[]).status), [503; 2]);
}

#[test]
fn a_peer_answers_a_head_during_an_outage() {
    let (origin, failure) = failing(|request| request.file("1", b"file"));
    let nodes = Nodes::start(&origin.section("web", STALE));
    get(&nodes.url(0, "web/a"), &[]).assert(200, b"file");
    failure.store(503, SeqCst);
    wait("the record of the peer", || {
        (send("HEAD", &nodes.url(1, "web/a"), &[], b"").status == 200).then_some(())
    });
}

#[test]
fn a_write_through_the_node_ends_stale_reads() {
    let (origin, failure) = failing(|request| match (request.method.as_str(), request.target.as_str()) {
        ("GET" | "HEAD", _) => request.file("1", b"old"),
        (_, "/b/refused") => Reply::new(403, ""),
        (_, "/b/form") => Reply::new(201, "").with("location", "/b/created"),
        _ => Reply::new(200, ""),
    });
    let mut nodes = Nodes::start(&origin.section("web", STALE));
    let url = |nodes: &Nodes, node, path: &str| nodes.url(node, &format!("web/b/{path}"));
    let writes = [
        ("refused", "PUT", "refused", ""),
        ("replaced", "PUT", "replaced?x-id=PutObject", "new"),
        ("deleted", "DELETE", "deleted", ""),
        ("parts", "POST", "parts?uploadId=1", "list"),
        ("created", "POST", "form", "new"),
        (
            "a%20%26%25",
            "POST",
            "?delete",
            "<Delete><Object><Key>a &amp;<![CDATA[%]]></Key></Object></Delete>",
        ),
    ];
    for (path, method, target, body) in writes {
        get(&url(&nodes, 0, path), &[]).assert(200, b"old");
        send(method, &url(&nodes, 0, target), &[], body.as_bytes());
    }
    get(&url(&nodes, 1, "at-peer"), &[]).assert(200, b"old");
    send("PUT", &url(&nodes, 0, "at-peer"), &[], b"new");
    failure.store(503, SeqCst);
    assert_eq!(get(&url(&nodes, 0, "at-peer"), &[]).status, 503);
    let statuses = |nodes: &Nodes| writes.map(|(path, ..)| get(&url(nodes, 0, path), &[]).status);
    assert_eq!(statuses(&nodes), [200, 503, 503, 503, 503, 503]);
    nodes.restart(0);
    assert_eq!(statuses(&nodes), [200, 503, 503, 503, 503, 503]);
}

#[test]
fn a_response_that_a_write_has_overtaken_is_not_served_stale() {
    let written = Flag::new();
    let (origin, failure) = failing(move |request| {
        wait("the write", || (request.method == "PUT" || written.is_set()).then_some(()));
        request.file("1", b"old")
    });
    let nodes = Nodes::start_each([&origin.section("web", STALE), ""]);
    let url = nodes.url(0, "web/a");
    std::thread::scope(|scope| {
        scope.spawn(|| get(&url, &[]).assert(200, b"old"));
        wait("the read", || origin.requests().pop());
        send("PUT", &url, &[], b"new");
        written.set();
    });
    failure.store(503, SeqCst);
    assert_eq!(get(&url, &[]).status, 503);
}

#[test]
fn a_public_layer_outlasts_an_expired_token_and_serves_other_repositories() {
    let layer = random(1, MIB);
    let (origin, failure) = registry(layer);
    let nodes = Nodes::start(&origin.section("web", "kind = 'registry'"));
    let url = |name: &str| nodes.url(0, &format!("web/v2/public/{name}/blobs/sha256:{}", sha256(layer)));
    get(&url("base"), &[("authorization", "Bearer anybody")]).assert(200, layer);
    assert_eq!(get(&url("base"), &[("authorization", "Bearer expired")]).status, 401);
    failure.store(522, SeqCst);
    ["base", "app"].iter().for_each(|name| get(&url(name), &[]).assert(200, layer));
}

#[test]
fn a_tag_is_not_served_stale_once_its_manifest_is_deleted() {
    let (origin, failure) = registry(b"layer");
    let nodes = Nodes::start_each([&origin.section("web", "kind = 'registry'"), ""]);
    let (url, alice) = (nodes.url(0, "web/v2/public/manifests"), [("authorization", "Bearer alice")]);
    get(&format!("{url}/1"), &alice).assert(200, MANIFEST);
    send("DELETE", &format!("{url}/sha256:{}", sha256(MANIFEST)), &alice, b"");
    failure.store(503, SeqCst);
    assert_eq!(get(&format!("{url}/1"), &[]).status, 503);
}

/// The hub's client stores a file under the `ETag` that its `HEAD` has got, and checks only the length.
#[test]
fn a_commit_stands_in_for_its_branch_only_while_nothing_contradicts_it() {
    let (commit, [old, new]) = ("c0".repeat(20), [b"old", b"new"].map(|weights| sha256(weights)));
    let revision = format!(r#"{{"sha":"{commit}"}}"#);
    let (origin, failure) = failing(move |request| match request.target.as_str() {
        "/api/models/a/b/revision/main" => Reply::new(200, revision.clone()),
        "/a/b/resolve/main/changed" => request.file(new, b"new"),
        "/a/b/resolve/main/gated" => Reply::new(401, ""),
        _ => request.file(old, b"old"),
    });
    let nodes = Nodes::start_each([&origin.section("hub", "kind = 'huggingface'"), ""]);
    let url = |revision: &str, file: &str| nodes.url(0, &format!("hub/a/b/resolve/{revision}/{file}"));
    let files = ["kept", "changed", "gated"];
    get(&nodes.url(0, "hub/api/models/a/b/revision/main"), &[]);
    files.iter().for_each(|file| get(&url(&commit, file), &[]).assert(200, b"old"));
    files[1..].iter().for_each(|file| _ = send("HEAD", &url("main", file), &[], b""));
    failure.store(503, SeqCst);
    for headers in [&[][..], &[("authorization", "Bearer hf_a")]] {
        assert_eq!(files.map(|file| get(&url("main", file), headers).status), [200, 503, 503]);
    }
}

#[test]
fn the_cache_control_of_a_304_holds_in_a_later_outage() {
    let changed = Flag::new();
    let origin = Origin::start(move |request| match changed.is_set() {
        false => request.file("1", b"file"),
        true => request.file("1", b"file").with("cache-control", &request.target[1..]),
    });
    let nodes = Nodes::start(&origin.section("web", STALE));
    let statuses = || {
        ["public", "no-store", "no-cache", "must-revalidate"]
            .map(|path| get(&nodes.url(0, &format!("web/{path}")), &[]).status)
    };
    assert_eq!(statuses(), [200; 4]);
    changed.set();
    assert_eq!(statuses(), [200; 4]);
    origin.leave();
    assert_eq!(statuses(), [200, 502, 502, 502]);
}

/// The kernel drops the SYNs for a listener whose queue is full.
#[test]
fn a_registry_that_drops_packets_costs_one_timeout() {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    socket.listen(0).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap();
    let _queued = TcpStream::connect(address).unwrap();
    let nodes =
        Nodes::start(&format!("[[origin]]\nname = 'web'\nkind = 'registry'\nurl = 'http://{address}/'\n"));
    let fails_early = |tag: u32| {
        let reply = get(&nodes.url(0, &format!("web/v2/app/manifests/{tag}")), &[("accept", KIND)]);
        assert_eq!(reply.status, 502);
        String::from_utf8_lossy(&reply.body).contains(&format!("connections to {address} time out"))
    };
    assert_eq!([1, 2, 3].map(fails_early), [false, true, true]);
    let status = nodes[0].status().to_string();
    assert!(status.contains("open the firewall"), "{status}");
}
