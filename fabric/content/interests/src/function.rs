//! The network function of a worker.

use std::sync::Arc;

use fabric_dataplane::allowlist::Allowlist;
use fabric_dataplane::counters::Published;
use fabric_dataplane::function::{Burst, Context, NetworkFunction, Verdict};
use fabric_dataplane::io::PacketBuf;
use fabric_dataplane::packet::MacAddr;
use fabric_dataplane::packet::ethernet::set_destination;
use fabric_dataplane::packet::udp4::Udp4;
use fabric_dataplane::time::Nanos;
use ipnet::Ipv4Net;

use crate::PORT;
use crate::host::{Answer, Answers, AskHost, Known, Question};
use crate::packet::Interest;
use crate::pending::Pending;
use crate::reply::Scratch;
use crate::request::{Lookup, Part, Subject};
use crate::segment::{CHUNK_LEN, segment_len};
use crate::table::Table;

/// Chunks that a worker requests before a reader gets to them.
const READ_AHEAD: usize = 2;

/// The node on its network.
#[derive(Clone, Debug)]
pub struct Node {
    /// The VLAN of its address, or 0 for the untagged network.
    pub vlan: u16,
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
        /// Interests that got a Nack.
        not_found,
        /// Interests forwarded to a peer on the same network.
        passed_on,
        /// Times that a worker asked the host for a packet or a chunk.
        asked_host,
        /// Interests that waited for the host.
        waited,
        /// Interests that were dropped because the host is busy, or the memory for packets is used up.
        host_busy,
        /// Interests of addresses that are not in `clients`.
        refused,
        /// Damaged packets, fragments, and packets that are no Interests.
        malformed,
    }
}

/// Answers Interests on one worker.
pub struct Interests {
    node: Arc<Node>,
    clients: Allowlist,
    /// The node's network.
    network: Allowlist,
    table: Table,
    pending: Pending,
    answers: Answers,
    scratch: Scratch,
    counters: InterestCounters,
    published: Arc<Published>,
}

impl Interests {
    /// The function of one worker. Its counters appear in `published`.
    pub fn new(node: Arc<Node>, ask_host: AskHost, answers: Answers, published: Arc<Published>) -> Self {
        Self {
            clients: Allowlist::new(&node.clients),
            network: Allowlist::new(&[node.address]),
            node,
            table: Table::new(answers.clone()),
            pending: Pending::new(ask_host),
            answers,
            scratch: Scratch::default(),
            counters: InterestCounters::default(),
            published,
        }
    }

    /// Turns an Interest into its reply, passes it on, or lets it wait. `awaited` is the answer for which it has waited.
    #[inline]
    fn decide<P: PacketBuf>(
        &mut self,
        packet: &mut P,
        awaited: Option<&Answer>,
        context: &mut dyn Context<P>,
    ) -> Verdict {
        let Some(udp) = self.claim(packet.bytes()) else { return Verdict::Pass };
        let (frame, now) = (packet.bytes(), context.now());
        if !self.clients.allows(udp.src) {
            self.counters.refused += 1;
            return Verdict::Drop;
        }
        let datagram = &frame[udp.payload..udp.end];
        let Some(interest) = udp.header_checksum_ok(frame).then(|| Interest::read(datagram)).flatten() else {
            self.counters.malformed += 1;
            return Verdict::Drop;
        };
        let Some(request) = Lookup::read(&interest) else {
            self.counters.not_found += 1;
            return self.scratch.nack(&interest).replace(packet, &udp);
        };
        let subject = request.subject;
        let awaited = awaited.filter(|answer| answer.subject() == subject);
        let Some(answer) = awaited.or_else(|| self.table.lookup(subject, now)) else {
            return self.wait(packet, &udp, subject, self.is_own_address(&udp), now);
        };
        match &answer.known {
            Known::Neighbour(mac) => {
                // An Interest that came from a neighbour ends here, so that it does not travel in circles.
                let port = context.port_of(udp.vlan, *mac).filter(|port| *port != packet.ingress());
                if port.is_none() || !self.is_own_address(&udp) {
                    return self.wait(packet, &udp, subject, false, now);
                }
                self.counters.passed_on += 1;
                set_destination(packet.bytes_mut(), *mac);
                return Verdict::Deliver;
            }
            Known::Chunk(chunk) if is_second_of_chunk(&request) && !answer.lifetime.is_zero() => {
                for index in (chunk.index + 1..chunk.file_length.div_ceil(CHUNK_LEN)).take(READ_AHEAD) {
                    let subject = Subject { part: Part::Chunk(index), ..subject };
                    let question = Question { subject, client: udp.src.into(), may_pass_on: false };
                    let is_missing = self.table.lookup(subject, now).is_none();
                    let has_asked = is_missing && self.pending.ask(self.table.key(subject), &question, now);
                    self.counters.asked_host += u64::from(has_asked);
                }
            }
            _ => {}
        }
        let reply = self.scratch.reply(&interest, &request, answer);
        *if reply.is_nack() { &mut self.counters.not_found } else { &mut self.counters.answered } += 1;
        reply.replace(packet, &udp)
    }

