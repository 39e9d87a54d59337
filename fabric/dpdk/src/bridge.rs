//! The TC programs of a node beside a Linux bridge, `program/bridge.c`. They divert named and filtered datagrams to the worker's `veth`,
//! and return the worker's frames to the bridge.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aya::Ebpf;
use aya::maps::HashMap;
use aya::programs::TcAttachType;
use fabric_dataplane::named::NamedFlow;
use fabric_dataplane::packet::{MacAddr, ethernet};
use fabric_tc::{Attachment, Filter, Method};
use nix::time::{ClockId, clock_gettime};

use crate::interface::Interface;
use crate::kernel::{KernelError, classifier, load_object, map_memory};

/// The bytes that the programs append to a filter's datagram while the worker has it.
pub const TICKET_LEN: u16 = 16;
/// The beginning of the name of the worker's end of the `veth`.
pub const WORKER_END_PREFIX: &str = "ssw-";

const OBJECT: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/bridge.o"));
/// The filter on kernels without links. It runs before those to which `tc` gives a priority itself.
const FILTER: Filter = Filter { priority: 0x5356, number: 1 };
/// The size of `struct flow`.
const FLOW_LEN: usize = 12;

/// The kind of interface that a program runs on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The kernel's end of the worker's `veth`.
    Veth,
    /// The bridge's own interface.
    Bridge,
    /// A port of the bridge.
    Port,
}

impl Role {
    fn program(self) -> &'static str {
        match self {
            Self::Veth => "from_worker",
            Self::Bridge => "to_host",
            Self::Port => "from_port",
        }
    }
}

/// The fields of `struct state`, in their order.
#[derive(Clone, Copy)]
enum Field {
    Heartbeat,
    Veth,
    IsStopping,
    Bridge,
    MaxLen,
    WorkerMac,
    BridgeMac,
    Secret,
    Unfiltered,
    Unserved,
    Dropped,
}

/// The counters of the programs.
#[derive(Clone, Copy, Debug)]
pub struct BridgeCounters {
    /// Datagrams of a filter that have passed without the worker.
    pub unfiltered: u64,
    /// Named datagrams that the host's kernel got in place of the worker.
    pub unserved: u64,
    /// Frames of the worker that could go neither to the bridge nor to a port.
    pub dropped: u64,
}

/// The memory that the node shares with the programs. Using it takes no system call.
#[derive(Clone, Copy, Debug)]
pub struct BridgeState(&'static [AtomicU64]);

impl BridgeState {
    /// Tells the programs that the worker runs. A second after the last call, they divert nothing.
    pub fn beat(self) {
        let now = clock_gettime(ClockId::CLOCK_MONOTONIC_COARSE).map(Duration::from).unwrap_or_default();
        self.set(Field::Heartbeat, now.as_nanos() as u64);
    }

    /// Sets the index of the `veth`'s end in the kernel. With `None` the programs divert nothing.
    pub fn set_veth(self, index: Option<u32>) {
        self.set(Field::Veth, index.unwrap_or(0).into());
    }

    /// Sets the index and the MAC address of the bridge.
    pub fn set_bridge(self, index: u32, mac: MacAddr) {
        self.set(Field::BridgeMac, mac_word(mac));
        self.set(Field::Bridge, index.into());
    }

    /// Ends the diversion for good. Datagrams that the worker has already still return to their ports.
    pub fn stop(self) {
        self.set(Field::IsStopping, 1);
    }

    /// Returns the counters.
    pub fn counters(self) -> BridgeCounters {
        let read = |field: Field| self.0[field as usize].load(Ordering::Relaxed);
        BridgeCounters {
            unfiltered: read(Field::Unfiltered),
            unserved: read(Field::Unserved),
            dropped: read(Field::Dropped),
        }
    }

    fn set(self, field: Field, value: u64) {
        self.0[field as usize].store(value, Ordering::Release);
    }
}

/// The loaded programs.
pub struct BridgePrograms {
    /// The settings and counters.
    pub state: BridgeState,
    /// The map `receivers`, which selects the datagrams of filters.
    pub receivers: &'static [AtomicU64],
    ebpf: Ebpf,
}

impl BridgePrograms {
    /// Loads the programs for a worker that has the address `mac`, takes payloads of up to `mtu` bytes, and wants the `named` flows.
    ///
    /// # Errors
    /// If the process may not load programs, or the kernel refuses these.
    pub fn load(mac: MacAddr, mtu: u16, named: &[NamedFlow]) -> Result<Self, KernelError> {
        let mut ebpf = load_object(OBJECT, &[("named", named.len().max(1))])?;
        for role in [Role::Veth, Role::Bridge, Role::Port] {
            classifier(&mut ebpf, role.program())?.load()?;
        }
        let map = ebpf.map_mut("named").ok_or(KernelError::Missing("named"))?;
        let mut map = HashMap::<_, [u8; FLOW_LEN], u8>::try_from(map)?;
        for flow in named {
            map.insert(flow_key(*flow), 1, 0)?;
        }
        let state = BridgeState(map_memory(&ebpf, "state")?);
        state.set(Field::MaxLen, u64::from(mtu) + ethernet::HEADER_LEN as u64);
        state.set(Field::WorkerMac, mac_word(mac));
        state.set(Field::Secret, RandomState::new().hash_one(0));
        Ok(Self { state, receivers: map_memory(&ebpf, "receivers")?, ebpf })
    }

    /// Runs the program for `role` on an interface, until the result is dropped.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn attach(&mut self, role: Role, interface: &str) -> Result<Attachment, KernelError> {
        let method = if fabric_tc::has_links() { Method::FirstLink } else { Method::Filter(FILTER) };
        let program = classifier(&mut self.ebpf, role.program())?;
        Ok(Attachment::new(program, interface, TcAttachType::Ingress, method)?)
    }

    /// Attaches the program for `role` again if somebody has removed it, and returns whether they have.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn restore(
        &mut self,
        attachment: &mut Attachment,
        role: Role,
        interface: &str,
    ) -> Result<bool, KernelError> {
        Ok(attachment.restore(classifier(&mut self.ebpf, role.program())?, interface)?)
    }
}

/// Sets the offloads of the `veth`'s end in the kernel, which must be up. The worker then gets single frames with their checksums and
/// VLAN tags, and its XDP program can send frames back.
///
/// # Errors
/// If the interface is missing, or refuses a setting.
pub fn set_veth_offloads(kernel_end: &str) -> io::Result<()> {
    let interface = Interface::find(kernel_end)?;
    if interface.disable_transmit_offloads() && interface.send_vlan_tags() && interface.enable_gro() {
        return Ok(());
    }
    Err(io::Error::last_os_error())
}

/// Returns a MAC address as the programs read it: in the first six bytes of a word.
fn mac_word(mac: MacAddr) -> u64 {
    let mut bytes = [0; 8];
    bytes[..6].copy_from_slice(&mac.0);
    u64::from_ne_bytes(bytes)
}

/// Returns a `struct flow`.
fn flow_key(flow: NamedFlow) -> [u8; FLOW_LEN] {
    let (source, destination, port) = match flow {
        NamedFlow::To(to) => (Ipv4Addr::UNSPECIFIED, *to.ip(), to.port()),
        NamedFlow::Between(from, to) => (from, *to.ip(), to.port()),
        NamedFlow::FragmentsTo(address) => (Ipv4Addr::UNSPECIFIED, address, 0),
    };
    let mut key = [0; FLOW_LEN];
    key[..4].copy_from_slice(&source.octets());
    key[4..8].copy_from_slice(&destination.octets());
    key[8..10].copy_from_slice(&port.to_be_bytes());
    key
}
