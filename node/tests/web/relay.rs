//! Requests and replies pass as they came. The second node does not have the origin here, so each test covers both ways.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};

use crate::client::{Shell, get, send};
use crate::nodes::Nodes;
use crate::origin::{Flag, Origin, Reply};
use crate::support::DEADLINE;
use crate::{MIB, assert_comes_once, random};

/// Starts the nodes, and returns the origin's URL at each node twice: the second read may get a copy.
fn relay(origin: &Origin, more: &str) -> (Nodes, [String; 4]) {
    let nodes = Nodes::start_each([&origin.section("web", more), ""]);
    let urls = [0, 0, 1, 1].map(|node| nodes.url(node, "web"));
    (nodes, urls)
}

#[test]
fn methods_paths_queries_and_bodies_reach_the_origin() {
    let origin = Origin::start(|request| match request.method.as_str() {
        "GET" => request.file("1", request.target.as_bytes()),
        method => Reply::new(201, request.body.clone()).with("x-method", method),
    });
    let (_nodes, urls) = relay(&origin, "");
    for url in urls {
        for target in ["/a?version=1", "/a?version=2", "/simple/six/", "/simple/six", "/@a%2Fb//c+d%20e"] {
            get(&format!("{url}{target}"), &[]).assert(200, target.as_bytes());
        }
        for (method, body) in [("PUT", random(1, 5 * MIB)), ("POST", b"1"), ("PATCH", b"2"), ("DELETE", b"")]
        {
            let reply = send(method, &format!("{url}/a"), &[], body);
            reply.assert(201, body);
            assert_eq!(reply.header("x-method"), method);
        }
    }
}

#[test]
fn the_url_of_an_origin_may_have_a_folder_and_a_token() {
    let origin = Origin::start(|request| Reply::new(200, request.target.clone()));
    let section = |name, end| origin.section(name, "").replace("/'", &format!("/{end}'"));
    let nodes =
        Nodes::start_each([&(section("bucket", "bucket/") + &section("web", "box/?sv=1&sig=secret")), ""]);
    for node in 0..2 {
        get(&nodes.url(node, "web/a"), &[]).assert(200, b"/box/a?sv=1&sig=secret");
        let list = get(&nodes.url(node, "bucket?list-type=2&prefix="), &[]).body;
        assert!(list.starts_with(b"/bucket") && list.ends_with(b"?list-type=2&prefix="));
    }
}

#[test]
fn the_origin_learns_of_the_reader_and_the_node() {
    let origin = Origin::start(|request| request.file("1", b"file"));
    let nodes =
        Nodes::start_each([&(origin.section("web", "") + &origin.section("signed", "host = 'client'")), ""]);
    for node in 0..2 {
        get(&nodes.url(node, "web/a"), &[("connection", "x-hop"), ("x-hop", "1"), ("x-own", "2")]);
        let seen = origin.requests().pop().unwrap();
        assert_eq!(
            ["host", "x-hop", "x-own"].map(|name| seen.header(name)),
            [&origin.address.to_string(), "", "2"]
        );
        for (name, part) in [
            ("forwarded", "127.0.0.1"),
            ("x-forwarded-for", "127.0.0.1"),
            ("via", "1.1 "),
            ("user-agent", "smartswitch"),
        ] {
            assert!(seen.header(name).to_lowercase().contains(part), "{name}: {}", seen.header(name));
        }
        get(&nodes.url(node, "signed/b"), &[("host", "bucket.example"), ("user-agent", "own")]);
        let seen = origin.requests().pop().unwrap();
        assert_eq!(["host", "user-agent"].map(|name| seen.header(name)), ["bucket.example", "own"]);
    }
}

#[test]
fn a_request_with_two_hosts_is_refused() {
    let origin = Origin::start(|request| request.file("1", b"file"));
    let nodes = Nodes::start(&origin.section("s3", "kind = 's3'"));
    let url = nodes.url(0, "");
    let mut client = TcpStream::connect(url.trim_start_matches("http://").trim_end_matches('/')).unwrap();
    client.set_read_timeout(Some(DEADLINE)).unwrap();
    client.write_all(b"GET /s3/a HTTP/1.1\r\nhost: one.test\r\nhost: other.test\r\n\r\n").unwrap();
    let mut status = [0; 12];
    client.read_exact(&mut status).unwrap();
    assert_eq!(status.escape_ascii().to_string(), "HTTP/1.1 400");
    assert!(origin.requests().is_empty());
}

