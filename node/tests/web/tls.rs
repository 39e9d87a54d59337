//! TLS and HTTP/2, towards readers and origins.

use std::process::Stdio;

use cluster_tests::loopback::free_address;
use cluster_tests::nginx::Nginx;

use crate::client::{Shell, begin, get, sha256};
use crate::nodes::{LISTEN, listener};
use crate::origin::{Origin, Reply};
use crate::support::{Node, wait};
use crate::{MIB, random};

/// Writes `NAME.crt` and `NAME.key`: a self-signed certificate for the loopback address.
fn certify(shell: &Shell, name: &str) {
    shell.run(&format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -out {name}.crt -keyout {name}.key \
         -addext subjectAltName=IP:127.0.0.1"
    ));
}

/// Starts a node that trusts `trusted.crt`. `text` continues its `[content]`.
fn start(shell: &Shell, text: &str) -> Node {
    shell.write("node.toml", format!("[admin]\n{LISTEN}\n[content]\n{LISTEN}\n{text}"));
    let first = format!("cd {:?} && export SSL_CERT_FILE=trusted.crt", shell.home);
    Node::start_after(&first, &["--config", "node.toml"], Stdio::inherit())
}

#[test]
fn readers_use_tls_and_links_keep_it() {
    let (shell, file) = (Shell::new(), random(1, 3 * MIB));
    let origin = Origin::start(move |request| {
        let link = format!("http://{}/file", request.header("host"));
        match request.target.as_str() {
            "/moved" => Reply::new(302, "").with("location", link),
            "/index/" => Reply::new(200, format!("\"{link}\"")).with("content-type", "text/html"),
            _ => request.file("1", file),
        }
    });
    let [shared, own] = ["trusted", "own"].map(|name| {
        certify(&shell, name);
        format!("certificate = '{0}/{name}.crt'\nkey = '{0}/{name}.key'", shell.home.display())
    });
    let section = origin.section("index", &format!("kind = 'packages'\n{LISTEN}\n[origin.tls]\n{own}"));
    let node = start(&shell, &format!("[content.tls]\n{shared}\n{section}"));
    shell.write("file", file);
    for (name, url) in [("trusted", listener(&node, "files") + "/index"), ("own", listener(&node, "index"))] {
        let curl = format!("curl -fsSL --proto =https --cacert {name}.crt {url}");
        shell.run(&format!("{curl}/moved | cmp - file"));
        assert_eq!(shell.run(&format!("{curl}/index/")), format!("\"{url}/file\""));
    }
}

#[test]
fn readers_use_http_2_in_three_ways_unless_it_is_turned_off() {
    let (shell, file) = (Shell::new(), random(1, 3 * MIB));
    let origin = Origin::start(move |request| match request.method.as_str() {
        "PUT" => Reply::new(201, request.body.clone()),
        _ => request.file("1", file),
    });
    certify(&shell, "trusted");
    shell.write("file", file);
    let sections = format!(
        "[content.tls]\ncertificate = '{0}/trusted.crt'\nkey = '{0}/trusted.key'\n{1}",
        shell.home.display(),
        origin.section("web", "host = 'client'")
    );
    let ways = [("https:", ""), ("http:", "--http2"), ("http:", "--http2-prior-knowledge")];
    for (key, ways, version) in [("", &ways[..], "2"), ("http2 = false", &ways[..2], "1.1")] {
        let node = start(&shell, &format!("{key}\n{sections}"));
        for (scheme, option) in ways {
            let url = listener(&node, "files").replace("https:", scheme);
            let curl = format!(
                "curl -sS --noproxy '*' --cacert trusted.crt {option} -w '%{{http_version}}' -o got {url}"
            );
            assert_eq!(
                shell.run(&format!("{curl}/web/a -H 'Cookie: a=1' -H 'Cookie: b=2'; cmp got file")),
                version,
                "{option}"
            );
            let request = origin.requests().pop().unwrap();
            assert!(url.ends_with(&format!("//{}", request.header("host"))));
            assert_eq!(request.header("cookie") == "a=1; b=2", version == "2");
            shell.run(&format!(
                "{curl}/missing/a -I; grep 404 got; {curl}/web/a -H Expect: -T file; cmp got file"
            ));
        }
    }
}

