//! The seam between the switch and the functions that understand packets.
//!
//! A function sees each burst once and gives verdicts on the packets that are its own. What it leaves at
//! [`Verdict::Pass`] goes to the next function and at last to the learning switch, unharmed.

use std::num::NonZeroU64;
use std::sync::Arc;

use arrayvec::ArrayVec;

use crate::classify::Classes;
use crate::counters::{Counters, Published};
use crate::io::{BURST, PacketBuf, Packets, PortId};
use crate::packet::MacAddr;
use crate::time::Nanos;

/// What becomes of one packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    /// Not mine: the next function, and at last the learning switch, decides.
    #[default]
    Pass,
    /// Mine, and done: deliver it to the station its destination MAC names.
    Deliver,
    /// Like [`Deliver`](Self::Deliver), for a function that knows the station's port. That must not be the packet's ingress port.
    Forward(PortId),
    /// Mine, and turned into its own answer: send it out of the port it came in by.
    Reply,
    /// Mine, and ended here; the function has counted why.
    Drop,
}

/// Received packets and the verdicts on them. A slot is empty once its packet was [taken](Burst::take).
#[derive(Debug)]
pub struct Burst<P> {
    packets: ArrayVec<Option<P>, BURST>,
    /// One for each packet, then leftovers.
    verdicts: [Verdict; BURST],
    classes: Classes,
}

const _: () = assert!(BURST <= u64::BITS as usize);

impl<P: PacketBuf> Burst<P> {
    /// An empty burst with room for [`BURST`] packets.
    pub fn new() -> Self {
        Self { packets: ArrayVec::new(), verdicts: [Verdict::Pass; BURST], classes: Classes::default() }
    }

    /// Replaces the contents with `packets`, all at [`Verdict::Pass`].
    pub(crate) fn refill(&mut self, packets: &mut Packets<P>, classes: Classes) {
        self.classes = classes;
        self.packets.clear();
        self.packets.extend(packets.drain(..).map(Some));
        self.verdicts = [Verdict::Pass; BURST];
    }

    /// Returns a bit for each slot, empty ones included.
    pub fn all_slots(&self) -> u64 {
        !u64::MAX.unbounded_shl(self.len() as u32)
    }

    /// Returns the slots that may have a UDP datagram, in order.
    pub fn maybe_udp(&self) -> impl Iterator<Item = usize> + use<P> {
        set_bits(!self.classes.not_udp & self.all_slots())
    }

    /// Returns the slots with ICMP, or with TCP from or to one of the [watched ports](NetworkFunction::tcp_ports). TCP with IPv4 options
    /// is always included. IPv6 and frames with two VLAN tags never are.
    pub fn watched(&self) -> impl Iterator<Item = usize> + use<P> {
        set_bits(self.classes.watched)
    }

    /// How many slots there are, empty ones included.
    pub fn len(&self) -> usize {
        self.packets.len()
    }

    /// Whether there are no slots.
    pub fn is_empty(&self) -> bool {
        self.packets.is_empty()
    }

    /// The packet in slot `index` if it is there and still undecided.
    pub fn undecided(&mut self, index: usize) -> Option<&mut P> {
        if self.verdicts[index] == Verdict::Pass { self.packets[index].as_mut() } else { None }
    }

    /// The packet in slot `index` if it is there, decided or not.
    pub fn packet(&self, index: usize) -> Option<&P> {
        self.packets[index].as_ref()
    }

    /// Gives the verdict on slot `index`.
    pub fn decide(&mut self, index: usize, verdict: Verdict) {
        self.verdicts[index] = verdict;
    }

    /// Takes the packet out of slot `index`: the function owns it now.
    pub fn take(&mut self, index: usize) -> Option<P> {
        self.packets[index].take()
    }

    /// Empties the burst, packet by packet.
    pub fn drain(&mut self) -> impl Iterator<Item = (P, Verdict)> + '_ {
        let decided = self.packets.drain(..).zip(&self.verdicts);
        decided.filter_map(|(packet, verdict)| packet.map(|packet| (packet, *verdict)))
    }
}

