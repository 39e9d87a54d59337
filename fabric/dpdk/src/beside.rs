//! The TC programs of a node beside the kernel, `program/beside.c`. They divert named and filtered datagrams to the worker's `veth`,
//! and send the worker's frames on.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aya::Ebpf;
use aya::maps::{HashMap, MapError};
use aya::programs::TcAttachType;
use fabric_dataplane::named::NamedFlow;
use fabric_dataplane::packet::{MacAddr, ethernet};
use fabric_dataplane::worker::Work;
use fabric_tc::{Attachment, Filter, Method};
use nix::time::{ClockId, clock_gettime};

use crate::device::DESCRIPTORS;
use crate::interface::Interface;
use crate::kernel::{KernelError, KernelProgram, classifier, load_object, map_memory, set_tail_call};

/// The bytes that the programs append to a filter's datagram while the worker has it.
pub const TICKET_LEN: u16 = 16;
/// The beginning of the name of the worker's end of the `veth`.
pub const WORKER_END_PREFIX: &str = "ssw";

const OBJECT: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/beside.o"));
/// The priority of the filters on kernels without links. They run before those to which `tc` gives a priority itself.
pub const FILTER_PRIORITY: u16 = 0x5356;
/// The mark of a datagram that has passed the filters of the first generation.
const FIRST_MARK: u64 = 0x5357_0001;
/// The program that gets the datagrams that the fast path does not handle.
const SLOW_PATH: &str = "to_worker";
/// The size of `struct flow`.
const FLOW_LEN: usize = 12;
/// Maximum number of entries that a flow has in the map `named`.
const MAX_KEYS_PER_FLOW: usize = 2;
/// Maximum number of frames that a `veth` holds on their way to the worker's queue (`VETH_RING_SIZE` of Linux).
const VETH_RING_LEN: u16 = 256;
/// A filter's datagrams pass unfiltered while this many frames wait for the worker. The rest of its queue is for named datagrams, and for
/// frames that were still in the `veth` when the worker found its queue empty.
const MAX_BACKLOG: u16 = DESCRIPTORS - VETH_RING_LEN;

/// Tells the two processes of an upgrade apart. Each has its own `veth`, filters and mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Generation {
    /// The generation of a node that starts, and of every second upgrade.
    First,
    /// The generation of the other upgrades.
    Second,
}

impl Generation {
    /// Removes the filters that a killed process of this generation has left on an interface. Links end with their process.
    pub fn remove_filters(self, interface: &str) {
        if !fabric_tc::has_links() {
            for role in [Role::Host, Role::Port] {
                self.filter(role).detach(interface, TcAttachType::Ingress);
            }
        }
    }

    /// One interface can have both the role `Host` and the role `Port`.
    fn filter(self, role: Role) -> Filter {
        Filter { priority: FILTER_PRIORITY, number: 1 + 2 * self as u16 + u16::from(role == Role::Port) }
    }
}

/// The kind of interface that a program runs on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The kernel's end of the worker's `veth`.
    Veth,
    /// The interface with the node's address.
    Host,
    /// An interface whose datagrams are filtered.
    Port,
}

impl Role {
    /// Returns the name of the program.
    pub fn program(self) -> &'static str {
        match self {
            Self::Veth => "from_worker",
            Self::Host => "to_host",
            Self::Port => "from_port",
        }
    }
}

/// The fields of `struct state`, in their order.
#[derive(Clone, Copy)]
enum Field {
    Heartbeat,
    Veth,
    IsActive,
    Interface,
    MaxLen,
    WorkerMac,
    InterfaceMac,
    Secret,
    Mark,
    MaxBacklog,
    Diverted,
    Settled,
    Unfiltered,
    Unserved,
    Dropped,
}

/// The counters of the programs.
#[derive(Clone, Copy, Debug)]
pub struct DiversionCounters {
    /// Datagrams of a filter that have passed without the worker.
    pub unfiltered: u64,
    /// Named datagrams that the host's kernel got in place of the worker.
    pub unserved: u64,
    /// Frames of the worker that could go neither to the interface nor back to a port.
    pub dropped: u64,
}

