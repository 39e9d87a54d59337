//! Chunks on disk: regions in one file, and an index.
//!
//! Threads of their own do all of the I/O, so that a disk that hangs holds up nobody else:
//!
//! | thread | does |
//! |---|---|
//! | three readers | [`Job`]s: reading chunks, and questions to the index |
//! | writer | appends chunks to the open region |
//! | eviction | empties regions, and has their hot chunks written again |
//! | care | probes a bypassed disk, and reads all chunks slowly to find damage |

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;

use naming::{Name, NameRef};
use tokio::sync::{oneshot, watch};

use crate::policy::History;
use crate::status::{Counting, DiskStatus};
use crate::{DiskSettings, OpenError, Stored};

mod attach;
mod buffer;
mod care;
mod eviction;
mod file;
mod health;
mod index;
mod leaving;
mod pins;
mod queue;
mod read;
mod regions;
mod row;
mod write;

pub(crate) use file::Device;
pub use leaving::Leaving;
pub use pins::{Pin, PinError};
pub(crate) use queue::{Change, Why};

/// The folder of the index in the folder of the store.
const INDEX: &str = "smartswitch-index";
/// All that the store has in its folder.
pub(crate) const FILES: [&str; 2] = [file::NAME, INDEX];
/// Threads that read.
const READERS: usize = 3;
/// Jobs that wait for them at most.
const MAX_JOBS: usize = 512;
/// The memory of these jobs, of the chunks that are being read, and of the threads' stacks, roughly.
const READ_MEMORY: u64 = 6 << 20;
/// While the store closes, it looks this often whether its threads have ended, or hang.
const CLOSE_STEP: Duration = Duration::from_millis(1);

/// Returns the most memory that a disk of this capacity takes.
pub(crate) fn max_memory(capacity: u64) -> u64 {
    let threads =
        queue::MAX_BYTES + write::MAX_MEMORY + eviction::MAX_MEMORY + leaving::MAX_BYTES + READ_MEMORY;
    // The table of regions, and RocksDB's list of its files.
    let tables = capacity >> 16;
    threads + tables + index::max_memory(capacity) + pins::max_memory(capacity)
}

/// Puts a layer around the file. Tests inject faults with it.
pub(crate) type Wrap = Box<dyn Fn(Box<dyn Device>) -> Box<dyn Device> + Send + Sync>;

/// Lengths and times. Tests choose smaller ones.
#[derive(Clone, Debug)]
pub(crate) struct Tuning {
    /// The length of a region in bytes.
    pub(crate) region: u64,
    /// The disk is bypassed if reading a chunk takes longer.
    pub(crate) read_limit: Duration,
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
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            region: 64 << 20,
            read_limit: Duration::from_secs(1),
            write_limit: Duration::from_secs(10),
            sync_limit: Duration::from_secs(30),
            leaving_limit: Duration::from_secs(5),
            care_interval: Duration::from_secs(1),
            // A region a minute.
            scrub_step: (64 << 20) / 60,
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
    settings: DiskSettings,
    wrap: Wrap,
    regions: regions::Regions,
    pins: pins::Pins,
    pub(crate) queue: queue::Queue,
    pub(crate) health: health::Health,
    pub(crate) leaving: leaving::Departures,
    /// Told when there is a chunk to publish, or when the disk is used again.
    pub(crate) news: tokio::sync::Notify,
    /// See [`Store::epoch`](crate::Store::epoch).
    pub(crate) epoch: AtomicU64,
    counting: Arc<Counting>,
    tuning: Tuning,
    is_new: bool,
    /// The filesystem has no space for the file, so the disk has no chunks.
    has_no_space: AtomicBool,
}

type Job = Box<dyn FnOnce(&Disk) + Send>;

/// A disk with its threads. They end when this is dropped.
pub(crate) struct Running {
    pub(crate) disk: Arc<Disk>,
    /// `None` once the store is closed.
    jobs: Mutex<Option<SyncSender<Job>>>,
    /// Each thread has a receiver.
    threads: watch::Sender<()>,
}

