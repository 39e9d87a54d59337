//! The server of a node: start, stop, drain, status.

use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use naming::NodeId;
use naming_directory::Bytes;
use naming_directory_transport::identity::Fence;
use naming_directory_transport::wire::{self, Failure, FailureKind, Request, response};
use naming_directory_transport::{Channel, Receive, Stream, Transport};
use node_budget::limit;
use parking_lot::Mutex;
use prost::Message;
use tokio::runtime::Handle;
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::timeout_at;

use crate::beginning::Waiting;
use crate::counters::{Counters, count};
use crate::driver::{self, Driver, End, Event, Events, Hints, Limit, Shared};
use crate::memory::Fill;
use crate::refusal;
use crate::settings::Settings;
use crate::store::StoreError;
use crate::threads::{EndSignal, Ended};

/// The name of the task that drives the node's groups.
const TASK: &str = "directory";
/// The pause between two attempts to open a failed store.
const REOPEN: Duration = Duration::from_secs(1);
/// The pause between two checks for leadership.
const LOOK: Duration = Duration::from_millis(20);
/// The limit for waiting messages and requests. Further ones are dropped or refused.
const MAX_WAITING: Limit = Limit { events: 1 << 14, bytes: 128 << 20 };

/// The running replicas of a node. Dropping the server stops it; [`Self::stop`] also waits for the end.
pub struct Server {
    shared: Arc<Shared>,
    /// The other end is dropped when the server has ended.
    ended: Mutex<Receiver<()>>,
}

impl Server {
    /// Opens the node's store and starts the server as a task of `runtime`. The server must
    /// [receive](Receive) the node's messages.
    ///
    /// The transport should use the same runtime: then one thread receives, handles and answers a message.
    /// [`status`](Self::status), [`take_answers`](Self::take_answers), [`drain`](Self::drain) and
    /// [`stop`](Self::stop) wait for the task, so they must not be called from the runtime.
    ///
    /// # Errors
    /// If the store cannot be used, unless the server [waits for it](Settings::waits_for_disk).
    pub fn start(
        runtime: &Handle,
        settings: Settings,
        transport: Arc<dyn Transport>,
    ) -> Result<Self, StoreError> {
        // The queue must hold the longest message of a leader.
        let bytes = limit::scaled_len(MAX_WAITING.bytes).max(16 << 20);
        let (queue, events) = driver::queue(Limit { bytes, ..MAX_WAITING });
        let fence = Fence::new(transport);
        let shared = Arc::new(Shared {
            settings,
            transport: fence.server_transport(),
            fence,
            counters: Counters::default(),
            queue,
            began: Instant::now(),
            hints: OnceLock::new(),
            end: EndSignal::default(),
            is_leaving: Default::default(),
            disk_failure: Default::default(),
            slow_sync: Default::default(),
            kept_store: Default::default(),
            memory: Default::default(),
        });
        let driver = match Driver::open(&shared, 0) {
            Err(error) if shared.settings.waits_for_disk => {
                shared.disk_failure.send_replace(Some(error.to_string()));
                None
            }
            opened => Some(opened?),
        };
        let (until, ended) = channel::<()>();
        let lives = Arc::clone(&shared);
        runtime.spawn(async move {
            // The last value to be dropped.
            let _until = until;
            Arc::clone(&lives).watch(TASK, live(lives, driver, events)).await;
        });
        Ok(Self { shared, ended: Mutex::new(ended) })
    }

    /// The fence of the node, which its client should share.
    pub fn fence(&self) -> &Arc<Fence> {
        &self.shared.fence
    }

    /// The folder of the store.
    pub fn path(&self) -> &Path {
        &self.shared.settings.path
    }

    /// Watches the new path of the last store that was set aside, because a restore has superseded its replicas. After each change the
    /// server has a new store, and needs [answers](Self::take_answers) again.
    pub fn kept_store(&self) -> tokio::sync::watch::Receiver<Option<PathBuf>> {
        self.shared.kept_store.subscribe()
    }

