//! The threads of a disk. They do all of its I/O, so that a drive that hangs holds up nobody else.
//!
//! | thread | does |
//! |---|---|
//! | readers, on demand | read chunks |
//! | lookups, on demand | query the index, without waiting behind the readers |
//! | writer | appends chunks to the open region |
//! | eviction | empties regions, and has their hot chunks written again |
//! | care | opens the disk, probes it while it is bypassed, and reads all chunks slowly to find damage |

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use std::{io, thread};

use parking_lot::RwLock;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::{Disk, care, eviction, write};
use crate::OpenError;
use crate::policy::History;

/// Maximum number of concurrent reads: the depth of the drive's queue.
const MAX_READS: usize = 32;
/// Maximum number of concurrent queries to the index. Most are answered from memory.
const MAX_LOOKUPS: usize = 8;
/// The interval at which a waiting caller checks whether the disk has been bypassed.
const WAIT_STEP: Duration = Duration::from_millis(100);
/// While the store closes, it looks this often whether its threads have ended, or hang.
pub(super) const CLOSE_STEP: Duration = Duration::from_millis(1);

/// The kind of a job, which selects its threads and its time limit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Job {
    Read,
    Lookup,
    /// A query for thousands of rows. It may take as long as a write.
    Bulk,
}

/// Threads that start on demand: those of a runtime that has no tasks.
struct Pool(Option<Runtime>);

impl Pool {
    fn new(name: &str, threads: usize) -> io::Result<Self> {
        Ok(Self(Some(Builder::new_current_thread().thread_name(name).max_blocking_threads(threads).build()?)))
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// A disk with its threads. They end when this is dropped.
pub(crate) struct Running {
    pub(crate) disk: Arc<Disk>,
    /// The pools for reads and for lookups. `None` once the store is closed.
    pools: RwLock<Option<[Pool; 2]>>,
    /// Each thread and each job has a receiver.
    threads: watch::Sender<()>,
    /// Each thread that may write to the file has a receiver.
    writers: watch::Sender<()>,
}

impl Running {
    /// Starts the threads, and waits while the disk opens. One that hangs, or has a large index, is bypassed until it is open.
    pub(crate) async fn open(disk: Disk, history: Arc<History>) -> Result<Self, OpenError> {
        let (path, (reply, mut opened)) = (disk.settings.path.clone(), oneshot::channel());
        let running =
            Self::start(disk, history, reply).map_err(|problem| OpenError::Threads { path, problem })?;
        let began = Instant::now();
        loop {
            if let Ok(result) = timeout(WAIT_STEP, &mut opened).await {
                return result.unwrap_or(Ok(())).map(|()| running);
            }
            let Disk { health, settings, tuning, .. } = &*running.disk;
            let path = settings.path.display();
            if health.hangs() {
                tracing::warn!("{path} does not open; the node starts without it");
                break;
            }
            // A disk that loads has the lock of its folder, and is not new.
            if health.is_loading() && began.elapsed() >= tuning.load_wait {
                tracing::info!("the index of {path} is still loading; the node uses this disk afterwards");
                break;
            }
        }
        Ok(running)
    }

    fn start(
        disk: Disk,
        history: Arc<History>,
        opened: oneshot::Sender<Result<(), OpenError>>,
    ) -> io::Result<Self> {
        let pools = [Pool::new("store-read", MAX_READS)?, Pool::new("store-lookup", MAX_LOOKUPS)?];
        let running = Self {
            disk: Arc::new(disk),
            pools: RwLock::new(Some(pools)),
            threads: watch::Sender::new(()),
            writers: watch::Sender::new(()),
        };
        running.spawn("store-write", write::run)?;
        running.spawn("store-evict", move |disk| eviction::run(disk, &history))?;
        running.spawn("store-care", move |disk| {
            _ = opened.send(disk.open());
            care::run(disk);
        })?;
        Ok(running)
    }

    fn spawn(&self, name: &str, run: impl FnOnce(&Disk) + Send + 'static) -> io::Result<()> {
        let writer = self.writers.subscribe();
        let run = self.tracked(move |disk: &Disk| {
            run(disk);
            drop(writer);
        });
        thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
    }

    /// Returns work that [`close`](Self::close) waits for.
    fn tracked<F: FnOnce(&Disk)>(&self, run: F) -> impl FnOnce() + use<F> {
        let (disk, alive) = (Arc::clone(&self.disk), self.threads.subscribe());
        move || {
            run(&disk);
            // In this order, because whoever waits for the threads wants the disk for itself.
            drop(disk);
            drop(alive);
        }
    }

    /// Runs a job on another thread. Returns `None` if it fails, or if the disk is bypassed or closed. A backlog only delays it.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        kind: Job,
        job: impl FnOnce(&Disk) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let Disk { health, tuning, counting, .. } = &*self.disk;
        if !health.is_well() {
            return None;
        }
        let limit = if kind == Job::Bulk { tuning.write_limit } else { tuning.read_limit };
        let (reply, mut answer) = oneshot::channel();
        self.submit(kind, move |disk| {
            if reply.is_closed() {
                return;
            }
            let operation = disk.health.start("reading", limit);
            let result = job(disk);
            drop(operation);
            _ = reply.send(result.inspect_err(|problem| disk.fail(problem)).ok());
        });
        loop {
            match timeout(WAIT_STEP, &mut answer).await {
                Ok(result) => return result.ok().flatten(),
                Err(_) if health.is_well() => {}
                Err(_) => {
                    counting.busy.add(1);
                    return None;
                }
            }
        }
    }

    /// Runs a job on another thread, and does not wait for it.
    pub(crate) fn submit(&self, kind: Job, job: impl FnOnce(&Disk) + Send + 'static) {
        if let Some([reads, lookups]) = &*self.pools.read()
            && let Pool(Some(pool)) = if kind == Job::Read { reads } else { lookups }
        {
            pool.spawn_blocking(self.tracked(job));
        }
    }

    /// Ends the writing threads when they have written what waits. If the disk is bypassed, what waits is lost.
    fn stop_writing(&self) {
        let disk = &self.disk;
        let is_well = disk.health.is_well();
        disk.queue.stop(!is_well);
        disk.leaving.stop();
        disk.health.stop();
        if !is_well {
            disk.regions.stop();
        }
    }

    fn stop(&self) {
        self.stop_writing();
        drop(self.pools.write().take());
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

    /// Finishes the writes and unlocks the folder, while reads go on. Does not wait for a disk that hangs.
    pub(crate) async fn hand_over(&self) {
        self.stop_writing();
        while self.writers.receiver_count() > 0 && !self.disk.health.hangs() {
            tokio::time::sleep(CLOSE_STEP).await;
        }
        self.disk.is_read_only.store(true, Ordering::SeqCst);
        let unlock = |disk: &Disk| disk.index.freeze().and_then(|()| disk.storage()?.file.unlock());
        if self.writers.receiver_count() > 0 || self.call(Job::Bulk, unlock).await.is_none() {
            self.close().await;
        }
    }

    /// Whether there is nothing more to wait for.
    fn has_ended(&self) -> bool {
        self.threads.receiver_count() == 0 || self.disk.health.hangs()
    }

    fn release(&self) {
        if self.threads.receiver_count() > 0 {
            tracing::warn!("the store's disk hangs: pending writes are lost");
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
