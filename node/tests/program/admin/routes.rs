//! All routes of the admin server, as a user without rights gets them from a node that has private data.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddrV4;
use std::path::Path;
use std::process::Command;

use cluster_tests::browser::{Browser, curl};
use cluster_tests::loopback::free_address;
use cluster_tests::nginx::Nginx;

use crate::support::fleet::Fleet;
use crate::support::{
    Node, SMARTSWITCH, agent, assert_has, fresh_directory, said, smartswitch, wait_true, write_config,
};

/// A part of each key, path and private value of the configuration.
const SECRET: &str = "secret";
const KEY: &str = "session:secret-key";
const TOKEN: &str = "0123456789abcdef";
/// Valid arguments for all routes that read. They name nothing secret, and leave the routes that change something without theirs.
const QUERY: &str = "prefix=/&path=/web&source=clicks&where=true&last=1&user=root";
/// The routes that each address in `allow` may get.
const MONITORING: [&str; 11] = [
    "/",
    "/api/directory",
    "/api/fleet",
    "/api/fleet/names",
    "/api/status",
    "/healthz",
    "/healthz/kafka",
    "/icon.svg",
    "/metrics",
    "/page.css",
    "/page.js",
];

/// Returns each path that the source gives to a router, so that a new route is tested too.
fn routes() -> BTreeSet<String> {
    let mut grep = Command::new("grep");
    grep.args(["-rhoP", "--include=*.rs", r#"(\.route\(\s*"|"(?=/api/))\K/[\w./{}-]*(?=")"#]);
    grep.args(["node", "fabric", "naming", "stream", "hdfs-bridge", "memcached-bridge"]);
    let found = said(grep.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("..")), 0);
    found.lines().map(|path| path.replace("{part}", "kafka").replace(['{', '}'], "")).collect()
}

/// Returns the status and the whole response of a request from the user `nobody`.
fn as_nobody(node: &Node, method: &str, path: &str, header: &str) -> (u16, String) {
    let mut curl = Command::new("setpriv");
    curl.args(["--reuid", "nobody", "curl", "-qsi", "--noproxy", "*", "-m", "20", "-H", "x-smartswitch: 1"]);
    let url = format!("http://{}{path}?{QUERY}", node.admin);
    let response = said(curl.args(["-X", method, "-H", header, &url]), 0);
    (response.split(' ').nth(1).unwrap().parse().unwrap(), response)
}

/// Starts a proxy for the admin server. Its clients have no right by their user.
fn proxy_to(node: &Node) -> (SocketAddrV4, Nginx) {
    let proxy = free_address().unwrap();
    let location = format!("location / {{ proxy_pass http://{}; proxy_set_header Via proxy; }}", node.admin);
    (proxy, Nginx::start(&fresh_directory(), proxy.into(), "", &location).unwrap())
}

#[test]
fn root_a_user_without_rights_finds_no_data_on_any_route() {
    let folder = fresh_directory();
    let origin = free_address().unwrap();
    fs::create_dir(folder.join("secret-url")).unwrap();
    fs::write(folder.join("secret-url/secret-path"), "secret-body").unwrap();
    let _nginx = Nginx::start(&folder, origin.into(), "", &format!("root {folder:?};")).unwrap();
    let token_file = write_config("routes-token", TOKEN);
    let servers = Fleet::start("routes-servers", 1, "");
    let text = format!(
        r#"admin = {{ listen = "127.0.0.1:0", token_file = {token_file:?} }}
        directory = {{}}
        content = {{ listen = "127.0.0.1:0", disk = {folder:?}, capacity = "1GiB" }}
        origin = [{{ name = "web", url = "http://robot:secret-password@{origin}/secret-url/", fleet = true }}]
        pool = [{{ name = "web", listen = "127.0.0.1:0", server = [{{ name = "{}" }}] }}]
        hdfs = {{ cluster = "test", namenodes = ["127.0.0.1:1"], listen = "127.0.0.1:0", data = "127.0.0.1:0" }}
        [kafka]
        listen = "127.0.0.1:0"
        brokers = ["127.0.0.1:1"]
        view = [{{ topic = "errors", source = "clicks", where = 'value.matches("(secret-predicate")' }}]"#,
        servers.servers[0].address()
    );
    let node = Node::start_file(&write_config("routes", &text));
    let with_token = |path| as_nobody(&node, "GET", path, &format!("authorization: Bearer {TOKEN}")).1;
    wait_true("the published file", || {
        said(&mut curl(&format!("http://{}/web/secret-path", node.address("files http://"))), 0);
        with_token("/api/directory/ls").contains("secret-path")
    });
    node.run("directory split /web/secret-bound", 0);
    wait_true("the data, for the owner of the token", || {
        node.ask(&format!("get {KEY}\r\n").repeat(20));
        [
            ("/api/status", KEY),
            ("/api/status", "secret-bound"),
            ("/api/status", "secret-predicate"),
            ("/api/fleet", "secret-predicate"),
            ("/api/directory", "secret-bound"),
            ("/api/content/describe", "secret-url"),
            ("/api/content/cached", "secret-path"),
        ]
        .iter()
        .all(|(path, data)| with_token(path).contains(data))
    });

    let routes = routes();
    assert!(routes.contains("/api/kafka/try") && routes.contains("/api/config"), "{routes:?}");
    let mut open = Vec::new();
    for path in &routes {
        for method in ["GET", "POST"] {
            node.ask(&format!("get {KEY}\r\n").repeat(20));
            let (status, response) = as_nobody(&node, method, path, "authorization: Bearer wrong");
            assert!(!response.contains(SECRET), "{method} {path}: {response}");
            match status {
                401 => assert_has(&response, &["as root", "SMARTSWITCH_TOKEN"]),
                404 | 405
                    if !path.starts_with("/api/") && !(method == "GET" && MONITORING.contains(&&**path)) => {}
                _ => open.push(format!("{method} {path}")),
            }
        }
    }
    assert_eq!(open, MONITORING.map(|path| format!("GET {path}")));
    let status = as_nobody(&node, "GET", "/api/status", "a: b").1;
    assert_has(&status, &["\"key\":\"#", "`errors` is not served: (hidden"]);
}

#[test]
fn a_monitor_lists_a_folder_but_no_cached_files() {
    let folder = fresh_directory();
    fs::write(folder.join("listed.txt"), "text").unwrap();
    let text = format!(
        "admin.listen = '127.0.0.1:0'\ncontent.listen = '127.0.0.1:0'\n\
         origin = [{{ name = 'files', path = {folder:?} }}, {{ name = 'web', url = 'http://127.0.0.1:1/' }}]"
    );
    let node = Node::start_file(&write_config("monitor-ls", &text));
    let (proxy, _nginx) = proxy_to(&node);
    let run = |words: &[&str], code| smartswitch(&[words, &["--admin", &proxy.to_string()]].concat(), code);
    assert_has(&run(&["ls", "files"], 0), &["listed.txt"]);
    assert_has(&run(&["get", "files/listed.txt", "-o", "-"], 0), &["text"]);
    assert_has(&run(&["ls", "web"], 1), &["SMARTSWITCH_TOKEN"]);
}

#[test]
fn a_command_on_the_nodes_machine_bypasses_the_proxy_of_its_environment() {
    let node = Node::start_configured("no-proxy", "", "");
    let proxy = format!("http://{}", free_address().unwrap());
    said(node.command("reload").envs([("http_proxy", &*proxy), ("no_proxy", ""), ("NO_PROXY", "")]), 0);
}

#[test]
fn the_cache_does_not_lend_its_clients_the_right_of_the_node() {
    let admin = free_address().unwrap();
    let text = format!(
        "admin.listen = '{admin}'\ndirectory = {{}}\ncontent.listen = '127.0.0.1:0'\n\
         origin = [{{ name = 'admin', url = 'http://{admin}/' }}]"
    );
    let node = Node::start_file(&write_config("own-admin", &text));
    let status = |path| {
        let url = format!("http://{}/admin/api/{path}", node.address("files http://"));
        agent().get(url).call().unwrap().status().as_u16()
    };
    assert_eq!(["status", "directory/backup"].map(status), [200, 401]);
}

#[test]
fn the_page_and_the_commands_show_keys_to_the_owner_of_the_token() {
    let servers = Fleet::start("page-token-servers", 1, "");
    let token_file = write_config("page-token", TOKEN);
    let text = format!(
        "admin = {{ listen = '127.0.0.1:0', token_file = {token_file:?} }}\n\
         pool = [{{ name = 'web', listen = '127.0.0.1:0', server = [{{ name = '{}' }}] }}]",
        servers.servers[0].address()
    );
    let node = Node::start_file(&write_config("page-rights", &text));
    let (proxy, _nginx) = proxy_to(&node);
    let browser = Browser::start();
    browser.open(&format!("http://{proxy}/"));
    let wait_for_key = |shown: &str| {
        wait_true(shown, || {
            node.ask(&format!("get {KEY}\r\n").repeat(20));
            browser.evaluate(&format!("{shown}.test(document.body.innerText)")) == true
        });
    };
    let enter = |token: &str| {
        browser.evaluate("document.getElementById('token').select()");
        browser.evaluate("document.getElementById('token').focus()");
        browser.press(&format!("{token}\u{e007}"));
    };
    wait_for_key("/#[0-9a-f]{16}/");
    browser.wait_for_text("footer", &["are hidden"]);
    enter("wrong");
    browser.wait_for_text("footer", &["does not accept"]);
    enter(TOKEN);
    wait_for_key(&format!("/{KEY}/"));
    browser.wait("document.getElementById('unlock').hidden");

    let top = |token| {
        let mut command = Command::new(SMARTSWITCH);
        command.args(["top", "--once", "--json", "--admin", &proxy.to_string()]);
        node.ask(&format!("get {KEY}\r\n").repeat(20));
        said(command.env("SMARTSWITCH_TOKEN", token), 0)
    };
    wait_true("the key in `top`", || top(TOKEN).contains(KEY));
    assert!(!top("wrong").contains(KEY));
}
