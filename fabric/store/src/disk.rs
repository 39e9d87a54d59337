//! Chunks on disk: regions in one file, and an index.

use std::collections::HashSet;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use naming::{Name, NameRef};
use node_budget::limit;
use parking_lot::{Mutex, MutexGuard};

use crate::status::{Counting, DiskStatus};
use crate::{DiskSettings, OpenError, Stored};

mod aio;
mod attach;
mod batch;
mod buffer;
mod care;
mod dispatcher;
mod eviction;
mod file;
mod health;
mod index;
mod integrity;
mod leaving;
mod pins;
mod plan;
mod preload;
mod queue;
mod read;
mod regions;
mod row;
mod scrubber;
mod shares;
mod threads;
mod write;

pub(crate) use dispatcher::Job;
pub(crate) use file::Device;
#[cfg(test)]
pub(crate) use file::ReadQueue;
pub(crate) use integrity::Integrity;
pub use leaving::Leaving;
pub use pins::{Pin, PinError};
#[cfg(test)]
pub(crate) use plan::BlockRead;
pub(crate) use plan::{Plan, Planned};
pub(crate) use preload::Listing;
pub(crate) use queue::{Change, Why};
pub use shares::Shares;
pub(crate) use threads::Running;

/// The folder of the index in the folder of the store.
const INDEX: &str = "smartswitch-index";
/// All that the store has in its folder.
pub(crate) const FILES: [&str; 2] = [file::NAME, INDEX];
/// The memory of the buffers for short reads and of the [preloaded](crate::preloaded) chunks, roughly. The callers count long reads.
const READ_MEMORY: u64 = 6 << 20;

/// Returns the most memory that a disk of this capacity takes.
pub(crate) fn max_memory(capacity: u64) -> u64 {
    let threads = queue::max_bytes()
        + write::max_memory()
        + eviction::MAX_MEMORY
        + limit::scaled(leaving::MAX_BYTES)
        + READ_MEMORY;
    // The table of regions, and RocksDB's list of its files.
    let tables = capacity >> 16;
    threads + tables + index::max_memory(capacity) + pins::max_memory(capacity)
}

/// Puts a layer around the file in a folder. Tests inject faults with it.
pub(crate) type Wrap = Arc<dyn Fn(&Path, Box<dyn Device>) -> Box<dyn Device> + Send + Sync>;

/// Lengths and times. Tests choose smaller ones.
#[derive(Clone, Debug)]
pub(crate) struct Tuning {
    /// The length of a region in bytes.
    pub(crate) region: u64,
    /// The disk is bypassed if it completes no read for so long.
    pub(crate) read_limit: Duration,
    /// Maximum time for which a thread collects a batch of reads. Jobs get a further thread if they still wait after that time.
    pub(crate) batch_limit: Duration,
    /// The disk is bypassed if writing takes longer.
    pub(crate) write_limit: Duration,
    /// The disk is bypassed if syncing a region takes longer. It waits for what other programs write.
    pub(crate) sync_limit: Duration,
    /// The longest wait for names to be withdrawn.
    pub(crate) leaving_limit: Duration,
    /// The time between two probes, and between two steps of the scrubber.
    pub(crate) care_interval: Duration,
    /// The bytes that the scrubber reads in a step.
    pub(crate) scrub_step: u64,
    /// The pause of the scrubber after it has read all chunks.
    pub(crate) scrub_rest: Duration,
    /// The longest time for which the writer waits for more changes before a short write.
    pub(crate) write_delay: Duration,
    /// The longest time for which the start waits for an index that is loading.
    pub(crate) load_wait: Duration,
    /// The pause before each page of rows while the index loads. Tests imitate a large index with it.
    pub(crate) load_pause: Duration,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            region: 64 << 20,
            read_limit: Duration::from_secs(1),
            batch_limit: Duration::from_millis(2),
            write_limit: Duration::from_secs(10),
            sync_limit: Duration::from_secs(30),
            leaving_limit: Duration::from_secs(5),
            care_interval: Duration::from_secs(1),
            // A region a minute.
            scrub_step: (64 << 20) / 60,
            scrub_rest: Duration::from_hours(24),
            write_delay: Duration::from_millis(20),
            load_wait: Duration::from_secs(5),
            load_pause: Duration::ZERO,
        }
    }
}

/// What all threads share.
pub(crate) struct Disk {
    /// Comes first, because it must be closed before the file is unlocked.
    index: index::Index,
    /// What the next probe does with the index.
    index_condition: Mutex<index::Condition>,
    /// Empty until the disk could be opened.
    storage: OnceLock<attach::Storage>,
    pub(crate) settings: DiskSettings,
    pub(crate) shares: Mutex<Shares>,
    wrap: Wrap,
    regions: regions::Regions,
    pins: pins::Pins,
    /// The pins that eviction has ended here, until the other drives have ended them too.
    pub(crate) lost_pins: Mutex<HashSet<Name>>,
    pub(crate) queue: queue::Queue,
    pub(crate) health: health::Health,
    pub(crate) leaving: leaving::Departures,
    /// Told when there is a chunk to publish, or when the disk is used again.
    pub(crate) news: tokio::sync::Notify,
    /// See [`Store::epoch`](crate::Store::epoch).
    pub(crate) epoch: AtomicU64,
    counting: Arc<Counting>,
    tuning: Tuning,
    is_new: AtomicBool,
    /// The filesystem has no space for the file, so the disk has no chunks.
    has_no_space: AtomicBool,
    /// See [`Store::hand_over`](crate::Store::hand_over).
    is_read_only: AtomicBool,
}

