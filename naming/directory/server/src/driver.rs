//! The task that drives all groups of a node. It shares its thread with other tasks, so it must not block.
//! The only exception is the beginning of a new store.
//!
//! | module | contents |
//! |---|---|
//! | `event`, `queue` | events and their queue |
//! | `begin` | the beginning of a new store |
//! | `membership` | the directory that the store belongs to |
//! | `handle` | handles events |
//! | `output` | handles the output of groups |
//! | `writer` | the thread that writes the records of all groups |
//! | `peers` | messages between nodes |
//! | `requests`, `queries`, `watches`, `describe` | requests of clients and their answers |
//! | `fetch` | snapshots for clients |
//! | `empty` | replicas without a state |
//! | `split` | splits large shards |

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use naming::NodeId;
use naming_directory::catalog::{Catalog, NameRange};
use naming_directory::group::{Config, Retired};
use naming_directory::log::Log;
use naming_directory::replica::Replica;
use naming_directory::{Bytes, Position, ShardId};
use naming_directory_transport::identity::{Fence, Membership};
use naming_directory_transport::wire::{self, Response, response};
use naming_directory_transport::{Channel, Transport};
use prost::Message;
use tokio::task::yield_now;
use tokio::time::sleep_until;

use crate::beginning::{Beginning, Refused};
use crate::counters::{Counters, count};
use crate::memory::Fill;
use crate::random::random;
use crate::settings::{Settings, TICK, TRIM};
use crate::snapshots::{FetchId, Snapshots};
use crate::store::{Store, StoreError};
use crate::threads::EndSignal;

mod begin;
mod describe;
mod empty;
mod event;
mod fetch;
mod handle;
mod membership;
mod output;
mod peers;
mod queries;
mod queue;
mod requests;
mod split;
mod watches;
mod writer;

pub(crate) use event::{Done, Event};
pub(crate) use peers::decode;
pub(crate) use queue::{Events, Limit, Queue, queue};

use empty::Empty;
use peers::Outbox;
use requests::Requests;
use split::Splits;
use watches::Watches;
use writer::Writer;

/// The number of events that are handled before the groups are polled.
const TOGETHER: usize = 1024;

/// The limit for replicas on a node. Messages for other shards are refused.
const MAX_SHARDS: usize = 4096;

/// Returns hints about the requested shard and the first shard.
pub type Hints = Box<dyn Fn(&wire::Describe) -> Vec<wire::Shard> + Send + Sync>;

/// The state that all lives of a server share.
pub(crate) struct Shared {
    pub(crate) settings: Settings,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) fence: Arc<Fence>,
    pub(crate) counters: Counters,
    pub(crate) queue: Queue,
    /// The origin of the groups' clock.
    pub(crate) began: Instant,
    /// Hints about shards that this node may not replicate.
    pub(crate) hints: OnceLock<Hints>,
    pub(crate) end: EndSignal,
    /// Whether the node is leaving the fleet, and so accepts no replicas.
    pub(crate) is_leaving: tokio::sync::watch::Sender<bool>,
    /// The reason why the store is not open.
    pub(crate) disk_failure: tokio::sync::watch::Sender<Option<String>>,
    /// The duration of the last sync, while syncs are slow.
    pub(crate) slow_sync: tokio::sync::watch::Sender<Option<Duration>>,
    /// The new path of the last store that was set aside, because its replicas were superseded.
    pub(crate) kept_store: tokio::sync::watch::Sender<Option<PathBuf>>,
    /// The tables' memory at the last request for the status.
    pub(crate) memory: tokio::sync::watch::Sender<Vec<Fill>>,
}

impl Shared {
    /// Answers a client. The client repeats its request if the answer is lost.
    pub(crate) fn respond(&self, to: NodeId, id: u64, body: response::Body) {
        self.send(to, Channel::Response, Response { id, body: Some(body) }.encode_to_vec().into());
    }

    /// Sends a message, or counts that the transport dropped it.
    fn send(&self, to: NodeId, channel: Channel, message: Bytes) {
        if !self.transport.send(to, channel, message) {
            count(&self.counters.messages_unsent);
        }
    }
}

