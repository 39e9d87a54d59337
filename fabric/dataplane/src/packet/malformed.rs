//! Why a frame was not understood.

/// Why a frame contradicts the protocol it claims to speak.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[error("malformed frame: {self:?}")]
pub enum Malformed {
    /// Fewer than the 14 bytes of an Ethernet header.
    Runt,
    /// The frame ends inside an 802.1Q tag.
    VlanTagTruncated,
    /// The frame ends inside an ARP packet for IPv4 over Ethernet.
    ArpTruncated,
    /// The frame ends inside the IPv4 header.
    Ipv4Truncated,
    /// EtherType IPv4, but the version field is not 4.
    Ipv4Version,
    /// The IPv4 header length is less than 20 bytes or more than the datagram.
    Ipv4HeaderLength,
    /// The IPv4 total length is less than the header or more than the frame.
    Ipv4TotalLength,
    /// The frame ends inside the IPv6 header.
    Ipv6Truncated,
    /// EtherType IPv6, but the version field is not 6.
    Ipv6Version,
    /// The IPv6 payload length is more than the frame.
    Ipv6PayloadLength,
    /// The datagram ends inside an IPv6 extension header.
    Ipv6ExtensionTruncated,
    /// More IPv6 extension headers than anyone sends in earnest.
    Ipv6ExtensionCount,
    /// The datagram ends inside the UDP header.
    UdpTruncated,
    /// The UDP length is less than 8 or more than the datagram.
    UdpLength,
    /// The datagram ends inside the TCP header.
    TcpTruncated,
    /// The TCP data offset is less than 20 bytes or more than the datagram.
    TcpDataOffset,
}
