//! Traces reach a collector, and nobody waits for one that does not take them.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;

use crate::support::fleet::Fleet;
use crate::support::pair::Pair;
use crate::support::{DEADLINE, Node, line, wait};
use cluster_tests::loopback::free_address;
use nix::sys::signal::Signal;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value::Value};
use opentelemetry_proto::tonic::trace::v1::{Span, span::SpanKind, status::StatusCode};
use prost::Message as _;

/// A collector of spans: its port, and what it gets.
fn collector() -> (u16, Receiver<ExportTraceServiceRequest>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let (send, batches) = mpsc::channel();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let send = send.clone();
            thread::spawn(move || while collect(stream.as_ref().unwrap(), &send).is_some() {});
        }
    });
    (port, batches)
}

/// One batch of a connection, if there is one more.
fn collect(stream: &TcpStream, batches: &Sender<ExportTraceServiceRequest>) -> Option<()> {
    let mut reader = BufReader::new(stream);
    let (mut request, mut len) = (String::new(), 0);
    reader.read_line(&mut request).ok().filter(|len| *len > 0)?;
    assert!(request.starts_with("POST /v1/traces "), "{request}");
    loop {
        let line = line(&mut reader);
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            len = value.trim().parse().unwrap();
        }
        if line.trim().is_empty() {
            break;
        }
    }
    let mut body = vec![0; len];
    reader.read_exact(&mut body).unwrap();
    reader.get_mut().write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").unwrap();
    batches.send(ExportTraceServiceRequest::decode(&body[..]).unwrap()).ok()
}

/// All spans that come before one of this name does, and those that come with it.
fn spans_up_to(name: &str, batches: &Receiver<ExportTraceServiceRequest>) -> Vec<Span> {
    let mut spans: Vec<Span> = Vec::new();
    while !spans.iter().any(|span| span.name == name) {
        spans.extend(next_spans(batches));
    }
    spans
}

/// The spans of the next batch.
fn next_spans(batches: &Receiver<ExportTraceServiceRequest>) -> impl Iterator<Item = Span> {
    let batch = batches.recv_timeout(DEADLINE).unwrap();
    let scopes = batch.resource_spans.into_iter().flat_map(|resource| resource.scope_spans);
    scopes.flat_map(|scope| scope.spans)
}

fn attribute(attributes: &[KeyValue], key: &str) -> Option<String> {
    let found = attributes.iter().find(|attribute| attribute.key == key)?;
    Some(match found.value.clone()?.value? {
        Value::StringValue(text) => text,
        Value::IntValue(number) => number.to_string(),
        other => panic!("{key} is {other:?}"),
    })
}

fn telemetry(port: u16) -> String {
    format!("[telemetry]\notlp = \"http://127.0.0.1:{port}\"\nsample = 1.0")
}

#[test]
fn a_sampled_request_is_in_the_trace() {
    let (port, batches) = collector();
    let mut node = Node::start_configured("traces", "", &telemetry(port));
    assert_eq!(node.ask("version\r\n"), "VERSION 1.6.18\r\n");
    // What is not sent yet is sent when the node ends.
    assert!(node.stop(Signal::SIGTERM).success());
    let batch = batches.recv_timeout(DEADLINE).unwrap();
    let resource = batch.resource_spans[0].resource.clone().unwrap();
    assert_eq!(attribute(&resource.attributes, "service.name").as_deref(), Some("smartswitch"));
    let span = &batch.resource_spans[0].scope_spans[0].spans[0];
    assert_eq!(span.name, "memcached");
    let client = attribute(&span.attributes, "client.address").unwrap();
    assert!(client.starts_with("127.0.0.1:"), "{client}");
}

