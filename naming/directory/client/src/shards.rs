//! The shards that the client knows: their names, members and leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use naming::{Name, NameRef, NodeId};
use naming_directory::{DirectoryId, ShardId};
use naming_directory_transport::wire;

/// A known shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Shard {
    pub(crate) id: ShardId,
    pub(crate) from: Name,
    pub(crate) until: Option<Name>,
    /// Voters and learners.
    pub(crate) members: Vec<NodeId>,
    pub(crate) leader: Option<NodeId>,
    /// The log entry at which this was the state. Larger is newer.
    applied: u64,
}

impl Shard {
    fn of_wire(message: &wire::Shard) -> Option<Self> {
        let name = |bytes: &[u8]| NameRef::from_bytes(bytes).map(NameRef::to_name);
        let members: BTreeSet<NodeId> = message.members().collect();
        Some(Self {
            id: ShardId(message.shard),
            from: name(&message.from).ok()?,
            until: message.until.as_deref().map(name).transpose().ok()?,
            members: members.into_iter().collect(),
            leader: NodeId::new(message.leader),
            applied: message.applied,
        })
        // A replica without a snapshot knows neither members nor names.
        .filter(|shard| !shard.members.is_empty())
    }

    fn contains(&self, name: NameRef<'_>) -> bool {
        self.from.as_name() <= name && self.until.as_ref().is_none_or(|until| name < until.as_name())
    }
}

/// The known shards.
#[derive(Debug, Default)]
pub(crate) struct ShardMap {
    /// The directory that the shards belong to.
    directory: Option<DirectoryId>,
    /// The node that named this directory first. It may be the only known node that knows the shards.
    introducer: Option<NodeId>,
    shards: BTreeMap<ShardId, Arc<Shard>>,
    /// The same shards by their first names.
    by_name: BTreeMap<Name, ShardId>,
    /// Servers to ask while no shard is known.
    seeds: BTreeSet<NodeId>,
    /// Shards whose known members turned out to be wrong, with the log entry of the wrong state.
    wrong: BTreeMap<ShardId, u64>,
}

impl ShardMap {
    pub(crate) fn new(seeds: impl IntoIterator<Item = NodeId>) -> Self {
        Self { seeds: seeds.into_iter().collect(), ..Self::default() }
    }

    pub(crate) fn directory(&self) -> Option<DirectoryId> {
        self.directory
    }

    /// Forgets all shards, because the client follows another directory.
    pub(crate) fn reset(&mut self, directory: Option<DirectoryId>, introducer: Option<NodeId>) {
        *self = Self { directory, introducer, ..Self::new(std::mem::take(&mut self.seeds)) };
    }

    /// The shard that contains a name. After a split two known shards may contain it. The newer shard is
    /// right.
    pub(crate) fn find(&self, name: NameRef<'_>) -> Option<&Arc<Shard>> {
        let upto = (Bound::Unbounded, Bound::Included(name.as_bytes()));
        let mut before = self.by_name.range::<[u8], _>(upto).rev().filter_map(|(_, id)| self.shards.get(id));
        before.find(|shard| shard.contains(name))
    }