#[test]
fn a_trusted_origin_is_read_over_http_2_or_1_and_an_untrusted_one_is_not() {
    let (shell, file) = (Shell::new(), random(1, 5 * MIB));
    ["trusted", "unknown"].iter().for_each(|name| certify(&shell, name));
    shell.write("file", file);
    let mut http =
        format!("root {:?}; add_header x-protocol $server_protocol; add_header x-host $host;", shell.home);
    let mut sections = String::new();
    for (name, key, option) in
        [("two", "trusted", "http2"), ("one", "trusted", ""), ("unknown", "unknown", "")]
    {
        let address = free_address().unwrap();
        http += &format!(
            "server {{ listen {address} ssl {option}; ssl_certificate ../{key}.crt; ssl_certificate_key ../{key}.key; }}"
        );
        sections += &format!("[[origin]]\nname = '{name}'\nurl = 'https://{address}/'\n");
        sections +=
            &format!("[[origin]]\nname = 'signed-{name}'\nurl = 'https://{address}/'\nhost = 'client'\n");
    }
    let _nginx = Nginx::start(&shell.home, free_address().unwrap().into(), &http, "").unwrap();
    let node = start(&shell, &sections);
    let read =
        |name: &str| get(&format!("{}/{name}/file", listener(&node, "files")), &[("host", "bucket.example")]);
    // A download has its own connection. Its revalidation shares one.
    for (name, protocol) in
        [("two", "HTTP/1.1"), ("two", "HTTP/2.0"), ("one", "HTTP/1.1"), ("one", "HTTP/1.1")]
    {
        let reply = read(name);
        reply.assert(200, file);
        assert_eq!(reply.header("x-protocol"), protocol);
        assert_eq!(read(&format!("signed-{name}")).header("x-host"), "bucket.example");
    }
    assert_eq!(read("unknown").status, 502);
}

#[test]
fn downloads_beyond_the_limit_of_streams_hold_up_no_request() {
    let (shell, address) = (Shell::new(), free_address().unwrap());
    certify(&shell, "trusted");
    shell.write("large", random(1, MIB));
    let http = format!(
        "server {{ listen {address} ssl http2; ssl_certificate ../trusted.crt; ssl_certificate_key ../trusted.key;
         http2_max_concurrent_streams 20; root {:?}; limit_rate 4k; }}",
        shell.home
    );
    let _nginx = Nginx::start(&shell.home, free_address().unwrap().into(), &http, "").unwrap();
    let node = start(&shell, &format!("[[origin]]\nname = 'web'\nurl = 'https://{address}/'\n"));
    let open =
        |number| begin("GET", &format!("{}/web/large?{number}", listener(&node, "files")), &[], b"").unwrap();
    let downloads: Vec<_> = (0..24).map(open).collect();
    assert!(downloads.iter().all(|download| download.status() == 200));
}

#[test]
fn one_origin_mirrors_the_listed_registries_and_counts_the_others() {
    let (shell, layer, unlisted) = (Shell::new(), random(1, MIB), Origin::start(|_| Reply::new(200, "")));
    certify(&shell, "trusted");
    let path = format!("v2/app/blobs/sha256:{}", sha256(layer));
    shell.write(&path, layer);
    let [first, second] = [(); 2].map(|()| free_address().unwrap());
    let http = format!(
        "server {{ listen {first} ssl; listen {second} ssl; ssl_certificate ../trusted.crt; ssl_certificate_key ../trusted.key;
         root {:?}; default_type application/octet-stream; }}",
        shell.home
    );
    let _nginx = Nginx::start(&shell.home, free_address().unwrap().into(), &http, "").unwrap();
    let node = start(
        &shell,
        &format!("[[origin]]\nname = 'images'\nkind = 'registry'\nregistries = ['{first}', '{second}']"),
    );
    let pull = |host| get(&format!("{}/{path}?ns={host}", listener(&node, "files")), &[]);
    for (host, source) in [(first, "origin"), (first, "memory"), (second, "origin")] {
        let reply = pull(host);
        reply.assert(200, layer);
        assert_eq!(reply.header("x-cache"), source);
        get(&(listener(&node, "files") + reply.header("location")), &[]).assert(200, layer);
    }
    assert_eq!(pull(unlisted.address).status, 404);
    assert_eq!(node.metric("smartswitch_content_unlisted_registry_requests_total") as u64, 1);
    let series = "smartswitch_content_responses_total{origin=\"images\",result=\"complete\"} 6\n";
    wait("six complete responses", || node.http("/metrics").1.contains(series).then_some(()));
}