/// All groups of a node during one life of the server.
pub(crate) struct Driver {
    shared: Arc<Shared>,
    life: u64,
    store: Arc<Store>,
    /// The directories that the store has recorded.
    membership: Membership,
    /// Set until a new store may take part in a directory.
    beginning: Option<Beginning>,
    replicas: BTreeMap<ShardId, Replica>,
    /// Shards that were split off and are not durable yet.
    creating: BTreeSet<ShardId>,
    /// Failed shards with the reason.
    failed: BTreeMap<ShardId, String>,
    /// The last state of each replica that this node gave up. Older messages are refused: their sender may
    /// still count this node as a voter.
    retired: BTreeMap<ShardId, Retired>,
    /// Shards with changes that are not handled yet.
    dirty: BTreeSet<ShardId>,
    outbox: Outbox,
    requests: Requests,
    watches: Watches,
    /// The nodes with a valid lease, with their epochs. `None` until the server is told.
    live_nodes: Option<BTreeMap<NodeId, u64>>,
    writer: Writer,
    snapshots: Snapshots,
    /// Snapshots that clients are fetching.
    fetches: BTreeSet<FetchId>,
    empty: Empty,
    splits: Splits,
    /// The last known leader of each shard.
    leaders: BTreeMap<ShardId, NodeId>,
    next_tick: Instant,
    next_trim: Instant,
    /// The ticks that the driver sleeps through. Waking up is most of the work of an idle node.
    quiet_ticks: u32,
}

/// The reason why a life ended.
pub(crate) enum End {
    Stopped,
    /// The node follows another directory.
    Moved,
    Refused(Refused),
    Failed(StoreError),
}

impl Driver {
    /// Opens the store and loads all groups. A new store takes the place of one whose replicas are superseded.
    pub(crate) fn open(shared: &Arc<Shared>, life: u64) -> Result<Self, StoreError> {
        let driver = Self::open_store(shared, life)?;
        let Some(successor) = driver.successor() else { return Ok(driver) };
        drop(driver);
        membership::set_aside(shared, successor);
        Self::open_store(shared, life)
    }

    fn open_store(shared: &Arc<Shared>, life: u64) -> Result<Self, StoreError> {
        let settings = &shared.settings;
        let io = |problem| StoreError::Io { path: settings.path.clone(), problem };
        let store = Arc::new(Store::open(&settings.path, settings.node)?);
        let mut loaded = store.load(settings.history_bytes)?;
        // A replica whose first snapshot never arrived does not count as a shard.
        if loaded.values().any(|loaded| loaded.state.is_some()) || !store.retired()?.is_empty() {
            store.begin()?;
        }
        let beginning = begin::begin(&store, shared, loaded.is_empty())?;
        if loaded.is_empty() && store.has_begun() {
            loaded = store.load(settings.history_bytes)?;
        }
        let membership = membership::open(&store, &shared.fence, &mut loaded)?;
        let retired = store.retired()?;
        let writer = Writer::spawn(shared, Arc::clone(&store), life).map_err(io)?;
        let snapshots = Snapshots::spawn(Arc::clone(shared), Arc::clone(&store), life).map_err(io)?;
        let mut driver = Self {
            shared: Arc::clone(shared),
            life,
            store,
            membership,
            beginning,
            replicas: BTreeMap::new(),
            creating: BTreeSet::new(),
            failed: BTreeMap::new(),
            retired,
            dirty: BTreeSet::new(),
            outbox: Outbox::default(),
            requests: Requests::default(),
            watches: Watches::new(),
            live_nodes: None,
            writer,
            snapshots,
            fetches: BTreeSet::new(),
            empty: Empty::default(),
            splits: Splits::new(),
            leaders: BTreeMap::new(),
            next_tick: Instant::now(),
            next_trim: Instant::now() + TRIM,
            quiet_ticks: 0,
        };
        for (shard, loaded) in loaded {
            driver.start(shard, loaded.log, loaded.state)?;
        }
        Ok(driver)
    }