/// The memory that the node shares with the programs. Using it takes no system call.
#[derive(Clone, Copy, Debug)]
pub struct DiversionState(&'static [AtomicU64]);

impl DiversionState {
    /// Tells the programs that the worker runs. A second after the last call, they divert nothing.
    pub fn beat(self) {
        let now = clock_gettime(ClockId::CLOCK_MONOTONIC_COARSE).map(Duration::from).unwrap_or_default();
        self.set(Field::Heartbeat, now.as_nanos() as u64);
    }

    /// Sets the index of the `veth`'s end in the kernel. With `None` the programs divert nothing.
    pub fn set_veth(self, index: Option<u32>) {
        self.set(Field::Veth, index.unwrap_or(0).into());
    }

    /// Sets the index and the MAC address of the interface that has the node's address.
    pub fn set_interface(self, index: u32, mac: MacAddr) {
        self.set(Field::InterfaceMac, mac_word(mac));
        self.set(Field::Interface, index.into());
    }

    /// Begins the diversion. The worker must begin within a second, and finds the datagrams in its queue.
    pub fn start(self) {
        self.beat();
        self.set(Field::IsActive, 1);
    }

    /// Ends the diversion. Datagrams that the worker has already still return to their ports.
    pub fn stop(self) {
        self.set(Field::IsActive, 0);
    }

    /// Runs one round of the worker, and tells the programs how many of the diverted frames wait no more.
    ///
    /// A round that finds the queue empty settles all earlier frames. So frames that were lost on the way do not stay in the backlog.
    /// Frames that the programs have not sent never make the backlog negative.
    pub fn track_backlog(self, round: impl FnOnce() -> Work) -> Work {
        let diverted = self.read(Field::Diverted);
        let settled = self.read(Field::Settled);
        let work = round();
        // An idle worker writes nothing, because the CPUs that receive frames share this cache line.
        if settled != diverted {
            let is_empty = work.received == 0;
            self.set(
                Field::Settled,
                if is_empty { diverted } else { diverted.min(settled + work.received as u64) },
            );
        }
        work
    }

    /// Returns the counters.
    pub fn counters(self) -> DiversionCounters {
        DiversionCounters {
            unfiltered: self.read(Field::Unfiltered),
            unserved: self.read(Field::Unserved),
            dropped: self.read(Field::Dropped),
        }
    }

    fn read(self, field: Field) -> u64 {
        self.0[field as usize].load(Ordering::Acquire)
    }

    fn set(self, field: Field, value: u64) {
        self.0[field as usize].store(value, Ordering::Release);
    }
}

/// The loaded programs.
pub struct DiversionPrograms {
    /// The settings and counters.
    pub state: DiversionState,
    /// The map `ports`, which selects the datagrams of filters, and counts those that the worker does not get.
    pub ports: &'static [AtomicU64],
    generation: Generation,
    ebpf: Ebpf,
    /// Kept because the kernel empties a map of programs when its last file is closed.
    fast_path: Option<KernelProgram>,
}

impl DiversionPrograms {
    /// Loads the programs for a worker that has the address `mac`, takes payloads of up to `mtu` bytes, and wants at most `max_named`
    /// flows. They divert nothing before [`DiversionState::start`].
    ///
    /// # Errors
    /// If the process may not load programs, or the kernel refuses these.
    pub fn load(
        generation: Generation,
        mac: MacAddr,
        mtu: u16,
        max_named: usize,
    ) -> Result<Self, KernelError> {
        let mut ebpf = load_object(OBJECT, &[("named", MAX_KEYS_PER_FLOW * max_named.max(1))])?;
        for program in [Role::Veth.program(), Role::Host.program(), Role::Port.program(), SLOW_PATH] {
            classifier(&mut ebpf, program)?.load()?;
        }
        let state = DiversionState(map_memory(&ebpf, "state")?);
        state.set(Field::MaxLen, u64::from(mtu) + ethernet::HEADER_LEN as u64);
        state.set(Field::WorkerMac, mac_word(mac));
        state.set(Field::Secret, RandomState::new().hash_one(0));
        state.set(Field::Mark, FIRST_MARK + generation as u64);
        state.set(Field::MaxBacklog, MAX_BACKLOG.into());
        Ok(Self { state, ports: map_memory(&ebpf, "ports")?, generation, ebpf, fast_path: None })
    }

    /// Begins or ends the diversion of a named flow.
    ///
    /// # Errors
    /// If the map cannot be written.
    pub fn set_named(&mut self, flow: NamedFlow, is_diverted: bool) -> Result<(), KernelError> {
        let map = self.ebpf.map_mut("named").ok_or(KernelError::Missing("named"))?;
        let mut map = HashMap::<_, [u8; FLOW_LEN], u8>::try_from(map)?;
        for key in flow_keys(flow) {
            match map.get(&key, 0) {
                Ok(_) if !is_diverted => map.remove(&key)?,
                Err(MapError::KeyNotFound) if is_diverted => map.insert(&key, &1, 0)?,
                Ok(_) | Err(MapError::KeyNotFound) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Gives each named datagram to `program` before the worker. It must have been loaded for [`Hook::Tc`](crate::kernel::Hook::Tc).
    ///
    /// # Errors
    /// If the kernel refuses. The worker then gets all named datagrams.
    pub fn set_fast_path(&mut self, mut program: KernelProgram) -> Result<(), KernelError> {
        let slow_path = classifier(&mut self.ebpf, SLOW_PATH)?.fd()?.try_clone()?;
        let fast_path = program.chain(&slow_path)?;
        set_tail_call(&mut self.ebpf, "fast_path", &fast_path)?;
        self.fast_path = Some(program);
        Ok(())
    }

    /// Runs the program for `role` on an interface, until the result is dropped.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn attach(&mut self, role: Role, interface: &str) -> Result<Attachment, KernelError> {
        let filter = self.generation.filter(role);
        let method = if fabric_tc::has_links() { Method::FirstLink } else { Method::Filter(filter) };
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
/// VLAN tags.
///
/// # Errors
/// If the interface is missing, or refuses a setting.
pub fn set_veth_offloads(kernel_end: &str) -> io::Result<()> {
    let interface = Interface::find(kernel_end)?;
    if interface.disable_transmit_offloads() && interface.send_vlan_tags() {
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

/// Returns the entries of a flow in the map `named`.
fn flow_keys(flow: NamedFlow) -> Vec<[u8; FLOW_LEN]> {
    let anybody = Ipv4Addr::UNSPECIFIED;
    match flow {
        NamedFlow::To(to) => vec![flow_key(anybody, to, false)],
        NamedFlow::Between(from, to) => vec![flow_key(from, to, false)],
        // Only the first fragment has a port.
        NamedFlow::FragmentsTo(to) => {
            vec![flow_key(anybody, to, true), flow_key(anybody, SocketAddrV4::new(*to.ip(), 0), true)]
        }
    }
}

/// Returns a `struct flow`.
fn flow_key(source: Ipv4Addr, to: SocketAddrV4, is_irregular: bool) -> [u8; FLOW_LEN] {
    let mut key = [0; FLOW_LEN];
    key[..4].copy_from_slice(&source.octets());
    key[4..8].copy_from_slice(&to.ip().octets());
    key[8..10].copy_from_slice(&to.port().to_be_bytes());
    key[10..].copy_from_slice(&u16::from(is_irregular).to_ne_bytes());
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_state() -> DiversionState {
        DiversionState((0..=Field::Dropped as usize).map(|_| AtomicU64::new(0)).collect::<Vec<_>>().leak())
    }

    fn divert(state: DiversionState, frames: u64) {
        state.set(Field::Diverted, state.read(Field::Diverted) + frames);
    }

    /// Runs a round that receives some frames, while the programs divert `meanwhile` further ones. Returns the backlog.
    fn round(state: DiversionState, received: usize, meanwhile: u64) -> u64 {
        state.track_backlog(|| {
            divert(state, meanwhile);
            Work { received, ..Work::default() }
        });
        state.read(Field::Diverted) - state.read(Field::Settled)
    }

    #[test]
    fn lost_frames_leave_the_backlog_when_the_queue_is_empty() {
        let state = new_state();
        divert(state, 100);
        assert_eq!(round(state, 64, 0), 36);
        assert_eq!(round(state, 0, 5), 5, "frames that came during the round still wait");
    }

    #[test]
    fn frames_of_other_senders_do_not_hide_a_later_backlog() {
        let state = new_state();
        divert(state, 1);
        assert_eq!(round(state, 64, 0), 0);
        divert(state, 100);
        assert_eq!(round(state, 64, 0), 36);
    }
}
