//! A rate limit delays a prefetch, and fails no file.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use crate::client::get;
use crate::nodes::{Nodes, STALE};
use crate::origin::{Flag, Origin, Reply};
use crate::support::{assert_has, wait};
use crate::{MD5, MIB, random};

const WAITS: &str = "for the end of a rate limit";

fn refusal() -> Reply {
    Reply::new(429, "slow down")
}

/// Starts a prefetch in the background, and returns once it waits.
fn start_waiting(nodes: &Nodes, command: &str) {
    nodes.shell.run(&format!("touch said; ({command} && echo done || echo failed) > said 2>&1 &"));
    wait("the pause", || nodes.shell.run("cat said").contains(WAITS).then_some(()));
}

/// Returns the output of that prefetch, which must succeed.
fn output(nodes: &Nodes) -> String {
    let has_ended = |said: &String| said.ends_with("done") || said.ends_with("failed");
    let said = wait("the end of the prefetch", || Some(nodes.shell.run("cat said")).filter(has_ended));
    assert!(said.ends_with("done"), "{said}");
    said
}

#[test]
fn a_prefetch_waits_while_clients_go_on() {
    let refusals: [fn() -> Reply; 4] = [
        refusal,
        || refusal().with("ratelimit", "\"resolvers\";r=0;t=1"),
        || refusal().with("retry-after", 365 * 24 * 3600),
        || Reply::new(503, "").with("retry-after", 1),
    ];
    let has_ended = refusals.map(|_| Flag::new());
    let origin = Origin::start(move |request| match request.target[1..2].parse::<usize>() {
        Ok(kind) if !has_ended[kind].is_set() => refusals[kind](),
        _ => request.file("1", b"file"),
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    nodes.shell.write("list", (0..60).map(|number| format!("{number}\n")).collect::<String>());
    for (kind, has_ended) in has_ended.into_iter().enumerate() {
        nodes.shell.run("rm -f said");
        start_waiting(&nodes, &nodes.command(0, &format!("get web/{kind} --files-from list --nodes all")));
        get(&nodes.url(0, &format!("web/other-{kind}")), &[]).assert(200, b"file");
        has_ended.set();
        assert_eq!(output(&nodes).matches("has it, 240 B in 60 files").count(), 2);
    }
}

#[test]
fn a_pin_waits_for_the_current_version_of_a_cached_file() {
    let is_limited = Flag::new();
    let has_ended = Flag::new();
    let origin = Origin::start(move |request| match (is_limited.is_set(), has_ended.is_set()) {
        (false, _) => request.file("1", b"old"),
        (true, false) => refusal(),
        (true, true) => request.file("2", b"newer"),
    });
    let nodes = Nodes::start(&origin.section("web", STALE));
    get(&nodes.url(0, "web/a"), &[]).assert(200, b"old");
    is_limited.set();
    start_waiting(&nodes, &nodes.command(0, "get web/a --nodes 1 --pin 1h"));
    get(&nodes.url(0, "web/a"), &[]).assert(200, b"old");
    has_ended.set();
    assert_has(&output(&nodes), &["has it, 5 B, pinned"]);
}

#[test]
fn a_prefetch_waits_for_the_rest_of_a_large_file() {
    let file = random(1, 3 * MIB);
    let requests = AtomicUsize::new(0);
    let has_ended = Flag::new();
    let origin = Origin::start(move |request| match requests.fetch_add(1, SeqCst) {
        0 => request.file("1", file).cut(2 * MIB),
        _ if has_ended.is_set() => request.file("1", file),
        // The node itself does not wait so long.
        _ => Reply::new(503, "").with("retry-after", 7200),
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    start_waiting(&nodes, &nodes.command(0, "get web/a --nodes 1"));
    has_ended.set();
    assert_has(&output(&nodes), &["has it, 3.00 MiB"]);
}

#[test]
fn each_request_for_a_bucket_outlasts_a_limit_and_public_objects_stay_public() {
    let seen = std::sync::Mutex::new(std::collections::HashSet::new());
    let origin = Origin::start(move |request| {
        if seen.lock().unwrap().insert((request.method.clone(), request.target.clone())) {
            return refusal();
        }
        if request.target.contains("list-type") {
            let object = "<Contents><Key>set/a</Key><Size>4</Size></Contents>";
            let page =
                format!("<ListBucketResult>{object}<IsTruncated>false</IsTruncated></ListBucketResult>");
            return Reply::new(200, page);
        }
        if request.target.ends_with("set") { Reply::new(404, "") } else { request.file(MD5, b"file") }
    });
    let nodes = Nodes::start(&origin.section("s3", "kind = 's3'"));
    let command = nodes.command(0, "get s3/lake/set --nodes 1");
    nodes.shell.run(&format!("AWS_ACCESS_KEY_ID=alice AWS_SECRET_ACCESS_KEY=secret {command}"));
    let mut requests = origin.requests();
    requests.retain(|request| request.target.ends_with("set/a"));
    assert!(requests.iter().any(|request| request.method == "GET"));
    assert!(requests.iter().all(|request| request.header("authorization").is_empty()));
}

#[test]
fn an_image_outlasts_limits_of_its_registry_and_its_token_server() {
    const CONFIG: &str = "sha256:44136fa355b3678a1146ad16f7e8649e94fb4fc21fe77e8310c060f61caaff8a";
    let tokens = AtomicUsize::new(0);
    let token_server = Origin::start(move |_| match tokens.fetch_add(1, SeqCst) {
        0 => refusal(),
        _ => Reply::new(200, r#"{"token": "good"}"#),
    });
    let challenge = format!("Bearer realm=\"http://{}/token\",service=\"registry\"", token_server.address);
    let seen = std::sync::Mutex::new(std::collections::HashSet::new());
    let origin = Origin::start(move |request| {
        if seen.lock().unwrap().insert(request.target.clone()) {
            return refusal();
        }
        if request.header("authorization") != "Bearer good" {
            return Reply::new(401, "").with("www-authenticate", &challenge);
        }
        if request.target.ends_with(CONFIG) {
            return request.file("1", b"{}");
        }
        let manifest =
            format!(r#"{{"schemaVersion": 2, "config": {{"digest": "{CONFIG}", "size": 2}}, "layers": []}}"#);
        request.file("1", manifest.as_bytes())
    });
    let nodes = Nodes::start(&origin.section("images", "kind = 'registry'"));
    assert_has(&nodes.shell.run(&nodes.command(0, "get images/team/app:1 --nodes 1")), &["in 2 files"]);
}
