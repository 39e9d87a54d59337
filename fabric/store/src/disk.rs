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

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use naming::{Name, NameRef};
use tokio::sync::{oneshot, watch};

use crate::policy::History;
use crate::status::{Counting, DiskStatus};
use crate::{DiskSettings, OpenError, Stored};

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
/// Threads that read.
const READERS: usize = 3;
/// Jobs that wait for them at most.
const MAX_JOBS: usize = 512;
/// While the store closes, it looks this often whether its threads have ended, or hang.
const CLOSE_STEP: Duration = Duration::from_millis(1);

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
    /// The next probe throws the index away.
    index_is_damaged: AtomicBool,
    device: Box<dyn Device>,
    /// The same file, to unlock it.
    file: File,
    regions: regions::Regions,
    pins: pins::Pins,
    pub(crate) queue: queue::Queue,
    pub(crate) health: health::Health,
    pub(crate) leaving: leaving::Departures,
    /// Told when there is a chunk to publish, or when the disk is used again.
    pub(crate) news: tokio::sync::Notify,
    counting: Arc<Counting>,
    tuning: Tuning,
    is_new: bool,
    is_short_of_space: bool,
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
    /// Opens a disk. Returns `None` if the filesystem has no space for it.
    pub(crate) fn open(
        settings: &DiskSettings,
        tuning: Tuning,
        wrap: impl FnOnce(Box<dyn Device>) -> Box<dyn Device>,
        counting: Arc<Counting>,
    ) -> Result<Option<Self>, OpenError> {
        let DiskSettings { path, capacity } = settings;
        let file::Regions { file, count, is_short } = file::open(path, *capacity, tuning.region)?;
        if count == 0 {
            tracing::warn!("{} has no space: content is kept in memory only", path.display());
            return Ok(None);
        }
        if is_short {
            let space = u64::from(count) * tuning.region;
            tracing::warn!("{} has less space than its capacity: {space} bytes are used", path.display());
        }
        let failed = |problem| OpenError::Io { path: path.clone(), problem };
        let mut disk = Self {
            device: wrap(Box::new(file.try_clone().map_err(failed)?)),
            file,
            index: index::Index::new(path.join(INDEX)),
            index_is_damaged: AtomicBool::new(false),
            regions: regions::Regions::new(count),
            pins: pins::Pins::default(),
            queue: queue::Queue::default(),
            health: health::Health::default(),
            leaving: leaving::Departures::default(),
            news: tokio::sync::Notify::new(),
            counting,
            tuning,
            is_new: false,
            is_short_of_space: is_short,
        };
        disk.restore(path).map_err(failed)?;
        disk.is_new = disk.regions.totals().chunks == 0;
        Ok(Some(disk))
    }

    /// Finds out which regions have content. Begins empty if index and content do not belong together.
    fn restore(&self, path: &Path) -> io::Result<()> {
        match self.index.reopen() {
            Err(problem) if index::is_damage(&problem) => {
                tracing::warn!("{}: {problem}; the disk begins empty", path.display());
                return self.begin_again();
            }
            result => result?,
        }
        let (id, index) = (file::read_id(&*self.device, self.tuning.region)?, self.index.id()?);
        if id.is_none() || id != index {
            if id.or(index).is_some() {
                tracing::warn!(
                    "{}: index and content do not belong together; the disk begins empty",
                    path.display()
                );
            }
            return self.begin_again();
        }
        // Regions that the capacity has no space for any more, or that are older than another in their slot.
        let mut void = Vec::new();
        self.index.contents((0, 0), |content| {
            let gone = self.regions.restore(content.region);
            self.regions.add(content.region, 1, content.length.into());
            void.extend(gone.filter(|gone| void.last() != Some(gone)));
            true
        })?;
        for region in void {
            self.leaving.tell(self.index.leave(&[region])?);
            self.index.forget(&[region])?;
        }
        let (kept, ended): (Vec<_>, Vec<_>) =
            self.index.pins()?.into_iter().partition(|(_, _, until)| *until > pins::now());
        kept.into_iter().for_each(|(prefix, bytes, until)| self.pins.restore(prefix, bytes, until));
        self.index.remove_pins(ended.iter().map(|(prefix, ..)| prefix))
    }

    /// Throws away the index, and with it all content.
    fn begin_again(&self) -> io::Result<()> {
        let (regions, id) = (self.regions.full(), fastrand::u64(1..));
        self.regions.close(&regions);
        self.pins.clear();
        let cleared =
            self.index.clear(id).and_then(|()| file::write_id(&*self.device, self.tuning.region, id));
        match cleared {
            Ok(()) => self.regions.free(&regions),
            Err(_) => self.regions.stay(&regions),
        }
        self.index_is_damaged.store(cleared.is_err(), Ordering::SeqCst);
        cleared
    }

    /// Whether it had no chunks when it was opened.
    pub(crate) fn is_new(&self) -> bool {
        self.is_new
    }

    pub(crate) fn status(&self) -> DiskStatus {
        let totals = self.regions.totals();
        DiskStatus {
            path: Default::default(),
            capacity: totals.regions * self.tuning.region,
            bytes: totals.bytes,
            chunks: totals.chunks,
            pinned_bytes: self.pins.bytes(),
            max_pinned_bytes: self.pin_limit(),
            regions: totals.regions,
            free_regions: totals.free,
            is_short_of_space: self.is_short_of_space,
            bypassed: self.health.bypassed(),
            bypasses: self.health.bypasses(),
        }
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

    /// Bypasses the disk after an error.
    fn fail(&self, problem: &io::Error) {
        self.counting.disk_errors.add(1);
        self.index_is_damaged.fetch_or(index::is_corruption(problem), Ordering::SeqCst);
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
        if !self.disk.health.is_well() {
            return None;
        }
        let (reply, answer) = oneshot::channel();
        let job = Box::new(move |disk: &Disk| {
            if reply.is_closed() {
                return;
            }
            let operation = disk.health.start("reading", disk.tuning.read_limit);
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
        match tokio::time::timeout(self.disk.tuning.read_limit, answer).await {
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
        _ = self.disk.file.unlock();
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
