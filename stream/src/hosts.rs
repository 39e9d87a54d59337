//! Kafka's access rules for hosts. Brokers see the node's address in place of the client's, so the node applies these rules itself.
//!
//! The rules here only take rights away: a client also needs the broker's consent.

use std::net::IpAddr;

use ipnet::IpNet;
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};

/// Numbers of Kafka: the operation that includes all others, a rule that allows, and a name that is a prefix.
const ALL: i8 = 2;
const ALLOW: i8 = 3;
const PREFIXED: i8 = 4;
const ANY: &str = "*";
const ANY_USER: &str = "User:*";

/// An operation on a topic, with Kafka's number.
#[derive(Clone, Copy, Debug)]
pub enum Operation {
    /// Fetching records.
    Read = 3,
    /// Producing records.
    Write = 4,
}

/// A client, as rules name it.
#[derive(Clone, Debug)]
pub struct Client {
    /// The address from which it connects.
    pub address: IpAddr,
    /// The name of its user. `None` if only the broker knows it; the rules of all users then apply.
    pub user: Option<String>,
}

/// The access rules of all topics.
#[derive(Debug, Default)]
pub struct HostRules {
    topics: Vec<DescribeAclsResource>,
    are_hidden: bool,
}

impl HostRules {
    /// Takes the rules for topics from an answer to `DescribeAcls`.
    pub fn new(topics: Vec<DescribeAclsResource>) -> Self {
        let names_hosts = topics.iter().flat_map(|topic| &topic.acls).any(|rule| &*rule.host != ANY);
        Self { topics: if names_hosts { topics } else { Vec::new() }, are_hidden: false }
    }

    /// Stands for rules that the brokers refuse to list. Any of them might deny a host, so they refuse everything.
    pub fn hidden() -> Self {
        Self { topics: Vec::new(), are_hidden: true }
    }

    /// Returns whether these rules are [hidden](Self::hidden).
    pub fn are_hidden(&self) -> bool {
        self.are_hidden
    }

    /// Returns whether the rules are known, and none names a host.
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty() && !self.are_hidden
    }

    /// Returns whether a rule denies the operation to the client's host, or allows it to other hosts only.
    pub fn refuse(&self, client: &Client, operation: Operation, topic: &str) -> bool {
        if self.are_hidden {
            return true;
        }
        let resources = self.topics.iter().filter(|resource| match resource.pattern_type {
            PREFIXED => topic.starts_with(&*resource.resource_name),
            _ => [topic, ANY].contains(&&*resource.resource_name),
        });
        let rules = resources.flat_map(|resource| &resource.acls);
        let rules =
            rules.filter(|rule| [ALL, operation as i8].contains(&rule.operation) && client.may_be(rule));
        let (allowing, denying): (Vec<_>, Vec<_>) = rules.partition(|rule| rule.permission_type == ALLOW);
        // The broker may have consented because of any of the allowing rules. Each needs a counterpart for the client's host.
        let has_counterpart = |rule: &&AclDescription| {
            allowing.iter().any(|other| {
                let is_same_user =
                    client.user.is_some() || [&*rule.principal, ANY_USER].contains(&&*other.principal);
                is_same_user && (&*other.host == ANY || client.is_at(other))
            })
        };
        denying.iter().any(|rule| client.is_at(rule)) || !allowing.iter().all(has_counterpart)
    }
}

impl Client {
    /// Returns whether a rule may name this client. The members of a `Group:` are unknown, so only its denying rules count.
    fn may_be(&self, rule: &AclDescription) -> bool {
        let Some(named) = rule.principal.strip_prefix("User:") else { return rule.permission_type != ALLOW };
        named == ANY || self.user.as_ref().is_none_or(|user| user == named)
    }

    fn is_at(&self, rule: &AclDescription) -> bool {
        let address = self.address.to_canonical();
        rule.host.parse() == Ok(address)
            || rule.host.parse().is_ok_and(|network: IpNet| network.contains(&address))
    }
}

