//! Faults that involve several nodes, as `status`, the health checks and the metrics show them.

use std::fs;
use std::net::{SocketAddrV4, TcpListener};
use std::path::PathBuf;
use std::time::Duration;

use cluster_tests::config::{fabric_section, peer_section};
use cluster_tests::loopback::free_address;
use cluster_tests::wait::until_counting_pauses;
use nix::sys::signal::Signal;

use crate::support::{Node, assert_has, fresh_directory, make_authority};

/// A CA for the nodes 1 and 2. Node 1 founds the directory, and replicas move only by commands.
struct Site {
    home: PathBuf,
    founder: SocketAddrV4,
}

impl Site {
    fn new() -> Self {
        let home = fresh_directory();
        make_authority(&home.join("pki"));
        Self { home, founder: free_address().unwrap() }
    }

    /// Writes the configuration of the machine with the address `listen`.
    fn configure(&self, id: u64, listen: SocketAddrV4, sections: &str) -> PathBuf {
        let home = self.home.display();
        let fabric = fabric_section(id, listen, &self.home.join("pki"));
        let peer = if id == 1 { String::new() } else { peer_section(1, self.founder) };
        let text = format!(
            "[node]\nid = '{id}'\nrack = 'r{id}'\ndata = '{home}/{listen}'\n[admin]\nlisten = '127.0.0.1:0'\n\
             {fabric}{peer}[directory]\nrebalance = false\n\
             [content]\nlisten = '127.0.0.1:0'\n{sections}"
        );
        let file = self.home.join(format!("{listen}.toml"));
        fs::write(&file, text).unwrap();
        file
    }

    fn start(&self, id: u64) -> Node {
        let listen = if id == 1 { self.founder } else { free_address().unwrap() };
        Node::start_file(&self.configure(id, listen, ""))
    }
}

/// Repeats a command until it ends with `code` and prints `words`. Returns its output.
pub(crate) fn wait_for(node: &Node, command: &str, code: i32, words: &str) -> String {
    let mut text = String::new();
    let waited = until_counting_pauses(command, Duration::from_secs(90), Duration::from_millis(250), || {
        let output = node.command(command).output().unwrap();
        text = String::from_utf8(output.stdout).unwrap();
        (output.status.code() == Some(code) && text.contains(words)).then_some(())
    });
    assert!(waited.is_ok(), "`{command}` does not end with {code} and `{words}`: {text}");
    text
}

/// Waits for a fault of the directory, and checks that all views have it while the node serves.
fn wait_for_fault(node: &Node, cause: &str, words: &str) -> String {
    let text = wait_for(node, "status", 1, words);
    wait_for(node, "status --all", 1, words);
    assert_has(&node.http("/metrics").1, &[&format!("smartswitch_directory_fault{{cause=\"{cause}\"}} 1")]);
    let codes = ["/healthz/directory", "/healthz", "/healthz/content"].map(|path| node.http(path).0);
    assert_eq!(codes, [503, 200, 200]);
    text
}

#[test]
fn a_node_without_a_replica_is_healthy_once_it_has_the_directory() {
    let site = Site::new();
    let second = site.start(2);
    assert_has(&second.run("status --all", 1), &["degraded (1)", "may be incomplete"]);
    let _first = site.start(1);
    wait_for(&second, "status --all", 0, "healthy (2)");
    assert_has(&second.run("status", 0), &["(node 0000000000000002)"]);
    assert_eq!(second.metric("smartswitch_directory_waits"), 0.0);
}

#[test]
fn nodes_that_disagree_about_a_pool_or_an_origin_are_named() {
    let sections = |server: u16, origin: u16| {
        format!(
            "[[pool]]\nname = 'sessions'\nlisten = '127.0.0.1:0'\nserver = [{{ name = '127.0.0.1:{server}' }}]\n\
             [[origin]]\nname = 'web'\nurl = 'http://127.0.0.1:{origin}/'\n"
        )
    };
    let servers = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [one, other] = servers.each_ref().map(|server| server.local_addr().unwrap().port());
    let (site, listen) = (Site::new(), free_address().unwrap());
    let first = Node::start_file(&site.configure(1, site.founder, &sections(one, one)));
    let second = Node::start_file(&site.configure(2, listen, &sections(other, one)));
    let text = wait_for(&first, "status --all", 1, "pool `sessions` differs from that of node 1");
    assert!(!text.contains("origin `web`"), "{text}");
    assert_ne!(first.metric("smartswitch_setting_digest"), second.metric("smartswitch_setting_digest"));
    site.configure(2, listen, &sections(one, other));
    second.run("reload", 0);
    wait_for(&first, "status --all", 0, "origin `web` of node 2 differs from that of node 1 in: url");
}

#[test]
fn long_settings_beyond_64_kib_are_compared() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = server.local_addr().unwrap();
    // A route has a digest for each pool, so a few sections with long names make a large report.
    let sections = |pool_of_last_route: u32| {
        String::from_iter((1..=20).map(|number| {
            let pool = if number == 20 { pool_of_last_route } else { number };
            format!(
                "[[pool]]\nname = 'p{number:060}'\nlisten = '127.0.0.1:0'\nserver = [{{ name = '{server}' }}]\n\
                 [[route]]\nname = 'r{number:060}'\nlisten = '127.0.0.1:0'\npool = 'p{pool:060}'\n"
            )
        }))
    };
    let site = Site::new();
    let first = Node::start_file(&site.configure(1, site.founder, &sections(19)));
    let _second = Node::start_file(&site.configure(2, free_address().unwrap(), &sections(20)));
    wait_for(&first, "status --all", 1, "020` differs from that of node 1");
}

#[test]
fn long_blocked_udp_a_lost_directory_and_a_foreign_ca_are_told_apart() {
    let site = Site::new();
    let tcp_only = TcpListener::bind(site.founder).unwrap();
    let second = site.start(2);
    wait_for_fault(&second, "udp_blocked", &format!("open UDP port {}", site.founder.port()));
    drop(tcp_only);
    wait_for_fault(&second, "gone", "the directory is gone");
    let stranger = Site { founder: site.founder, ..Site::new() }.start(1);
    wait_for_fault(&second, "refused", "cannot connect to node 0000000000000001");
    drop(stranger);
    let _first = site.start(1);
    wait_for(&second, "status --all", 0, "healthy (2)");
}

#[test]
fn long_a_lost_quorum_is_reported_with_the_missing_voter() {
    let site = Site::new();
    let (mut first, second) = (site.start(1), site.start(2));
    wait_for(&first, "status --all", 0, "healthy (2)");
    first.run("directory add-node 2", 0);
    first.stop(Signal::SIGKILL);
    wait_for_fault(&second, "no_quorum", &format!("gets no answer from 0000000000000001 ({})", site.founder));
    let _first = site.start(1);
    wait_for(&second, "status --all", 0, "healthy (2)");
}

#[test]
fn long_two_clones_both_name_both_addresses() {
    let site = Site::new();
    let (first, addresses) = (site.start(1), [(); 2].map(|()| free_address().unwrap()));
    let [original, clone] = addresses.map(|listen| Node::start_file(&site.configure(2, listen, "")));
    let [one, other] = addresses.map(|address| address.to_string());
    for node in [&original, &clone] {
        assert_has(&wait_for_fault(node, "cloned", "this node's identity"), &[&one, &other]);
    }
    wait_for(&first, "status --all", 1, "this node's identity");
    drop(clone);
    wait_for(&first, "status --all", 0, "healthy (2)");
}
