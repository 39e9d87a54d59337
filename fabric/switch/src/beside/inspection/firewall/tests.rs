//! Evaluates the output of the real `nft`, each time in a new network namespace.

use super::{Bridge, obstacles};
use crate::ruleset::Ruleset;

const ALL: Option<bool> = Some(true);
const MOST: Option<bool> = Some(false);
const NONE: Option<bool> = None;

const DOCKER: &str = "-P FORWARD DROP; -N DOCKER-USER; -N ISOLATION; -N DOCKER; -A DOCKER-USER -j RETURN; \
    -A FORWARD -j DOCKER-USER; -A FORWARD -j ISOLATION; -A ISOLATION -i docker0 ! -o docker0 -j DROP; \
    -A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT; -A FORWARD -o docker0 -j DOCKER; \
    -A FORWARD -i docker0 ! -o docker0 -j ACCEPT; -A FORWARD -i docker0 -o docker0 -j ACCEPT";

fn bridge(calls_iptables: bool) -> Bridge {
    Bridge { name: "br0".to_owned(), ports: vec!["eth1".to_owned(), "eth2".to_owned()], calls_iptables }
}

/// Checks which share of the packets the firewall of `script` drops, and that the remedy ends the finding.
#[track_caller]
fn check(script: &str, dropped: Option<bool>) {
    let found = obstacles(&Ruleset::of_script(script), &bridge(true));
    assert_eq!(found.first().map(|obstacle| obstacle.is_total), dropped, "{script}");
    if let Some(obstacle) = found.first() {
        let remedy = obstacle.remedy.split('`').nth(1).unwrap();
        let left = obstacles(&Ruleset::of_script(&format!("{script}\n{remedy}")), &bridge(true));
        assert!(left.is_empty(), "{script}: {left:?}");
    }
}

fn iptables(commands: &str) -> String {
    commands.split("; ").map(|command| format!("iptables-nft {command}\n")).collect()
}

/// Returns the script for a table with one base chain, and some chains that it can jump to.
fn nft(family: &str, hook: &str, rules: &str) -> String {
    format!(
        "nft 'table {family} test {{ set names {{ type ifname; }}; map verdicts {{ type ifname : verdict; }}; chain empty {{ }}; \
         chain allow {{ accept; }}; chain deny {{ drop; }}; chain mostly_deny {{ tcp dport 22 return; drop; }}; \
         chain base {{ type filter hook {hook} priority 0; {rules}; }}; }}'"
    )
}

#[test]
fn root_rules_of_iptables_are_evaluated() {
    for (commands, dropped) in [
        (DOCKER, ALL),
        (&format!("{DOCKER}; -I DOCKER-USER -i br+ -m comment --comment rack -j ACCEPT"), NONE),
        (&format!("{DOCKER}; -A FORWARD -m physdev --physdev-is-bridged -j ACCEPT"), NONE),
        (&format!("{DOCKER}; -A FORWARD -i br0 ! -o br0 -j ACCEPT"), ALL),
        (&format!("{DOCKER}; -A FORWARD -p udp --dport 11211 -j ACCEPT"), MOST),
        ("-A FORWARD -j LOG; -A FORWARD -j REJECT; -A FORWARD -j ACCEPT", ALL),
        ("-A FORWARD -m conntrack --ctstate INVALID -j DROP; -A FORWARD -s 10.0.0.7 -j DROP", NONE),
        ("-t raw -P PREROUTING DROP", ALL),
        ("-t mangle -A POSTROUTING -o br0 -j DROP", ALL),
        ("-P INPUT DROP; -P OUTPUT DROP", NONE),
    ] {
        check(&iptables(commands), dropped);
    }
}

#[test]
fn root_rules_of_nftables_are_evaluated() {
    for (rules, dropped) in [
        ("policy drop; ct state established,related accept", ALL),
        ("policy drop; ct state established,related accept; udp dport 11211 accept", MOST),
        ("policy drop; ct state vmap { invalid : drop, new : jump allow }", NONE),
        ("policy drop; ct state != new accept; ct status dnat accept; ip6 saddr ::1 accept", ALL),
        ("policy drop; meta nfproto ipv4 iifname { lo, br0 } counter log accept", NONE),
        ("policy drop; limit rate 1/second accept", MOST),
        ("policy drop; iifname @names accept", MOST),
        ("policy drop; iifname vmap @verdicts", MOST),
        ("policy drop; ip saddr 10.0.0.7 drop; jump empty; accept", NONE),
        ("policy drop; goto empty; accept", ALL),
        ("goto empty; drop", NONE),
        ("jump deny; accept", ALL),
        ("jump mostly_deny", MOST),
        ("jump mostly_deny; reject", ALL),
        ("iifname vmap { eth0 : accept, * : goto deny }", ALL),
        ("meta nfproto ipv6 drop; tcp dport 23 jump deny; iifname != br0 drop", NONE),
    ] {
        check(&nft("inet", "forward", rules), dropped);
    }
    check(&nft("ip6", "forward", "policy drop"), NONE);
}

#[test]
fn root_the_family_bridge_sees_the_ports() {
    for (rules, dropped) in [
        ("policy drop; ether type arp accept; iifname br0 accept", ALL),
        ("policy drop; iifname eth1 accept", MOST),
        ("policy drop; iifname \"eth*\" ether type { arp, ip } accept", NONE),
        ("oifname eth2 drop", NONE),
    ] {
        check(&nft("bridge", "forward", rules), dropped);
    }
}

#[test]
fn root_without_br_netfilter_only_the_family_bridge_counts() {
    for (family, count) in [("ip", 0), ("inet", 0), ("bridge", 1)] {
        let ruleset = Ruleset::of_script(&nft(family, "forward", "policy drop"));
        assert_eq!(obstacles(&ruleset, &bridge(false)).len(), count, "{family}");
    }
}
