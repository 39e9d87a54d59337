//! The rules for the program in the kernel. It leaves matching datagrams to the workers, so that none bypasses a function.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use fabric_dataplane::packet::udp;
use fabric_dataplane::visit::{Policy, Rule};

/// The rule for any port and the network 0.0.0.0/0.
const EVERYTHING: u64 = 32 << 48;

/// Writes the program's map `rules`. If they do not fit, the workers get everything.
pub(crate) fn write<'a>(map: &[AtomicU64], policies: impl Iterator<Item = &'a Policy>) {
    let Some(first) = map.first() else { return };
    let words: Vec<u64> = policies.flat_map(|policy| &policy.rules).filter_map(word).chain([0]).collect();
    // The first rule matches everything while the others change, and is written last.
    first.store(EVERYTHING, SeqCst);
    if words.len() <= map.len() {
        map.iter().zip(words).rev().for_each(|(cell, word)| cell.store(word, SeqCst));
    }
}

/// Returns a rule as the program reads it. `None` if it cannot match UDP over IPv4, which is all that the program handles.
fn word(rule: &Rule) -> Option<u64> {
    let network = rule.ipv4_network()?;
    let (host_bits, port) = (u64::from(32 - network.prefix_len()), u64::from(rule.port.unwrap_or(0)));
    let word = 1 << 63 | host_bits << 48 | port << 32 | u64::from(network.network().to_bits());
    rule.protocol.is_none_or(|protocol| protocol == udp::PROTOCOL).then_some(word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_that_do_not_fit_leave_everything_to_the_workers() {
        let map = [0, 0].map(AtomicU64::new);
        let written = |rules: &[Rule]| {
            write(&map, [Policy { rules: rules.to_vec(), passes_if_gone: false }].iter());
            map.each_ref().map(|word| word.load(SeqCst))
        };
        let dns = Rule { protocol: None, port: Some(53), network: "10.0.1.0/24".parse().ok() };
        assert_eq!(written(&[Rule { protocol: Some(6), ..dns }, dns]), [0x8008_0035_0a00_0100, 0]);
        assert_eq!(written(&[dns, dns])[0], EVERYTHING);
        assert_eq!(written(&[])[0], 0);
    }
}
