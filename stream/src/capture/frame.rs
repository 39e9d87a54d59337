//! Decides what a filter would see of a captured frame, with the parsers that a worker uses.

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use fabric_dataplane::packet::udp4::Udp4;
use fabric_dataplane::packet::{EtherType, Headers, Network, UdpDestination, ethernet, udp};
use pcap_file::DataLink;

use super::ReadError;

/// Maximum length to which a truncated frame is padded. It exceeds that of any IP packet with its link-layer header.
const MAX_PADDED_BYTES: usize = 1 << 17;

/// A captured packet, as it concerns a filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Packet<'a> {
    /// A datagram that a filter evaluates.
    Datagram {
        /// The source address.
        sender: Ipv4Addr,
        /// The destination address and port.
        receiver: SocketAddrV4,
        /// The whole UDP payload.
        payload: &'a [u8],
    },
    /// A datagram that passes unfiltered. Of a fragmented datagram, this is the first fragment.
    Unfiltered {
        /// The destination address.
        receiver: IpAddr,
        /// The destination port.
        port: u16,
        /// Why a filter does not evaluate it.
        bypass: Bypass,
    },
    /// A packet whose end is missing because of the snapshot length, and that may be a datagram for a filter.
    Truncated {
        /// The destination address and port, if the capture has them.
        receiver: Option<SocketAddrV4>,
    },
    /// Any other packet, such as TCP, ARP or a later fragment.
    Other,
}

/// Why a filter does not evaluate a UDP datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bypass {
    /// It is fragmented.
    Fragment,
    /// It is sent over IPv6.
    Ipv6,
    /// It has IP options, an 802.1ad tag, two VLAN tags, or bytes after its UDP length.
    Headers,
}

/// A frame as a capture stores it.
pub(super) struct Frame<'a> {
    pub(super) link: DataLink,
    pub(super) bytes: &'a [u8],
    /// The length before the snapshot length was applied.
    pub(super) original_len: u32,
}

impl Frame<'_> {
    /// Rebuilds the frame in `buffer` as an Ethernet frame, and classifies that.
    pub(super) fn classify<'b>(&self, buffer: &'b mut Vec<u8>) -> Result<Packet<'b>, ReadError> {
        let missing_len = (self.original_len as usize).saturating_sub(self.bytes.len());
        buffer.clear();
        self.write_as_ethernet(buffer)?;
        let captured_len = buffer.len();
        // The parsers refuse a frame that is shorter than its headers say, so zeros replace the missing bytes.
        buffer.resize(captured_len + missing_len.min(MAX_PADDED_BYTES), 0);
        Ok(classify_ethernet(buffer, captured_len))
    }

    /// Appends the frame with an Ethernet header in place of its own. Appends nothing if its own header is incomplete.
    fn write_as_ethernet(&self, buffer: &mut Vec<u8>) -> Result<(), ReadError> {
        // The layouts are those of <https://www.tcpdump.org/linktypes.html>.
        let (ethertype_offset, header_len) = match self.link {
            DataLink::ETHERNET => (Some(ethernet::ADDRESSES_LEN), ethernet::HEADER_LEN),
            DataLink::LINUX_SLL => (Some(14), 16),
            DataLink::LINUX_SLL2 => (Some(0), 20),
            DataLink::NULL | DataLink::LOOP => (None, 4),
            DataLink::RAW | DataLink::IPV4 | DataLink::IPV6 => (None, 0),
            link => return Err(ReadError::LinkType(format!("{link:?}"))),
        };
        let Some((header, rest)) = self.bytes.split_at_checked(header_len) else { return Ok(()) };
        let ethertype = match (ethertype_offset, rest.first()) {
            (Some(offset), _) => [header[offset], header[offset + 1]],
            (None, Some(first)) if first >> 4 == 6 => EtherType::IPV6.0.to_be_bytes(),
            (None, _) => EtherType::IPV4.0.to_be_bytes(),
        };
        buffer.extend([0; ethernet::ADDRESSES_LEN]);
        buffer.extend(ethertype);
        buffer.extend(rest);
        Ok(())
    }
}

/// Classifies an Ethernet frame, of which only the first `captured_len` bytes are real.
fn classify_ethernet(frame: &[u8], captured_len: usize) -> Packet<'_> {
    if captured_len < frame.len() && headers_len(frame).is_none_or(|len| len > captured_len) {
        return Packet::Truncated { receiver: None };
    }
    if let Some(udp) = Udp4::parse(frame) {
        let receiver = SocketAddrV4::new(udp.dst.into(), udp.dst_port);
        if udp.end > captured_len {
            return Packet::Truncated { receiver: Some(receiver) };
        }
        return Packet::Datagram { sender: udp.src.into(), receiver, payload: &frame[udp.payload..udp.end] };
    }
    let Some(UdpDestination { address, port, is_fragment }) = UdpDestination::parse(frame) else {
        return Packet::Other;
    };
    let bypass = match address {
        IpAddr::V6(_) => Bypass::Ipv6,
        IpAddr::V4(_) if is_fragment => Bypass::Fragment,
        IpAddr::V4(_) => Bypass::Headers,
    };
    Packet::Unfiltered { receiver: address, port, bypass }
}

/// Returns the number of bytes that tell whether a frame has a UDP datagram, and for whom. Returns `None` if a header is invalid.
fn headers_len(frame: &[u8]) -> Option<usize> {
    let Headers { l3_offset, network, .. } = Headers::parse(frame).ok()?;
    Some(match network {
        Network::Ipv4(ip) => l3_offset + ip.header_len + udp::HEADER_LEN,
        Network::Ipv6(ip) => l3_offset + ip.header_len + udp::HEADER_LEN,
        Network::Arp(_) | Network::Other => l3_offset,
    })
}
