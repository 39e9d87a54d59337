//! Decides whether the machine's firewall permits interception.
//!
//! Diverted packets pass the input hook in place of the hooks of forwarding. So a client that those deny would reach its server. If the
//! firewall filters there, the node intercepts only after the operator has written an input rule for the mark of diverted packets.

use std::collections::BTreeSet;

use fabric_dataplane::intercept::nftables::{Bridge, MARK};

use super::linux;
use crate::ruleset::{self, ChainName, Condition, ReadingBudget, Ruleset, Verdict};

/// The hooks that a forwarded packet passes, and a diverted one skips.
const SKIPPED_HOOKS: [&str; 2] = ["forward", "postrouting"];

/// Reads the firewall. The error says why it forbids interception, in the form `problem; remedy`.
pub(super) fn check() -> Result<(), String> {
    judge(&read_filters()?, linux::passes_ip_hooks(&linux::bridges()))
}

fn read_filters() -> Result<Vec<ChainName>, String> {
    let ruleset = ruleset::read(None).map_err(|error| {
        format!(
            "the firewall may deny some clients, and `nft` cannot list it: {error}; \
             check that `nft --json list ruleset` works"
        )
    })?;
    Ok(skipped_filters(&ruleset))
}

/// Refuses if packets that cross the machine pass one of the `filters`.
fn judge(filters: &[ChainName], passes_ip_hooks: bool) -> Result<(), String> {
    let Some(chain) = filters.iter().find(|chain| passes_ip_hooks || !is_ip(chain)) else { return Ok(()) };
    Err(format!(
        "the firewall filters forwarded packets in the chain `{chain}`, which intercepted connections would skip; \
         add `meta mark {MARK} accept` to an input chain of the family `ip` or `inet`, after rules that drop the denied clients"
    ))
}

/// Repeats [`check`], but reads the firewall only when it has changed.
pub(super) struct FirewallGuard {
    /// The generation of the ruleset to which `filters` applies.
    generation: Option<u32>,
    /// The outcome of the last [`read_filters`].
    filters: Result<Vec<ChainName>, String>,
    budget: ReadingBudget,
}

impl Default for FirewallGuard {
    fn default() -> Self {
        let filters = Err("the node has not read the firewall yet".to_owned());
        Self { generation: None, filters, budget: ReadingBudget::default() }
    }
}

impl FirewallGuard {
    /// Returns why the firewall forbids interception, or `None` if it permits it.
    pub(super) fn refusal(&mut self, bridges: &[Bridge]) -> Option<String> {
        let generation = ruleset::generation();
        if (generation.is_none() || generation != self.generation)
            && let Some(filters) = self.budget.spend(read_filters)
        {
            // A failure of `nft` may end without a change of the ruleset.
            self.generation = if filters.is_ok() { generation } else { None };
            self.filters = filters;
        }
        match &self.filters {
            Ok(filters) => judge(filters, linux::passes_ip_hooks(bridges)).err(),
            Err(error) => Some(error.clone()),
        }
    }

    /// Notes that the node has renewed its own rules. That raises the generation, but is no reason to read the firewall.
    pub(super) fn note_renewal(&mut self) {
        self.generation = self.generation.map(|generation| generation.wrapping_add(1));
    }
}

/// Returns the chains that can drop forwarded packets, unless an input rule decides about the diverted ones.
fn skipped_filters(ruleset: &Ruleset) -> Vec<ChainName> {
    let names_mark = |condition: &Condition| {
        matches!(condition, Condition::Field { field, values: Some(values), is_negated: false }
            if field == "meta mark" && values.contains(&MARK.to_string()))
    };
    let input_chains = reachable_chains(ruleset, &["input"]);
    // Routed packets pass no chain of the family `bridge`.
    let input_rules = input_chains.iter().filter(|name| is_ip(name)).flat_map(|name| ruleset.rules(name));
    if input_rules.flat_map(|rule| &rule.conditions).any(names_mark) {
        return Vec::new();
    }
    let can_drop = |name: &ChainName| {
        ruleset.chains.get(name).is_some_and(|chain| chain.drops_by_default)
            || ruleset.rules(name).iter().any(|rule| matches!(rule.verdict, Verdict::Drop | Verdict::Unknown))
    };
    reachable_chains(ruleset, &SKIPPED_HOOKS).into_iter().filter(can_drop).collect()
}