#[test]
fn a_read_is_one_trace_over_both_nodes() {
    let (port, batches) = collector();
    let pair = Pair::start("traced", &telemetry(port));
    std::fs::write(pair.folder.join("a"), "hello").unwrap();
    assert_eq!(ureq::get(format!("{}/shared/a", pair.files())).call().unwrap().status(), 200);
    let mut spans = Vec::new();
    let trace = loop {
        spans.extend(next_spans(&batches));
        let is_read =
            |span: &&Span| span.name == "GET /shared/*" && seen(span, &["url.path"]) == ["/shared/a"];
        let Some(read) = spans.iter().find(is_read) else { continue };
        let trace: Vec<&Span> = spans.iter().filter(|span| span.trace_id == read.trace_id).collect();
        if trace.iter().any(|span| span.name == "answer node") {
            break trace;
        }
    };
    let parents = |name: &str| {
        trace.iter().filter(|span| span.name == name).map(|span| &span.parent_span_id).collect::<Vec<_>>()
    };
    let asked =
        trace.iter().filter(|span| span.name == "ask node").map(|span| &span.span_id).collect::<Vec<_>>();
    assert!(parents("answer node").iter().all(|parent| asked.contains(parent)), "{trace:#?}");
}

/// Starts an origin that refuses paths with `broken`, and sends the last byte of other files only after a message.
fn slow_origin() -> (u16, Sender<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let (release, released) = mpsc::channel();
    thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let head: Vec<String> = BufReader::new(&stream)
                .lines()
                .map(Result::unwrap)
                .take_while(|line| !line.is_empty())
                .collect();
            let status = if head[0].contains("broken") { 500 } else { 200 };
            let start = "a".repeat(if head[0].contains("large") { 1 << 20 } else { 1 });
            let fields = format!("content-length: {}\r\netag: \"1\"\r\nconnection: close", start.len() + 1);
            write!(stream, "HTTP/1.1 {status} X\r\n{fields}\r\n\r\n{start}").unwrap();
            if status == 200 {
                released.recv().unwrap();
            }
            _ = stream.write_all(b"b");
        }
    });
    (port, release)
}

fn start_cache(environment: &str, telemetry: &str, origin: u16) -> Node {
    let file = crate::support::fresh_directory().join("node.toml");
    let text = format!(
        "[admin]\nlisten = '127.0.0.1:0'\n[telemetry]\n{telemetry}\n[content]\nlisten = '127.0.0.1:0'\n\
         [[origin]]\nname = 'depot'\nurl = 'http://127.0.0.1:{origin}/secret-token/'\n"
    );
    std::fs::write(&file, text).unwrap();
    Node::start_after(environment, &["--config", file.to_str().unwrap()], std::process::Stdio::inherit())
}

/// Sends a request in the sampled trace whose id repeats `byte`. Returns once the status line has come.
fn traced_request(node: &Node, path: &str, byte: u8) -> BufReader<TcpStream> {
    request_in_trace(node, path, byte, "01")
}

/// Like [`traced_request`], with these `flags` in `traceparent`. Further header lines may follow the flags.
fn request_in_trace(node: &Node, path: &str, byte: u8, flags: &str) -> BufReader<TcpStream> {
    let address = node.ready.split_once(" files http://").unwrap().1.split('/').next().unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    let parent = format!("00-{}-{}-{flags}", format!("{byte:02x}").repeat(16), "07".repeat(8));
    write!(stream, "GET {path} HTTP/1.1\r\nhost: node\r\ntraceparent: {parent}\r\nconnection: close\r\n\r\n")
        .unwrap();
    let mut reader = BufReader::new(stream);
    line(&mut reader);
    reader
}

