//! Tests that `smartswitch reload` applies the configuration keys of `[[origin]]`, both when they are added and when they are removed.

use std::cell::Cell;

use serde_json::json;

use crate::client::{Headers, Received, get, sha256};
use crate::nodes::Nodes;
use crate::origin::{Origin, Reply, Request};
use crate::support::wait;
use crate::{MIB, random};

const ALICE: Headers = &[("authorization", "Bearer alice")];

/// An HTTP server and two nodes. The first node has the server as its origin named `web`.
struct Setup {
    origin: Origin,
    nodes: Nodes,
    names_used: Cell<u32>,
}

impl Setup {
    fn start(answer: impl Fn(&Request) -> Reply + Send + Sync + 'static) -> Self {
        let origin = Origin::start(answer);
        let nodes = Nodes::start_each([&origin.section("web", ""), ""]);
        Self { origin, nodes, names_used: Cell::new(0) }
    }

    fn reload(&self, text: &str) {
        self.nodes.configure(0, text);
        let report = self.nodes[0].run("reload", 0);
        assert!(!report.contains("restart"), "{report}");
    }

    /// Asserts that `has_effect` is true exactly while the origin has `key` beside the keys in `base`.
    fn assert_applies(&self, base: &str, key: &str, has_effect: impl Fn() -> bool) {
        let without = self.origin.section("web", base);
        self.reload(&without);
        assert!(!has_effect(), "before `{key}`");
        self.reload(&format!("{without}{key}\n"));
        wait(key, || has_effect().then_some(()));
        self.reload(&without);
        assert!(!has_effect(), "after `{key}`");
    }

    fn get(&self, path: &str, headers: Headers) -> Received {
        get(&self.nodes.url(0, &format!("web/{path}")), headers)
    }

    fn text(&self, path: &str, headers: Headers) -> String {
        String::from_utf8(self.get(path, headers).body).unwrap()
    }

    fn is_cached(&self, path: &str, headers: Headers) -> bool {
        matches!(self.get(path, headers).header("x-cache"), "memory" | "disk")
    }

    fn new_name(&self) -> String {
        format!("name{}", self.names_used.replace(self.names_used.get() + 1))
    }
}

#[test]
fn keys_that_spare_revalidations() {
    let setup =
        Setup::start(|request| request.file("1", b"file").with("cache-control", "public, max-age=900"));
    for (key, user) in [("honor_max_age = true", &[][..]), ("remember_s = 60", ALICE)] {
        setup.assert_applies("", key, || {
            let before = setup.origin.requests().len();
            setup.get("a", user).assert(200, b"file");
            setup.origin.requests().len() == before
        });
    }
}

#[test]
fn keys_for_an_outage() {
    let setup = Setup::start(|request| match request.header("user-agent") {
        "outage" => Reply::new(503, ""),
        _ => request.file("1", b"file"),
    });
    setup.assert_applies("", "stale_if_error = true", || {
        setup.get("public", &[]).assert(200, b"file");
        setup.get("public", &[("user-agent", "outage")]).status == 200
    });
    setup.assert_applies("", "grace_s = 600", || {
        setup.get("a", ALICE).assert(200, b"file");
        setup.get("a", &[ALICE[0], ("user-agent", "outage")]).status == 200
    });
}

#[test]
fn keys_that_share_bodies() {
    let file = random(1, MIB);
    let digest = sha256(file);
    let setup = Setup::start(move |request| request.file("1", file).with("x-sum", digest));
    setup.assert_applies("", "shared = true", || setup.is_cached("a", &[("cookie", &setup.new_name())]));
    setup.assert_applies("", "harmless_headers = ['x-amz-ours']", || {
        setup.is_cached("a", &[("x-amz-ours", "1")])
    });
    for key in
        ["digest_headers = ['x-sum']", "digest_paths = ['*/blobs/sha256:{sha256}']", "kind = 'registry'"]
    {
        setup.assert_applies("", key, || {
            setup.is_cached(&format!("v2/{}/blobs/sha256:{digest}", setup.new_name()), &[])
        });
    }
}

#[test]
fn keys_that_change_requests() {
    let other = Origin::start(|_| Reply::new(200, "the other server"));
    let address = other.address;
    let setup = Setup::start(move |request| match request.target.as_str() {
        "/moved" => Reply::new(307, "").with("location", format!("http://{address}/a")),
        _ => Reply::new(200, request.lines.concat()),
    });
    setup.assert_applies("", "credentials = 'none'", || !setup.text("a", ALICE).contains("alice"));
    setup.assert_applies("", "host = 'client'", || {
        !setup.text("a", &[]).contains(&setup.origin.address.to_string())
    });
    for key in [format!("follow = ['{address}']"), format!("proxy = 'http://{address}'")] {
        setup.assert_applies("", &key, || setup.text("moved", &[]) == "the other server");
    }
}

#[test]
fn keys_that_change_pages() {
    let linked = Origin::start(|request| Reply::new(200, request.header("authorization")));
    let address = linked.address;
    let setup = Setup::start(move |request| {
        let own = format!("http://{}/a", request.header("host"));
        let page = json!({"own": own, "linked": format!("http://{address}/a"), "shortcut": 1});
        request
            .file("1", page.to_string().as_bytes())
            .with("content-type", "application/json")
            .with("x-shortcut", 1)
    });
    let rewrite = "rewrite = ['*/list']";
    let links = format!("links = ['http://{address}']");
    let lacks = |text: &str| !setup.text("a/list", &[]).contains(text);
    setup.assert_applies("", rewrite, || lacks(&format!("http://{}", setup.origin.address)));
    setup.assert_applies(rewrite, &links, || lacks(&format!("http://{address}")));
    setup.assert_applies(rewrite, "drop_keys = ['shortcut']", || lacks("\"shortcut\""));
    setup.assert_applies("", "drop_headers = ['x-shortcut']", || {
        setup.get("a/list", &[]).header("x-shortcut").is_empty()
    });
    setup.assert_applies(&format!("{rewrite}\n{links}"), "link_credentials = true", || {
        let page: serde_json::Value = serde_json::from_str(&setup.text("a/list", &[])).unwrap();
        get(page["linked"].as_str().unwrap(), ALICE).body == b"Bearer alice"
    });
}

#[test]
fn the_log_of_requests() {
    let setup = Setup::start(|request| request.file("1", b"file"));
    setup.get("before-reload", &[]);
    setup.reload(&format!("log_requests = true\n{}", setup.origin.section("web", "")));
    setup.get("after-reload", &[]);
    let log = wait("the line", || Some(setup.nodes.log(0)).filter(|log| log.contains("web/after-reload")));
    assert!(!log.contains("before-reload"), "{log}");
}
