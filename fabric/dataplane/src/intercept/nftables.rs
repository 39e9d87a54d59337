//! The rules as commands of nft(8).
//!
//! The table `ip smartswitch` gives diverted packets the [`MARK`], by which the kernel routes them to its own sockets. The table
//! `bridge smartswitch` does on a Linux bridge what [`Divert`](super::Divert) does on the packet path.
//!
//! Both fail open. The kernel deletes the tables when the process that made them ends. And each rule needs an entry of the set
//! `lease`, which expires unless the node [renews](renewal) it.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddrV4;

use ipnet::Ipv4Net;

use super::{RELAY_PORTS, Rules};
use crate::packet::MacAddr;

/// The firewall mark of diverted packets.
pub const MARK: u32 = 83;
/// Seconds for which the rules outlast a node that hangs.
const LEASE_S: u32 = 8;
/// Each table with the priority of its chain.
const TABLES: [(&str, &str); 2] = [("ip smartswitch", "mangle"), ("bridge smartswitch", "filter")];

/// One address of a Linux bridge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bridge {
    /// The host's address on the bridge, with the prefix length of its network.
    pub address: Ipv4Net,
    /// The host's MAC address on the bridge.
    pub mac: MacAddr,
    /// The interface indexes of its ports. At least one.
    pub ports: Vec<u32>,
}

/// Returns one line that replaces all rules in one transaction. They need a [`renewal`] to take effect.
pub fn ruleset(rules: &Rules, bridges: &[Bridge]) -> String {
    let mut commands = Vec::new();
    for (table, priority) in TABLES {
        commands.extend([
            format!("add table {table} {{ flags owner; }}"),
            format!("add set {table} lease {{ type inet_proto; flags timeout; }}"),
            format!("add chain {table} divert {{ type filter hook prerouting priority {priority}; }}"),
            format!("add chain {table} too_big"),
            format!("flush chain {table} divert"),
            format!("flush chain {table} too_big"),
            format!(
                "add rule {table} divert ip protocol icmp icmp type 3 icmp code 4 @th,136,8 6 goto too_big"
            ),
        ]);
    }
    let [(ip, _), (bridge, _)] = TABLES;
    commands.extend(matches(rules).map(|rule| format!("add rule {ip} {rule} meta mark set {MARK} accept")));
    for Bridge { address, mac, ports } in bridges {
        // `ether type` keeps frames with a VLAN tag out.
        let here = format!("ether type ip iif {} ip saddr != {}", set(ports), address.addr());
        let action = format!("meta pkttype set host ether daddr set {mac} accept");
        let rules = rules.within(*address);
        commands.extend(matches(&rules).map(|rule| format!("add rule {bridge} {rule} {here} {action}")));
    }
    commands.join("; ")
}

/// Returns one line that keeps the rules in force for some seconds more.
pub fn renewal() -> String {
    let entries = format!("{{ tcp timeout {LEASE_S}s, icmp timeout {LEASE_S}s }}");
    TABLES
        .map(|(table, _)| format!("flush set {table} lease; add element {table} lease {entries}"))
        .join("; ")
}

/// Returns the chain and the conditions of each rule. Servers with the same clients share one lookup.
fn matches(rules: &Rules) -> impl Iterator<Item = String> {
    let mut groups: BTreeMap<Vec<Ipv4Net>, Vec<SocketAddrV4>> = BTreeMap::new();
    rules
        .0
        .iter()
        .for_each(|(server, clients)| groups.entry(Ipv4Net::aggregate(clients)).or_default().push(*server));
    let relay = format!("{}-{}", RELAY_PORTS.start, RELAY_PORTS.end - 1);
    let mut found = Vec::new();
    for (clients, servers) in groups {
        let ends = set(servers.iter().map(|server| format!("{} . {}", server.ip(), server.port())));
        let range = |net: &Ipv4Net| format!("{}-{}", net.network().to_bits(), net.broadcast().to_bits());
        let (networks, ranges) = (set(&clients), set(clients.iter().map(range)));
        found.push(format!("divert ip daddr . tcp dport {ends} ip saddr {networks}"));
        found.push(format!("divert tcp dport {relay} ip saddr . tcp sport {ends} ip daddr {networks}"));
        // The quoted packet has its addresses at the bits 160 and 192 of the message, and its ports at 224 and 240.
        for server in servers {
            let (address, port) = (server.ip().to_bits(), server.port());
            found.push(format!("too_big @th,160,32 {address} @th,224,16 {port} @th,192,32 {ranges}"));
            found.push(format!(
                "too_big @th,192,32 {address} @th,240,16 {port} @th,160,32 {ranges} @th,224,16 {relay}"
            ));
        }
    }
    found.into_iter().map(|rule| rule + " ip protocol @lease")
}

fn set(elements: impl IntoIterator<Item: Display>) -> String {
    format!(
        "{{ {} }}",
        elements.into_iter().map(|element| element.to_string()).collect::<Vec<_>>().join(", ")
    )
}
