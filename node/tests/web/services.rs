//! The habits of real services and their clients: redirects, checksums, compressed indexes, proxies and `Expect`.

use std::process::Stdio;

use cluster_tests::loopback::free_address;
use cluster_tests::nginx::Nginx;

use crate::client::{Shell, get, sha256};
use crate::nodes::{LISTEN, Nodes, listener};
use crate::origin::{Origin, Reply};
use crate::support::Node;
use crate::{MD5, MIB, assert_comes_once, random};

#[test]
fn a_registry_needs_no_list_of_its_stores() {
    let layer = random(1, 2 * MIB);
    let store = Origin::start(move |request| match request.target.as_str() {
        "/login" => Reply::new(200, "who are you?").with("content-type", "text/html"),
        _ => request.file("of-the-store", layer),
    });
    let (address, closed) = (store.address, free_address().unwrap());
    let origin = Origin::start(move |request| match request.target.split('/').nth(2).unwrap() {
        "data" => request.file("own", layer),
        "relative" => Reply::new(307, "").with("location", "/downloads/data"),
        "closed" => Reply::new(307, "").with("location", format!("http://{closed}/data")),
        other => Reply::new(307, "").with("location", format!("http://{address}/{other}")),
    });
    let nodes = Nodes::start(&origin.section("web", "kind = 'registry'"));
    let path = |repository| format!("web/v2/{repository}/blobs/sha256:{}", sha256(layer));
    let read = |node| {
        let path = path(["relative", "absolute"][node]);
        let reply = get(&nodes.url(node, &path), &[]);
        reply.assert(200, layer);
        // ollama reads the blob from there.
        assert_eq!(reply.header("location"), format!("/{path}"));
    };
    assert_comes_once(layer.len(), || origin.sent() + store.sent(), read);
    // An unreachable store is an outage, in which the cached public layer is served.
    get(&nodes.url(0, &path("closed")), &[]).assert(200, layer);
    let uncached = path("closed").replace(sha256(layer), sha256(b"other"));
    for (path, target) in
        [(path("login"), format!("http://{address}/login")), (uncached, format!("http://{closed}/data"))]
    {
        let reply = get(&nodes.url(0, &path), &[]);
        assert_eq!((reply.status, reply.header("location")), (307, &*target));
    }
}

#[test]
fn all_sdks_share_an_object_and_get_its_checksum() {
    let file = random(1, 20_000);
    let origin = Origin::start(move |request| {
        let is_whole = ["range", "if-none-match"].iter().all(|name| request.header(name).is_empty());
        let reply = request.file(MD5, file);
        if is_whole && request.header("x-amz-checksum-mode") == "ENABLED" {
            reply.with("x-amz-checksum-crc32", "sum")
        } else {
            reply
        }
    });
    let nodes = Nodes::start_each([&origin.section("web", "kind = 's3'"), ""]);
    get(&nodes.url(0, "web/bucket/a"), &[]).assert(200, file);
    let (url, mode) = (nodes.url(0, "web/bucket/a?x-id=GetObject"), ("x-amz-checksum-mode", "ENABLED"));
    for reply in [(); 3].map(|()| get(&url, &[mode])) {
        assert_eq!([reply.header("x-amz-checksum-crc32"), reply.header("x-cache")], ["sum", "memory"]);
    }
    assert!(origin.sent() < 3 * file.len());
    assert_eq!(get(&url, &[mode, ("range", "bytes=1-2")]).header("x-amz-checksum-crc32"), "");
}

