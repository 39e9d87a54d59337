//! Describes the datagrams that a function routes by name. Beside the kernel, the worker gets no others but those of filters.

use std::net::{Ipv4Addr, SocketAddrV4};

/// UDP datagrams to one of the node's addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamedFlow {
    /// Whole datagrams without IP options, from anybody to this address and port.
    To(SocketAddrV4),
    /// Whole datagrams without IP options, from the first address to the second address and its port.
    Between(Ipv4Addr, SocketAddrV4),
    /// Datagrams in fragments or with IP options, from anybody to this address and port. The worker also gets copies of the fragments
    /// to other ports that overtake their first fragment.
    FragmentsTo(SocketAddrV4),
}

impl NamedFlow {
    /// Returns the node's address to which the datagrams go.
    pub fn destination(self) -> Ipv4Addr {
        match self {
            Self::To(to) | Self::Between(_, to) | Self::FragmentsTo(to) => *to.ip(),
        }
    }
}
