//! Nodes that join a directory, restart, and leave it for good.

use std::fs;
use std::net::SocketAddrV4;
use std::path::PathBuf;

use cluster_tests::loopback::free_address;
use nix::sys::signal::Signal;

use crate::support::{Node, fresh_directory, make_authority, smartswitch, wait};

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
        let (home, listen, first) = (self.home.display(), self.addresses[id - 1], self.addresses[0]);
        let folder = self.home.join(format!("folder-{id}"));
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("a"), "content").unwrap();
        let peer =
            if id == 1 { String::new() } else { format!("[[fabric.peer]]\nid = '1'\naddress = '{first}'") };
        let text = format!(
            "[node]\nid = '{id}'\nrack = 'r{id}'\ndata = '{home}/data-{id}'\n[admin]\nlisten = '127.0.0.1:0'\n\
             [fabric]\nlisten = '{listen}'\nca = '{home}/pki/ca.crt'\ncertificate = '{home}/pki/{id:016x}.crt'\n\
             key = '{home}/pki/{id:016x}.key'\n{peer}\n[directory]\nrebalance = false\n\
             [content]\nlisten = '127.0.0.1:0'\n[[origin]]\nname = 'folder-{id}'\npath = {folder:?}\n"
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
