//! Interception: which packets go to the node's own kernel in place of their server.
//!
//! No address is translated, and the clients' connections are not tracked. A packet is diverted if it belongs to one of two flows:
//!
//! ```text
//!  client ── any port ──► SERVER:PORT     the client's connection, which the node accepts
//!  client ◄── RELAY_PORTS ── SERVER:PORT  replies to a connection that the node has opened from the client's address
//! ```
//!
//! An ICMP "fragmentation needed" follows the flow that it is about. [`Divert`] applies the [`Rules`] on the packet path, and
//! [`nftables`] writes them for the kernel.
//!
//! # Relayed connections
//!
//! A connection that a node opens from a client's address may cross further nodes. A router may also send it back through the node
//! itself. Its packets have the [`RELAY_TTL`], and switches and bridges let them pass. But only the node that has opened the connection
//! may divert the replies, and nothing in a reply tells which node that is. So a switch or bridge remembers the source address and port:
//!
//! | event | the connection is | replies |
//! |---|---|---|
//! | the node claims the source before it connects | its own | are diverted |
//! | a relayed packet passes whose source is not claimed | foreign | pass |
//!
//! Replies to an unknown source are diverted. So a node that is alone on a path needs an entry only if its packets come back.
//! A router needs none: it intercepts a relayed connection like any other, and diverts the replies for which it has a socket.
//!
//! # Failing open
//!
//! Rules and workers report the SYNs that they divert. [`Health`] compares them with the accepted connections, and has a client
//! [bypass](Bypass) the node if its connections do not complete. Now and then, one SYN of such a client is diverted as a *trial*.
//! If the client repeats that SYN, it passes. So a failed trial costs a second, and does not touch the client's other connections.

mod divert;
mod health;
pub mod nftables;
mod relays;
mod trials;

use std::collections::BTreeMap;
use std::net::SocketAddrV4;
use std::ops::Range;

use ipnet::Ipv4Net;

pub use divert::{Divert, DivertCounters, Inbox};
pub use health::{Bypass, Cause, Health, Path, Sighting};
pub use relays::Relays;

/// The ports from which the node connects in a client's name. They lie below the ephemeral ports of Linux, Windows and macOS.
///
/// So the server never takes the client's connection for the node's. It resets that connection when the interception ends. And
/// when the interception begins, replies still reach a client that waits for them.
pub const RELAY_PORTS: Range<u16> = 1024..32_768;

/// The TTL of the packets that a node sends in a client's name. A switch or bridge diverts a packet to a server only if it has more.
/// Clients begin with 64 or more.
pub const RELAY_TTL: u8 = 47;

/// Relayed connections that a switch, or all bridges of a machine, remember at most.
const MAX_RELAYS: usize = 1 << 18;
/// Seconds for which a claim waits for the first packet. The node gives up connecting earlier.
const CLAIM_S: u32 = 10;
/// Seconds for which a foreign connection is remembered after its last packet. Nodes probe a silent connection twice as often.
const FOREIGN_S: u32 = 60;
/// The same for an own connection, which would turn foreign without its entry. TCP waits up to 120 seconds between retransmissions.
const OWN_S: u32 = 150;

/// Seconds between two trials of a path. The first comes at once, because the bypass has reset connections that the client opens again.
const RETRY_S: u32 = 20;
/// Maximum number of paths that a worker or a table of nftables reports at once, and that bypass a node.
pub const MAX_PATHS: usize = 8192;

/// The intercepted servers, each with the networks of its clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules(pub BTreeMap<SocketAddrV4, Vec<Ipv4Net>>);

impl Rules {
    /// Returns whether the rules name the client for the server.
    pub fn contains(&self, path: Path) -> bool {
        self.0
            .get(&path.server)
            .is_some_and(|clients| clients.iter().any(|network| network.contains(&path.client)))
    }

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
