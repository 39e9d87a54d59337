//! Joins consecutive segments of a TCP connection over IPv4 into one packet for a TAP. The kernel then runs its stack once for all.

use arrayvec::ArrayVec;

use super::{GSO_TCP_V4, HEADER_LEN, IPV4_HEADER_LEN, NEEDS_CHECKSUM, TCP_CHECKSUM_OFFSET, set_word, word};
use crate::classify::PLAIN_IPV4;
use crate::packet::ethernet::{self, ADDRESSES_LEN};
use crate::packet::{EtherType, Sum, tcp};

// Offsets in an IPv4 packet without options.
const LENGTH: usize = 2;
const FRAGMENT: usize = 6;
const PROTOCOL: usize = 9;
const IP_CHECKSUM: usize = 10;
const ADDRESSES: usize = 12;
const TCP: usize = IPV4_HEADER_LEN;
const SEQUENCE: usize = TCP + 4;
const DATA_OFFSET: usize = TCP + 12;
const FLAGS: usize = TCP + 13;
const CHECKSUM: usize = TCP + TCP_CHECKSUM_OFFSET;

const DONT_FRAGMENT: u16 = 0x4000;
const PSH: u8 = 0x08;
const ACK: u8 = 0x10;
/// A TCP header has at most 60 bytes.
const MAX_HEADERS: usize = HEADER_LEN + ethernet::HEADER_LEN + TCP + 60;

/// One packet for a TAP: `headers`, and then the bytes from `payload` on of the first `frames` frames.
#[derive(Debug)]
pub struct Coalesced {
    /// The virtio-net header, and the start of the packet.
    pub headers: ArrayVec<u8, MAX_HEADERS>,
    /// The offset of the bytes that each frame contributes.
    pub payload: usize,
    /// The number of frames, which is at least one.
    pub frames: usize,
}

impl Coalesced {
    /// Joins `first` with the frames that continue it, and removes the tag of `vlan`. `None` if `first` lacks that tag, or is a runt.
    pub fn new<'a>(
        first: &'a [u8],
        following: impl Iterator<Item = &'a [u8]>,
        vlan: Option<u16>,
    ) -> Option<Self> {
        if vlan.is_some() && !ethernet::is_on_vlan(first, vlan) {
            return None;
        }
        let ip = ethernet::HEADER_LEN + vlan.map_or(0, |_| ethernet::TAG_LEN);
        let link = first.get(..ip)?;
        let mut packet = Self { headers: ArrayVec::new(), payload: ip, frames: 1 };
        packet
            .headers
            .extend([0; HEADER_LEN].iter().chain(&link[..ADDRESSES_LEN]).chain(&link[ip - 2..]).copied());
        let segment = |frame: &'a [u8]| Segment::parse(frame.strip_prefix(link)?);
        if let Some(first) = segment(first).filter(|_| word(link, ip - 2) == EtherType::IPV4.0) {
            packet.join(first, following.map_while(segment));
        }
        Some(packet)
    }

    fn join<'a>(&mut self, first: Segment<'a>, following: impl Iterator<Item = Segment<'a>>) {
        let (mut last, mut len) = (first, first.ip.len());
        for next in following {
            let fits = last.size() == first.size()
                && next.size() <= first.size()
                && len + next.size() <= u16::MAX.into();
            // The kernel trusts the checksums of a joined packet.
            if !(fits && next.continues(last) && next.is_intact() && (self.frames > 1 || first.is_intact())) {
                break;
            }
            (last, len, self.frames) = (next, len + next.size(), self.frames + 1);
        }
        if self.frames == 1 {
            return;
        }
        self.payload += first.headers;
        self.headers.extend(first.ip[..first.headers].iter().copied());
        let (virtio, ip) = self.headers.split_at_mut(HEADER_LEN + ethernet::HEADER_LEN);
        let numbers = [
            ethernet::HEADER_LEN + first.headers,
            first.size(),
            ethernet::HEADER_LEN + TCP,
            TCP_CHECKSUM_OFFSET,
        ];
        virtio[..2].copy_from_slice(&[NEEDS_CHECKSUM, GSO_TCP_V4]);
        virtio[2..HEADER_LEN]
            .copy_from_slice(numbers.map(|number| (number as u16).to_ne_bytes()).as_flattened());
        ip[FLAGS] = last.ip[FLAGS];
        set_word(ip, LENGTH, len as u16);
        set_word(ip, IP_CHECKSUM, 0);
        set_word(ip, IP_CHECKSUM, Sum::of(&ip[..TCP]).checksum());
        set_word(ip, CHECKSUM, pseudo_header(ip).value());
    }
}

/// An IPv4 packet with a TCP segment that has data, and no flags but ACK and PSH.
#[derive(Clone, Copy)]
struct Segment<'a> {
    ip: &'a [u8],
    /// The length of both headers.
    headers: usize,
}

impl<'a> Segment<'a> {
    fn parse(ip: &'a [u8]) -> Option<Self> {
        let headers = TCP + usize::from(ip.get(DATA_OFFSET)? >> 4) * 4;
        let is_plain = (TCP + tcp::HEADER_LEN..ip.len()).contains(&headers)
            && (ip[0], ip[PROTOCOL], word(ip, FRAGMENT) & !DONT_FRAGMENT) == (PLAIN_IPV4, tcp::PROTOCOL, 0)
            && usize::from(word(ip, LENGTH)) == ip.len()
            && ip[FLAGS] & !PSH == ACK;
        is_plain.then_some(Self { ip, headers })
    }

    fn size(self) -> usize {
        self.ip.len() - self.headers
    }

    fn sequence(self) -> u32 {
        u32::from(word(self.ip, SEQUENCE)) << 16 | u32::from(word(self.ip, SEQUENCE + 2))
    }

    /// Whether its data follows that of `last`, and its headers differ only in length, id, PSH and checksums.
    fn continues(self, last: Self) -> bool {
        let equal = [
            0..LENGTH,
            FRAGMENT..IP_CHECKSUM,
            ADDRESSES..SEQUENCE,
            SEQUENCE + 4..FLAGS,
            FLAGS + 1..CHECKSUM,
            CHECKSUM + 2..self.headers,
        ];
        self.sequence() == last.sequence().wrapping_add(last.size() as u32)
            && equal.into_iter().all(|field| self.ip.get(field.clone()) == last.ip.get(field))
            && last.ip[FLAGS] == ACK
    }

    fn is_intact(self) -> bool {
        Sum::of(&self.ip[..TCP]).checksum() == 0
            && pseudo_header(self.ip).then_bytes(&self.ip[TCP..]).checksum() == 0
    }
}

fn pseudo_header(ip: &[u8]) -> Sum {
    Sum::of(&ip[ADDRESSES..TCP])
        .then(Sum::of_word(tcp::PROTOCOL.into()))
        .then(Sum::of_word(word(ip, LENGTH) - TCP as u16))
}
