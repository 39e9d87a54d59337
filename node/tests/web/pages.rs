//! Pages are cached as the origin sent them, and their links lead to the node that serves them.

use crate::client::get;
use crate::nodes::Nodes;
use crate::origin::{Origin, Reply};
use crate::support::wait;

/// Starts an index whose pages have a link with the host, and one without it. A second rewriting would change the latter again.
fn index() -> Origin {
    Origin::start(|request| {
        let page = format!("http://{}/a.whl href=\"/b.whl\"", request.header("host"));
        request.file("1", page.as_bytes()).with("cache-control", "max-age=600")
    })
}

#[track_caller]
fn assert_page(nodes: &Nodes, node: usize) {
    let expected = format!("{} href=\"/web/b.whl\"", nodes.url(node, "web/a.whl"));
    get(&nodes.url(node, "web/simple/a/"), &[]).assert(200, expected.as_bytes());
}

#[test]
fn a_page_comes_from_a_peer_in_an_outage() {
    let origin = index();
    let mut nodes = Nodes::start(&origin.section("web", "kind = 'packages'"));
    assert_page(&nodes, 0);
    origin.leave();
    assert_page(&nodes, 1);
    nodes.stop(0);
    assert_page(&nodes, 1);
}

#[test]
fn one_request_to_the_origin_serves_all_addresses_and_nodes() {
    for has_section in [true, false] {
        let origin = index();
        let section = origin.section("web", "kind = 'packages'\nhonor_max_age = true");
        let nodes = Nodes::start_each([&section, if has_section { &section } else { "" }]);
        for node in [0, 1, 1, 0] {
            assert_page(&nodes, node);
        }
        get(&nodes.url(0, "web/simple/a/"), &[("host", "cache.example"), ("range", "bytes=0-3")])
            .assert(200, b"http://cache.example/web/a.whl href=\"/web/b.whl\"");
        assert_eq!(origin.requests().len(), 1);
    }
}

#[test]
fn another_variant_of_a_page_without_a_validator_comes_from_a_peer_in_an_outage() {
    let origin = Origin::start(|request| Reply::new(200, request.header("accept")).with("vary", "accept"));
    let nodes = Nodes::start(&origin.section("web", "kind = 'packages'"));
    let read = |node, kind| get(&nodes.url(node, "web/simple/a/"), &[("accept", kind)]);
    for (node, kind) in [(0, "text/html"), (1, "text/html"), (0, "application/json")] {
        read(node, kind).assert(200, kind.as_bytes());
    }
    origin.leave();
    // The directory learns of a copy a little later.
    wait("the page of the peer", || (read(1, "application/json").body == b"application/json").then_some(()));
}
