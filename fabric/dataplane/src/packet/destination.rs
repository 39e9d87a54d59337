//! The destination of a UDP datagram in any frame that names it, including a first fragment.

use std::net::IpAddr;

use super::{Headers, Network, udp};

/// The receiver of a UDP datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UdpDestination {
    /// The receiver's address.
    pub address: IpAddr,
    /// The receiver's port.
    pub port: u16,
    /// Whether the frame has only the first fragment of the datagram.
    pub is_fragment: bool,
}

impl UdpDestination {
    /// Returns `None` unless the frame has a UDP datagram, or the first fragment of one. Later fragments have no UDP header.
    pub fn parse(frame: &[u8]) -> Option<Self> {
        let Headers { network, l3_offset, .. } = Headers::parse(frame).ok()?;
        let (address, protocol, fragment, payload) = match network {
            Network::Ipv4(ip) => (ip.dst.into(), ip.protocol, Some(ip.fragment), ip.payload(l3_offset)),
            Network::Ipv6(ip) => (ip.dst.into(), ip.protocol, ip.fragment, ip.payload(l3_offset)),
            Network::Arp(_) | Network::Other => return None,
        };
        if protocol != udp::PROTOCOL || fragment.is_some_and(|fragment| fragment.offset != 0) {
            return None;
        }
        let header = frame.get(payload)?.first_chunk::<{ udp::HEADER_LEN }>()?;
        Some(Self {
            address,
            port: u16::from_be_bytes([header[2], header[3]]),
            is_fragment: fragment.is_some_and(|fragment| fragment.more),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// An empty datagram from port 4000 to port 514.
    const UDP: [u8; 8] = [0x0f, 0xa0, 2, 2, 0, 8, 0, 0];
    const IPV6_FRAGMENT: u8 = 44;

    fn ipv4(protocol: u8, fragmentation: u16, options: &[u8]) -> Vec<u8> {
        let header_len = 20 + options.len() as u8;
        let [high, low] = fragmentation.to_be_bytes();
        let header = [0x40 + header_len / 4, 0, 0, header_len + 8, 0, 1, high, low, 64, protocol, 0, 0];
        [&[2; 12][..], &[8, 0], &header, &[10, 0, 0, 1, 10, 0, 0, 9], options, &UDP].concat()
    }

    fn ipv6(next_header: u8, extensions: &[u8]) -> Vec<u8> {
        let header = [0x60, 0, 0, 0, 0, extensions.len() as u8 + 8, next_header, 64];
        [&[2; 12][..], &[0x86, 0xdd], &header, &[0xfe; 16], &Ipv6Addr::LOCALHOST.octets(), extensions, &UDP]
            .concat()
    }

    #[test]
    fn only_whole_datagrams_and_first_fragments_have_a_destination() {
        let to = |address: IpAddr, is_fragment| Some(UdpDestination { address, port: 514, is_fragment });
        let v4 = Ipv4Addr::new(10, 0, 0, 9).into();
        let v6 = Ipv6Addr::LOCALHOST.into();
        for (frame, expected) in [
            (ipv4(17, 0x4000, &[]), to(v4, false)),
            (ipv4(17, 0, &[1; 4]), to(v4, false)),
            (ipv4(17, 0x2000, &[1; 4]), to(v4, true)),
            (ipv4(17, 0x2001, &[]), None),
            (ipv4(17, 0x0001, &[]), None),
            (ipv4(6, 0x2000, &[]), None),
            (ipv6(17, &[]), to(v6, false)),
            (ipv6(60, &[17, 0, 1, 4, 0, 0, 0, 0]), to(v6, false)),
            (ipv6(IPV6_FRAGMENT, &[17, 0, 0, 1, 0, 0, 0, 7]), to(v6, true)),
            (ipv6(IPV6_FRAGMENT, &[17, 0, 0, 9, 0, 0, 0, 7]), None),
            (ipv6(58, &[]), None),
        ] {
            assert_eq!(UdpDestination::parse(&frame), expected, "{frame:02x?}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_damaged_frame_is_read_without_a_panic(at in 12..70_usize, byte: u8, cut in 0..20_usize) {
            for mut frame in [ipv4(17, 0x2000, &[1; 4]), ipv6(IPV6_FRAGMENT, &[17, 0, 0, 1, 0, 0, 0, 7])] {
                if let Some(damaged) = frame.get_mut(at) {
                    *damaged = byte;
                }
                UdpDestination::parse(&frame[..frame.len() - cut]);
            }
        }
    }
}
