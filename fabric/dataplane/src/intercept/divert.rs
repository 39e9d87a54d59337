//! Interception on the packet path: a diverted packet gets the node's MAC address, and nothing else changes.

use std::collections::{BTreeSet, HashMap};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use crossbeam_queue::ArrayQueue;
use foldhash::fast::FixedState;
use ipnet::Ipv4Net;

use super::relays::Owner;
use super::trials::Trials;
use super::{Bypass, MAX_PATHS, Path, RELAY_PORTS, RELAY_TTL, Relays, Rules, Sighting};
use crate::allowlist::Allowlist;
use crate::classify::{ICMP, PLAIN_IPV4};
use crate::counters::Published;
use crate::function::{Burst, Context, NetworkFunction, Verdict};
use crate::io::PacketBuf;
use crate::packet::{EtherType, MacAddr, ethernet, ipv4, tcp};

/// The offsets of the TTL and the protocol in an IPv4 header.
const TTL: usize = 8;
const PROTOCOL: usize = 9;
/// The offset of the flags in a TCP header.
const FLAGS: usize = 13;
/// Type and code of "fragmentation needed" (RFC 1191).
const TOO_BIG: [u8; 2] = [3, 4];
/// Bytes of an ICMP message in front of the packet that it quotes.
const ICMP_HEADER_LEN: usize = 8;

crate::counters! {
    /// Counters of interception on one worker.
    pub struct DivertCounters {
        /// Intercepted packets that were diverted to the host.
        packets,
    }
}

/// The rules as a worker uses them.
struct Table {
    /// The clients of each server, by its [`key`].
    servers: HashMap<u64, Allowlist, FixedState>,
    /// The ports of the servers.
    ports: Vec<u16>,
    bypass: Bypass,
}

impl Table {
    fn new(rules: &Rules, bypass: Bypass) -> Self {
        let ports: BTreeSet<u16> = rules.0.keys().map(SocketAddrV4::port).collect();
        let servers = rules.0.iter().map(|(server, clients)| (key(*server), Allowlist::new(clients)));
        Self { servers: servers.collect(), ports: Vec::from_iter(ports), bypass }
    }
}

fn key(server: SocketAddrV4) -> u64 {
    u64::from(server.ip().to_bits()) << 16 | u64::from(server.port())
}

/// Carries new rules to one worker, and its sightings back, without a lock.
#[derive(Clone)]
pub struct Inbox {
    tables: Arc<ArrayQueue<Table>>,
    sightings: Arc<ArrayQueue<(Path, Sighting)>>,
}

impl Default for Inbox {
    fn default() -> Self {
        Self { tables: Arc::new(ArrayQueue::new(1)), sightings: Arc::new(ArrayQueue::new(MAX_PATHS)) }
    }
}

impl Inbox {
    /// Sends rules, which the worker applies from its next tick on. They replace those that it has not taken yet.
    pub fn send(&self, rules: &Rules, bypass: &Bypass) {
        self.tables.force_push(Table::new(rules, bypass.clone()));
    }

    /// Takes the sightings that the worker has reported.
    pub fn sightings(&self) -> impl Iterator<Item = (Path, Sighting)> {
        std::iter::from_fn(|| self.sightings.pop())
    }
}

/// The function of one worker.
pub struct Divert {
    mac: MacAddr,
    address: Ipv4Addr,
    vlan: Option<u16>,
    table: Table,
    trials: Trials,
    inbox: Inbox,
    relays: Arc<Relays>,
    counters: DivertCounters,
    published: Arc<Published>,
}

impl Divert {
    /// Returns a function without rules, for a node whose host has `mac` and `address` on `vlan`.
    pub fn new(
        mac: MacAddr,
        address: Ipv4Net,
        vlan: Option<u16>,
        inbox: Inbox,
        relays: Arc<Relays>,
        published: Arc<Published>,
    ) -> Self {
        let (table, counters) = (Table::new(&Rules::default(), Bypass::default()), DivertCounters::default());
        Self {
            mac,
            address: address.addr(),
            vlan,
            table,
            trials: Trials::new(),
            inbox,
            relays,
            counters,
            published,
        }
    }

