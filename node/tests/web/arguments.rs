//! Commands accept the URLs that other commands print, and fail for what the fleet does not know.

use crate::client::{get, send};
use crate::nodes::{LISTEN, Nodes, listener};
use crate::origin::{Origin, Reply};
use crate::support::wait;

fn is_cached(nodes: &Nodes, node: usize, path: &str) -> bool {
    ["memory", "disk"].contains(&get(&nodes.url(node, path), &[]).header("x-cache"))
}

/// Reads a file until the node has cached it.
fn cache(nodes: &Nodes, node: usize, path: &str) {
    wait(path, || is_cached(nodes, node, path).then_some(()));
}

#[test]
fn forget_purges_a_file_by_each_of_its_urls() {
    let origin = Origin::start(|request| request.file("1", b"file"));
    let server = format!("http://{}", origin.address);
    let inner = format!("[[origin]]\nname = 'inner'\nurl = '{server}/a/'\n");
    let nodes = Nodes::start_each([&(origin.section("web", LISTEN) + &inner), ""]);
    let path = "web/a/b%20c%3F";
    cache(&nodes, 0, path);
    let shown = nodes.shell.run(&nodes.command(0, "where 'web/a/b c?'"));
    let printed = shown.split("  ").next().unwrap();
    for (node, argument) in [
        (0, printed),
        (1, printed),
        (0, &format!("{}/a/b%20c%3F", listener(&nodes[0], "web"))),
        (0, &nodes.url(0, path).replace("127.0.0.1", "cache.example")),
        (1, &format!("{server}/a/b%20c%3F?signature=secret#top")),
        (0, &format!("{path}?signature=secret")),
        (0, "web/a/b c?"),
    ] {
        cache(&nodes, 0, path);
        nodes.shell.run(&nodes.command(node, &format!("forget '{argument}'")));
        assert!(!is_cached(&nodes, 0, path), "{argument}");
    }
    nodes.shell.run("test -s data-0/records && ! grep -q secret data-0/records");

    let both = ["web/a/x", "inner/x"];
    both.iter().for_each(|path| cache(&nodes, 0, path));
    nodes.shell.run(&nodes.command(0, &format!("forget {server}/a/x")));
    assert_eq!(both.map(|path| is_cached(&nodes, 0, path)), [false; 2]);
}

#[test]
fn get_ls_and_where_accept_urls() {
    let origin = Origin::start(|request| match request.target.as_str() {
        "/a/file" => request.file("1", b"file"),
        "/a/file?v=2" => request.file("2", b"second"),
        "/a/page/" => request.file("1", b"a page!"),
        _ => Reply::new(404, ""),
    });
    let nodes = Nodes::start_each([&origin.section("web", ""), ""]);
    let run = |arguments: String| nodes.shell.run(&nodes.command(1, &arguments));
    for base in [nodes.url(1, "web"), format!("http://{}", origin.address)] {
        for (path, body) in [("a/file", "file"), ("a/file?v=2", "second"), ("a/page/", "a page!")] {
            assert_eq!(run(format!("get '{base}/{path}' -o -")), body);
            let shown = run(format!("where '{base}/{path}'"));
            let url = nodes.url(1, &format!("web/{path}"));
            assert!(shown.starts_with(&format!("{url}  {} B", body.len())), "{shown}");
        }
        assert!(run(format!("get '{base}/a/file?v=2' --nodes 'node 2'")).ends_with("has it, 6 B"));
        wait("the list", || run(format!("ls {base}/a")).contains("page/").then_some(()));
    }
    assert!(run("where web/a/page/".to_owned()).contains("/web/a/page/  7 B"));
}

#[test]
fn a_purge_of_something_unknown_fails_and_is_not_logged() {
    let origin = Origin::start(|request| request.file("1", b"file"));
    let nodes = Nodes::start(&origin.section("web", ""));
    nodes.shell.run(&nodes.command(0, "forget web/never-read"));
    for (arguments, message) in [
        ("wbe/typo", "no node has an origin `wbe`"),
        ("Web/typo", "no node has an origin `Web`"),
        ("typo", "no node has an origin `typo`"),
        ("'web/typo*'", "`*` is not a wildcard"),
        ("https://other.example/web/typo", "give ORIGIN/PATH"),
        (&nodes.url(0, "typo"), "no node has an origin `typo`"),
        ("web/typo --nodes 1,77", "does not know node 0000000000000077"),
        ("web/typo --nodes nobody", "no node has the id or name `nobody`"),
    ] {
        nodes.shell.assert_fails(&nodes.command(0, &format!("forget {arguments}")), message);
    }
    let route = format!("http://{}/api/content/forget?path=/typo&nodes=all", nodes[0].admin);
    assert_eq!(send("POST", &route, &[("x-smartswitch", "1")], b"").status, 404);
    nodes.shell.run("grep -q never-read data-0/records && ! grep -q typo data-0/records");

    cache(&nodes, 1, "web/a*");
    assert!(nodes.shell.run(&nodes.command(0, "forget 'web/a*'")).ends_with("has forgotten it"));
    assert!(!is_cached(&nodes, 1, "web/a*"));
}

#[test]
fn forget_purges_an_origin_that_was_removed_or_whose_node_is_down() {
    let mut nodes = Nodes::start_each(["[[origin]]\nname = 'old'\npath = '/etc'", ""]);
    nodes.shell.run(&nodes.command(0, "get old/passwd --nodes 2 --pin 1h"));
    nodes.configure(0, "");
    nodes.shell.run(&nodes.command(0, "reload"));
    wait("the removal", || (!nodes.shell.run(&nodes.command(0, "ls")).contains("old/")).then_some(()));
    nodes.shell.run(&nodes.command(0, "forget old"));
    assert_eq!(nodes[1].metric("smartswitch_content_pinned_bytes"), 0.0);

    nodes.stop(1);
    nodes.shell.assert_fails(&nodes.command(0, "forget folder-1/a"), "it will catch up when it returns");
}
