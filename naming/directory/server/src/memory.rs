//! The memory of the tables that grow with each change, until they are trimmed or reach their limits.

use naming_directory::log::Entry;
use naming_directory::replica::Replica;
use node_budget::limit;

use crate::settings::Settings;
use crate::store::{MAX_WRITE_BUFFER_BYTES, Store};

/// The estimated memory of a table in all replicas of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fill {
    /// The name of the table.
    pub table: &'static str,
    /// Its memory.
    pub bytes: u64,
    /// The memory that it may take. A log exceeds this only while its snapshot is overdue.
    pub capacity: u64,
}

pub(crate) fn measure<'a>(
    settings: &Settings,
    store: &Store,
    replicas: impl ExactSizeIterator<Item = &'a Replica>,
) -> Vec<Fill> {
    let (shards, mut logs, mut changes) = (replicas.len() as u64, 0, 0);
    for replica in replicas {
        let log = replica.group().log();
        logs += log.bytes() as u64 + (log.last_index() + 1 - log.first_index()) * size_of::<Entry>() as u64;
        changes += replica.state().changes_bytes() as u64;
    }
    // The log goes on growing while its snapshot is written.
    let max_log = (settings.group.snapshot_bytes + settings.group.snapshot_bytes / 4) as u64;
    vec![
        Fill { table: "log", bytes: logs, capacity: shards * max_log },
        Fill { table: "changes", bytes: changes, capacity: shards * settings.history_bytes as u64 },
        Fill {
            table: "write_buffers",
            bytes: store.write_buffer_bytes(),
            capacity: limit::scaled(MAX_WRITE_BUFFER_BYTES),
        },
    ]
}
