//! Nodes with a name directory, each in a process of its own with an address of its own.
//!
//! All nodes are in one network namespace, which belongs to the calling thread and its children. Their addresses are on its loopback
//! interface, and a cut is a routing rule. Or the nodes are in [three racks](Fleet::in_racks). Dropping a fleet ends its processes and
//! removes its files, mounts and namespaces.
//!
//! | module | contents |
//! |---|---|
//! | `content` | nodes that serve files |
//! | `directory` | questions to the name directory |
//! | `faults` | cut networks, paused nodes, full and lost disks |
//! | `kafka` | a Kafka broker in one of the racks |
//! | `racks` | racks with slow uplinks |
#![allow(clippy::unwrap_used, missing_docs, reason = "parts of tests: an error fails the test")]

mod content;
mod directory;
mod faults;
mod kafka;
mod racks;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use fabric_quic::Files;
use naming::NodeId;
use naming_directory_transport::quic::Place;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::Signal;

pub use racks::{RACKS, Uplink};

use crate::admin::AdminClient;
use crate::config::{fabric_section, peer_section};
use crate::rack::{Process, command, ip, run, smartswitch_binary};
use crate::scratch::Scratch;
use crate::wait;
use faults::SmallDisk;
use racks::Racks;

/// How long anything may take that is waited for.
pub const PATIENCE: Duration = Duration::from_secs(40);
/// Every node that a test may have.
const NODES: std::ops::RangeInclusive<u64> = 1..=6;
/// The clients' node.
pub const CLIENT: u64 = 100;

pub struct Fleet {
    directory: PathBuf,
    /// How the directory spreads: keys of `[directory]`.
    shards: String,
    nodes: BTreeMap<u64, Process>,
    // Dropped after the processes that write there.
    small_disks: Vec<SmallDisk>,
    /// `None`: all nodes are in the namespace of the thread.
    racks: Option<Racks>,
    _scratch: Scratch,
}

/// A node's id as it is written.
pub fn id(node: u64) -> String {
    NodeId::new(node).unwrap().to_string()
}

/// A node's address.
pub fn address(node: u64) -> Ipv4Addr {
    Ipv4Addr::new(10, 64, 0, node as u8)
}

fn admin(node: u64) -> SocketAddrV4 {
    SocketAddrV4::new(address(node), 9311)
}

fn fabric(node: u64) -> SocketAddr {
    SocketAddrV4::new(address(node), 6364).into()
}

/// Runs the `smartswitch` program, which has to end well, and returns what it prints.
fn smartswitch(arguments: &[&str]) -> String {
    run(Command::new(smartswitch_binary().unwrap()).args(arguments), "").unwrap()
}

impl Fleet {
    /// These nodes found a directory.
    pub fn found(name: &str, founders: &[u64]) -> Self {
        let mut fleet = Self::prepare(name, founders);
        founders.iter().for_each(|founder| fleet.start(*founder));
        fleet
    }

    /// The same, before any of them is started. Members stay as they are.
    pub fn prepare(name: &str, founders: &[u64]) -> Self {
        Self::prepare_with(name, founders, "rebalance = false")
    }

