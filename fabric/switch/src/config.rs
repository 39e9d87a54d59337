//! `[dataplane]`: ports, cores and memory of the packet path. And `address`, `mac`, `vlan` and `gateway` of `[node]`.

mod beside;
mod port;

use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

use fabric_dataplane::io::{HugePages, PortId};
use fabric_dataplane::packet::MacAddr;
#[cfg(feature = "dpdk")]
use fabric_dataplane::visit::TICKET_LEN;
use fabric_dataplane::worker::{Idle, MAX_EMITTED};
#[cfg(feature = "dpdk")]
use fabric_dpdk::{EalOptions, Layout, PoolConfig, PortError, PortSpec};
use ipnet::Ipv4Net;
use node_part::config::values::integer;
use node_part::config::{Document, Located, Reader, Span};

use crate::external::{self, FunctionConfig};
pub use beside::Beside;

/// Packets in a worker's queues of one port at most. `net_af_xdp` has the most: 2048 to be filled, and about as many on their way
/// out.
const QUEUED_PACKETS: usize = 4096;

/// The packet path as configured.
#[derive(Clone, Debug)]
pub struct Config {
    /// The node's own address on the switch, with the prefix length of its network.
    pub address: Option<Ipv4Net>,
    /// The node's own MAC address.
    pub mac: MacAddr,
    /// The tagged VLAN of `address` and of the host interface.
    pub vlan: Option<u16>,
    /// The router through which the host interface reaches other networks. It is in the network of `address`.
    pub gateway: Option<Ipv4Addr>,
    /// Processor cores, one worker each. At least one, each named once.
    pub cores: Vec<usize>,
    /// Kind of memory for packets.
    pub huge_pages: HugePages,
    /// Memory of DPDK in MiB. More is taken if the packet buffers need it.
    pub memory_mib: u32,
    /// Number of packet buffers, if configured; see [`Config::packet_buffers`].
    packet_buffers: Option<u32>,
    /// Longest payload of a frame in bytes.
    pub mtu: u16,
    /// What workers do while nothing arrives.
    pub idle: Idle,
    /// How long the switch remembers a silent station.
    pub station_age: Duration,
    /// Whether the BPDUs of spanning tree protocols are flooded.
    pub forward_bpdus: bool,
    /// Whether the kernel handles packets before the workers, on the ports where it can.
    pub kernel_path: KernelPath,
    /// Name of the TAP interface to the host's kernel.
    pub host_interface: Option<String>,
    /// The host's interface or bridge, if the node works beside the kernel. Its only port then leads there.
    pub beside: Option<Beside>,
    /// The ports, in the order of their ids. At least one.
    pub ports: Vec<Port>,
    /// The external functions, in the order in which packets visit them.
    pub functions: Vec<FunctionConfig>,
    /// Where the keys stand in the file, for checks by other parts.
    pub places: Places,
}

/// Whether the kernel handles packets before the workers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KernelPath {
    /// If it can.
    #[default]
    Auto,
    /// Yes; the node does not start if it cannot.
    Require,
    /// No.
    Never,
}

/// `[[dataplane.port]]`
#[derive(Clone, Debug)]
pub struct Port {
    /// Unique name.
    pub name: String,
    /// DPDK device, such as `net_af_xdp0,iface=sw1` or `0000:03:00.0`.
    pub device: String,
}

/// Places of keys in the file.
#[derive(Clone, Default)]
pub struct Places {
    /// `[dataplane]`.
    pub section: Span,
    /// `mtu`, if given.
    pub mtu: Option<Span>,
    /// `packet_buffers`, if given.
    pub packet_buffers: Option<Span>,
}

impl fmt::Debug for Places {
    /// Shows nothing: two configurations that mean the same look the same.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Places")
    }
}

