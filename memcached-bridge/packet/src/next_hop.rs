//! A worker's cache of the ports of a pool's servers, which saves a get two lookups in the table of stations.
//!
//! After a server has moved, gets go to its old port for up to one [`TICK`]. Writes do not use the cache, because their tracking depends on
//! the exact port.

use fabric_dataplane::function::{Context, Verdict};
use fabric_dataplane::io::{PacketBuf, PortId};
use fabric_dataplane::packet::{MacAddr, ethernet};
use fabric_dataplane::time::Nanos;
use fabric_dataplane::worker::TICK;
use memcached_bridge::hashing::MemberIndex;

use super::MemcachedSwitch;

/// Entries of the cache. The servers of a larger pool share entries, and replace each other.
pub(super) const NEXT_HOPS: usize = 256;

/// The port behind which a server was last found.
#[derive(Clone, Copy, Debug)]
pub(super) struct NextHop {
    mac: MacAddr,
    port: PortId,
    expires: Nanos,
}

impl NextHop {
    pub(super) const EXPIRED: Self = Self { mac: MacAddr([0; 6]), port: PortId::NONE, expires: Nanos(0) };
}

impl<P: PacketBuf> MemcachedSwitch<P> {
    /// Addresses a get to `server`.
    #[inline(always)]
    pub(super) fn readdress_get(
        &mut self,
        packet: &mut P,
        server: MemberIndex,
        now: Nanos,
        context: &dyn Context<P>,
    ) -> Verdict {
        let mac = self.servers.mac(server);
        let hop = self.next_hops[usize::from(server.0) % NEXT_HOPS];
        if hop.mac != mac || now >= hop.expires {
            self.find_next_hop(server, context);
        } else if hop.port != packet.ingress() {
            ethernet::set_destination(packet.bytes_mut(), mac);
            return Verdict::Forward(hop.port);
        }
        self.readdress(packet, server, context);
        Verdict::Deliver
    }

    #[cold]
    fn find_next_hop(&mut self, server: MemberIndex, context: &dyn Context<P>) {
        if let Some(port) = self.port_of(server, context) {
            let hop = NextHop { mac: self.servers.mac(server), port, expires: context.now() + TICK };
            self.next_hops[usize::from(server.0) % NEXT_HOPS] = hop;
        }
    }
}
