//! The threads of a disk. They do all of its I/O, so that a drive that hangs holds up nobody else.
//!
//! | thread | does |
//! |---|---|
//! | reader | takes all [jobs](super::dispatcher) that wait, queries the index, and submits their reads in batches |
//! | bulk | runs the jobs that write to the index, or query thousands of rows |
//! | writer | appends chunks to the open region |
//! | eviction | empties regions, and has their hot chunks written again |
//! | care | opens the disk, probes it while it is bypassed, and reads all chunks slowly to find damage |

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use std::{io, thread};

use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::dispatcher::{Dispatcher, Job};
use super::plan::{Plan, Planned};
use super::{Disk, care, eviction, write};
use crate::OpenError;
use crate::policy::History;

/// Maximum number of reader threads that work at once. A drive gets more than one only while that one falls behind.
const MAX_READERS: usize = 8;
/// The interval at which a waiting caller checks whether the disk has been bypassed.
const WAIT_STEP: Duration = Duration::from_millis(100);
/// While the store closes, it looks this often whether its threads have ended, or hang.
pub(super) const CLOSE_STEP: Duration = Duration::from_millis(1);

/// A disk with its threads. They end when this is dropped.
pub(crate) struct Running {
    pub(crate) disk: Arc<Disk>,
    readers: Arc<Dispatcher>,
    bulk: Arc<Dispatcher>,
    /// Each thread has a receiver.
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
        let disk = Arc::new(disk);
        let threads = watch::Sender::new(());
        let running = Self {
            readers: Dispatcher::new("store-read", MAX_READERS, Arc::clone(&disk), threads.clone()),
            bulk: Dispatcher::new("store-bulk", 1, Arc::clone(&disk), threads.clone()),
            disk,
            threads,
            writers: watch::Sender::new(()),
        };
        running.readers.start()?;
        running.bulk.start()?;
        running.spawn("store-write", write::run)?;
        running.spawn("store-evict", move |disk| eviction::run(disk, &history))?;
        running.spawn("store-care", move |disk| {
            _ = opened.send(disk.open());
            care::run(disk);
        })?;
        Ok(running)
    }

    fn spawn(&self, name: &str, run: impl FnOnce(&Disk) + Send + 'static) -> io::Result<()> {
        let disk = Arc::clone(&self.disk);
        let writer = self.writers.subscribe();
        let alive = self.threads.subscribe();
        let run = move || {
            run(&disk);
            drop(writer);
            // In this order, because whoever waits for the threads wants the disk for itself.
            drop(disk);
            drop(alive);
        };
        thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
    }

    /// Like [`read`](Self::read), for a job that uses only the index.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        kind: Job,
        job: impl FnOnce(&Disk) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        self.read(kind, |disk| Ok(Plan::ready(job(disk)))).await
    }

    /// Runs a job and the reads that it plans on another thread. Returns `None` if it fails, or if the disk is bypassed or closed.
    /// A backlog only delays it.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        kind: Job,
        job: impl FnOnce(&Disk) -> Planned<'_, T> + Send + 'static,
    ) -> Option<T> {
        let Disk { health, tuning, counting, .. } = &*self.disk;
        if !health.is_well() {
            return None;
        }
        let limit = if kind == Job::Bulk { tuning.write_limit } else { tuning.read_limit };
        let (reply, mut answer) = oneshot::channel();
        self.submit(kind, move |disk| {
            if reply.is_closed() {
                return Plan::ready(());
            }
            let operation = disk.health.start("reading", limit);
            job(disk).unwrap_or_else(|problem| Plan::ready(Err(problem))).map(move |result| {
                drop(operation);
                _ = reply.send(result.inspect_err(|problem| disk.fail(problem)).ok());
            })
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
    pub(crate) fn submit(&self, kind: Job, job: impl FnOnce(&Disk) -> Plan<'_, ()> + Send + 'static) {
        let dispatcher = if kind == Job::Bulk { &self.bulk } else { &self.readers };
        dispatcher.submit(kind, Box::new(job));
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
        self.readers.stop();
        self.bulk.stop();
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
