//! Reads the IPv4 addresses of an interface, and keeps the VIPs among them, so that the kernel answers their ARP and TCP.
//!
//! The node adds each VIP with a short lifetime, and renews it. So the VIPs of a killed node vanish by themselves.

use std::io;
use std::net::Ipv4Addr;

use fabric_netlink::{Netlink, attribute, encode, u32_at};
use nix::libc::{AF_INET, IFA_CACHEINFO, IFA_LOCAL, NETLINK_ROUTE, RTM_DELADDR, RTM_GETADDR, RTM_NEWADDR};

/// The lifetime of a VIP, in seconds.
const LIFETIME_S: u32 = 15;
/// A VIP is renewed when it has this many seconds left.
const RENEW_AT_S: u32 = 10;
/// The prefix length of a VIP.
const PREFIX_LEN: u8 = 32;
/// The size of `struct ifaddrmsg`, which precedes the attributes.
const HEADER_LEN: usize = 8;
/// The offset of the interface's index in the header.
const INDEX_OFFSET: usize = 4;
/// The offset of the valid lifetime in `struct ifa_cacheinfo`.
const LIFETIME_OFFSET: usize = 4;

/// The IPv4 addresses of one interface, as they were when they were read.
pub(super) struct Addresses {
    interface: u32,
    /// Each address with its remaining lifetime in seconds, which is `u32::MAX` for a permanent one.
    lifetimes: Vec<(Ipv4Addr, u32)>,
}

impl Addresses {
    /// Reads the addresses of the interface with this index.
    pub(super) fn read(interface: u32) -> io::Result<Self> {
        let mut lifetimes = Vec::new();
        Netlink::open(NETLINK_ROUTE)?.dump(RTM_GETADDR, &header(interface, 0), |reply| {
            if u32_at(reply, INDEX_OFFSET) == Some(interface) {
                lifetimes.extend(parse(reply));
            }
        })?;
        Ok(Self { interface, lifetimes })
    }

    pub(super) fn contains(&self, address: Ipv4Addr) -> bool {
        self.lifetime_s(address).is_some()
    }

    /// Adds `vip`, or renews it if it ends soon. An address that the operator has added lives longer, and so stays as it is.
    pub(super) fn renew(&self, vip: Ipv4Addr) -> io::Result<()> {
        if self.lifetime_s(vip).is_some_and(|lifetime_s| lifetime_s > RENEW_AT_S) {
            return Ok(());
        }
        // The preferred and the valid lifetime, and two time stamps that the kernel sets.
        let lifetimes = [LIFETIME_S, LIFETIME_S, 0, 0].map(u32::to_ne_bytes);
        let request = self.request(&[(IFA_LOCAL, &vip.octets()), (IFA_CACHEINFO, lifetimes.as_flattened())]);
        Netlink::open(NETLINK_ROUTE)?.replace(RTM_NEWADDR, &request)
    }

    /// Removes `vip`, unless the operator has added it.
    pub(super) fn remove(&self, vip: Ipv4Addr) -> io::Result<()> {
        if self.lifetime_s(vip).is_none_or(|lifetime_s| lifetime_s > LIFETIME_S) {
            return Ok(());
        }
        Netlink::open(NETLINK_ROUTE)?.delete(RTM_DELADDR, &self.request(&[(IFA_LOCAL, &vip.octets())]))
    }

    fn lifetime_s(&self, address: Ipv4Addr) -> Option<u32> {
        self.lifetimes.iter().filter(|(found, _)| *found == address).map(|(_, lifetime_s)| *lifetime_s).max()
    }

    /// Returns a request that concerns a VIP of the interface.
    fn request(&self, attributes: &[(u16, &[u8])]) -> Vec<u8> {
        [header(self.interface, PREFIX_LEN), encode(attributes)].concat()
    }
}

/// Returns a `struct ifaddrmsg` for IPv4, with global scope.
fn header(interface: u32, prefix_len: u8) -> Vec<u8> {
    [[AF_INET as u8, prefix_len, 0, 0], interface.to_ne_bytes()].concat()
}

fn parse(reply: &[u8]) -> Option<(Ipv4Addr, u32)> {
    let attributes = reply.get(HEADER_LEN..)?;
    let address: [u8; 4] = attribute(attributes, IFA_LOCAL)?.try_into().ok()?;
    Some((address.into(), u32_at(attribute(attributes, IFA_CACHEINFO)?, LIFETIME_OFFSET)?))
}