impl Disk {
    /// Opens a disk. It is bypassed if that fails for a reason that may pass.
    pub(crate) fn open(
        settings: DiskSettings,
        tuning: Tuning,
        wrap: Wrap,
        counting: Arc<Counting>,
    ) -> Result<Self, OpenError> {
        file::check_capacity(&settings, tuning.region)?;
        let mut disk = Self {
            index: index::Index::new(settings.path.join(INDEX), settings.capacity),
            index_condition: Mutex::default(),
            storage: OnceLock::new(),
            settings,
            wrap,
            regions: regions::Regions::new(0),
            pins: pins::Pins::default(),
            queue: queue::Queue::default(),
            health: health::Health::default(),
            leaving: leaving::Departures::default(),
            news: tokio::sync::Notify::new(),
            epoch: AtomicU64::new(0),
            counting,
            tuning,
            is_new: true,
            has_no_space: AtomicBool::new(false),
        };
        match disk.attach() {
            Ok(()) => {
                disk.is_new = disk.regions.totals().chunks == 0;
                // A start may be slow.
                disk.health.recover();
            }
            Err(problem) if problem.kind() == io::ErrorKind::ResourceBusy => {
                return Err(OpenError::InUse { path: disk.settings.path });
            }
            Err(problem) if disk.has_no_space() => disk.health.fail(&problem),
            Err(problem) => {
                disk.is_new = false;
                disk.counting.disk_errors.add(1);
                disk.health.fail(&problem);
            }
        }
        Ok(disk)
    }

    /// Whether it certainly had no chunks when it was opened.
    pub(crate) fn is_new(&self) -> bool {
        self.is_new
    }

    pub(crate) fn has_no_space(&self) -> bool {
        self.has_no_space.load(Ordering::SeqCst)
    }

    pub(crate) fn status(&self) -> DiskStatus {
        let totals = self.regions.totals();
        let wanted = file::regions_in(self.settings.capacity, self.tuning.region);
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
            bypassed: self.health.bypassed(),
            bypasses: self.health.bypasses(),
        }
    }

    /// Returns the memory of the index, and the most that it takes.
    pub(crate) fn index_memory(&self) -> (u64, u64) {
        (self.index.memory(), index::max_memory(self.settings.capacity))
    }

    /// Returns the bytes of all regions. Unlike [`status`](Self::status), it does not wait for the table of pins.
    pub(crate) fn capacity(&self) -> u64 {
        self.regions.totals().regions * self.tuning.region
    }

    /// Returns the oldest chunks that are not published.
    pub(crate) fn unpublished(&self, limit: usize) -> io::Result<Vec<Stored>> {
        self.index.unpublished(limit)
    }

    pub(crate) fn mark_published(&self, names: &[Name]) -> io::Result<()> {
        self.index.mark_published(names)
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
        self.index.list(prefix, after, limit)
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

    fn index_condition(&self) -> MutexGuard<'_, index::Condition> {
        self.index_condition.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Bypasses the disk after an error.
    fn fail(&self, problem: &io::Error) {
        self.counting.disk_errors.add(1);
        let mut condition = self.index_condition();
        *condition = index::Condition::after(problem).max(*condition);
        drop(condition);
        self.health.fail(problem);
    }
}

impl Running {
    /// Starts the threads.
    pub(crate) fn start(disk: Disk, history: Arc<History>) -> io::Result<Self> {
        let (disk, threads) = (Arc::new(disk), watch::Sender::new(()));
        let (jobs, waiting) = mpsc::sync_channel(MAX_JOBS);
        let running = Self { disk, jobs: Mutex::new(Some(jobs)), threads };
        let waiting = Arc::new(Mutex::new(waiting));
        for _ in 0..READERS {
            let waiting = Arc::clone(&waiting);
            running.spawn("store-read", move |disk| work(disk, &waiting))?;
        }
        running.spawn("store-write", write::run)?;
        running.spawn("store-evict", move |disk| eviction::run(disk, &history))?;
        running.spawn("store-care", care::run)?;
        Ok(running)
    }

