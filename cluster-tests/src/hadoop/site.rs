//! A small HDFS and a node in front of it, each with an address of its own in one network namespace.
//!
//! The namespace is the test thread's and its children's. All addresses are the loopback interface's.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::process::Command;
use std::time::Duration;

use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::Signal;

use super::{
    DATANODE, Hadoop, NAMENODE, PATIENCE, Shell, client_settings, returning_settings, server_settings,
};
use crate::admin::AdminClient;
use crate::rack::{Process, ip, run, smartswitch_binary};
use crate::scratch::Scratch;
use crate::wait;

pub const SERVERS: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 1);
/// A second NameNode.
pub const STANDBY: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 2);
const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 3);
pub const BRIDGE: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 254);

pub struct Site {
    pub hadoop: Hadoop,
    node: Option<Process>,
    /// MiB for blocks in the node's memory, from its next start on.
    pub memory: u64,
    /// Whether the node caches on disk too, from its next start on.
    pub has_disk: bool,
    /// Further lines of `[hdfs]`, from the node's next start on.
    pub settings: &'static str,
    admin: AdminClient,
    /// Clients so far. Each has a port.
    shells: u16,
    // Dropped last.
    _scratch: Scratch,
}

/// Returns `settings` with others.
pub fn with(settings: Vec<(String, String)>, others: &[(&str, &str)]) -> Vec<(String, String)> {
    let others = others.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    settings.into_iter().chain(others).collect()
}

impl Site {
    /// Prepares the addresses. No server runs. The node will have `memory` MiB for blocks.
    pub fn prepare(name: &str, memory: u64) -> Self {
        assert!(nix::unistd::geteuid().is_root(), "network namespaces need root");
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        ip("link set lo up").unwrap();
        for address in [SERVERS, STANDBY, CLIENT, BRIDGE] {
            ip(&format!("address add {address}/32 dev lo")).unwrap();
        }
        let scratch = Scratch::new(name).unwrap();
        let admin = AdminClient::here(SocketAddrV4::new(BRIDGE, 9311));
        let hadoop = Hadoop::new(scratch.path());
        Self {
            hadoop,
            node: None,
            memory,
            has_disk: false,
            settings: "",
            admin,
            shells: 0,
            _scratch: scratch,
        }
    }

    /// Prepares the addresses, and starts the servers and a node.
    pub fn start(name: &str, memory: u64, settings: &[(&str, &str)]) -> Self {
        let mut site = Self::prepare(name, memory);
        site.start_servers(settings);
        site
    }

    /// Starts a NameNode and a DataNode with these further settings, and a node in front of them.
    pub fn start_servers(&mut self, settings: &[(&str, &str)]) {
        let namenode = SocketAddr::from((SERVERS, 8020));
        self.hadoop.configure("server", &namenode.to_string(), &with(server_settings(SERVERS), settings));
        self.hadoop.run("namenode", "server", &[NAMENODE, "-format", "-nonInteractive"]);
        self.hadoop.start("namenode", "server", None, &[NAMENODE]);
        self.hadoop.start("datanode", "server", None, &[DATANODE]);
        self.start_node(&[namenode]);
        self.hadoop.wait_data_node("namenode");
    }

    /// Starts further DataNodes on the servers' address, named `datanode-2` and so on, and waits for them.
    pub fn add_data_nodes(&mut self, count: u16) {
        let name = |number: u16| format!("datanode-{number}");
        for number in 2..2 + count {
            let ports = [("address", 9866), ("ipc.address", 9867), ("http.address", 9864)];
            let ports = ports.map(|(key, port)| {
                (format!("dfs.datanode.{key}"), format!("{SERVERS}:{}", port + 10 * number))
            });
            let settings = [server_settings(SERVERS), ports.to_vec()].concat();
            self.hadoop.configure(&name(number), &format!("{SERVERS}:8020"), &settings);
            self.hadoop.start(&name(number), &name(number), None, &[DATANODE]);
        }
        let has_reported = |process: &Process| process.log_tail().contains("Successfully sent block report");
        for number in 2..2 + count {
            self.hadoop.process(&name(number)).wait_ready("its report", PATIENCE, has_reported).unwrap();
        }
    }

