//! The thread that writes, sends and receives snapshots. Each snapshot is a task that handles one chunk at a time, so that a large
//! snapshot delays neither the others nor the groups.
//!
//! | module | contents |
//! |---|---|
//! | `tasks` | the tasks of the thread |
//! | `keep` | writes snapshots of this node's replicas |
//! | `send`, `receive` | snapshots for peers that are far behind, over a [stream](naming_directory_transport::Stream) |
//! | `lend` | snapshots for clients, one chunk per request |
//! | `pace` | the rate limit for all that is sent |

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;

use naming::NodeId;
use naming_directory::catalog::snapshot::SnapshotWriter;
use naming_directory::replica::SplitOff;
use naming_directory::{Bytes, Position, ShardId};
use naming_directory_transport::{Broken, Stream};
use tokio::runtime;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::{Mutex, Semaphore};

use crate::counters::count;
use crate::driver::{Done, Shared};
use crate::store::{Generation, Store, StoreError};

mod keep;
mod lend;
mod pace;
mod receive;
mod send;
mod tasks;
mod proto {
    #![allow(clippy::doc_markdown, unreachable_pub, reason = "generated")]
    include!(concat!(env!("OUT_DIR"), "/smartswitch.directory.transfer.v1.rs"));
}

use keep::Draft;
pub(crate) use lend::FetchId;
use lend::Wanted;
use pace::Pace;
use tasks::{Kind, Tasks};

/// The limit for waiting jobs. Requests beyond the limit are dropped, and their senders repeat them.
const MAX_JOBS: usize = 1024;
/// The limit for snapshots that are sent at once. What a slow receiver has not read yet must leave room for the Raft messages on the
/// same connection.
const MAX_SENDING: usize = 8;

/// A job for the thread.
pub(crate) enum Job {
    /// Write a snapshot of a group's state.
    Take { shard: ShardId, position: Position, writer: Box<SnapshotWriter> },
    /// Write a shard that was split off.
    Create { shard: ShardId, begin: Box<SplitOff> },
    /// Send a snapshot to a peer.
    Send { shard: ShardId, to: NodeId, position: Position, announcement: Bytes },
    /// Receive a snapshot from a peer.
    Receive { from: NodeId, opening: Bytes, stream: Stream },
    /// Begin a snapshot for a client.
    BeginFetch { id: FetchId, writer: Box<SnapshotWriter> },
    /// Send a chunk to a client, as the answer to `request`.
    FetchChunk { id: FetchId, request: u64, number: u32 },
    /// End a snapshot for a client.
    Release(FetchId),
    /// Delete snapshots of a shard before this position.
    Outdated { shard: ShardId, before: Position },
    /// Stop all work on a shard.
    Cancel { shard: ShardId },
}

/// The handle of the thread.
pub(crate) struct Snapshots {
    jobs: Option<Sender<Job>>,
    /// Jobs that did not fit into the channel. A group's jobs are few and must not get lost.
    late: VecDeque<Job>,
    thread: Option<JoinHandle<()>>,
}

/// What all tasks share.
struct Common {
    shared: Arc<Shared>,
    store: Arc<Store>,
    life: u64,
    pace: Pace,
    /// Held while a snapshot is written. One at a time is as fast as many.
    writing: Mutex<()>,
    sending: Semaphore,
    /// Snapshots to delete once no task reads them.
    outdated: RefCell<Vec<(ShardId, Generation)>>,
}