#[test]
fn an_index_stays_compressed_and_is_only_revalidated() {
    let (shell, address) = (Shell::new(), free_address().unwrap());
    let server = format!("root {:?}; gzip on; gzip_proxied any; gzip_types *;", shell.home);
    let _nginx = Nginx::start(&shell.home, address.into(), "", &server).unwrap();
    let origin = Origin::before(address);
    let page =
        |root: &str| (0..20_000).map(|version| format!("- {root}/app-{version}.tgz\n")).collect::<String>();
    shell.write("index.yaml", page(&format!("http://{}", origin.address)));
    let nodes = Nodes::start_each([&origin.section("web", "kind = 'packages'"), ""]);
    for node in 0..2 {
        shell.write("expected", page(&nodes.url(node, "web")));
        let curl = format!("curl -fsS --noproxy '*' {}", nodes.url(node, "web/index.yaml"));
        let costs = [(); 3].map(|()| {
            let before = origin.sent();
            shell.run(&format!(
                "{curl} -H 'Accept-Encoding: br, gzip' --etag-save tag | gunzip | cmp - expected"
            ));
            origin.sent() - before
        });
        assert!(costs[0] < 100_000 && costs[1] < 500 && costs[2] < 500, "{costs:?}");
        assert_eq!(shell.run(&format!("{curl} --compressed --etag-compare tag -w '%{{http_code}}'")), "304");
        let before = origin.sent();
        shell.run(&format!("{curl} | cmp - expected"));
        assert!(origin.sent() - before < 500, "a client without gzip needs no copy of its own");
        let missing = get(&nodes.url(node, "web/missing/"), &[("accept-encoding", "identity")]);
        assert!(missing.status == 404 && missing.body.starts_with(b"<html>"));
    }
}

#[test]
fn origins_are_reached_through_the_proxy_of_the_environment_or_of_their_own() {
    let (shell, closed) = (Shell::new(), free_address().unwrap());
    let [common, own, direct] = ["common", "own", "direct"].map(|name| {
        Origin::start(move |request| match request.method.as_str() {
            "CONNECT" => Reply::new(407, ""),
            _ => Reply::new(
                200,
                format!("{name} {} {}", request.target, request.header("proxy-authorization")),
            ),
        })
    });
    let section =
        |name, url, more: &str| format!("[[origin]]\nname = '{name}'\nurl = '{url}://{closed}/'\n{more}\n");
    let sections = [
        section("common", "http", ""),
        section("own", "http", &format!("proxy = 'http://a:b@{}'", own.address)),
        section("tunnel", "https", ""),
        direct.section("direct", "proxy = 'none'"),
    ];
    shell.write("node.toml", format!("[admin]\n{LISTEN}\n[content]\n{LISTEN}\n{}", sections.concat()));
    let start = |exempt| {
        let proxy =
            format!("http_proxy=http://{0} https_proxy=http://c:d@{0} no_proxy={exempt}", common.address);
        let first = format!("cd {:?} && unset HTTP_PROXY HTTPS_PROXY NO_PROXY && export {proxy}", shell.home);
        Node::start_after(&first, &["--config", "node.toml"], Stdio::inherit())
    };
    let read = |node: &Node, name| {
        String::from_utf8(get(&format!("{}/{name}/a", listener(node, "files")), &[]).body).unwrap()
    };
    let node = start("");
    assert_eq!(read(&node, "common"), format!("common http://{closed}/a "));
    assert_eq!(read(&node, "own"), format!("own http://{closed}/a Basic YTpi"));
    assert_eq!(read(&node, "direct"), "direct /a ");
    let refusal = read(&node, "tunnel");
    assert!(refusal.contains(&format!("proxy http://{}/", common.address)), "{refusal}");
    let tunnel = common.requests().pop().unwrap();
    assert_eq!([&tunnel.target, tunnel.header("proxy-authorization")], [&closed.to_string(), "Basic Yzpk"]);
    assert!(read(&start("127.0.0.1"), "common").contains("Connection refused"));
}

