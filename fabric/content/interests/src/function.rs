//! The network function of a worker.

use std::hash::BuildHasher as _;
use std::sync::Arc;

use fabric_dataplane::allowlist::Allowlist;
use fabric_dataplane::counters::Published;
use fabric_dataplane::function::{Burst, Context, NetworkFunction, Verdict};
use fabric_dataplane::io::PacketBuf;
use fabric_dataplane::packet::ethernet::set_destination;
use fabric_dataplane::packet::udp4::{Udp4, turn_around};
use fabric_dataplane::packet::{MacAddr, Sum};
use fabric_dataplane::time::Nanos;
use foldhash::fast::RandomState;
use ipnet::Ipv4Net;
use quick_cache::UnitWeighter;
use quick_cache::unsync::{Cache, DefaultLifecycle};

use crate::PORT;
use crate::host::{Answer, Answers, Known, Question};
use crate::packet::{Interest, write_data, write_nack};

/// Names that a worker knows. With content of 1,400 bytes each they take 25 MB.
const NAMES: usize = 16_384;
/// The longest frame that is copied for the host.
const MAX_FRAME: usize = 9216;

/// The node on its network.
#[derive(Clone, Debug)]
pub struct Node {
    /// Its MAC address.
    pub mac: MacAddr,
    /// Its address, with the prefix length of the network.
    pub address: Ipv4Net,
    /// Networks whose Interests are answered.
    pub clients: Vec<Ipv4Net>,
}

fabric_dataplane::counters! {
    /// Counters of the Interests that a worker got.
    pub struct InterestCounters {
        /// Interests that a worker answered with content.
        answered,
        /// Interests for which there is no content in one packet.
        not_found,
        /// Interests that a neighbour on the same network answers.
        passed_on,
        /// Interests about which a worker asked the host.
        asked_host,
        /// Interests that were dropped because the host is busy, or the memory for packets is used up.
        host_busy,
        /// Interests of addresses that are not in `clients`.
        refused,
        /// Damaged packets, fragments, and packets that are no Interests.
        malformed,
    }
}

/// Asks the host: gets an encoded [`Question`], and returns whether there was room for it. Must not wait.
pub type AskHost = Box<dyn FnMut(&[u8]) -> bool + Send>;

/// What a worker knows of a name.
struct Entry {
    name: Box<[u8]>,
    known: Known,
    until: Nanos,
}

impl Entry {
    #[inline]
    fn is_about(&self, name: &[u8]) -> bool {
        match &self.known {
            // The packet is read anyway if it is the answer.
            Known::Data(data) => data.name() == name,
            _ => *self.name == *name,
        }
    }
}

/// Answers Interests on one worker.
pub struct Interests {
    node: Arc<Node>,
    clients: Allowlist,
    /// The node's network.
    network: Allowlist,
    /// By the hash of the name.
    table: Cache<u64, Entry, UnitWeighter, RandomState>,
    hasher: RandomState,
    ask_host: AskHost,
    answers: Answers,
    /// Memory for packets that are not sent as they are in the table.
    scratch: Vec<u8>,
    counters: InterestCounters,
    published: Arc<Published>,
}

impl Interests {
    /// The function of one worker. Its counters appear in `published`.
    pub fn new(node: Arc<Node>, ask_host: AskHost, answers: Answers, published: Arc<Published>) -> Self {
        let table =
            Cache::with(NAMES as u64, UnitWeighter, RandomState::default(), DefaultLifecycle::default());
        let scratch = Vec::with_capacity(MAX_FRAME);
        let hasher = RandomState::default();
        let (clients, network) = (Allowlist::new(&node.clients), Allowlist::new(&[node.address]));
        Self {
            node,
            clients,
            network,
            table,
            hasher,
            ask_host,
            answers,
            scratch,
            counters: InterestCounters::default(),
            published,
        }
    }

    fn decide<P: PacketBuf>(&mut self, packet: &mut P, context: &mut dyn Context<P>) -> Verdict {
        let Some(udp) = self.claim(packet.bytes()) else { return Verdict::Pass };
        let frame = packet.bytes();
        if !self.clients.allows(udp.src) {
            self.counters.refused += 1;
            return Verdict::Drop;
        }
        let datagram = &frame[udp.payload..udp.end];
        let Some(interest) = udp.header_checksum_ok(frame).then(|| Interest::read(datagram)).flatten() else {
            self.counters.malformed += 1;
            return Verdict::Drop;
        };
        let entry = self.table.get(&self.hasher.hash_one(interest.name));
        let entry = entry.filter(|entry| context.now() < entry.until && entry.is_about(interest.name));
        match entry.map(|entry| &entry.known) {
            // The common case, without a copy of the entry.
            Some(Known::Data(data)) if interest.token.is_empty() => {
                self.counters.answered += 1;
                reply(packet, &udp, data.bytes(), data.sum())
            }
            Some(known) => {
                let known = known.clone();
                self.answer(packet, &udp, &known, context)
            }
            // An answer needs no check of the datagram: it has the name, which clients compare with what they asked for.
            None if !udp.udp_checksum_ok(frame) => {
                self.counters.malformed += 1;
                Verdict::Drop
            }
            None => {
                let may_pass_on = self.is_own_address(&udp);
                self.ask(packet, may_pass_on)
            }
        }
    }