/// Returns the positions of the bits that are set, from the lowest one.
#[inline]
pub fn set_bits(mut bits: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let slot = NonZeroU64::new(bits)?.trailing_zeros();
        bits &= bits - 1;
        Some(slot as usize)
    })
}

impl<P: PacketBuf> Default for Burst<P> {
    fn default() -> Self {
        Self::new()
    }
}

/// Which worker: an index into the node's list of workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct WorkerId(pub u16);

/// What a function may ask of its worker.
pub trait Context<P: PacketBuf> {
    /// The time at which the burst was received (or the tick began).
    fn now(&self) -> Nanos;
    /// The worker that calls.
    fn worker(&self) -> WorkerId;
    /// The port behind which a station is. `None` if the switch has not seen it.
    fn port_of(&self, vlan: u16, station: MacAddr) -> Option<PortId>;
    /// A new packet of length 0, or `None` if the pool is empty.
    fn allocate(&mut self) -> Option<P>;
    /// Sends `packet` to the station its destination MAC names (flooded if unknown, never out of its ingress port
    /// unless [`emit_reply`](Context::emit_reply) says so), after the burst's own packets.
    fn emit(&mut self, packet: P);
    /// Sends `packet` out of the port it counts as having come in by.
    fn emit_reply(&mut self, packet: P);
    /// Sends a received packet on at once. Unlike an emitted one, it visits no external function again if it has the node's source MAC.
    fn forward(&mut self, packet: P);
    /// Hands `packet` to another worker's functions, as if it had received it. Bounded: a full mailbox drops it and
    /// counts `mailbox_full`.
    fn hand_over(&mut self, to: WorkerId, packet: P);
}

/// A plug-in of the packet path. One instance per worker; it owns its state, and never blocks, locks or
/// allocates in the steady state.
pub trait NetworkFunction<P: PacketBuf>: Send {
    /// Decides about the undecided packets of `burst`.
    fn process(&mut self, burst: &mut Burst<P>, context: &mut dyn Context<P>);
    /// Returns the TCP ports that this function watches: see [`Burst::watched`]. The worker asks again after each tick.
    fn tcp_ports(&self) -> &[u16] {
        &[]
    }
    /// Timers: called about every millisecond, and at least every ten while nothing arrives.
    fn tick(&mut self, _context: &mut dyn Context<P>) {}
    /// Copies the function's counters to where they are read. Called about every ten milliseconds.
    fn publish(&mut self) {}
}

/// A function that decides about one packet at a time, and keeps none. `examples/arp_guard.rs` is one.
pub trait PacketFunction: Send {
    /// Its name in the status and in metrics: `smartswitch_NAME_COUNTER_total`.
    const NAME: &'static str;
    /// Its counters, declared with [`counters!`](macro@crate::counters).
    type Counters: Counters;
    /// Decides about a packet that no function before it has claimed.
    fn decide(&mut self, packet: &mut impl PacketBuf, now: Nanos, counters: &mut Self::Counters) -> Verdict;
}

/// Runs a [`PacketFunction`] on one worker, and publishes its counters.
pub struct EachPacket<F: PacketFunction> {
    function: F,
    counters: F::Counters,
    published: Arc<Published>,
}

impl<F: PacketFunction> EachPacket<F> {
    /// Returns the network function that counts in `published`.
    pub fn new(function: F, published: Arc<Published>) -> Self {
        Self { function, counters: F::Counters::default(), published }
    }
}

impl<F: PacketFunction, P: PacketBuf> NetworkFunction<P> for EachPacket<F> {
    fn process(&mut self, burst: &mut Burst<P>, context: &mut dyn Context<P>) {
        let now = context.now();
        for slot in 0..burst.len() {
            let Some(packet) = burst.undecided(slot) else { continue };
            let verdict = self.function.decide(packet, now, &mut self.counters);
            burst.decide(slot, verdict);
        }
    }

    fn publish(&mut self) {
        self.published.publish(&self.counters);
    }
}
