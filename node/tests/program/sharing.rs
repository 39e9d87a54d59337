//! `smartswitch config`: origins and pools that are configured once for the fleet.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::support::pair::configurations;
use crate::support::{Node, agent, ask, assert_has, fresh_directory, smartswitch, wait};

const SHARED: &str = "fleet = true";

/// A node's configuration and data, which outlast its process.
struct Machine {
    file: PathBuf,
    base: String,
}

impl Machine {
    /// Returns two machines of one fleet. The first one has the only voter.
    fn pair() -> [Self; 2] {
        configurations(&fresh_directory()).map(|text| {
            let home = fresh_directory();
            let base = text.replace("[node]\n", &format!("[node]\ndata = {home:?}\n"));
            let machine = Self { file: home.join("node.toml"), base };
            machine.write("");
            machine
        })
    }

    fn write(&self, sections: &str) {
        fs::write(&self.file, self.base.clone() + sections).unwrap();
    }

    fn start(&self) -> Node {
        Node::start_file(&self.file)
    }
}

fn start_both(machines: [&Machine; 2]) -> [Node; 2] {
    let nodes = machines.map(Machine::start);
    for node in &nodes {
        wait("both nodes", || (node.http("/api/fleet").1.matches("\"healthy\"").count() == 2).then_some(()));
    }
    nodes
}

/// Starts a server whose key `who` has the value `letter`.
fn server(letter: char) -> Node {
    let node = Node::start();
    assert_eq!(node.ask(&format!("set who 0 0 1\r\n{letter}\r\n")), "STORED\r\n");
    node
}

fn pool(server: &Node, more: &str) -> String {
    let servers = format!("server = [{{ name = 'mc', address = '{}' }}]", server.memcached);
    format!("[[pool]]\nname = 'web'\nlisten = '127.0.0.1:0'\ncoherence = 'node'\n{servers}\n{more}\n")
}

/// Returns an origin that stands for the admin server of `server`.
fn origin(server: &Node, more: &str) -> String {
    format!("[[origin]]\nname = 'site'\nurl = 'http://{}/'\n{more}\n", server.admin)
}

/// Returns the letter of the server behind a node's pool, if the node has the pool.
fn letter(node: &Node) -> Option<char> {
    let parts = node.status()["parts"].to_string();
    let address: SocketAddr =
        parts.split('"').find_map(|text| text.strip_prefix("pool web ")?.parse().ok())?;
    Some(wait("a value", || ask(address, "get who\r\n").lines().nth(1)?.chars().next()))
}

fn serves_origin(node: &Node) -> bool {
    let url = format!("http://{}/site/healthz", node.address("files http://"));
    agent().get(url).call().unwrap().status() == 200
}

#[test]
fn the_first_pool_and_the_first_origin_need_no_restart() {
    let ([machine, _], a) = (Machine::pair(), server('a'));
    let node = machine.start();
    machine.write(&(pool(&a, "") + &origin(&a, "")));
    let report = node.run("reload", 0);
    assert!(!report.contains("restart"), "{report}");
    assert_eq!((letter(&node), serves_origin(&node)), (Some('a'), true));
}

#[test]
fn a_returning_node_serves_no_client_with_its_old_pools_and_origins() {
    let [one, two] = Machine::pair();
    let [a, b] = ['a', 'b'].map(server);
    let [first, second] = start_both([&one, &two]);
    one.write(&(pool(&a, SHARED) + &origin(&a, SHARED)));
    first.run("config apply", 0);
    drop(second);
    one.write(&pool(&b, SHARED));
    first.run("config apply", 0);
    let began = Instant::now();
    let second = two.start();
    let served = std::thread::scope(|scope| {
        let has_origin = scope.spawn(|| serves_origin(&second));
        (ask(second.address("pool web "), "get who\r\n"), has_origin.join().unwrap())
    });
    let has_given_up_waiting = began.elapsed() >= Duration::from_secs(3);
    assert!(
        served == ("VALUE who 0 1\r\nb\r\nEND\r\n".to_owned(), false) || has_given_up_waiting,
        "{served:?}"
    );
}

