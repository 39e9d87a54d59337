//! Requests larger than a packet: IPv4 fragments, held until their datagram can be read whole.
//!
//! The fragments go on as they came, once the key in the first of them has named a server; a server puts them
//! together as it would have without the node.
//!
//! Other pools and the host's services may use the same address, and only the first fragment names a port. So a pool also holds their
//! fragments, and passes them on when the datagram is whole.

use std::time::Duration;

use fabric_dataplane::fragments::{FragmentError, FragmentLimits, Offer};
use fabric_dataplane::function::{Burst, Context};
use fabric_dataplane::io::PacketBuf;
use fabric_dataplane::packet::ipv4::Ipv4;
use fabric_dataplane::packet::udp::{self, Udp};
use fabric_dataplane::packet::{Headers, Network};
use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::PoolView;
use memcached_bridge::protocol::udp::Frame;

use super::MemcachedSwitch;
use super::request::client;

/// What one worker holds at most; the oldest datagram makes room for a new one.
pub(super) const FRAGMENT_LIMITS: FragmentLimits =
    FragmentLimits { datagrams: 128, packets: 2048, timeout: Duration::from_millis(500) };

/// A fragment of a whole datagram to the pool's address, but to another port.
pub(super) struct ForeignFragment<P> {
    pub(super) port: u16,
    pub(super) packet: P,
}

impl<P: PacketBuf> MemcachedSwitch<P> {
    /// Decides about a fragment to the virtual address.
    pub(super) fn fragment(
        &mut self,
        slot: usize,
        headers: &Headers,
        burst: &mut Burst<P>,
        view: &PoolView,
        context: &mut dyn Context<P>,
    ) {
        let Network::Ipv4(ipv4) = &headers.network else { return };
        let Some(packet) = burst.undecided(slot) else { return };
        // Fragments do not name their port; who poses as the node is told when the datagram is whole.
        if self.state.allows(u32::from(ipv4.src)) {
            let Some(packet) = burst.take(slot) else { return };
            return self.hold_fragment(packet, headers, view, context);
        }
        // The sender may be a client of another service of the node. A request is harmless without its first fragment.
        let is_for_node = packet.bytes().starts_with(&self.pool().node.mac.0);
        let port = destination_port(packet.bytes(), headers, ipv4);
        if !is_for_node || port == Some(self.state.address().service_port) {
            self.counters.drop_client_not_allowed += 1;
            Self::drop_slot(burst, slot);
        }
    }

    /// Takes a fragment of a request that another pool at the same address has held.
    pub(super) fn adopt_fragment(&mut self, packet: P, context: &mut dyn Context<P>) {
        let Ok(headers) = Headers::parse(packet.bytes()) else { return };
        let view = self.state.coherence().snapshot(context.now());
        self.hold_fragment(packet, &headers, &view, context);
    }

    fn hold_fragment(&mut self, packet: P, headers: &Headers, view: &PoolView, context: &mut dyn Context<P>) {
        let whole = match self.fragments.offer(packet, headers, context.now()) {
            Offer::Held => {
                self.counters.fragments_held += 1;
                false
            }
            Offer::Refused(reason, _) => {
                count(&mut self.counters, reason);
                false
            }
            Offer::Complete(mut whole) => {
                whole.copy_payload(&mut self.payload);
                self.packets.extend(whole.drain());
                true
            }
        };
        let counters = &mut self.counters;
        for (reason, _) in self.fragments.dropped() {
            count(counters, reason);
        }
        if whole {
            self.defragmented(headers, view, context);
        }
    }

    /// A datagram that came in fragments: its IP payload is in `self.payload`, its packets are in `self.packets`.
    fn defragmented(&mut self, headers: &Headers, view: &PoolView, context: &mut dyn Context<P>) {
        let Network::Ipv4(ipv4) = &headers.network else { return self.packets.clear() };
        let header = Udp::parse(&self.payload, 0..self.payload.len()).ok();
        let Some(udp) = header else {
            self.counters.drop_fragment_malformed += self.packets.len() as u64;
            return self.packets.clear();
        };
        if udp.dst_port != self.state.address().service_port {
            let fragments = self.packets.drain(..);
            return self
                .foreign
                .extend(fragments.map(|packet| ForeignFragment { port: udp.dst_port, packet }));
        }
        if !udp.checksum_ok(ipv4, &self.payload) {
            self.counters.drop_fragment_bad_checksum += self.packets.len() as u64;
            return self.packets.clear();
        }
        let Some((frame, _)) = Frame::parse(&self.payload[udp.payload.clone()]) else {
            self.counters.drop_bad_frame += 1;
            return self.packets.clear();
        };
        if frame.total != 1 {
            // A request of several datagrams, themselves fragmented: memcached takes none of the kind.
            self.counters.drop_datagram_malformed += 1;
            return self.packets.clear();
        }
        let source =
            self.packets.first().map(|packet| client(packet.bytes(), u32::from(ipv4.src), udp.src_port));
        let Some(mut client) = source else { return };
        if !self.admits(client.ip, client.port) {
            return self.packets.clear();
        }
        client.request_id = frame.request_id;
        self.payload.truncate(udp.payload.end);
        self.payload.drain(..udp::HEADER_LEN + memcached_bridge::protocol::udp::FRAME_LEN);
        self.whole_request(client, view, context);
    }

    pub(super) fn expire_pieces(&mut self, now: Nanos) {
        let mut expired = 0;
        self.fragments.expire(now, |_| expired += 1);
        self.counters.drop_fragment_expired += expired;
        self.counters.drop_datagram_expired += self.datagrams.expire(now) as u64;
    }
}

/// Returns the UDP destination port in a first fragment, and `None` for a later one.
fn destination_port(frame: &[u8], headers: &Headers, ipv4: &Ipv4) -> Option<u16> {
    if ipv4.fragment.offset != 0 {
        return None;
    }
    let [_, _, high, low] = *frame.get(headers.l3_offset + ipv4.header_len..)?.first_chunk()?;
    Some(u16::from_be_bytes([high, low]))
}

fn count(counters: &mut super::PoolCounters, reason: FragmentError) {
    *match reason {
        FragmentError::Overlap => &mut counters.drop_fragment_overlap,
        FragmentError::Evicted | FragmentError::TimedOut => &mut counters.drop_fragment_expired,
        _ => &mut counters.drop_fragment_malformed,
    } += 1;
}