/// Why a snapshot did not arrive.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
enum Failed {
    /// This node's disk fails.
    Disk(#[from] StoreError),
    /// The peer is gone, or one side refuses.
    Transfer(#[from] Broken),
}

/// The state of the thread.
struct Work {
    common: Rc<Common>,
    tasks: Tasks,
    /// The requests for each snapshot that a client is fetching.
    lent: HashMap<FetchId, Sender<Wanted>>,
}

impl Snapshots {
    pub(crate) fn spawn(shared: Arc<Shared>, store: Arc<Store>, life: u64) -> std::io::Result<Self> {
        let (jobs, receiver) = channel(MAX_JOBS);
        let runtime = runtime::Builder::new_current_thread().enable_time().build()?;
        let thread = shared.clone().spawn("directory-snap", move || {
            let pace = Pace::new(shared.settings.snapshot_bytes_per_second);
            let (writing, sending) = (Mutex::new(()), Semaphore::new(MAX_SENDING));
            let outdated = RefCell::default();
            let common = Rc::new(Common { shared, store, life, pace, writing, sending, outdated });
            let work = Work { common, tasks: Tasks::default(), lent: HashMap::new() };
            runtime.block_on(work.run(receiver));
        })?;
        Ok(Self { jobs: Some(jobs), late: VecDeque::new(), thread: Some(thread) })
    }

    /// Submits a job. If there are too many, it drops those that others repeat, or that end by themselves.
    pub(crate) fn submit(&mut self, job: Job) {
        self.submit_late();
        match self.try_submit(job) {
            Some(Job::Receive { .. } | Job::FetchChunk { .. } | Job::Release(_)) | None => {}
            Some(job) => self.late.push_back(job),
        }
    }

    /// Submits the jobs that did not fit before. Returns whether all of them fit now.
    pub(crate) fn submit_late(&mut self) -> bool {
        while let Some(job) = self.late.pop_front() {
            if let Some(job) = self.try_submit_first(job) {
                self.late.push_front(job);
                return false;
            }
        }
        true
    }

    /// Returns the job if it does not fit, or if earlier jobs are waiting.
    fn try_submit(&mut self, job: Job) -> Option<Job> {
        if self.late.is_empty() { self.try_submit_first(job) } else { Some(job) }
    }

    fn try_submit_first(&mut self, job: Job) -> Option<Job> {
        match self.jobs.as_ref()?.try_send(job) {
            Err(TrySendError::Full(job)) => Some(job),
            // The thread has ended, because the disk failed. So will this life.
            Ok(()) | Err(TrySendError::Closed(_)) => None,
        }
    }
}

impl Drop for Snapshots {
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            // A panic is reported by the thread itself.
            let _ = thread.join();
        }
    }
}

impl Work {
    /// Runs until the handle is dropped or the disk fails.
    async fn run(mut self, mut jobs: Receiver<Job>) {
        loop {
            let done = tokio::select! {
                job = jobs.recv() => match job {
                    Some(job) => self.take(job),
                    None => return,
                },
                ended = self.tasks.next() => ended,
            };
            let is_read = |shard, generation| self.tasks.is_read(shard, generation);
            if let Err(error) = done.and_then(|()| self.common.delete_outdated(is_read)) {
                return self.common.done(Done::Failed(error));
            }
        }
    }

    fn take(&mut self, job: Job) -> Result<(), StoreError> {
        let common = Rc::clone(&self.common);
        match job {
            Job::Take { shard, position, writer } => {
                let draft = Draft::new(&common, shard, position)?;
                self.tasks.start(shard, Kind::Keep, common.keep(draft, writer));
            }
            Job::Create { shard, begin } => {
                common.store.create(shard, &begin.log, &begin.state)?;
                common.done(Done::Created { shard, begin });
            }
            Job::Send { shard, to, position, announcement } => {
                // The group has given up the earlier transfer.
                self.tasks.stop(|task| (task.shard, task.kind.receiver()) == (shard, Some(to)));
                match common.snapshot_at(shard, position)? {
                    Some(kept) => {
                        let sent = common.send(shard, to, kept, announcement);
                        self.tasks.start(shard, Kind::Send { to, generation: kept.generation }, sent);
                    }
                    // A newer snapshot exists. The group will ask for it.
                    None => {
                        count(&common.shared.counters.snapshots_outdated);
                        common.done(Done::Sent { shard, to, delivered: false });
                    }
                }
            }
            Job::Receive { from, opening, stream } => {
                if let Some(begin) = common.read_begin(from, &opening) {
                    // This transfer replaces an older one, for example from an earlier leader.
                    let shard = begin.shard;
                    self.tasks.stop(|task| task.shard == shard && matches!(task.kind, Kind::Receive));
                    let draft = Draft::new(&common, shard, begin.position)?;
                    self.tasks.start(shard, Kind::Receive, common.receive(begin, draft, stream));
                }
            }
            Job::BeginFetch { id, writer } => {
                let (wanted, requests) = channel(lend::MAX_REQUESTS);
                self.lent.retain(|_, wanted| !wanted.is_closed());
                self.lent.insert(id, wanted);
                self.tasks.start(id.shard, Kind::Lend, common.lend(id, writer, requests));
            }
            Job::FetchChunk { id, request, number } => {
                let wanted = self.lent.get(&id);
                if wanted.is_none_or(|wanted| wanted.try_send(Wanted { request, number }).is_err()) {
                    let text = "unknown snapshot: the node was restarted, or the client paused for too long";
                    common.refuse_chunk(id.to, request, text);
                }
            }
            Job::Release(id) => _ = self.lent.remove(&id),
            Job::Outdated { shard, before } => common.outdate(shard, before)?,
            // Clients may fetch to the end.
            Job::Cancel { shard } => {
                self.tasks.stop(|task| task.shard == shard && !matches!(task.kind, Kind::Lend));
            }
        }
        Ok(())
    }
}

impl Common {
    fn done(&self, done: Done) {
        self.shared.queue.done(self.life, done);
    }
}