impl Disk {
    /// Returns a disk that is still closed. Does no I/O.
    pub(crate) fn new(
        settings: DiskSettings,
        tuning: Tuning,
        wrap: Wrap,
        counting: Arc<Counting>,
    ) -> Result<Self, OpenError> {
        file::check_capacity(&settings, tuning.region)?;
        let regions = regions::Regions::new(file::regions_in(settings.capacity, tuning.region) as u32);
        regions.reset(0);
        Ok(Self {
            index: index::Index::new(settings.path.join(INDEX), settings.capacity),
            index_condition: Mutex::default(),
            storage: OnceLock::new(),
            health: health::Health::opening(settings.path.clone()),
            settings,
            shares: Mutex::default(),
            wrap,
            regions,
            pins: pins::Pins::default(),
            lost_pins: Mutex::default(),
            queue: queue::Queue::new(tuning.write_delay),
            leaving: leaving::Departures::default(),
            news: tokio::sync::Notify::new(),
            epoch: AtomicU64::new(0),
            counting,
            tuning,
            is_new: AtomicBool::new(false),
            is_read_only: AtomicBool::new(false),
            has_no_space: AtomicBool::new(false),
        })
    }

    /// Whether it certainly had no chunks when it was opened.
    pub(crate) fn is_new(&self) -> bool {
        self.is_new.load(Ordering::SeqCst)
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.is_read_only.load(Ordering::SeqCst)
    }

    pub(crate) fn has_no_space(&self) -> bool {
        self.has_no_space.load(Ordering::SeqCst)
    }

    pub(crate) fn status(&self) -> DiskStatus {
        let totals = self.regions.totals();
        let wanted = self.wanted_regions();
        let is_loading = self.health.is_loading();
        DiskStatus {
            path: self.settings.path.clone(),
            capacity: totals.regions * self.tuning.region,
            bytes: totals.bytes,
            used_bytes: (totals.regions - totals.free) * self.tuning.region,
            chunks: totals.chunks,
            pinned_bytes: self.pins.bytes(),
            max_pinned_bytes: self.pin_limit(),
            regions: totals.regions,
            free_regions: totals.free,
            is_short_of_space: self.has_no_space() || (1..wanted).contains(&totals.regions),
            is_loading,
            bypassed: if is_loading {
                Some("its index is loading".to_owned())
            } else {
                self.health.bypassed()
            },
            bypasses: self.health.bypasses(),
        }
    }

    /// Returns the memory of the index, and the most that it takes.
    pub(crate) fn index_memory(&self) -> (u64, u64) {
        (self.index.memory(), index::max_memory(self.settings.capacity))
    }

    /// Returns the bytes of all regions. Unlike [`status`](Self::status), it does not wait for the table of pins.
    pub(crate) fn capacity(&self) -> u64 {
        self.regions.count() * self.tuning.region
    }

    /// Whether at least half of the regions are free.
    pub(crate) fn has_spare_space(&self) -> bool {
        self.regions.are_half_free()
    }

    pub(crate) fn chunks(&self) -> u64 {
        self.regions.totals().chunks
    }

    /// Returns the oldest chunks that are not published.
    pub(crate) fn unpublished(&self, limit: usize) -> io::Result<Vec<Stored>> {
        self.index.unpublished(limit)
    }

    pub(crate) fn mark_published(&self, names: &[Name]) -> io::Result<()> {
        self.index.mark_published(names)
    }

    pub(crate) fn has_publication(&self, marker: &Name) -> io::Result<bool> {
        self.index.has_publication(marker)
    }

    pub(crate) fn set_publication(&self, marker: &Name) -> io::Result<()> {
        self.index.set_publication(marker)
    }

    pub(crate) fn mark_unpublished(&self, from: (u64, u32)) -> io::Result<Option<(u64, u32)>> {
        self.index.mark_unpublished(from).inspect(|_| self.news.notify_waiters())
    }

    pub(crate) fn is_published(&self, name: NameRef<'_>) -> io::Result<bool> {
        self.index.is_published(name)
    }

    pub(crate) fn list(
        &self,
        prefix: NameRef<'_>,
        after: Option<&Name>,
        limit: usize,
    ) -> io::Result<Vec<Stored>> {
        Ok(self.index.list(prefix, after, limit)?.into_iter().map(|(stored, _)| stored).collect())
    }

    pub(crate) fn first_from(&self, prefix: NameRef<'_>, start: &[u8]) -> io::Result<Option<Name>> {
        self.index.first_from(prefix, start)
    }

    /// Returns the content of a region in pages.
    fn pages(&self, sequence: u64) -> impl Iterator<Item = io::Result<Vec<row::Content>>> {
        let mut next = Some(0);
        std::iter::from_fn(move || {
            let _operation = self.health.start("reading the index", self.tuning.write_limit);
            let page = self.index.page(sequence, next.take()?, index::PAGE_ROWS);
            if let Ok(page) = &page {
                next = page.last()?.offset.checked_add(1);
            }
            Some(page)
        })
    }

    /// Returns when all removals so far would survive a power failure.
    pub(crate) fn sync_index(&self) -> std::io::Result<()> {
        self.index.sync()
    }

    fn index_condition(&self) -> MutexGuard<'_, index::Condition> {
        self.index_condition.lock()
    }

    /// Bypasses the disk after an error.
    fn fail(&self, problem: &io::Error) {
        if self.is_read_only() {
            // The index has refused a write, and still serves reads.
            return;
        }
        self.counting.disk_errors.add(1);
        let mut condition = self.index_condition();
        *condition = index::Condition::after(problem).max(*condition);
        drop(condition);
        self.health.fail(problem);
    }
}
