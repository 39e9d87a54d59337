//! What can be observed of a store.

use std::path::PathBuf;

use serde::Serialize;

/// The state of a store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Status {
    /// The chunks in memory.
    pub memory: MemoryStatus,
    /// The sum of all drives, with the path of the first. It is bypassed if all of them are. `None` without drives.
    pub disk: Option<DiskStatus>,
    /// Each drive.
    pub drives: Vec<DiskStatus>,
    /// Counters of the store since the node started.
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
    /// Whether the index is still loading after the start. The disk is `bypassed` meanwhile, but that is no fault.
    pub is_loading: bool,
    /// Why the disk is not used at the moment.
    pub bypassed: Option<String>,
    /// How often it was bypassed since the start.
    pub bypasses: u64,
}

impl DiskStatus {
    /// Adds another drive.
    pub(crate) fn merge(self, other: Self) -> Self {
        Self {
            path: self.path,
            capacity: self.capacity + other.capacity,
            bytes: self.bytes + other.bytes,
            used_bytes: self.used_bytes + other.used_bytes,
            chunks: self.chunks + other.chunks,
            pinned_bytes: self.pinned_bytes + other.pinned_bytes,
            max_pinned_bytes: self.max_pinned_bytes + other.max_pinned_bytes,
            regions: self.regions + other.regions,
            free_regions: self.free_regions + other.free_regions,
            is_short_of_space: self.is_short_of_space || other.is_short_of_space,
            is_loading: self.is_loading || other.is_loading,
            bypassed: other.bypassed.and(self.bypassed),
            bypasses: self.bypasses + other.bypasses,
        }
    }
}

node_budget::atomic_counters! {
    pub(crate) struct Counting {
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
        /// Chunks evicted from disk.
        evicted,
        /// Bytes that were fetched again after their eviction, as far as the history remembers.
        refetched_bytes,
        /// Regions whose pins have ended early, because the disk was full of pinned chunks.
        unpinned_regions,
        /// Chunks on disk whose bytes were wrong. They are gone.
        damaged,
        /// Chunks that were checked in the background.
        scrubbed,
        /// Reads that were given up, because the disk was bypassed while they waited.
        busy,
        /// Operations of the disk that failed.
        disk_errors,
        /// Times that the index was damaged, and the disk began empty.
        index_resets,
    }

    /// Counters of the store since the node started.
    #[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
    pub struct Counters;
}
