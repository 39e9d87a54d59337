//! Starts snapshots for clients, after a linearizable read.

use naming::NodeId;
use naming_directory::ShardId;
use naming_directory::catalog::snapshot::SnapshotWriter;
use naming_directory_transport::wire::{self, Failure, FailureKind};

use super::{Driver, queries};
use crate::counters::count;
use crate::snapshots::{FetchId, Job};

/// The limit for snapshots at the same time. Each keeps old parts of the state in memory.
const MAX_FETCHES: usize = 16;

impl Driver {
    /// Begins a snapshot for a client.
    pub(super) fn begin_fetch(
        &mut self,
        to: NodeId,
        shard: ShardId,
        begin: &wire::Snapshot,
    ) -> Result<(), Failure> {
        let no_replica = || Failure::new(FailureKind::NoReplica, "the replica of the shard has stopped");
        let state = self.replicas.get(&shard).ok_or_else(no_replica)?.state();
        queries::own_name(state, &begin.name)?;
        let id = FetchId { to, shard, snapshot: begin.snapshot };
        // An earlier try has begun this snapshot. It also contains everything that was acknowledged before
        // the request.
        if self.fetches.contains(&id) {
            return Ok(());
        }
        if self.fetches.len() >= MAX_FETCHES {
            count(&self.shared.counters.snapshots_refused);
            return Err(Failure::new(FailureKind::Busy, format!("already serving {MAX_FETCHES} snapshots")));
        }
        let writer = Box::new(SnapshotWriter::new(state));
        self.fetches.insert(id);
        count(&self.shared.counters.snapshots_lent);
        self.snapshots.submit(Job::BeginFetch { id, writer });
        Ok(())
    }
}
