//! The learning switch of one worker, and what it does for the functions.

use std::sync::Arc;

use super::counts::WorkerCounters;
use super::mailbox::{Mailboxes, NotHandedOver};
use crate::function::{Context, WorkerId};
use crate::io::{PacketBuf, PacketIo, Packets, PortId};
use crate::packet::{EtherType, MacAddr, ethernet};
use crate::stations::{Key, Learned, Second, Stations};
use crate::time::Nanos;
use crate::visit::{Leg, Next, Visits};

/// Emitted packets that wait for the end of the burst. When as many wait, they are delivered ahead of it.
pub const MAX_EMITTED: usize = 1024;

const ETHERNET: usize = ethernet::HEADER_LEN;
const MAC: u64 = 0xffff_ffff_ffff;
const GROUP: u64 = 1 << 40;

/// Ports, stations and waiting packets of one worker.
pub(super) struct Switch<I: PacketIo> {
    pub(super) io: I,
    pub(super) counters: WorkerCounters,
    pub(super) visits: Option<Visits<I::Packet>>,
    /// The number of ports with stations. Those of external functions follow them.
    pub(super) station_ports: u16,
    pub(super) id: WorkerId,
    pub(super) forwards_bpdus: bool,
    stations: Arc<Stations>,
    mailboxes: Mailboxes<I::Packet>,
    /// By port: what leaves it next.
    waiting: Box<[Packets<I::Packet>]>,
    emitted: Vec<(I::Packet, Leg)>,
    now: Nanos,
    second: Second,
    transmitted: usize,
    /// Sources that the table was told of in this second, by their low hash: they need no telling again.
    told: Box<[(Key, PortId); CACHED]>,
    /// Destinations that were found in this second, by their low hash.
    found: Box<[(Key, PortId); CACHED]>,
    /// The table's count of changes when `told` and `found` were last cleared.
    changes: u64,
}

/// Entries in each of a worker's two caches of stations: several racks of hosts, in 4 KiB.
const CACHED: usize = 256;

/// Its key is one that no frame has: the VLAN id does not fit.
const NOBODY: (Key, PortId) = (Key(u64::MAX), PortId::NONE);

