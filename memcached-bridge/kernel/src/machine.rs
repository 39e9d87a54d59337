//! The machine's interfaces and clock, and what the process may do.

use std::collections::HashMap;
use std::fs;
use std::net::Ipv4Addr;
use std::time::Duration;

use aya::util::KernelVersion;
use caps::{CapSet, Capability};
use fabric_dataplane::time::Nanos;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::libc::ARPHRD_ETHER;
use nix::net::if_::InterfaceFlags;
use nix::time::{ClockId, clock_gettime};

use crate::Error;

/// The capabilities that the programs need.
const CAPABILITIES: [Capability; 3] =
    [Capability::CAP_NET_ADMIN, Capability::CAP_PERFMON, Capability::CAP_BPF];

#[derive(Clone, Debug)]
pub(crate) struct Interface {
    pub(crate) name: String,
    pub(crate) index: u32,
    pub(crate) is_ethernet: bool,
    pub(crate) is_bond: bool,
    pub(crate) addresses: Vec<Ipv4Addr>,
}

/// Returns the interfaces with IPv4 addresses that other machines can reach.
pub(crate) fn interfaces() -> Vec<Interface> {
    let all: Vec<InterfaceAddress> = getifaddrs().into_iter().flatten().collect();
    let mut addresses: HashMap<&str, Vec<Ipv4Addr>> = HashMap::new();
    for found in &all {
        let address = found.address.and_then(|address| Some(address.as_sockaddr_in()?.ip()));
        // An address may have a label, such as `eth0:1`.
        let name = found.interface_name.split(':').next().unwrap_or_default();
        addresses.entry(name).or_default().extend(address.filter(|address| !address.is_loopback()));
    }
    let interface = |found: &InterfaceAddress| {
        let (name, link) = (found.interface_name.clone(), *found.address?.as_link_addr()?);
        let addresses = addresses.remove(name.as_str())?;
        Some(Interface {
            name,
            index: link.ifindex() as u32,
            is_ethernet: link.hatype() == ARPHRD_ETHER,
            is_bond: found.flags.contains(InterfaceFlags::IFF_MASTER),
            addresses,
        })
    };
    all.iter().filter_map(interface).filter(|interface| !interface.addresses.is_empty()).collect()
}

/// Reads the clock that the programs use.
pub(crate) fn now() -> Nanos {
    Nanos(0) + clock_gettime(ClockId::CLOCK_MONOTONIC).map(Duration::from).unwrap_or_default()
}

pub(crate) fn is_linux(major: u8, minor: u8) -> bool {
    KernelVersion::current().is_ok_and(|version| version >= KernelVersion::new(major, minor, 0))
}

pub(crate) fn check_kernel() -> Result<(), Error> {
    if !is_linux(6, 1) {
        return Err(Error::OldKernel);
    }
    // A socket in TIME-WAIT remembers the jump of the time stamps, and refuses a new connection from the same port. The client's reset must end it.
    if fs::read_to_string("/proc/sys/net/ipv4/tcp_rfc1337").is_ok_and(|value| value.trim() != "0") {
        return Err(Error::Rfc1337);
    }
    // The programs go by the host's clock. With another clock in the node, offers would end at a wrong time.
    let offsets = fs::read_to_string("/proc/self/timens_offsets").unwrap_or_default();
    if offsets.contains(|digit| matches!(digit, '1'..='9')) { Err(Error::OtherClock) } else { Ok(()) }
}

pub(crate) fn check_capabilities() -> Result<(), Error> {
    let effective = caps::read(None, CapSet::Effective).unwrap_or_default();
    let lacking = CAPABILITIES.iter().filter(|capability| !effective.contains(capability));
    let lacking: Vec<String> = lacking.map(ToString::to_string).collect();
    if lacking.is_empty() { Ok(()) } else { Err(Error::Capabilities(lacking.join(", "))) }
}
