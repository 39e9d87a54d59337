//! Replicas without a state. They belong to shards that this node is being added to, or that were split off
//! while it was away. A leader sends them a snapshot. If none does, the shard no longer exists, or never did.

use std::collections::BTreeMap;
use std::time::Instant;

use naming_directory::ShardId;
use naming_directory::log::Log;
use naming_directory::replica::Replica;

use super::Driver;
use crate::counters::count;

/// The limit for empty replicas. Messages for other shards are refused.
const MAX_EMPTY: usize = 64;

/// The time of the last message to each empty replica.
#[derive(Debug, Default)]
pub(super) struct Empty(BTreeMap<ShardId, Instant>);

impl Driver {
    /// Creates an empty replica. Returns `false` if there are too many.
    pub(super) fn start_empty(&mut self, shard: ShardId) -> bool {
        let empty = self.replicas.values().filter(|replica| replica.is_empty()).count();
        empty < MAX_EMPTY && self.start(shard, Log::default(), None).is_ok()
    }

    /// Notes a message to a replica.
    pub(super) fn heard(&mut self, shard: ShardId) {
        if self.replicas.get(&shard).is_some_and(Replica::is_empty) {
            self.empty.0.insert(shard, Instant::now());
        }
    }

    /// Removes empty replicas that no leader filled. Keeps those that voted, because they must not vote twice
    /// in a term.
    pub(super) fn forget_empty(&mut self, now: Instant) {
        let idle = |replica: &Replica| replica.is_empty() && replica.group().log().hard_state().vote == 0;
        for (shard, _) in self.replicas.iter().filter(|(_, replica)| idle(replica)) {
            self.empty.0.entry(*shard).or_insert(now);
        }
        self.empty.0.retain(|shard, _| self.replicas.get(shard).is_some_and(idle));
        let patience = self.shared.settings.forget_empty_after;
        let late = |_: &ShardId, heard: &mut Instant| now.saturating_duration_since(*heard) >= patience;
        let forgotten: Vec<ShardId> = self.empty.0.extract_if(.., late).map(|(shard, _)| shard).collect();
        for shard in forgotten {
            tracing::info!(%shard, "removed an empty replica, because no leader filled it");
            count(&self.shared.counters.replicas_forgotten);
            self.give_up(shard);
            self.writer.forget(shard, self.retired.get(&shard).copied(), None);
        }
    }
}
