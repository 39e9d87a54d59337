//! Brings content to the packet path: the workers of the switch answer Interests for files.

use std::sync::Arc;

use fabric_interests::Node;
use ipnet::{IpNet, Ipv4Net};

use crate::interests::Interests;

/// Prepares the workers of a switch. `None` if the node serves content to no other host, or has no address at which clients
/// reach its kernel, which tells them the MAC address.
pub(crate) fn open(
    content: &crate::Config,
    switch: &fabric_switch::Config,
) -> std::io::Result<Option<Arc<Interests>>> {
    let Some(address) = switch.address else { return Ok(None) };
    if !switch.host_has_address() {
        return Ok(None);
    }
    // A packet from the network with a loopback address is forged.
    let from_network = |client: &IpNet| match client {
        IpNet::V4(network) if !network.addr().is_loopback() => Some(*network),
        _ => None,
    };
    let clients: Vec<Ipv4Net> = content.clients.iter().filter_map(from_network).collect();
    if clients.is_empty() {
        return Ok(None);
    }
    Interests::new(
        Node { vlan: switch.vlan.unwrap_or(0), mac: switch.mac, address, clients },
        switch.cores.len(),
        switch.beside.is_none(),
    )
    .map(|interests| Some(Arc::new(interests)))
}
