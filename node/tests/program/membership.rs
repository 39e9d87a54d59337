//! Nodes that join a directory, restart, and leave it for good.

use std::fs;
use std::net::SocketAddrV4;
use std::path::PathBuf;

use cluster_tests::config::{fabric_section, peer_section};
use cluster_tests::loopback::free_address;
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::support::{Node, assert_has, fresh_directory, make_authority, refusal, smartswitch, wait};

mod recovery;

/// The files and addresses of the nodes 1 to 3. Node 1 founds the directory, and replicas move only by commands.
struct Site {
    home: PathBuf,
    addresses: [SocketAddrV4; 3],
}

impl Site {
    fn new() -> Self {
        let home = fresh_directory();
        make_authority(&home.join("pki"));
        smartswitch(&["pki", "node", home.join("pki").to_str().unwrap(), "--id", "3"], 0);
        Self { home, addresses: [(); 3].map(|()| free_address().unwrap()) }
    }

    /// Starts a node with an origin `folder-ID` that has a file `a`. Node 1 is the only peer of the others.
    fn start(&self, id: usize) -> Node {
        self.start_with(id, "")
    }

    /// Like [`Self::start`], with further keys in `[directory]`.
    fn start_with(&self, id: usize, keys: &str) -> Node {
        self.start_sections(id, keys, "")
    }

    /// Like [`Self::start_with`], with further keys in `[content]` too.
    fn start_sections(&self, id: usize, keys: &str, content: &str) -> Node {
        let (home, listen, first) = (self.home.display(), self.addresses[id - 1], self.addresses[0]);
        let folder = self.home.join(format!("folder-{id}"));
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("a"), "content").unwrap();
        let fabric = fabric_section(id, listen, &self.home.join("pki"));
        let peer = if id == 1 { String::new() } else { peer_section(1, first) };
        let text = format!(
            "[node]\nid = '{id}'\nname = 'cache-{id}'\nrack = 'r{id}'\ndata = '{home}/data-{id}'\n[admin]\nlisten = '127.0.0.1:0'\n\
             {fabric}{peer}[directory]\nrebalance = false\n{keys}\n\
             [content]\nlisten = '127.0.0.1:0'\n{content}\n[[origin]]\nname = 'folder-{id}'\npath = {folder:?}\n"
        );
        let file = self.home.join(format!("{id}.toml"));
        fs::write(&file, text).unwrap();
        Node::start_file(&file)
    }
}

/// Waits until a node knows of the origin of node `id`, or no longer does.
fn wait_for_origin(node: &Node, id: usize, is_listed: bool) {
    let lists = || node.command("ls").output().unwrap().stdout;
    let origin = format!("folder-{id}/");
    wait(&origin, || (String::from_utf8_lossy(&lists()).contains(&origin) == is_listed).then_some(()));
}

#[test]
fn a_removed_node_leaves_no_origins_and_fails_no_jobs_and_may_return() {
    let site = Site::new();
    let (first, mut second) = (site.start(1), site.start(2));
    wait_for_origin(&first, 2, true);
    second.stop(Signal::SIGKILL);
    // The node's lease has not expired yet.
    first.run("directory remove-node 2", 0);
    wait_for_origin(&first, 2, false);
    assert_eq!(first.run("directory ls /origin/folder-2 --json", 0).trim(), "[]");
    first.run("get folder-1/a --nodes all", 0);
    first.run("forget folder-1/a", 0);
    assert_has(&first.run("directory remove-node 2", 1), &["removed already"]);
    let _second = site.start(2);
    wait_for_origin(&first, 2, true);
}

#[test]
fn a_replaced_node_fails_no_jobs() {
    let site = Site::new();
    let (first, mut second, third) = (site.start(1), site.start(2), site.start(3));
    [2, 3].into_iter().for_each(|id| wait_for_origin(&first, id, true));
    wait_for_origin(&third, 2, true);
    second.stop(Signal::SIGKILL);
    first.run("directory add-node 3 --replace 2", 0);
    for node in [&first, &third] {
        wait("a purge", || {
            node.command("forget folder-1/a").output().unwrap().status.success().then_some(())
        });
        wait_for_origin(node, 2, false);
    }
}

#[test]
fn members_says_that_the_second_node_of_two_has_no_vote() {
    let site = Site::new();
    let (first, _second) = (site.start(1), site.start(2));
    let members = wait("the second node", || {
        Some(first.run("directory members", 0)).filter(|members| members.contains("cache-2"))
    });
    assert_has(&members, &["0000000000000001  leads 1 shard  ", "0000000000000002  has no vote  "]);
}

#[test]
fn commands_take_the_names_of_nodes_and_refuse_unknown_nodes() {
    let site = Site::new();
    let (first, _second, _third) = (site.start(1), site.start(2), site.start(3));
    for name in ["cache-2", "cache-3"] {
        wait(name, || first.run("directory members", 0).contains(name).then_some(()));
    }
    for command in ["directory remove-node 77", "directory add-node 2 --replace 77"] {
        assert_has(&first.run(command, 1), &["does not know node 0000000000000077"]);
    }
    for command in ["directory remove-node", "directory add-node", "token revoke --force --node"] {
        assert_has(&first.run(&format!("{command} cache-7"), 1), &["no node has the id or name `cache-7`"]);
    }
    first.run("directory remove-node 77 --force", 0);
    assert!(!first.run("directory status", 0).contains("0000000000000002"));

    wait_for_origin(&first, 2, true);
    assert_has(&first.run("get folder-1/a --nodes cache-1", 0), &["node 0000000000000001 has it"]);
    assert_has(&first.run("forget folder-2 --nodes 1,cache-2", 0), &["node 0000000000000002"]);
    first.run("directory add-node cache-2", 0);
    let replaced = first.run("directory add-node cache-3 --replace cache-2", 0);
    assert_has(&replaced, &["node 0000000000000003", "in place of 0000000000000002"]);
    first.run("directory remove-node cache-3", 0);
    assert!(!first.run("directory status", 0).contains("0000000000000003"));
    assert_has(&first.run("token revoke --node cache-3", 0), &["node 0000000000000003 is locked out"]);
}

