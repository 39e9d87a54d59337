//! Finds a chain of the firewall that stops the packets that cross a bridge. It has no I/O.
//!
//! The chains are evaluated for the first IPv4 packet of a connection between two ports of the bridge. A condition on anything else,
//! such as an address, is true for some of these packets. A *typical* packet meets no such condition.

use std::collections::BTreeMap;
use std::slice;

use crate::ruleset::{ChainName, Condition, Rule, Ruleset, Verdict};

/// The hooks that a bridged packet passes.
const HOOKS: [&str; 3] = ["prerouting", "forward", "postrouting"];
/// Maximum depth of jumps, as in the kernel.
const MAX_DEPTH: usize = 16;

/// The properties of a bridge that the firewall's verdict depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Bridge {
    pub(super) name: String,
    pub(super) ports: Vec<String>,
    /// Whether `br_netfilter` gives the bridge's packets to the families `ip` and `inet`.
    pub(super) calls_iptables: bool,
}

/// A base chain that drops the typical packet.
#[derive(Debug)]
pub(super) struct Obstacle {
    /// Whether the chain drops all packets.
    pub(super) is_total: bool,
    pub(super) problem: String,
    pub(super) remedy: String,
}

/// Returns the chains that are in the way.
pub(super) fn obstacles(ruleset: &Ruleset, bridge: &Bridge) -> Vec<Obstacle> {
    let mut obstacles = Vec::new();
    for (name, chain) in &ruleset.chains {
        let Some(hook) = chain.hook.as_deref().filter(|hook| HOOKS.contains(hook)) else { continue };
        let interfaces = match name.family.as_str() {
            "bridge" if !bridge.ports.is_empty() => &bridge.ports,
            "ip" | "inet" if bridge.calls_iptables => slice::from_ref(&bridge.name),
            _ => continue,
        };
        let packet = Packet { hook, bridge: &bridge.name, interfaces };
        let outcome = Evaluation { ruleset, packet: &packet, known: BTreeMap::new() }.chain(name, 0);
        if outcome.typical == End::Drop || (outcome.typical == End::Return && chain.drops_by_default) {
            let can_pass = outcome.can_accept || (outcome.can_return && !chain.drops_by_default);
            obstacles.push(describe(name, &packet, !can_pass));
        }
    }
    obstacles
}

fn describe(chain: &ChainName, packet: &Packet<'_>, is_total: bool) -> Obstacle {
    let bridge = packet.bridge;
    let problem = if is_total {
        format!("the firewall's chain `{chain}` drops the IP packets that cross the bridge {bridge}")
    } else {
        format!(
            "the firewall's chain `{chain}` lets only some IP packets cross the bridge {bridge}, \
             and may drop the servers' replies over UDP, which look like new connections"
        )
    };
    let remedy = format!(
        "run `{}`, and add that rule to the firewall's configuration",
        accepting_command(chain, packet)
    );
    Obstacle { is_total, problem, remedy }
}

/// Returns the command that lets a chain accept the bridge's packets.
fn accepting_command(chain: &ChainName, packet: &Packet<'_>) -> String {
    let sides: &[char] = match packet.hook {
        "prerouting" => &['i'],
        "postrouting" => &['o'],
        _ => &['i', 'o'],
    };
    // iptables names its chains after their hooks. It refuses to work on a table with rules that it cannot express.
    if chain.family == "ip" && chain.name == packet.hook.to_uppercase() {
        let matches: String = sides.iter().map(|side| format!("-{side} {} ", packet.bridge)).collect();
        return format!("iptables-nft -t {} -I {} {matches}-j ACCEPT", chain.table, chain.name);
    }
    let names: Vec<String> = packet.interfaces.iter().map(|name| format!("\"{name}\"")).collect();
    let matches: String =
        sides.iter().map(|side| format!("{side}ifname {{ {} }} ", names.join(", "))).collect();
    format!("nft 'insert rule {chain} {matches}accept'")
}

/// How often a condition is true for the bridge's packets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Truth {
    Never,
    Sometimes,
    Always,
}

/// The bridge's packets, as a hook sees them.
struct Packet<'a> {
    hook: &'a str,
    bridge: &'a str,
    /// The interfaces by which they arrive and leave: the ports in the family `bridge`, and otherwise the bridge.
    interfaces: &'a [String],
}

