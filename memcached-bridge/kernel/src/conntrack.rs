//! Finds the interfaces on which conntrack would see sequence numbers that do not match.
//!
//! conntrack normally runs between the TC hooks and the socket, and sees the socket's numbers in both directions. On a bridge, `br_netfilter`
//! and `nf_conntrack_bridge` run it before the bridge's TC ingress hook. It then sees the client's numbers inbound and the socket's outbound,
//! and a stateful firewall drops the segments as invalid.

use std::fs;
use std::path::Path;

use fabric_netlink::{Netlink, attribute, u32_at};
use nix::libc::{
    IFLA_INFO_DATA, IFLA_INFO_KIND, IFLA_LINK, IFLA_LINK_NETNSID, IFLA_LINKINFO, NETLINK_ROUTE, RTM_GETLINK,
    RTM_NEWLINK,
};

/// A bridge's own switch for `br_netfilter`.
const IFLA_BR_NF_CALL_IPTABLES: u16 = 36;
/// The size of `struct ifinfomsg`.
const INFO_BYTES: usize = 16;
/// Linux stacks at most so many interfaces (`MAX_NEST_DEV`).
const MAX_DEPTH: usize = 8;

/// Returns whether netfilter's connection tracking sees an interface's frames before the eBPF programs at its TC hook do.
pub(crate) fn runs_before_hook(interface: u32) -> bool {
    let is_set =
        |name| fs::read_to_string(format!("/proc/sys/net/{name}")).is_ok_and(|value| value.trim() != "0");
    is_set("netfilter/nf_conntrack_count")
        && bridge_of(interface).is_some_and(|bridge| {
            bridge.calls_iptables
                || is_set("bridge/bridge-nf-call-iptables")
                || Path::new("/sys/module/nf_conntrack_bridge").exists()
        })
}

struct Bridge {
    calls_iptables: bool,
}

/// Returns the bridge that an interface is, or is stacked on, as a VLAN can be. `/sys` may show another network namespace, so this asks netlink.
fn bridge_of(mut interface: u32) -> Option<Bridge> {
    let mut netlink = Netlink::open(NETLINK_ROUTE).ok()?;
    for _ in 0..MAX_DEPTH {
        let mut request = [0; INFO_BYTES];
        request[4..8].copy_from_slice(&interface.to_ne_bytes());
        let link = netlink.request(RTM_GETLINK, &request, RTM_NEWLINK).ok()??.get(INFO_BYTES..)?;
        let info = attribute(link, IFLA_LINKINFO)?;
        if attribute(info, IFLA_INFO_KIND)? == b"bridge\0" {
            let switch =
                attribute(info, IFLA_INFO_DATA).and_then(|data| attribute(data, IFLA_BR_NF_CALL_IPTABLES));
            return Some(Bridge { calls_iptables: switch.is_some_and(|switch| switch != [0]) });
        }
        let lower = attribute(link, IFLA_LINK).filter(|_| attribute(link, IFLA_LINK_NETNSID).is_none())?;
        interface = u32_at(lower, 0)?;
    }
    None
}
