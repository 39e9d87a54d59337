//! Classifies the frames of a burst by protocol and TCP port. The worker does this while it learns their source addresses, when their
//! headers are in the CPU's cache.
//!
//! A network function then skips the frames that cannot be its own, without reading them.

use crate::packet::{EtherType, ethernet, ipv4, tcp};

/// Offsets in a frame without a VLAN tag and IPv4 options.
const ETHER_TYPE: usize = 12;
const PROTOCOL: usize = ethernet::HEADER_LEN + 9;
const PORTS: usize = ethernet::HEADER_LEN + ipv4::HEADER_LEN;
/// The first byte of an IPv4 header without options.
pub(crate) const PLAIN_IPV4: u8 = 0x45;
pub(crate) const ICMP: u8 = 1;

/// Two bitmaps over the slots of a burst. Only frames with IPv4 have a bit set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Classes {
    /// TCP and ICMP without a VLAN tag.
    pub(crate) not_udp: u64,
    /// ICMP, TCP with a watched port, and TCP whose ports lie behind IPv4 options. They may have one 802.1Q tag.
    pub(crate) watched: u64,
}

/// Knows the TCP ports that functions watch.
pub(crate) struct Classifier {
    ports: Vec<u16>,
    /// One bit for each port.
    bits: Box<[u8; 1 << 13]>,
}

impl Classifier {
    pub(crate) fn new() -> Self {
        Self { ports: Vec::new(), bits: Box::new([0; _]) }
    }

    /// Replaces the watched ports, if they have changed.
    pub(crate) fn watch(&mut self, ports: impl Iterator<Item = u16> + Clone) {
        if !ports.clone().eq(self.ports.iter().copied()) {
            self.ports = ports.collect();
            self.bits.fill(0);
            self.ports.iter().for_each(|port| self.bits[usize::from(port / 8)] |= 1 << (port % 8));
        }
    }

    /// Adds the frame in `slot` to its classes.
    #[inline]
    pub(crate) fn add(&self, classes: &mut Classes, slot: usize, frame: &[u8]) {
        let is_tagged = frame.get(ETHER_TYPE..ETHER_TYPE + 2) == Some(&EtherType::VLAN.0.to_be_bytes());
        let frame = if is_tagged { &frame[ethernet::TAG_LEN..] } else { frame };
        let Some(head) = frame.first_chunk::<{ PORTS + 4 }>() else { return };
        let word = |at: usize| u16::from_be_bytes([head[at], head[at + 1]]);
        let bit = |port: u16| self.bits[usize::from(port / 8)] >> (port % 8) & 1;
        if matches!(head[PROTOCOL], tcp::PROTOCOL | ICMP) && word(ETHER_TYPE) == EtherType::IPV4.0 {
            let has_ports = head[PROTOCOL] == tcp::PROTOCOL && head[ethernet::HEADER_LEN] == PLAIN_IPV4;
            classes.not_udp |= u64::from(!is_tagged) << slot;
            if !has_ports || bit(word(PORTS)) | bit(word(PORTS + 2)) != 0 {
                classes.watched |= 1 << slot;
            }
        }
    }

    /// Classifies all frames of a burst.
    pub(crate) fn of<'f>(&self, frames: impl Iterator<Item = &'f [u8]>) -> Classes {
        let mut classes = Classes::default();
        frames.enumerate().for_each(|(slot, frame)| self.add(&mut classes, slot, frame));
        classes
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn segment(from: u16, to: u16) -> Vec<u8> {
        let headers = [8, 0, 0x45, 0, 0, 40, 0, 0, 0x40, 0, 64, 6, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2];
        [&[2; 12][..], &headers, &from.to_be_bytes(), &to.to_be_bytes()].concat()
    }

    #[test]
    fn icmp_and_options_are_watched_and_tags_may_hide_udp() {
        let frames = [(PROTOCOL, 6), (PROTOCOL, ICMP), (14, 0x46), (PROTOCOL, 17), (ETHER_TYPE, 0x81)].map(
            |(at, byte)| {
                let mut frame = segment(40_000, 443);
                frame[at] = byte;
                frame
            },
        );
        let classes = Classifier::new().of(frames.iter().map(Vec::as_slice).chain([&frames[0][..PORTS]]));
        assert_eq!(classes, Classes { not_udp: 0b111, watched: 0b110 });
    }

    proptest! {
        #[test]
        fn only_the_latest_ports_are_watched(former: u16, port: u16, bit in 0..16) {
            let (mut classifier, near) = (Classifier::new(), port ^ (1_u16 << bit));
            classifier.watch([former, near].into_iter());
            classifier.watch([port].into_iter());
            let frames = [segment(port, near), segment(near, near), segment(near, port)];
            prop_assert_eq!(classifier.of(frames.iter().map(Vec::as_slice)).watched, 0b101);
        }
    }
}
