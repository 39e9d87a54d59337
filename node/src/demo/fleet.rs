//! The demo's nodes: their folder, their configurations and their processes.
//!
//! Nothing outlives the demo. Dropping the [`Fleet`] kills the nodes and removes the folder. If the demo itself is killed, the kernel
//! closes the pipe to each node's standard input. The node then removes the folder, and ends.

use std::error::Error;
use std::fs::{self, DirBuilder};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, io, thread};

use fabric_quic::Files;
use fabric_quic::pki::{Authority, Validity};
use nix::sys::signal::{Signal, raise};
use node_part::config::{File, quote};
use tokio::time::{sleep, timeout};

use super::ORIGIN;
use crate::capabilities;
use crate::cli::RunOptions;
use crate::run::run;
use crate::telemetry::Telemetry;

/// The rack of each node, each in a zone of its own. The ids of the nodes count from 1.
const RACKS: [&str; 3] = ["east/rack1", "west/rack1", "north/rack1"];
/// The folder of the CA, within that of the demo.
const PKI_FOLDER: &str = "pki";
/// How long a node may take for each step of its start.
const START: Duration = Duration::from_secs(60);
/// The pause between two checks of the nodes.
const POLL: Duration = Duration::from_millis(50);
/// The lines of a log that an error shows.
const LOG_LINES: usize = 10;
/// Attempts to find a port that is free for both UDP and TCP, and to remove a folder in which nodes still write.
const ATTEMPTS: usize = 20;
/// Variables that would make a node act as the systemd service that has started the demo, or read the machine's CAs.
const HIDDEN_VARIABLES: [&str; 4] = ["NOTIFY_SOCKET", "LISTEN_FDS", "RUNTIME_DIRECTORY", "SSL_CERT_DIR"];

/// A node that serves.
pub(super) struct Node {
    pub(super) id: usize,
    pub(super) rack: &'static str,
    /// The URLs of its files and of its admin server, without a slash at the end.
    pub(super) files: String,
    pub(super) admin: String,
}

/// The processes of the nodes, and their folder.
pub(super) struct Fleet {
    /// The random number in the folder's name.
    demo: u64,
    folder: PathBuf,
    processes: Vec<Child>,
}

impl Fleet {
    /// Makes certificates and configurations, and starts three nodes on the loopback interface.
    pub(super) fn start(origin: SocketAddr) -> Result<Self, Box<dyn Error>> {
        let mut fleet = Self::create()?;
        let authority = fleet.create_authority()?;
        let addresses = ids().map(free_address).collect::<io::Result<Vec<_>>>();
        let addresses = addresses
            .map_err(|error| format!("cannot find a free port on the loopback interface: {error}"))?;
        for id in ids() {
            let files = Self::issue(&authority, id)?;
            fleet.start_node(&configuration(id, &fleet.data_folder(id), &files, &addresses, origin)?)?;
        }
        Ok(fleet)
    }

    /// Makes the folder of a fleet that has no nodes yet.
    pub(super) fn create() -> Result<Self, Box<dyn Error>> {
        let demo = fastrand::u64(..);
        let folder = folder_of(demo)?;
        DirBuilder::new().mode(0o700).create(&folder).map_err(|error| {
            format!("cannot make {}: {error}; set TMPDIR to a folder that you may write to", folder.display())
        })?;
        Ok(Self { demo, folder, processes: Vec::new() })
    }

    pub(super) fn create_authority(&self) -> Result<Authority, Box<dyn Error>> {
        // A CA must outlast its certificates.
        Ok(Authority::create(&self.folder.join(PKI_FOLDER), "SmartSwitch demo CA", Validity::days(366)?)?)
    }

    /// Makes the certificate of node `id`.
    pub(super) fn issue(authority: &Authority, id: usize) -> Result<Files, Box<dyn Error>> {
        Ok(authority.issue(id.to_string().parse()?, &[], Validity::days(365)?)?)
    }

