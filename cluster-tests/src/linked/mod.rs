//! A host for nodes and a host for their clients, with one link between them. The kernel answers hot keys over TCP only on such a link.

mod cable;
mod delay;

use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::RackError;
use crate::admin::AdminClient;
use crate::rack::{Ground, Host, LINK, Process, ip_batch, smartswitch_binary};
use cable::Cable;
pub use delay::DelayedCable;

/// The network of both hosts.
pub const NETWORK: &str = "10.78.0.0/24";
/// Long enough for an emulated machine.
const START_DEADLINE: Duration = Duration::from_secs(60);

/// The hosts. They are gone when this is dropped.
#[derive(Debug)]
pub struct Linked {
    /// The host of the clients.
    pub clients: Host,
    /// The host of the nodes.
    pub nodes: Host,
    _cable: Option<Cable>,
    ground: Ground,
}

impl Linked {
    /// Builds the hosts. With a seed for `faults` the link loses, reorders and duplicates 1 % of the frames each, and checksums are whole.
    ///
    /// # Errors
    /// If a command fails, as it does without root.
    pub fn build(faults: Option<u64>) -> Result<Self, RackError> {
        Self::on(Ground::new(true)?, faults)
    }

    /// Builds `count` pairs of hosts side by side, with links without faults. Racks of other tests wait until the first pair is gone.
    ///
    /// # Errors
    /// As [`build`](Self::build).
    pub fn several(count: usize) -> Result<Vec<Self>, RackError> {
        (0..count).map(|number| Self::on(Ground::named(number == 0, &format!("{number}-"))?, None)).collect()
    }

    /// Builds the hosts with a link of 1 Gbit/s and this round-trip time. Both use CUBIC, the usual default of Linux.
    ///
    /// # Errors
    /// As [`build`](Self::build).
    pub fn with_delay(round_trip: Duration) -> Result<(Self, DelayedCable), RackError> {
        let mut ground = Ground::new(true)?;
        let clients = host(&mut ground, "clients", 1)?;
        let nodes = host(&mut ground, "nodes", 2)?;
        let middle = host(&mut ground, "cable", 0)?;
        let mtu = delay::MTU;
        for (end, host) in [("end0", &clients), ("end1", &nodes)] {
            wire(&middle, end, host)?;
            ip_batch(&middle.namespace, &[format!("link set {end} mtu {mtu}")])?;
            let commands = [
                format!("link set {LINK} mtu {mtu} up"),
                format!("addr add {}/24 dev {LINK}", host.address),
                format!("route replace {NETWORK} dev {LINK} congctl cubic"),
            ];
            ip_batch(&host.namespace, &commands)?;
            // The cable takes no merged frames, and finishes no checksums.
            host.exec("ethtool", &["-K", LINK, "tso", "off", "tx", "off"])?;
        }
        let cable = middle.run(|| DelayedCable::between(["end0", "end1"], round_trip));
        let cable = cable.map_err(RackError::io("open the cable"))?;
        ground.is_built = true;
        Ok((Self { clients, nodes, _cable: None, ground }, cable))
    }

    fn on(mut ground: Ground, faults: Option<u64>) -> Result<Self, RackError> {
        let clients = host(&mut ground, "clients", 1)?;
        let nodes = host(&mut ground, "nodes", 2)?;
        let cable = if let Some(seed) = faults {
            let middle = host(&mut ground, "cable", 0)?;
            wire(&middle, "end0", &clients)?;
            wire(&middle, "end1", &nodes)?;
            // A veth takes the frames of XDP only with GRO. The cable takes no merged frames.
            middle.exec("ethtool", &["-K", "end1", "gro", "on"])?;
            middle.exec("ip", &["link", "set", "end1", "gro_max_size", "0"])?;
            Some(
                middle
                    .run(|| Cable::between(["end0", "end1"], seed))
                    .map_err(RackError::io("open the cable"))?,
            )
        } else {
            wire(&clients, LINK, &nodes)?;
            None
        };
        for host in [&clients, &nodes] {
            // The route has lost frames sent again soon.
            let route = format!(
                "route replace {NETWORK} dev {LINK} rto_min {}ms",
                if faults.is_some() { 5 } else { 200 }
            );
            ip_batch(
                &host.namespace,
                &[format!("link set {LINK} up"), format!("addr add {}/24 dev {LINK}", host.address), route],
            )?;
            let offload = if faults.is_some() { "off" } else { "on" };
            host.exec("ethtool", &["-K", LINK, "gro", "on", "tso", "off", "tx", offload, "rx", offload])?;
        }
        ground.is_built = true;
        Ok(Self { clients, nodes, _cable: cable, ground })
    }

