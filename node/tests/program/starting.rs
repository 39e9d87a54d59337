//! `/healthz/memcached` of a node that starts: it passes once the pools take writes, and then it goes on passing.

use std::fs;
use std::path::PathBuf;

use cluster_tests::loopback::Service;
use nix::sys::signal::Signal;

use crate::support::pair::configurations;
use crate::support::{Node, ask, assert_has, fresh_directory, wait_true};

const HEALTH: &str = "/healthz/memcached";
const SET: &str = "set k 0 0 1\r\n1\r\n";

/// A server, and the files of two nodes with a pool `web`. The first node is the directory's only voter.
struct Site {
    server: Service,
    files: [PathBuf; 2],
}

impl Site {
    fn new(coherence: &str) -> Self {
        let home = fresh_directory();
        let server = Service::memcached("mc", &home).unwrap();
        let site = Self { server, files: ["voter.toml", "other.toml"].map(|name| home.join(name)) };
        for (file, text) in site.files.iter().zip(configurations(&home)) {
            let text = text.replace("[directory]\n", "[directory]\nrebalance = false\n");
            fs::write(file, text + &site.pool("web", coherence)).unwrap();
        }
        site
    }

    fn pool(&self, name: &str, coherence: &str) -> String {
        let server = self.server.address();
        format!(
            "[[pool]]\nname = '{name}'\nlisten = '127.0.0.1:0'\ncoherence = '{coherence}'\n\
             server = [{{ name = '{server}' }}]\n"
        )
    }

    fn start_voter(&self) -> Node {
        Node::start_file(&self.files[0])
    }

    fn start_other(&self) -> Node {
        Node::start_file(&self.files[1])
    }
}

#[track_caller]
fn assert_first_write_is_stored(node: &Node) {
    wait_true("the health check", || node.http(HEALTH).0 == 200);
    assert_eq!(ask(node.pool("web"), SET), "STORED\r\n");
}

#[test]
fn a_node_without_a_directory_passes_once_it_takes_writes() {
    for coherence in ["fabric", "node"] {
        let site = Site::new(coherence);
        assert_first_write_is_stored(&site.start_other());
    }
}

#[test]
fn a_fleet_that_starts_at_once_passes() {
    let site = Site::new("fabric");
    [site.start_other(), site.start_voter()].iter().for_each(assert_first_write_is_stored);
}

#[test]
fn a_strict_pool_needs_the_directory_only_to_pass_for_the_first_time() {
    let site = Site::new("strict");
    let node = site.start_other();
    assert_has(&node.ask(SET), &["SERVER_ERROR"]);
    let (code, reason) = node.http(HEALTH);
    assert_eq!(code, 503);
    assert_has(&reason, &["pool web does not accept writes yet"]);
    assert_eq!(node.http("/healthz").0, 200);

    // Nobody asks for the health check while the node takes writes.
    let mut voter = site.start_voter();
    wait_true("a stored write", || node.ask(SET) == "STORED\r\n");
    voter.stop(Signal::SIGKILL);
    wait_true("a refused write", || node.ask(SET).starts_with("SERVER_ERROR"));
    assert_eq!(node.http(HEALTH).0, 200);
}

#[test]
fn a_pool_that_a_reload_adds_counts_only_while_the_node_starts() {
    for (coherence, expected) in [("fabric", 200), ("strict", 503)] {
        let site = Site::new(coherence);
        let node = site.start_other();
        wait_true("the health check", || node.http(HEALTH).0 == expected);
        // Without a directory, the new pool never takes writes.
        let text = fs::read_to_string(&site.files[1]).unwrap();
        let text = text.replace(&site.pool("web", coherence), &site.pool("added", "strict"));
        fs::write(&site.files[1], text).unwrap();
        node.run("reload", 0);
        assert_eq!(node.http(HEALTH).0, expected, "{coherence}");
    }
}
