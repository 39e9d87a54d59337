//! The settings of a store, and what can be wrong with them.

use std::io;
use std::path::PathBuf;

use crate::policy::History;
use crate::{disk, late, space};

/// The settings of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Memory for chunks in bytes.
    pub memory: u64,
    /// `None` keeps chunks in memory only.
    pub disk: Option<DiskSettings>,
}

/// The settings of the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskSettings {
    /// A folder for this store alone. It is created if it is missing.
    pub path: PathBuf,
    /// The bytes that the folder takes at most, index included. They are allocated at the start, as far as they are
    /// [usable](space::usable).
    pub capacity: u64,
}

impl DiskSettings {
    /// Returns the most resident memory in bytes that a full disk adds to [`Settings::memory`]: the write queue, the caches and buffers
    /// of the index, pins, and the history of uses. A store takes it as it fills, and most of it only under load.
    pub fn max_memory(&self) -> u64 {
        disk::max_memory(self.capacity) + History::max_memory(self.capacity) + late::MAX_BYTES
    }

    /// Checks that the filesystem has the capacity.
    ///
    /// # Errors
    /// A warning of the form `problem; remedy`.
    pub fn check_space(&self) -> Result<(), String> {
        space::check(&self.path, &disk::FILES, self.capacity)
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