    pub(crate) fn shard(&self, id: ShardId) -> Option<&Arc<Shard>> {
        self.shards.get(&id)
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = ShardId> {
        self.shards.keys().copied()
    }

    /// All nodes that may know the shards.
    pub(crate) fn contacts(&self) -> BTreeSet<NodeId> {
        let members =
            self.shards.values().flat_map(|shard| shard.members.iter().copied().chain(shard.leader));
        self.seeds.iter().copied().chain(self.introducer).chain(members).collect()
    }

    /// A hint for other clients about a shard: its names, members (as voters) and leader.
    pub(crate) fn hints(&self, id: ShardId) -> Option<wire::Shard> {
        let shard = self.shards.get(&id)?;
        let bytes = |name: &Name| name.as_bytes().to_vec().into();
        Some(wire::Shard {
            shard: id.0,
            from: bytes(&shard.from),
            until: shard.until.as_ref().map(bytes),
            voters: shard.members.iter().map(|member| member.get()).collect(),
            leader: shard.leader.map_or(0, NodeId::get),
            applied: shard.applied,
            ..wire::Shard::default()
        })
    }

    /// Takes a hint from a server, unless it is not newer than a wrong state.
    pub(crate) fn learn_hint(&mut self, message: &wire::Shard) {
        if self.wrong.get(&ShardId(message.shard)).is_none_or(|wrong| *wrong < message.applied) {
            self.learn(message);
        }
    }

    /// Takes the status of a replica from its server.
    pub(crate) fn learn(&mut self, message: &wire::Shard) {
        let Some(mut shard) = Shard::of_wire(message) else { return };
        let known = self.shards.get(&shard.id);
        if known.is_some_and(|known| known.applied > shard.applied) {
            return;
        }
        shard.leader = shard.leader.or(known.and_then(|known| known.leader));
        self.wrong.remove(&shard.id);
        self.forget(shard.id);
        self.by_name.insert(shard.from.clone(), shard.id);
        self.shards.insert(shard.id, Arc::new(shard));
    }

    pub(crate) fn set_leader(&mut self, id: ShardId, leader: Option<NodeId>) {
        if let Some(shard) = self.shards.get_mut(&id) {
            Arc::make_mut(shard).leader = leader;
        }
    }

    pub(crate) fn forget(&mut self, id: ShardId) -> Option<Arc<Shard>> {
        let shard = self.shards.remove(&id)?;
        if self.by_name.get(&shard.from) == Some(&id) {
            self.by_name.remove(&shard.from);
        }
        Some(shard)
    }

    /// Forgets a shard because a listed member has no replica. Ignores hints with the same state from now on.
    pub(crate) fn reject(&mut self, id: ShardId) {
        if let Some(shard) = self.forget(id) {
            self.wrong.insert(id, shard.applied);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        text.parse().unwrap()
    }

    fn shard(id: u64, from: &str, until: Option<&str>, applied: u64) -> wire::Shard {
        wire::Shard {
            shard: id,
            from: name(from).as_bytes().to_vec().into(),
            until: until.map(|until| name(until).as_bytes().to_vec().into()),
            voters: vec![id, id + 1],
            applied,
            ..wire::Shard::default()
        }
    }

    #[test]
    fn a_shard_that_was_split_off_is_found_before_the_split_is_known_everywhere() {
        let mut map = ShardMap::new(NodeId::new(9));
        let find = |map: &ShardMap, text: &str| map.find(name(text).as_name()).map(|shard| shard.id.0);
        assert_eq!(find(&map, "/a"), None);
        map.learn(&shard(1, "/", None, 10));
        map.learn(&shard(5, "/m", None, 3));
        assert_eq!((find(&map, "/a"), find(&map, "/m/x")), (Some(1), Some(5)));
        map.learn(&shard(1, "/", Some("/m"), 11));
        // Older news change nothing.
        map.learn(&shard(1, "/", None, 10));
        map.forget(ShardId(5));
        assert_eq!((find(&map, "/a"), find(&map, "/m/x")), (Some(1), None));
        assert_eq!(map.contacts().into_iter().map(NodeId::get).collect::<Vec<_>>(), [1, 2, 9]);
    }

    #[test]
    fn what_was_wrong_is_not_heard_again() {
        let mut map = ShardMap::new(NodeId::new(9));
        map.learn(&shard(5, "/m", None, 10));
        let heard = map.hints(ShardId(5)).unwrap();
        assert_eq!((&heard.voters[..], heard.applied), (&[5, 6][..], 10));
        map.reject(ShardId(5));
        map.learn_hint(&heard);
        assert_eq!(map.shard(ShardId(5)), None);
        map.learn_hint(&wire::Shard { applied: 11, ..heard.clone() });
        assert!(map.shard(ShardId(5)).is_some());
        map.reject(ShardId(5));
        map.learn(&heard);
        assert!(map.shard(ShardId(5)).is_some(), "whoever has a replica knows");
    }
}
