//! The rules as commands of nft(8).
//!
//! Diverted packets get the [`MARK`], by which the kernel routes them to its own sockets. The table `ip smartswitch` marks those that
//! are sent to the host's MAC address. The table `bridge smartswitch` marks those that cross a Linux bridge, and does there what
//! [`Divert`](super::Divert) does on the packet path.
//!
//! Each hook costs all other traffic CPU time, and with `br_netfilter` bridged frames pass the hook of `ip`, too. So a table has a
//! hook only if it has rules, and its first rule lets packets of other ports go.
//!
//! Both fail open. The kernel deletes the tables when the process that made them ends. And each rule needs an entry of the set
//! `lease`, which expires unless the node [renews](renewal) it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::SocketAddrV4;

use ipnet::Ipv4Net;

use super::{RELAY_PORTS, RELAY_TTL, Rules};
use crate::packet::MacAddr;

/// The firewall mark of diverted packets.
pub const MARK: u32 = 83;
/// Seconds for which the rules outlast a node that hangs.
const LEASE_S: u32 = 8;
/// Type and code of "fragmentation needed". They stand where TCP has the source port.
const TOO_BIG: u16 = 0x0304;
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
///
/// `is_next_hop` tells whether packets for the servers come to the host's MAC address: it is a router, or a port of the packet path.
pub fn ruleset(rules: &Rules, bridges: &[Bridge], is_next_hop: bool) -> String {
    let mark = format!("meta mark set {MARK} accept");
    let routed = matches(rules, "").filter(|_| is_next_hop).map(|rule| format!("{rule} {mark}")).collect();
    let (mut bridged, not_returned) = (Vec::new(), format!(" ip ttl >= {RELAY_TTL}"));
    for Bridge { address, mac, ports } in bridges {
        // `ether type` keeps frames with a VLAN tag out.
        let here = format!("ether type ip iif {} ip saddr != {}", set(ports), address.addr());
        let action = format!("meta pkttype set host ether daddr set {mac} {mark}");
        let rules = rules.within(*address);
        bridged.extend(matches(&rules, &not_returned).map(|rule| format!("{rule} {here} {action}")));
    }
    let ports = rules.0.keys().map(SocketAddrV4::port).collect();
    let [ip, bridge] = TABLES;
    [table(ip, &ports, routed), table(bridge, &ports, bridged)].concat().join("; ")
}

/// Returns the commands that replace the rules of one table. `ports` are those of the servers.
fn table((table, priority): (&str, &str), ports: &BTreeSet<u16>, rules: Vec<String>) -> Vec<String> {
    let mut commands = vec![
        format!("add table {table} {{ flags owner; }}"),
        format!("add set {table} lease {{ type inet_proto; flags timeout; }}"),
        format!("add chain {table} divert {{ type filter hook prerouting priority {priority}; }}"),
        format!("add chain {table} too_big"),
        format!("flush chain {table} divert"),
        format!("flush chain {table} too_big"),
    ];
    if rules.is_empty() {
        commands.push(format!("delete chain {table} divert"));
        return commands;
    }
    let sources = set(ports | &BTreeSet::from([TOO_BIG]));
    let first = [
        format!("divert th dport != {} th sport != {sources} accept", set(ports)),
        "divert ip protocol icmp icmp type 3 icmp code 4 @th,136,8 6 goto too_big".to_owned(),
    ];
    commands.extend(first.into_iter().chain(rules).map(|rule| format!("add rule {table} {rule}")));
    commands
}

/// Returns one line that keeps the rules in force for some seconds more.
pub fn renewal() -> String {
    let entries = format!("{{ tcp timeout {LEASE_S}s, icmp timeout {LEASE_S}s }}");
    TABLES
        .map(|(table, _)| format!("flush set {table} lease; add element {table} lease {entries}"))
        .join("; ")
}

/// Returns the chain and the conditions of each rule. Servers with the same clients share one lookup.
/// `to_server` has further conditions for the packets of clients.
fn matches(rules: &Rules, to_server: &str) -> impl Iterator<Item = String> {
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
        found.push(format!("divert ip daddr . tcp dport {ends} ip saddr {networks}{to_server}"));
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
