//! Tells the TCP traffic that only crosses the switch from the frames that a function may want.
//!
//! Most frames of a rack are of the first kind. The worker checks each frame once, so that a further function costs them nothing.

use crate::packet::{EtherType, ethernet, ipv4, tcp};

/// The offset of the TCP ports in a frame without a VLAN tag and IPv4 options.
const PORTS: usize = ethernet::HEADER_LEN + ipv4::HEADER_LEN;
/// The first byte of an IPv4 header without options.
const PLAIN_IPV4: u8 = 0x45;
/// "More fragments" and the fragment's offset.
const FRAGMENT: u16 = 0x3fff;

/// The TCP ports that functions watch.
pub(crate) struct Watched {
    ports: Vec<u16>,
    /// One bit for each port.
    bits: Box<[u8; 1 << 13]>,
}

impl Watched {
    pub(crate) fn new() -> Self {
        Self { ports: Vec::new(), bits: Box::new([0; _]) }
    }

    /// Replaces the ports, if they have changed.
    pub(crate) fn set(&mut self, ports: impl Iterator<Item = u16> + Clone) {
        if !ports.clone().eq(self.ports.iter().copied()) {
            self.ports = ports.collect();
            self.bits.fill(0);
            self.ports.iter().for_each(|port| self.bits[usize::from(port / 8)] |= 1 << (port % 8));
        }
    }

    /// Returns whether `frame` is a whole TCP segment over IPv4, without a tag or IP options, between two ports that nobody watches.
    #[inline]
    pub(crate) fn is_transit(&self, frame: &[u8]) -> bool {
        let Some(head) = frame.first_chunk::<{ PORTS + 4 }>() else { return false };
        let word = |at: usize| u16::from_be_bytes([head[at], head[at + 1]]);
        let bit = |port: u16| self.bits[usize::from(port / 8)] >> (port % 8) & 1;
        let packet = &head[ethernet::HEADER_LEN..];
        packet[9] == tcp::PROTOCOL
            && word(12) == EtherType::IPV4.0
            && packet[0] == PLAIN_IPV4
            && word(ethernet::HEADER_LEN + 6) & FRAGMENT == 0
            && bit(word(PORTS)) | bit(word(PORTS + 2)) == 0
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
    fn tags_options_fragments_and_other_protocols_reach_the_functions() {
        let (watched, frame) = (Watched::new(), segment(40_000, 443));
        assert!(watched.is_transit(&frame));
        assert!(!watched.is_transit(&frame[..frame.len() - 1]));
        for (at, byte) in [(12, 0x81), (14, 0x46), (20, 0x20), (21, 1), (23, 1), (23, 17)] {
            let mut changed = frame.clone();
            changed[at] = byte;
            assert!(!watched.is_transit(&changed), "{at}");
        }
    }

    proptest! {
        #[test]
        fn only_the_latest_ports_are_watched(former: u16, port: u16, bit in 0..16) {
            let (mut watched, near) = (Watched::new(), port ^ (1_u16 << bit));
            watched.set([former, near].into_iter());
            watched.set([port].into_iter());
            prop_assert!(!watched.is_transit(&segment(port, near)) && !watched.is_transit(&segment(near, port)));
            prop_assert!(watched.is_transit(&segment(near, near)));
        }
    }
}
