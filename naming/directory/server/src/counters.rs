//! Counters of a server, for metrics.

use node_budget::Counter;

node_budget::atomic_counters! {
    /// Counters since the start. They only grow.
    pub struct Counters {
        /// Requests received from clients.
        requests,
        /// Requests refused because there were too many open ones.
        requests_refused,
        /// Requests dropped because they had waited too long in the queue.
        requests_expired,
        /// Commands forwarded to the leader because it did not answer their client.
        requests_forwarded,
        /// Messages dropped because the server was overloaded.
        messages_dropped,
        /// Malformed messages.
        messages_malformed,
        /// Messages refused by a replica.
        messages_refused,
        /// Messages that the transport dropped.
        messages_unsent,
        /// Batches written to the store.
        batches_written,
        /// Records written to the store.
        records_written,
        /// Bytes written to the store.
        bytes_written,
        /// Batches synced to the disk.
        syncs,
        /// Times that the store was opened again after a failed write.
        lives_failed,
        /// Empty replicas removed because no leader filled them.
        replicas_forgotten,
        /// Shards split off from this node's shards.
        shards_split,
        /// Splits skipped because the names cannot be divided or the node has too many replicas.
        splits_skipped,
        /// Snapshots written.
        snapshots_taken,
        /// Snapshots sent to peers.
        snapshots_sent,
        /// Snapshots received from peers.
        snapshots_received,
        /// Snapshots not sent because a newer one exists.
        snapshots_outdated,
        /// Snapshots whose transfer failed.
        snapshots_failed,
        /// Snapshot downloads that clients started.
        snapshots_lent,
        /// Snapshots that clients abandoned.
        snapshots_abandoned,
        /// Snapshots refused to clients because there were too many.
        snapshots_refused,
        /// Bytes of snapshots sent.
        snapshot_bytes_sent,
        /// Watches refused because there were too many.
        watches_refused,
        /// Watches ended because their node was down or had restarted.
        watches_ended,
    }
}

/// Adds one to a counter.
pub(crate) fn count(counter: &Counter) {
    add(counter, 1);
}

/// Adds `more` to a counter.
pub(crate) fn add(counter: &Counter, more: u64) {
    counter.add(more);
}
