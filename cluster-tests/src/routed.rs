//! Two racks with networks of their own, and a router between them. The node of each rack is its switch.
//!
//! ```text
//!  hosts 10.78.1.1 to .3 ── node 1, 10.78.1.254 ── 10.78.1.253 ─┐
//!                                                               router, and the thread that builds this
//!  hosts 10.78.2.1 to .3 ── node 2, 10.78.2.254 ── 10.78.2.253 ─┘
//! ```
//!
//! Racks and hosts count from 1. A node's ports are `sw1` to `sw3`, and `uplink`. Node 1 has the directory.
#![allow(clippy::unwrap_used, reason = "parts of tests: an error fails the test")]

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;
use std::process::{Command, ExitStatus};

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::admin::AdminClient;
use crate::config::{fabric_section, peer_section};
use crate::fleet::{PATIENCE, Uplink, id};
use crate::rack::{ADMIN, Driver, Ground, Host, LINK, Process, ip_batch, run, smartswitch_binary};

/// The numbers of the racks, which are also those of their nodes.
pub const RACKS: [u8; 2] = [1, 2];
/// The network that contains all racks.
pub const NETWORK: &str = "10.78.0.0/16";
const HOSTS_IN_RACK: u8 = 3;
const WORKER: u8 = 252;
const ROUTER: u8 = 253;
const NODE: u8 = 254;

/// What switches the packets of a rack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Switching {
    /// The node's packet path. No packets pass while the node is stopped. The node's address is on `ss0`.
    Dpdk(Driver),
    /// A Linux bridge on the node's host. The node's address is on `br0`.
    Bridge,
    /// Like [`Bridge`](Self::Bridge), and the node has a worker beside that bridge.
    BesideBridge,
    /// Like [`Bridge`](Self::Bridge), and the node has a worker on one port of that bridge. Its host interface has the address 10.78.N.252.
    OnOwnBridge,
}

impl Switching {
    /// Returns whether a Linux bridge switches.
    pub fn has_bridge(self) -> bool {
        !matches!(self, Self::Dpdk(_))
    }
}

/// The racks. Dropping them ends the nodes and removes the namespaces.
pub struct RoutedRacks {
    nodes: BTreeMap<u8, Process>,
    switching: Switching,
    /// The prefix length of the nodes' addresses.
    prefix_len: u8,
    /// The `kernel_path` of the nodes' packet paths.
    kernel_path: &'static str,
    racks: Vec<RoutedRack>,
    router: Host,
    ground: Ground,
}

struct RoutedRack {
    switch: Host,
    hosts: Vec<Host>,
}

fn address(rack: u8, last: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 78, rack, last)
}

