//! The rules for the eBPF programs. They leave matching packets to the workers, so that none bypasses a function.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use fabric_dataplane::visit::{Policy, Rule};

/// The rule for any port and the network 0.0.0.0/0.
const EVERYTHING: u64 = 32 << 48;

/// The map `rules` of one program.
#[derive(Clone)]
#[cfg_attr(not(feature = "dpdk"), allow(dead_code, reason = "only the packet path has programs"))]
pub(crate) struct RuleMap {
    pub(crate) words: &'static [AtomicU64],
    /// The only IP protocol that the program handles.
    pub(crate) protocol: u8,
    /// Rules that apply beside those of the external functions.
    pub(crate) fixed: Vec<Rule>,
}

impl RuleMap {
    /// Replaces the rules of the external functions. If they do not fit, the workers get everything.
    pub(crate) fn write<'a>(&'a self, policies: impl Iterator<Item = &'a Policy>) {
        let Some(first) = self.words.first() else { return };
        let rules = policies.flat_map(|policy| &policy.rules).chain(&self.fixed);
        let words: Vec<u64> = rules.filter_map(|rule| self.word(rule)).chain([0]).collect();
        // A rewrite sends a few packets to the workers, and later packets could overtake those.
        if self.words.iter().zip(&words).all(|(cell, word)| cell.load(SeqCst) == *word) {
            return;
        }
        // The first rule matches everything while the others change, and is written last.
        first.store(EVERYTHING, SeqCst);
        if words.len() <= self.words.len() {
            self.words.iter().zip(words).rev().for_each(|(cell, word)| cell.store(word, SeqCst));
        }
    }

    /// Returns a rule as the program reads it. `None` if it cannot match the program's protocol over IPv4.
    fn word(&self, rule: &Rule) -> Option<u64> {
        if rule.protocol.is_some_and(|protocol| protocol != self.protocol) {
            return None;
        }
        let network = rule.ipv4_network()?;
        let host_bits = u64::from(32 - network.prefix_len());
        let port = u64::from(rule.port.unwrap_or(0));
        Some(1 << 63 | host_bits << 48 | port << 32 | u64::from(network.network().to_bits()))
    }
}

#[cfg(test)]
mod tests {
    use fabric_dataplane::packet::udp;

    use super::*;

    #[test]
    fn rules_that_do_not_fit_leave_everything_to_the_workers() {
        static WORDS: [AtomicU64; 2] = [AtomicU64::new(0), AtomicU64::new(0)];
        let map = RuleMap { words: &WORDS, protocol: udp::PROTOCOL, fixed: Vec::new() };
        let written = |rules: &[Rule]| {
            map.write([Policy { rules: rules.to_vec(), passes_if_gone: false }].iter());
            WORDS.each_ref().map(|word| word.load(SeqCst))
        };
        let dns = Rule { protocol: None, port: Some(53), network: "10.0.1.0/24".parse().ok() };
        assert_eq!(written(&[Rule { protocol: Some(6), ..dns }, dns]), [0x8008_0035_0a00_0100, 0]);
        assert_eq!(written(&[dns, dns])[0], EVERYTHING);
        assert_eq!(written(&[])[0], 0);
    }
}
