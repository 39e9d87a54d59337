//! What can be observed of a store.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::Serialize;

/// The state of a store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Status {
    /// The chunks in memory.
    pub memory: MemoryStatus,
    /// The chunks on disk. `None` if there should be no disk.
    pub disk: Option<DiskStatus>,
    /// What happened since the start.
    pub counters: Counters,
}

/// The state of the memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MemoryStatus {
    /// The memory for chunks in bytes.
    pub capacity: u64,
    /// The memory that chunks take, with their names.
    pub bytes: u64,
    /// The number of chunks.
    pub chunks: u64,
}

/// The state of the disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct DiskStatus {
    /// The folder.
    pub path: PathBuf,
    /// The space for chunks in bytes. Smaller than the setting, because the index and free regions need some.
    pub capacity: u64,
    /// The length of all chunks.
    pub bytes: u64,
    /// The part of `capacity` that is not free. It includes the index rows of small chunks.
    pub used_bytes: u64,
    /// The number of chunks.
    pub chunks: u64,
    /// The space that pinned chunks take.
    pub pinned_bytes: u64,
    /// The space that they may take.
    pub max_pinned_bytes: u64,
    /// The number of regions.
    pub regions: u64,
    /// The number of regions that are free.
    pub free_regions: u64,
    /// Whether the filesystem had less usable space than the setting.
    pub is_short_of_space: bool,
    /// Why the disk is not used at the moment.
    pub bypassed: Option<String>,
    /// How often it was bypassed since the start.
    pub bypasses: u64,
}

macro_rules! counters {
    ($($(#[$documentation:meta])* $name:ident,)*) => {
        /// What happened since the start.
        #[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
        pub struct Counters {
            $($(#[$documentation])* pub $name: u64,)*
        }

        #[derive(Debug, Default)]
        pub(crate) struct Counting {
            $(pub(crate) $name: Counter,)*
        }

        impl Counting {
            pub(crate) fn read(&self) -> Counters {
                Counters { $($name: self.$name.0.load(Ordering::Relaxed),)* }
            }
        }
    };
}

counters! {
    /// Chunks found in memory.
    memory_hits,
    /// Chunks found on disk.
    disk_hits,
    /// Chunks found nowhere.
    misses,
    /// Chunks written to disk.
    written,
    /// Chunks that were not written, because the disk has them.
    equal,
    /// Chunks that were written again, because they were hot or pinned when their region was emptied.
    rescued,
    /// Chunks that the disk could not take at once: it was behind, bypassed or failed. They are written later if they are still in memory.
    not_kept,
    /// Chunks that left the disk to make space.
    evicted,
    /// Chunks on disk whose bytes were wrong. They are gone.
    damaged,
    /// Chunks that were checked in the background.
    scrubbed,
    /// Reads that were given up, because the disk had too many to do.
    busy,
    /// Operations of the disk that failed.
    disk_errors,
    /// Times that the index was damaged, and the disk began empty.
    index_resets,
}

#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }
}
