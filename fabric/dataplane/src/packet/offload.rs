//! The work that a kernel leaves to its NIC: TCP and UDP checksums, and the segmentation of large packets (TSO and USO).
//!
//! A virtual interface has no NIC, so the switch does this work. A TAP describes it in a virtio-net header (Virtio 1.2, section 5.1.6):
//! see [`Offloaded`]. A `veth` does not, so [`finish_checksum`] recognizes it by the frame alone.
//!
//! In both cases the checksum field holds the sum of the pseudo header, and the checksum lacks the sum of the segment itself.
//!
//! In the other direction, [`Coalesced`] joins received segments (GRO).

mod coalesce;

use std::ops::Range;

use super::checksum::or_all_ones;
use super::ethernet::Ethernet;
use super::{EtherType, Sum, tcp, udp};

pub use coalesce::Coalesced;

/// Bytes of a virtio-net header. A header of zeros asks for no work.
pub const HEADER_LEN: usize = 10;

// The flag and the kinds of segmentation in a virtio-net header.
const NEEDS_CHECKSUM: u8 = 1;
const GSO_NONE: u8 = 0;
const GSO_TCP_V4: u8 = 1;
const GSO_TCP_V6: u8 = 4;
const GSO_UDP: u8 = 5;

const IPV4_HEADER_LEN: usize = 20;
const IPV6_HEADER_LEN: usize = 40;
const TCP_CHECKSUM_OFFSET: usize = 16;
const UDP_CHECKSUM_OFFSET: usize = 6;
const FIN_AND_PSH: u8 = 0x09;
const CWR: u8 = 0x80;

/// A packet from a TAP, which becomes one or more complete frames.
#[derive(Clone, Debug)]
pub struct Offloaded<'a> {
    packet: &'a [u8],
    checksum: Option<Checksum>,
    segmentation: Option<Segmentation>,
}

/// Offsets in a frame: the checksum covers all from `start` on, and is stored at `field`.
#[derive(Clone, Copy, Debug)]
struct Checksum {
    start: usize,
    field: usize,
}

#[derive(Clone, Copy, Debug)]
struct Segmentation {
    l3: usize,
    is_ipv4: bool,
    is_tcp: bool,
    /// The length of the headers that each frame repeats.
    headers: usize,
    /// Payload bytes in each frame but the last.
    size: usize,
}

impl<'a> Offloaded<'a> {
    /// Reads a virtio-net header in the machine's byte order, and the packet after it. Returns `None` if the header does not fit the
    /// packet, or asks for another kind of work.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (header, packet) = bytes.split_first_chunk::<HEADER_LEN>()?;
        let number = |at: usize| usize::from(u16::from_ne_bytes([header[at], header[at + 1]]));
        let checksum = Checksum { start: number(6), field: number(6) + number(8) };
        let checksum = (header[0] & NEEDS_CHECKSUM != 0).then_some(checksum);
        if checksum.is_some_and(|checksum| checksum.field + 2 > packet.len()) {
            return None;
        }
        let segmentation = match header[1] {
            GSO_NONE => None,
            GSO_TCP_V4 | GSO_TCP_V6 => Some(Segmentation::parse(packet, checksum?, true, number(4))?),
            GSO_UDP => Some(Segmentation::parse(packet, checksum?, false, number(4))?),
            _ => return None,
        };
        Some(Self { packet, checksum, segmentation })
    }

    /// Returns the number of frames, which is at least one.
    pub fn frames(&self) -> usize {
        self.segmentation.map_or(1, |cut| (self.packet.len() - cut.headers).div_ceil(cut.size))
    }

    /// Returns the length of a frame in bytes. `index` is below [`frames`](Self::frames).
    pub fn frame_len(&self, index: usize) -> usize {
        self.segmentation.map_or(self.packet.len(), |cut| cut.headers + self.payload(cut, index).len())
    }

    /// Writes a frame.
    ///
    /// # Panics
    /// If `frame` has another length than [`frame_len`](Self::frame_len).
    pub fn write(&self, index: usize, frame: &mut [u8]) {
        if let Some((cut, checksum)) = self.segmentation.zip(self.checksum) {
            frame[..cut.headers].copy_from_slice(&self.packet[..cut.headers]);
            frame[cut.headers..].copy_from_slice(&self.packet[self.payload(cut, index)]);
            cut.adjust_ip(&mut frame[cut.l3..], index);
            cut.adjust_transport(&mut frame[checksum.start..], index, index + 1 == self.frames());
            // The pseudo header had the length of the whole packet.
            let [whole, own] = [self.packet.len(), frame.len()].map(|len| (len - checksum.start) as u16);
            let pseudo = Sum::of_word(word(frame, checksum.field)).then(Sum::of_word(!whole));
            set_word(frame, checksum.field, pseudo.then(Sum::of_word(own)).value());
        } else {
            frame.copy_from_slice(self.packet);
        }
        self.checksum.iter().for_each(|checksum| checksum.finish(frame));
    }

    fn payload(&self, cut: Segmentation, index: usize) -> Range<usize> {
        let start = cut.headers + index * cut.size;
        start..self.packet.len().min(start + cut.size)
    }
}

impl Checksum {
    fn finish(self, frame: &mut [u8]) {
        set_word(frame, self.field, or_all_ones(Sum::of(&frame[self.start..]).checksum()));
    }
}

