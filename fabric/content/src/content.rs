//! Fetches chunks, and folds equal fetches into one.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use fabric_store::{Chunk, Keep, Tier};
use futures_util::future::{BoxFuture, FutureExt as _, Shared};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use naming::{Name, NameRef, NodeId};
use opentelemetry::trace::FutureExt as _;
use serde::Serialize;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep_until, timeout};

use crate::choose::{Choice, Strategy};
use crate::outside::{Copies, Directory, Distance, Holder, OriginError, OriginObject, Peers, Store};
use crate::publish;

/// Nodes that are asked for a chunk before the origin is.
const MAX_NODES: usize = 2;
/// How long a fetch may take in all.
const DEADLINE: Duration = Duration::from_secs(30);
/// How long to wait for the origin before copies that are farther away are asked as well.
const ORIGIN_PATIENCE: Duration = Duration::from_secs(2);
/// Fetches at a time for each origin. Each holds a chunk in memory. Further ones wait.
const MAX_FETCHES: usize = 256;
/// Names that are to be withdrawn, at most. Further ones are withdrawn when they are asked for again.
const MAX_MISSING: usize = 4096;

/// Where a chunk came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FetchedFrom {
    /// The memory of this node.
    Memory,
    /// The disk of this node.
    Disk,
    /// Another node.
    Node(NodeId),
    /// The origin.
    Origin,
}

/// A chunk, and where it came from.
#[derive(Clone, Debug)]
pub struct Fetched {
    /// The chunk.
    pub chunk: Chunk,
    /// Where it came from.
    pub from: FetchedFrom,
}

/// Counters of chunks and bytes since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Counters {
    /// Bytes that readers got from memory.
    pub memory_bytes: u64,
    /// Bytes that readers got from disk.
    pub disk_bytes: u64,
    /// Bytes that were fetched from other nodes.
    pub nodes_bytes: u64,
    /// Bytes that were fetched from origins.
    pub origin_bytes: u64,
    /// Bytes that other nodes got from this one.
    pub sent_bytes: u64,
    /// Fetches that readers shared with an earlier reader.
    pub shared_fetches: u64,
    /// Nodes that were asked and had no copy.
    pub missing_copies: u64,
    /// Chunks from other nodes with a wrong digest.
    pub damaged_copies: u64,
    /// Nodes that were asked and did not answer in time.
    pub silent_nodes: u64,
    /// Chunks of an origin that differ from what the directory knows. They are not kept.
    pub differing_chunks: u64,
    /// Copies that this node published.
    pub published_copies: u64,
}

#[derive(Default)]
pub(crate) struct Counts {
    memory: AtomicU64,
    disk: AtomicU64,
    nodes: AtomicU64,
    origin: AtomicU64,
    sent: AtomicU64,
    shared: AtomicU64,
    missing: AtomicU64,
    damaged: AtomicU64,
    silent: AtomicU64,
    differing: AtomicU64,
    pub(crate) published: AtomicU64,
}

type Fetch = Shared<BoxFuture<'static, Result<Fetched, OriginError>>>;

/// A node's access to immutable content. Clones share everything.
#[derive(Clone)]
pub struct Content(Arc<Inner>);

struct Inner {
    store: Arc<dyn Store>,
    directory: Arc<dyn Directory>,
    peers: Arc<dyn Peers>,
    choice: Choice,
    /// Fetches that are under way, by the name of their chunk.
    fetches: Mutex<HashMap<Name, Fetch>>,
    /// Limits the fetches for each origin, so that an origin that hangs holds up no other. The key is the first two components of
    /// a chunk's name.
    slots: Mutex<HashMap<Name, Arc<Semaphore>>>,
    counts: Arc<Counts>,
    /// Names that other nodes asked for and that are not here.
    missing: mpsc::Sender<Name>,
    clean: watch::Receiver<bool>,
    /// Tasks that publish and withdraw copies.
    _tasks: JoinSet<()>,
}

/// A chunk that was asked for before it is read.
pub struct Ahead {
    content: Content,
    name: Name,
    index: u64,
    origin: Arc<dyn OriginObject>,
    /// Where it comes from. `None` if it was in memory already.
    from: Option<JoinHandle<Option<FetchedFrom>>>,
}

impl Ahead {
    /// Returns the chunk. Fetches it again if the store had no room for it.
    ///
    /// # Errors
    /// As [`Content::fetch`].
    pub async fn get(self) -> Result<Fetched, OriginError> {
        if let Some(from) = self.from
            && let Ok(Some(from)) = from.await
            && let Some(chunk) = self.content.0.store.in_memory(self.name.as_name())
        {
            return Ok(Fetched { chunk, from });
        }
        self.content.fetch(&self.name, self.index, &self.origin).await
    }
}