    /// Applies the rules that have come since the last call.
    pub fn adopt(&mut self) {
        if let Some(table) = self.inbox.tables.pop() {
            self.table = table;
        }
    }

    /// Returns whether `frame` goes to the host. Frames of other VLANs, and those of the host itself, never do.
    /// A relayed packet is noted in the [`Relays`].
    #[inline]
    pub fn diverts(&mut self, frame: &[u8]) -> bool {
        ethernet::Ethernet::parse(frame).is_ok_and(|header| {
            header.ethertype == EtherType::IPV4
                && ethernet::is_on_vlan(frame, self.vlan)
                && header.l3_offset <= ethernet::HEADER_LEN + ethernet::TAG_LEN
                && header.src != self.mac
                && self.diverts_packet(&frame[header.l3_offset..])
        })
    }

    /// Not inlined, which keeps the loop over a burst short.
    #[inline(never)]
    fn diverts_packet(&mut self, packet: &[u8]) -> bool {
        let Some((from, to)) = flow(packet) else { return false };
        if self.is_client(from, to) {
            return self.diverts_request(packet, from, to);
        }
        if !is_relay(to) || !self.is_client(to, from) {
            return false;
        }
        match self.relays.owner(to) {
            Some(owner) => owner == Owner::This,
            None => self.table.bypass.cause(Path { client: *to.ip(), server: from }).is_none(),
        }
    }

    fn diverts_request(&mut self, packet: &[u8], client: SocketAddrV4, server: SocketAddrV4) -> bool {
        let path = Path { client: *client.ip(), server };
        let bypass = self.table.bypass.cause(path);
        if packet[PROTOCOL] == ICMP {
            // The replies of a relayed connection come from the real server, so that has to hear of their size.
            return bypass.is_none() && (!is_relay(client) || self.relays.owner(client).is_none());
        }
        if packet[TTL] <= RELAY_TTL {
            if is_relay(client) {
                self.relays.note(client);
            }
            return false;
        }
        let flags = split(packet).and_then(|(_, segment)| segment.get(FLAGS).copied());
        let is_diverted = self.trials.diverts(path, client.port(), flags.unwrap_or(0), bypass);
        if is_diverted {
            self.relays.note_diverted(path.client);
        }
        is_diverted
    }

    fn is_client(&self, client: SocketAddrV4, server: SocketAddrV4) -> bool {
        self.table.servers.get(&key(server)).is_some_and(|clients| clients.allows(client.ip().to_bits()))
            && *client.ip() != self.address
    }
}

fn is_relay(client: SocketAddrV4) -> bool {
    RELAY_PORTS.contains(&client.port())
}

/// Returns sender and receiver of a TCP segment. "Fragmentation needed" counts as a reply to the segment that it quotes.
#[inline]
fn flow(packet: &[u8]) -> Option<(SocketAddrV4, SocketAddrV4)> {
    match split(packet)? {
        (tcp::PROTOCOL, ..) => ends(packet),
        (ICMP, message) if message.starts_with(&TOO_BIG) => {
            ends(message.get(ICMP_HEADER_LEN..)?).map(|(from, to)| (to, from))
        }
        _ => None,
    }
}

/// Returns sender and receiver of a TCP segment, of which only the beginning needs to be there.
#[inline]
fn ends(packet: &[u8]) -> Option<(SocketAddrV4, SocketAddrV4)> {
    let (tcp::PROTOCOL, &[a, b, c, d, ..]) = split(packet)? else { return None };
    let end = |at: usize, port| {
        Some(SocketAddrV4::new((*packet.get(at..)?.first_chunk::<4>()?).into(), u16::from_be_bytes(port)))
    };
    end(12, [a, b]).zip(end(16, [c, d]))
}

