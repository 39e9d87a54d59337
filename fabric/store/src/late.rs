//! Chunks that are in memory only, until the disk has caught up. They came while it was behind, or were used after it had evicted them.

use std::collections::BTreeSet;

use naming::{Name, NameRef};
use node_budget::limit;
use parking_lot::{Mutex, MutexGuard};

/// The memory for names. Other chunks reach the disk when they are fetched again.
pub(crate) const MAX_BYTES: u64 = 4 << 20;
/// The memory that the set needs for a name, beside its bytes.
const OVERHEAD: u64 = 48;

#[derive(Default)]
pub(crate) struct Late(Mutex<Names>);

/// The names of these chunks.
#[derive(Default)]
pub(crate) struct Names {
    names: BTreeSet<Name>,
    bytes: u64,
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