    /// Starts a node for these NameNodes, and writes the configurations `client` and `returning`, which use the node, and
    /// `direct`, which does not.
    pub fn start_node(&mut self, namenodes: &[SocketAddr]) {
        let file = self.hadoop.folder().join("node.toml");
        let addresses: Vec<String> = namenodes.iter().map(ToString::to_string).collect();
        let web: Vec<String> =
            namenodes.iter().zip(9870..).map(|(at, port)| format!("{}:{port}", at.ip())).collect();
        let disk = match self.has_disk {
            true => format!("disk = {:?}\ncapacity = \"1GiB\"\n", self.hadoop.folder().join("disk")),
            false => String::new(),
        };
        let text = format!(
            "[admin]\nlisten = \"{BRIDGE}:9311\"\nallow = [\"10.88.0.0/24\"]\n\
            [content]\nmemory = \"{}MiB\"\n{disk}\
            [hdfs]\ncluster = \"test\"\nnamenodes = {addresses:?}\n\
            web = \"{BRIDGE}:14000\"\nweb_namenodes = {web:?}\nexclude = [\"/**/*.uncached\"]\n\
            listen = \"{BRIDGE}:8020\"\ndata = \"{BRIDGE}:9866\"\nclients = [\"10.88.0.0/24\"]\n{}",
            self.memory, self.settings,
        );
        std::fs::write(&file, text).unwrap();
        let mut command = Command::new(smartswitch_binary().unwrap());
        command.args(["--log", "hdfs_part=debug,info", "run", "--config"]).arg(file);
        let mut node = Process::start("node", self.hadoop.folder(), &mut command).unwrap();
        node.wait_line("ready:", Duration::from_secs(40)).unwrap();
        self.node = Some(node);
        self.hadoop.configure("direct", "cluster", &client_settings(namenodes));
        let bridge = (8020..).take(namenodes.len()).map(|port| SocketAddr::from((BRIDGE, port)));
        let mut all: Vec<SocketAddr> = bridge.chain(namenodes.iter().copied()).collect();
        self.hadoop.configure("client", "cluster", &client_settings(&all));
        all.rotate_left(namenodes.len());
        self.hadoop.configure("returning", "cluster", &returning_settings(&all));
    }

    /// Takes the servers' address off the interface, so that new clients take it for another machine's. A route keeps it working.
    pub fn make_servers_remote(&self) {
        ip("route add local 10.88.0.0/24 dev lo").unwrap();
        ip(&format!("address delete {SERVERS}/32 dev lo")).unwrap();
    }

    /// Starts a client with a configuration.
    pub fn shell(&mut self, configuration: &str) -> Shell {
        self.shells += 1;
        let (name, at) = (format!("shell-{}", self.shells), (CLIENT, 7000 + self.shells).into());
        self.hadoop.shell(&name, configuration, None, at)
    }

    pub fn node(&mut self) -> &mut Process {
        self.node.as_mut().unwrap()
    }

    /// Returns the process id of the node.
    pub fn node_id(&self) -> u32 {
        self.node.as_ref().unwrap().id()
    }

    /// Stops the node as a service manager does.
    pub fn stop_node(&mut self) {
        let mut node = self.node.take().unwrap();
        node.signal(Signal::SIGTERM);
        assert!(node.wait_end(PATIENCE).unwrap().success());
    }

    pub fn kill_node(&mut self) {
        self.node.take().unwrap().kill();
    }

    /// Runs a job, and causes a `fault` once the node has served some of what the job reads.
    pub fn during(&self, job: impl FnOnce(&Hadoop) + Send, fault: impl FnOnce(&Hadoop)) {
        let before = self.count("served_bytes");
        std::thread::scope(|scope| {
            let hadoop = &self.hadoop;
            let job = scope.spawn(move || job(hadoop));
            let serves = || job.is_finished() || self.count("served_bytes") > before;
            wait::until_true("a read of the job", PATIENCE, serves).unwrap();
            assert!(!job.is_finished(), "the job read nothing from the node, or was too quick");
            fault(hadoop);
        });
    }

    /// Calls `read` until the node has served more than before.
    #[track_caller]
    pub fn wait_served(&self, mut read: impl FnMut()) {
        let before = self.count("served_bytes");
        let serves = || {
            read();
            self.count("served_bytes") > before
        };
        wait::until_true("a read from the node", PATIENCE, serves).unwrap();
    }

    /// Returns a counter of the bridge.
    pub fn count(&self, name: &str) -> u64 {
        let status = self.admin.status().unwrap();
        status["hdfs"][name].as_u64().unwrap_or_else(|| panic!("no {name} in {status}"))
    }

    /// Runs `smartswitch hdfs`, and returns what it prints.
    pub fn command(&self, arguments: &[&str]) -> String {
        self.smartswitch("hdfs", arguments)
    }

    /// Runs a subcommand of `smartswitch` for the node, and returns what it prints.
    pub fn smartswitch(&self, subcommand: &str, arguments: &[&str]) -> String {
        let mut command = Command::new(smartswitch_binary().unwrap());
        run(command.args([subcommand, "--admin", &format!("{BRIDGE}:9311")]).args(arguments), "").unwrap()
    }
}
