//! The hosts of the demo, their links, and the configurations of their nodes.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener};

use fabric_quic::Files;
use nix::sched::{CpuSet, sched_getaffinity};
use nix::unistd::Pid;

use super::Failure;
use super::host::Host;
use crate::demo::ORIGIN;
use crate::demo::fleet::{Fleet, certificate_keys, quote_path};

pub(super) const PICTURE: &str = "
  client1 --+                                +-- client2
  server1 --+-- node1 --- router --- node2 --+
  server2 --+               |
                          origin

Each name is a network namespace. node1 and node2 are the switches of their racks, on DPDK ports.
The packets are real, and the nodes' own counters tell who has answered.";

/// The virtual address of the memcached pool in rack 1.
pub(super) const VIP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 0, 1, 100), 11211);
/// The UDP port whose datagrams node 1 filters.
pub(super) const SYSLOG_PORT: u16 = 514;
/// Datagrams pass the filter if their message begins with this.
pub(super) const FILTER_WORD: &str = "error";
/// The HTTP port for files on both nodes.
pub(super) const FILES_PORT: u16 = 9340;

const ORIGIN_NETWORK: u8 = 9;
/// The last byte of these addresses is the same in each network.
const FIRST_HOST: u8 = 1;
const ROUTER: u8 = 253;
const NODE: u8 = 254;

pub(super) struct Racks {
    pub(super) racks: [Rack; 2],
    pub(super) router: Host,
    origin: Host,
}

pub(super) struct Rack {
    /// Also the id of its node, and the third byte of its addresses.
    pub(super) number: u8,
    pub(super) node: Host,
    pub(super) client: Host,
    pub(super) servers: Vec<Server>,
}

/// A memcached server: a node that runs only its built-in server.
pub(super) struct Server {
    pub(super) host: Host,
    pub(super) mac: String,
    /// The address at which the switch reaches it over TCP.
    address: SocketAddrV4,
}

impl Racks {
    /// Creates the hosts and their links.
    pub(super) fn build() -> io::Result<Self> {
        let router = Host::new("router")?;
        router.set("ipv4/ip_forward", "1")?;
        let origin = Host::new("origin")?;
        plug(&origin, &router, ORIGIN_NETWORK, FIRST_HOST)?;
        router.ip(&format!("address add {}/24 dev origin", address(ORIGIN_NETWORK, ROUTER)))?;
        let racks = [Rack::build(1, 2, &router)?, Rack::build(2, 0, &router)?];
        Ok(Self { racks, router, origin })
    }

    pub(super) fn hosts(&self) -> Vec<&Host> {
        let mut hosts = vec![&self.router, &self.origin];
        for rack in &self.racks {
            hosts.push(&rack.node);
            hosts.extend(rack.hosts());
        }
        hosts
    }

    pub(super) fn origin_listener(&self) -> io::Result<TcpListener> {
        self.origin.run(|| TcpListener::bind((address(ORIGIN_NETWORK, FIRST_HOST), 80)))
    }

    /// Starts the switches as nodes 1 and 2, and the servers as nodes 3 and 4. Waits until all are ready.
    pub(super) async fn start_nodes(&self, fleet: &mut Fleet) -> Result<(), Failure> {
        let authority = fleet.create_authority()?;
        let cores = allowed_cores()?;
        let mut nodes = Vec::new();
        for (rack, core) in self.racks.iter().zip(cores.iter().rev().cycle()) {
            let files = Fleet::issue(&authority, rack.number.into())?;
            nodes.push((&rack.node, rack.configuration(fleet, &files, *core)?));
        }
        for server in &self.racks[0].servers {
            nodes.push((&server.host, server.configuration(fleet, nodes.len() + 1)?));
        }
        for (host, configuration) in &nodes {
            host.run(|| fleet.start_node(configuration).map_err(io::Error::other))?;
        }
        for id in 1..=nodes.len() {
            fleet.wait_ready_line(id).await?;
        }
        Ok(())
    }
}

impl Rack {
    fn build(number: u8, server_count: u8, router: &Host) -> io::Result<Self> {
        let node = Host::new(&format!("node{number}"))?;
        cable(router, &node.name, &node, "uplink")?;
        router.ip(&format!("address add {}/24 dev {}", address(number, ROUTER), node.name))?;
        let client = Host::new(&format!("client{number}"))?;
        plug(&client, &node, number, FIRST_HOST)?;
        let mut servers = Vec::new();
        for index in 1..=server_count {
            let host = Host::new(&format!("server{index}"))?;
            let mac = plug(&host, &node, number, 10 + index)?;
            // Direct server return: each server has the virtual address, and none answers ARP for it.
            host.ip(&format!("address add {}/32 dev lo", VIP.ip()))?;
            host.set("ipv4/conf/all/arp_ignore", "1")?;
            host.set("ipv4/conf/all/arp_announce", "2")?;
            host.set("ipv4/ip_no_pmtu_disc", "1")?;
            // The server listens on all addresses, so its routes choose the source of its UDP replies.
            host.ip(&format!("route replace {}/24 dev eth0 src {}", address(number, 0), VIP.ip()))?;
            host.ip(&format!("route replace default via {} src {}", address(number, ROUTER), VIP.ip()))?;
            servers.push(Server {
                host,
                mac,
                address: SocketAddrV4::new(address(number, 10 + index), VIP.port()),
            });
        }
        Ok(Self { number, node, client, servers })
    }