    /// Sets the source of hints about shards for clients. Replicas move, and a client may know only this
    /// node. Must be called once.
    pub fn set_hints(&self, hints: Hints) {
        // A second source would give the same hints.
        let _ = self.shared.hints.set(hints);
    }

    /// Tells the server which nodes have a valid lease, and their epochs. It may have no replica of their shard.
    /// The server ends each watch whose node and epoch are not listed. Any client may retire the copies of an unlisted node.
    /// Should be called after each change, and every few seconds.
    pub fn set_live_nodes(&self, epochs: BTreeMap<NodeId, u64>) {
        self.shared.queue.push(Event::LiveNodes(epochs), 0);
    }

    /// Sets whether the node is leaving the fleet. A leaving node tells others that it accepts no replicas.
    pub fn set_leaving(&self, is_leaving: bool) {
        self.shared.is_leaving.send_replace(is_leaving);
    }

    /// The status of this node's replicas. Empty while the store cannot be opened.
    pub fn status(&self) -> Vec<wire::Shard> {
        let (reply, answer) = channel();
        self.shared.queue.push(Event::Status(reply), 0);
        answer.recv_timeout(REOPEN).unwrap_or_default()
    }

    /// The memory of the growing tables, as of the last call of [`status`](Self::status).
    pub fn memory(&self) -> Vec<Fill> {
        self.shared.memory.borrow().clone()
    }

    /// Passes on the answers of other nodes about the [beginning](crate::beginning) of this one. Begin with
    /// an empty list. Returns whom to ask next, or `None` once the node takes part. Returns an empty
    /// [`Waiting`] while the server does not run.
    pub fn take_answers(&self, answers: Vec<(NodeId, wire::Description)>) -> Option<Waiting> {
        let (reply, answer) = channel();
        self.shared.queue.push(Event::Answers { answers, reply }, 0);
        answer.recv().unwrap_or_else(|_| Some(Waiting::default()))
    }

    /// Waits until the server ends by itself, because a thread has panicked or because the node must not take
    /// part. The store is closed then, and the server is silent.
    pub async fn ended(&self) -> Ended {
        self.shared.end.wait().await
    }

    /// The reason why the server has [ended](Self::ended), if it has. A refused server goes on taking
    /// [answers](Self::take_answers), and begins anew once they no longer refuse it.
    pub fn end(&self) -> Option<Ended> {
        self.shared.end.get()
    }

    /// The duration of the last sync, while syncs are so slow that they delay elections.
    pub fn slow_sync(&self) -> Option<Duration> {
        *self.shared.slow_sync.borrow()
    }

    /// The reason why the store is not open, while the server tries to open it.
    pub fn disk_failure(&self) -> Option<String> {
        self.shared.disk_failure.borrow().clone()
    }

    /// The counters since the start.
    pub fn counters(&self) -> &Counters {
        &self.shared.counters
    }

    /// Transfers the leadership of all shards to other nodes. Returns whether that succeeded within
    /// `patience`. To be called before a planned stop, so that clients need not wait for an election.
    pub fn drain(&self, patience: Duration) -> bool {
        let deadline = Instant::now() + patience;
        loop {
            let leads = |shard: &wire::Shard| shard.leads && shard.voters.len() > 1;
            if !self.status().iter().any(leads) {
                return true;
            }
            if Instant::now() >= deadline {
                return false;
            }
            self.shared.queue.push(Event::Drain, 0);
            std::thread::sleep(LOOK);
        }
    }

    /// Stops the server and closes the store. Acknowledged changes are on the disk, as they are after a
    /// crash.
    pub fn stop(&self) {
        self.shared.queue.stop();
        // The channel never has a message, it only closes.
        let _ = self.ended.lock().recv();
    }