impl Config {
    /// Reads the packet path; `None` without `[dataplane]`.
    pub fn read(document: &Document<'_>) -> Option<Self> {
        let vlan = document.table("node").and_then(|mut table| table.integer("vlan", 1..=4094));
        let Some(mut table) = document.table("dataplane") else {
            if let Some(vlan) = vlan {
                let remedy = "add [dataplane], or use a VLAN interface of Linux";
                document.error(&vlan.span, "`vlan` in [node] needs the packet path", remedy);
            }
            // Reports functions that lack the packet path.
            external::config::read(document, Vec::new());
            gateway(document, None, None);
            return None;
        };
        let (address, mac) = own_address(document);
        let cores = table.integer_list("cores", 0..=1023);
        let cores = table.required("cores", "[1]", cores);
        let cores = cores.map(|cores| distinct_cores(&table, cores)).unwrap_or_default();
        probe_cores(&table, &cores);
        let pages = [("auto", HugePages::Auto), ("require", HugePages::Require), ("never", HugePages::Never)];
        let huge_pages = table.word("huge_pages", &pages).map_or(HugePages::Auto, |word| word.value);
        let idle = idle(&mut table);
        let kernel_path =
            [("auto", KernelPath::Auto), ("require", KernelPath::Require), ("never", KernelPath::Never)];
        let kernel_path = table.word("kernel_path", &kernel_path).map(|word| word.value);
        let packet_buffers = table.integer("packet_buffers", 1024..=1 << 22);
        table.refuse_removed("stations", "remove it: the MAC table has 65,536 entries");
        let mtu = table.integer("mtu", 576..=9000);
        let host_interface = interface(&mut table, "host_interface", "ss0").map(|name| name.value);
        let beside_key = beside::read(&mut table);
        let beside = beside_key.as_ref().map(|key| key.value.clone());
        let mut config = Self {
            address,
            mac,
            vlan: vlan.map(|vlan| vlan.value as u16),
            gateway: gateway(document, host_interface.as_ref().and(address), beside.as_ref()),
            cores,
            huge_pages,
            memory_mib: integer(&mut table, "memory_mib", 32..=1 << 20, 256) as u32,
            packet_buffers: packet_buffers.as_ref().map(|count| count.value as u32),
            mtu: mtu.as_ref().map_or(1500, |mtu| mtu.value as u16),
            idle,
            station_age: Duration::from_secs(integer(&mut table, "station_age_s", 1..=86_400, 300)),
            forward_bpdus: table.boolean("forward_bpdus").is_none_or(|key| key.value),
            kernel_path: kernel_path.unwrap_or_default(),
            host_interface,
            beside,
            ports: Vec::new(),
            functions: Vec::new(),
            places: Places {
                section: table.span.clone(),
                mtu: mtu.map(|mtu| mtu.span),
                packet_buffers: packet_buffers.map(|count| count.span),
            },
        };
        let mut sockets = Vec::new();
        for port in table.tables("port", "[[dataplane.port]]") {
            config.ports.extend(port::read(port, &config, &mut sockets));
        }
        config.functions = external::config::read(document, sockets);
        if let Some(key) = beside_key {
            let port = beside::port(document, &table, &config, &key);
            config.ports.push(port);
        }
        #[cfg(feature = "dpdk")]
        if config.port_count() > fabric_dpdk::MAX_PORTS {
            let message = format!("DPDK opens at most {} ports", fabric_dpdk::MAX_PORTS);
            table.error(
                &table.span,
                message,
                "remove some; `host_interface`, each NIC of a bond and each function with a `socket` count too",
            );
        }
        #[cfg(feature = "dpdk")]
        if let Err(error) = config.memory(0) {
            let is_about_mtu = matches!(error.problem, fabric_dpdk::PortProblem::Mtu { .. });
            table.probe(if is_about_mtu { "mtu" } else { "packet_buffers" }, move || Err::<(), _>(error));
        }
        if config.ports.is_empty() && !table.has("bridge") && !table.has("interface") {
            let remedy = "add `interface = \"eth0\"`, a Linux bridge as `bridge`, or [[dataplane.port]] with `name` and `device`";
            table.error(&table.span, "[dataplane] has no port", remedy);
        }
        if config.host_interface.is_some() && address.is_none() {
            let remedy = "add `address` to [node]: the interface gets it";
            table.error(&table.span, "`host_interface` needs the node's own address", remedy);
        }
        table.finish();
        Some(config)
    }