    pub(super) fn node_address(&self) -> Ipv4Addr {
        address(self.number, NODE)
    }

    pub(super) fn client_address(&self) -> Ipv4Addr {
        address(self.number, FIRST_HOST)
    }

    /// Returns the URL of the node's admin server, without a slash at the end.
    pub(super) fn admin(&self) -> String {
        format!("http://{}:9311", self.node_address())
    }

    /// Returns the hosts at the node's ports. Each port has the name of its host.
    fn hosts(&self) -> impl Iterator<Item = &Host> {
        std::iter::once(&self.client).chain(self.servers.iter().map(|server| &server.host))
    }

    fn configuration(&self, fleet: &Fleet, files: &Files, core: usize) -> Result<String, String> {
        let number = self.number;
        let own = self.node_address();
        let gateway = address(number, ROUTER);
        let data = quote_path(&fleet.data_folder(number.into()))?;
        let certificate = certificate_keys(files)?;
        let peer = 3 - number;
        let peer_address = address(peer, NODE);
        let origin = address(ORIGIN_NETWORK, FIRST_HOST);
        let mut text = format!(
            r#"[node]
name = "node{number}"
id = "{number}"
rack = "rack{number}"
address = "{own}/24"
gateway = "{gateway}"
data = {data}

[admin]
listen = "0.0.0.0:9311"
allow = ["127.0.0.0/8", "10.0.0.0/16"]

[fabric]
listen = "{own}:6364"
{certificate}
[[fabric.peer]]
id = "{peer}"
address = "{peer_address}:6364"

[directory]
founders = ["1"]
replicas = 1

[content]
listen = "0.0.0.0:{FILES_PORT}"
clients = ["127.0.0.0/8", "10.0.{number}.0/24"]

[[origin]]
name = "{ORIGIN}"
url = "http://{origin}/"
proxy = "none"

[dataplane]
cores = [{core}]
huge_pages = "never"
host_interface = "ss0"
"#
        );
        let ports = self.hosts().map(|host| host.name.as_str()).chain(["uplink"]);
        for (index, port) in ports.enumerate() {
            let device = format!("net_af_packet{index},iface={port}");
            text += &format!("\n[[dataplane.port]]\nname = \"{port}\"\ndevice = \"{device}\"\n");
        }
        if !self.servers.is_empty() {
            text += &self.pool_and_filter();
        }
        Ok(text)
    }

    fn pool_and_filter(&self) -> String {
        let vip = VIP.ip();
        let mut text = format!(
            r#"
[[filter]]
name = "errors"
port = {SYSLOG_PORT}
where = 'message.startsWith("{FILTER_WORD}")'

[[pool]]
name = "users"
vip = "{vip}"
listen = "{VIP}"
coherence = "node"  # No other node has this pool. With leases, a new fleet would cache nothing in its first seconds.
clients = ["10.0.0.0/16"]
"#
        );
        for Server { host: Host { name, .. }, mac, address } in &self.servers {
            text += &format!(
                "\n[[pool.server]]\nname = \"{name}\"\naddress = \"{address}\"\nmac = \"{mac}\"\nport = \"{name}\"\n"
            );
        }
        text
    }
}

impl Server {
    fn configuration(&self, fleet: &Fleet, id: usize) -> Result<String, String> {
        let name = &self.host.name;
        let port = self.address.port();
        let data = quote_path(&fleet.data_folder(id))?;
        Ok(format!(
            r#"[node]
name = "{name}"
data = {data}

[embedded]
listen = "0.0.0.0:{port}"
clients = ["10.0.0.0/16"]
"#
        ))
    }
}

fn address(network: u8, last: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, network, last)
}

/// Connects `host` to a port of `switch`, and gives it an address and a default route. Returns its MAC address.
fn plug(host: &Host, switch: &Host, network: u8, last: u8) -> io::Result<String> {
    let mac = format!("02:00:00:00:{network:02x}:{last:02x}");
    cable(host, "eth0", switch, &host.name)?;
    host.ip(&format!("link set eth0 address {mac}"))?;
    host.ip(&format!("address add {}/24 dev eth0", address(network, last)))?;
    host.ip(&format!("route add default via {}", address(network, ROUTER)))?;
    Ok(mac)
}

/// Creates a `veth` pair. `host` sends no TCP packets above the MTU, because a port of `net_af_packet` would drop them.
fn cable(host: &Host, link: &str, switch: &Host, port: &str) -> io::Result<()> {
    host.ip(&format!(
        "link add {link} gso_max_segs 1 up type veth peer name {port} netns {}",
        switch.path()
    ))?;
    switch.ip(&format!("link set {port} up"))
}

/// Returns the cores on which this process may run.
fn allowed_cores() -> io::Result<Vec<usize>> {
    let allowed = sched_getaffinity(Pid::from_raw(0))?;
    Ok((0..CpuSet::count()).filter(|core| allowed.is_set(*core) == Ok(true)).collect())
}
