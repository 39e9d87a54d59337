//! A node in each rack of a crowd.

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::process::Command;

use super::{Crowd, ORIGIN, TIMEOUT};
use crate::admin::AdminClient;
use crate::config::{fabric_section, peer_section};
use crate::rack::{run, smartswitch_binary};
use crate::{RackError, wait};

/// The folder with the disks of all nodes.
pub(super) const DISKS: &str = "disks";
/// The rack whose node has the directory.
const FOUNDER: usize = 1;
const CONTENT: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 9340);

/// The source from which the nodes get the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// nginx, which every node has as an origin.
    Http,
    /// The folder of a further node, in the origin's rack.
    Folder,
}

impl Crowd {
    /// Starts the nodes, and waits until each knows the origins of all others.
    ///
    /// # Errors
    /// If a node does not start or does not join.
    pub fn start_nodes(&mut self, origin: Origin, has_disk: impl Fn(usize) -> bool) -> Result<(), RackError> {
        self.try_start_nodes(origin, has_disk).inspect_err(|_| self.network.keep_logs())
    }

    fn try_start_nodes(&mut self, origin: Origin, has_disk: impl Fn(usize) -> bool) -> Result<(), RackError> {
        let (binary, pki) = (smartswitch_binary()?, self.path("pki"));
        run(Command::new(&binary).args(["pki", "init"]).arg(&pki), "")?;
        for rack in (ORIGIN + 1..self.racks().len()).chain((origin == Origin::Folder).then_some(ORIGIN)) {
            run(Command::new(&binary).args(["pki", "node"]).arg(&pki).args(["--id", &id(rack)]), "")?;
            let file = self.path(&format!("rack-{rack}.toml"));
            let text = self.membership(rack) + &self.content(rack, origin, has_disk(rack));
            fs::write(&file, text).map_err(RackError::io("write a configuration"))?;
            self.start(rack, &binary.to_string_lossy(), &["run", "--config", &file.to_string_lossy()])?;
        }
        self.processes.keys().try_for_each(|&rack| self.wait_for_origins(rack))
    }

    /// Waits until a node lists the marker of each node. Before that, it would not share a transfer with them.
    fn wait_for_origins(&self, rack: usize) -> Result<(), RackError> {
        let node = AdminClient::new(self.racks()[rack].clone(), CONTENT);
        wait::until_true(format!("all origins in rack {rack}"), TIMEOUT, || {
            let listed = node.get("/").unwrap_or_default();
            listed.contains("files/") && self.processes.keys().all(|&other| listed.contains(&marker(other)))
        })
    }

    /// Returns the sections that make a node a member of the fleet.
    fn membership(&self, rack: usize) -> String {
        let (id, founder, host) = (id(rack), id(FOUNDER), &self.racks()[rack]);
        let fabric = fabric_section(&id, format!("{}:6364", host.address), &self.path("pki"));
        let directory = if rack == FOUNDER {
            format!("[directory]\nfounders = [\"{id}\"]")
        } else {
            let address = self.racks()[FOUNDER].address;
            peer_section(founder, format!("{address}:6364")) + "[directory]\naccept_shards = false"
        };
        let data = self.path(&format!("data-{rack}"));
        format!("[node]\nid = \"{id}\"\nrack = {:?}\ndata = {data:?}\n{fabric}{directory}\n", host.name)
    }

    /// Returns the sections about files.
    fn content(&self, rack: usize, origin: Origin, has_disk: bool) -> String {
        let mut text = "[content]\nmemory = \"64MiB\"\n".to_owned();
        if has_disk {
            text += &format!("disk = {:?}\ncapacity = \"1GiB\"\n", self.path(DISKS).join(rack.to_string()));
        }
        text += &format!("[[origin]]\nname = {:?}\npath = {:?}\n", marker(rack), self.path("files"));
        let source = match origin {
            Origin::Http => format!("url = {:?}", self.nginx_url()),
            Origin::Folder if rack == ORIGIN => format!("path = {:?}", self.path("files")),
            Origin::Folder => return text,
        };
        format!("{text}[[origin]]\nname = \"files\"\n{source}\n")
    }
}

/// Returns the id of a rack's node. It ends in the rack's number, for readers of logs.
fn id(rack: usize) -> String {
    format!("{:016}", 1000 + rack)
}

/// Returns the name of an origin that only this rack's node has. Nobody reads from it.
fn marker(rack: usize) -> String {
    format!("marker-{}", id(rack))
}
