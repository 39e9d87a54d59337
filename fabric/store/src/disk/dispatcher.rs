//! Hands the jobs of a drive to its threads.
//!
//! Usually one thread does them all. It takes the jobs that wait, plans their reads, and submits these as one batch. Then it sleeps on
//! an eventfd, which both a new job and a completed read signal. So a busy drive costs less than one wake-up for each job.
//!
//! A further thread helps in two cases, and ends after it has been idle for a while:
//!
//! - Jobs wait, although a thread has been awake for [`batch_limit`](super::Tuning::batch_limit). Its lookups may block, because the
//!   index exceeds the page cache. Or one core cannot verify the bytes as fast as the drive reads them.
//! - Jobs wait, and all threads block in `pread`, because the device has no [read queue](super::Device::read_queue). Each read in
//!   flight then has a thread.

use std::cell::LazyCell;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Instant;
use std::{io, thread};

use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::Disk;
use super::plan::{BlockRead, Finish, Plan};

/// Maximum number of jobs of one kind that have reads in flight. It bounds the depth of the drive's queue, and the buffers.
const MAX_READING: usize = 32;
/// A further thread ends after it has been idle for this time.
const IDLE_TIMEOUT_MS: u16 = 10_000;
/// The number of the thread that runs until the store is closed.
const FIRST_THREAD: u64 = 0;

/// The kind of a job, which selects its thread, its time limit, and the jobs that it may wait for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Job {
    /// A read of a chunk, or of some of its pages.
    Read,
    /// A listing that may also read short chunks. It does not wait behind long reads, because each cache miss begins with one.
    Listing,
    /// A query to the index. It does not wait behind any reads.
    Lookup,
    /// A write to the index, or a query for thousands of rows. It may take as long as a write.
    Bulk,
}

/// The first half of a job.
type Task = Box<dyn FnOnce(&Disk) -> Plan<'_, ()> + Send>;

/// A queue of jobs, and the threads that run them.
pub(super) struct Dispatcher {
    thread_name: &'static str,
    /// Maximum value of [`State::awake`] up to which jobs get a further thread.
    max_awake: usize,
    disk: Arc<Disk>,
    /// Each thread has a receiver.
    threads: watch::Sender<()>,
    state: Mutex<State>,
}

struct State {
    /// The jobs that the next thread may take.
    ready: VecDeque<(Job, Task)>,
    reads: Permits,
    listings: Permits,
    /// The eventfds of the sleeping threads, by the threads' numbers. The oldest is woken first, so that the others become idle.
    asleep: BTreeMap<u64, Arc<EventFd>>,
    /// The number of threads that neither sleep nor block in `pread`.
    awake: usize,
    /// When a thread last woke.
    woken_at: Instant,
    next_thread: u64,
    is_stopped: bool,
}

/// Limits the jobs of one kind to [`MAX_READING`].
#[derive(Default)]
struct Permits {
    taken: usize,
    waiting: VecDeque<Task>,
}

impl State {
    fn permits(&mut self, kind: Job) -> Option<&mut Permits> {
        match kind {
            Job::Read => Some(&mut self.reads),
            Job::Listing => Some(&mut self.listings),
            Job::Lookup | Job::Bulk => None,
        }
    }

    fn note_awake(&mut self) {
        self.awake += 1;
        self.woken_at = Instant::now();
    }
}

impl Dispatcher {
    /// Returns a dispatcher that is not [started](Self::start) yet.
    pub(super) fn new(
        thread_name: &'static str,
        max_awake: usize,
        disk: Arc<Disk>,
        threads: watch::Sender<()>,
    ) -> Arc<Self> {
        let state = Mutex::new(State {
            ready: VecDeque::new(),
            reads: Permits::default(),
            listings: Permits::default(),
            asleep: BTreeMap::new(),
            awake: 0,
            woken_at: Instant::now(),
            next_thread: FIRST_THREAD,
            is_stopped: false,
        });
        Arc::new(Self { thread_name, max_awake, disk, threads, state })
    }

    /// Starts the first thread.
    pub(super) fn start(self: &Arc<Self>) -> io::Result<()> {
        self.spawn(self.state.lock())
    }

    /// Queues a job. After [`stop`](Self::stop), it drops the job.
    pub(super) fn submit(self: &Arc<Self>, kind: Job, task: Task) {
        let mut state = self.state.lock();
        if state.is_stopped {
            return;
        }
        if let Some(permits) = state.permits(kind) {
            if permits.taken == MAX_READING {
                permits.waiting.push_back(task);
                return;
            }
            permits.taken += 1;
        }
        state.ready.push_back((kind, task));
        self.wake_if_needed(state);
    }

    /// Drops the jobs that wait. Each thread ends once its reads have completed.
    pub(super) fn stop(&self) {
        let mut state = self.state.lock();
        state.is_stopped = true;
        state.ready.clear();
        state.reads.waiting.clear();
        state.listings.waiting.clear();
        state.asleep.values().for_each(|eventfd| _ = eventfd.write(1));
    }

    /// Wakes or starts a thread, if jobs wait and the threads that are awake do not suffice.
    fn wake_if_needed(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if state.ready.is_empty()
            || state.awake >= self.max_awake
            || state.awake > 0 && state.woken_at.elapsed() < self.disk.tuning.batch_limit
        {
            return;
        }
        if let Some((_, eventfd)) = state.asleep.pop_first() {
            state.note_awake();
            drop(state);
            _ = eventfd.write(1);
        } else {
            // No thread sleeps, so if none can be started, one of the busy ones takes the jobs later.
            _ = self.spawn(state);
        }
    }

