//! Interception: which packets go to the node's own kernel in place of their server.
//!
//! There is no table of connections, and no address is translated. A packet is diverted if it belongs to one of two flows:
//!
//! ```text
//!  client ── any port ──► SERVER:PORT     the client's connection, which the node accepts
//!  client ◄── RELAY_PORTS ── SERVER:PORT  replies to a connection that the node has opened from the client's address
//! ```
//!
//! An ICMP "fragmentation needed" follows the flow that it is about. [`Divert`] applies the [`Rules`] on the packet path, and
//! [`nftables`] writes them for the kernel.

mod divert;
pub mod nftables;

use std::collections::BTreeMap;
use std::net::SocketAddrV4;
use std::ops::Range;

use ipnet::Ipv4Net;

pub use divert::{Divert, DivertCounters, Inbox};

/// The ports from which the node connects in a client's name. They lie below the ephemeral ports of Linux, Windows and macOS.
///
/// So the server never takes the client's connection for the node's. It resets that connection when the interception ends. And
/// when the interception begins, replies still reach a client that waits for them.
pub const RELAY_PORTS: Range<u16> = 1024..32_768;

/// The TTL of the packets that the node sends in a client's name. A switch diverts no packet to a server that has less.
///
/// A router may send these packets back through the same switch, and the node must not accept its own connection. Clients begin with
/// 64 or more. A second switch in front of the router still sees this value, and intercepts the connection like any other.
pub const RELAY_TTL: u8 = 48;

/// The intercepted servers, each with the networks of its clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules(pub BTreeMap<SocketAddrV4, Vec<Ipv4Net>>);

impl Rules {
    /// Returns the rules for the clients in `network`. A switch intercepts only those: other clients have a node of their own.
    pub fn within(&self, network: Ipv4Net) -> Self {
        let rules = self.0.iter().map(|(server, clients)| (*server, intersect(clients, network)));
        Self(rules.filter(|(_, clients)| !clients.is_empty()).collect())
    }
}

/// Returns the parts of `networks` that lie in `other`.
pub fn intersect(networks: &[Ipv4Net], other: Ipv4Net) -> Vec<Ipv4Net> {
    let common = |network: &Ipv4Net| match (network.contains(&other), other.contains(network)) {
        (true, _) => Some(other.trunc()),
        (_, true) => Some(network.trunc()),
        _ => None,
    };
    networks.iter().filter_map(common).collect()
}
