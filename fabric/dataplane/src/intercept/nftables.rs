//! The rules as commands of nft(8).
//!
//! Diverted packets get the [`MARK`], by which the kernel routes them to its own sockets. The table `ip smartswitch` marks those that
//! are sent to the host's MAC address. The table `bridge smartswitch` marks those that cross a Linux bridge, and does there what
//! [`Divert`](super::Divert) does on the packet path.
//!
//! Each hook costs all other traffic CPU time, and with `br_netfilter` bridged frames pass the hook of `ip`, too. So a table has a
//! hook only if it has rules, and its first rule lets packets of other ports go.
//!
//! The sets `own` and `foreign` of the bridge's table do the work of [`Relays`](super::Relays). A bridge cannot look up sockets, and a
//! relayed connection may leave by another interface. So the node claims a source with a datagram, which the chain `claim` takes.
//!
//! Both tables fail open. The kernel deletes the tables when the process that made them ends. And each rule needs an entry of the set
//! `lease`, which expires unless the node [renews](renewal) it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::{Ipv4Addr, SocketAddrV4};

use ipnet::Ipv4Net;

use super::{CLAIM_S, FOREIGN_S, MAX_RELAYS, OWN_S, RELAY_PORTS, RELAY_TTL, Rules};
use crate::packet::MacAddr;

/// The firewall mark of diverted packets.
pub const MARK: u32 = 83;
/// The destination of a claim: an empty UDP datagram from the claimed source, sent on a bridge with the [`MARK`]. It never leaves the host.
pub const CLAIM_TO: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::BROADCAST, 9);
/// Seconds for which the rules outlast a node that hangs.
const LEASE_S: u32 = 8;
/// Type and code of "fragmentation needed". They stand where TCP has the source port.
const TOO_BIG: u16 = 0x0304;

// Addresses with their ports, as keys of `own` and `foreign`. nft has no names for the fields that an ICMP message quotes, and all keys
// of a set need one type. So all are raw offsets. Relayed packets have no IP options.
const SOURCE: &str = "@nh,96,32 . @nh,160,16";
const DESTINATION: &str = "@nh,128,32 . @nh,176,16";
const QUOTED_SOURCE: &str = "@th,160,32 . @th,224,16";
const QUOTED_DESTINATION: &str = "@th,192,32 . @th,240,16";

struct Table {
    name: &'static str,
    /// The sets of relayed connections.
    sets: &'static [&'static str],
    /// Each chain, with its hook and priority if it has one.
    chains: &'static [(&'static str, Option<&'static str>)],
}

const IP: Table = Table {
    name: "ip smartswitch",
    sets: &[],
    chains: &[("divert", Some("prerouting priority mangle")), ("too_big", None)],
};
const BRIDGE: Table = Table {
    name: "bridge smartswitch",
    sets: &["own", "foreign"],
    chains: &[
        ("divert", Some("prerouting priority filter")),
        ("too_big", None),
        ("relayed", None),
        ("claim", Some("output priority filter")),
    ],
};

/// One address of a Linux bridge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bridge {
    /// The name of its interface.
    pub name: String,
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
    let routed = matches(rules, false).filter(|_| is_next_hop).map(|rule| format!("{rule} {mark}")).collect();
    let mut bridged = Vec::new();
    for Bridge { address, mac, ports, .. } in bridges {
        // `ether type` keeps frames with a VLAN tag out.
        let here = format!("ether type ip iif {}", set(ports));
        let action =
            format!("ip saddr != {} meta pkttype set host ether daddr set {mac} {mark}", address.addr());
        let rules = rules.within(*address);
        bridged.extend(matches(&rules, true).map(|rule| format!("{rule} {here} {action}")));
        if !rules.0.is_empty() {
            let relayed =
                format!("ip ttl <= {RELAY_TTL} tcp sport {} ip saddr {}", relay_ports(), address.trunc());
            bridged.push(format!(
                "divert {relayed} ip daddr . tcp dport {} {here} goto relayed",
                ends(rules.0.keys())
            ));
        }
    }
    if !bridged.is_empty() {
        bridged.extend(owner_rules());
    }
    let ports = rules.0.keys().map(SocketAddrV4::port).collect();
    [IP.replace(&ports, routed), BRIDGE.replace(&ports, bridged)].concat().join("; ")
}