impl Segmentation {
    fn parse(packet: &[u8], checksum: Checksum, is_tcp: bool, size: usize) -> Option<Self> {
        let Ethernet { ethertype, l3_offset: l3, .. } = Ethernet::parse(packet).ok()?;
        let ip_len = checksum.start.checked_sub(l3)?;
        let is_ipv4 = match ethertype {
            EtherType::IPV4 if ip_len >= IPV4_HEADER_LEN && ip_len == ipv4_header_len(packet[l3]) => true,
            EtherType::IPV6 if ip_len >= IPV6_HEADER_LEN => false,
            _ => return None,
        };
        let (transport_len, least, offset) = if is_tcp {
            (usize::from(packet.get(checksum.start + 12)? >> 4) * 4, tcp::HEADER_LEN, TCP_CHECKSUM_OFFSET)
        } else {
            (udp::HEADER_LEN, udp::HEADER_LEN, UDP_CHECKSUM_OFFSET)
        };
        let headers = checksum.start + transport_len;
        let counted_from = if is_ipv4 { l3 } else { l3 + IPV6_HEADER_LEN };
        let is_valid = transport_len >= least
            && checksum.field == checksum.start + offset
            && size > 0
            && headers < packet.len()
            && packet.len() - counted_from <= usize::from(u16::MAX);
        is_valid.then_some(Self { l3, is_ipv4, is_tcp, headers, size })
    }

    fn adjust_ip(self, ip: &mut [u8], index: usize) {
        if !self.is_ipv4 {
            return set_word(ip, 4, (ip.len() - IPV6_HEADER_LEN) as u16);
        }
        set_word(ip, 2, ip.len() as u16);
        set_word(ip, 4, word(ip, 4).wrapping_add(index as u16));
        set_word(ip, 10, 0);
        set_word(ip, 10, Sum::of(&ip[..ipv4_header_len(ip[0])]).checksum());
    }

    fn adjust_transport(self, segment: &mut [u8], index: usize, is_last: bool) {
        if !self.is_tcp {
            return set_word(segment, 4, segment.len() as u16);
        }
        let sequence = u32::from_be_bytes([segment[4], segment[5], segment[6], segment[7]]);
        segment[4..8].copy_from_slice(&sequence.wrapping_add((index * self.size) as u32).to_be_bytes());
        if index > 0 {
            segment[13] &= !CWR;
        }
        if !is_last {
            segment[13] &= !FIN_AND_PSH;
        }
    }
}

/// The result of [`finish_checksum`] for a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// Nothing to do. The frame is unchanged.
    Nothing,
    /// An unfinished checksum, which is finished now.
    Unfinished,
    /// TCP that is longer than the frame, which is unchanged. An interface cuts off a packet that was not segmented.
    CutOff,
}

/// Finishes the checksum of TCP or UDP if its field holds the sum of the pseudo header. A valid checksum that happens to have this
/// value stays valid. Tunnels and IPv6 extension headers are not looked into.
#[inline]
pub fn finish_checksum(frame: &mut [u8]) -> Found {
    let Some((protocol, addresses, segment)) = transport(frame) else { return Found::Nothing };
    let field = match protocol {
        tcp::PROTOCOL if segment.end > frame.len() => return Found::CutOff,
        tcp::PROTOCOL => segment.start + TCP_CHECKSUM_OFFSET,
        udp::PROTOCOL if segment.end <= frame.len() => segment.start + UDP_CHECKSUM_OFFSET,
        _ => return Found::Nothing,
    };
    let pseudo = addresses.then(Sum::of_word(protocol.into())).then(Sum::of_word(segment.len() as u16));
    if field + 2 > segment.end || word(frame, field) != pseudo.value() {
        return Found::Nothing;
    }
    Checksum { start: segment.start, field }.finish(&mut frame[..segment.end]);
    Found::Unfinished
}

/// Returns the protocol of an IP packet, the sum of its addresses, and the range that it claims for its payload. `None` for a fragment.
#[inline]
fn transport(frame: &[u8]) -> Option<(u8, Sum, Range<usize>)> {
    let Ethernet { ethertype, l3_offset: l3, .. } = Ethernet::parse(frame).ok()?;
    match ethertype {
        EtherType::IPV4 => {
            let ip = frame[l3..].first_chunk::<IPV4_HEADER_LEN>()?;
            let (header_len, is_fragment) = (ipv4_header_len(ip[0]), word(ip, 6) & 0x3fff != 0);
            let payload = l3 + header_len..l3 + usize::from(word(ip, 2));
            (header_len >= IPV4_HEADER_LEN && !is_fragment).then_some((
                ip[9],
                Sum::of_four(*ip.last_chunk()?),
                payload,
            ))
        }
        EtherType::IPV6 => {
            let (ip, start) = (frame[l3..].first_chunk::<IPV6_HEADER_LEN>()?, l3 + IPV6_HEADER_LEN);
            Some((ip[6], Sum::of(&ip[8..]), start..start + usize::from(word(ip, 4))))
        }
        _ => None,
    }
}

#[inline]
fn ipv4_header_len(first_byte: u8) -> usize {
    usize::from(first_byte & 0x0f) * 4
}

#[inline]
fn word(bytes: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([bytes[at], bytes[at + 1]])
}

#[inline]
fn set_word(bytes: &mut [u8], at: usize, value: u16) {
    bytes[at..at + 2].copy_from_slice(&value.to_be_bytes());
}

#[cfg(test)]
mod tests;
