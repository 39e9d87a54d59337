//! Visits to external functions: programs and virtual machines that get matching packets, and send back those that may go on.
//!
//! ```text
//! port ─► external functions ─► the node's own functions ─┬────────────────────────────────────► switch
//!                                                         └─ new packets ─► external functions ─┘
//! ```
//!
//! The node keeps nothing about a packet that is away: the frame carries a ticket. So any worker can take it back, and another node can
//! relay it to its own copy of the function.

mod chain;
pub mod rule;
#[cfg(test)]
mod tests;
mod ticket;

use std::hash::{BuildHasher as _, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::function::WorkerId;
use crate::io::{PacketBuf, PacketIo, Packets, PortId};
use crate::packet::ethernet;
use crate::time::Nanos;

pub use chain::{Chain, Function, MAX_FUNCTIONS, MAX_MISSED, PROBE_INTERVAL, Parcel, Policy};
pub use rule::{Rule, Rules};
pub(crate) use ticket::Leg;
use ticket::Ticket;
pub use ticket::{TICKET_LEN, issuer};

crate::counters! {
    /// The packets of one external function at one worker.
    pub struct VisitCounters {
        /// Packets sent to the function, here or on another node.
        sent,
        /// Packets that came back unchanged.
        unchanged,
        /// Packets that came back changed.
        changed,
        /// Packets that came back as an answer to their sender.
        answered,
        /// Packets that bypassed the function while it was down.
        gone_passed,
        /// Dropped: the function was down.
        gone_dropped,
        /// Dropped: a frame from the function had no ticket at its end.
        no_ticket,
        /// Dropped: no room for the ticket, or in the queue to other nodes.
        no_room,
        /// Packets of other nodes that were given to the function.
        for_others,
    }
}

/// The next step of a packet.
pub(crate) enum Next<P> {
    /// It goes on its way.
    Proceed(Leg, P),
    /// It leaves by the port of a function.
    Visit(PortId, P),
    /// It is dropped, or on its way to another node.
    Done,
}

/// One worker's side of a [`Chain`].
pub(crate) struct Visits<P> {
    chain: Arc<Chain<P>>,
    worker: WorkerId,
    policies: Arc<[Policy]>,
    rules: Rules,
    counters: Vec<VisitCounters>,
    next_probe: Nanos,
    has_posted: bool,
}

impl<P: PacketBuf> Visits<P> {
    pub(crate) fn new(chain: Arc<Chain<P>>, worker: WorkerId) -> Self {
        let (policies, counters) = (chain.policies(), vec![VisitCounters::default(); chain.functions.len()]);
        Self {
            rules: rules_of(&policies),
            chain,
            worker,
            policies,
            counters,
            next_probe: Nanos(0),
            has_posted: false,
        }
    }

    /// Returns the functions that have a port, by their index.
    pub(crate) fn ports(&self) -> impl Iterator<Item = (usize, PortId)> {
        self.chain.functions.iter().enumerate().filter_map(|(index, function)| Some((index, function.port?)))
    }

    /// Returns whether a rule matches one of `packets`.
    pub(crate) fn wants_any(&self, packets: &[P]) -> bool {
        packets.iter().any(|packet| self.rules.matching(packet.bytes()) != 0)
    }

    /// Decides about a packet at the beginning of a leg.
    #[inline(always)]
    pub(crate) fn begin(&mut self, leg: Leg, packet: P) -> Next<P> {
        // The node also emits packets of stations, such as fragments that it has held back. Those have made their visits.
        if leg == Leg::Emitted && ethernet::source(packet.bytes()) != Some(self.chain.mac) {
            return Next::Proceed(leg, packet);
        }
        self.advance(leg, 0, packet)
    }

    /// Sends a packet to the first function that wants it and is not among `visited`.
    #[inline(always)]
    fn advance(&mut self, leg: Leg, mut visited: u16, packet: P) -> Next<P> {
        let wanted = self.rules.matching(packet.bytes());
        while wanted & !visited != 0 && !self.chain.is_fabric(packet.bytes()) {
            let index = (wanted & !visited).trailing_zeros() as usize;
            visited |= 1 << index;
            let function = &self.chain.functions[index];
            let port = function.port.filter(|_| function.runs_here());
            if port.is_some() || function.runs_elsewhere.load(Relaxed) {
                return self.send(index, port, leg, visited, packet);
            }
            if !self.policies[index].passes_if_gone {
                self.counters[index].gone_dropped += 1;
                return Next::Done;
            }
            self.counters[index].gone_passed += 1;
        }
        Next::Proceed(leg, packet)
    }

    #[inline(always)]
    fn send(
        &mut self,
        function: usize,
        port: Option<PortId>,
        leg: Leg,
        visited: u16,
        mut packet: P,
    ) -> Next<P> {
        let (frame, issuer) = (packet.bytes(), self.chain.issuer);
        let (len, sender) = (frame.len(), ethernet::source(frame).unwrap_or_default().0);
        let ticket =
            Ticket { issuer, sender, ingress: packet.ingress(), digest: digest(frame), visited, leg };
        if packet.set_len(len + TICKET_LEN).is_err() {
            self.counters[function].no_room += 1;
            return Next::Done;
        }
        ticket.write(&mut packet.bytes_mut()[len..]);
        self.counters[function].sent += 1;
        match port {
            Some(port) => Next::Visit(port, packet),
            None => self.post(Parcel { function, is_back: false, packet }),
        }
    }

    /// Notes that a function works, if one of the packets from its port has a ticket.
    pub(crate) fn hear(&self, function: usize, packets: &[P]) {
        let missed = &self.chain.functions[function].missed;
        if missed.load(Relaxed) > 0 && packets.iter().any(|packet| issuer(packet.bytes()).is_some()) {
            missed.store(0, Relaxed);
        }
    }

    /// Decides about a packet that comes back from a function.
    #[inline(always)]
    pub(crate) fn take_back(&mut self, function: usize, mut packet: P) -> Next<P> {
        let counters = &mut self.counters[function];
        let Some((frame, mut ticket)) = Ticket::split(packet.bytes()) else {
            counters.no_ticket += 1;
            return Next::Done;
        };
        if ticket.issuer != self.chain.issuer {
            return self.post(Parcel { function, is_back: true, packet });
        } else if ticket.leg == Leg::Probe {
            return Next::Done;
        } else if digest(frame) == ticket.digest {
            counters.unchanged += 1;
        } else if frame[..6] != ticket.sender || frame[6..12] == ticket.sender {
            counters.changed += 1;
        } else {
            counters.answered += 1;
            // An answer visits all other functions. An answer to an answer does not begin anew, or two functions could go on for ever.
            let visited = if ticket.leg == Leg::Answer { ticket.visited } else { 1 << function };
            ticket = Ticket { leg: Leg::Answer, ingress: PortId::NONE, visited, ..ticket };
        }
        // A shorter frame always has room.
        _ = packet.set_len(frame.len());
        packet.set_ingress(ticket.ingress);
        if ticket.visited.trailing_ones() as usize >= self.counters.len() {
            return Next::Proceed(ticket.leg, packet);
        }
        self.advance(ticket.leg, ticket.visited, packet)
    }

    /// Decides about the next packet from other nodes, if there is one for this worker.
    pub(crate) fn take_parcel(&mut self) -> Option<Next<P>> {
        if self.worker != WorkerId(0) || self.chain.inbox.is_empty() {
            return None;
        }
        let Parcel { function, is_back, packet } = self.chain.inbox.pop()?;
        if is_back {
            return Some(self.take_back(function, packet));
        }
        let is_traffic = Ticket::split(packet.bytes()).is_some_and(|(_, ticket)| ticket.leg != Leg::Probe);
        let (counters, function) = (&mut self.counters[function], &self.chain.functions[function]);
        let Some(port) = function.port.filter(|_| function.runs_here()) else {
            counters.gone_dropped += u64::from(is_traffic);
            return Some(Next::Done);
        };
        counters.for_others += u64::from(is_traffic);
        Some(Next::Visit(port, packet))
    }

    fn post(&mut self, parcel: Parcel<P>) -> Next<P> {
        self.has_posted = true;
        if let Err(parcel) = self.chain.outbox.push(parcel) {
            self.counters[parcel.function].no_room += 1;
        }
        Next::Done
    }

    /// Wakes the thread that sends packets to other nodes, if this round has queued any.
    pub(crate) fn end_round(&mut self) {
        if std::mem::take(&mut self.has_posted)
            && let Some(tell) = self.chain.on_parcels.get()
        {
            tell();
        }
    }

    /// Takes on new policies. The first worker also probes the functions.
    pub(crate) fn tick(&mut self, now: Nanos, io: &mut impl PacketIo<Packet = P>) {
        if let Ok(policies) = self.chain.policies.try_read()
            && !Arc::ptr_eq(&policies, &self.policies)
        {
            (self.rules, self.policies) = (rules_of(&policies), Arc::clone(&policies));
        }
        if self.worker != WorkerId(0) {
            return;
        }
        let is_due = now >= self.next_probe;
        if is_due {
            self.next_probe = now + PROBE_INTERVAL;
        }
        for (index, port) in self.ports() {
            let missed = &self.chain.functions[index].missed;
            if !io.is_connected(port) {
                missed.store(MAX_MISSED, Relaxed);
            } else if is_due
                && let Some(probe) = io.allocate().and_then(|packet| packet.filled(&self.chain.probe()))
            {
                _ = missed.try_update(Relaxed, Relaxed, |missed| missed.checked_add(1));
                io.transmit(port, &mut Packets::from_iter([probe]));
            }
        }
    }

    pub(crate) fn publish(&self) {
        for (function, counters) in self.chain.functions.iter().zip(&self.counters) {
            function.counters.workers[usize::from(self.worker.0)].publish(counters);
        }
    }
}

fn rules_of(policies: &[Policy]) -> Rules {
    let policies = policies.iter().enumerate();
    let rules = policies.flat_map(|(index, policy)| policy.rules.iter().map(move |rule| (*rule, 1 << index)));
    Rules::new(rules.collect())
}

#[inline]
fn digest(frame: &[u8]) -> u32 {
    let mut hasher = foldhash::fast::FixedState::default().build_hasher();
    hasher.write(frame);
    hasher.finish() as u32
}