#[test]
fn a_clients_trace_has_its_whole_download_and_the_request_to_the_origin() {
    let (port, batches) = collector();
    let (origin, release) = slow_origin();
    let environment =
        format!("export OTEL_EXPORTER_OTLP_ENDPOINT=http://127.0.0.1:{port} OTEL_SERVICE_NAME=rack-cache");
    let mut node = start_cache(&environment, "", origin);
    let mut download = traced_request(&node, "/depot/large?token=secret", 1);
    let released_at = std::time::UNIX_EPOCH.elapsed().unwrap().as_nanos() as u64;
    release.send(()).unwrap();
    download.read_to_end(&mut Vec::new()).unwrap();
    traced_request(&node, "/depot/broken", 2).read_to_end(&mut Vec::new()).unwrap();
    assert!(node.stop(Signal::SIGTERM).success());

    let resources: Vec<_> = batches.try_iter().flat_map(|batch| batch.resource_spans).collect();
    let service = attribute(&resources[0].resource.as_ref().unwrap().attributes, "service.name");
    assert_eq!(service.as_deref(), Some("rack-cache"));
    let spans: Vec<Span> = resources
        .into_iter()
        .flat_map(|resource| resource.scope_spans)
        .flat_map(|scope| scope.spans)
        .collect();
    assert!(!format!("{spans:?}").contains("secret"));
    for (byte, status, result) in [(1, "200", "complete"), (2, "500", "server_error")] {
        let of_kind =
            |kind| spans.iter().find(|span| span.trace_id == [byte; 16] && span.kind() == kind).unwrap();
        let server = of_kind(SpanKind::Server);
        let client = of_kind(SpanKind::Client);
        assert_eq!((server.name.as_str(), &server.parent_span_id[..]), ("GET /depot/*", &[7; 8][..]));
        assert_eq!(seen(server, &["http.response.status_code", "smartswitch.result"]), [status, result]);
        assert_eq!(client.parent_span_id, server.span_id);
        assert_eq!(
            seen(client, &["http.response.status_code", "server.port"]),
            [status, &origin.to_string()]
        );
        for span in [server, client] {
            assert_eq!(span.status.as_ref().unwrap().code() == StatusCode::Error, status == "500");
            assert!(span.end_time_unix_nano > released_at, "{span:?}");
        }
    }
}

/// Stops a node, and returns all spans that it has sent.
fn last_spans(mut node: Node, batches: &Receiver<ExportTraceServiceRequest>) -> Vec<Span> {
    assert!(node.stop(Signal::SIGTERM).success());
    let mut spans: Vec<Span> = next_spans(batches).collect();
    let resources = batches.try_iter().flat_map(|batch| batch.resource_spans);
    spans.extend(resources.flat_map(|resource| resource.scope_spans).flat_map(|scope| scope.spans));
    spans
}

#[test]
fn a_parent_based_sampler_follows_the_client_either_way() {
    for (sampler, expected) in [
        ("parentbased_always_on", &["/sampled"][..]),
        ("parentbased_traceidratio OTEL_TRACES_SAMPLER_ARG=0", &["/sampled"]),
        ("always_on", &["/sampled", "/unsampled"]),
    ] {
        let (port, batches) = collector();
        let (origin, _release) = slow_origin();
        let otlp = format!("otlp = 'http://127.0.0.1:{port}'");
        let node = start_cache(&format!("export OTEL_TRACES_SAMPLER={sampler}"), &otlp, origin);
        for (path, flags) in [("/sampled", "01"), ("/unsampled", "00")] {
            request_in_trace(&node, path, 1, flags).read_to_end(&mut Vec::new()).unwrap();
        }
        let spans = last_spans(node, &batches);
        let mut paths: Vec<_> =
            spans.iter().filter_map(|span| attribute(&span.attributes, "url.path")).collect();
        paths.sort();
        assert_eq!(paths, expected, "{sampler}");
    }
}

