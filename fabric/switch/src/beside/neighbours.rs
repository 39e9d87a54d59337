//! Reads the kernel's neighbour table, as `ip neighbour` does: see rtnetlink(7).

use std::io::{self, Read as _};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsRawFd as _;

use fabric_dataplane::packet::MacAddr;
use fabric_netlink::{Netlink, attribute, encode, u32_at};
use nix::libc::{
    AF_INET, AF_NETLINK, NDA_DST, NDA_LLADDR, NETLINK_ROUTE, NTF_USE, NUD_FAILED, NUD_NONE, NUD_STALE,
    RTM_GETNEIGH, RTM_NEWNEIGH, RTMGRP_NEIGH,
};
use nix::sys::socket::{NetlinkAddr, bind};
use socket2::{Domain, Socket, Type};

/// The size of `struct nlmsghdr`, which precedes a notification.
const MESSAGE_HEADER_LEN: usize = 16;
/// The size of `struct ndmsg`, which precedes the attributes.
const HEADER_LEN: usize = 12;
/// The offset of the interface's index in the header.
const INDEX_OFFSET: usize = 4;
/// The offset of the entry's state in the header.
const STATE_OFFSET: usize = 8;
/// The offset of the entry's flags in the header.
const FLAGS_OFFSET: usize = 10;
/// The flag of an entry that a routing daemon maintains, as with EVPN.
const NTF_EXT_LEARNED: u8 = 0x10;
/// Maximum number of notifications that one call reads.
const MAX_NOTIFICATIONS: usize = 256;

/// An entry of the neighbour table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Neighbour {
    /// The IP address of the other host.
    pub address: IpAddr,
    /// The index of the interface at which the kernel looks for it.
    pub interface: u32,
    /// The MAC address to which the kernel sends. `None` if the host has not answered.
    pub mac: Option<MacAddr>,
    /// Whether the kernel checks this entry only when it is next used.
    pub is_idle: bool,
}

impl Neighbour {
    /// Returns the entries of all interfaces.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn all() -> io::Result<Vec<Self>> {
        let mut all = Vec::new();
        Netlink::open(NETLINK_ROUTE)?
            .dump(RTM_GETNEIGH, &[0; HEADER_LEN], |reply| all.extend(Self::parse(reply)))?;
        Ok(all)
    }

    /// Has the kernel resolve or check `address`, as if a packet were sent there. Call it only if the entry is missing or idle, because it
    /// would turn a permanent entry into an ordinary one.
    ///
    /// # Errors
    /// If the process lacks `CAP_NET_ADMIN`, or the interface is gone.
    pub fn solicit(interface: u32, address: Ipv4Addr) -> io::Result<()> {
        let header = [[AF_INET as u8, 0, 0, 0], interface.to_ne_bytes(), [0, 0, NTF_USE, 0]].concat();
        let request = [header, encode(&[(NDA_DST, &address.octets())])].concat();
        Netlink::open(NETLINK_ROUTE)?.replace(RTM_NEWNEIGH, &request)
    }

    fn parse(reply: &[u8]) -> Option<Self> {
        let attributes = reply.get(HEADER_LEN..)?;
        let address = attribute(attributes, NDA_DST)?;
        let ipv4 = <[u8; 4]>::try_from(address).map(IpAddr::from);
        let mac = attribute(attributes, NDA_LLADDR).and_then(|bytes| bytes.try_into().ok()).map(MacAddr);
        let state = u16::from_ne_bytes(*reply.get(STATE_OFFSET..)?.first_chunk()?);
        let is_external = reply.get(FLAGS_OFFSET)? & NTF_EXT_LEARNED != 0;
        Some(Self {
            address: ipv4.or_else(|_| <[u8; 16]>::try_from(address).map(IpAddr::from)).ok()?,
            interface: u32_at(reply, INDEX_OFFSET)?,
            // The loopback interface has entries with zeros.
            mac: mac.filter(|mac| !mac.is_multicast() && *mac != MacAddr::default()),
            is_idle: matches!(state, NUD_NONE | NUD_STALE | NUD_FAILED) && !is_external,
        })
    }
}

/// A subscription to the changes of the neighbour table.
#[derive(Debug)]
pub struct Subscription(Socket);

impl Subscription {
    /// Subscribes.
    ///
    /// # Errors
    /// If the process may not open netlink sockets.
    pub fn open() -> io::Result<Self> {
        let socket =
            Socket::new(Domain::from(AF_NETLINK), Type::DGRAM.nonblocking(), Some(NETLINK_ROUTE.into()))?;
        bind(socket.as_raw_fd(), &NetlinkAddr::new(0, RTMGRP_NEIGH as u32))?;
        Ok(Self(socket))
    }

    /// Returns whether the entry of a watched address may have changed since the last call. Does not block.
    pub fn has_changed(&mut self, is_watched: impl Fn(IpAddr) -> bool) -> bool {
        let mut has_changed = false;
        let mut message = [0; 512];
        for _ in 0..MAX_NOTIFICATIONS {
            match self.0.read(&mut message) {
                Ok(len) => {
                    let entry = message.get(MESSAGE_HEADER_LEN..len).and_then(Neighbour::parse);
                    has_changed |= entry.is_some_and(|entry| is_watched(entry.address));
                }
                // Any other error says that the kernel has dropped notifications.
                Err(error) => return has_changed || error.kind() != io::ErrorKind::WouldBlock,
            }
        }
        has_changed
    }
}