impl Packet<'_> {
    fn matches(&self, rule: &Rule) -> Truth {
        let truth = |condition: &Condition| match condition {
            Condition::Field { field, values, is_negated } => {
                self.compare(field, values.as_deref(), *is_negated)
            }
            // The options are unknown, but `-m physdev --physdev-is-bridged -j ACCEPT` is the usual rule for a bridge.
            Condition::Extension(name) if name == "physdev" && rule.verdict == Verdict::Accept => {
                Truth::Always
            }
            Condition::Extension(_) | Condition::Other => Truth::Sometimes,
        };
        rule.conditions.iter().map(truth).min().unwrap_or(Truth::Always)
    }

    fn compare(&self, field: &str, values: Option<&[String]>, is_negated: bool) -> Truth {
        if ["ip6 ", "icmpv6 ", "arp "].iter().any(|protocol| field.starts_with(protocol)) {
            return Truth::Never;
        }
        let Some((values, own)) = values.zip(self.values_of(field)) else { return Truth::Sometimes };
        let is_listed = |own: &str| {
            values
                .iter()
                .any(|value| value.strip_suffix('*').map_or(value == own, |prefix| own.starts_with(prefix)))
        };
        match own.iter().filter(|own| is_listed(own) != is_negated).count() {
            0 => Truth::Never,
            count if count == own.len() => Truth::Always,
            _ => Truth::Sometimes,
        }
    }

    /// Returns the values that a field can have, if they are known.
    fn values_of(&self, field: &str) -> Option<Vec<&str>> {
        let interfaces = || self.interfaces.iter().map(String::as_str).collect();
        match field {
            "meta iif" | "meta iifname" if self.hook != "postrouting" => Some(interfaces()),
            "meta oif" | "meta oifname" if self.hook != "prerouting" => Some(interfaces()),
            "meta ibrname" | "meta obrname" => Some(vec![self.bridge]),
            "meta nfproto" => Some(vec!["ipv4"]),
            "meta protocol" | "ether type" => Some(vec!["ip"]),
            "ct state" => Some(vec!["new"]),
            // A new connection without NAT has none of these flags.
            "ct status" => Some(vec![""]),
            _ => None,
        }
    }
}

/// How a packet leaves a chain.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Accept,
    Drop,
    Return,
}

/// The effect of a chain or a verdict on the packets that reach it.
#[derive(Clone, Copy)]
struct Outcome {
    typical: End,
    can_accept: bool,
    can_return: bool,
}

impl Outcome {
    fn certain(end: End) -> Self {
        Self { typical: end, can_accept: end == End::Accept, can_return: end == End::Return }
    }
}

struct Evaluation<'a> {
    ruleset: &'a Ruleset,
    packet: &'a Packet<'a>,
    /// The outcomes so far, so that each chain is evaluated once.
    known: BTreeMap<ChainName, Outcome>,
}

impl Evaluation<'_> {
    fn chain(&mut self, name: &ChainName, depth: usize) -> Outcome {
        if let Some(outcome) = self.known.get(name) {
            return *outcome;
        }
        if depth > MAX_DEPTH {
            return Outcome::certain(End::Return);
        }
        let outcome = self.rules(name, depth);
        self.known.insert(name.clone(), outcome);
        outcome
    }

    fn rules(&mut self, name: &ChainName, depth: usize) -> Outcome {
        let mut typical = None;
        let mut can_accept = false;
        let mut can_return = false;
        let mut can_reach_end = true;
        for rule in self.ruleset.rules(name) {
            let truth = self.packet.matches(rule);
            if truth == Truth::Never {
                continue;
            }
            let outcome = match &rule.verdict {
                Verdict::Accept | Verdict::Unknown => Outcome::certain(End::Accept),
                Verdict::Drop => Outcome::certain(End::Drop),
                Verdict::Return => Outcome::certain(End::Return),
                Verdict::Jump(target) | Verdict::Goto(target) => self.chain(&name.sibling(target), depth + 1),
            };
            // A packet that returns from a jump goes on with the next rule.
            let is_jump = matches!(rule.verdict, Verdict::Jump(_));
            can_accept |= outcome.can_accept;
            can_return |= outcome.can_return && !is_jump;
            if truth == Truth::Sometimes {
                continue;
            }
            if !is_jump || outcome.typical != End::Return {
                typical.get_or_insert(outcome.typical);
            }
            if !is_jump || !outcome.can_return {
                can_reach_end = false;
                break;
            }
        }
        Outcome {
            typical: typical.unwrap_or(End::Return),
            can_accept,
            can_return: can_return || can_reach_end,
        }
    }
}

#[cfg(test)]
mod tests;
