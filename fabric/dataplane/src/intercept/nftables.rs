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
//! The other sets do the work of a worker's trials. The node reads the [`SIGHTINGS`], and each renewal empties them.
//!
//! Both tables fail open. The kernel deletes the tables when the process that made them ends. And each rule needs an entry of the set
//! `lease`, which expires unless the node [renews](renewal) it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::{Ipv4Addr, SocketAddrV4};

use ipnet::Ipv4Net;

use super::{
    Bypass, CLAIM_S, Cause, FOREIGN_S, MAX_PATHS, MAX_RELAYS, OWN_S, Path, RELAY_PORTS, RELAY_TTL, RETRY_S,
    Rules, Sighting,
};
use crate::packet::MacAddr;

/// The firewall mark of diverted packets.
pub const MARK: u32 = 83;
/// The destination of a claim: an empty UDP datagram from the claimed source, sent on a bridge with the [`MARK`]. It never leaves the host.
pub const CLAIM_TO: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::BROADCAST, 9);
/// The name of both tables.
pub const TABLE: &str = "smartswitch";
/// The sets in which both tables report paths. [`path_of`] reads their keys.
pub const SIGHTINGS: [(&str, Sighting); 2] = [("attempts", Sighting::Attempt), ("resets", Sighting::Reset)];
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

const PATH: &str = "ip saddr . ip daddr . tcp dport";
const CONNECTION: &str = "ip saddr . tcp sport . ip daddr . tcp dport";
const SYN: &str = "tcp flags & (syn | ack) == syn";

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
    chains: &[
        // NAT has the priority -100. After it, a request has its real destination, and a masqueraded reply has the client's address again.
        ("divert", Some("prerouting priority -90")),
        ("mute", Some("output priority filter")),
    ],
};
const BRIDGE: Table = Table {
    name: "bridge smartswitch",
    sets: &["own", "foreign"],
    chains: &[
        ("divert", Some("prerouting priority filter")),
        ("relayed", None),
        ("claim", Some("output priority filter")),
    ],
};
/// The table of [`mute_ports`]. It exists only while it has rules, because kernels before 5.16 lack its hook.
const NETDEV: &str = "netdev smartswitch";

/// The chains without a hook that both tables have.
const COMMON_CHAINS: [&str; 5] = ["too_big", "report", "bypass", "pass", "try"];

/// The ways in which packets reach the host.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    /// The addresses of its Linux bridges.
    pub bridges: Vec<Bridge>,
    /// Whether it forwards IPv4.
    pub is_router: bool,
    /// The index of the interface by which the host is a port of the packet path.
    pub host_interface: Option<u32>,
}

/// One address of a Linux bridge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bridge {
    /// The name of its interface.
    pub name: String,
    /// The index of its interface.
    pub index: u32,
    /// The host's address on the bridge, with the prefix length of its network.
    pub address: Ipv4Net,
    /// The host's MAC address on the bridge.
    pub mac: MacAddr,
    /// The names of its ports, by their interface indexes. At least one.
    pub ports: BTreeMap<u32, String>,
}

/// Returns one line that replaces all rules in one transaction, after the [`cleanup`] of the last one. They need a [`renewal`] to take effect.
pub fn ruleset(rules: &Rules, bypass: &Bypass, machine: &Machine) -> String {
    let ports = rules.0.keys().map(SocketAddrV4::port).collect();
    let routed = [routed_rules(rules, bypass, machine), mute_rules(bypass).collect()].concat();
    [
        IP.replace(&ports, routed),
        BRIDGE.replace(&ports, bridged_rules(rules, bypass, machine)),
        mute_ports(bypass, machine),
    ]
    .concat()
    .join("; ")
}

/// Returns the commands that must precede the successor of a [`ruleset`], in the same line.
pub fn cleanup(ruleset: &str) -> String {
    if ruleset.contains(NETDEV) { format!("delete table {NETDEV}; ") } else { String::new() }
}