    /// The same, with these keys of `[directory]`.
    pub fn prepare_with(name: &str, founders: &[u64], shards: &str) -> Self {
        assert!(nix::unistd::geteuid().is_root(), "network namespaces need root");
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).unwrap();
        let none = None::<&str>;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).unwrap();
        ip("link set lo up").unwrap();
        for node in NODES.chain([CLIENT]) {
            ip(&format!("address add {}/32 dev lo", address(node))).unwrap();
        }
        // The kernel's rule for its own addresses comes first; cuts have to come before it.
        ip("rule add pref 100 lookup local").unwrap();
        ip("rule del pref 0 lookup local").unwrap();
        Self::on(None, name, founders, shards)
    }

    fn on(racks: Option<Racks>, name: &str, founders: &[u64], shards: &str) -> Self {
        let scratch = Scratch::new(name).unwrap();
        let directory = scratch.path().to_owned();
        let pki = directory.join("pki");
        let pki = pki.to_str().unwrap();
        smartswitch(&["pki", "init", pki]);
        for node in NODES.chain([CLIENT]) {
            smartswitch(&["pki", "node", pki, "--id", &id(node)]);
        }
        let shards = shards.to_owned();
        let (nodes, small_disks) = (BTreeMap::new(), Vec::new());
        let fleet = Self { directory, shards, nodes, small_disks, racks, _scratch: scratch };
        for founder in founders {
            fleet.configure(
                *founder,
                founders,
                &format!("founders = {:?}", founders.iter().map(|node| id(*node)).collect::<Vec<_>>()),
            );
        }
        fleet
    }

    /// Starts a node that waits to be added, and knows these.
    pub fn join(&mut self, node: u64, peers: &[u64]) {
        self.configure(node, peers, "");
        self.start(node);
    }

    /// Starts a node that has a directory of its own, and listens for nobody.
    pub fn start_alone(&mut self, node: u64) {
        std::fs::write(self.configuration(node), self.alone(node)).unwrap();
        self.start(node);
    }

    /// Tells it to talk with others from now on, while it runs.
    pub fn connect(&self, node: u64) {
        self.configure(node, &[], "");
        let said = smartswitch(&["reload", "--admin", &admin(node).to_string()]);
        assert!(said.contains("took effect: 4"), "{said}");
    }

    /// Writes the configuration of a node that knows these, with these keys of `[directory]`.
    pub fn configure(&self, node: u64, peers: &[u64], directory: &str) {
        let mut text = format!("{}{directory}\n", self.alone(node));
        text += &fabric_section(id(node), fabric(node), &self.directory.join("pki"));
        for peer in peers.iter().filter(|peer| **peer != node) {
            text += &peer_section(id(*peer), fabric(*peer));
        }
        std::fs::write(self.configuration(node), text).unwrap();
    }

    /// Adds sections to the configuration of a node, which reads them when it starts.
    pub fn add_sections(&self, node: u64, sections: &str) {
        let text = std::fs::read_to_string(self.configuration(node)).unwrap();
        std::fs::write(self.configuration(node), text + sections).unwrap();
    }

    fn alone(&self, node: u64) -> String {
        let rack = self.racks.as_ref().map_or(format!("r{node}"), |racks| racks.rack(node).name.clone());
        format!(
            "[node]\nid = \"{}\"\nrack = \"{rack}\"\ndata = {:?}\n[admin]\nlisten = \"{}\"\nallow = [\"10.64.0.0/24\"]\n\
             [directory]\n{}\n",
            id(node),
            self.data(node),
            admin(node),
            self.shards,
        )
    }

    fn configuration(&self, node: u64) -> PathBuf {
        self.directory.join(format!("{node}.toml"))
    }

    /// A path for files of a test. They go with the fleet.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// The admin server of a node. The client is on the node's machine, where root has all rights.
    pub fn admin(&self, node: u64) -> AdminClient {
        match &self.racks {
            Some(racks) => AdminClient::new(racks.rack(node).clone(), admin(node)),
            None => AdminClient::here(admin(node)),
        }
    }

    /// Where a node keeps its data.
    pub fn data(&self, node: u64) -> PathBuf {
        self.directory.join(format!("data-{node}"))
    }

    fn files(&self, node: u64) -> Files {
        let file = |name: &str| self.directory.join("pki").join(name);
        let id = id(node);
        Files { ca: file("ca.crt"), certificate: file(&format!("{id}.crt")), key: file(&format!("{id}.key")) }
    }

    /// Where clients are.
    pub fn client(&self) -> Place {
        let peers = NODES.map(|node| (NodeId::new(node).unwrap(), fabric(node).into())).collect();
        let listen = SocketAddrV4::new(address(CLIENT), 0).into();
        Place { listen, files: self.files(CLIENT), signs_for: None, peers }
    }

    /// Starts a node, on the data it has, and waits until it is ready: it may wait for others then.
    pub fn start(&mut self, node: u64) {
        self.start_program(node, &smartswitch_binary().unwrap());
    }

    /// The same with another program, such as that of an earlier release.
    pub fn start_program(&mut self, node: u64, program: &Path) {
        let mut process = self.spawn(node, program);
        process.wait_line("ready:", PATIENCE).unwrap();
        self.nodes.insert(node, process);
    }

    /// Starts a node that must be barred from the directory, and kills it once it is. Returns what `smartswitch status` has printed.
    pub fn start_refused(&mut self, node: u64) -> String {
        self.start(node);
        let mut status = std::process::Command::new(smartswitch_binary().unwrap());
        status.args(["status", "--admin", &admin(node).to_string()]);
        let printed = self.wait("the node's refusal", |_| {
            let output = status.output().unwrap();
            let printed = String::from_utf8(output.stdout).unwrap();
            (output.status.code() == Some(1) && printed.contains("store is new")).then_some(printed)
        });
        self.kill(node);
        printed
    }

    /// The line by which a node said that it is ready.
    pub fn ready(&self, node: u64) -> String {
        self.nodes[&node].output()
    }

    fn spawn(&self, node: u64, program: &Path) -> Process {
        let namespace = self.racks.as_ref().map(|racks| racks.rack(node).namespace.as_str());
        let mut command = command(namespace, "setpriv").unwrap();
        command.args(["--pdeathsig", "KILL", "--"]).arg(program);
        command.args(["run", "--config"]).arg(self.configuration(node));
        Process::start(&format!("node-{node}"), &self.directory, &mut command).unwrap()
    }

    /// The process id of a node that runs.
    pub fn process_id(&self, node: u64) -> u32 {
        self.nodes[&node].id()
    }

    /// Kills it (SIGKILL).
    pub fn kill(&mut self, node: u64) {
        self.nodes.remove(&node).unwrap().kill();
    }

    /// Tells it to stop, and waits until it has.
    pub fn stop(&mut self, node: u64, signal: Signal) -> ExitStatus {
        let mut process = self.nodes.remove(&node).unwrap();
        process.signal(signal);
        process.wait_end(PATIENCE).unwrap()
    }

    pub fn running(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// Waits for something.
    pub fn wait<T>(&self, what: &str, mut ask: impl FnMut(&Self) -> Option<T>) -> T {
        wait::until(what, PATIENCE, || ask(self)).unwrap_or_else(|error| {
            let logs =
                self.nodes.iter().map(|(node, process)| format!("node {node}:\n{}", process.log_tail()));
            panic!("{error}\n{}", logs.collect::<Vec<_>>().join("\n"))
        })
    }
}
