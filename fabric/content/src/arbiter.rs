//! Answers the claims for the objects whose arbiter this node is.
//!
//! Each object has its own arbiter, by rendezvous hashing over the nodes that live. Only the arbiter looks the object up in the directory.

use fabric_chunk::placement::{hash, mix};
use naming::{Name, NodeId};
use node_budget::limit;
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;
use tokio::time::Instant;

use crate::claim::{Assignment, Claim, Source};
use crate::outside::Fabric;
use crate::span::{Location, Query};
use crate::tree::versions::Versions;

/// Members of all trees. The least used trees make room.
const MAX_MEMBERS: u64 = 200_000;
/// The approximate memory of a member.
const MEMBER_BYTES: u64 = 300;
/// The most memory that an arbiter's trees take.
pub const TREE_BYTES: u64 = MAX_MEMBERS * MEMBER_BYTES;
/// The memory of a tree without members, in members. Its map allocates eleven at once.
const TREE_WEIGHT: u64 = 12;
/// Nodes that are known to publish their copies.
const MAX_PUBLISHERS: usize = 16_384;

struct ByMembers;

impl Weighter<Name, Versions> for ByMembers {
    fn weight(&self, _: &Name, versions: &Versions) -> u64 {
        versions.iter().map(|tree| TREE_WEIGHT + tree.size() as u64).sum()
    }
}

pub(crate) struct Arbiter {
    trees: Mutex<Cache<Name, Versions, ByMembers>>,
    /// The nodes that the directory has listed as holders. They have disks, so their copies are found without a tree.
    publishers: quick_cache::sync::Cache<NodeId, ()>,
}

impl Arbiter {
    pub(crate) fn new() -> Self {
        let trees = Cache::with_weighter(limit::scaled(MAX_MEMBERS), ByMembers);
        Self { trees: Mutex::new(trees), publishers: quick_cache::sync::Cache::new(MAX_PUBLISHERS) }
    }

    /// Returns the sources for the node that has sent `claim`.
    pub(crate) async fn answer(&self, fabric: &Fabric, from: NodeId, claim: &Claim) -> Assignment {
        let names = &claim.demand.names;
        let Some(key) = names.first() else { return [Source::Origin; 2] };
        let racks = |node| fabric.peers.rack(node);
        let needs_source = !claim.is_done && claim.stripes.iter().any(|progress| progress.source.is_none());
        if needs_source {
            self.list_holders(fabric, key, names).await;
        }
        let sources =
            self.with_trees(key, |trees| trees.tree_for(claim).claim(Instant::now(), from, claim, &racks));
        tracing::trace!(object = %key, reader = %from, ?claim.stripes, ?claim.failed, ?claim.lacking, claim.is_done, ?sources, "a claim");
        sources
    }

    /// Returns the sources of a span for the node that has sent `query`.
    pub(crate) async fn locate(&self, fabric: &Fabric, from: NodeId, query: &Query) -> Location {
        let Some(key) = query.names.first() else { return Location::default() };
        self.list_holders(fabric, key, &query.names).await;
        self.with_trees(key, |trees| {
            trees.newest.locate(Instant::now(), from, query, &|node| fabric.peers.rack(node))
        })
    }

    /// Looks an object up in the directory, unless that was done lately.
    async fn list_holders(&self, fabric: &Fabric, key: &Name, names: &[Name]) {
        if self.with_trees(key, |trees| trees.newest.needs_listing(Instant::now()))
            && let Ok(holders) = fabric.directory.holders(names).await
        {
            holders.iter().for_each(|holder| self.publishers.insert(*holder, ()));
            self.with_trees(key, |trees| {
                trees.newest.list(Instant::now(), &holders, &|node| fabric.peers.rack(node))
            });
        }
    }

    fn with_trees<T>(&self, key: &Name, action: impl FnOnce(&mut Versions) -> T) -> T {
        let mut trees = self.trees.lock();
        if let Some(mut versions) = trees.get_mut(key) {
            return action(&mut versions);
        }
        let mut versions = Versions::new(hash(key.as_bytes()));
        let result = action(&mut versions);
        trees.insert(key.clone(), versions);
        result
    }

    /// Drops the trees without a claim `since` then, if the directory knows as much as they do.
    pub(crate) fn drop_idle(&self, since: Instant) {
        self.trees.lock().retain(|_, versions| {
            versions.iter().any(|tree| {
                tree.is_used(since)
                    || tree.is_scattered()
                    || tree.holders().any(|holder| !self.publishers.contains_key(&holder))
            })
        });
    }

    /// Returns the approximate memory of all trees.
    pub(crate) fn bytes(&self) -> u64 {
        self.trees.lock().weight() * MEMBER_BYTES
    }

    /// Returns the number of members in all trees.
    pub(crate) fn members(&self) -> u64 {
        let trees = self.trees.lock();
        trees.weight().saturating_sub(trees.len() as u64 * TREE_WEIGHT)
    }
}

/// Returns the arbiter of an object among `nodes`. The function is part of the protocol between nodes.
pub fn arbiter_of(key: &Name, nodes: impl IntoIterator<Item = NodeId>) -> Option<NodeId> {
    let hash = hash(key.as_bytes());
    nodes.into_iter().max_by_key(|node| mix(hash, node.get()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::PERIOD;

    #[test]
    fn an_idle_tree_stays_only_for_a_holder_without_a_disk() {
        let (arbiter, early) = (Arbiter::new(), Instant::now());
        let (since, [with_disk, without]) =
            (early + 10 * PERIOD, [1, 2].map(|node| NodeId::new(node).unwrap()));
        arbiter.publishers.insert(with_disk, ());
        let done = Claim { is_done: true, has_bytes: true, ..Claim::default() };
        let cases = [(early, with_disk, false), (early, without, true), (since, with_disk, true)];
        for (index, (at, holder, stays)) in cases.into_iter().enumerate() {
            let key: Name = format!("/{index}").parse().unwrap();
            arbiter.with_trees(&key, |trees| trees.newest.claim(at, holder, &done, &|_| None));
            arbiter.drop_idle(since);
            assert_eq!(arbiter.trees.lock().contains_key(&key), stays, "{key}");
        }
    }

    #[test]
    fn arbiters_are_spread_evenly_and_stay_when_another_node_leaves() {
        let nodes = |count| (1..=count).filter_map(NodeId::new);
        let mut objects = [0; 10];
        for object in 0..10_000 {
            let key = format!("/files/a/{object}").parse().unwrap();
            let arbiter = arbiter_of(&key, nodes(10)).unwrap();
            objects[arbiter.get() as usize - 1] += 1;
            assert!(arbiter.get() == 10 || arbiter_of(&key, nodes(9)) == Some(arbiter));
        }
        assert!(objects.iter().all(|objects| (900..1100).contains(objects)), "{objects:?}");
    }
}