#[test]
fn a_copy_has_the_headers_of_the_origin_but_no_cookie_of_another_reader() {
    let headers = [
        ("content-type", "application/vnd.oci.image.manifest.v1+json"),
        ("content-encoding", "gzip"),
        ("docker-content-digest", "sha256:00"),
        ("x-repo-commit", "0123"),
    ];
    let file = random(1, 2 * MIB);
    let origin = Origin::start(move |request| {
        let is_first = request.header("user-agent") == "first";
        let cookie = is_first.then_some(&("set-cookie", "login=1"));
        // A 304 does not repeat the headers.
        let headers = headers.iter().filter(|_| request.header("if-none-match").is_empty());
        headers.chain(cookie).fold(request.file("1", file), |reply, (name, value)| reply.with(name, value))
    });
    let (_nodes, urls) = relay(&origin, "");
    let gzip = ("accept-encoding", "gzip");
    assert_eq!(
        get(&format!("{}/a", urls[0]), &[gzip, ("user-agent", "first")]).header("set-cookie"),
        "login=1"
    );
    for url in urls {
        for (method, body) in [("GET", file), ("HEAD", b"")] {
            let reply = send(method, &format!("{url}/a"), &[gzip], b"");
            reply.assert(200, body);
            assert_eq!(headers.map(|(name, _)| (name, reply.header(name))), headers);
            assert_eq!([reply.header("content-length"), reply.header("set-cookie")], ["2097152", ""]);
        }
    }
}

#[test]
fn a_reader_gets_the_variant_that_it_accepts() {
    let origin = Origin::start(|request| {
        request.file("1", request.header("accept").as_bytes()).with("vary", "accept")
    });
    let (_nodes, urls) = relay(&origin, "");
    for (url, kind) in urls.iter().flat_map(|url| [(url, "text/a"), (url, "text/b")]) {
        get(&format!("{url}/a"), &[("accept", kind)]).assert(200, kind.as_bytes());
    }
}

#[test]
fn replies_without_a_certain_name_are_not_kept() {
    let changed = Flag::new();
    let origin = Origin::start(move |request| {
        let text = if changed.is_set() { "new" } else { "old" };
        match request.target.as_str() {
            "/no-store" => request.file("1", text.as_bytes()).with("cache-control", "no-store"),
            "/weak" => Reply::new(200, text).with("etag", "W/\"1\""),
            "/chunked" => Reply::new(200, format!("3\r\n{text}\r\n0\r\n\r\n"))
                .without("content-length")
                .with("transfer-encoding", "chunked")
                .with("etag", "\"1\""),
            _ => Reply::new(200, text),
        }
    });
    let (_nodes, urls) = relay(&origin, "");
    for text in [b"old", b"new"] {
        for path in ["no-store", "weak", "chunked", "nameless"] {
            urls.iter().for_each(|url| get(&format!("{url}/{path}"), &[]).assert(200, text));
        }
        changed.set();
    }
}

#[test]
fn a_part_is_never_taken_for_the_whole_body() {
    let file = random(1, 3 * MIB);
    let origin = Origin::start(move |request| {
        let status = match (&*request.target, request.header("x-ms-range"), request.header("range")) {
            _ if !request.header("if-none-match").is_empty() => return Reply::new(304, ""),
            ("/s3?partNumber=1", ..) | (_, "bytes=0-1048575", _) => 206,
            ("/careless", _, "bytes=0-1048575") => 200,
            _ => return request.file("1", file),
        };
        let range = format!("bytes 0-1048575/{}", file.len());
        Reply::new(status, &file[..MIB]).with("content-range", range).with("etag", "\"1\"")
    });
    let (_nodes, urls) = relay(&origin, "");
    for url in &urls {
        get(&format!("{url}/s3?partNumber=1"), &[]).assert(206, &file[..MIB]);
        get(&format!("{url}/azure"), &[("x-ms-range", "bytes=0-1048575")]).assert(206, &file[..MIB]);
        get(&format!("{url}/careless"), &[("range", "bytes=0-1048575")]).assert(200, &file[..MIB]);
    }
    urls.iter().for_each(|url| get(&format!("{url}/careless"), &[]).assert(200, file));
}

#[test]
fn an_origin_that_refuses_ranges_or_conditions_serves_every_reader() {
    let origin = Origin::start(|request| match request.target[1..].split_once('/').unwrap() {
        (field, _) if request.header(field).is_empty() => Reply::new(200, "file").with("etag", "\"1\""),
        (_, "200") => Reply::new(200, "f").with("content-range", "bytes 0-0/4"),
        (_, status) => Reply::new(status.parse().unwrap(), "no"),
    });
    let (_nodes, urls) = relay(&origin, "");
    for path in ["range/200", "range/400", "range/416", "range/501", "if-none-match/403"] {
        urls.iter().for_each(|url| get(&format!("{url}/{path}"), &[]).assert(200, b"file"));
    }
}

