//! Derives from probes why the directory does not work for a node, and what the operator can do. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use fabric_quic::Reach;
use naming::NodeId;
use naming_directory_client::ShardId;

/// Maximum number of nodes that a message names.
const MAX_NAMED: usize = 3;
const RECOVER: &str = "if they are lost for good, see `smartswitch directory recover --help`";

/// The kind of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    UdpBlocked,
    Refused,
    NoQuorum,
    Gone,
    Cloned,
    Unregistered,
    Barred,
    Store,
}

impl Cause {
    /// All causes, with their labels in the metric.
    pub(super) const ALL: [(&str, Self); 8] = [
        ("udp_blocked", Self::UdpBlocked),
        ("refused", Self::Refused),
        ("no_quorum", Self::NoQuorum),
        ("gone", Self::Gone),
        ("cloned", Self::Cloned),
        ("unregistered", Self::Unregistered),
        ("barred", Self::Barred),
        ("store", Self::Store),
    ];

    pub(super) fn fault(self, text: String) -> Fault {
        Fault { cause: self, text }
    }
}

/// A fault with its message. Each new message is logged, so it has no times or counters.
#[derive(Clone, Debug)]
pub(super) struct Fault {
    pub(super) cause: Cause,
    pub(super) text: String,
}

/// The findings of a node about one shard and a few peers.
pub(super) struct Evidence {
    /// The node that has probed the others.
    pub(super) node: NodeId,
    /// `None` if nobody has told the node of a shard.
    pub(super) shard: Option<ShardId>,
    pub(super) voters: BTreeSet<NodeId>,
    pub(super) reach: BTreeMap<NodeId, Reach>,
    /// The connected nodes that report no replica. The server of a barred node, or of one without its store, does not answer at all.
    pub(super) without_replicas: BTreeSet<NodeId>,
    /// The reason why a founder has not founded its directory yet.
    pub(super) founding: Option<String>,
}

impl Evidence {
    /// Explains why the node has no lease.
    pub(super) fn explain_missing_lease(&self) -> Fault {
        if let Some(fault) = self.network_fault() {
            return fault;
        }
        if let Some(reason) = &self.founding {
            return Cause::Unregistered.fault(format!("this node is not registered: {reason}"));
        }
        let has_voter = self.voters.iter().any(|voter| self.may_vote(*voter));
        if let Some(shard) = self.shard.filter(|_| has_voter && !self.has_majority()) {
            return self.explain_silent_shard(shard);
        }
        let may_have_directory = self.voters.is_empty() && self.reach.keys().any(|peer| self.may_vote(*peer));
        if has_voter || may_have_directory || self.reach.is_empty() {
            let text = "this node is not registered, although it reaches the directory; `smartswitch directory status` \
                        shows whether the voters have a leader, and this node's log has the error";
            return Cause::Unregistered.fault(text.to_owned());
        }
        let missing = self.name_missing();
        Cause::Gone.fault(if self.reach.values().any(|reach| *reach == Reach::Connected) {
            format!(
                "the directory is gone: other nodes answer, but no voter does; tried {missing}; start the voters; {RECOVER}"
            )
        } else {
            format!(
                "the directory is gone or unreachable: no node answers; tried {missing}; start the voters, and check the \
                 network and the firewall (UDP and TCP); {RECOVER}"
            )
        })
    }

    /// Explains why a shard answers no linearizable read.
    pub(super) fn explain_silent_shard(&self, shard: ShardId) -> Fault {
        if let Some(fault) = self.network_fault() {
            return fault;
        }
        let reason = if self.has_majority() {
            "most of its voters run, but have no leader; check their `smartswitch status`, and that they reach each other".to_owned()
        } else {
            let (voters, missing) = (self.voters.len(), self.name_missing());
            format!(
                "of its {voters} voters, this node gets no answer from {missing}; start them, or repair the \
                 network to them; {RECOVER}"
            )
        };
        Cause::NoQuorum.fault(format!("shard {shard} of the directory has no quorum: {reason}"))
    }

