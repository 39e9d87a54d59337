//! Three racks of two nodes. Each rack has a network namespace of its own, and a slow uplink to a spine.
//!
//! ```text
//!  rack a: nodes 1 and 2 ──┐
//!  rack b: nodes 3 and 4 ──┼── spine: a bridge, and the thread that builds this
//!  rack c: nodes 5 and 6 ──┘
//! ```

use serde_json::Value;

use super::{CLIENT, Fleet, address};
use crate::RackError;
use crate::rack::{Ground, Host, ip_batch};

/// The names of the racks.
pub const RACKS: [&str; 3] = ["a", "b", "c"];
const NODES_IN_RACK: u64 = 2;
/// What an uplink carries, in each direction.
const UPLINK: &str = "200mbit";

pub(super) struct Racks {
    racks: Vec<Host>,
    spine: Host,
    _ground: Ground,
}

/// Bytes that passed the uplink of a rack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Uplink {
    /// From the rack to the spine.
    pub sent: u64,
    /// From the spine to the rack.
    pub received: u64,
}

impl Racks {
    /// Builds the racks, and moves the calling thread to the spine. If they are to stand `alone`, waits until the racks of other
    /// tests are gone.
    fn build(alone: bool) -> Result<Self, RackError> {
        let mut ground = Ground::new(alone)?;
        let mut namespace =
            |name: &str| ground.namespace(name).map(|host| Host { port: format!("rack-{name}"), ..host });
        let spine = namespace("spine")?;
        let bridge = ["link add spine type bridge", "link set spine up"].map(String::from);
        ip_batch(&spine.namespace, &bridge)?;
        ip_batch(&spine.namespace, &[format!("address add {}/24 dev spine", address(CLIENT))])?;
        let racks = RACKS.map(namespace).into_iter().collect::<Result<Vec<_>, _>>()?;
        for (rack, first) in racks.iter().zip((1..).step_by(NODES_IN_RACK as usize)) {
            let port = &rack.port;
            let link = format!("link add {port} type veth peer name uplink netns {}", rack.namespace);
            ip_batch(&spine.namespace, &[link, format!("link set {port} master spine up")])?;
            // Each is the source of connections to itself, which those of one subnet would not be.
            let address = |node| {
                let subnet = if node == first { 24 } else { 32 };
                format!("address add {}/{subnet} dev uplink", address(node))
            };
            let addresses = (first..first + NODES_IN_RACK).map(address);
            let lines: Vec<String> = addresses.chain(["link set uplink up".to_owned()]).collect();
            ip_batch(&rack.namespace, &lines)?;
            for (host, link) in [(rack, "uplink"), (&spine, port.as_str())] {
                let shape = format!("qdisc add dev {link} root tbf rate {UPLINK} burst 256kb latency 50ms");
                host.exec("tc", &shape.split(' ').collect::<Vec<_>>())?;
            }
        }
        spine.enter()?;
        ground.is_built = true;
        Ok(Self { racks, spine, _ground: ground })
    }

    pub(super) fn rack(&self, node: u64) -> &Host {
        &self.racks[((node - 1) / NODES_IN_RACK) as usize]
    }
}

/// One node of each rack has the directory.
const FOUNDERS: [u64; 3] = [1, 3, 5];

impl Fleet {
    /// Builds three racks, and writes the configurations of nodes 1, 3 and 5, one in each. None is started.
    ///
    /// # Errors
    /// If the racks cannot be built.
    pub fn prepare_racks(name: &str, alone: bool) -> Result<Self, RackError> {
        Ok(Self::on(Some(Racks::build(alone)?), name, &FOUNDERS, "rebalance = false"))
    }

    /// Starts nodes with content in three racks. Node 1 has the origin `models`, which is the folder `models` of the fleet.
    ///
    /// # Errors
    /// If the racks cannot be built.
    pub fn in_racks(name: &str, alone: bool) -> Result<Self, RackError> {
        let mut fleet = Self::prepare_racks(name, alone)?;
        let models = fleet.path("models");
        std::fs::create_dir(&models).map_err(RackError::io("create a folder"))?;
        for node in 1..=RACKS.len() as u64 * NODES_IN_RACK {
            if !FOUNDERS.contains(&node) {
                fleet.configure(node, &FOUNDERS, "");
            }
            let origin = format!("[[origin]]\nname = \"models\"\npath = {models:?}\n");
            fleet.add_content(node, if node == 1 { &origin } else { "" });
            fleet.start(node);
        }
        Ok(fleet)
    }

    /// Runs a program in the rack of a node, and returns what it prints.
    ///
    /// # Errors
    /// If it fails.
    pub fn run_beside(&self, node: u64, program: &str, arguments: &[&str]) -> Result<String, RackError> {
        self.host(node).exec(program, arguments)
    }

    /// Returns the rack of a node, to run something there.
    pub fn host(&self, node: u64) -> &Host {
        self.racks.as_ref().unwrap().rack(node)
    }

    /// Returns the network namespace of a node's rack, such as `ssw4711-a`.
    pub fn namespace(&self, node: u64) -> &str {
        &self.host(node).namespace
    }

    /// Returns what passed the uplinks of the racks so far.
    pub fn uplinks(&self) -> [Uplink; 3] {
        let Racks { racks, spine, .. } = self.racks.as_ref().unwrap();
        let said = spine.exec("ip", &["-s", "-j", "link"]).unwrap();
        let links: Vec<Value> = serde_json::from_str(&said).unwrap();
        let uplink = |rack: &Host| {
            let link = links.iter().find(|link| link["ifname"] == rack.port).unwrap();
            let bytes = |direction: &str| link["stats64"][direction]["bytes"].as_u64().unwrap();
            Uplink { sent: bytes("rx"), received: bytes("tx") }
        };
        std::array::from_fn(|rack| uplink(&racks[rack]))
    }
}