impl RoutedRacks {
    /// Builds the racks, and moves the calling thread to the router. No node is started.
    pub fn build(switching: Switching) -> Self {
        let mut ground = Ground::new(true).unwrap();
        let router = ground.namespace("router").unwrap();
        router.run(|| std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")).unwrap();
        let racks = RACKS.map(|rack| RoutedRack::build(&mut ground, &router, rack, switching)).into();
        let pki = ground.directory.join("pki");
        let make = |arguments: &[&str]| {
            run(Command::new(smartswitch_binary().unwrap()).arg("pki").args(arguments).arg(&pki), "").unwrap()
        };
        make(&["init"]);
        RACKS.iter().for_each(|rack| _ = make(&["node", "--id", &id((*rack).into())]));
        router.enter().unwrap();
        ground.is_built = true;
        Self { nodes: BTreeMap::new(), switching, prefix_len: 24, kernel_path: "auto", racks, router, ground }
    }

    /// Puts the addresses of both nodes into the whole [`NETWORK`], so that each can intercept the clients of both racks. The router
    /// answers their ARP requests for the other rack. Call this before a node is started.
    pub fn widen_networks(&mut self) {
        self.prefix_len = 16;
        for rack in RACKS {
            for (name, value) in
                [(format!("conf/rack{rack}/proxy_arp"), "1"), (format!("neigh/rack{rack}/proxy_delay"), "0")]
            {
                self.router.run(|| std::fs::write(format!("/proc/sys/net/ipv4/{name}"), value)).unwrap();
            }
            if self.switching.has_bridge() {
                let own = address(rack, NODE);
                let lines =
                    [format!("address add {own}/16 dev br0"), format!("address delete {own}/24 dev br0")];
                ip_batch(&self.switch(rack).namespace, &lines).unwrap();
            }
        }
    }

    /// Sets `kernel_path` in `[dataplane]` for the nodes that start from now on.
    pub fn set_kernel_path(&mut self, kernel_path: &'static str) {
        self.kernel_path = kernel_path;
    }

    /// Returns the host of a rack's node. Its `address` is the node's.
    pub fn switch(&self, rack: u8) -> &Host {
        &self.racks[usize::from(rack) - 1].switch
    }

    /// Returns host 1, 2 or 3 of a rack.
    pub fn host(&self, rack: u8, number: u8) -> &Host {
        &self.racks[usize::from(rack) - 1].hosts[usize::from(number) - 1]
    }

    /// Returns the router. Its links are `rack1` and `rack2`.
    pub fn router(&self) -> &Host {
        &self.router
    }

    /// Returns a path for files of a test. They are removed with the racks.
    pub fn path(&self, name: &str) -> PathBuf {
        self.ground.directory.join(name)
    }

    /// Returns the path of a node's configuration.
    pub fn configuration(&self, rack: u8) -> PathBuf {
        self.path(&format!("node-{rack}.toml"))
    }

    /// Writes the configuration of a node, with these further sections.
    pub fn configure(&self, rack: u8, sections: &str) {
        let text = self.node_sections(rack) + &self.fabric_sections(rack) + sections;
        std::fs::write(self.configuration(rack), text).unwrap();
    }

    /// Starts a node with these further sections, and waits until it is ready.
    pub fn start(&mut self, rack: u8, sections: &str) {
        self.configure(rack, sections);
        let mut command =
            self.switch(rack).command(&smartswitch_binary().unwrap().to_string_lossy()).unwrap();
        command.args(["run", "--config"]).arg(self.configuration(rack));
        let mut process =
            Process::start(&format!("node-{rack}"), &self.ground.directory, &mut command).unwrap();
        process.wait_line("ready:", PATIENCE).unwrap();
        self.nodes.insert(rack, process);
    }

    /// Sends a signal to a node, and waits until it has ended.
    pub fn stop(&mut self, rack: u8, signal: Signal) -> ExitStatus {
        let mut process = self.nodes.remove(&rack).unwrap();
        process.signal(signal);
        process.wait_end(PATIENCE).unwrap()
    }

    /// Returns the process of a running node.
    pub fn process(&self, rack: u8) -> &Process {
        &self.nodes[&rack]
    }

    /// Returns a client of a node's admin server.
    pub fn admin(&self, rack: u8) -> AdminClient {
        AdminClient::new(self.switch(rack).clone(), ADMIN)
    }

    /// Returns the bytes that have passed the uplink of a rack.
    pub fn uplink(&self, rack: u8) -> Uplink {
        let said = self.router.exec("ip", &["-s", "-j", "link", "show", &format!("rack{rack}")]).unwrap();
        let links: Value = serde_json::from_str(&said).unwrap();
        let bytes = |direction: &str| links[0]["stats64"][direction]["bytes"].as_u64().unwrap();
        Uplink { sent: bytes("rx"), received: bytes("tx") }
    }

    fn node_sections(&self, rack: u8) -> String {
        let data = self.path(&format!("data-{rack}"));
        let node = format!("[node]\nid = \"{rack}\"\nrack = \"rack{rack}\"\ndata = {data:?}\n");
        let dataplane = format!(
            "[dataplane]\ncores = [{}]\nhuge_pages = \"never\"\nmemory_mib = 128\nkernel_path = \"{}\"\n",
            rack - 1,
            self.kernel_path,
        );
        let own = |last: u8| format!("address = \"{}/{}\"\n", address(rack, last), self.prefix_len);
        let host_interface = "host_interface = \"ss0\"\n";
        let driver = match self.switching {
            Switching::Dpdk(driver) => driver,
            Switching::Bridge => return node,
            Switching::BesideBridge => return format!("{node}{}{dataplane}bridge = \"br0\"\n", own(NODE)),
            Switching::OnOwnBridge => {
                let port = "port = [{ name = \"rack\", device = \"net_af_xdp0,iface=worker\" }]\n";
                return format!("{node}{}{dataplane}{host_interface}{port}", own(WORKER));
            }
        };
        let port = |(index, name): (usize, String)| {
            format!(
                "[[dataplane.port]]\nname = \"{name}\"\ndevice = \"{}\"\n",
                driver.device(index, &name, 1500)
            )
        };
        let ports: String = ports().enumerate().map(port).collect();
        let gateway = address(rack, ROUTER);
        format!("{node}{}gateway = \"{gateway}\"\n{dataplane}{host_interface}{ports}", own(NODE))
    }

    fn fabric_sections(&self, rack: u8) -> String {
        let listen = |rack: u8| SocketAddrV4::new(address(rack, NODE), 6364);
        let other = if rack == 1 { 2 } else { 1 };
        let founders = if rack == 1 { "founders = [\"1\"]\n" } else { "" };
        let fabric = fabric_section(id(rack.into()), listen(rack), &self.path("pki"));
        let peer = peer_section(other, listen(other));
        format!("[directory]\nreplicas = 1\nrebalance = false\n{founders}{fabric}{peer}")
    }
}

impl RoutedRack {
    fn build(ground: &mut Ground, router: &Host, rack: u8, switching: Switching) -> Self {
        let switch =
            Host { address: address(rack, NODE), ..ground.namespace(&format!("node{rack}")).unwrap() };
        let default_route = || format!("route add default via {}", address(rack, ROUTER));
        connect(&switch, "uplink", router, &format!("rack{rack}"), address(rack, ROUTER));
        let host = |number: u8| {
            let host = ground.namespace(&format!("r{rack}h{number}")).unwrap();
            let host = Host { address: address(rack, number), port: format!("sw{number}"), ..host };
            connect(&switch, &host.port, &host, LINK, host.address);
            ip_batch(&host.namespace, &[default_route()]).unwrap();
            host
        };
        let hosts = (1..=HOSTS_IN_RACK).map(host).collect();
        if switching.has_bridge() {
            // Without an address of its own, a bridge takes that of a port.
            let mut lines = vec![format!("link add br0 address 02:53:0a:4e:0{rack}:fe up type bridge")];
            lines.extend(ports().map(|port| format!("link set {port} master br0")));
            lines.extend([format!("address add {}/24 dev br0", switch.address), default_route()]);
            if switching == Switching::OnOwnBridge {
                lines.push("link add name to-worker master br0 up type veth peer name worker".to_owned());
                lines.push("link set worker up".to_owned());
            }
            ip_batch(&switch.namespace, &lines).unwrap();
        }
        Self { switch, hosts }
    }
}

fn ports() -> impl Iterator<Item = String> {
    (1..=HOSTS_IN_RACK).map(|number| format!("sw{number}")).chain(["uplink".to_owned()])
}

/// Connects a port of `switch` to a new `link` of `host`.
fn connect(switch: &Host, port: &str, host: &Host, link: &str, address: Ipv4Addr) {
    let pair = format!("link add {port} up type veth peer name {link} netns {}", host.namespace);
    ip_batch(&switch.namespace, &[pair]).unwrap();
    host.exec("ethtool", &["-K", link, "tx", "off"]).unwrap();
    ip_batch(
        &host.namespace,
        &[format!("address add {address}/24 dev {link}"), format!("link set {link} up")],
    )
    .unwrap();
}
