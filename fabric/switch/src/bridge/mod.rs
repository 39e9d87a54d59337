//! The node beside a Linux bridge. The bridge switches, and the worker gets only named and filtered datagrams, through one `veth`.
//! So the rack keeps its network while the node is down.
//!
//! The worker is a node on one port. The host's kernel has all ARP and TCP. `fabric_dpdk::bridge` has the TC programs between them.
//!
//! | module | what it has |
//! |---|---|
//! | `filtered` | the ports whose datagrams the filters get |
//! | `upkeep` | follows the bridge, and keeps the programs on its interfaces (feature `dpdk`) |
//! | `veth` | the interface pair that leads to the worker (feature `dpdk`) |
//! | `handback` | the worker's last function (feature `dpdk`) |
//! | `addresses` | the addresses of the bridge, and the VIPs among them (feature `dpdk`) |
//! | `interfaces` | the kernel's description of the bridge and its ports (feature `dpdk`) |

#[cfg(feature = "dpdk")]
mod addresses;
mod filtered;
#[cfg(feature = "dpdk")]
mod handback;
#[cfg(feature = "dpdk")]
mod interfaces;
#[cfg(feature = "dpdk")]
mod upkeep;
#[cfg(feature = "dpdk")]
mod veth;

pub use filtered::FilteredPorts;
#[cfg(feature = "dpdk")]
pub use veth::VethError;
#[cfg(feature = "dpdk")]
pub(crate) use {
    handback::Handback,
    upkeep::{Bridge, probe},
    veth::device,
};