#[test]
fn long_a_change_reaches_all_nodes_and_is_rolled_back() {
    let ([one, two], a, b) = (Machine::pair(), server('a'), server('b'));
    one.write(&pool(&a, ""));
    let [first, second] = start_both([&one, &two]);
    assert_has(&first.run("config apply", 1), &["nothing is shared yet"]);
    assert_eq!(first.post_as_page("/api/config/apply"), 403);
    let proxied = agent().post(format!("http://{}/api/config/rollback", first.admin)).header("via", "proxy");
    assert_eq!(proxied.header("x-smartswitch", "1").send_empty().unwrap().status(), 401);

    // Both operators have further edits that they have not reloaded.
    one.write(&(pool(&b, SHARED) + &origin(&a, "")));
    two.write("[[origin]\nname = ");
    assert_has(&first.run("config diff", 0), &["+ pool.web.listen", "would replace version 0"]);
    assert_eq!(first.run("config apply", 0).matches("applied version 1").count(), 2);
    assert_eq!((letter(&first), letter(&second), serves_origin(&first)), (Some('b'), Some('b'), false));

    for (text, reason) in [
        (pool(&a, "fleet = true\nlease_ms = 'long'"), "node.toml:"),
        (pool(&a, "fleet = true\npassword_file = '/nonexistent'"), "cannot read /nonexistent"),
        (pool(&a, "fleet = 'true'"), "not a boolean"),
        (origin(&a, SHARED).replace("://", "://user:secret@"), "cannot be shared"),
        ("[[pool".to_owned(), "not TOML"),
    ] {
        one.write(&text);
        assert_has(&first.run("config apply", 1), &[reason]);
    }
    assert_has(&second.run("config show", 0), &["# Version 1.", &b.memcached.to_string()]);

    two.write(&origin(&a, SHARED));
    assert_has(&second.run("config apply", 0), &["+ origin.site.url", "pool.web stays"]);
    assert_eq!((letter(&second), serves_origin(&first)), (Some('b'), true));
    assert_has(&second.run("config apply --remove pool.web", 0), &["- pool.web.listen"]);
    assert_eq!((letter(&first), letter(&second)), (None, None));
    assert_has(&first.run("config rollback", 0), &["version 4 is stored"]);
    assert_eq!((letter(&first), letter(&second)), (Some('b'), Some('b')));

    two.write(&pool(&a, ""));
    assert_has(&second.run("reload", 0), &["a local section overrides pool.web"]);
    assert_eq!(letter(&second), Some('a'));
    wait("the override", || first.run("status --all", 0).contains("override pool.web").then_some(()));
}

#[test]
fn long_a_node_keeps_the_last_version_that_it_could_apply() {
    let ([one, two], a, b) = (Machine::pair(), server('a'), server('b'));
    let [first, second] = start_both([&one, &two]);
    drop(second);
    one.write(&pool(&a, SHARED));
    assert_has(&first.run("config apply", 0), &["applied version 1", "down or silent"]);
    let second = two.start();
    assert_eq!(wait("the missed version", || letter(&second)), 'a');

    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    one.write(&(pool(&b, SHARED).replace("127.0.0.1:0", &address) + &origin(&a, SHARED)));
    assert_has(&first.run("config apply", 1), &["FAILED: cannot apply shared version 2", &address]);
    let await_fault =
        |node: &Node| wait("the fault", || (node.status()["config"]["failed"] == 2).then_some(()));
    await_fault(&second);

    drop((first, second));
    two.write("[[route]]\nname = 'local'\nlisten = '127.0.0.1:0'\npool = 'web'\n");
    assert_has(&smartswitch(&["check", two.file.to_str().unwrap()], 0), &["includes version 1"]);
    let second = two.start();
    await_fault(&second);
    assert_has(&second.run("status", 1), &["FAULT: cannot apply", "config rollback"]);
    assert_eq!((letter(&second), serves_origin(&second)), (Some('a'), false));
    assert_eq!(second.http("/healthz/content").0, 200);

    drop(taken);
    second.run("reload", 0);
    wait("the mended version", || (second.status()["config"]["version"] == 2).then_some(()));
    assert_eq!((letter(&second), serves_origin(&second)), (Some('b'), true));
}