    fn request(&self, from: NodeId, message: Bytes) {
        let (counters, bytes) = (&self.shared.counters, message.len());
        let Ok(request) = Request::decode(message) else {
            return count(&counters.messages_malformed);
        };
        let id = request.id;
        if self.shared.queue.push(Event::Request { from, request, received: Instant::now() }, bytes) {
            return;
        }
        count(&counters.requests_refused);
        let failure = Failure::new(FailureKind::Busy, "the server is overloaded");
        self.shared.respond(from, id, response::Body::Failure(failure));
    }
}

impl Receive for Server {
    fn receive(&self, from: NodeId, channel: Channel, message: Bytes) {
        // Clients skip a silent server, but ask a busy one again.
        if self.shared.end.is_set() {
            return;
        }
        let (counters, bytes) = (&self.shared.counters, message.len());
        if bytes > channel.max_bytes() {
            return count(&counters.messages_malformed);
        }
        if !self.shared.fence.admits(from, channel, &message) {
            return count(&counters.messages_refused);
        }
        let taken = match channel {
            Channel::Request => return self.request(from, message),
            Channel::Response => return,
            Channel::Raft => match driver::decode(from, &message) {
                Some(messages) => self.shared.queue.push(Event::Messages(messages), bytes),
                None => return count(&counters.messages_malformed),
            },
        };
        if !taken {
            count(&counters.messages_dropped);
        }
    }

    fn accept(&self, from: NodeId, opening: Bytes, stream: Stream) {
        if !self.shared.fence.admits_stream(from, &opening) {
            return count(&self.shared.counters.messages_refused);
        }
        let bytes = opening.len();
        // The sender notices that its stream is broken, and tries again.
        if !self.shared.queue.push(Event::Snapshot { from, opening, stream }, bytes) {
            count(&self.shared.counters.messages_dropped);
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Does not wait: the caller may be a thread of the server itself, with a message to its own node.
        self.shared.queue.stop();
    }
}

/// Runs one life after the other.
async fn live(shared: Arc<Shared>, mut first: Option<Driver>, mut events: Events) {
    for life in 0.. {
        let opened = if first.is_some() { first.take() } else { reopen(&shared, life, &mut events).await };
        let Some(mut driver) = opened else { return };
        shared.disk_failure.send_replace(None);
        let end = driver.run(&mut events).await;
        let beginning = driver.take_beginning();
        // Closing the store may wait for the disk, so it must not block the network. A panic counts as a
        // panic of this task.
        spawn_blocking(move || drop(driver)).await.unwrap_or_else(rethrow);
        match end {
            End::Stopped => return,
            End::Moved => continue,
            End::Refused(refused) => {
                let Some(beginning) = beginning else { return };
                if refusal::wait_until_lifted(&shared, beginning, refused, &mut events).await.is_break() {
                    return;
                }
                continue;
            }
            End::Failed(error) => {
                tracing::error!(%error, "the directory's disk failed; opening the store again")
            }
        }
        count(&shared.counters.lives_failed);
    }
}

/// Opens the store again, until it works. Returns `None` if the server must stop.
async fn reopen(shared: &Arc<Shared>, life: u64, events: &mut Events) -> Option<Driver> {
    let mut next = Instant::now();
    loop {
        // Events are dropped meanwhile. Peers and clients repeat their messages.
        match timeout_at(next.into(), events.wait(1)).await {
            Ok(()) if matches!(events.next(), Some(Event::Stop)) => return None,
            Ok(()) => continue,
            Err(_) => next = Instant::now() + REOPEN,
        }
        let own = Arc::clone(shared);
        match spawn_blocking(move || Driver::open(&own, life)).await {
            Ok(Ok(driver)) => return Some(driver),
            Ok(Err(error)) => {
                if shared.disk_failure.send_replace(Some(error.to_string())).is_none() {
                    tracing::error!(%error, "cannot open the directory's store; trying again");
                }
            }
            Err(failed) => {
                rethrow(failed);
                return None;
            }
        }
    }
}

/// Continues the panic of another thread. Without a panic the runtime is shutting down.
fn rethrow(failed: JoinError) {
    if let Ok(panic) = failed.try_into_panic() {
        resume_unwind(panic);
    }
}