#[test]
fn an_upload_begins_only_when_the_origin_wants_it() {
    let (shell, address) = (Shell::new(), free_address().unwrap());
    shell.write("large", random(1, 3 * MIB));
    shell.write("users", "alice:{PLAIN}secret\n");
    let sink = Origin::start(|request| Reply::new(201, request.body.clone()));
    let server = format!(
        "client_max_body_size 0; auth_basic a; auth_basic_user_file ../users; location / {{ proxy_pass http://{}; }}",
        sink.address
    );
    let _nginx = Nginx::start(&shell.home, address.into(), "", &server).unwrap();
    let nodes = Nodes::start_each([&Origin::before(address).section("web", ""), ""]);
    for node in 0..2 {
        let curl = format!(
            "curl -sS --noproxy '*' --expect100-timeout 60 -T large -o echo -w '%{{http_code}} %{{size_upload}}' {}",
            nodes.url(node, "web/a")
        );
        assert_eq!(shell.run(&curl), "401 0");
        assert_eq!(shell.run(&format!("{curl} -u alice:secret; cmp echo large")), format!("201 {}", 3 * MIB));
    }
}

#[test]
fn a_new_token_in_the_url_keeps_the_cache_and_another_origin_has_its_own() {
    let origin = Origin::start(|request| {
        request.file("1", if request.target.contains("bob") { b"his " } else { b"hers" })
    });
    let section = |name, token| origin.section(name, "").replace("/'", &format!("/?sig={token}'"));
    let nodes = Nodes::start_each([&(section("alice", "old") + &section("bob", "bob")), ""]);
    get(&nodes.url(0, "alice/a"), &[]).assert(200, b"hers");
    get(&nodes.url(0, "bob/a"), &[]).assert(200, b"his ");
    nodes.configure(0, &section("alice", "new"));
    nodes.shell.run(&nodes.command(0, "reload"));
    assert_eq!(get(&nodes.url(0, "alice/a"), &[]).header("x-cache"), "memory");
    assert_eq!(origin.requests().pop().unwrap().target, "/a?sig=new");
}

#[test]
fn a_bucket_in_another_region_gets_a_message_that_names_the_region() {
    let error =
        "<Error><Code>PermanentRedirect</Code><Message>Use it.</Message><Endpoint>e</Endpoint></Error>";
    let origin = Origin::start(move |_| Reply::new(301, error).with("x-amz-bucket-region", "eu-north-1"));
    let nodes = Nodes::start(&origin.section("s3", "kind = 's3'"));
    let aws = format!(
        "AWS_EC2_METADATA_DISABLED=true python3 -m awscli --no-sign-request --region us-east-1 --endpoint-url {} s3 ls s3://bucket",
        nodes.url(0, "s3")
    );
    let commands = ["get s3/bucket/a", "get s3/bucket/a --nodes all", "get s3/bucket/ --nodes all"];
    for command in commands.map(|command| nodes.command(0, command)).into_iter().chain([aws]) {
        nodes.shell.assert_fails(&command, "s3.eu-north-1.amazonaws.com");
    }
    assert!(nodes.shell.run(&nodes.command(0, "status")).contains("AWS_REGION=eu-north-1"));
}

/// Azure's SDKs take the keys of metadata from header names, and its 304 has no metadata. Node 1 reads and writes through node 0.
#[test]
fn header_names_keep_their_case() {
    let origin = Origin::start(|request| match request.header("if-none-match") {
        "" => request.file("1", b"file").with("x-ms-meta-BuildId", 1),
        _ => request.file("1", b"file"),
    });
    let mut nodes = Nodes::start_each([&origin.section("web", ""), ""]);
    let check = |nodes: &Nodes, node, options: &str| {
        let head =
            nodes.shell.run(&format!("curl -fsSi -H 'X-myKey: 2' {options} {}", nodes.url(node, "web/a")));
        assert!(head.contains("x-ms-meta-BuildId: 1") && !head.contains("spelling"), "{options}: {head}");
        assert!(origin.requests().pop().unwrap().lines.contains(&"X-myKey: 2".to_owned()), "{options}");
    };
    for options in ["-X PUT -d new", "", "", "-I", "-r 1-2"] {
        (0..2).for_each(|node| check(&nodes, node, options));
    }
    nodes.restart(0);
    check(&nodes, 0, "");
}