    /// Returns the number of packet buffers: the configured one, or as many as [needed](Self::needed_buffers).
    pub fn packet_buffers(&self, held_packets: usize) -> u32 {
        self.packet_buffers.unwrap_or_else(|| self.needed_buffers(held_packets))
    }

    /// Returns how many packet buffers keep all ports receiving while the functions of each worker hold `held_packets`.
    pub fn needed_buffers(&self, held_packets: usize) -> u32 {
        // Emitted packets, and as many in the worker's mailbox and its thread's cache.
        let of_worker = 2 * MAX_EMITTED;
        // The queues to and from other nodes are as long as those of a port.
        let ports = self.port_count() + usize::from(!self.functions.is_empty());
        let of_each = of_worker + ports * QUEUED_PACKETS + held_packets;
        u32::try_from(self.cores.len() * of_each).unwrap_or(u32::MAX)
    }

    /// Returns whether the host's kernel has the node's `address`: on the host interface, or on one of its own.
    pub fn host_has_address(&self) -> bool {
        self.host_interface.is_some() || self.beside.is_some()
    }

    /// Returns whether the configuration requires more huge pages than are free now.
    pub fn lacks_huge_pages(&self) -> bool {
        #[cfg(feature = "dpdk")]
        if let (HugePages::Require, Ok((options, _))) = (self.huge_pages, self.memory(0)) {
            return fabric_dpdk::free_huge_pages_mib() < options.wanted_mib(true).into();
        }
        false
    }

    /// Returns the MTU of the ports. Beside the kernel, a datagram of a filter arrives with a ticket.
    #[cfg(feature = "dpdk")]
    pub(crate) fn port_mtu(&self) -> u16 {
        if self.beside.is_some() { self.mtu + fabric_dpdk::beside::TICKET_LEN } else { self.mtu }
    }

    /// Returns the port of the host interface, or [`PortId::NONE`] if there is none.
    pub fn host_port(&self) -> PortId {
        let exists = self.host_interface.is_some() && self.address.is_some();
        if exists { PortId(self.ports.len() as u16) } else { PortId::NONE }
    }

    /// Returns DPDK's options, and the pool in them, if the functions of each worker hold `held_packets`. `check` and the start both
    /// call this.
    ///
    /// # Errors
    /// If a port would not open with these buffers.
    #[cfg(feature = "dpdk")]
    pub(crate) fn memory(&self, held_packets: usize) -> Result<(EalOptions, PoolConfig), PortError> {
        // A device that does not parse has its own error.
        let specs: Vec<PortSpec> = self.ports.iter().filter_map(|port| port.device.parse().ok()).collect();
        let function_ticket_len = if self.functions.is_empty() { 0 } else { TICKET_LEN as u16 };
        let layout = Layout {
            specs: &specs,
            workers: self.cores.len() as u16,
            mtu: self.mtu,
            trailer_bytes: self.port_mtu() - self.mtu + function_ticket_len,
            packets: self.packet_buffers(held_packets),
        };
        let pool = layout.pool()?;
        let options = EalOptions {
            huge_pages: self.huge_pages,
            memory_mib: self.memory_mib,
            pool: Some(pool),
            ..EalOptions::for_ports(&specs)
        };
        Ok((options, pool))
    }

    /// Returns the number of all ports, with the members of bonds, and those of the host and of external functions.
    fn port_count(&self) -> usize {
        let functions = self.functions.iter().filter(|function| function.socket.is_some());
        let ports: usize = self.ports.iter().map(|port| port::device_names(&port.device).len()).sum();
        ports + usize::from(self.host_interface.is_some()) + functions.count()
    }
}

/// Reads `address` and `mac` of `[node]`. Without `mac` the node has a locally administered one, made from its IPv4 address.
fn own_address(document: &Document<'_>) -> (Option<Ipv4Net>, MacAddr) {
    let mut table = document.table("node");
    let address = table.as_mut().and_then(|table| {
        table.parsed::<Ipv4Net>("address", "an address with its prefix length, such as \"10.0.0.254/24\"")
    });
    let address = address.map(|address| address.value);
    let mac = table.as_mut().and_then(mac).map(|mac| mac.value);
    let [a, b, c, d] = address.map_or(Ipv4Addr::UNSPECIFIED, |address| address.addr()).octets();
    (address, mac.unwrap_or(MacAddr([0x02, 0x53, a, b, c, d])))
}

