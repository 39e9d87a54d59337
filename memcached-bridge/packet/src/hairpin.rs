//! Requests whose server is behind the port that they came in by. All requests are, if the node is on one port of another switch.
//!
//! Such a request leaves by its ingress port again (a hairpin). It gets the node's source MAC, because the other switch would otherwise
//! learn the client at the node's port. The server's reply does not pass the node, so a write counts as one without a reply.

use fabric_dataplane::function::Context;
use fabric_dataplane::io::{PacketBuf, PortId};
use fabric_dataplane::packet::ethernet;
use memcached_bridge::hashing::MemberIndex;
use memcached_bridge::protocol::{Replies, Request};

use super::MemcachedSwitch;

impl<P: PacketBuf> MemcachedSwitch<P> {
    /// Addresses a packet of a client to `server`. Returns `true` if it is a hairpin.
    #[inline]
    pub(super) fn readdress(
        &mut self,
        packet: &mut P,
        server: MemberIndex,
        context: &dyn Context<P>,
    ) -> bool {
        let node = self.pool().node.mac;
        // A frame for another station was flooded to this port. Two nodes would send it back and forth without end.
        let is_for_node = packet.bytes().starts_with(&node.0);
        let is_hairpin =
            is_for_node && self.port_of(server, context).is_none_or(|port| port == packet.ingress());
        ethernet::set_destination(packet.bytes_mut(), self.servers.mac(server));
        if is_hairpin {
            ethernet::set_source(packet.bytes_mut(), node);
            packet.set_ingress(PortId::NONE);
            self.counters.hairpinned += 1;
        }
        is_hairpin
    }

    /// Returns which replies to a write the node will see. The write's packets are in `self.packets`.
    pub(super) fn visible_replies(
        &self,
        request: &Request<'_>,
        server: MemberIndex,
        context: &dyn Context<P>,
    ) -> Replies {
        let ingress = self.packets.first().map(P::ingress);
        if self.port_of(server, context) == ingress { Replies::Never } else { request.replies() }
    }

    /// Returns `None` if the switch has not seen the server. Frames for it are then flooded.
    #[inline]
    pub(super) fn port_of(&self, server: MemberIndex, context: &dyn Context<P>) -> Option<PortId> {
        context.port_of(self.state.address().vlan, self.servers.mac(server))
    }
}