#[test]
fn a_copy_gets_the_new_type_of_an_object_with_the_same_bytes() {
    let (file, changed) = (random(1, 2 * MIB), Flag::new());
    let origin = Origin::start(move |request| {
        let (kind, hour) = if changed.is_set() { ("a/new", 23) } else { ("a/old", 22) };
        let reply =
            request.file("1", file).with("last-modified", format!("Tue, 14 Nov 2023 {hour}:13:20 GMT"));
        if request.header("if-none-match").is_empty() { reply.with("content-type", kind) } else { reply }
    });
    let (_nodes, urls) = relay(&origin, "");
    for kind in ["a/old", "a/new"] {
        for reply in urls.iter().map(|url| get(&format!("{url}/a"), &[])) {
            reply.assert(200, file);
            assert_eq!(reply.header("content-type"), kind);
        }
        changed.set();
    }
    assert!(origin.sent() < file.len() * 101 / 100, "{} bytes", origin.sent());
}

#[test]
fn a_length_beside_chunks_cuts_no_body() {
    let origin = Origin::start(|_| {
        let reply = Reply::new(200, "4\r\nfile\r\n0\r\n\r\n").without("content-length");
        reply.with("content-length", 2).with("transfer-encoding", "chunked").with("etag", "\"1\"")
    });
    let (_nodes, urls) = relay(&origin, "");
    urls.iter().for_each(|url| get(&format!("{url}/a"), &[]).assert(200, b"file"));
}

#[test]
fn replies_with_many_or_malformed_fields_pass() {
    let origin = Origin::start(|_| {
        let reply = (0..110).fold(Reply::new(200, "file"), |reply, index| reply.with("x-many", index));
        reply.with("x-amz-meta-a/b", 1).with("x-spaced ", 2).with("x-folded", "3\r\n 4")
    });
    let (_nodes, urls) = relay(&origin, "");
    for reply in urls.iter().map(|url| get(&format!("{url}/a"), &[])) {
        reply.assert(200, b"file");
        assert_eq!(["x-spaced", "x-folded"].map(|name| reply.header(name)), ["2", "3 4"]);
    }
}

#[test]
fn a_busy_origin_tells_the_reader_when_to_come_back() {
    let origin = Origin::start(|_| Reply::new(429, "slow down").with("retry-after", 30));
    let (_nodes, urls) = relay(&origin, "");
    for reply in urls.iter().map(|url| get(&format!("{url}/a"), &[])) {
        assert_eq!((reply.status, reply.header("retry-after")), (429, "30"));
    }
    assert!(origin.requests().len() <= urls.len());
}

#[test]
fn rules_of_the_configuration_add_to_those_of_the_kind() {
    let origin = Origin::start(|request| {
        let page = json!({"dl": format!("http://{}/files", request.header("host")), "shortcut": 1});
        request
            .file("1", page.to_string().as_bytes())
            .with("content-type", "application/json")
            .with("x-shortcut", 1)
    });
    let rules =
        "kind = 'packages'\nrewrite = ['*/list']\ndrop_headers = ['x-shortcut']\ndrop_keys = ['shortcut']";
    let (_nodes, urls) = relay(&origin, rules);
    for url in urls {
        let [of_kind, added, other] = ["config.json", "a/list", "a/file"].map(|path| {
            let reply = get(&format!("{url}/{path}"), &[]);
            assert_eq!(reply.header("x-shortcut"), "");
            serde_json::from_slice::<Value>(&reply.body).unwrap()
        });
        for page in [of_kind, added] {
            assert_eq!((&page["dl"], page.get("shortcut")), (&json!(format!("{url}/files")), None));
        }
        assert_eq!(other["dl"], format!("http://{}/files", origin.address));
    }
}

#[test]
fn a_node_is_a_proxy_for_its_origins_only() {
    let (shell, file) = (Shell::new(), random(1, 2 * MIB));
    let [origin, other] = [(); 2].map(|()| Origin::start(move |request| request.file("1", file)));
    let nodes = Nodes::start(&origin.section("web", ""));
    shell.write("file", file);
    let curl = |node, to: &Origin| {
        format!("curl -fsS --noproxy '' -x {} http://{}/a | cmp - file", nodes.url(node, ""), to.address)
    };
    assert_comes_once(file.len(), || origin.sent(), |node| _ = shell.run(&curl(node, &origin)));
    shell.assert_fails(&curl(0, &other), "error: 40");
    assert_eq!(get(&nodes.url(0, &format!("v2/a?ns={}", other.address)), &[]).status, 404);
    assert!(other.requests().is_empty());
}

#[test]
fn the_error_code_of_a_304_reaches_only_a_client_that_gets_a_304() {
    const CODE: &str = "x-ms-error-code";
    let origin = Origin::start(|request| match request.header("if-none-match") {
        "" => request.file("1", b"blob"),
        _ => request.file("1", b"blob").with(CODE, "ConditionNotMet"),
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    let url = nodes.url(0, "web/blob");
    for _ in 0..2 {
        let response = get(&url, &[]);
        response.assert(200, b"blob");
        assert_eq!(response.header(CODE), "");
    }
    let response = get(&url, &[("if-none-match", "\"1\"")]);
    assert_eq!((response.status, response.header(CODE)), (304, "ConditionNotMet"));
}
