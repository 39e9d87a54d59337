//! Warns if the machine filters forwarded packets. Diverted packets skip those chains, so a denied client would reach its server.

use std::collections::BTreeSet;

use crate::ruleset::{self, ChainName, Ruleset, Verdict};

pub(super) fn check() -> Result<(), String> {
    let Ok(ruleset) = ruleset::read(None) else { return Ok(()) };
    let Some(chain) = filtering_chain(&ruleset) else { return Ok(()) };
    Err(format!(
        "the firewall filters forwarded packets in the chain `{chain}`, which intercepted connections skip; \
         list only clients in `clients` that may reach the server, or filter `meta mark 83` in the input chain"
    ))
}

/// Returns a chain that can drop forwarded IPv4 packets.
fn filtering_chain(ruleset: &Ruleset) -> Option<ChainName> {
    let mut reachable = Vec::new();
    for (name, chain) in &ruleset.chains {
        if chain.hook.as_deref() == Some("forward") && name.family != "ip6" {
            if chain.drops_by_default {
                return Some(name.clone());
            }
            reachable.push(name.clone());
        }
    }
    let mut visited = BTreeSet::new();
    while let Some(name) = reachable.pop() {
        if !visited.insert(name.clone()) {
            continue;
        }
        for rule in ruleset.rules(&name) {
            match &rule.verdict {
                Verdict::Drop => return Some(name),
                Verdict::Jump(target) | Verdict::Goto(target) => reachable.push(name.sibling(target)),
                Verdict::Accept | Verdict::Return => {}
            }
        }
    }
    None
}
