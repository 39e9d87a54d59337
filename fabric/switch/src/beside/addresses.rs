//! Reads the IPv4 addresses of an interface, and keeps the VIPs among them, so that the kernel answers their ARP and TCP.
//!
//! The node adds each VIP with a short lifetime, and renews it. So the VIPs of a killed node vanish by themselves.

use std::io;
use std::net::Ipv4Addr;

use fabric_netlink::{Netlink, attribute, encode, u32_at};
use nix::libc::{
    AF_INET, IFA_CACHEINFO, IFA_F_SECONDARY, IFA_LOCAL, NETLINK_ROUTE, RTM_DELADDR, RTM_GETADDR, RTM_NEWADDR,
};

/// The lifetime of a VIP, in seconds.
const LIFETIME_S: u32 = 15;
/// A VIP is renewed when it has this many seconds left.
const RENEW_AT_S: u32 = 10;
/// The prefix length of a VIP.
const PREFIX_LEN: u8 = 32;
/// The size of `struct ifaddrmsg`, which precedes the attributes.
const HEADER_LEN: usize = 8;
/// The offset of the address's flags in the header.
const FLAGS_OFFSET: usize = 2;
/// The offset of the valid lifetime in `struct ifa_cacheinfo`.
const LIFETIME_OFFSET: usize = 4;

/// The IPv4 addresses of one interface, as they were when they were read.
pub(super) struct Addresses {
    interface: u32,
    /// In the kernel's order. The first one is the host's address for programs such as `hostname -I`, and the source of its broadcasts.
    entries: Vec<Entry>,
}

struct Entry {
    address: Ipv4Addr,
    /// The remaining lifetime in seconds, which is `u32::MAX` for a permanent address.
    lifetime_s: u32,
    /// Whether an earlier address has the same subnet. Linux lists such addresses behind all others.
    is_secondary: bool,
}

impl Addresses {
    /// Reads the addresses of the interface with this index.
    pub(super) fn read(interface: u32) -> io::Result<Self> {
        let mut entries = Vec::new();
        let netlink = Netlink::open(NETLINK_ROUTE)?.strict()?;
        netlink.dump(RTM_GETADDR, &header(interface, 0), |reply| entries.extend(parse(reply)))?;
        Ok(Self { interface, entries })
    }

    pub(super) fn contains(&self, address: Ipv4Addr) -> bool {
        self.lifetime_s(address).is_some()
    }

    /// Keeps `vip` behind the node's address `own`, and removes it while that is missing. So a VIP never stays the host's first address.
    /// An address that the operator has added lives longer than a VIP, and stays as it is.
    pub(super) fn hold(&self, vip: Ipv4Addr, own: Ipv4Addr) -> io::Result<()> {
        if !self.contains(own) {
            return self.remove(vip);
        }
        match self.lifetime_s(vip) {
            Some(..=LIFETIME_S) if self.precedes(vip, own) => {
                self.remove(vip)?;
                self.renew(vip)
            }
            None | Some(..=RENEW_AT_S) => self.renew(vip),
            Some(_) => Ok(()),
        }
    }

    /// Returns whether `vip` comes before `own`, and would follow it if it were added anew.
    fn precedes(&self, vip: Ipv4Addr, own: Ipv4Addr) -> bool {
        let mut from_vip = self.entries.iter().skip_while(|entry| entry.address != vip).skip(1);
        from_vip.any(|entry| entry.address == own && !entry.is_secondary)
    }

    /// Adds `vip`, or begins its lifetime anew.
    fn renew(&self, vip: Ipv4Addr) -> io::Result<()> {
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
        self.entries.iter().filter(|entry| entry.address == address).map(|entry| entry.lifetime_s).max()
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

fn parse(reply: &[u8]) -> Option<Entry> {
    let attributes = reply.get(HEADER_LEN..)?;
    let address: [u8; 4] = attribute(attributes, IFA_LOCAL)?.try_into().ok()?;
    Some(Entry {
        address: address.into(),
        lifetime_s: u32_at(attribute(attributes, IFA_CACHEINFO)?, LIFETIME_OFFSET)?,
        is_secondary: u32::from(reply[FLAGS_OFFSET]) & IFA_F_SECONDARY != 0,
    })
}
