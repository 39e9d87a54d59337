//! The node beside the kernel: at a Linux bridge, or at any other interface of its host. The worker gets only named and filtered
//! datagrams, through one `veth`. So the host keeps its network while the node is down.
//!
//! The worker is a node on one port. The host's kernel has all ARP and TCP. `fabric_dpdk::beside` has the TC programs between them.
//!
//! | module | what it has |
//! |---|---|
//! | `filtered` | the ports whose datagrams the filters get, and the counts of those that they miss |
//! | [`neighbours`] | the kernel's neighbour table, which has the MAC addresses of other hosts |
//! | `diversion` | follows the interface, and keeps the programs on it (feature `dpdk`) |
//! | `generation` | lets two processes use one interface, but only for an upgrade (feature `dpdk`) |
//! | `veth` | the interface pair that leads to the worker (feature `dpdk`) |
//! | `handback` | the worker's last function (feature `dpdk`) |
//! | `addresses` | the addresses of the interface, and the VIPs among them (feature `dpdk`) |
//! | `inspection` | finds a firewall, a TC program or another host that is in the way (feature `dpdk`) |
//! | `interfaces` | the kernel's description of an interface and of a bridge's ports (feature `dpdk`) |

#[cfg(feature = "dpdk")]
mod addresses;
#[cfg(feature = "dpdk")]
mod diversion;
mod filtered;
#[cfg(feature = "dpdk")]
mod generation;
#[cfg(feature = "dpdk")]
mod handback;
#[cfg(feature = "dpdk")]
pub(crate) mod inspection;
#[cfg(feature = "dpdk")]
mod interfaces;
pub mod neighbours;
#[cfg(feature = "dpdk")]
mod veth;

pub use filtered::{FilteredPorts, KernelCounts};
#[cfg(feature = "dpdk")]
pub(crate) use {
    diversion::{Diversion, Location, probe},
    handback::Handback,
    veth::device,
};
#[cfg(feature = "dpdk")]
pub use {inspection::warn_of_conflicts, veth::VethError};

/// Does nothing, because this build has no packet path.
#[cfg(not(feature = "dpdk"))]
pub fn warn_of_conflicts(
    _document: &node_part::config::Document<'_>,
    _config: &crate::Config,
    _vips: &[node_part::config::Located<std::net::Ipv4Addr>],
) {
}
