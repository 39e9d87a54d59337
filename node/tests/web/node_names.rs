//! The names in `node_names` share one cache with the origin's own host name and with addresses.

use crate::client::{Shell, get, send};
use crate::nodes::{LISTEN, Nodes, listener};
use crate::origin::{Flag, Origin, Reply};
use crate::support::{assert_has, refusal, wait_true};

const NAMES: &str = "kind = 's3'\nnode_names = ['cache.rack.test', 'Cache-2']";

#[test]
fn listed_names_share_a_prefetched_file_and_other_names_do_not() {
    let origin = Origin::start(|request| request.file("1", b"file"));
    let nodes = Nodes::start(&origin.section("s3", NAMES));
    nodes.shell.run(&nodes.command(0, "get s3/lake/a --nodes 1"));
    let is_from_origin = |node, host| {
        let reply = get(&nodes.url(node, "s3/lake/a"), &[("host", host)]);
        reply.assert(200, b"file");
        assert_eq!(origin.requests().pop().unwrap().header("host"), host);
        reply.header("x-cache") == "origin"
    };
    for host in ["cache.rack.test:8333", "CACHE.rack.test", "cache.rack.test.:1", "cache-2", "10.0.0.1:1"] {
        assert!((0..2).all(|node| !is_from_origin(node, host)), "{host}");
    }
    for host in ["other.rack.test", "lake.cache.rack.test", "cache.rack.test.example"] {
        assert!(is_from_origin(0, host), "{host}");
    }
}

#[test]
fn a_bucket_in_front_of_a_listed_name_shares_the_cache_and_is_purged_by_its_url() {
    let origin = Origin::start(|request| request.file("1", b"file"));
    let nodes = Nodes::start_each([&origin.section("s3", &format!("{NAMES}\n{LISTEN}")), ""]);
    let root = listener(&nodes[0], "s3");
    let source = |host, path| get(&format!("{root}{path}"), &[("host", host)]).header("x-cache").to_owned();
    assert_eq!(source("cache.rack.test", "/lake/a"), "origin");
    for host in ["lake.cache.rack.test", "Lake.cache-2.:1"] {
        assert_ne!(source(host, "/a"), "origin", "{host}");
    }
    assert_eq!(source("pond.cache.rack.test", "/a"), "origin");
    nodes.shell.run(&nodes.command(0, &format!("forget {}/a", root.replace("127.0.0.1", "lake.cache-2"))));
    assert_eq!(source("cache.rack.test", "/lake/a"), "origin");
}

#[test]
fn the_origins_host_has_one_cache_in_any_case_and_with_the_default_port() {
    let origin = Origin::start(|request| request.file("1", b"file"));
    let proxy = origin.address;
    let section =
        format!("[[origin]]\nname = 's3'\nkind = 's3'\nurl = 'http://s3.test/'\nproxy = 'http://{proxy}'");
    let nodes = Nodes::start_each([&section, ""]);
    for (host, from) in [("s3.test", "origin"), ("s3.test:80", "memory"), ("S3.test", "memory")] {
        assert_eq!(get(&nodes.url(0, "s3/lake/a"), &[("host", host)]).header("x-cache"), from, "{host}");
    }
}

#[test]
fn a_write_under_one_name_ends_the_hits_under_the_others() {
    let hosts = ["cache.rack.test", "127.0.0.1", "cache-2"];
    let written = hosts.map(|_| Flag::new());
    let origin = Origin::start(move |request| {
        let number: usize = request.target.trim_start_matches("/lake/").parse().unwrap();
        match request.method.as_str() {
            "PUT" => {
                written[number].set();
                Reply::new(200, "")
            }
            _ if written[number].is_set() => request.file("2", b"new"),
            _ => request.file("1", b"old"),
        }
    });
    let keys = format!("{NAMES}\nhonor_max_age = true\nimmutable_paths = ['/lake/*']");
    let nodes = Nodes::start_each([&origin.section("s3", &keys), ""]);
    for (number, writer) in hosts.into_iter().enumerate() {
        let url = nodes.url(0, &format!("s3/lake/{number}"));
        hosts.iter().for_each(|host| get(&url, &[("host", host)]).assert(200, b"old"));
        send("PUT", &url, &[("host", writer)], b"new").assert(200, b"");
        hosts.iter().for_each(|host| get(&url, &[("host", host)]).assert(200, b"new"));
    }
}

#[test]
fn where_and_forget_find_what_was_read_under_a_name() {
    let origin = Origin::start(|request| request.file("1", b"file"));
    let nodes = Nodes::start_each([&origin.section("s3", &format!("{NAMES}\n{LISTEN}")), ""]);
    let url = format!("{}/lake/a", listener(&nodes[0], "s3"));
    let source = || get(&url, &[("host", "cache.rack.test")]).header("x-cache").to_owned();
    assert_eq!(source(), "origin");
    for path in ["s3/lake/a", &url.replace("127.0.0.1", "cache.rack.test")] {
        let find = nodes.command(0, &format!("where {path}"));
        wait_true("the copy", || nodes.shell.run(&find).ends_with("100 %"));
        nodes.shell.run(&nodes.command(0, &format!("forget {path}")));
        assert_eq!(source(), "origin", "{path}");
    }
}

#[test]
fn check_refuses_what_is_no_host_name_or_has_no_effect() {
    let shell = Shell::new();
    for (kind, name, problem) in [
        ("s3", "cache.test:8333", "not valid"),
        ("s3", "http://cache.test", "not valid"),
        ("s3", "*.rack.test", "not valid"),
        ("s3", "cache..test", "not valid"),
        ("s3", "", "not valid"),
        ("s3", "10.0.0.1", "not valid"),
        ("s3", "[fd00::1]", "not valid"),
        ("s3", "LocalHost", "not valid"),
        ("s3", "s3.test", "is the host in `url`"),
        ("s3", "lake.s3.test", "names a bucket"),
        ("npm", "cache.test", "has no effect"),
    ] {
        let origin =
            format!("name = 's3'\nurl = 'https://s3.test/'\nkind = '{kind}'\nnode_names = ['{name}']");
        shell.write("node.toml", format!("[content]\n{LISTEN}\n[[origin]]\n{origin}\n"));
        assert_has(&refusal(&shell.home.join("node.toml")), &["`node_names`", problem]);
    }
}
