//! Chunks that are in memory only, until the disk has caught up. They came while it was behind, or were used after it had evicted them.

use std::collections::BTreeSet;
use std::time::Duration;

use naming::{Name, NameRef};
use node_budget::limit;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

/// The memory for names. Other chunks reach the disk when they are fetched again.
pub(crate) const MAX_BYTES: u64 = 4 << 20;
/// The memory that the set needs for a name, beside its bytes.
const OVERHEAD: u64 = 48;
/// Transfers stop waiting for a disk that has accepted no late chunk for this time.
const STALL_TIME: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Late(Mutex<Names>);

/// The names of these chunks.
#[derive(Default)]
pub(crate) struct Names {
    names: BTreeSet<Name>,
    bytes: u64,
    /// The content of all late chunks that the disk has accepted so far.
    accepted_bytes: u64,
    /// The time of the first refusal since the disk last accepted a late chunk.
    refused_since: Option<Instant>,
}

impl Late {
    /// The names. Whoever removes a chunk, or lets the disk write it, holds this lock, so that a removed chunk does not come back.
    pub(crate) fn names(&self) -> MutexGuard<'_, Names> {
        self.0.lock()
    }
}

impl Names {
    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    pub(crate) fn contains(&self, name: NameRef<'_>) -> bool {
        self.names.contains(name.as_bytes())
    }

    pub(crate) fn accepted_bytes(&self) -> u64 {
        self.accepted_bytes
    }

    /// Whether the disk has refused late chunks for so long that waiting for it makes no sense.
    pub(crate) fn is_stalled(&self) -> bool {
        self.refused_since.is_some_and(|since| since.elapsed() >= STALL_TIME)
    }

    /// Notes whether the disk has accepted a late chunk of `len` bytes.
    pub(crate) fn note_attempt(&mut self, len: usize, is_accepted: bool) {
        if is_accepted {
            self.accepted_bytes += len as u64;
            self.refused_since = None;
        } else {
            self.refused_since.get_or_insert_with(Instant::now);
        }
    }

    pub(crate) fn insert(&mut self, name: Name) {
        let bytes = self.bytes + memory(&name);
        if bytes <= limit::scaled(MAX_BYTES) && self.names.insert(name) {
            self.bytes = bytes;
        }
    }

    pub(crate) fn remove(&mut self, name: NameRef<'_>) {
        self.bytes -= self.names.take(name.as_bytes()).as_ref().map_or(0, memory);
    }

    pub(crate) fn pop_first(&mut self) -> Option<Name> {
        self.names.pop_first().inspect(|name| self.bytes -= memory(name))
    }
}

fn memory(name: &Name) -> u64 {
    name.as_bytes().len() as u64 + OVERHEAD
}
