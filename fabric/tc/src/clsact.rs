//! The qdisc `clsact`, which filters need. While an interface has it, nobody can add the qdisc `ingress`.
//!
//! The process that removes the last filter may not be the one that has added the qdisc, for example after an upgrade. So the node marks
//! its qdisc with an empty chain, which ends with that qdisc.

use std::io;

use aya::programs::tc;
use fabric_netlink::{Netlink, attribute, encode};
use nix::libc::{NETLINK_ROUTE, RTM_DELQDISC, RTM_GETTFILTER, TCA_KIND};
use nix::net::if_::if_nametoindex;

use crate::HANDLE_MAJOR;

/// The size of `struct tcmsg`, which precedes the attributes.
pub(crate) const HEADER_LEN: usize = 20;
/// The parent of the filters at the ingress hook.
pub(crate) const INGRESS: u32 = 0xffff_fff2;
/// The parent of the filters at the egress hook.
const EGRESS: u32 = 0xffff_fff3;
/// The parent of the qdisc itself.
const QDISC: u32 = 0xffff_fff1;
/// The attribute with the number of a chain.
pub(crate) const TCA_CHAIN: u16 = 11;
const RTM_NEWCHAIN: u16 = 100;
const RTM_GETCHAIN: u16 = 102;
/// The number of the chain that marks a qdisc of the node.
const MARK_CHAIN: [u8; 4] = (HANDLE_MAJOR as u32).to_ne_bytes();

/// Adds the qdisc, unless the interface with this index has one. A failure shows when a filter is added.
pub(crate) fn add(interface: u32) {
    if tc::qdisc_add_clsact(interface).is_ok() {
        // Without its mark, the qdisc just stays.
        _ = mark(interface);
    }
}

fn mark(interface: u32) -> io::Result<()> {
    let request = request(interface, INGRESS, &[(TCA_CHAIN, &MARK_CHAIN)]);
    Netlink::open(NETLINK_ROUTE)?.replace(RTM_NEWCHAIN, &request)
}

/// The qdisc of an interface. Dropping this removes the qdisc, if a node has added it and it has no filters.
pub(crate) struct Clsact {
    interface: u32,
}

impl Clsact {
    /// Returns `None` if the interface is missing.
    pub(crate) fn of(interface: &str) -> Option<Self> {
        Some(Self { interface: if_nametoindex(interface).ok()? })
    }

    fn is_marked(&self) -> io::Result<bool> {
        let mut is_marked = false;
        Netlink::open(NETLINK_ROUTE)?.dump(
            RTM_GETCHAIN,
            &request(self.interface, INGRESS, &[]),
            |chain| {
                let attributes = chain.get(HEADER_LEN..).unwrap_or_default();
                is_marked |= attribute(attributes, TCA_CHAIN) == Some(&MARK_CHAIN);
            },
        )?;
        Ok(is_marked)
    }

    fn has_filters(&self, hook: u32) -> io::Result<bool> {
        let mut has_filters = false;
        let request = request(self.interface, hook, &[]);
        Netlink::open(NETLINK_ROUTE)?.dump(RTM_GETTFILTER, &request, |_| has_filters = true)?;
        Ok(has_filters)
    }

    fn remove_if_unused(&self) -> io::Result<()> {
        if !self.is_marked()? || self.has_filters(INGRESS)? || self.has_filters(EGRESS)? {
            return Ok(());
        }
        let request = request(self.interface, QDISC, &[(TCA_KIND, b"clsact\0")]);
        Netlink::open(NETLINK_ROUTE)?.delete(RTM_DELQDISC, &request)
    }
}

impl Drop for Clsact {
    fn drop(&mut self) {
        // The interface may be gone.
        _ = self.remove_if_unused();
    }
}

/// Returns a `struct tcmsg` for the children of `parent`, followed by attributes.
pub(crate) fn request(interface: u32, parent: u32, attributes: &[(u16, &[u8])]) -> Vec<u8> {
    let header = [0, interface, 0, parent, 0].map(u32::to_ne_bytes);
    [header.as_flattened(), &encode(attributes)].concat()
}