    /// Starts the next node, in the network namespace of the calling thread. The ids count from 1.
    pub(super) fn start_node(&mut self, configuration: &str) -> Result<(), String> {
        let id = self.processes.len() + 1;
        let started =
            fs::write(file_of(&self.folder, id, "toml"), configuration).and_then(|()| self.spawn(id));
        self.processes.push(started.map_err(|error| format!("cannot start node {id}: {error}"))?);
        Ok(())
    }

    fn spawn(&self, id: usize) -> io::Result<Child> {
        let log = fs::File::create(file_of(&self.folder, id, "log"))?;
        let mut command = Command::new(env::current_exe()?);
        command.args(["demo", "--of", &self.demo.to_string(), "--node", &id.to_string()]);
        HIDDEN_VARIABLES.iter().for_each(|name| _ = command.env_remove(name));
        // A node with HTTP origins needs some CA, and the machine may have none.
        command.env("SSL_CERT_FILE", self.folder.join(PKI_FOLDER).join("ca.crt"));
        // In a group of its own, the node gets no signal from the terminal.
        command.process_group(0).stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log).spawn()
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(super) fn data_folder(&self, id: usize) -> PathBuf {
        file_of(&self.folder, id, "data")
    }

    /// Waits for the `ready:` line of each of the three nodes.
    pub(super) async fn wait_ready(&mut self) -> Result<Vec<Node>, String> {
        let mut nodes = Vec::new();
        for id in ids() {
            let line = self.wait_ready_line(id).await?;
            nodes.push(ready_node(id, &line).ok_or_else(|| self.with_log(id, "serves no files"))?);
        }
        Ok(nodes)
    }

    /// Waits until a node has logged its whole `ready:` line, and returns the rest of that line.
    pub(super) async fn wait_ready_line(&mut self, id: usize) -> Result<String, String> {
        let path = file_of(&self.folder, id, "log");
        let ready_line = async || {
            let log = fs::read_to_string(&path).ok()?;
            let (line, _) = log.split_once("ready: ")?.1.split_once('\n')?;
            Some(line.to_owned())
        };
        self.wait(id, "start", ready_line).await
    }

    /// Waits until `check` returns something. Fails if a node ends, or if node `id` takes too long to `act`.
    pub(super) async fn wait<T>(
        &mut self,
        id: usize,
        act: &str,
        check: impl AsyncFn() -> Option<T>,
    ) -> Result<T, String> {
        let success = async {
            loop {
                match check().await {
                    Some(found) => return found,
                    None => sleep(POLL).await,
                }
            }
        };
        let found = tokio::select! {
            found = timeout(START, success) => found,
            failure = self.failure() => return Err(failure),
        };
        found.map_err(|_| self.with_log(id, &format!("did not {act} within {} seconds", START.as_secs())))
    }

    /// Waits until a node ends, and returns the message about it.
    pub(super) async fn failure(&mut self) -> String {
        loop {
            let ended = (1..)
                .zip(&mut self.processes)
                .find_map(|(id, process)| Some((id, process.try_wait().ok()??)));
            match ended {
                Some((id, status)) => return self.with_log(id, &format!("has ended ({status})")),
                None => sleep(POLL).await,
            }
        }
    }

