//! Describes the datagrams that a function routes by name. Beside the kernel, the worker gets no others but those of filters.

use std::net::{Ipv4Addr, SocketAddrV4};

/// UDP datagrams to one of the node's addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamedFlow {
    /// Whole datagrams without IP options, from anybody to this address and port.
    To(SocketAddrV4),
    /// Whole datagrams without IP options, from the first address to the second address and its port.
    Between(Ipv4Addr, SocketAddrV4),
    /// Fragments and datagrams with IP options, to any port of this address.
    FragmentsTo(Ipv4Addr),
}

impl NamedFlow {
    /// Returns the node's address to which the datagrams go.
    pub fn destination(self) -> Ipv4Addr {
        match self {
            Self::To(to) | Self::Between(_, to) => *to.ip(),
            Self::FragmentsTo(address) => address,
        }
    }
}