/// Returns protocol and payload of an IPv4 packet. `None` for a later fragment, which has no ports.
#[inline]
fn split(packet: &[u8]) -> Option<(u8, &[u8])> {
    let header = packet.first_chunk::<{ ipv4::HEADER_LEN }>()?;
    let is_first = u16::from_be_bytes([header[6], header[7]]) & 0x1fff == 0;
    let payload = packet.get(usize::from(header[0] & 0xf) * 4..)?;
    ((PLAIN_IPV4..=0x4f).contains(&header[0]) && is_first).then_some((header[PROTOCOL], payload))
}

impl<P: PacketBuf> NetworkFunction<P> for Divert {
    fn process(&mut self, burst: &mut Burst<P>, _: &mut dyn Context<P>) {
        if self.table.servers.is_empty() {
            return;
        }
        for slot in burst.watched() {
            let Some(packet) = burst.undecided(slot).filter(|packet| self.diverts(packet.bytes())) else {
                continue;
            };
            packet.bytes_mut()[..6].copy_from_slice(&self.mac.0);
            self.counters.packets += 1;
            burst.decide(slot, Verdict::Deliver);
        }
    }

    fn tcp_ports(&self) -> &[u16] {
        &self.table.ports
    }

    fn tick(&mut self, context: &mut dyn Context<P>) {
        self.relays.set_time(context.now());
        self.trials.tick(context.now(), |sighting| _ = self.inbox.sightings.push(sighting));
        self.adopt();
    }