/// Reads `gateway` of `[node]`. `host` is the address of the host interface, if there is one.
fn gateway(document: &Document<'_>, host: Option<Ipv4Net>, beside: Option<&Beside>) -> Option<Ipv4Addr> {
    let mut table = document.table("node")?;
    let Located { value: gateway, span } =
        table.parsed::<Ipv4Addr>("gateway", "the address of a router, such as \"10.0.0.1\"")?;
    if let Some(beside) = beside {
        let remedy = format!("remove it, and give {beside} a route through that router");
        table.warn(&span, format!("`gateway` has no effect with `{}`", beside.key()), remedy);
        return None;
    }
    let Some(host) = host else {
        let remedy = "add `address` to [node] and `host_interface` to [dataplane], or remove `gateway`";
        table.warn(&span, "`gateway` has no effect without a host interface", remedy);
        return None;
    };
    // A /31 has no addresses for the network and for broadcasts (RFC 3021).
    let is_reserved = host.prefix_len() < 31 && [host.network(), host.broadcast()].contains(&gateway);
    if !host.contains(&gateway) || is_reserved || gateway == host.addr() {
        let message = format!("the gateway {gateway} is not another host in the network {}", host.trunc());
        table.error(
            &span,
            message,
            "give the address that the rack's router has in the network of `address`",
        );
        return None;
    }
    Some(gateway)
}

/// Reads `mac`: the MAC address of one station.
pub fn mac(table: &mut Reader<'_, '_>) -> Option<Located<MacAddr>> {
    let mac = table.parsed::<MacAddr>("mac", "a MAC address such as \"02:00:00:00:00:01\"")?;
    if mac.value.is_multicast() || mac.value.0 == [0; 6] {
        let message = format!("{} is not a unicast MAC address", mac.value);
        table.error(&mac.span, message, "give a unicast address, whose first byte is even");
        return None;
    }
    Some(mac)
}

fn idle(table: &mut Reader<'_, '_>) -> Idle {
    let backs_off = table.word("idle", &[("backoff", true), ("poll", false)]).is_none_or(|word| word.value);
    let max = Duration::from_micros(integer(table, "idle_max_us", 1..=1_000_000, 100));
    if backs_off { Idle::Backoff { max } } else { Idle::Poll }
}

fn distinct_cores(table: &Reader<'_, '_>, cores: Located<Vec<Located<u64>>>) -> Vec<usize> {
    if cores.value.is_empty() {
        table.error(&cores.span, "`cores` in [dataplane] is empty", "name at least one core, such as [1]");
    }
    let mut distinct = Vec::new();
    for core in cores.value {
        if distinct.contains(&(core.value as usize)) {
            table.error(&core.span, format!("core {} is named twice", core.value), "name each core once");
            continue;
        }
        distinct.push(core.value as usize);
    }
    distinct
}

/// Has `check` try whether workers could run on the cores.
#[cfg(feature = "dpdk")]
fn probe_cores(table: &Reader<'_, '_>, cores: &[usize]) {
    cores.iter().for_each(|&core| table.probe("cores", move || fabric_dpdk::lcore::probe(core)));
}

#[cfg(not(feature = "dpdk"))]
fn probe_cores(table: &Reader<'_, '_>, _cores: &[usize]) {
    table.probe("cores", || Err::<(), _>(crate::StartError));
}

/// Reads the name of a Linux interface, which has at most 15 bytes (`IFNAMSIZ`).
fn interface(table: &mut Reader<'_, '_>, key: &'static str, example: &str) -> Option<Located<String>> {
    let name = table.text(key)?;
    let fits = (1..=15).contains(&name.value.len())
        && name.value.bytes().all(|byte| byte.is_ascii_graphic() && !matches!(byte, b'/' | b':' | b','));
    if !fits {
        let message = format!("`{}` is not a valid interface name", name.value);
        table.error(&name.span, message, format!("give 1 to 15 letters or digits, such as \"{example}\""));
        return None;
    }
    Some(name)
}
