//! The TC program of the host interface, `program/egress.c`. It sends the host's TCP packets straight to ports of `net_af_xdp`, so
//! that no worker cuts them into frames and copies them into the kernel again.
//!
//! The workers' MAC table lives in a map of the program. So both see a station move or vanish at the same moment.
//!
//! The program is a TC filter and not a link, because Linux 6.1 has only filters. It ends with the TAP, and so with the process.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aya::Ebpf;
use aya::programs::TcAttachType;
use fabric_dataplane::io::PortId;
use fabric_dataplane::packet::MacAddr;
use fabric_dataplane::stations::{Bucket, Stations, StationsConfig};
use fabric_dataplane::time::Nanos;
use fabric_tc::{Attachment, Filter, Method};

use crate::interface::Interface;
use crate::kernel::{KernelError, TrafficCounters, classifier, load_object, map_memory};
use crate::spec::PortSpec;

const OBJECT: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/egress.o"));
const PROGRAM: &str = "host_egress";
/// The filter has the last priority, because later filters would not see a redirected packet.
const FILTER: Filter = Filter { priority: u16::MAX, number: 1 };

/// The indexes of the map `settings`.
enum Setting {
    /// The seed of the MAC table's hash.
    Seed,
    /// The number of buckets in the MAC table.
    Buckets,
    /// A station that was last heard before this second has expired.
    OldestSecond,
    HostMac,
    HostAddress,
    HostPort,
}

/// The loaded program. It runs from [`attach`](Self::attach) until this is dropped.
pub struct EgressProgram {
    /// The MAC table that the program reads. The workers must use it too.
    pub stations: Arc<Stations>,
    /// The rules for packets that the program leaves to the workers.
    pub rules: &'static [AtomicU64],
    /// The frames that the program has sent.
    pub traffic: TrafficCounters,
    settings: &'static [AtomicU64],
    interfaces: &'static [AtomicU64],
    filter: Option<Attachment>,
    ebpf: Ebpf,
}

impl EgressProgram {
    /// Loads the program with an empty MAC table, for a host that has `mac` and `address` behind `port`.
    ///
    /// # Errors
    /// If the process may not load programs, or the kernel refuses this one.
    pub fn load(
        table: StationsConfig,
        port: PortId,
        mac: MacAddr,
        address: Ipv4Addr,
    ) -> Result<Self, KernelError> {
        let mut ebpf = load_object(OBJECT, &[("stations", table.buckets())])?;
        classifier(&mut ebpf, PROGRAM)?.load()?;
        let words = map_memory(&ebpf, "stations")?;
        // SAFETY: a bucket consists of `AtomicU64` alone, without padding.
        let (_, buckets, _) = unsafe { words.align_to::<Bucket>() };
        let program = Self {
            stations: Arc::new(Stations::in_shared_memory(table, buckets)),
            rules: map_memory(&ebpf, "rules")?,
            traffic: TrafficCounters(map_memory(&ebpf, "traffic")?),
            settings: map_memory(&ebpf, "settings")?,
            interfaces: map_memory(&ebpf, "interfaces")?,
            filter: None,
            ebpf,
        };
        program.set(Setting::Seed, table.seed);
        program.set(Setting::Buckets, buckets.len() as u64);
        program.set(Setting::HostMac, mac.to_u64());
        program.set(Setting::HostAddress, address.to_bits().into());
        program.set(Setting::HostPort, port.0.into());
        Ok(program)
    }

    /// Runs the program on the host interface, unless it runs there already. Returns whether somebody had removed it.
    ///
    /// # Errors
    /// If the kernel refuses. The workers then get all packets.
    pub fn attach(&mut self, interface: &str) -> Result<bool, KernelError> {
        let program = classifier(&mut self.ebpf, PROGRAM)?;
        if let Some(filter) = &mut self.filter {
            return Ok(filter.restore(program, interface)?);
        }
        self.filter =
            Some(Attachment::new(program, interface, TcAttachType::Egress, Method::Filter(FILTER))?);
        Ok(false)
    }

    /// Takes the program from the host interface. Call it when that interface was created anew, which is no removal.
    pub fn detach(&mut self) {
        self.filter = None;
    }

    /// Lets the program send to a port, if it is one of `net_af_xdp`. Call it each time that the port was opened.
    ///
    /// A port of `net_af_packet` is left to the workers, because its socket would receive each packet that the program sends.
    pub fn enable_port(&self, port: PortId, device: &PortSpec) {
        let Some(entry) = self.interfaces.get(usize::from(port.0)) else { return };
        if !device.is_xdp() {
            return;
        }
        let Some(Ok(interface)) = device.interface().map(Interface::find) else { return };
        // A veth only pretends to offload: its other end would get packets of 64 KiB without checksums. An XDP program or a packet
        // socket there, such as another node's, needs finished frames.
        if interface.is_veth() && !interface.disable_transmit_offloads() {
            return;
        }
        entry.store(interface.index.into(), Ordering::Relaxed);
    }

    /// Leaves the packets for a port to the workers.
    pub fn disable_port(&self, port: PortId) {
        if let Some(entry) = self.interfaces.get(usize::from(port.0)) {
            entry.store(0, Ordering::Relaxed);
        }
    }

    /// Tells the program the time of the workers, by which stations expire.
    pub fn set_time(&self, now: Nanos) {
        self.set(Setting::OldestSecond, self.stations.oldest_second(now).into());
    }

    fn set(&self, setting: Setting, value: u64) {
        self.settings[setting as usize].store(value, Ordering::Relaxed);
    }
}

/// Removes the filter that a killed node has left on a persistent TAP. It would go on with that node's MAC table and rules.
pub(crate) fn remove_stale_filter(interface: &str) {
    FILTER.remove(interface, TcAttachType::Egress);
}
