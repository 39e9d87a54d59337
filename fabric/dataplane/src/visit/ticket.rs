//! The ticket: bytes at the end of a visiting frame that tell the node where the frame goes on. To IP they are padding.
//!
//! ```text
//! issuer (8) │ sender (6) │ ingress (2) │ digest (4) │ visited (2) │ leg (1) │ MAGIC (1)        numbers in little-endian order
//! ```

use crate::io::PortId;
use crate::packet::ethernet::HEADER_LEN;

/// The length of a ticket in bytes.
pub const TICKET_LEN: usize = 24;
const MAGIC: u8 = b'S';

/// The part of its way that a packet is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leg {
    /// A packet that came in by a port. The node's own functions are next.
    Arriving,
    /// A packet of the node, which is switched by its destination address.
    Emitted,
    /// A reply of the node, which leaves by the port of its request.
    Reply,
    /// An external function's reply to the sender of a packet.
    Answer,
    /// A frame with which the node checks that a function works.
    Probe,
}

const LEGS: [Leg; 5] = [Leg::Arriving, Leg::Emitted, Leg::Reply, Leg::Answer, Leg::Probe];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ticket {
    /// The random number of the node that sent the frame. Stations never see it, so they cannot make tickets.
    pub(super) issuer: u64,
    /// The source MAC address. A frame that comes back with this destination is an answer.
    pub(super) sender: [u8; 6],
    pub(super) ingress: PortId,
    /// A hash of the frame, which tells whether the function has changed it.
    pub(super) digest: u32,
    /// One bit for each function that has had the packet.
    pub(super) visited: u16,
    pub(super) leg: Leg,
}

impl Ticket {
    /// Splits `bytes` into a frame of at least an Ethernet header, and its ticket.
    #[inline]
    pub(super) fn split(bytes: &[u8]) -> Option<(&[u8], Self)> {
        let (frame, ticket) = bytes.split_last_chunk::<TICKET_LEN>()?;
        let (issuer, rest) = ticket.split_first_chunk()?;
        let (sender, rest) = rest.split_first_chunk()?;
        let &[i0, i1, d0, d1, d2, d3, v0, v1, leg, MAGIC] = rest else { return None };
        let ticket = Self {
            issuer: u64::from_le_bytes(*issuer),
            sender: *sender,
            ingress: PortId(u16::from_le_bytes([i0, i1])),
            digest: u32::from_le_bytes([d0, d1, d2, d3]),
            visited: u16::from_le_bytes([v0, v1]),
            leg: *LEGS.get(usize::from(leg))?,
        };
        (frame.len() >= HEADER_LEN).then_some((frame, ticket))
    }

    /// Writes the ticket to the first [`TICKET_LEN`] bytes.
    #[inline]
    pub(super) fn write(&self, bytes: &mut [u8]) {
        let bytes = &mut bytes[..TICKET_LEN];
        bytes[..8].copy_from_slice(&self.issuer.to_le_bytes());
        bytes[8..14].copy_from_slice(&self.sender);
        bytes[14..16].copy_from_slice(&self.ingress.0.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.digest.to_le_bytes());
        bytes[20..22].copy_from_slice(&self.visited.to_le_bytes());
        bytes[22..].copy_from_slice(&[self.leg as u8, MAGIC]);
    }
}

/// Returns the number of the node that has put the ticket on a frame.
pub fn issuer(frame: &[u8]) -> Option<u64> {
    Ticket::split(frame).map(|(_, ticket)| ticket.issuer)
}