    /// Returns a fault if a missing node runs, but cannot be connected to.
    fn network_fault(&self) -> Option<Fault> {
        if self.has_majority() {
            return None;
        }
        self.missing().find_map(|node| match self.reach.get(&node)? {
            Reach::TcpOnly(address) => Some(Cause::UdpBlocked.fault(format!(
                "UDP is blocked: node {node} at {address} accepts TCP, but does not answer over UDP; open UDP port {} \
                 between all nodes, in both directions; if it is open, check whether that node hangs",
                address.port()
            ))),
            Reach::Refused(address, reason) => Some(Cause::Refused.fault(format!(
                "this node cannot connect to node {node} at {address}: {reason}; check the certificates, the CA and the \
                 clocks of both nodes"
            ))),
            Reach::Connected | Reach::Silent(_) => None,
        })
    }

    fn may_vote(&self, node: NodeId) -> bool {
        let is_connected = node == self.node || self.reach.get(&node) == Some(&Reach::Connected);
        is_connected && !self.without_replicas.contains(&node)
    }

    fn has_majority(&self) -> bool {
        2 * self.voters.iter().filter(|voter| self.may_vote(**voter)).count() > self.voters.len()
    }

    /// Returns the voters that cannot vote. If the voters are not known, each peer may be one.
    fn missing(&self) -> impl Iterator<Item = NodeId> {
        let counts = |node: &NodeId| self.voters.is_empty() || self.voters.contains(node);
        self.reach.keys().copied().filter(counts).filter(|node| !self.may_vote(*node))
    }

    fn name_missing(&self) -> String {
        let name = |node| match self.reach.get(&node) {
            Some(Reach::Silent(Some(address))) => format!("{node} ({address})"),
            Some(Reach::Connected) => {
                format!("{node} (has no replica that answers; see its `smartswitch status`)")
            }
            _ => node.to_string(),
        };
        let named = self.missing().take(MAX_NAMED).map(name).collect::<Vec<_>>().join(", ");
        match self.missing().skip(MAX_NAMED).count() {
            0 => named,
            more => format!("{named} and {more} more"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the findings of node 9. `peers` has a letter for each of the nodes 1, 2 and so on: connected, empty, TCP only, refused
    /// or silent.
    fn evidence(voters: &[u64], peers: &str) -> Evidence {
        let address = "10.0.0.1:7000".parse().unwrap();
        let reach = |letter| match letter {
            'c' | 'e' => Reach::Connected,
            't' => Reach::TcpOnly(address),
            'r' => Reach::Refused(address, "expired".to_owned()),
            _ => Reach::Silent(Some(address)),
        };
        let peers = || (1..).filter_map(NodeId::new).zip(peers.chars());
        Evidence {
            node: NodeId::new(9).unwrap(),
            shard: voters.first().map(|_| ShardId::FIRST),
            voters: voters.iter().copied().filter_map(NodeId::new).collect(),
            reach: peers().map(|(node, letter)| (node, reach(letter))).collect(),
            without_replicas: peers().filter(|(_, letter)| *letter == 'e').map(|(node, _)| node).collect(),
            founding: None,
        }
    }

    #[test]
    fn the_causes_of_a_missing_lease_are_told_apart() {
        let table: [(&[u64], _, _, _); 11] = [
            (&[], "st", Cause::UdpBlocked, "open UDP port 7000"),
            (&[1, 2, 9], "tt", Cause::UdpBlocked, "10.0.0.1:7000"),
            (&[], "r", Cause::Refused, "expired"),
            (
                &[1, 2, 3],
                "csst",
                Cause::NoQuorum,
                "no answer from 0000000000000002 (10.0.0.1:7000), 0000000000000003",
            ),
            (&[1, 9], "s", Cause::NoQuorum, "of its 2 voters"),
            (&[1, 2, 3], "cee", Cause::NoQuorum, "has no replica"),
            (&[1], "se", Cause::Gone, "other nodes answer"),
            (&[], "e", Cause::Gone, "has no replica"),
            (&[], "sssss", Cause::Gone, "and 2 more"),
            (&[1, 2, 3], "cct", Cause::Unregistered, "reaches the directory"),
            (&[], "c", Cause::Unregistered, "reaches the directory"),
        ];
        for (voters, peers, cause, words) in table {
            let fault = evidence(voters, peers).explain_missing_lease();
            assert!(fault.cause == cause && fault.text.contains(words), "{voters:?} {peers}: {fault:?}");
        }
    }
}