    /// Returns a message with the end of a node's log, because the log is about to be removed.
    fn with_log(&self, id: usize, problem: &str) -> String {
        let log = fs::read_to_string(file_of(&self.folder, id, "log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        format!(
            "node {id} {problem}; its log ends with:\n{}",
            lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
        )
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        // The nodes have nothing to save, so they need not drain.
        self.processes.iter_mut().for_each(|process| _ = process.kill());
        self.processes.iter_mut().for_each(|process| _ = process.wait());
        remove(&self.folder);
    }
}

/// Runs in the process of a node: serves until the demo has ended.
pub(super) fn run_node(
    demo: u64,
    id: usize,
    telemetry: Telemetry,
    version: &'static str,
) -> Result<(), Box<dyn Error>> {
    let folder = folder_of(demo)?;
    let config = file_of(&folder, id, "toml");
    // A thread keeps the capabilities that it starts with.
    capabilities::drop_unneeded(&File::open(&config)?.document());
    thread::Builder::new().name("demo-watch".to_owned()).spawn(move || {
        _ = io::copy(&mut io::stdin(), &mut io::sink());
        remove(&folder);
        // `exit` would run destructors of RocksDB while other threads use it.
        _ = raise(Signal::SIGKILL);
    })?;
    run(&RunOptions { config: Some(config), ..RunOptions::default() }, telemetry, version)
        .map_err(|error| error as _)
}

fn ids() -> impl Iterator<Item = usize> {
    1..=RACKS.len()
}

/// A node gets the number of its demo and no path, so that it can remove no other folder.
fn folder_of(demo: u64) -> io::Result<PathBuf> {
    std::path::absolute(env::temp_dir().join(format!("smartswitch-demo-{demo:016x}")))
}

fn file_of(folder: &Path, id: usize, extension: &str) -> PathBuf {
    folder.join(format!("node-{id}.{extension}"))
}

fn remove(folder: &Path) {
    _ = (0..ATTEMPTS).any(|_| fs::remove_dir_all(folder).is_ok() || !folder.exists());
}

/// Returns an address at which a node can listen for its peers, which must know it in advance. It is not on 127.0.0.1, where any new
/// connection could take the port before the node has it.
fn free_address(id: usize) -> io::Result<SocketAddr> {
    let attempt = || {
        let tcp = TcpListener::bind((Ipv4Addr::new(127, 0, 0, 10 + id as u8), 0))?;
        UdpSocket::bind(tcp.local_addr()?)?.local_addr()
    };
    (1..ATTEMPTS).fold(attempt(), |found, _| found.or_else(|_| attempt()))
}

fn configuration(
    id: usize,
    data: &Path,
    files: &Files,
    addresses: &[SocketAddr],
    origin: SocketAddr,
) -> Result<String, String> {
    let data = quote_path(data)?;
    let certificate = certificate_keys(files)?;
    let (rack, listen) = (RACKS[id - 1], addresses[id - 1]);
    let founders: Vec<String> = ids().map(|id| id.to_string()).collect();
    let peer =
        |peer: usize| format!("[[fabric.peer]]\nid = \"{peer}\"\naddress = \"{}\"\n\n", addresses[peer - 1]);
    let peers: String = ids().filter(|peer| *peer != id).map(peer).collect();
    Ok(format!(
        r#"[node]
name = "node-{id}"
id = "{id}"
rack = "{rack}"
data = {data}

[admin]
listen = "127.0.0.1:0"

[fabric]
listen = "{listen}"
{certificate}
{peers}[directory]
founders = {founders:?}

[content]
listen = "127.0.0.1:0"

[[origin]]
name = "{ORIGIN}"
url = "http://{origin}/"
proxy = "none"
"#
    ))
}

/// Returns the lines of `[fabric]` that name a node's certificate.
pub(super) fn certificate_keys(files: &Files) -> Result<String, String> {
    let ca = quote_path(&files.ca)?;
    let certificate = quote_path(&files.certificate)?;
    let key = quote_path(&files.key)?;
    Ok(format!("ca = {ca}\ncertificate = {certificate}\nkey = {key}\n"))
}

/// Returns a path as a value in a configuration.
pub(super) fn quote_path(path: &Path) -> Result<String, String> {
    Ok(quote(&path.to_str().ok_or("TMPDIR must be UTF-8")?.into()))
}

/// Returns the node that a `ready:` line describes.
fn ready_node(id: usize, line: &str) -> Option<Node> {
    let url =
        |name: &str| line.split(", ").find_map(|words| words.strip_circumfix(name, '/')).map(str::to_owned);
    Some(Node { id, rack: RACKS[id - 1], files: url("files ")?, admin: url("admin ")? })
}