#[test]
fn the_watches_of_a_dead_node_end() {
    let site = Site::new();
    let (first, mut second) = (site.start(1), site.start(2));
    let ended = || first.metric("smartswitch_directory_watches_ended_total");
    wait_for_origin(&first, 2, true);
    wait_for_origin(&second, 1, true);
    second.stop(Signal::SIGKILL);
    let before = ended();
    wait("the end of the watches", || (ended() > before).then_some(()));
}

#[test]
fn a_node_joins_through_a_peer_that_is_no_member() {
    let site = Site::new();
    let (first, _second) = (site.start(1), site.start(2));
    wait_for_origin(&first, 2, true);
    first.run("directory add-node 2", 0);
    first.run("directory remove-node 1", 0);
    let _third = site.start(3);
    wait_for_origin(&first, 3, true);
}

/// Returns the nodes in the fleet view of `node`, the unwell ones first.
fn fleet(node: &Node) -> Vec<Value> {
    let view: Value = serde_json::from_str(&node.http("/api/fleet").1).unwrap();
    view["nodes"].as_array().unwrap().clone()
}

/// Starts three nodes that all vote.
fn three_voters(site: &Site) -> [Node; 3] {
    let nodes = [1, 2, 3].map(|id| site.start(id));
    for id in [2, 3] {
        wait_for_origin(&nodes[0], id, true);
        nodes[0].run(&format!("directory add-node {id}"), 0);
    }
    nodes
}

#[test]
fn long_a_dead_node_stays_listed_after_a_restart_until_it_expires() {
    let site = Site::new();
    let (mut first, mut second) = (site.start(1), site.start(2));
    wait_for_origin(&first, 2, true);
    wait("the node's name", || first.run("directory members", 0).contains("cache-2").then_some(()));
    second.stop(Signal::SIGKILL);
    let wait_until_down = |node: &Node| wait("a dead node", || fleet(node)[0]["down_for_s"].as_u64());
    wait_until_down(&first);
    first.stop(Signal::SIGTERM);

    first = site.start(1);
    wait_until_down(&first);
    let facts = ["cache-2", &site.addresses[1].to_string(), "down for"];
    assert_has(&first.run("status --all", 1), &facts);
    assert_has(&first.run("directory members", 0), &facts);
    assert_has(&first.run("get folder-1/a --nodes all", 1), &["0000000000000002"]);
    assert!(!first.run("directory ls /node", 0).contains("0000000000000002"));
    first.stop(Signal::SIGTERM);

    first = site.start_with(1, "forget_after_s = 1");
    wait("the expiry", || (!first.run("directory ls /", 0).contains("0000000000000002")).then_some(()));
    wait("a fleet of one", || (fleet(&first).len() == 1).then_some(()));
}

#[test]
fn long_the_only_voter_hands_over_and_stays_out_until_it_may_rejoin() {
    let site = Site::new();
    let (mut first, second) = (site.start(1), site.start(2));
    wait_for_origin(&first, 2, true);
    assert_has(&first.run("leave", 0), &["has left the fleet", "ca.key", "fewer than three voters"]);
    assert!(first.wait_for_exit().success());
    assert!(!second.run("directory ls /", 0).contains("0000000000000001"));
    wait("a fleet of one", || (fleet(&second).len() == 1).then_some(()));
    assert_has(&refusal(&site.home.join("1.toml")), &["has left its fleet", "data-1/left"]);

    fs::remove_file(site.home.join("data-1/left")).unwrap();
    let peer = peer_section(2, site.addresses[1]);
    let _first = site.start_with(1, &peer);
    wait_for_origin(&second, 1, true);
}

#[test]
fn long_the_last_voter_stays_when_all_leave_at_once() {
    let nodes = three_voters(&Site::new());
    let outputs = std::thread::scope(|scope| {
        let commands = nodes.each_ref().map(|node| scope.spawn(|| node.command("leave").output().unwrap()));
        commands.map(|command| command.join().unwrap())
    });
    let stayed: Vec<_> = nodes.iter().zip(&outputs).filter(|(_, output)| !output.status.success()).collect();
    let [(last, output)] = stayed[..] else { panic!("{outputs:?}") };
    assert_has(&String::from_utf8_lossy(&output.stderr), &["last voter"]);
    last.run("directory status", 0);
    wait("a fleet of one", || (fleet(last).len() == 1).then_some(()));
}

#[test]
fn long_a_voter_that_the_quorum_needs_neither_leaves_nor_is_removed() {
    let site = Site::new();
    let [first, mut second, mut third] = three_voters(&site);
    third.stop(Signal::SIGKILL);
    for command in ["leave", "directory remove-node 2"] {
        assert_has(&second.run(command, 1), &["would lose its quorum", "remove-node 0000000000000003"]);
    }
    first.run("directory ls /node", 0);
    second.stop(Signal::SIGKILL);
    assert_has(&first.run("leave", 1), &["has not left", "majority"]);
    assert!(!site.home.join("data-1/left").exists());
    wait("a status without a count of leases", || {
        let status = first.command("status").output().unwrap().stdout;
        (!String::from_utf8_lossy(&status).contains("peers:")).then_some(())
    });
}