    /// Returns the path of a file that goes with the hosts.
    pub fn path(&self, name: &str) -> PathBuf {
        self.ground.directory.join(name)
    }

    /// Starts a command on a host, and waits until it listens at a port.
    ///
    /// # Errors
    /// If it does not start; with its log.
    pub fn serve(
        &self,
        host: &Host,
        port: u16,
        program: &str,
        arguments: &[&str],
    ) -> Result<Process, RackError> {
        let name = format!("{}-{port}", host.name);
        let mut process =
            Process::start(&name, &self.ground.directory, host.command(program)?.args(arguments))?;
        process.wait_ready("a connection", START_DEADLINE, |_| {
            host.run(|| TcpStream::connect((host.address, port)).is_ok())
        })?;
        Ok(process)
    }

    /// Starts an empty memcached of one thread.
    ///
    /// # Errors
    /// As [`serve`](Self::serve).
    pub fn memcached(&self, host: &Host, port: u16) -> Result<Process, RackError> {
        self.serve(host, port, "memcached", &["-u", "root", "-t", "1", "-p", &port.to_string()])
    }

    /// Writes the configuration of the node that listens at `port`, and returns its path.
    ///
    /// # Errors
    /// [`RackError::Io`].
    pub fn configure(&self, port: u16, sections: &str) -> Result<String, RackError> {
        let file = self.path(&format!("node-{port}.toml"));
        let text = format!("[admin]\nlisten = \"{}\"\n{sections}", admin_address(port));
        std::fs::write(&file, text).map_err(RackError::io("write a configuration"))?;
        Ok(file.display().to_string())
    }

    /// Starts a node that listens at `port`. It has only the capabilities that the programs in the kernel need.
    ///
    /// # Errors
    /// As [`serve`](Self::serve).
    pub fn node(&self, port: u16, sections: &str) -> Result<Process, RackError> {
        self.node_of(&smartswitch_binary()?, port, sections)
    }

    /// Like [`node`](Self::node), but starts this binary.
    ///
    /// # Errors
    /// As [`serve`](Self::serve).
    pub fn node_of(&self, binary: &Path, port: u16, sections: &str) -> Result<Process, RackError> {
        let program = binary.display().to_string();
        let file = self.configure(port, sections)?;
        let data = format!("STATE_DIRECTORY={}", self.data(port).display());
        let only = "--bounding-set=-all,+net_admin,+bpf,+perfmon";
        let mut node = self.serve(
            &self.nodes,
            port,
            "setpriv",
            &[only, "--inh-caps=-all", "env", &data, &program, "run", "--config", &file],
        )?;
        node.wait_ready("its status", START_DEADLINE, |_| {
            self.kernel_path(port).is_ok_and(|status| status.is_object())
        })?;
        Ok(node)
    }

    /// Returns the default data folder of the node that listens at `port`.
    pub fn data(&self, port: u16) -> PathBuf {
        self.path(&format!("data-{port}"))
    }

    /// Returns the admin server of the node that listens at `port`.
    pub fn admin(&self, port: u16) -> AdminClient {
        AdminClient::new(self.nodes.clone(), admin_address(port))
    }

    /// Returns what that node's status says about the programs in the kernel.
    ///
    /// # Errors
    /// If the node does not answer.
    pub fn kernel_path(&self, port: u16) -> Result<serde_json::Value, RackError> {
        Ok(self.admin(port).status()?["memcached"]["kernel_path"].clone())
    }
}

/// Adds a host whose address ends with `last`.
fn host(ground: &mut Ground, name: &str, last: u8) -> Result<Host, RackError> {
    ground.namespace(name).map(|host| Host { address: Ipv4Addr::new(10, 78, 0, last), ..host })
}

/// Connects a new interface `name` of one host to the link of another.
fn wire(from: &Host, name: &str, to: &Host) -> Result<(), RackError> {
    let add = format!("link add {name} type veth peer name {LINK} netns {}", to.namespace);
    ip_batch(&from.namespace, &[add, format!("link set {name} up")])
}

fn admin_address(port: u16) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::LOCALHOST, port + 1000)
}