    /// Handles events until the end. Dropping the driver closes the store and may wait for the disk.
    pub(crate) async fn run(&mut self, events: &mut Events) -> End {
        let mut ticks = pin!(sleep_until(self.next_tick.into()));
        loop {
            tokio::select! {
                biased;
                () = events.wait(TOGETHER) => {}
                () = ticks.as_mut() => {}
            }
            if let Err(end) = self.check_membership() {
                return end;
            }
            let has_slept = self.tick(self.quiet_ticks);
            let mut taken = 0;
            while let Some(event) = events.next() {
                taken += 1;
                match event {
                    Event::Stop => return End::Stopped,
                    Event::Done { life, done } if life == self.life => {
                        if let Err(error) = self.done(done) {
                            return End::Failed(error);
                        }
                    }
                    Event::Answers { answers, reply } => match self.take_answers(answers) {
                        // The caller may be gone.
                        Ok(waiting) => drop(reply.send(waiting)),
                        Err(end) => return end,
                    },
                    event => self.take(event),
                }
            }
            if self.tick(1) || has_slept {
                self.after_ticks();
            }
            loop {
                self.drive();
                self.outbox.flush(|to, packet| self.shared.send(to, Channel::Raft, packet));
                let done = self.writer.begin();
                if done.is_empty() {
                    break;
                }
                done.into_iter().for_each(|(shard, unsynced)| self.persisted(shard, unsynced));
            }
            if !self.snapshots.submit_late() {
                self.quiet_ticks = 0;
            }
            let due = (self.next_tick + TICK * self.quiet_ticks).into();
            if ticks.deadline() != due {
                // The `Sleep` is a new one, because one that is reset still wakes the thread at its old time.
                ticks.set(sleep_until(due));
            }
            if taken == TOGETHER {
                // There may be more events. Let the network run first.
                yield_now().await;
            }
        }
    }

    /// Takes the state of a store that has not begun, after the end of a life.
    pub(crate) fn take_beginning(&mut self) -> Option<Beginning> {
        self.beginning.take()
    }

    /// Opens a replica with the log and the state from the disk. Without a state it is empty.
    fn start(&mut self, shard: ShardId, log: Log, state: Option<Catalog>) -> Result<(), StoreError> {
        let settings = &self.shared.settings;
        let retired = self.retired.get(&shard).copied().unwrap_or_default();
        let config = Config { id: settings.node, seed: random(), retired, ..settings.group };
        let state = state
            .unwrap_or_else(|| Catalog::new(NameRange::all(), Position::default(), settings.history_bytes));
        let replica = Replica::open(config, log, state)
            .map_err(|problem| StoreError::Damaged { shard, problem: problem.to_string() })?;
        self.replicas.insert(shard, replica);
        self.dirty.insert(shard);
        Ok(())
    }

    /// Gives all groups the ticks that are due, up to `most`. Returns whether there was one.
    fn tick(&mut self, most: u32) -> bool {
        let (now, mut count) = (Instant::now(), 0);
        let clock = now.duration_since(self.shared.began);
        while count < most && self.next_tick <= now {
            self.replicas.values_mut().for_each(|replica| replica.tick(clock));
            self.next_tick += TICK;
            count += 1;
        }
        count > 0
    }

    fn after_ticks(&mut self) {
        let now = Instant::now();
        // Ticks that a stalled process has missed are not made up for.
        self.next_tick = self.next_tick.max(now);
        // `drive` lowers this to what each group allows.
        self.quiet_ticks = self.shared.settings.group.election_ticks;
        self.dirty.extend(self.replicas.keys());
        self.note_leaders();
        self.forget_empty(now);
        self.split_large(now);
        self.report_progress(now);
        if now >= self.next_trim {
            self.next_trim = now + TRIM;
            self.replicas.values_mut().for_each(Replica::trim);
        }
    }

    fn note_leaders(&mut self) {
        for (shard, replica) in &self.replicas {
            if let Some(leader) = replica.group().leader()
                && self.leaders.insert(*shard, leader) != Some(leader)
            {
                tracing::info!(%shard, %leader, term = replica.group().term(), "a shard has a new leader");
            }
        }
    }
}