/// Returns a key's index in the caches of stations, by Fibonacci hashing.
#[inline]
fn place(key: Key) -> usize {
    (key.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as usize % CACHED
}

impl<I: PacketIo> Switch<I> {
    pub(super) fn new(id: WorkerId, io: I, stations: Arc<Stations>, mailboxes: Mailboxes<I::Packet>) -> Self {
        let waiting = (0..io.ports()).map(|_| Packets::new()).collect();
        Self {
            visits: None,
            forwards_bpdus: true,
            station_ports: io.ports(),
            io,
            counters: WorkerCounters::default(),
            id,
            stations,
            mailboxes,
            waiting,
            emitted: Vec::with_capacity(MAX_EMITTED),
            now: Nanos(0),
            second: Second(0),
            transmitted: 0,
            told: Box::new([NOBODY; _]),
            found: Box::new([NOBODY; _]),
            changes: 0,
        }
    }

    fn ports(&self) -> u16 {
        self.waiting.len() as u16
    }

    /// Begins a round.
    pub(super) fn begin(&mut self, now: Nanos) {
        self.now = now;
        let second = Second::of(now);
        let changes = self.stations.changes();
        if second != self.second || changes != self.changes {
            self.second = second;
            self.changes = changes;
            self.told.fill(NOBODY);
            self.found.fill(NOBODY);
        }
    }

    /// Learns from a packet that came in by `port`. False if it must not come in; the reason is counted.
    #[inline]
    pub(super) fn admit(&mut self, port: PortId, packet: &I::Packet) -> bool {
        let frame = packet.bytes();
        self.counters.received_bytes += frame.len() as u64;
        let Some(header) = frame.first_chunk::<ETHERNET>() else {
            self.counters.runt += 1;
            return false;
        };
        let source = u64::from_be_bytes(*header[4..].first_chunk().expect("8 of 14 bytes")) & MAC;
        let key = Key::new(vlan(frame, header), source);
        let told = place(key);
        if self.told[told] == (key, port) {
            return true;
        }
        match self.stations.learn_key(key, port, self.second) {
            Learned::Known => {}
            Learned::Ignored => return true,
            Learned::New => self.counters.stations_learned += 1,
            Learned::Moved => self.counters.stations_moved += 1,
            Learned::Evicted => {
                self.counters.stations_learned += 1;
                self.counters.stations_evicted += 1;
            }
            Learned::Refused => {
                self.counters.spoofed_station += 1;
                return false;
            }
        }
        self.told[told] = (key, port);
        // The station may have moved, and this round may have frames for it.
        self.found[told] = (key, port);
        true
    }

    pub(super) fn take_over(&mut self) -> Option<I::Packet> {
        let packet = self.mailboxes.take(self.id)?;
        self.counters.taken_over += 1;
        Some(packet)
    }

    /// Sends `packet` to the station its destination MAC names.
    #[inline]
    pub(super) fn deliver(&mut self, packet: I::Packet) {
        let frame = packet.bytes();
        let Some(header) = frame.first_chunk::<ETHERNET>() else {
            self.counters.runt += 1;
            return;
        };
        let destination = u64::from_be_bytes(*header.first_chunk().expect("8 of 14 bytes")) >> 16;
        if destination & GROUP != 0 {
            return self.deliver_to_group(destination, packet);
        }
        let key = Key::new(vlan(frame, header), destination);
        let found = &mut self.found[place(key)];
        if found.0 != key {
            let Some(port) = self.stations.find_key(key, self.second) else { return self.flood(packet) };
            *found = (key, port);
        }
        let port = found.1;
        if port == PortId::NONE {
            self.counters.unclaimed += 1;
        } else if port == packet.ingress() {
            self.counters.same_port += 1;
        } else {
            self.switch_to(port, packet);
        }
    }

    /// Sends `packet` out of `port`, which leads to its destination.
    #[inline(always)]
    pub(super) fn switch_to(&mut self, port: PortId, packet: I::Packet) {
        self.counters.switched += 1;
        self.send(port, packet);
    }

    /// Sends `packet` out of the port it came in by.
    #[inline]
    fn reply(&mut self, packet: I::Packet) {
        self.counters.replied += 1;
        self.send(packet.ingress(), packet);
    }

    /// Sends a packet of the node's own functions, by way of the external functions that want it.
    #[inline(always)]
    pub(super) fn send_own(&mut self, leg: Leg, packet: I::Packet) {
        match &self.visits {
            Some(visits) if visits.wants_any(std::slice::from_ref(&packet)) => self.divert(leg, packet),
            _ => _ = self.follow(Next::Proceed(leg, packet)),
        }
    }

    /// Not inlined, which keeps the loop over a burst short.
    #[inline(never)]
    fn divert(&mut self, leg: Leg, packet: I::Packet) {
        if let Some(next) = self.visits.as_mut().map(|visits| visits.begin(leg, packet)) {
            self.follow(next);
        }
    }

    /// Lets `decide` choose the next step of each packet. Leaves those in `packets` that go to the node's own functions.
    #[inline]
    pub(super) fn steer(
        &mut self,
        packets: &mut Packets<I::Packet>,
        decide: impl Fn(&mut Visits<I::Packet>, I::Packet) -> Next<I::Packet>,
    ) {
        for packet in packets.take() {
            let Some(visits) = &mut self.visits else { return };
            let next = decide(visits, packet);
            if let Some(packet) = self.follow(next) {
                packets.push(packet);
            }
        }
    }

    /// Takes the next step of a packet. Returns the packet if the node's own functions are next.
    #[inline(always)]
    pub(super) fn follow(&mut self, next: Next<I::Packet>) -> Option<I::Packet> {
        match next {
            Next::Proceed(Leg::Arriving, packet) => return Some(packet),
            Next::Proceed(Leg::Reply, packet) => self.reply(packet),
            Next::Proceed(_, packet) => self.deliver(packet),
            Next::Visit(port, packet) => self.send(port, packet),
            Next::Done => {}
        }
        None
    }

    /// Delivers what functions emitted.
    pub(super) fn deliver_emitted(&mut self) {
        if self.emitted.is_empty() {
            return;
        }
        // An empty vector owns no memory: taking and putting back allocates nothing.
        let mut emitted = std::mem::take(&mut self.emitted);
        for (packet, leg) in emitted.drain(..) {
            self.send_own(leg, packet);
        }
        self.emitted = emitted;
    }

    /// Transmits what waits for any port, and returns how many frames the ports took since the last time.
    pub(super) fn transmit_all(&mut self) -> usize {
        for port in 0..self.ports() {
            self.transmit(PortId(port));
        }
        std::mem::take(&mut self.transmitted)
    }

    #[cold]
    fn deliver_to_group(&mut self, destination: u64, packet: I::Packet) {
        let destination = MacAddr::from_u64(destination);
        if destination == MacAddr::BRIDGES && self.forwards_bpdus {
            // This switch runs no spanning tree. Its neighbours find a loop through it by hearing each other.
            if ethernet::is_topology_change(packet.bytes()) {
                self.stations.note_topology_change();
            }
        } else if destination.is_link_local_group() {
            self.counters.link_local_group += 1;
            return;
        }
        self.flood(packet);
    }

    /// Sends a copy to every connected port but the one the packet came in by; the last one gets the packet itself.
    fn flood(&mut self, packet: I::Packet) {
        let ingress = packet.ingress();
        let others = (0..self.station_ports).map(PortId).filter(|port| *port != ingress);
        let Some(last) = others.clone().rfind(|port| self.io.is_connected(*port)) else {
            self.counters.no_other_port += 1;
            return;
        };
        self.counters.flooded += 1;
        for port in others.take_while(|port| *port != last) {
            if !self.io.is_connected(port) {
                continue;
            }
            match self.io.duplicate(&packet) {
                Some(copy) => self.send(port, copy),
                None => self.counters.flood_no_packet += 1,
            }
        }
        self.send(last, packet);
    }

    #[inline]
    fn send(&mut self, port: PortId, packet: I::Packet) {
        let Some(waiting) = self.waiting.get_mut(usize::from(port.0)) else {
            self.counters.no_ingress += 1;
            return;
        };
        waiting.push(packet);
        if waiting.is_full() {
            self.transmit(port);
        }
    }

    fn transmit(&mut self, port: PortId) {
        let waiting = &mut self.waiting[usize::from(port.0)];
        let count = waiting.len();
        if count == 0 {
            return;
        }
        let refused = self.io.transmit(port, waiting).min(count);
        waiting.clear();
        self.transmitted += count - refused;
        self.counters.transmitted += (count - refused) as u64;
        self.counters.port_refused += refused as u64;
    }

    fn emit_by(&mut self, leg: Leg, packet: I::Packet) {
        if self.emitted.len() == MAX_EMITTED {
            self.deliver_emitted();
        }
        self.counters.emitted += 1;
        self.emitted.push((packet, leg));
    }
}

impl<I: PacketIo> Context<I::Packet> for Switch<I> {
    fn now(&self) -> Nanos {
        self.now
    }

    fn worker(&self) -> WorkerId {
        self.id
    }

    fn port_of(&self, vlan: u16, station: MacAddr) -> Option<PortId> {
        self.stations.find(vlan, station, self.now)
    }

    fn allocate(&mut self) -> Option<I::Packet> {
        self.io.allocate()
    }

    fn emit(&mut self, packet: I::Packet) {
        self.emit_by(Leg::Emitted, packet);
    }

    fn emit_reply(&mut self, packet: I::Packet) {
        self.emit_by(Leg::Reply, packet);
    }

    fn forward(&mut self, packet: I::Packet) {
        // The packet must not overtake those that were emitted before it.
        self.deliver_emitted();
        self.deliver(packet);
    }

    fn hand_over(&mut self, to: WorkerId, packet: I::Packet) {
        match self.mailboxes.put(to, packet) {
            Ok(()) => self.counters.handed_over += 1,
            Err(NotHandedOver::Full(_)) => self.counters.mailbox_full += 1,
            Err(NotHandedOver::Unknown(_)) => self.counters.mailbox_unknown += 1,
        }
    }
}

/// The VLAN id of the outermost tag; 0 without one, or if the frame ends inside it.
#[inline]
fn vlan(frame: &[u8], header: &[u8; ETHERNET]) -> u16 {
    if !EtherType(u16::from_be_bytes([header[12], header[13]])).is_tag() {
        return 0;
    }
    match frame.get(ETHERNET..ETHERNET + 2) {
        Some(tag) => u16::from_be_bytes([tag[0], tag[1]]) & 0x0fff,
        None => 0,
    }
}