impl Table {
    /// Returns the commands that replace the rules. `ports` are those of the servers.
    fn replace(&self, ports: &BTreeSet<u16>, rules: Vec<String>) -> Vec<String> {
        let table = self.name;
        let mut commands = vec![
            format!("add table {table} {{ flags owner; }}"),
            format!("add set {table} lease {{ type inet_proto; flags timeout; }}"),
        ];
        let relays = format!("{{ typeof {SOURCE}; flags dynamic, timeout; size {MAX_RELAYS}; }}");
        commands.extend(self.sets.iter().map(|name| format!("add set {table} {name} {relays}")));
        for (chain, hook) in self.chains {
            let kind = hook.map(|hook| format!(" {{ type filter hook {hook}; }}")).unwrap_or_default();
            commands
                .extend([format!("add chain {table} {chain}{kind}"), format!("flush chain {table} {chain}")]);
            commands.extend(
                (hook.is_some() && rules.is_empty()).then(|| format!("delete chain {table} {chain}")),
            );
        }
        if rules.is_empty() {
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
}

/// Returns the rules that fill the sets `own` and `foreign`.
fn owner_rules() -> [String; 4] {
    let update = |name: &str, seconds: u32| format!("update @{name} {{ {SOURCE} timeout {seconds}s }}");
    let is_claim = format!("meta mark {MARK} ip daddr {} udp dport {}", CLAIM_TO.ip(), CLAIM_TO.port());
    [
        format!("claim {is_claim} delete @foreign {{ {SOURCE} }} {}", update("own", CLAIM_S)),
        // A full set ends the rule above.
        format!("claim {is_claim} drop"),
        format!("relayed {SOURCE} @own {} accept", update("own", OWN_S)),
        format!("relayed {}", update("foreign", FOREIGN_S)),
    ]
}

/// Returns one line that keeps the rules in force for some seconds more.
pub fn renewal() -> String {
    let entries = format!("{{ tcp timeout {LEASE_S}s, icmp timeout {LEASE_S}s }}");
    [IP.name, BRIDGE.name]
        .map(|table| format!("flush set {table} lease; add element {table} lease {entries}"))
        .join("; ")
}

/// Returns the chain and the conditions of each rule. Servers with the same clients share one lookup.
/// On a bridge, the rules leave out relayed packets and the replies to foreign ones.
fn matches(rules: &Rules, is_bridge: bool) -> impl Iterator<Item = String> {
    let mut groups: BTreeMap<Vec<Ipv4Net>, Vec<SocketAddrV4>> = BTreeMap::new();
    rules
        .0
        .iter()
        .for_each(|(server, clients)| groups.entry(Ipv4Net::aggregate(clients)).or_default().push(*server));
    let [not_relayed, not_foreign, not_about_relayed, not_about_foreign] = [
        format!(" ip ttl > {RELAY_TTL}"),
        format!(" {DESTINATION} != @foreign"),
        format!(" {QUOTED_DESTINATION} != @own {QUOTED_DESTINATION} != @foreign"),
        format!(" {QUOTED_SOURCE} != @foreign"),
    ]
    .map(|condition| if is_bridge { condition } else { String::new() });
    let relay = relay_ports();
    let mut found = Vec::new();
    for (clients, servers) in groups {
        let ends = ends(&servers);
        let range = |net: &Ipv4Net| format!("{}-{}", net.network().to_bits(), net.broadcast().to_bits());
        let (networks, ranges) = (set(&clients), set(clients.iter().map(range)));
        found.push(format!("divert ip daddr . tcp dport {ends} ip saddr {networks}{not_relayed}"));
        found.push(format!(
            "divert tcp dport {relay} ip saddr . tcp sport {ends} ip daddr {networks}{not_foreign}"
        ));
        // The quoted packet has its addresses at the bits 160 and 192 of the message, and its ports at 224 and 240.
        for server in servers {
            let (address, port) = (server.ip().to_bits(), server.port());
            found.push(format!(
                "too_big @th,160,32 {address} @th,224,16 {port} @th,192,32 {ranges}{not_about_relayed}"
            ));
            found.push(format!(
                "too_big @th,192,32 {address} @th,240,16 {port} @th,160,32 {ranges} @th,224,16 {relay}{not_about_foreign}"
            ));
        }
    }
    found.into_iter().map(|rule| rule + " ip protocol @lease")
}

fn relay_ports() -> String {
    format!("{}-{}", RELAY_PORTS.start, RELAY_PORTS.end - 1)
}

fn ends<'a>(servers: impl IntoIterator<Item = &'a SocketAddrV4>) -> String {
    set(servers.into_iter().map(|server| format!("{} . {}", server.ip(), server.port())))
}

fn set(elements: impl IntoIterator<Item: Display>) -> String {
    format!(
        "{{ {} }}",
        elements.into_iter().map(|element| element.to_string()).collect::<Vec<_>>().join(", ")
    )
}
