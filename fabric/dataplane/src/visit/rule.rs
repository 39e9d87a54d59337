//! The rules that send packets to a function. A field that cannot be read counts as matching, so no disguise gets a packet past a firewall.

use std::fmt;
use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};

use crate::packet::{Headers, Network, Transport, tcp, udp};

/// The protocol number of ICMP. In a rule it stands for ICMPv6 too.
pub const ICMP: u8 = 1;
const ICMPV6: u8 = 58;
/// The protocols of rules by name.
pub const PROTOCOLS: [(&str, u8); 3] = [("tcp", tcp::PROTOCOL), ("udp", udp::PROTOCOL), ("icmp", ICMP)];
/// Extension headers that may stand before TCP or UDP: hop-by-hop, routing, fragment, authentication, destination, shim6.
const EXTENSIONS: [u8; 6] = [0, 43, 44, 51, 60, 140];
/// The EtherType of VLAN tags from before 802.1ad.
const OLD_TAG: u16 = 0x9100;
/// The header of IP in an 802.2 frame (RFC 1042), without its last byte, which 802.1H changes.
const SNAP: [u8; 5] = [0xaa, 0xaa, 3, 0, 0];

/// Conditions for an IP packet. Sender and receiver count alike, so a rule matches both directions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// The protocol number.
    pub protocol: Option<u8>,
    /// The TCP or UDP port of the sender or the receiver.
    pub port: Option<u16>,
    /// The network of the sender or the receiver.
    pub network: Option<IpNet>,
}

impl Rule {
    /// Returns the IPv4 addresses that the rule matches; `None` if it is for IPv6 only.
    pub fn ipv4_network(&self) -> Option<Ipv4Net> {
        match self.network {
            None => Some(Ipv4Net::default()),
            Some(IpNet::V4(network)) => Some(network),
            Some(IpNet::V6(_)) => None,
        }
    }

    fn matches(&self, flow: &Flow) -> bool {
        self.port.zip(flow.ports).is_none_or(|(port, [from, to])| port == from || port == to)
            && self.protocol.zip(flow.protocol).is_none_or(|(wanted, protocol)| wanted == protocol)
            && (self.network.as_ref().zip(flow.addresses))
                .is_none_or(|(network, [from, to])| network.contains(&from) || network.contains(&to))
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let protocol = PROTOCOLS.iter().find(|(_, number)| Some(*number) == self.protocol);
        f.write_str(protocol.map_or("ip", |(name, _)| name))?;
        self.port.iter().try_for_each(|port| write!(f, " port {port}"))?;
        self.network.iter().try_for_each(|network| write!(f, " network {network}"))
    }
}

/// The rules of all functions, each with the bit of its function.
pub struct Rules {
    all: Vec<(Rule, u16)>,
    /// The rules that can match IPv4, as masks: one for protocol and port, one for the network.
    plain: Vec<(Masked, Masked, u16)>,
}

impl Rules {
    /// Prepares rules for matching.
    pub fn new(all: Vec<(Rule, u16)>) -> Self {
        let plain = all.iter().filter_map(|(rule, bit)| {
            let network = rule.ipv4_network()?;
            let mask = service(rule.protocol.map_or(0, |_| u8::MAX), rule.port.map_or(0, |_| u16::MAX));
            let value = service(rule.protocol.unwrap_or(0), rule.port.unwrap_or(0));
            let network = Masked { mask: network.netmask().into(), value: network.network().into() };
            Some((Masked { mask, value }, network, *bit))
        });
        Self { plain: plain.collect(), all }
    }

    /// Returns the union of the bits of the rules that match `frame`.
    #[inline(always)]
    pub fn matching(&self, frame: &[u8]) -> u16 {
        self.matching_plain(frame).unwrap_or_else(|| self.matching_any(frame))
    }

    /// Matches TCP and UDP over IPv4 without tag, options or fragmentation. `None` for other frames.
    #[inline(always)]
    fn matching_plain(&self, frame: &[u8]) -> Option<u16> {
        let head = frame.first_chunk::<38>()?;
        let word = |at: usize| u16::from_be_bytes([head[at], head[at + 1]]);
        let address = |at: usize| u32::from_be_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
        let (is_plain, protocol) =
            (word(12) == 0x0800 && head[14] == 0x45 && word(20) & 0x3fff == 0, head[23]);
        if !is_plain || !matches!(protocol, tcp::PROTOCOL | udp::PROTOCOL) {
            return None;
        }
        let mut bits = 0;
        for (wanted, network, bit) in &self.plain {
            if wanted.has_either(service(protocol, word(34)), service(protocol, word(36)))
                && network.has_either(address(26), address(30))
            {
                bits |= bit;
            }
        }
        Some(bits)
    }

    fn matching_any(&self, frame: &[u8]) -> u16 {
        let Some(flow) = Flow::of(frame) else { return 0 };
        self.all.iter().filter(|(rule, _)| rule.matches(&flow)).fold(0, |bits, (_, bit)| bits | bit)
    }
}

/// The numbers that have `value` in the bits of `mask`.
struct Masked {
    mask: u32,
    value: u32,
}

impl Masked {
    #[inline]
    fn has_either(&self, one: u32, other: u32) -> bool {
        one & self.mask == self.value || other & self.mask == self.value
    }
}

#[inline]
fn service(protocol: u8, port: u16) -> u32 {
    u32::from(protocol) << 16 | u32::from(port)
}

/// The fields that rules look at. `None` stands for a field that the packet hides.
#[derive(Default)]
struct Flow {
    protocol: Option<u8>,
    /// Zero, which no rule has, for protocols other than TCP and UDP.
    ports: Option<[u16; 2]>,
    addresses: Option<[IpAddr; 2]>,
}

impl Flow {
    /// Reads any frame. `None` if it is not IP.
    fn of(frame: &[u8]) -> Option<Self> {
        let Ok(headers) = Headers::parse(frame) else { return Some(Self::default()) };
        let (protocol, addresses) = match headers.network {
            Network::Ipv4(ip) => (ip.protocol, [ip.src.into(), ip.dst.into()]),
            Network::Ipv6(ip) => (ip.protocol, [ip.src.into(), ip.dst.into()]),
            Network::Arp(_) | Network::Other => {
                let is_tagged = headers.ethertype.is_tag() || headers.ethertype.0 == OLD_TAG;
                return (is_tagged || frame[headers.l3_offset..].starts_with(&SNAP)).then(Self::default);
            }
        };
        let (protocol, ports) = match (headers.transport, protocol) {
            (Transport::Udp(udp), _) => (Some(protocol), Some([udp.src_port, udp.dst_port])),
            (Transport::Tcp(tcp), _) => (Some(protocol), Some([tcp.src_port, tcp.dst_port])),
            // A receiver takes the protocol from the first fragment only (RFC 8200, section 4.5).
            (Transport::Fragment, _) if matches!(headers.network, Network::Ipv6(_)) => (None, None),
            (_, tcp::PROTOCOL | udp::PROTOCOL) => (Some(protocol), None),
            _ if EXTENSIONS.contains(&protocol) => (None, None),
            (_, ICMPV6) => (Some(ICMP), Some([0; 2])),
            _ => (Some(protocol), Some([0; 2])),
        };
        Some(Self { protocol, ports, addresses: Some(addresses) })
    }
}