fn is_ip(chain: &ChainName) -> bool {
    matches!(chain.family.as_str(), "ip" | "inet")
}

/// Returns the chains that an IPv4 packet can reach from these hooks.
fn reachable_chains(ruleset: &Ruleset, hooks: &[&str]) -> BTreeSet<ChainName> {
    let mut pending = Vec::new();
    for (name, chain) in &ruleset.chains {
        if name.family != "ip6" && chain.hook.as_deref().is_some_and(|hook| hooks.contains(&hook)) {
            pending.push(name.clone());
        }
    }
    let mut reachable = BTreeSet::new();
    while let Some(name) = pending.pop() {
        if !reachable.insert(name.clone()) {
            continue;
        }
        for rule in ruleset.rules(&name) {
            if let Verdict::Jump(target) | Verdict::Goto(target) = &rule.verdict {
                pending.push(name.sibling(target));
            }
        }
    }
    reachable
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nft(family: &str, hook: &str, rules: &str) -> String {
        format!(
            "nft 'table {family} {hook}_table {{ map verdicts {{ type ipv4_addr : verdict; }}; chain deny {{ drop; }}; \
             chain marked {{ meta mark 83 accept; }}; chain base {{ type filter hook {hook} priority 0; {rules}; }}; }}'\n"
        )
    }

    fn forbids(script: &str) -> bool {
        judge(&skipped_filters(&Ruleset::of_script(script)), true).is_err()
    }

    #[test]
    fn root_a_chain_that_can_drop_forwarded_packets_forbids_interception() {
        for (script, expected) in [
            (nft("ip", "forward", "ip saddr 10.0.0.7 drop"), true),
            (nft("inet", "forward", "policy drop"), true),
            (nft("bridge", "forward", "tcp dport 80 jump deny"), true),
            (nft("ip", "forward", "ip saddr vmap @verdicts"), true),
            (nft("ip", "postrouting", "ip saddr 10.0.0.7 drop"), true),
            ("iptables-nft -A FORWARD -s 10.0.0.7 -j REJECT".to_owned(), true),
            (nft("ip", "forward", "counter accept"), false),
            (nft("ip6", "forward", "policy drop"), false),
            (nft("ip", "input", "policy drop"), false),
        ] {
            assert_eq!(forbids(&script), expected, "{script}");
        }
    }

    #[test]
    fn root_only_filters_of_bridges_count_if_no_packets_pass_the_ip_hooks() {
        let filter = |family| nft(family, "forward", "policy drop");
        for (script, permits) in [
            (filter("ip"), true),
            (filter("inet"), true),
            (filter("bridge"), false),
            (filter("inet") + &filter("bridge"), false),
        ] {
            let filters = skipped_filters(&Ruleset::of_script(&script));
            assert_eq!(judge(&filters, false).is_ok(), permits, "{script}");
        }
    }

    #[test]
    fn root_only_an_input_rule_for_the_mark_permits_it_again() {
        let filter = nft("ip", "forward", "policy drop");
        for (script, permits) in [
            (nft("inet", "input", "meta mark 83 accept"), true),
            (nft("ip", "input", "meta mark { 7, 83 } ip saddr 10.0.0.7 drop"), true),
            (nft("ip", "input", "tcp dport 80 jump marked"), true),
            ("iptables-nft -A INPUT -m mark --mark 83 -j ACCEPT".to_owned(), true),
            (nft("ip", "input", "meta mark 84 accept"), false),
            (nft("ip", "input", "tcp dport 83 accept"), false),
            (nft("ip", "output", "meta mark 83 accept"), false),
            (nft("ip6", "input", "meta mark 83 accept"), false),
            (nft("bridge", "input", "meta mark 83 accept"), false),
            (nft("ip", "input", "meta mark != 83 drop"), false),
            (nft("inet", "input", "meta mark != { 7, 83 } accept"), false),
            ("iptables-nft -A INPUT -m mark ! --mark 83 -j DROP".to_owned(), false),
        ] {
            assert_eq!(!forbids(&format!("{filter}{script}")), permits, "{script}");
        }
    }
}