    fn publish(&mut self) {
        self.published.publish(&self.counters);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use proptest::prelude::*;

    use super::*;

    const NODE: MacAddr = MacAddr([2, 0, 0, 0, 0, 0xfe]);
    const SERVER: &str = "10.0.9.1:80";

    fn function() -> Divert {
        let (inbox, address) = (Inbox::default(), "10.0.1.254/24".parse().unwrap());
        let rules = Rules([(SERVER.parse().unwrap(), vec!["10.0.0.0/8".parse().unwrap()])].into());
        inbox.send(&Rules::default(), &Bypass::default());
        inbox.send(&rules.within(address), &Bypass::default());
        let mut function =
            Divert::new(NODE, address, None, inbox, Arc::default(), Published::new::<DivertCounters>());
        function.adopt();
        function
    }

    fn packet(protocol: u8, from: &str, to: &str) -> Vec<u8> {
        let [from, to] = [from, to].map(|end| end.parse::<SocketAddrV4>().unwrap());
        let header = [0x45, 0, 0, 28, 0, 0, 0x40, 0, 64, protocol, 0, 0];
        let ports = [from.port().to_be_bytes(), to.port().to_be_bytes(), [0; 2], [0; 2]].concat();
        [&header[..], &from.ip().octets(), &to.ip().octets(), &ports].concat()
    }

    fn frame(packet: &[u8]) -> Vec<u8> {
        [&[2, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 2, 8, 0], packet].concat()
    }

    fn icmp(kind: [u8; 2], quoted: &[u8]) -> Vec<u8> {
        let mut message = packet(ICMP, "10.0.5.5:0", "10.0.1.1:0");
        message[20..22].copy_from_slice(&kind);
        frame(&[&message, quoted].concat())
    }

    #[test]
    fn only_the_two_flows_are_diverted() {
        let mut function = function();
        for (from, to, expected) in [
            ("10.0.1.1:40000", SERVER, true),
            (SERVER, "10.0.1.1:1024", true),
            (SERVER, "10.0.1.1:32768", false),
            ("10.0.1.1:40000", "10.0.9.1:443", false),
            ("10.0.1.1:40000", "10.0.9.1:1104", false),
            ("10.0.1.1:40000", "10.0.9.2:80", false),
            ("10.0.2.1:40000", SERVER, false),
            (SERVER, "10.0.2.1:1024", false),
            ("10.0.1.254:40000", SERVER, false),
        ] {
            assert_eq!(function.diverts(&frame(&packet(6, from, to))), expected, "{from} to {to}");
            assert_eq!(
                function.diverts(&icmp(TOO_BIG, &packet(6, to, from))),
                expected,
                "about {to} to {from}"
            );
            assert!(!function.diverts(&icmp([3, 3], &packet(6, to, from))));
            assert!(!function.diverts(&frame(&packet(17, from, to))));
        }
    }

    #[test]
    fn own_frames_tags_and_later_fragments_pass() {
        let request = frame(&packet(6, "10.0.1.1:40000", SERVER));
        for (at, bytes) in [(6, &NODE.0[..]), (12, &[0x81, 0]), (20, &[0, 1]), (14, &[0x65]), (14, &[0x44])] {
            let mut changed = request.clone();
            changed[at..at + bytes.len()].copy_from_slice(bytes);
            assert!(!function().diverts(&changed), "{at}");
        }
        let mut with_options = request;
        with_options[14] = 0x46;
        with_options.splice(34..34, [1; 4]);
        assert!(function().diverts(&with_options));
    }

    #[test]
    fn a_node_on_a_vlan_diverts_only_frames_of_that_vlan() {
        let mut function = Divert { vlan: Some(7), ..function() };
        let tags: [&[u8]; 5] = [
            &[0x81, 0, 0x60, 7],
            &[],
            &[0x81, 0, 0, 8],
            &[0x88, 0xa8, 0, 7],
            &[0x81, 0, 0, 7, 0x81, 0, 0, 7],
        ];
        let request = frame(&packet(6, "10.0.1.1:40000", SERVER));
        let diverted = tags.map(|tag| function.diverts(&[&request[..12], tag, &request[12..]].concat()));
        assert_eq!(diverted, [true, false, false, false, false]);
    }

    #[test]
    fn a_tag_with_only_a_priority_counts_as_no_tag() {
        let request = frame(&packet(6, "10.0.1.1:40000", SERVER));
        let tagged = [&request[..12], &[0x81, 0, 0x60, 0], &request[12..]].concat();
        assert!(function().diverts(&tagged));
        assert!(!Divert { vlan: Some(7), ..function() }.diverts(&tagged));
    }

    #[test]
    fn only_the_node_that_relays_a_connection_gets_its_replies() {
        let function = RefCell::new(function());
        let diverts = |from, to, ttl| {
            let mut packet = packet(6, from, to);
            packet[TTL] = ttl;
            function.borrow_mut().diverts(&frame(&packet))
        };
        let diverts_error = |from, to| function.borrow_mut().diverts(&icmp(TOO_BIG, &packet(6, from, to)));
        let (own, foreign) = ("10.0.1.1:1024", "10.0.1.1:1025");
        function.borrow().relays.claim(own.parse().unwrap());
        for (source, is_own) in [(own, true), (foreign, false)] {
            assert!(diverts(source, SERVER, RELAY_TTL + 1), "a client may have such a port");
            assert!(!diverts(source, SERVER, RELAY_TTL) && !diverts(source, SERVER, RELAY_TTL - 1));
            assert_eq!((diverts(SERVER, source, 1), diverts_error(source, SERVER)), (is_own, is_own));
            assert!(!diverts_error(SERVER, source));
        }
        function.borrow().relays.claim(foreign.parse().unwrap());
        assert!(diverts(SERVER, foreign, 64));
    }

    proptest! {
        #[test]
        fn a_damaged_frame_is_diverted_only_if_it_names_the_server(
            is_icmp: bool,
            edits in prop::collection::vec((0..70_usize, any::<u8>()), 0..4),
            len in 0..90_usize,
        ) {
            let mut bytes = match is_icmp {
                true => icmp(TOO_BIG, &packet(6, SERVER, "10.0.1.1:40000")),
                false => frame(&packet(6, "10.0.1.1:40000", SERVER)),
            };
            for (at, value) in edits {
                bytes.get_mut(at).into_iter().for_each(|byte| *byte = value);
            }
            bytes.truncate(len);
            // A new function for each case would allocate megabytes.
            thread_local!(static FUNCTION: RefCell<Divert> = RefCell::new(function()));
            let is_diverted = FUNCTION.with_borrow_mut(|function| function.diverts(&bytes));
            prop_assert!(!is_diverted || bytes.windows(4).any(|four| four == [10, 0, 9, 1]));
        }
    }
}
