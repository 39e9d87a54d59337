//! Warns if the machine filters forwarded packets. Diverted packets skip those chains, so a denied client would reach its server.

use std::collections::HashMap;
use std::sync::OnceLock;

use serde_json::Value;

use crate::programs;

/// The outcome of [`read_early`].
static EARLY: OnceLock<Option<String>> = OnceLock::new();

/// Reads the firewall now, for a process that is about to give up the right to do so.
pub fn read_early() {
    EARLY.get_or_init(read);
}

pub(super) fn check() -> Result<(), String> {
    let Some(chain) = EARLY.get().cloned().unwrap_or_else(read) else { return Ok(()) };
    Err(format!(
        "the firewall filters forwarded packets in the chain `{chain}`, which intercepted connections skip; \
         list only clients in `clients` that may reach the server, or filter `meta mark 83` in the input chain"
    ))
}

fn read() -> Option<String> {
    let output = programs::command("nft").args(["--json", "--terse", "list", "ruleset"]).output().ok()?;
    filtering_chain(&serde_json::from_slice(&output.stdout).ok()?)
}

/// Returns a chain that can drop forwarded IPv4 packets. `ruleset` has the form of libnftables-json(5).
fn filtering_chain(ruleset: &Value) -> Option<String> {
    let name = |object: &Value, chain: &Value| {
        [&object["family"], &object["table"], chain].map(|word| word.as_str().unwrap_or_default()).join(" ")
    };
    let (mut rules, mut reachable) = (HashMap::<_, Vec<_>>::new(), Vec::new());
    for object in ruleset["nftables"].as_array()? {
        let (chain, rule) = (&object["chain"], &object["rule"]);
        rules.entry(name(rule, &rule["chain"])).or_default().push(rule);
        if chain["hook"] == "forward" && chain["family"] != "ip6" {
            reachable.push(name(chain, &chain["name"]));
            if chain["policy"] == "drop" {
                return reachable.pop();
            }
        }
    }
    while let Some(chain) = reachable.pop() {
        for rule in rules.remove(&chain).unwrap_or_default() {
            let mut values = vec![&rule["expr"]];
            while let Some(value) = values.pop() {
                // The target of iptables is an extension with the name `REJECT`.
                if value.get("drop").or(value.get("reject")).is_some() || value["xt"]["name"] == "REJECT" {
                    return Some(chain);
                }
                reachable.extend(value.get("target").map(|target| name(rule, target)));
                values.extend(value.as_array().into_iter().flatten());
                values.extend(value.as_object().into_iter().flat_map(|object| object.values()));
            }
        }
    }
    None
}
