//! The packet path: opens ports, runs one worker per core, and switches packets between the ports.
//!
//! Other parts hand it [`Functions`], which look at each packet before it is switched: memcached redirects requests and answers
//! hot keys. What no function claims is switched unchanged.
//!
//! | module | what it has |
//! |---|---|
//! | [`kind`] | how the program makes this part |
//! | [`config`] | `[dataplane]`, and `address`, `mac`, `vlan` and `gateway` of `[node]` |
//! | [`beside`] | the node beside the kernel, at an interface or a Linux bridge of its host |
//! | [`cores`] | keeps the node's other threads off the workers' cores |
//! | [`clock`] | the time that all parts share |
//! | [`external`] | `[[function]]`: functions in other programs, on this node or another one of the rack |
//! | [`intercept`] | hands connections to real servers to the node's own parts, also on a Linux bridge or router |
//! | [`programs`] | runs `ip` and `nft` |
//! | `ruleset` | reads the host's firewall |
//! | `rights` | the capabilities and drop-ins of the service, for `check` |
//! | `links`, `pins` | follow the links of the ports, and the stations that are bound to a port (feature `dpdk`) |
//! | `losses` | tells a lasting loss of frames from a single burst (feature `dpdk`) |
//! | `egress` | the TC fast path, on which the host's TCP skips the workers (feature `dpdk`) |
//! | `socket` | the sockets of virtual machines and external functions |
//! | `supervisor` | opens ports again whose interfaces were created anew, and names the ports' troubles (feature `dpdk`) |
//! | [`status`] | workers, ports and functions for the status |
//! | `path`, `worker`, `kernel`, `host` | ports, workers, the program in the kernel, the interface to the host's kernel (feature `dpdk`) |

pub mod beside;
pub mod clock;
pub mod config;
pub mod cores;
#[cfg(feature = "dpdk")]
mod egress;
pub mod external;
#[cfg(feature = "dpdk")]
mod host;
pub mod intercept;
#[cfg(feature = "dpdk")]
mod kernel;
pub mod kind;
#[cfg(feature = "dpdk")]
mod links;
#[cfg(feature = "dpdk")]
mod losses;
#[cfg(feature = "dpdk")]
mod path;
#[cfg(feature = "dpdk")]
mod pins;
pub mod programs;
mod rights;
#[cfg_attr(not(feature = "dpdk"), allow(dead_code, reason = "only the packet path evaluates conditions"))]
mod ruleset;
mod socket;
pub mod status;
#[cfg(feature = "dpdk")]
mod supervisor;
#[cfg(feature = "dpdk")]
mod worker;

use std::net::Ipv4Addr;
use std::sync::Arc;

use fabric_dataplane::counters::CounterSet;
use fabric_dataplane::function::{EachPacket, NetworkFunction, PacketFunction, WorkerId};
use fabric_dataplane::named::NamedFlow;
use fabric_dataplane::packet::MacAddr;
use fabric_dataplane::time::Nanos;

pub use beside::{FilteredPorts, KernelCounts};
pub use clock::Clock;
pub use config::Config;
#[cfg(feature = "dpdk")]
pub use fabric_dpdk::kernel::{Hook, KernelError, KernelProgram, processors};
#[cfg(feature = "dpdk")]
pub use path::{StartError, Switch};

/// How to keep packets from a port of `net_af_packet` that are longer than the MTU.
const OFFLOAD_REMEDY: &str = "use net_af_xdp, or turn off segmentation and checksum offload at the other end of a veth \
                              (`ethtool -K PEER tx off`), and GRO on the interface (`ethtool -K INTERFACE gro off lro off`)";

/// The packets of this build.
#[cfg(feature = "dpdk")]
pub type Packet = fabric_dpdk::Mbuf;
/// The packets of this build, which has no packet path.
#[cfg(not(feature = "dpdk"))]
pub type Packet = fabric_dataplane::memory::MemoryPacket;

/// Reads the state of the host for `check`, in a process that is about to give up the right to do so.
pub fn read_early() {
    ruleset::read_early();
    #[cfg(feature = "dpdk")]
    beside::inspection::read_early();
}

/// Network functions that a part runs on the packet path.
pub trait Functions: Send + Sync {
    /// Makes the functions of one worker.
    fn of_worker(&self, worker: WorkerId) -> Vec<Box<dyn NetworkFunction<Packet>>>;

    /// Returns the counters of the functions, which the switch shows in its status and metrics. A reload can change them.
    fn counters(&self) -> Vec<CounterSet> {
        Vec::new()
    }