fn routed_rules(rules: &Rules, bypass: &Bypass, machine: &Machine) -> Vec<String> {
    if !machine.is_router && machine.host_interface.is_none() {
        return Vec::new();
    }
    // A bridge or a worker has judged these packets. But a router may be the clients' gateway, and then also gets those that a worker passes.
    let of_workers =
        machine.host_interface.filter(|_| !machine.is_router).map(|index| format!("iif {index}"));
    let judged = of_workers.into_iter().chain([format!("meta mark {MARK}")]);
    // With `br_netfilter`, the hook also sees frames that only cross a bridge.
    let crossing =
        machine.bridges.iter().map(|Bridge { index, mac, .. }| format!("iif {index} ether daddr != {mac}"));
    let exempt = judged
        .chain(crossing)
        .flat_map(|packets| ["report", "bypass"].map(|chain| format!("{chain} {packets} return")));
    let diverting = divert_rules(rules, false, "", &format!("meta mark set {MARK} accept"));
    exempt.chain(health_rules(bypass, false)).chain(diverting).collect()
}

fn bridged_rules(rules: &Rules, bypass: &Bypass, machine: &Machine) -> Vec<String> {
    let mut bridged = Vec::new();
    for Bridge { address, mac, ports, .. } in &machine.bridges {
        // `ether type` keeps frames with a VLAN tag out.
        let here = format!("ether type ip iif {}", set(ports.keys()));
        // Frames that the host routes are left to the table `ip`, which sees them after NAT.
        let is_bridged = if machine.is_router { format!("ether daddr != {mac}") } else { String::new() };
        let condition = format!("{here} {is_bridged} ip saddr != {}", address.addr());
        let action = format!("meta pkttype set host ether daddr set {mac} meta mark set {MARK} accept");
        let rules = rules.within(*address);
        bridged.extend(divert_rules(&rules, true, &condition, &action));
        if !rules.0.is_empty() {
            let relayed =
                format!("ip ttl <= {RELAY_TTL} tcp sport {} ip saddr {}", relay_ports(), address.trunc());
            bridged.push(format!(
                "divert {relayed} ip daddr . tcp dport {} {here} goto relayed",
                ends(rules.0.keys())
            ));
        }
    }
    if bridged.is_empty() {
        return bridged;
    }
    [health_rules(bypass, true), bridged, owner_rules().into()].concat()
}

/// Returns the rules that report sightings, and let bypassed clients pass. They come before those that divert.
fn health_rules(bypass: &Bypass, is_bridge: bool) -> Vec<String> {
    let mut rules = vec![
        format!("report tcp flags & rst == rst add @resets {{ {PATH} }}"),
        format!("report {SYN} add @attempts {{ {PATH} }}"),
        format!("try {SYN} {CONNECTION} @trials delete @trials {{ {CONNECTION} }} goto pass"),
        format!(
            "try {SYN} {PATH} != @tried add @tried {{ {PATH} timeout {RETRY_S}s }} add @trials {{ {CONNECTION} timeout {RETRY_S}s }}"
        ),
        format!("try {CONNECTION} != @trials goto pass"),
        format!("pass add @attempts {{ {PATH} }}"),
        "pass accept".to_owned(),
    ];
    if !bypass.0.is_empty() {
        rules.push(format!("divert ip ttl > {} jump bypass", if is_bridge { RELAY_TTL } else { 0 }));
    }
    for (server, cause, clients) in &bypassed(bypass) {
        let chain = if *cause == Cause::NotDelivered { "try" } else { "pass" };
        let (address, port, networks) = (server.ip(), server.port(), set(clients));
        rules.push(format!("bypass ip daddr {address} tcp dport {port} ip saddr {networks} goto {chain}"));
        rules.push(format!("too_big {} accept", about_reply(*server, clients)));
        if is_bridge {
            rules.push(format!(
                "divert ip saddr {address} tcp sport {port} ip daddr {networks} {DESTINATION} != @own accept"
            ));
        }
    }
    rules
}