/// Who is asked for a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asked {
    Node(NodeId),
    Origin,
}

impl Content {
    /// Creates the access, and starts to publish copies. Must be called on a tokio runtime.
    pub fn new(
        store: Arc<dyn Store>,
        peers: Arc<dyn Peers>,
        directory: Arc<dyn Directory>,
        strategy: Box<dyn Strategy>,
    ) -> Self {
        let (missing, to_withdraw) = mpsc::channel(MAX_MISSING);
        let is_clean = watch::Sender::new(false);
        let clean = is_clean.subscribe();
        let counts = Arc::<Counts>::default();
        let tasks = publish::start(&store, &directory, &counts, to_withdraw, is_clean);
        Self(Arc::new(Inner {
            store,
            directory,
            peers,
            choice: Choice::new(strategy),
            fetches: Mutex::default(),
            slots: Mutex::default(),
            counts,
            missing,
            clean,
            _tasks: tasks,
        }))
    }

    /// Fetches a chunk from the nearest copy. `origin` is asked if no node gives it.
    ///
    /// If the same chunk is being fetched already, waits for that fetch. A fetch belongs to no reader: it goes on when
    /// readers leave. If it fails at the origin of another reader who has credentials of his own, this reader's origin is asked.
    ///
    /// # Errors
    /// If this reader's origin does not give the chunk, and no node does.
    pub async fn fetch(
        &self,
        name: &Name,
        index: u64,
        origin: &Arc<dyn OriginObject>,
    ) -> Result<Fetched, OriginError> {
        if let Some(fetched) = self.in_memory(name) {
            return Ok(fetched);
        }
        let (fetch, is_own) = self.begin(name, index, origin);
        let fetched = fetch.await;
        if is_own {
            return fetched;
        }
        add(&self.0.counts.shared, 1);
        match fetched {
            Err(_) if !origin.is_shared() => self.0.fetch(name, index, &**origin).await,
            fetched => fetched,
        }
    }

    /// Returns a chunk from this node's memory.
    pub fn in_memory(&self, name: &Name) -> Option<Fetched> {
        Some(self.0.found(self.0.store.in_memory(name.as_name())?, Tier::Memory))
    }

    /// Stores a chunk that the caller has fetched itself. Returns `false`, and drops the chunk, if the directory knows another digest.
    pub fn keep(&self, name: Name, bytes: Bytes, from: FetchedFrom) -> bool {
        let (chunk, counts) = (Chunk::of(bytes), &self.0.counts);
        self.count_fetched(from, chunk.bytes.len());
        if self.0.directory.copies(name.as_name()).is_some_and(|copies| copies.digest != chunk.digest()) {
            add(if from == FetchedFrom::Origin { &counts.differing } else { &counts.damaged }, 1);
            tracing::warn!(%name, ?from, "a chunk differs from its other copies; it is not kept");
            return false;
        }
        self.0.store.put(name, chunk, Keep::Disk);
        true
    }

    /// Counts bytes that the caller has fetched itself, from a node or the origin.
    pub fn count_fetched(&self, from: FetchedFrom, bytes: usize) {
        add(if from == FetchedFrom::Origin { &self.0.counts.origin } else { &self.0.counts.nodes }, bytes);
    }

    /// Counts bytes that the caller has sent to another node itself.
    pub fn count_sent(&self, bytes: usize) {
        add(&self.0.counts.sent, bytes);
    }

    /// Returns a chunk from this node's memory or disk. Asks nobody else for it.
    pub async fn local(&self, name: &Name) -> Option<Fetched> {
        let (chunk, tier) = self.0.store.get(name.as_name()).await?;
        Some(self.0.found(chunk, tier))
    }

    /// Begins to fetch a chunk that will be wanted soon. Until then it waits in the store, not with the reader.
    pub fn fetch_ahead(&self, name: Name, index: u64, origin: &Arc<dyn OriginObject>) -> Ahead {
        let is_here = self.0.store.is_in_memory(name.as_name());
        let from = (!is_here).then(|| {
            let (fetch, _) = self.begin(&name, index, origin);
            tokio::spawn(async move { fetch.await.ok().map(|fetched| fetched.from) })
        });
        Ahead { content: self.clone(), name, index, origin: Arc::clone(origin), from }
    }