    /// Names what works worse than it could, each with a remedy. The switch shows these notes in its status.
    fn notes(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the addresses for which the functions answer ARP, each with its VLAN, or 0 for the untagged network. The node has its own
    /// address on these VLANs too.
    fn virtual_addresses(&self) -> Vec<(u16, Ipv4Addr)> {
        Vec::new()
    }

    /// Returns the stations whose port the configuration names. No other port can claim their MAC address. Called
    /// several times a second, so a reload can change them.
    fn stations(&self) -> Vec<Station> {
        Vec::new()
    }

    /// Returns the addresses whose TCP connections and fragments the host's kernel answers.
    fn host_addresses(&self) -> Vec<Ipv4Addr> {
        Vec::new()
    }

    /// Returns the TCP ports at which the functions must see the host's own packets. Other TCP from the node's address may skip
    /// the workers. Called once.
    fn host_tcp_ports(&self) -> Vec<u16> {
        Vec::new()
    }

    /// Returns the datagrams to the node's addresses that the functions get beside the kernel. Called once.
    fn named_flows(&self) -> Vec<NamedFlow> {
        Vec::new()
    }

    /// Lets the functions select the datagrams that they filter, now and after each reload. Called once, and only beside the kernel.
    fn select_filtered(&self, _ports: FilteredPorts) {}

    /// Returns how many packets the functions of one worker hold at most.
    fn held_packets(&self) -> usize {
        0
    }

    /// Returns the program that the kernel is to run on the ports that can run it. Called once.
    fn kernel_program(&self) -> Option<KernelProgram> {
        None
    }

    /// Tells the functions that another process may have served their clients until `now`. Called before the first packet after an
    /// upgrade, and after the failover of a VIP.
    fn take_over(&self, _now: Nanos) {}

    /// Does work that may block or allocate, such as a new hash ring after a server has died. Called every 10 ms by a thread of
    /// its own, and once before the first packet.
    fn maintain(&self, _now: Nanos) {}
}

/// Returns functions that run a clone of `function` on each of so many workers.
pub fn on_each_worker<F: PacketFunction + Clone + Sync + 'static>(
    function: F,
    workers: usize,
) -> Arc<dyn Functions> {
    Arc::new(Cloned(function, CounterSet::new::<F::Counters>(F::NAME, None, workers)))
}

struct Cloned<F>(F, CounterSet);

impl<F: PacketFunction + Clone + Sync + 'static> Functions for Cloned<F> {
    fn of_worker(&self, worker: WorkerId) -> Vec<Box<dyn NetworkFunction<Packet>>> {
        vec![Box::new(EachPacket::new(self.0.clone(), self.1.of_worker(worker)))]
    }

    fn counters(&self) -> Vec<CounterSet> {
        vec![self.1.clone()]
    }
}

/// A station that is always behind the same port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Station {
    /// VLAN, or 0 for the untagged network.
    pub vlan: u16,
    /// MAC address.
    pub mac: MacAddr,
    /// Index of the port in the configuration.
    pub port: usize,
}

/// Why there is no packet path.
#[cfg(not(feature = "dpdk"))]
#[derive(Debug, thiserror::Error)]
#[error(
    "[dataplane] needs a binary that was built with the feature `dpdk`; use such a binary, or remove \
     [dataplane]"
)]
pub struct StartError;

/// The packet path, which this build does not have.
#[cfg(not(feature = "dpdk"))]
pub struct Switch(!);

/// Why there is no program in the kernel.
#[cfg(not(feature = "dpdk"))]
pub use StartError as KernelError;

/// The place in the kernel for which a program is loaded.
#[cfg(not(feature = "dpdk"))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    /// The XDP hook of ports of `net_af_xdp`.
    Xdp,
    /// The TC hook of an interface of the host.
    Tc,
}

/// A program in the kernel, which this build does not have.
#[cfg(not(feature = "dpdk"))]
pub struct KernelProgram(!);

#[cfg(not(feature = "dpdk"))]
impl KernelProgram {
    /// Refuses: this build has no packet path.
    ///
    /// # Errors
    /// Always.
    pub fn load(_object: &[u8], _sizes: &[(&str, usize)], _hook: Hook) -> Result<Self, KernelError> {
        Err(StartError)
    }

    /// Returns an array of the program as memory.
    ///
    /// # Errors
    /// Never.
    pub fn memory(&self, _map: &'static str) -> Result<&'static [std::sync::atomic::AtomicU64], KernelError> {
        match self.0 {}
    }
}

/// Returns how many processors the machine may have.
#[cfg(not(feature = "dpdk"))]
pub fn processors() -> usize {
    1
}

#[cfg(not(feature = "dpdk"))]
impl Switch {
    /// Refuses: this build has no packet path.
    ///
    /// # Errors
    /// Always.
    pub fn start(
        _config: Config,
        _functions: Vec<Arc<dyn Functions>>,
        _wiring: &mut node_part::kind::Wiring,
    ) -> Result<Self, StartError> {
        Err(StartError)
    }

    /// Returns the handle by which external functions exchange packets and rules with the workers.
    pub fn external(&self) -> Option<external::Workers> {
        match self.0 {}
    }

    /// Returns the clock of the workers.
    pub fn clock(&self) -> Clock {
        match self.0 {}
    }
}

#[cfg(not(feature = "dpdk"))]
impl node_part::Part for Switch {
    fn serves(&self) -> Vec<String> {
        match self.0 {}
    }
    fn status(&self, _: &mut node_part::status::Status) {}
    fn metrics(&self, _: &mut node_part::metrics::Metrics) {}
    fn run(
        self: Arc<Self>,
        _: node_part::Draining,
    ) -> futures_util::future::BoxFuture<'static, Result<(), node_part::BoxError>> {
        match self.0 {}
    }
}
