//! A new configuration for a running node: what is shown, what is taken on, and that no request is lost.

use std::io::{BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use crate::support::{Node, agent, ask_line, assert_has, line, refusal, wait, write_config};
use nix::sys::signal::Signal;

/// Requests that a client has under way.
const DEPTH: usize = 8;

/// Servers of a pool: nodes with nothing but the embedded store.
struct Servers(Vec<Node>);

impl Servers {
    fn start(count: usize) -> Self {
        Self((0..count).map(|_| Node::start()).collect())
    }

    /// A pool over the first `count` of them.
    fn pool(&self, name: &str, listen: &str, count: usize, more: &str) -> String {
        let server = |(index, node): (usize, &Node)| {
            format!("[[pool.server]]\nname = \"mc{index}\"\naddress = \"{}\"\n", node.memcached)
        };
        let servers: String = self.0.iter().enumerate().take(count).map(server).collect();
        format!("[[pool]]\nname = \"{name}\"\nlisten = \"{listen}\"\n{more}\n{servers}")
    }
}

/// A node that serves pools, and its configuration.
struct Proxy {
    node: Node,
    file: PathBuf,
}

const ADMIN: &str = "[admin]\nlisten = \"127.0.0.1:0\"\n";
const EMBEDDED: &str = "[embedded]\nlisten = \"127.0.0.1:0\"\n";

impl Proxy {
    fn start(name: &str, pools: &str) -> Self {
        let file = write_config(name, &format!("{ADMIN}{EMBEDDED}{pools}"));
        Self { node: Node::start_file(&file), file }
    }

    fn write(&self, pools: &str) {
        std::fs::write(&self.file, format!("{ADMIN}{EMBEDDED}{pools}")).unwrap();
    }

    /// Writes the configuration, and has the node reload it. That has to end with `code`. Returns the report.
    fn reload(&self, pools: &str, code: i32) -> String {
        self.write(pools);
        self.node.run("reload", code)
    }
}

fn connect(address: SocketAddr) -> BufReader<TcpStream> {
    BufReader::new(crate::support::connect(address))
}

/// Writes keys of its own again and again, some requests ahead of the replies, until told to stop. Every reply is `STORED`.
fn write_on(address: SocketAddr, client: usize, stop: &AtomicBool, done: &AtomicU64) {
    let mut connection = connect(address);
    let mut sent = 0;
    while !stop.load(Ordering::Relaxed) {
        let requests: String = (sent..sent + DEPTH)
            .map(|number| format!("set k{client}-{} 0 0 3\r\nabc\r\n", number % 100))
            .collect();
        // In two pieces: a request is cut in the middle.
        let (one, other) = requests.split_at(requests.len() / 2 + sent % 7);
        connection.get_mut().write_all(one.as_bytes()).unwrap();
        connection.get_mut().write_all(other.as_bytes()).unwrap();
        for _ in 0..DEPTH {
            assert_eq!(line(&mut connection), "STORED\r\n", "client {client}");
            done.fetch_add(1, Ordering::Relaxed);
        }
        sent += DEPTH;
    }
}

/// Reloads the node with each of `shapes` in turn, while so many clients write to `address`.
fn reload_under_load<'s>(
    proxy: &Proxy,
    address: SocketAddr,
    clients: usize,
    shapes: impl Iterator<Item = &'s String>,
) {
    let (stop, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let start = |client| {
        let (stop, done) = (Arc::clone(&stop), Arc::clone(&done));
        thread::spawn(move || write_on(address, client, &stop, &done))
    };
    let clients: Vec<_> = (0..clients).map(start).collect();
    for shape in shapes {
        let before = done.load(Ordering::Relaxed);
        proxy.reload(shape, 0);
        wait("requests after the reload", || (done.load(Ordering::Relaxed) > before + 200).then_some(()));
    }
    stop.store(true, Ordering::Relaxed);
    clients.into_iter().for_each(|client| client.join().unwrap());
}

#[test]
fn no_request_is_lost_while_pools_change() {
    let servers = Servers::start(3);
    let web = |count, more: &str| servers.pool("web", "127.0.0.1:0", count, more);
    let proxy = Proxy::start("reload-load", &web(1, ""));
    let address = proxy.node.pool("web");
    let shapes = [
        web(2, ""),
        web(3, "connections = 2"),
        web(1, "coherence = 'node'"),
        web(3, "coherence = 'node'\nlease_ms = 200"),
        web(2, ""),
    ];
    reload_under_load(&proxy, address, 6, shapes.iter().cycle().take(20));
    assert_eq!(ask_line(&mut connect(address), "version\r\n"), "VERSION 1.6.18\r\n");
}

#[test]
fn no_request_is_lost_while_a_route_changes() {
    let servers = Servers::start(3);
    let pool = |name: &str, count: usize| servers.pool(name, "127.0.0.1:0", count, "");
    let pools = format!("{}{}", pool("web", 1), pool("other", 2));
    let route =
        |keys: &str| format!("{pools}[[route]]\nname = \"front\"\nlisten = \"127.0.0.1:0\"\n{keys}\n");
    let shapes = [
        route("pool = \"web\""),
        route("pool = \"other\"\nfailover = [\"web\"]"),
        route("pool = \"web\"\nreplicas = [\"other\"]"),
        route("pool = \"other\"\n[[route.prefix]]\nprefix = \"k1\"\npool = \"web\""),
        route("pool = \"web\"\nwarm_from = \"other\""),
    ];
    let proxy = Proxy::start("reload-route", &shapes[0]);
    reload_under_load(&proxy, proxy.node.address("route front "), 4, shapes.iter().cycle().skip(1).take(10));
    proxy.write(&shapes[1]);
    let shown = proxy.node.run("reload --dry-run", 0);
    assert!(shown.contains("~ route.front.pool: \"web\" -> \"other\""), "{shown}");
    assert!(!shown.contains("restart"), "{shown}");
}

#[test]
fn idle_clients_follow_their_pool() {
    let servers = Servers::start(2);
    let proxy = Proxy::start("reload-idle", &servers.pool("web", "127.0.0.1:0", 1, ""));
    let mut client = connect(proxy.node.pool("web"));
    assert_eq!(ask_line(&mut client, "set k 0 0 1\r\n1\r\n"), "STORED\r\n");
    // Half of a request goes along.
    client.get_mut().write_all(b"delete ").unwrap();
    let moved = servers.pool("web", "127.0.0.1:0", 2, "").replace("mc0", "other");
    proxy.reload(&moved, 0);
    assert_eq!(ask_line(&mut client, "none\r\n"), "NOT_FOUND\r\n");
    proxy.node.wait_metric("smartswitch_proxy_connections", 1.0);
}

#[test]
fn a_pool_that_is_gone_closes_its_clients_and_a_new_one_is_served() {
    let servers = Servers::start(1);
    let pool = |name: &str| servers.pool(name, "127.0.0.1:0", 1, "");
    let proxy = Proxy::start(
        "reload-gone",
        &format!("{}{}", pool("a"), pool("b").replace(":0\"", ":1\"").replace("127.0.0.1:1", "127.0.0.2:0")),
    );
    let (mut a, mut b) = (connect(proxy.node.pool("a")), connect(proxy.node.pool("b")));
    assert_eq!(ask_line(&mut a, "version\r\n"), ask_line(&mut b, "version\r\n"));
    proxy.reload(&pool("a"), 0);
    assert_eq!(line(&mut b), "", "the end of the connection");
    assert_eq!(ask_line(&mut a, "version\r\n"), "VERSION 1.6.18\r\n");
}

#[test]
fn the_difference_is_shown_first() {
    let servers = Servers::start(2);
    let web = |count, more: &str| servers.pool("web", "127.0.0.1:0", count, more);
    let proxy = Proxy::start("reload-shown", &web(1, ""));
    assert!(proxy.node.run("reload --dry-run", 0).contains("nothing has changed"));
    proxy.write(&(web(2, "connections = 2") + "[telemetry]\nsample = 0.5\n"));
    for command in ["reload --dry-run", "reload --dry-run", "reload"] {
        assert_has(
            &proxy.node.run(command, 0),
            &[
                "+ pool.web.connections = 2\n",
                "+ pool.web.server.mc1.address = ",
                "+ telemetry.sample = 0.5   (needs a restart)\n",
                "effect: 2, that wait for a restart: 1\n",
            ],
        );
    }
    let text = proxy.node.run("reload --dry-run --json", 0);
    let report: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!(
        report["changes"].as_array().unwrap().len(),
        1,
        "what waits for a restart is shown on: {text}"
    );
    assert_eq!(report["changes"][0]["takes_effect"], "restart");
}

#[test]
fn a_file_with_errors_changes_nothing() {
    let servers = Servers::start(1);
    let good = servers.pool("web", "127.0.0.1:0", 1, "");
    let proxy = Proxy::start("reload-errors", &good);
    let mut client = connect(proxy.node.pool("web"));
    assert_has(&proxy.reload(&good.replace("listen", "lisen"), 1), &["lisen"]);
    assert_eq!(ask_line(&mut client, "version\r\n"), "VERSION 1.6.18\r\n");
    // An address that is taken: nothing changes either.
    proxy.reload(&good.replace("127.0.0.1:0", &proxy.node.admin.to_string()), 1);
    assert_eq!(ask_line(&mut client, "version\r\n"), "VERSION 1.6.18\r\n");
}

#[test]
fn a_reload_that_fails_in_one_part_changes_no_other() {
    let servers = Servers::start(2);
    let taken = servers.0[0].admin.to_string();
    let text = |count: usize, pool: &str, origin: &str| {
        let origin =
            format!("[[origin]]\nname = 'web-{count}'\nurl = 'http://127.0.0.1:1/'\nlisten = '{origin}'\n");
        format!("[content]\nlisten = '127.0.0.1:0'\n{origin}{}", servers.pool("web", pool, count, ""))
    };
    let any = "127.0.0.1:0";
    let proxy = Proxy::start("reload-undone", &text(1, any, any));
    for (pool, origin) in [(any, taken.as_str()), (taken.as_str(), any)] {
        assert_has(&proxy.reload(&text(2, pool, origin), 1), &[&taken, "keeps its previous configuration"]);
        let status = proxy.node.http("/api/status").1;
        assert!(
            status.contains("web-1") && !status.contains("web-2") && !status.contains("\"mc1\""),
            "{status}"
        );
    }
}

#[test]
fn sighup_reloads() {
    let servers = Servers::start(2);
    let proxy = Proxy::start("reload-hangup", &servers.pool("web", "127.0.0.1:0", 1, ""));
    proxy.write(&servers.pool("web", "127.0.0.1:0", 2, ""));
    proxy.node.signal(Signal::SIGHUP);
    wait("the second server", || proxy.node.http("/api/status").1.contains("\"mc1\"").then_some(()));
}

#[test]
fn a_reload_must_be_asked_for_by_more_than_a_page() {
    let proxy = Proxy::start("reload-header", "");
    assert_eq!(proxy.node.post_as_page("/api/reload"), 403);
    let url = format!("http://{}/api/reload", proxy.node.admin);
    assert_eq!(agent().post(&url).header("x-smartswitch", "test").send_empty().unwrap().status(), 200);
}

#[test]
fn a_second_node_does_not_share_the_address_of_a_pool_or_route() {
    let servers = Servers::start(1);
    let route = "[[route]]\nname = \"front\"\nlisten = \"127.0.0.1:0\"\npool = \"web\"\n";
    let first =
        Proxy::start("second-first", &format!("{}{route}", servers.pool("web", "127.0.0.1:0", 1, "")));
    let run = |listens: [SocketAddr; 2]| {
        let [pool, front] = listens.map(|listen| listen.to_string());
        let pools = format!("{}{}", servers.pool("web", &pool, 1, ""), route.replace("127.0.0.1:0", &front));
        refusal(&write_config("second", &format!("{ADMIN}{EMBEDDED}{pools}")))
    };
    let free = "127.0.0.1:0".parse().unwrap();
    let (pool, front) = (first.node.pool("web"), first.node.address("route front "));
    for (listens, taken, key) in
        [([pool, free], pool, "`listen` in [[pool]]"), ([free, front], front, "`listen` in [[route]]")]
    {
        let owner = format!("smartswitch (process {}) is using it: stop that process", first.node.pid());
        assert_has(&run(listens), &[&taken.to_string(), &owner, key]);
    }
}

#[test]
fn an_address_that_a_pool_leaves_is_closed_and_may_be_taken_again() {
    let servers = Servers::start(1);
    let proxy = Proxy::start("reload-moves", &servers.pool("web", "127.0.0.1:0", 1, ""));
    let mut at = proxy.node.pool("web");
    let mut move_to = |host: &str| {
        let to = SocketAddr::new(host.parse().unwrap(), at.port());
        proxy.reload(&servers.pool("web", &to.to_string(), 1, ""), 0);
        std::mem::replace(&mut at, to)
    };
    for host in ["127.0.0.2", "127.0.0.1"] {
        let left = move_to(host);
        wait("the old address to be closed", || TcpStream::connect(left).err());
        let to = SocketAddr::new(host.parse().unwrap(), left.port());
        assert_eq!(ask_line(&mut connect(to), "version\r\n"), "VERSION 1.6.18\r\n");
    }
    // While the node still listens at a part of it.
    move_to("0.0.0.0");
}

#[test]
fn the_built_in_server_takes_on_changed_passwords() {
    let file = write_config("reloaded-users", "alice:old\n");
    let node = Node::start_configured("reload-passwords", "", &format!("password_file = {file:?}"));
    let logs_in = |password: &str| {
        ask_line(&mut connect(node.memcached), &format!("set a 0 0 9\r\nalice {password}\r\n"))
            == "STORED\r\n"
    };
    std::fs::write(&file, "no colon\n").unwrap();
    assert!(node.run("reload --dry-run", 1).contains("write `user:password`"));
    std::fs::write(&file, "alice:new\n").unwrap();
    assert_eq!(["old", "new"].map(logs_in), [true, false]);
    node.run("reload", 0);
    assert_eq!(["old", "new"].map(logs_in), [false, true]);
}