    /// Returns the fetch of a chunk, and whether it is a new one.
    fn begin(&self, name: &Name, index: u64, origin: &Arc<dyn OriginObject>) -> (Fetch, bool) {
        let mut fetches = self.0.fetches();
        // A fetch that has ended removes itself. If it is still here, it has panicked.
        if let Some(fetch) = fetches.get(name).filter(|fetch| fetch.peek().is_none()) {
            return (fetch.clone(), false);
        }
        let (inner, name_of_task, origin) = (Arc::clone(&self.0), name.clone(), Arc::clone(origin));
        // In the trace of the reader that came first.
        let task = tokio::spawn(
            async move {
                let fetched = inner.fetch(&name_of_task, index, &*origin).await;
                inner.fetches().remove(&name_of_task);
                fetched
            }
            .with_current_context(),
        );
        let failed = |error| OriginError::Unavailable(format!("the fetch ended early: {error}"));
        let fetch = task.map(move |done| done.unwrap_or_else(|error| Err(failed(error)))).boxed().shared();
        fetches.insert(name.clone(), fetch.clone());
        (fetch, true)
    }

    /// Returns a chunk for another node, if this node has it. If not, and the directory says otherwise, the copy is withdrawn.
    pub async fn give(&self, name: NameRef<'_>) -> Option<Bytes> {
        match self.0.store.get(name).await {
            Some((chunk, _)) => {
                add(&self.0.counts.sent, chunk.bytes.len());
                Some(chunk.bytes)
            }
            None => {
                _ = self.0.missing.try_send(name.to_name());
                None
            }
        }
    }

    /// Waits until the copies of earlier runs that are gone are withdrawn. What this node publishes before is withdrawn with
    /// them.
    pub async fn may_publish(&self) {
        // Fails only if the node stops.
        _ = self.0.clean.clone().wait_for(|clean| *clean).await;
    }

    /// Returns the counters.
    pub fn counters(&self) -> Counters {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let counts = &self.0.counts;
        Counters {
            memory_bytes: read(&counts.memory),
            disk_bytes: read(&counts.disk),
            nodes_bytes: read(&counts.nodes),
            origin_bytes: read(&counts.origin),
            sent_bytes: read(&counts.sent),
            shared_fetches: read(&counts.shared),
            missing_copies: read(&counts.missing),
            damaged_copies: read(&counts.damaged),
            silent_nodes: read(&counts.silent),
            differing_chunks: read(&counts.differing),
            published_copies: read(&counts.published),
        }
    }
}

impl Inner {
    fn fetches(&self) -> MutexGuard<'_, HashMap<Name, Fetch>> {
        self.fetches.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn slots(&self, origin: NameRef<'_>) -> Arc<Semaphore> {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        let new = || Arc::new(Semaphore::new(MAX_FETCHES));
        Arc::clone(slots.entry(origin.to_name()).or_insert_with(new))
    }

    /// Fetches a chunk that is not in memory, and stores it.
    async fn fetch(
        &self,
        name: &Name,
        index: u64,
        origin: &dyn OriginObject,
    ) -> Result<Fetched, OriginError> {
        if let Some((chunk, tier)) = self.store.get(name.as_name()).await {
            return Ok(self.found(chunk, tier));
        }
        let slots = self.slots(name.as_name().prefix(2));
        let _slot = slots.acquire().await;
        let copies = self.directory.copies(name.as_name());
        let asked = timeout(DEADLINE, self.ask(name, index, origin, copies.as_ref()));
        let (bytes, from) = asked.await.map_err(|_| late())??;
        let chunk = match (copies, from) {
            // Its digest was compared.
            (Some(copies), Asked::Node(_)) => Chunk::checked(bytes, copies.digest),
            (copies, _) => {
                let chunk = Chunk::of(bytes);
                if copies.is_some_and(|copies| copies.digest != chunk.digest()) {
                    return self.differing(name, index, origin, chunk).await;
                }
                chunk
            }
        };
        let from = self.count(from, chunk.bytes.len());
        self.store.put(name.clone(), chunk.clone(), origin.keep());
        Ok(Fetched { chunk, from })
    }

    /// Counts a chunk that this node had.
    fn found(&self, chunk: Chunk, tier: Tier) -> Fetched {
        let (from, count) = match tier {
            Tier::Memory => (FetchedFrom::Memory, &self.counts.memory),
            Tier::Disk => (FetchedFrom::Disk, &self.counts.disk),
        };
        add(count, chunk.bytes.len());
        Fetched { chunk, from }
    }

    fn count(&self, from: Asked, len: usize) -> FetchedFrom {
        let (from, count) = match from {
            Asked::Node(node) => (FetchedFrom::Node(node), &self.counts.nodes),
            Asked::Origin => (FetchedFrom::Origin, &self.counts.origin),
        };
        add(count, len);
        from
    }

