//! Starts several nodes in one test rack. They share a name directory, and node 1 serves the packet path.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cluster_tests::config::{fabric_section, peer_section};
use cluster_tests::rack::{Host, NODE_ADDRESS, Process, run, smartswitch_binary};

const PATIENCE: Duration = Duration::from_secs(60);

/// Makes certificates for nodes 1 to `nodes`.
pub(crate) fn certificates(folder: &Path, nodes: u32) {
    let pki = folder.join("pki").display().to_string();
    let smartswitch = |arguments: &[&str]| {
        run(Command::new(smartswitch_binary().unwrap()).args(arguments), "").unwrap();
    };
    smartswitch(&["pki", "init", &pki]);
    (1..=nodes).for_each(|node| smartswitch(&["pki", "node", &pki, "--id", &format!("{node:016x}")]));
}

/// Returns the sections of a node that knows the first one.
pub(crate) fn sections(number: u32, rack: &str, address: &str, folder: &Path) -> String {
    let id = format!("{number:016x}");
    let data = folder.join(&id);
    let node = format!("[node]\nid = \"{id}\"\nrack = \"{rack}\"\ndata = {data:?}\n");
    let fabric = fabric_section(&id, format!("{address}:6364"), &folder.join("pki"));
    if number == 1 {
        return format!("{node}[directory]\nfounders = [\"{id}\"]\n{fabric}");
    }
    let peer = peer_section(1, format!("{NODE_ADDRESS}:6364"));
    format!("{node}[directory]\n{fabric}{peer}")
}

/// Starts a node at a host, and waits until it serves.
pub(crate) fn start(host: &Host, folder: &Path, configuration: &str) -> Process {
    let file = folder.join(format!("{}.toml", host.name));
    std::fs::write(&file, configuration).unwrap();
    let mut command = host.command(smartswitch_binary().unwrap().to_str().unwrap()).unwrap();
    command.args(["run", "--config", file.to_str().unwrap()]);
    let mut node = Process::start(&host.name, folder, &mut command).unwrap();
    node.wait_line("ready:", PATIENCE).unwrap();
    node
}
