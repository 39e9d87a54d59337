//! Each request is counted by what its client has got.

use std::io::Write as _;
use std::net::TcpStream;

use crate::client::{begin, get, send};
use crate::nodes::{Nodes, listener};
use crate::origin::{Flag, Origin, Reply};
use crate::support::wait;
use crate::{MIB, random};

const RESULTS: [&str; 6] = ["complete", "client_error", "server_error", "cut", "gave_up", "left"];

/// Waits until node 0 has these counts of [`RESULTS`] for an origin. Each series must exist.
fn wait_results(nodes: &Nodes, origin: &str, expected: [u64; 6]) {
    let count = |text: &str, result| {
        let series =
            format!("smartswitch_content_responses_total{{origin=\"{origin}\",result=\"{result}\"}} ");
        text.lines().find_map(|line| line.strip_prefix(&series)).unwrap().parse::<u64>().unwrap()
    };
    wait(&format!("{expected:?} for {origin:?}"), || {
        let (_, text) = nodes[0].http("/metrics");
        (RESULTS.map(|result| count(&text, result)) == expected).then_some(())
    });
}

#[test]
fn each_ending_of_a_request_is_counted() {
    let release = Flag::new();
    let origin = Origin::start(move |request| match request.target.rsplit('/').next().unwrap() {
        "missing" => Reply::new(404, ""),
        "broken" => Reply::new(500, "sorry"),
        "cut" => Reply::new(200, "half").with("cache-control", "no-store").cut(2),
        "large" => request.file("1", random(1, 32 * MIB)),
        "hangs" => {
            wait("the end of the test", || release.is_set().then_some(()));
            Reply::new(200, "")
        }
        _ => request.file("1", b"file"),
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    wait_results(&nodes, "web", [0; 6]);
    for (method, path) in
        [("GET", "a"), ("HEAD", "a"), ("GET", "missing"), ("GET", "broken"), ("PUT", "broken")]
    {
        send(method, &nodes.url(0, &format!("web/{path}")), &[], b"");
    }
    _ = begin("GET", &nodes.url(0, "web/cut"), &[], b"").map(|mut cut| cut.body_mut().read_to_vec());
    wait_results(&nodes, "web", [2, 1, 2, 1, 0, 0]);

    let mut impatient =
        TcpStream::connect(listener(&nodes[0], "files").trim_start_matches("http://")).unwrap();
    impatient.write_all(b"GET /web/hangs HTTP/1.1\r\nhost: node\r\n\r\n").unwrap();
    wait("the request", || {
        origin.requests().iter().any(|request| request.target.ends_with("hangs")).then_some(())
    });
    drop(impatient);
    wait_results(&nodes, "web", [2, 1, 2, 1, 1, 0]);
    release.set();

    get(&nodes.url(0, "web/large"), &[]);
    drop(begin("GET", &nodes.url(0, "web/large"), &[], b""));
    wait_results(&nodes, "web", [3, 1, 2, 1, 1, 1]);
}

#[test]
fn folders_are_counted_and_unknown_names_make_no_series() {
    let nodes = Nodes::start("");
    nodes.shell.write("folder-0/file", [7; 10_000]);
    wait_results(&nodes, "folder-0", [0; 6]);
    get(&nodes.url(0, "folder-0/file"), &[("range", "bytes=0-99")]).assert(206, &[7; 100]);
    assert_eq!(get(&nodes.url(0, "unknown/file"), &[]).status, 404);
    wait_results(&nodes, "folder-0", [1, 0, 0, 0, 0, 0]);
    let (_, text) = nodes[0].http("/metrics");
    let served = "smartswitch_content_served_bytes_total{origin=\"folder-0\",from=\"origin\"} 100\n";
    assert!(text.contains(served), "{text}");
    assert!(!text.contains("origin=\"unknown\""));
}

#[test]
fn an_origin_that_keeps_failing_is_named_in_the_status_and_once_in_the_log() {
    let origin =
        Origin::start(|request| Reply::new(if request.target.ends_with("head") { 200 } else { 500 }, ""));
    let nodes = Nodes::start(&origin.section("web", ""));
    let note = "requests for origin web keep failing: the last one got 500";
    for number in 0..10 {
        assert_eq!(get(&nodes.url(0, &format!("web/{number}")), &[]).status, 500);
        send("HEAD", &nodes.url(0, "web/head"), &[], b"");
    }
    wait_results(&nodes, "web", [10, 0, 10, 0, 0, 0]);
    assert!(nodes[0].http("/api/status").1.contains(note));
    assert_eq!(nodes.log(0).matches(note).count(), 1);
}

#[test]
fn a_refusal_that_the_client_cannot_mend_is_a_failure() {
    let origin = Origin::start(|request| Reply::new(request.target[1..].parse().unwrap(), ""));
    let nodes = Nodes::start(&origin.section("web", ""));
    for status in [401, 403, 404, 407, 429] {
        assert_eq!(get(&nodes.url(0, &format!("web/{status}")), &[]).status, status);
    }
    wait_results(&nodes, "web", [0, 3, 2, 0, 0, 0]);
}

#[test]
fn a_broken_upload_is_no_failure_of_its_origin() {
    // The origin does not read a chunked body. An early response would complete the request before its body breaks.
    let release = Flag::new();
    let origin = Origin::start(move |_| {
        wait("the end of the test", || release.is_set().then_some(()));
        Reply::new(200, "")
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    let mut client = TcpStream::connect(listener(&nodes[0], "files").trim_start_matches("http://")).unwrap();
    client
        .write_all(b"PUT /web/a HTTP/1.1\r\nhost: node\r\ntransfer-encoding: chunked\r\n\r\n4\r\nhalf\r\n")
        .unwrap();
    client.write_all(b"no chunk\r\n").unwrap();
    wait_results(&nodes, "web", [0, 0, 0, 0, 0, 1]);
    release.set();
}
