//! The settings of a store, and what can be wrong with them.

use std::io;
use std::path::PathBuf;

use node_budget::limit;

use crate::policy::History;
use crate::{disk, late, space};

/// The settings of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Memory for chunks in bytes.
    pub memory: u64,
    /// One for each drive. Without any, chunks are kept in memory only.
    pub disks: Vec<DiskSettings>,
}

impl Settings {
    /// Returns the sum of the drives' capacities.
    pub fn disk_capacity(&self) -> u64 {
        self.disks.iter().fold(0, |sum, disk| sum.saturating_add(disk.capacity))
    }

    /// Returns the most resident memory in bytes that full drives add to [`memory`](Self::memory): the write queues, the caches and
    /// buffers of the indexes, pins, and the history of uses. A store takes it as it fills, and most of it only under load.
    pub fn disk_memory(&self) -> u64 {
        match self.disks.iter().map(|disk| disk::max_memory(disk.capacity)).sum() {
            0_u64 => 0,
            drives => drives + History::max_memory(self.disk_capacity()) + limit::scaled(late::MAX_BYTES),
        }
    }
}

/// The settings of one drive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskSettings {
    /// A folder for this store alone. It is created if it is missing.
    pub path: PathBuf,
    /// The bytes that the folder takes at most, index included. They are allocated at the start, as far as they are
    /// [usable](space::usable).
    pub capacity: u64,
    /// The share of the filesystem that the allocation leaves free, in place of the default floor.
    pub keep_free_percent: Option<u64>,
}

impl DiskSettings {
    /// Returns settings with the default floor of free space.
    pub fn new(path: PathBuf, capacity: u64) -> Self {
        Self { path, capacity, keep_free_percent: None }
    }

    /// Checks that the filesystem has the capacity.
    ///
    /// # Errors
    /// A warning of the form `problem; remedy`.
    pub fn check_space(&self) -> Result<(), String> {
        space::check(&self.path, &disk::FILES, self.capacity, self.keep_free_percent)
    }
}

/// The store cannot be opened.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum OpenError {
    #[error("a disk store needs at least {least} bytes, {path} has {capacity}: raise its capacity, or keep content in memory only",
        path = path.display())]
    TooSmall { path: PathBuf, capacity: u64, least: u64 },
    #[error("{path} is in use by another store: stop that one first, or choose another folder", path = path.display())]
    InUse { path: PathBuf },
    #[error("cannot start the threads for {path}: {problem}; raise the limit of processes", path = path.display())]
    Threads { path: PathBuf, problem: io::Error },
}