/// Returns the user in the first message of a login by PLAIN (RFC 4616) or SCRAM (RFC 5802). `None` for other mechanisms, and for
/// delegation tokens, which stand for another user.
pub fn user(mechanism: &str, message: &[u8]) -> Option<String> {
    let message = std::str::from_utf8(message).ok()?;
    if mechanism == "PLAIN" {
        return message.split('\0').nth(1).map(str::to_owned);
    }
    if !mechanism.starts_with("SCRAM-") || message.contains(",tokenauth=") {
        return None;
    }
    Some(message.split(',').nth(2)?.strip_prefix("n=")?.replace("=2C", ",").replace("=3D", "="))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DENY: i8 = 2;

    /// Returns which of Ann, Bob and an unknown user may not read `pay.2026` from 10.0.0.5.
    fn refused(prefix: &'static str, rules: &[(i8, &'static str, &'static str)]) -> [bool; 3] {
        let rules = rules.iter().map(|(permission, user, host)| {
            let rule = AclDescription::default().with_principal((*user).into()).with_host((*host).into());
            rule.with_operation(Operation::Read as i8).with_permission_type(*permission)
        });
        let topic =
            DescribeAclsResource::default().with_resource_name(prefix.into()).with_pattern_type(PREFIXED);
        let rules = HostRules::new(vec![topic.with_acls(rules.collect())]);
        [Some("ann"), Some("bob"), None].map(|user| {
            let client =
                Client { address: "::ffff:10.0.0.5".parse().unwrap(), user: user.map(str::to_owned) };
            assert!(!rules.refuse(&client, Operation::Write, "pay.2026"));
            rules.refuse(&client, Operation::Read, "pay.2026")
        })
    }

    #[test]
    fn a_denied_host_is_refused() {
        assert_eq!(refused("pay", &[(ALLOW, ANY_USER, ANY), (DENY, ANY_USER, "10.0.0.5")]), [true; 3]);
        assert_eq!(refused("pay", &[(DENY, "User:ann", "10.0.0.0/24")]), [true, false, true]);
        assert_eq!(refused("pay", &[(DENY, ANY_USER, "10.0.0.6")]), [false; 3]);
        assert_eq!(refused("other", &[(DENY, ANY_USER, "10.0.0.5")]), [false; 3]);
    }

    #[test]
    fn a_client_does_not_get_the_rights_of_the_nodes_host() {
        let node = (ALLOW, "User:ann", "10.0.0.254");
        assert_eq!(refused("pay", &[node, (ALLOW, "User:bob", ANY)]), [true, false, true]);
        assert_eq!(refused("pay", &[node, (ALLOW, "User:ann", "10.0.0.5")]), [false; 3]);
    }

    #[test]
    fn rules_for_groups_deny_to_all_and_allow_to_none() {
        assert_eq!(refused("pay", &[(DENY, "Group:ann", "10.0.0.5")]), [true; 3]);
        assert_eq!(refused("pay", &[(ALLOW, "Group:*", "10.0.0.6")]), [false; 3]);
        assert_eq!(
            refused("pay", &[(ALLOW, ANY_USER, "10.0.0.254"), (ALLOW, "Group:staff", ANY)]),
            [true; 3]
        );
    }

    proptest! {
        #[test]
        fn the_user_of_a_login_is_found(name in "[a=,23CD]{1,8}") {
            let scram = format!("n,,n={},r=nonce", name.replace('=', "=3D").replace(',', "=2C"));
            prop_assert_eq!(user("SCRAM-SHA-256", scram.as_bytes()), Some(name.clone()));
            prop_assert_eq!(user("SCRAM-SHA-256", (scram + ",tokenauth=true").as_bytes()), None);
            prop_assert_eq!(user("PLAIN", format!("\0{name}\0secret").as_bytes()), Some(name));
        }
    }
}