    /// Returns the headers of a datagram to NDN's port and this node's MAC address, on the node's VLAN. It comes from a client, or a
    /// neighbour has passed it on. Then it still has the neighbour's IP address.
    #[inline]
    fn claim(&self, frame: &[u8]) -> Option<Udp4> {
        let udp = Udp4::parse(frame)?;
        let is_for_this_node = udp.dst_port == PORT
            && udp.vlan == self.node.vlan
            && frame.starts_with(&self.node.mac.0)
            && self.network.allows(udp.dst);
        is_for_this_node.then_some(udp)
    }

    #[inline]
    fn is_own_address(&self, udp: &Udp4) -> bool {
        udp.dst == u32::from(self.node.address.addr())
    }

    /// Keeps a copy of an Interest until the host has answered for its subject.
    fn wait<P: PacketBuf>(
        &mut self,
        packet: &P,
        udp: &Udp4,
        subject: Subject<'_>,
        may_pass_on: bool,
        now: Nanos,
    ) -> Verdict {
        // A reply from the table needs no such check: it has a name, which the client compares with the one that it asked for.
        if !udp.udp_checksum_ok(packet.bytes()) {
            self.counters.malformed += 1;
            return Verdict::Drop;
        }
        let (key, question) =
            (self.table.key(subject), Question { subject, client: udp.src.into(), may_pass_on });
        self.counters.asked_host += u64::from(self.pending.ask(key, &question, now));
        let waits = self.pending.wait(key, packet.ingress(), packet.bytes());
        *if waits { &mut self.counters.waited } else { &mut self.counters.host_busy } += 1;
        Verdict::Drop
    }

    /// Replies to the Interests that have waited for an answer of the host.
    fn release<P: PacketBuf>(&mut self, answer: &Answer, context: &mut dyn Context<P>) {
        let Some(frames) = self.pending.close(self.table.key(answer.subject())) else { return };
        for (port, frame) in frames.iter() {
            let Some(mut packet) = context.allocate().and_then(|packet| packet.filled(frame)) else {
                self.counters.host_busy += 1;
                continue;
            };
            packet.set_ingress(port);
            match self.decide(&mut packet, Some(answer), context) {
                Verdict::Reply => context.emit_reply(packet),
                Verdict::Deliver | Verdict::Forward(_) => context.emit(packet),
                Verdict::Pass | Verdict::Drop => {}
            }
        }
        self.pending.recycle(frames);
    }
}

/// Whether a request shows that a reader goes through a chunk. The first segment does not: it also serves to discover a version.
#[inline]
fn is_second_of_chunk(request: &Lookup<'_>) -> bool {
    segment_len(request.subject.name).is_some_and(|len| request.segment & (CHUNK_LEN / len - 1) == 1)
}

impl<P: PacketBuf> NetworkFunction<P> for Interests {
    fn process(&mut self, burst: &mut Burst<P>, context: &mut dyn Context<P>) {
        for index in burst.maybe_udp() {
            // Other datagrams are spared the call of `decide`, which is too long to be inlined.
            let Some(packet) =
                burst.undecided(index).filter(|packet| packet.bytes().starts_with(&self.node.mac.0))
            else {
                continue;
            };
            let verdict = self.decide(packet, None, context);
            burst.decide(index, verdict);
        }
    }

    fn tick(&mut self, context: &mut dyn Context<P>) {
        let now = context.now();
        self.table.evict(now);
        while let Some(answer) = self.answers.next() {
            self.release(&answer, context);
            self.table.insert(answer, now);
        }
        self.counters.host_busy += self.pending.expire(now);
    }

    fn publish(&mut self) {
        self.published.publish(&self.counters);
    }
}