    /// Returns the headers of a datagram to NDN's port and this node's MAC address, on the untagged network. It comes from a client, or a
    /// neighbour has passed it on. Then it still has the neighbour's IP address.
    #[inline]
    fn claim(&self, frame: &[u8]) -> Option<Udp4> {
        let udp = Udp4::parse(frame)?;
        let is_for_this_node = udp.dst_port == PORT
            && udp.vlan == 0
            && frame.starts_with(&self.node.mac.0)
            && self.network.allows(udp.dst);
        is_for_this_node.then_some(udp)
    }

    #[inline]
    fn is_own_address(&self, udp: &Udp4) -> bool {
        udp.dst == u32::from(self.node.address.addr())
    }

    /// Turns an Interest into its answer, or into what the neighbour gets.
    fn answer<P: PacketBuf>(
        &mut self,
        packet: &mut P,
        udp: &Udp4,
        known: &Known,
        context: &mut dyn Context<P>,
    ) -> Verdict {
        let Some(interest) = Interest::read(&packet.bytes()[udp.payload..udp.end]) else {
            return Verdict::Drop;
        };
        self.scratch.clear();
        let data = match known {
            Known::Data(data) => Some(data),
            Known::Longer(data) => Some(data).filter(|_| interest.can_be_prefix),
            Known::Neighbour(mac) => {
                // An Interest that came from a neighbour ends here, so that it does not travel in circles.
                let port = context.port_of(udp.vlan, *mac).filter(|port| *port != packet.ingress());
                if port.is_none() || !self.is_own_address(udp) {
                    return self.ask(packet, false);
                }
                self.counters.passed_on += 1;
                set_destination(packet.bytes_mut(), *mac);
                return Verdict::Deliver;
            }
            Known::Nothing => None,
        };
        match data {
            Some(data) => write_data(&mut self.scratch, data, interest.token),
            None => write_nack(&mut self.scratch, &interest),
        }
        let counter = if data.is_some() { &mut self.counters.answered } else { &mut self.counters.not_found };
        *counter += 1;
        reply(packet, udp, &self.scratch, Sum::of(&self.scratch))
    }

    fn ask<P: PacketBuf>(&mut self, packet: &P, may_pass_on: bool) -> Verdict {
        self.scratch.clear();
        Question { port: packet.ingress(), may_pass_on, frame: packet.bytes() }.write(&mut self.scratch);
        let counter = if (self.ask_host)(&self.scratch) {
            &mut self.counters.asked_host
        } else {
            &mut self.counters.host_busy
        };
        *counter += 1;
        Verdict::Drop
    }

    /// Notes what the host says, and answers the Interest for which it was asked.
    fn take<P: PacketBuf>(&mut self, answer: Answer, context: &mut dyn Context<P>) {
        let Answer { question, name, known, lifetime } = answer;
        let entry = Entry { name, known: known.clone(), until: context.now() + lifetime };
        self.table.insert(self.hasher.hash_one(&*entry.name), entry);
        let Some(question) = Question::read(&question) else { return };
        let Some(udp) = self.claim(question.frame) else { return };
        let Some(mut packet) = packet_of(&question, context) else {
            self.counters.host_busy += 1;
            return;
        };
        match self.answer(&mut packet, &udp, &known, context) {
            Verdict::Reply => context.emit_reply(packet),
            Verdict::Deliver => context.emit(packet),
            Verdict::Pass | Verdict::Drop => {}
        }
    }
}

/// Makes the packet again that a question is about. `None` if the memory for packets is used up.
fn packet_of<P: PacketBuf>(question: &Question<'_>, context: &mut dyn Context<P>) -> Option<P> {
    let mut packet = context.allocate()?;
    packet.set_len(question.frame.len()).ok()?;
    packet.bytes_mut().copy_from_slice(question.frame);
    packet.set_ingress(question.port);
    Some(packet)
}

/// Turns the datagram in `packet` into its answer. `sum` is the checksum of `payload`.
fn reply<P: PacketBuf>(packet: &mut P, udp: &Udp4, payload: &[u8], sum: Sum) -> Verdict {
    if packet.set_len(udp.payload + payload.len()).is_err() {
        return Verdict::Drop;
    }
    let frame = packet.bytes_mut();
    turn_around(frame, udp, payload.len(), sum);
    frame[udp.payload..].copy_from_slice(payload);
    Verdict::Reply
}

impl<P: PacketBuf> NetworkFunction<P> for Interests {
    fn process(&mut self, burst: &mut Burst<P>, context: &mut dyn Context<P>) {
        for index in 0..burst.len() {
            let Some(packet) = burst.undecided(index) else { continue };
            let verdict = self.decide(packet, context);
            burst.decide(index, verdict);
        }
    }

    fn tick(&mut self, context: &mut dyn Context<P>) {
        while let Some(answer) = self.answers.next() {
            self.take(answer, context);
        }
    }

    fn publish(&mut self) {
        self.published.publish(&self.counters);
    }
}
