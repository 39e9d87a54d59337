//! `forget_after_s`: the leader of the first shard removes nodes that have been down for that long.
//!
//! An outage of the directory must not remove the nodes that were waiting for it. Three rules see to that:
//!
//! - Leases run on replicated time, which stands still without a leader.
//! - The leader must itself see a node down in many rounds in a row. It counts rounds and not time, because it may have been frozen.
//! - Nothing expires while most nodes are down and only voters live, because the voters are probably cut off.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use naming::NodeId;
use naming_directory_client::ShardId;
use naming_directory_transport::wire::Freshness;

use crate::registry::{self, Registered};
use crate::{Directory, members};

/// The pause between two rounds.
const ROUND: Duration = Duration::from_secs(2);
/// The minimum time that nodes get to register again after an outage.
const MIN_GRACE: Duration = Duration::from_secs(10);
/// The maximum time that nodes get to register again after an outage. Each change of the leader can delay an expiry by as much.
const MAX_GRACE: Duration = Duration::from_secs(300);

/// Decides which nodes have expired, without I/O.
struct Expiry {
    after: Duration,
    /// The number of rounds in a row in which each node was down.
    rounds: BTreeMap<NodeId, u32>,
}

impl Expiry {
    fn new(after: Duration) -> Self {
        Self { after, rounds: BTreeMap::new() }
    }

    /// Takes the nodes of one round, and returns the expired ones. A round without nodes restarts the grace period.
    fn round(&mut self, nodes: &BTreeMap<NodeId, Registered>, voters: &[u64]) -> Vec<NodeId> {
        let earlier = std::mem::take(&mut self.rounds);
        let (down, live): (Vec<_>, Vec<_>) = nodes.iter().partition(|(_, node)| node.down_for_s.is_some());
        if down.len() > live.len() && live.iter().all(|(node, _)| voters.contains(&node.get())) {
            return Vec::new();
        }
        let (grace, mut expired) = (self.after.clamp(MIN_GRACE, MAX_GRACE), Vec::new());
        for (node, registered) in down {
            let rounds = earlier.get(node).copied().unwrap_or(0);
            self.rounds.insert(*node, rounds.saturating_add(1));
            if ROUND * rounds >= grace && registered.down_for_s >= Some(self.after.as_secs()) {
                expired.push(*node);
            }
        }
        expired
    }
}

/// Removes expired nodes whenever this node leads the first shard.
pub(super) async fn keep(directory: Arc<Directory>, after: Duration) {
    let (mut expiry, mut unfinished) = (Expiry::new(after), None);
    loop {
        tokio::time::sleep(ROUND).await;
        let (nodes, voters) = observe(&directory).await.unwrap_or_default();
        // A removal that has failed halfway leaves names without a registration, so no later round would find it.
        let retried = unfinished.take().filter(|node| !directory.nodes.borrow().contains_key(node));
        for node in retried.into_iter().chain(expiry.round(&nodes, &voters)) {
            if directory.nodes.borrow().get(&node).is_some_and(|known| known.lives) {
                continue;
            }
            if let Err(error) = members::remove(&directory.client, node).await {
                let remedy = format!("fix that, or try `smartswitch directory remove-node {node}`");
                directory
                    .retries
                    .fail("expiry", format!("cannot remove the expired node {node}: {error}; {remedy}"));
                unfinished = Some(node);
                break;
            }
            directory.retries.succeed("expiry");
            tracing::info!(%node, "removed a node that was down for longer than `forget_after_s`");
        }
    }
}

/// Returns all nodes and the voters of their shard. Returns `None` unless this node leads the first shard and some node is down.
async fn observe(directory: &Directory) -> Option<(BTreeMap<NodeId, Registered>, Vec<u64>)> {
    let leads =
        directory.replicas.borrow().iter().any(|shard| shard.shard == ShardId::FIRST.0 && shard.leads);
    if !leads || directory.nodes.borrow().values().all(|known| known.lives) {
        return None;
    }
    let (client, prefix) = (&directory.client, naming::space::nodes());
    let voters = client.members_of(prefix.as_name()).await.ok()?.status().await.ok()?.voters;
    Some((registry::from_events(&client.registrations(Freshness::Linearizable).await.ok()?), voters))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the ids that have expired in the last of some equal rounds. The nodes are 1, 2 and so on, and only node 1 votes.
    fn after_rounds(expiry: &mut Expiry, rounds: usize, down_for_s: &[Option<u64>]) -> Vec<u64> {
        let registered =
            down_for_s.iter().map(|&down_for_s| Registered { down_for_s, ..Registered::default() });
        let nodes = (1..).filter_map(NodeId::new).zip(registered).collect();
        let expired = (0..rounds).fold(Vec::new(), |_, _| expiry.round(&nodes, &[1]));
        expired.into_iter().map(NodeId::get).collect()
    }

    #[test]
    fn a_node_expires_when_its_time_and_the_grace_period_have_passed() {
        let (expiry, nodes) =
            (&mut Expiry::new(Duration::from_secs(20)), [None, None, Some(19), Some(20), Some(999)]);
        assert!(after_rounds(expiry, 10, &nodes).is_empty());
        assert_eq!(after_rounds(expiry, 1, &nodes), [4, 5]);
        after_rounds(expiry, 1, &[]);
        assert!(after_rounds(expiry, 10, &nodes).is_empty(), "a failed round restarts the grace period");
    }

    #[test]
    fn voters_that_are_cut_off_remove_nobody() {
        let expiry = &mut Expiry::new(Duration::from_secs(20));
        assert!(after_rounds(expiry, 1000, &[None, Some(999), Some(999), Some(999)]).is_empty());
        assert!(after_rounds(expiry, 10, &[None, None, Some(999), Some(999)]).is_empty());
        assert_eq!(after_rounds(expiry, 1, &[None, None, None, Some(999)]), [4]);
    }
}
