//! What a pool on the packet path is: its virtual address, its servers, its limits.

use std::net::Ipv4Addr;

use fabric_dataplane::io::PortId;
use fabric_dataplane::packet::ethernet::MacAddr;
use ipnet::Ipv4Net;
use memcached_bridge::hashing::Placement;
use memcached_bridge::hot::CacheLimits;
use memcached_bridge::members::Probing;

/// One memcached server of a pool. Several servers share the pool's virtual address; the MAC tells them apart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// The name the key distribution hashes (`host:port` or an alias, as twemproxy has it).
    pub name: String,
    /// Where requests for its keys are sent. It is all zeros while it is unknown.
    pub mac: MacAddr,
    /// `false` if `mac` is unknown, or is not the machine that has the server's keys over TCP. The server then gets no datagram.
    pub is_identified: bool,
    /// The switch port it is attached to, if the operator pinned it there.
    pub port: Option<PortId>,
    /// Its share of the keys, relative to the others'.
    pub weight: u32,
}

impl Server {
    /// Returns `mac`, unless it is unknown.
    pub fn known_mac(&self) -> Option<MacAddr> {
        (self.mac != MacAddr::default()).then_some(self.mac)
    }
}

/// The node's own address on the pool's network, from which it asks servers itself.
#[derive(Clone, Copy, Debug)]
pub struct NodeAddress {
    /// Source MAC of what the node sends; also the answer to ARP requests for the virtual address.
    pub mac: MacAddr,
    /// Source address of what the node sends.
    pub ip: Ipv4Addr,
    /// Whether the host kernel owns [`ip`](NodeAddress::ip) and answers ARP for it on the pool's VLAN.
    pub kernel_answers_arp: bool,
}

/// A pool on the packet path. Every field is valid: the node's config has checked it.
#[derive(Clone, Debug)]
pub struct Pool {
    /// Its name in counters and on the admin page.
    pub name: String,
    /// The address clients send to; every server has it on its loopback interface.
    pub vip: Ipv4Addr,
    /// The UDP port of the servers.
    pub service_port: u16,
    /// The 802.1Q VLAN of the pool; `None` for untagged frames.
    pub vlan: Option<u16>,
    /// The servers at the start; at least one. [`PoolState::servers`](crate::PoolState::servers) has the current ones.
    pub servers: Vec<Server>,
    /// How a key finds its server.
    pub placement: Placement,
    /// Who may use the pool. Others get no reply.
    pub clients: Vec<Ipv4Net>,
    /// Whether the node serves the pool over TCP, too, and notes there what its own connections to servers write.
    pub tracks_tcp: bool,
    /// The hot-key cache; `None` switches it off, and with it all tracking of writes.
    pub cache: Option<CacheLimits>,
    /// Whether other nodes may serve the pool, too. The module `neighbours` of `memcached-part` then keeps an
    /// [`Agreement`](memcached_bridge::coherence::Agreement) with them.
    pub shared: bool,
    /// How servers are watched.
    pub probing: Probing,
    /// The node on this pool's network.
    pub node: NodeAddress,
    /// The node's source port toward the servers on worker 0; worker `w` uses the `w`-th after it.
    pub upstream_port: u16,
}