fn bypassed(bypass: &Bypass) -> Vec<(SocketAddrV4, Cause, Vec<Ipv4Net>)> {
    let networks =
        |clients: Vec<Ipv4Addr>| Ipv4Net::aggregate(&clients.into_iter().map(Ipv4Net::from).collect());
    bypass
        .clients()
        .into_iter()
        .map(|((server, cause), clients)| (server, cause, networks(clients)))
        .collect()
}

/// Returns the rules that drop a firewall's rejection of a trial. The client then repeats its SYN, and does not fail.
fn mute_rules(bypass: &Bypass) -> impl Iterator<Item = String> {
    let tried = bypassed(bypass).into_iter().filter(|(_, cause, _)| *cause == Cause::NotDelivered);
    tried.flat_map(|(server, _, clients)| {
        let (address, port, networks) = (server.ip(), server.port(), set(&clients));
        [
            // Only the reset for a SYN has the sequence number 0.
            format!("mute tcp flags & rst == rst tcp sequence 0 ip saddr {address} tcp sport {port} ip daddr {networks} drop"),
            format!("mute icmp type 3 icmp code != 4 {} drop", about_request(server, &clients)),
        ]
    })
}

/// Returns the commands that apply the [`mute_rules`] on the ports of bridges. With `br_netfilter`, a firewall's reset goes straight to the port.
fn mute_ports(bypass: &Bypass, machine: &Machine) -> Vec<String> {
    let rules = Vec::from_iter(mute_rules(bypass).map(|rule| format!("add rule {NETDEV} {rule}")));
    if rules.is_empty() || machine.bridges.is_empty() {
        return Vec::new();
    }
    let mut commands =
        vec![format!("add table {NETDEV} {{ flags owner; }}"), format!("add chain {NETDEV} mute")];
    for Bridge { mac, ports, .. } in &machine.bridges {
        // nft has no escapes in names.
        for (index, name) in
            ports.iter().filter(|(_, name)| name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'"'))
        {
            commands.extend([
                format!("add chain {NETDEV} port{index} {{ type filter hook egress device \"{name}\" priority 0; }}"),
                format!("add rule {NETDEV} port{index} ether saddr {mac} goto mute"),
            ]);
        }
    }
    [commands, rules].concat()
}