    /// Returns whom to ask: the best nodes, and the origin in front of those that are farther away.
    fn order(&self, origin: &dyn OriginObject, holders: &[Holder]) -> Vec<Asked> {
        let nodes = self.choice.order(holders, Instant::now()).into_iter().take(MAX_NODES);
        let mut order: Vec<Asked> = nodes.map(Asked::Node).collect();
        let is_near = |asked: &&Asked| holders.iter().any(|by| by.near && Asked::Node(by.node) == **asked);
        let nearer = match origin.distance() {
            Distance::Here => 0,
            Distance::Near => order.iter().take_while(is_near).count(),
            Distance::Far => order.len(),
        };
        order.insert(nearer, Asked::Origin);
        order
    }

    /// Asks nodes with a copy and the origin, the best first. Each is asked when the one before has failed or takes longer than
    /// usual. The first right answer counts.
    async fn ask(
        &self,
        name: &Name,
        index: u64,
        origin: &dyn OriginObject,
        copies: Option<&Copies>,
    ) -> Result<(Bytes, Asked), OriginError> {
        let holders = copies.map_or(&[][..], |copies| &copies.holders);
        let mut next = self.order(origin, holders).into_iter().peekable();
        let mut answers = FuturesUnordered::new();
        let mut failure = None;
        while let Some(whom) = next.next() {
            let patience = match whom {
                Asked::Node(node) => self.choice.patience(node),
                Asked::Origin => ORIGIN_PATIENCE,
            };
            answers.push(self.ask_one(whom, name, index, origin, copies));
            let until = Instant::now() + patience;
            loop {
                tokio::select! {
                    biased;
                    Some(answer) = answers.next() => match answer {
                        Ok(found) => return Ok(found),
                        Err(why) => failure = why.or(failure),
                    },
                    () = sleep_until(until), if next.peek().is_some() => {
                        self.choice.asked_twice();
                        break;
                    }
                }
                if answers.is_empty() {
                    break;
                }
            }
        }
        Err(failure.unwrap_or_else(|| OriginError::Unavailable("nobody answered".to_owned())))
    }

    /// Asks a node or the origin. A node's failure is not worth telling the reader.
    async fn ask_one(
        &self,
        whom: Asked,
        name: &Name,
        index: u64,
        origin: &dyn OriginObject,
        copies: Option<&Copies>,
    ) -> Result<(Bytes, Asked), Option<OriginError>> {
        let node = match whom {
            Asked::Origin => return Ok((origin.read(index).await.map_err(Some)?, whom)),
            Asked::Node(node) => node,
        };
        let question = self.choice.ask(node);
        let answer = self.peers.fetch(node, name.as_name()).await;
        match answer {
            Ok(Some(bytes)) if copies.is_some_and(|copies| copies.digest.matches(&bytes)) => {
                question.answered();
                return Ok((bytes, whom));
            }
            Ok(Some(_)) => {
                add(&self.counts.damaged, 1);
                tracing::warn!(%node, %name, "a node sent a damaged chunk; asking elsewhere");
            }
            Ok(None) => {
                question.answered();
                add(&self.counts.missing, 1);
            }
            Err(error) => {
                add(&self.counts.silent, 1);
                tracing::debug!(%node, %name, %error, "a node did not give its copy");
            }
        }
        Err(None)
    }

    /// The origin gave other bytes than the directory knows of. Reads once more. If the difference stays, the reader gets what the
    /// origin has now, and nothing is kept.
    async fn differing(
        &self,
        name: &Name,
        index: u64,
        origin: &dyn OriginObject,
        first: Chunk,
    ) -> Result<Fetched, OriginError> {
        let bytes = timeout(DEADLINE, origin.read(index)).await.map_err(|_| late())??;
        let chunk = Chunk::of(bytes);
        let known = self.directory.copies(name.as_name()).map(|copies| copies.digest);
        let from = self.count(Asked::Origin, first.bytes.len() + chunk.bytes.len());
        if known.is_none_or(|known| known == chunk.digest()) {
            self.store.put(name.clone(), chunk.clone(), origin.keep());
        } else {
            add(&self.counts.differing, 1);
            tracing::warn!(%name, "the origin changed a chunk without a new version; it is served and not kept");
        }
        Ok(Fetched { chunk, from })
    }
}

fn late() -> OriginError {
    OriginError::Unavailable(format!("no copy and no origin answered within {DEADLINE:?}"))
}

pub(crate) fn add(counter: &AtomicU64, count: usize) {
    counter.fetch_add(count as u64, Ordering::Relaxed);
}