#[test]
fn a_long_request_makes_short_spans() {
    let (port, batches) = collector();
    let (origin, _release) = slow_origin();
    let node = start_cache("true", &format!("otlp = 'http://127.0.0.1:{port}'"), origin);
    let path = format!("/depot/broken/{}", "a".repeat(30_000));
    let state: Vec<_> = (0..32).map(|number| format!("key{number}={}", "b".repeat(250))).collect();
    let flags = format!("01\r\ntracestate: {}", state.join(","));
    request_in_trace(&node, &path, 1, &flags).read_to_end(&mut Vec::new()).unwrap();
    let spans = last_spans(node, &batches);
    assert!(spans.iter().any(|span| seen(span, &["url.path"])[0].starts_with("/depot/broken/aaa")));
    for span in spans {
        assert!(span.encoded_len() < 2000, "{} has {} bytes", span.name, span.encoded_len());
    }
}

#[test]
fn no_node_traces_the_path_in_the_url_of_an_origin() {
    let (port, batches) = collector();
    let (origin, release) = slow_origin();
    let section = format!("[[origin]]\nname = 'depot'\nurl = 'http://127.0.0.1:{origin}/secret-token/'\n");
    let pair = Pair::start_with_origins("token", &telemetry(port), &section);
    release.send(()).unwrap();
    traced_request(&pair.second, "/depot/large", 1).read_to_end(&mut Vec::new()).unwrap();
    let mut missing = vec!["GET /depot/*", "ask node", "answer node", "GET"];
    while !missing.is_empty() {
        for span in next_spans(&batches) {
            assert!(!format!("{span:?}").contains("secret"), "{span:?}");
            missing.retain(|name| *name != span.name);
        }
    }
}

#[test]
fn a_request_to_a_peer_lasts_as_long_as_its_download() {
    let (port, batches) = collector();
    let (origin, release) = slow_origin();
    let section = format!("[[origin]]\nname = 'depot'\nurl = 'http://127.0.0.1:{origin}/'\n");
    let pair = Pair::start_with_origins("asked", &telemetry(port), &section);
    let mut download = traced_request(&pair.second, "/depot/large", 1);
    let released_at = std::time::UNIX_EPOCH.elapsed().unwrap().as_nanos() as u64;
    release.send(()).unwrap();
    download.read_to_end(&mut Vec::new()).unwrap();
    let mut spans = std::iter::repeat_with(|| next_spans(&batches)).flatten();
    let asked = spans.find(|span| span.trace_id == [1; 16] && span.name == "ask node").unwrap();
    assert!(asked.end_time_unix_nano > released_at, "{asked:?}");
}

#[test]
fn the_status_names_a_collector_that_takes_no_traces() {
    let (origin, _release) = slow_origin();
    let telemetry = format!("otlp = 'http://user:secret@127.0.0.1:{origin}/broken'");
    let node = start_cache("export OTEL_BSP_SCHEDULE_DELAY=10", &telemetry, origin);
    traced_request(&node, "/depot/broken", 1);
    let status = wait("a note", || {
        Some(node.http("/api/status").1).filter(|status| status.contains("traces are not sent"))
    });
    assert!(status.contains("/broken/v1/traces") && !status.contains("secret"), "{status}");
}

/// The values of some attributes; empty where one is missing.
fn seen(span: &Span, keys: &[&str]) -> Vec<String> {
    assert!(span.start_time_unix_nano <= span.end_time_unix_nano, "{span:?}");
    keys.iter().map(|key| attribute(&span.attributes, key).unwrap_or_default()).collect()
}

