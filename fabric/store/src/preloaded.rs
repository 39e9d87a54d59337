//! Short chunks that a drive has read together with their listing, until [`Store::get`](crate::Store::get) takes them.
//!
//! They are not in the cache yet. So the `get` counts as a hit from disk, and a body that nobody reads, as after a `HEAD`, evicts nothing.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use naming::{Name, NameRef};
use node_budget::limit;
use parking_lot::Mutex;

use crate::Chunk;
use crate::policy::Key;

/// Maximum number of chunks. The oldest one makes room, and is read again if it is still wanted.
const MAX_CHUNKS: usize = 512;
/// Maximum memory for the content of the chunks.
const MAX_BYTES: u64 = 3 << 20;
/// The length of [`Preloaded::changed_at`]. Names that share a bucket invalidate each other, which costs a read.
const BUCKETS: usize = 4096;

/// A value of [`Preloaded::clock`].
#[derive(Clone, Copy)]
pub(crate) struct Stamp(u64);

pub(crate) struct Preloaded {
    entries: Mutex<Entries>,
    /// Counts the puts and removals of the store.
    clock: AtomicU64,
    /// The clock at the last put or removal of any name in each bucket. It also covers the reads that are still in flight.
    changed_at: Box<[AtomicU64]>,
    /// The clock at the last [`Self::invalidate_all`].
    purged_at: AtomicU64,
}

#[derive(Default)]
struct Entries {
    /// The oldest first.
    queue: VecDeque<Entry>,
    bytes: usize,
}

struct Entry {
    key: Key,
    name: Name,
    chunk: Chunk,
    read_at: Stamp,
}

impl Entries {
    fn remove(&mut self, index: usize) -> Option<Entry> {
        self.queue.remove(index).inspect(|entry| self.bytes -= entry.chunk.bytes.len())
    }
}

impl Preloaded {
    pub(crate) fn new() -> Self {
        Self {
            entries: Mutex::default(),
            clock: AtomicU64::new(0),
            changed_at: (0..BUCKETS).map(|_| AtomicU64::new(0)).collect(),
            purged_at: AtomicU64::new(0),
        }
    }

    /// Returns the stamp for a read that begins now.
    pub(crate) fn now(&self) -> Stamp {
        Stamp(self.clock.load(Ordering::SeqCst))
    }

    /// Adds the chunks of a read that began at `read_at`.
    pub(crate) fn extend(&self, read_at: Stamp, chunks: Vec<(Name, Chunk)>) {
        let max_bytes = limit::capped(MAX_BYTES, 256) as usize;
        for (name, chunk) in chunks {
            let key = Key::of(name.as_name());
            let mut entries = self.entries.lock();
            entries.bytes += chunk.bytes.len();
            entries.queue.push_back(Entry { key, name, chunk, read_at });
            while entries.queue.len() > MAX_CHUNKS || entries.bytes > max_bytes {
                entries.remove(0);
            }
        }
    }

    /// Removes and returns a chunk. `None` if it may have been replaced or removed since its read began.
    pub(crate) fn take(&self, key: Key, name: NameRef<'_>) -> Option<Chunk> {
        let mut entries = self.entries.lock();
        let index =
            entries.queue.iter().rposition(|entry| entry.key == key && entry.name.as_name() == name)?;
        let Entry { chunk, read_at, .. } = entries.remove(index)?;
        drop(entries);
        let changed_at = self.bucket(key).load(Ordering::SeqCst).max(self.purged_at.load(Ordering::SeqCst));
        (changed_at <= read_at.0).then_some(chunk)
    }

    /// Notes a put or a removal. Call it after the change is in the drive's queue, where a later read sees it.
    pub(crate) fn invalidate(&self, key: Key) {
        self.bucket(key).fetch_max(self.tick(), Ordering::SeqCst);
    }

    /// Like [`Self::invalidate`], for all names.
    pub(crate) fn invalidate_all(&self) {
        self.purged_at.fetch_max(self.tick(), Ordering::SeqCst);
    }

    fn tick(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst) + 1
    }

    fn bucket(&self, key: Key) -> &AtomicU64 {
        &self.changed_at[key.0 as usize % BUCKETS]
    }
}