impl Table {
    /// Returns the commands that replace the rules. `ports` are those of the servers.
    fn replace(&self, ports: &BTreeSet<u16>, rules: Vec<String>) -> Vec<String> {
        let table = self.name;
        let is_used = |chain| rules.iter().any(|rule| rule.split(' ').next() == Some(chain));
        let mut commands = vec![
            format!("add table {table} {{ flags owner; }}"),
            format!("add set {table} lease {{ type inet_proto; flags timeout; }}"),
        ];
        let relays = format!("{{ typeof {SOURCE}; flags dynamic, timeout; size {MAX_RELAYS}; }}");
        commands.extend(self.sets.iter().map(|name| format!("add set {table} {name} {relays}")));
        for (name, key) in [("attempts", PATH), ("resets", PATH), ("tried", PATH), ("trials", CONNECTION)] {
            commands.push(format!(
                "add set {table} {name} {{ typeof {key}; flags dynamic, timeout; size {MAX_PATHS}; }}"
            ));
        }
        for (chain, hook) in self.chains.iter().copied().chain(COMMON_CHAINS.map(|chain| (chain, None))) {
            let kind = hook.map(|hook| format!(" {{ type filter hook {hook}; }}")).unwrap_or_default();
            commands
                .extend([format!("add chain {table} {chain}{kind}"), format!("flush chain {table} {chain}")]);
            commands
                .extend((hook.is_some() && !is_used(chain)).then(|| format!("delete chain {table} {chain}")));
        }
        let sources = set(ports | &BTreeSet::from([TOO_BIG]));
        let first = [
            format!("divert th dport != {} th sport != {sources} accept", set(ports)),
            "divert ip protocol icmp icmp type 3 icmp code 4 @th,136,8 6 goto too_big".to_owned(),
        ];
        let first = first.iter().filter(|_| is_used("divert"));
        commands.extend(first.chain(&rules).map(|rule| format!("add rule {table} {rule}")));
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
    let renew = |table| {
        let flushes =
            ["attempts", "resets", "lease"].map(|name| format!("flush set {table} {name}; ")).concat();
        format!("{flushes}add element {table} lease {entries}")
    };
    [IP.name, BRIDGE.name].map(renew).join("; ")
}

/// Reads a key of the [`SIGHTINGS`] as the kernel stores it: each field is padded to four bytes.
pub fn path_of(key: &[u8]) -> Option<Path> {
    let &[client, server, [high, low, ..]] = key.as_chunks::<4>().0 else { return None };
    Some(Path {
        client: client.into(),
        server: SocketAddrV4::new(server.into(), u16::from_be_bytes([high, low])),
    })
}

/// Returns the rules that divert packets by `action`, if they meet `condition`. Servers with the same clients share one lookup.
/// On a bridge, the rules leave out relayed packets and the replies to foreign ones.
fn divert_rules(rules: &Rules, is_bridge: bool, condition: &str, action: &str) -> Vec<String> {
    let mut groups: BTreeMap<Vec<Ipv4Net>, Vec<SocketAddrV4>> = BTreeMap::new();
    rules
        .0
        .iter()
        .for_each(|(server, clients)| groups.entry(Ipv4Net::aggregate(clients)).or_default().push(*server));
    let choose = |bridged: String, routed: &str| if is_bridge { bridged } else { routed.to_owned() };
    let not_relayed = choose(format!("ip ttl > {RELAY_TTL}"), "");
    let is_own = choose(format!("{DESTINATION} != @foreign"), "socket transparent 1");
    let not_about_relayed =
        choose(format!("{QUOTED_DESTINATION} != @own {QUOTED_DESTINATION} != @foreign"), "");
    let is_about_own = choose(format!("{QUOTED_SOURCE} != @foreign"), "socket transparent 1");
    let (relay, condition) = (relay_ports(), format!("ip protocol @lease {condition}"));
    let mut found = Vec::new();
    for (clients, servers) in groups {
        let (ends, networks) = (ends(&servers), set(&clients));
        let is_request = format!("ip daddr . tcp dport {ends} ip saddr {networks} {not_relayed} {condition}");
        let is_reply =
            format!("tcp dport {relay} ip saddr . tcp sport {ends} ip daddr {networks} {is_own} {condition}");
        found.push(format!("divert tcp flags & (syn | rst) != 0 {is_request} jump report"));
        found.extend([is_request, is_reply].map(|packets| format!("divert {packets} {action}")));
        for server in servers {
            let messages = [
                format!("{} {not_about_relayed}", about_reply(server, &clients)),
                format!("{} @th,224,16 {relay} {is_about_own}", about_request(server, &clients)),
            ];
            found.extend(messages.map(|messages| format!("too_big {messages} {condition} {action}")));
        }
    }
    found
}

/// Matches an ICMP message about a packet to a server. The quoted addresses are at the bits 160 and 192, and the ports at 224 and 240.
fn about_request(server: SocketAddrV4, clients: &[Ipv4Net]) -> String {
    format!(
        "@th,192,32 {} @th,240,16 {} @th,160,32 {}",
        server.ip().to_bits(),
        server.port(),
        ranges(clients)
    )
}

/// Matches an ICMP message about a packet from a server.
fn about_reply(server: SocketAddrV4, clients: &[Ipv4Net]) -> String {
    format!(
        "@th,160,32 {} @th,224,16 {} @th,192,32 {}",
        server.ip().to_bits(),
        server.port(),
        ranges(clients)
    )
}

fn ranges(networks: &[Ipv4Net]) -> String {
    set(networks
        .iter()
        .map(|network| format!("{}-{}", network.network().to_bits(), network.broadcast().to_bits())))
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