#[test]
fn a_request_to_a_pool_has_a_span_and_each_of_its_servers_one_in_it() {
    let (port, batches) = collector();
    let plain = telemetry(port) + "\nkeys = \"plain\"\n";
    let mut fleet = Fleet::start_beside("pool-traces", 2, "coherence = 'node'\nhot_threshold = 2", &plain);
    let keys = fleet.key_of_each();
    let node = &fleet.node;
    wait("a hit", || {
        node.ask(&format!("get {}\r\n", keys[0]));
        (node.metric("smartswitch_proxy_hits_total") >= 1.0).then_some(())
    });
    node.ask(&format!("gat 0 {} {}\r\n", keys[1], keys[0]));
    node.ask(&format!("touch {} 0\r\nmn\r\n", keys[1]));
    fleet.servers[1].kill();
    node.ask(&format!("md {}\r\n", keys[1]));
    assert!(fleet.node.stop(Signal::SIGTERM).success());

    let spans = spans_up_to("md web", &batches);
    let last = |name: &str| spans.iter().rfind(|span| span.name == name).unwrap();
    let within = |outer: &Span| -> Vec<&Span> {
        spans.iter().filter(|span| span.parent_span_id == outer.span_id).collect()
    };
    let address = |server: usize| fleet.servers[server].address().to_string();
    let facts = ["memcached.outcome", "memcached.key", "memcached.keys", "memcached.cache_hits"];
    let bytes = ["memcached.bytes_read", "memcached.bytes_written", "server.address", "client.address"];

    let is_hit = |span: &&Span| seen(span, &facts) == ["cached", &keys[0], "1", "1"];
    let hit = spans.iter().filter(|span| span.name == "get web").find(is_hit).unwrap();
    assert_eq!((hit.kind(), within(hit).len()), (SpanKind::Server, 0));

    let touch = last("touch web");
    assert_eq!(seen(touch, &facts), ["done", &keys[1], "1", "0"]);
    let len = format!("touch {} 0\r\n", keys[1]).len();
    assert_eq!(seen(touch, &bytes), [&len.to_string(), "9", &address(1), "127.0.0.1"]);
    assert_eq!(within(touch).len(), 1);

    let gathered = last("gat web");
    assert_eq!(seen(gathered, &facts), ["done", &keys[1], "2", "0"]);
    let parts = within(gathered);
    let mut asked: Vec<_> = parts.iter().map(|part| seen(part, &["server.address"]).concat()).collect();
    asked.sort_unstable();
    let mut servers = [address(0), address(1)];
    servers.sort_unstable();
    assert_eq!(asked, servers);
    for part in parts {
        assert_eq!((part.kind(), &part.trace_id), (SpanKind::Client, &gathered.trace_id));
        assert!(gathered.start_time_unix_nano <= part.start_time_unix_nano, "{part:?} in {gathered:?}");
        assert!(part.end_time_unix_nano <= gathered.end_time_unix_nano, "{part:?} in {gathered:?}");
        assert_eq!(attribute(&part.attributes, "memcached.outcome").as_deref(), Some("done"));
    }

    let failed = last("md web");
    assert_eq!(seen(failed, &facts)[..2], ["unavailable", &keys[1]]);
    assert_eq!(failed.status.as_ref().unwrap().code(), StatusCode::Error);
}

#[test]
fn keys_are_hashed_unless_the_configuration_says_otherwise() {
    let (port, batches) = collector();
    let mut fleet = Fleet::start_beside("hashed-traces", 1, "", &telemetry(port));
    fleet.node.ask("get secret\r\nget secret\r\nget other\r\ndelete secret\r\n");
    assert!(fleet.node.stop(Signal::SIGTERM).success());
    let spans = spans_up_to("delete web", &batches);
    let asked: Vec<&Span> = spans.iter().filter(|span| span.name == "get web").collect();
    let hashes: Vec<_> =
        asked.iter().map(|span| attribute(&span.attributes, "memcached.key_hash").unwrap()).collect();
    assert!(hashes[0] == hashes[1] && hashes[0] != hashes[2], "{hashes:?}");
    let plain = |span: &Span| span.encode_to_vec().windows(6).any(|word| word == b"secret");
    assert!(!spans.iter().any(plain));
}

#[test]
fn a_collector_that_is_not_there_delays_nothing() {
    let port = free_address().unwrap().port();
    let mut node = Node::start_configured("no-collector", "", &telemetry(port));
    for _ in 0..100 {
        assert_eq!(node.ask("get k\r\n"), "END\r\n");
    }
    assert!(node.stop(Signal::SIGTERM).success());
}