    fn spawn(self: &Arc<Self>, mut state: MutexGuard<'_, State>) -> io::Result<()> {
        let number = state.next_thread;
        state.next_thread += 1;
        let eventfd = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC)?);
        let dispatcher = Arc::clone(self);
        let alive = self.threads.subscribe();
        thread::Builder::new().name(self.thread_name.to_owned()).spawn(move || {
            dispatcher.run(number, &eventfd);
            // In this order, because whoever waits for the threads wants the disk for itself.
            drop(dispatcher);
            drop(alive);
        })?;
        state.note_awake();
        Ok(())
    }

    /// The loop of a thread.
    fn run(self: &Arc<Self>, number: u64, eventfd: &Arc<EventFd>) {
        let disk = &*self.disk;
        let mut jobs = RunningJobs { dispatcher: self, by_number: BTreeMap::new(), next_number: 0 };
        // The disk is open by the time of the first read.
        let mut queue = LazyCell::new(|| disk.storage().ok()?.device.read_queue(eventfd));
        let mut reads = Vec::new();
        loop {
            if !jobs.by_number.is_empty()
                && let Some(queue) = &mut *queue
            {
                queue.collect(&mut reads);
                reads.drain(..).for_each(|read| jobs.complete(read));
            }
            let began = Instant::now();
            while let Some((kind, task)) = self.take() {
                jobs.add(kind, task(disk), &mut reads);
                let must_block = !reads.is_empty() && queue.is_none();
                if must_block || began.elapsed() >= disk.tuning.batch_limit {
                    break;
                }
            }
            if !reads.is_empty()
                && let Some(queue) = &mut *queue
            {
                queue.submit(&mut reads);
            }
            for mut read in reads.drain(..) {
                self.while_blocked(|| read.run(disk));
                jobs.complete(read);
            }
            if !self.wait_for_work(number, eventfd, jobs.by_number.is_empty()) {
                return;
            }
        }
    }

    fn take(self: &Arc<Self>) -> Option<(Job, Task)> {
        let mut state = self.state.lock();
        let job = state.ready.pop_front();
        self.wake_if_needed(state);
        job
    }

    /// Passes the permit of a finished job on to the next job of its kind.
    fn release(&self, kind: Job) {
        let mut state = self.state.lock();
        let Some(permits) = state.permits(kind) else { return };
        match permits.waiting.pop_front() {
            Some(task) => state.ready.push_back((kind, task)),
            None => permits.taken -= 1,
        }
    }

    /// Runs a blocking read. Other threads take the jobs meanwhile.
    fn while_blocked(self: &Arc<Self>, read: impl FnOnce()) {
        let mut state = self.state.lock();
        state.awake -= 1;
        self.wake_if_needed(state);
        read();
        self.state.lock().note_awake();
    }

    /// Sleeps until there may be a job or a completed read. Returns `false` if the thread is to end. `is_idle` says that it has no read in flight.
    fn wait_for_work(&self, number: u64, eventfd: &Arc<EventFd>, is_idle: bool) -> bool {
        let mut state = self.state.lock();
        if !state.ready.is_empty() {
            return true;
        }
        state.awake -= 1;
        if is_idle && state.is_stopped {
            return false;
        }
        state.asleep.insert(number, Arc::clone(eventfd));
        drop(state);
        let has_timed_out = is_idle
            && number != FIRST_THREAD
            && poll(&mut [PollFd::new(eventfd.as_fd(), PollFlags::POLLIN)], IDLE_TIMEOUT_MS) != Ok(1);
        if !has_timed_out {
            _ = eventfd.read();
        }
        let mut state = self.state.lock();
        // `wake_if_needed` removes the thread that it wakes, and counts it as awake.
        if state.asleep.remove(&number).is_none() {
            return true;
        }
        if !has_timed_out {
            state.note_awake();
        }
        !has_timed_out
    }
}

/// The jobs of one thread that wait for their reads.
struct RunningJobs<'d> {
    dispatcher: &'d Dispatcher,
    by_number: BTreeMap<u64, RunningJob<'d>>,
    next_number: u64,
}

struct RunningJob<'d> {
    kind: Job,
    read_count: usize,
    completed: Vec<BlockRead>,
    finish: Finish<'d, ()>,
}

impl<'d> RunningJobs<'d> {
    /// Moves the reads of a job to `batch`. A job without reads finishes at once.
    fn add(&mut self, kind: Job, Plan { mut reads, finish }: Plan<'d, ()>, batch: &mut Vec<BlockRead>) {
        let number = self.next_number;
        self.next_number += 1;
        let read_count = reads.len();
        batch.extend(reads.drain(..).map(|read| BlockRead { job: number, ..read }));
        let job = RunningJob { kind, read_count, completed: reads, finish };
        if read_count == 0 {
            self.finish(job);
        } else {
            self.by_number.insert(number, job);
        }
    }

    /// Gives a completed read to its job, which finishes with its last read.
    fn complete(&mut self, read: BlockRead) {
        let Entry::Occupied(mut entry) = self.by_number.entry(read.job) else { return };
        let job = entry.get_mut();
        job.completed.push(read);
        if job.completed.len() == job.read_count {
            let job = entry.remove();
            self.finish(job);
        }
    }

    fn finish(&self, job: RunningJob<'d>) {
        (job.finish)(job.completed);
        self.dispatcher.release(job.kind);
    }
}
