//! The operator's tools: `get --nodes`, `forget`, `reload`, listings, and the log of requests.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use cluster_tests::loopback::free_address;

use crate::client::{Headers, Received, Shell, begin, get};
use crate::nodes::{LISTEN, Nodes};
use crate::origin::{Flag, Origin, Reply};
use crate::support::{Node, wait};
use crate::{MIB, assert_comes_once, random};

const TOKEN: Headers = &[("authorization", "Bearer good")];

/// Reads a file, and returns whether the node had a copy of its own.
#[track_caller]
fn has_copy(nodes: &Nodes, node: usize, path: &str, file: &[u8]) -> bool {
    let reply = get(&nodes.url(node, path), TOKEN);
    reply.assert(200, file);
    ["memory", "disk"].contains(&reply.header("x-cache"))
}

#[test]
fn get_brings_a_private_file_to_all_nodes_and_forget_removes_it() {
    let file = random(1, 4 * MIB);
    let origin = Origin::start(move |request| match request.header("authorization") {
        "Bearer good" => request.file("1", file),
        _ => Reply::new(401, ""),
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    let bring = nodes.command(0, "get web/weights --nodes all");
    nodes.shell.assert_fails(&bring, "401");
    nodes.shell.run(&format!("{bring} --header 'Authorization: Bearer good'; test ! -e weights"));
    assert!((0..2).all(|node| has_copy(&nodes, node, "web/weights", file)));
    assert!(origin.sent() < file.len() * 101 / 100, "{} bytes", origin.sent());
    nodes.shell.run(&nodes.command(1, "forget web/weights"));
    assert_comes_once(
        file.len(),
        || origin.sent(),
        |node| get(&nodes.url(node, "web/weights"), TOKEN).assert(200, file),
    );
}

#[test]
fn get_brings_a_file_of_a_folder_to_a_named_node_and_forget_removes_it() {
    let (nodes, file, path) = (Nodes::start(""), random(1, 4 * MIB), "folder-0/weights");
    nodes.shell.write(path, file);
    nodes.shell.assert_fails(&nodes.command(0, &format!("get {path} --nodes 77")), "77");
    nodes.shell.run(&nodes.command(0, &format!("get {path} --nodes 2")));
    assert!(has_copy(&nodes, 1, path, file));
    nodes.shell.run(&nodes.command(0, &format!("forget {path}")));
    assert!(!has_copy(&nodes, 1, path, file));
}

#[test]
fn status_and_top_show_the_traffic_of_files() {
    let file = random(1, MIB);
    let origin = Origin::start(move |request| request.file("1", file));
    let nodes = Nodes::start(&origin.section("web", ""));
    for _ in 0..2 {
        get(&nodes.url(0, "web/a"), &[]).assert(200, file);
    }
    let status = nodes.shell.run(&nodes.command(0, "status"));
    for text in ["origins: folder-0, web", "peers: 1 of 1 up", "HIT RATIO"] {
        assert!(status.contains(text), "{status}");
    }
    let files = status.lines().find(|line| line.starts_with("files ")).unwrap();
    assert!(files.contains(" 50.0 % "), "{status}");
    let top = nodes.shell.run(&nodes.command(0, "top --once --interval 0.05"));
    assert!(top.lines().any(|line| line.starts_with("  files ") && line.contains("hit ratio")), "{top}");
}

#[test]
fn where_counts_the_chunks_of_each_node() {
    let file = random(1, 4 * MIB);
    let origin = Origin::start(move |request| request.file("1", file));
    let nodes = Nodes::start(&origin.section("web", ""));
    get(&nodes.url(0, "web/a"), &[("range", "bytes=0-1048999")]).assert(206, &file[..1_049_000]);
    let wait_for = |lines: &str| {
        let is_told = |node| nodes.shell.run(&nodes.command(node, "where web/a")).ends_with(lines);
        wait(lines, || (0..2).all(is_told).then_some(()));
    };
    wait_for("on disk    node 1 (r1): 25 %");
    get(&nodes.url(1, "web/a"), &[]).assert(200, file);
    wait_for("on disk    node 2 (r2): 100 %");
    let shown = nodes.shell.run(&nodes.command(0, "where web/a"));
    assert!(shown.starts_with(&format!("{}  4.00 MiB", nodes.url(0, "web/a"))), "{shown}");
}

#[test]
fn where_shows_the_disk_of_a_node_without_a_fleet() {
    let file = random(1, 4 * MIB);
    let origin = Origin::start(move |request| request.file("1", file));
    let shell = Shell::new();
    let content = format!("[content]\n{LISTEN}\ndisk = '{}/disk'\ncapacity = '1GiB'", shell.home.display());
    shell.write("node.toml", format!("[admin]\n{LISTEN}\n{content}\n{}", origin.section("web", "")));
    let node = Node::start_file(&shell.home.join("node.toml"));
    node.run("get web/a --nodes all", 0);
    let shown = node.run("where web/a", 0);
    assert!(shown.contains("on disk") && shown.trim_end().ends_with(": 100 %"), "{shown}");
}

#[test]
fn where_without_a_path_lists_the_origins() {
    let nodes = Nodes::start("");
    let shown = nodes.shell.run(&nodes.command(0, "where"));
    assert!(shown.contains("folder-0"), "{shown}");
}

#[test]
fn where_sums_the_files_of_a_folder() {
    let nodes = Nodes::start("");
    nodes.shell.write("folder-0/set/a b/large", random(1, 3 * MIB));
    nodes.shell.write("folder-0/set/small", random(2, MIB));
    nodes.shell.run("mkdir folder-0/none");
    nodes.shell.assert_fails(&nodes.command(0, "where folder-0/none"), "has no files");
    nodes.shell.run(&nodes.command(0, "get 'folder-0/set/a b' --nodes 2"));
    let find = nodes.command(0, "where folder-0/set");
    let shown = wait("the copy", || {
        Some(nodes.shell.run(&find)).filter(|shown| shown.ends_with("on disk    node 2 (r2): 75 %"))
    });
    assert!(shown.starts_with("folder-0/set  4.00 MiB in 2 files"), "{shown}");
    let json: serde_json::Value = serde_json::from_str(&nodes.shell.run(&format!("{find} --json"))).unwrap();
    assert_eq!(json["length"], 4 * MIB);
    assert_eq!(json["cached_bytes"]["0000000000000002"], 3 * MIB);
}

#[test]
fn forget_removes_a_folder_of_an_http_origin_and_nothing_beside_it() {
    let origin = Origin::start(|request| request.file("1", b"file"));
    let nodes = Nodes::start(&origin.section("web", ""));
    // The key of this path has only its digest.
    let long = format!("web/a/{}", "x".repeat(1100));
    let paths = ["web/a/1", "web/a/b/2?version=1", &long, "web/ab"];
    let cached = || paths.map(|path| has_copy(&nodes, 0, path, b"file"));
    cached();
    for folder in ["web/a/", "web/a"] {
        assert_eq!(cached(), [true; 4]);
        nodes.shell.run(&nodes.command(0, &format!("forget {folder}")));
        assert_eq!(cached(), [false, false, false, true]);
    }
}

#[test]
fn the_header_the_log_and_the_metrics_tell_the_same_outcome() {
    let origin = Origin::start(|request| match request.target.as_str() {
        "/no-store" => request.file("1", b"file").with("cache-control", "no-store"),
        _ => request.file("1", b"file").with("cache-status", "cdn; hit"),
    });
    let nodes = Nodes::start_each([&format!("log_requests = true\n{}", origin.section("web", "")), ""]);
    let cases: [(&str, Headers, &str, &str, &str); 4] = [
        ("a", &[], "fwd=miss; stored; detail=not-cached", "miss", "not-cached"),
        ("a", &[], "fwd=stale; detail=revalidated", "revalidated", ""),
        ("a", &[("x-amz-te", "1")], "fwd=bypass; detail=vendor-header/x-amz-te", "bypass", "vendor-header"),
        ("no-store", &[], "fwd=bypass; detail=no-store", "bypass", "no-store"),
    ];
    for (path, headers, status, outcome, reason) in cases {
        let reply = get(&nodes.url(0, &format!("web/{path}")), headers);
        let members: Vec<_> = reply.headers.get_all("cache-status").iter().collect();
        assert_eq!(
            (members.len(), *members.last().unwrap()),
            (1 + usize::from(path == "a"), &format!("smartswitch; {status}").parse().unwrap())
        );
        let labels = format!("origin=\"web\",outcome=\"{outcome}\",reason=\"{reason}\"");
        assert_eq!(nodes[0].metric(&format!("smartswitch_content_requests_total{{{labels}}}")), 1.0);
        let is_logged =
            |line: &str| line.contains(&format!("outcome=\"{outcome}\"")) && line.contains(reason);
        wait("the line", || nodes.log(0).lines().any(is_logged).then_some(()));
    }
    assert_eq!(
        nodes[0].metric("smartswitch_content_served_bytes_total{origin=\"web\",from=\"origin\"}"),
        12.0
    );
    assert_eq!(
        nodes[0].metric("smartswitch_content_wait_seconds_count{origin=\"web\",outcome=\"bypass\"}"),
        2.0
    );
}

#[test]
fn an_open_connection_follows_its_address_to_another_origin() {
    let [old, new] =
        [b"body: old\n", b"body: new\n"].map(|file| Origin::start(move |request| request.file("1", file)));
    let address = free_address().unwrap();
    let listen = format!("listen = '{address}'");
    let nodes = Nodes::start_each([&(old.section("old", &listen) + &new.section("new", "")), ""]);
    let client = crate::support::connect(address.into());
    let read = || {
        (&client).write_all(b"GET /a HTTP/1.1\r\nhost: node\r\n\r\n").unwrap();
        BufReader::new(&client).lines().map(Result::unwrap).find(|line| line.starts_with("body:")).unwrap()
    };
    assert_eq!(read(), "body: old");
    nodes.configure(0, &(old.section("old", "") + &new.section("new", &listen)));
    nodes.shell.run(&nodes.command(0, "reload"));
    assert_eq!(read(), "body: new");
}

#[test]
fn a_reload_adds_changes_and_removes_an_origin() {
    // Both servers give their file the same tag and length.
    let (files, release) = ([1, 2].map(|seed| random(seed, 2 * MIB)), Flag::new());
    let [old, new] =
        files.map(|file| Origin::start(move |request| request.file("1", file).hold(MIB, release)));
    let (nodes, [first, second]) = (Nodes::start(""), [(); 2].map(|()| free_address().unwrap()));
    let reload = |text: &str| {
        nodes.configure(0, text);
        nodes.shell.run(&nodes.command(0, "reload"));
    };
    let wait_status =
        |status| wait("the other node", || (get(&nodes.url(1, "web/a"), &[]).status == status).then_some(()));
    reload(&old.section("web", &format!("listen = '{first}'")));
    let running = begin("GET", &format!("http://{first}/a"), &[], b"").unwrap();
    reload(&new.section("web", &format!("listen = '{first}'")));
    release.set();
    Received::read(running).assert(200, files[0]);
    get(&format!("http://{first}/a"), &[]).assert(200, files[1]);
    wait_status(200);

    reload(&old.section("web", &format!("listen = '{second}'")));
    get(&format!("http://{second}/a"), &[]).assert(200, files[0]);
    // The other node answers 421 until the directory has told it of the change.
    let informed = || Some(get(&nodes.url(1, "web/a"), &[])).filter(|reply| reply.status != 421);
    wait("the changed origin", informed).assert(200, files[0]);
    wait("the end of the first listener", || TcpStream::connect(first).err());

    // A reload that cannot listen changes nothing.
    nodes.configure(0, &new.section("web", &format!("listen = '{}'", old.address)));
    nodes.shell.assert_fails(&nodes.command(0, "reload"), &old.address.to_string());
    get(&format!("http://{second}/a"), &[]).assert(200, files[0]);

    reload("");
    wait("the end of the second listener", || TcpStream::connect(second).err());
    wait_status(404);
    assert_eq!(get(&nodes.url(0, "web/a"), &[]).status, 404);
}

#[test]
fn requests_are_logged_on_demand_and_without_secrets() {
    let origin = Origin::start(|request| request.file("1", b"file"));
    let nodes = Nodes::start_each([&format!("log_requests = true\n{}", origin.section("web", "")), ""]);
    get(&nodes.url(1, "folder-1/quiet"), &[]);
    let paths = ["web/weights", "folder-0/missing"];
    paths.iter().for_each(|path| _ = get(&nodes.url(0, &format!("{path}?signature=hidden")), TOKEN));
    let log =
        wait("the lines", || Some(nodes.log(0)).filter(|log| paths.iter().all(|path| log.contains(path))));
    assert_eq!(log.lines().filter(|line| line.contains("request") && line.contains(paths[0])).count(), 1);
    assert!(!log.contains("hidden") && !log.contains("Bearer") && !nodes.log(1).contains("quiet"));
}

/// `rclone sync` deletes the files that a listing leaves out.
#[test]
fn long_a_listing_has_all_files_of_a_big_folder() {
    let nodes = Nodes::start("");
    nodes.shell.run("mkdir folder-0/big; cd folder-0/big; seq 100500 | xargs touch");
    for node in 0..2 {
        let listing = get(&nodes.url(node, "folder-0/big/"), &[("accept", "application/json")]);
        assert_eq!(listing.status, 200, "{}", listing.body.escape_ascii());
        assert_eq!(serde_json::from_slice::<Vec<serde_json::Value>>(&listing.body).unwrap().len(), 100_500);
    }
}

#[test]
fn an_origin_learns_the_release_from_requests_without_a_user_agent() {
    let origin = Origin::start(|request| request.file("1", b"one"));
    let nodes = Nodes::start(&origin.section("web", ""));
    nodes.shell.run(&format!("curl -fsS -H User-Agent: {}", nodes.url(0, "web/a")));
    assert_eq!(origin.requests()[0].header("user-agent"), concat!("smartswitch/", env!("CARGO_PKG_VERSION")));
}

#[test]
fn get_follows_a_redirect_only_within_the_node() {
    let elsewhere = Origin::start(|request| request.file("1", b"other"));
    let away = format!("http://{}/file", elsewhere.address);
    let origin = Origin::start(move |request| match (request.target.as_str(), request.header("x-key")) {
        ("/near", _) => Reply::new(302, "").with("location", "/file"),
        ("/far", _) => Reply::new(302, "").with("location", &away),
        (_, "good") => request.file("1", b"content"),
        _ => Reply::new(403, "a key is missing"),
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    assert_eq!(nodes.shell.run(&nodes.command(0, "get web/near -o - -H 'X-Key: good'")), "content");
    nodes.shell.assert_fails(&nodes.command(0, "get web/near"), "a key is missing");
    nodes.shell.assert_fails(&nodes.command(0, "get web/far -H 'X-Key: good'"), "add it to `follow`");
    assert!(elsewhere.requests().is_empty());
}

#[test]
fn get_obeys_the_proxy_settings_of_the_environment() {
    let nodes = Nodes::start("");
    nodes.shell.write("folder-0/file", "content");
    let proxy = Origin::start(|_| Reply::new(502, "this is the proxy"));
    // The name `localhost` exempts only the admin server: the files are at an IP address.
    let command = nodes.command(0, "get folder-0/file -o -").replace("127.0.0.1", "localhost");
    let with = |exempt: &str| {
        let proxy = format!("http_proxy=http://{} no_proxy='localhost,{exempt}'", proxy.address);
        format!("unset HTTP_PROXY NO_PROXY; {proxy} {command}")
    };
    for exempt in ["*", "127.*", "127.", "127.0.0.1", "127.0.0.0/8"] {
        assert_eq!(nodes.shell.run(&with(exempt)), "content");
    }
    for exempt in ["", "127", "12.*"] {
        nodes.shell.assert_fails(&with(exempt), "this is the proxy");
    }
}
