//! A node without peers and without a directory.

use std::error::Error;
use std::ffi::OsStr;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;
use std::process::Command;

use cluster_tests::RackError;
use cluster_tests::admin::AdminClient;
use cluster_tests::fleet::{PATIENCE, id};
use cluster_tests::loopback::tied;
use cluster_tests::rack::{Process, run, smartswitch_binary};
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::ground::{Cache, Ground};

/// The settings of a lone node.
pub(crate) struct Settings<'a> {
    /// A number that no other node of the ground has.
    pub(crate) node: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) capacity_bytes: u64,
    /// Further keys of its `[[origin]]`.
    pub(crate) keys: &'a str,
    /// Further environment variables.
    pub(crate) environment: &'a [(&'a str, &'a OsStr)],
}

/// A running node with the origin `files`. Drop it before its ground.
pub(crate) struct LoneNode {
    pub(crate) cache: Cache,
    admin: SocketAddrV4,
    name: String,
    folder: PathBuf,
    command: Command,
    process: Process,
}

impl LoneNode {
    /// Starts the node, and waits until it is ready.
    pub(crate) fn start(ground: &Ground, settings: &Settings<'_>) -> Result<Self, Box<dyn Error>> {
        let port = |base: u16| SocketAddrV4::new(Ipv4Addr::LOCALHOST, base + settings.node as u16);
        let admin = port(9100);
        let address = SocketAddr::from(port(9200));
        let data = ground.fleet.data(settings.node);
        let configuration = format!(
            "[node]\nid = \"{id}\"\ndata = {data:?}\n[admin]\nlisten = \"{admin}\"\n\
             [content]\nlisten = \"{content}\"\nmemory = \"{memory}MiB\"\ndisk = {disk:?}\ncapacity = \"{capacity}MiB\"\n\
             [[origin]]\nname = \"files\"\nurl = \"http://{upstream}/\"\nlisten = \"{address}\"\n{keys}\n",
            id = id(settings.node),
            content = port(9300),
            memory = settings.memory_bytes >> 20,
            disk = data.join("content"),
            capacity = settings.capacity_bytes >> 20,
            upstream = ground.upstream,
            keys = settings.keys,
        );
        let name = format!("lone-{}", settings.node);
        let folder = ground.fleet.path("");
        let file = folder.join(format!("{name}.toml"));
        fs::write(&file, configuration)?;
        let mut command = tied(&smartswitch_binary()?, &[])?;
        command.args(["run", "--config"]).arg(file);
        command.envs(settings.environment.iter().copied());
        let mut process = Process::start(&name, &folder, &mut command)?;
        process.wait_line("ready:", PATIENCE)?;
        let cache = Cache { address, processes: vec![process.id()] };
        Ok(Self { cache, admin, name, folder, command, process })
    }

    /// Stops the node in order.
    pub(crate) fn stop(&mut self) -> Result<(), RackError> {
        self.process.signal(Signal::SIGTERM);
        self.process.wait_end(PATIENCE).map(drop)
    }

    /// Starts a stopped node on its old data, and waits until it is ready.
    pub(crate) fn start_again(&mut self) -> Result<(), RackError> {
        self.process = Process::start(&self.name, &self.folder, &mut self.command)?;
        self.cache.processes = vec![self.process.id()];
        self.process.wait_line("ready:", PATIENCE)
    }

    /// Returns the object `content` of the node's status.
    pub(crate) fn status(&self) -> Result<Value, RackError> {
        Ok(AdminClient::here(self.admin).status()?["content"].take())
    }

    /// Runs a command of the binary for this node. It must succeed.
    pub(crate) fn run(&self, arguments: &[&str]) -> Result<String, RackError> {
        let mut command = Command::new(smartswitch_binary()?);
        run(command.args(arguments).args(["--admin", &self.admin.to_string()]), "")
    }
}
