//! The external functions of a node, as its workers and its shell share them.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use crossbeam_queue::ArrayQueue;

use super::ticket::{Leg, TICKET_LEN, Ticket};
use super::{Rule, VisitCounters};
use crate::counters::CounterSet;
use crate::io::PortId;
use crate::packet::MacAddr;
use crate::packet::udp4::Udp4;

/// The most functions of a node: a ticket has a bit for each.
pub const MAX_FUNCTIONS: usize = 16;
/// The time between two probes of a function.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// A function is gone if nothing has come back during so many probes.
pub const MAX_MISSED: u8 = 10;
/// The most packets that wait on their way to other nodes, and on their way from them. Further ones are dropped and counted.
const PARCELS: usize = 2048;
/// The EtherType of probes: the first one that IEEE 802 leaves to local use.
const PROBE_TYPE: [u8; 2] = [0x88, 0xb5];
/// The shortest Ethernet frame.
const PROBE_LEN: usize = 60;

/// The settings of a function that can change while it runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// A packet visits the function if any of these matches.
    pub rules: Vec<Rule>,
    /// Whether packets go on without the function while it is gone. Otherwise they are dropped.
    pub passes_if_gone: bool,
}

/// An external function.
pub struct Function {
    /// The name, which is the same on all nodes.
    pub name: String,
    /// The counters of the workers.
    pub counters: CounterSet,
    /// Whether another node runs the function for this one. The shell sets it.
    pub runs_elsewhere: AtomicBool,
    pub(super) port: Option<PortId>,
    /// Probes since the last frame from `port`.
    pub(super) missed: AtomicU8,
}

impl Function {
    /// Returns a function that counts as gone until it answers. Without `port` only other nodes run it.
    pub fn new(name: &str, port: Option<PortId>, workers: usize) -> Self {
        let counters = CounterSet {
            by_worker: false,
            ..CounterSet::new::<VisitCounters>("function", Some(name), workers)
        };
        Self {
            name: name.to_owned(),
            counters,
            runs_elsewhere: false.into(),
            port,
            missed: MAX_MISSED.into(),
        }
    }

    /// Returns whether the function answers at its port.
    #[inline]
    pub fn runs_here(&self) -> bool {
        self.missed.load(Relaxed) < MAX_MISSED
    }
}

/// A packet with its ticket, on its way between two nodes.
pub struct Parcel<P> {
    /// The index of the function.
    pub function: usize,
    /// Whether the packet has been at the function.
    pub is_back: bool,
    /// The packet.
    pub packet: P,
}

/// The external functions in the order in which packets visit them. Their ports are the last ones of the switch.
pub struct Chain<P> {
    /// The functions.
    pub functions: Vec<Function>,
    /// Packets for other nodes.
    pub outbox: ArrayQueue<Parcel<P>>,
    /// Called by a worker that has added to the outbox. It must not block.
    pub on_parcels: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// Packets from other nodes. The first worker takes them, so they keep their order.
    pub inbox: ArrayQueue<Parcel<P>>,
    /// The UDP port on which the node talks to other nodes, or 0.
    pub fabric_port: AtomicU16,
    pub(super) policies: RwLock<Arc<[Policy]>>,
    pub(super) issuer: u64,
    pub(super) mac: MacAddr,
    address: Option<Ipv4Addr>,
    vlan: u16,
}

impl<P> Chain<P> {
    /// Returns the chain of the node with these addresses. `issuer` is a secret random number.
    ///
    /// # Panics
    /// If there are more than [`MAX_FUNCTIONS`].
    pub fn new(
        functions: Vec<(Function, Policy)>,
        mac: MacAddr,
        address: Option<Ipv4Addr>,
        issuer: u64,
    ) -> Self {
        assert!(functions.len() <= MAX_FUNCTIONS);
        let (functions, policies): (_, Vec<_>) = functions.into_iter().unzip();
        Self {
            functions,
            outbox: ArrayQueue::new(PARCELS),
            on_parcels: OnceLock::new(),
            inbox: ArrayQueue::new(PARCELS),
            fabric_port: 0.into(),
            policies: RwLock::new(policies.into()),
            issuer,
            mac,
            address,
            vlan: 0,
        }
    }

    /// Sets the VLAN of the node's address. 0 is the untagged network.
    pub fn on_vlan(self, vlan: u16) -> Self {
        Self { vlan, ..self }
    }

    /// Returns the policy of each function.
    pub fn policies(&self) -> Arc<[Policy]> {
        Arc::clone(&self.policies.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Replaces the policies. Workers take them on at their next tick.
    ///
    /// # Panics
    /// Unless there is one for each function.
    pub fn set_policies(&self, policies: Arc<[Policy]>) {
        assert_eq!(policies.len(), self.functions.len());
        *self.policies.write().unwrap_or_else(PoisonError::into_inner) = policies;
    }

    /// Returns a frame that a function has to send back.
    pub fn probe(&self) -> [u8; PROBE_LEN + TICKET_LEN] {
        let mut frame = [0; PROBE_LEN + TICKET_LEN];
        frame[..6].copy_from_slice(&MacAddr::BROADCAST.0);
        frame[6..12].copy_from_slice(&self.mac.0);
        frame[12..14].copy_from_slice(&PROBE_TYPE);
        let (issuer, sender) = (self.issuer, self.mac.0);
        Ticket { issuer, sender, ingress: PortId::NONE, digest: 0, visited: 0, leg: Leg::Probe }
            .write(&mut frame[PROBE_LEN..]);
        frame
    }

    /// Returns whether `frame` is of this node's connections to other nodes. Those carry the visits, so they cannot visit themselves.
    #[inline]
    pub(super) fn is_fabric(&self, frame: &[u8]) -> bool {
        let (Some(address), port @ 1..) = (self.address, self.fabric_port.load(Relaxed)) else {
            return false;
        };
        let own = (port, u32::from(address), &self.mac.0[..]);
        // On other VLANs the node's MAC address is not pinned, so any station could use it.
        Udp4::parse(frame).filter(|udp| udp.vlan == self.vlan).is_some_and(|udp| {
            (udp.dst_port, udp.dst, &frame[..6]) == own || (udp.src_port, udp.src, &frame[6..12]) == own
        })
    }
}
