//! Racks with slow uplinks. Only the direction out of a rack is limited.
//!
//! ```text
//!  origin ───────────────┐
//!  rack 1 ───────────────┼── spine
//!  rack a/1 ─┬── zone a ─┘
//!  rack a/2 ─┘
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::PathBuf;

use crate::RackError;
use crate::rack::{Ground, Host, LINK, run};

pub(super) struct Network {
    /// The origin is the first.
    pub(super) racks: Vec<Host>,
    zones: BTreeSet<String>,
    /// The network namespace with the Linux bridges that connect the racks.
    spine: Host,
    ground: Ground,
}

/// Bytes since the network was built.
pub(super) struct Counters {
    /// By the number of the rack.
    pub(super) sent: Vec<u64>,
    /// By zone.
    pub(super) entered: BTreeMap<String, u64>,
}

impl Network {
    pub(super) fn build(names: &[String], uplink_mbit: u32) -> Result<Self, RackError> {
        let mut ground = Ground::new(true)?;
        let spine = ground.namespace("spine")?;
        let mut racks = Vec::new();
        for (number, name) in ["origin"].into_iter().chain(names.iter().map(String::as_str)).enumerate() {
            let port = format!("rack-{number}");
            let address = Ipv4Addr::from_bits(Ipv4Addr::new(10, 77, 0, 1).to_bits() + number as u32);
            let host = ground.namespace(&port)?;
            racks.push(Host { name: name.to_owned(), port, address, ..host });
        }
        let zones = racks.iter().filter_map(zone).map(str::to_owned).collect();
        let mut network = Self { racks, zones, spine, ground };
        network.connect()?;
        network.racks.iter().try_for_each(|rack| network.configure(rack, uplink_mbit))?;
        network.ground.is_built = true;
        Ok(network)
    }

    fn connect(&self) -> Result<(), RackError> {
        let mut lines = "link add name spine up type bridge\n".to_owned();
        for zone in &self.zones {
            lines += &format!(
                "link add name zone-{zone} up type bridge
                 link add name into-{zone} type veth peer name from-{zone}
                 link set into-{zone} master spine up
                 link set from-{zone} master zone-{zone} up\n"
            );
        }
        for rack @ Host { port, namespace, .. } in &self.racks {
            let bridge = zone(rack).map_or("spine".to_owned(), |zone| format!("zone-{zone}"));
            lines += &format!("link add name {port} type veth peer name {LINK} netns {namespace}\n");
            lines += &format!("link set {port} master {bridge} up\n");
        }
        batch(&self.spine, "ip", &lines)
    }

    fn configure(&self, rack: &Host, uplink_mbit: u32) -> Result<(), RackError> {
        let mut lines = format!("link set {LINK} address {} up\n", mac(rack));
        lines += &format!("address add {}/16 dev {LINK}\n", rack.address);
        // All namespaces share one ARP table, by default of 1,024 entries. Permanent entries do not count.
        for other in &self.racks {
            lines += &format!("neighbour add {} lladdr {} dev {LINK}\n", other.address, mac(other));
        }
        batch(rack, "ip", &lines)?;
        batch(
            rack,
            "tc",
            &format!("qdisc add dev {LINK} root tbf rate {uplink_mbit}mbit burst 32k latency 30ms\n"),
        )
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.ground.directory.join(name)
    }

    /// Keeps the folder when the network is dropped.
    pub(super) fn keep_logs(&mut self) {
        self.ground.is_built = false;
    }

    pub(super) fn counters(&self) -> Result<Counters, RackError> {
        // A line has the name of a link, eight counters of its input and eight of its output. The first of each is bytes.
        const RECEIVED: usize = 0;
        const SENT: usize = 8;
        let table = self.spine.run(|| std::fs::read_to_string("/proc/thread-self/net/dev"));
        let table = table.map_err(RackError::io("read the counters of the links"))?;
        let bytes = |link: &str, column: usize| {
            let line = table.lines().find_map(|line| line.trim_start().strip_prefix(link)?.strip_prefix(':'));
            let count = line.and_then(|line| line.split_whitespace().nth(column)?.parse::<u64>().ok());
            count.expect("the spine keeps its links")
        };
        let entered = self.zones.iter().map(|zone| (zone.clone(), bytes(&format!("into-{zone}"), SENT)));
        let sent = self.racks.iter().map(|rack| bytes(&rack.port, RECEIVED));
        Ok(Counters { sent: sent.collect(), entered: entered.collect() })
    }
}

fn zone(rack: &Host) -> Option<&str> {
    Some(rack.name.split_once('/')?.0)
}

fn mac(rack: &Host) -> String {
    let [.., high, low] = rack.address.octets();
    format!("02:00:00:00:{high:02x}:{low:02x}")
}

fn batch(host: &Host, program: &str, lines: &str) -> Result<(), RackError> {
    run(host.command(program)?.args(["-batch", "-"]), lines).map(drop)
}