    fn spawn(&self, name: &str, run: impl FnOnce(&Disk) + Send + 'static) -> io::Result<()> {
        let (disk, alive) = (Arc::clone(&self.disk), self.threads.subscribe());
        let run = move || {
            run(&disk);
            // In this order, because whoever waits for the threads wants the disk for itself.
            drop(disk);
            drop(alive);
        };
        thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
    }

    /// Lets a reader do `job`. Returns `None` if the disk is bypassed, busy or closed, or if the job fails or takes too
    /// long.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Disk) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        self.call_within(self.disk.tuning.read_limit, job).await
    }

    /// The same as [`call`](Self::call) for a job with thousands of rows. It may take as long as a write.
    pub(crate) async fn call_bulk<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Disk) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        self.call_within(self.disk.tuning.write_limit, job).await
    }

    async fn call_within<T: Send + 'static>(
        &self,
        limit: Duration,
        job: impl FnOnce(&Disk) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        if !self.disk.health.is_well() {
            return None;
        }
        let (reply, answer) = oneshot::channel();
        let job = Box::new(move |disk: &Disk| {
            if reply.is_closed() {
                return;
            }
            let operation = disk.health.start("reading", limit);
            let result = job(disk);
            drop(operation);
            // The receiver may have given up.
            _ = reply.send(result.inspect_err(|problem| disk.fail(problem)).ok());
        });
        let jobs = self.jobs.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
        if let Err(TrySendError::Full(_)) = jobs.try_send(job) {
            self.disk.counting.busy.add(1);
            return None;
        }
        drop(jobs);
        match tokio::time::timeout(limit, answer).await {
            Ok(result) => result.ok().flatten(),
            Err(_) => {
                self.disk.counting.busy.add(1);
                None
            }
        }
    }

    /// Ends the threads when they have written what waits. If the disk is bypassed, what waits is lost.
    fn stop(&self) {
        let disk = &self.disk;
        let is_well = disk.health.is_well();
        disk.queue.stop(!is_well);
        disk.leaving.stop();
        disk.health.stop();
        if !is_well {
            disk.regions.stop();
        }
        drop(self.jobs.lock().unwrap_or_else(PoisonError::into_inner).take());
        self.disk.news.notify_waiters();
    }

    /// Ends the threads, and gives the folder free. Does not wait for a disk that hangs.
    pub(crate) async fn close(&self) {
        self.stop();
        while !self.has_ended() {
            tokio::time::sleep(CLOSE_STEP).await;
        }
        self.release();
    }

    /// Whether there is nothing more to wait for.
    fn has_ended(&self) -> bool {
        self.threads.receiver_count() == 0 || self.disk.health.hangs()
    }

    fn release(&self) {
        if self.threads.receiver_count() > 0 {
            tracing::warn!("the store's disk hangs: what was to be written is lost");
            return;
        }
        self.disk.index.close();
        // The lock goes with the process in any case.
        _ = self.disk.storage().and_then(|storage| storage.file.unlock());
    }
}

impl Drop for Running {
    /// Waits as [`close`](Self::close) does: RocksDB aborts a process that ends while threads use it.
    fn drop(&mut self) {
        self.stop();
        while !self.has_ended() {
            thread::sleep(CLOSE_STEP);
        }
        self.release();
    }
}

/// Does jobs until the store is closed.
fn work(disk: &Disk, jobs: &Mutex<Receiver<Job>>) {
    loop {
        let job = jobs.lock().unwrap_or_else(PoisonError::into_inner).recv();
        match job {
            Ok(job) => job(disk),
            Err(_) => return,
        }
    }
}
