//! Fetches chunks, and folds equal fetches into one.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use fabric_chunk::{Chunk, Keep, Tier};
use futures_util::future::{BoxFuture, FutureExt as _, Shared};
use naming::component::ComponentType;
use naming::{Name, NameRef, NodeId};
use node_budget::{Budget, Lane, Permit, Priority, guarded};
use opentelemetry::trace::FutureExt as _;
use serde::Serialize;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

use crate::chunk::{self, CHUNK_LEN, Object};
use crate::claim::{Demand, Source};
use crate::outside::{Fabric, OnMiss, OriginAt, OriginError, OriginObject, PeerChunk, Store};
use crate::route::{Route, Routes};
use crate::{Fault, Stripe, publish};

/// How long a fetch may take in all.
const DEADLINE: Duration = Duration::from_secs(30);
/// The shortest object whose stripes may come from different nodes.
const MIN_STRIPED: u64 = 4 * CHUNK_LEN;
/// Chunks of a stripe that a parent fetches beyond the one that a child wants. A reader's own window spans both stripes. So without this,
/// the stripe in which a node is a leaf would hold up the one that it passes on.
const STRIPE_AHEAD: u64 = 2;
/// Reads at a time from each origin. Each holds a chunk in memory. Further ones wait.
const MAX_FETCHES: usize = 256;
/// The number of [queues](Lane) in which readers wait for memory. A hash of the origin picks one, so a hanging origin delays few others.
const LANES: usize = 8;
const LANE_SLOTS: usize = 4;
/// A lane may take this fraction of the budget.
const LANE_DIVISOR: u64 = 4;
/// The memory of the lanes' slots. Reads of this node's disk alone have a lane of their own.
pub const LANE_BYTES: u64 = ((LANES + 1) * LANE_SLOTS * fabric_chunk::MAX_CHUNK) as u64;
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
    /// Times that a source or an arbiter did not answer.
    pub silent_nodes: u64,
    /// First chunks of objects that differ from what the directory knows. They are not kept.
    pub differing_chunks: u64,
    /// Chunks on this node's disk whose objects it has published.
    pub published_copies: u64,
}

/// The bytes that were fetched for one kind of object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FetchedBytes {
    /// Bytes from other nodes.
    pub nodes: u64,
    /// Bytes from origins.
    pub origin: u64,
}

#[derive(Default)]
pub(crate) struct Counts {
    /// By the first component of the chunks' names. The parts choose these, so there are few.
    by_space: Mutex<HashMap<Vec<u8>, FetchedBytes>>,
    /// The share of `nodes` that callers have fetched themselves.
    streamed: AtomicU64,
    memory: AtomicU64,
    disk: AtomicU64,
    nodes: AtomicU64,
    origin: AtomicU64,
    sent: AtomicU64,
    shared: AtomicU64,
    missing: AtomicU64,
    damaged: AtomicU64,
    pub(crate) differing: AtomicU64,
    pub(crate) published: AtomicU64,
}

type Fetch = Shared<BoxFuture<'static, Result<Fetched, OriginError>>>;

/// A node's access to immutable content. Clones share everything.
#[derive(Clone)]
pub struct Content(Arc<Inner>);

struct Inner {
    store: Arc<dyn Store>,
    /// `None` if the node is alone.
    routes: Option<Arc<Routes>>,
    /// Fetches that are under way, by the name of their chunk.
    fetches: Mutex<HashMap<Name, Fetch>>,
    /// Limits the reads from each origin, so that an origin that hangs holds up no other. The key is the first two components of
    /// a chunk's name.
    slots: Mutex<HashMap<Name, Arc<Semaphore>>>,
    budget: Budget,
    /// A reader waits here for the memory of a chunk that it loads.
    lanes: [Lane; LANES],
    disk_lane: Lane,
    counts: Arc<Counts>,
    /// Names that other nodes asked for and that are not here.
    missing: mpsc::Sender<Name>,
    clean: watch::Receiver<bool>,
    /// Tasks that publish and withdraw copies.
    _tasks: Option<JoinSet<()>>,
}

/// A chunk that was asked for before it is read.
pub struct Ahead {
    content: Content,
    name: Name,
    index: u64,
    origin: Arc<dyn OriginObject>,
    /// Where it comes from. `None` if it was in memory already, or if the budget had no room for it.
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

impl Content {
    /// Creates the access, and starts to publish copies. A node without a `fabric` is alone. Must be called on a tokio runtime.
    pub fn new(store: Arc<dyn Store>, fabric: Option<Fabric>, budget: Budget) -> Self {
        let (missing, to_withdraw) = mpsc::channel(MAX_MISSING);
        let is_clean = watch::Sender::new(false);
        let clean = is_clean.subscribe();
        let counts = Arc::<Counts>::default();
        let publish =
            |fabric: &Fabric| publish::start(&store, &fabric.directory, &counts, to_withdraw, is_clean);
        let tasks = fabric.as_ref().map(publish);
        Self(Arc::new(Inner {
            store,
            routes: fabric.map(Routes::new),
            fetches: Mutex::default(),
            slots: Mutex::default(),
            lanes: std::array::from_fn(|_| {
                Lane::new(&budget, LANE_SLOTS).with_share(budget.capacity() / LANE_DIVISOR)
            }),
            disk_lane: Lane::new(&budget, LANE_SLOTS),
            budget,
            counts,
            missing,
            clean,
            _tasks: tasks,
        }))
    }

    /// Returns the routes of this node, for callers that move bytes themselves. `None` if the node is alone.
    pub fn routes(&self) -> Option<&Arc<Routes>> {
        self.0.routes.as_ref()
    }

    /// Returns the node's budget for buffers. A caller that holds a chunk for a client has it [counted](Budget::lend) there.
    pub fn budget(&self) -> &Budget {
        &self.0.budget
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
        let (lane, mut permit) = (self.0.lane(name, &**origin), None);
        if !self.0.fetches().contains_key(name) {
            permit = lane.try_acquire(CHUNK_LEN);
            if permit.is_none() {
                // The lane may be full because its origin hangs. A chunk on the disk need not wait for that.
                if let Some(fetched) = Box::pin(self.local(name)).await {
                    return Ok(fetched);
                }
                permit = Some(wait_in(lane).await?);
            }
        }
        // Both the fetch and this reader hold the permit, because either may end first.
        let permit = permit.map(Arc::new);
        let (fetch, is_own) = self.begin(name, index, origin, permit.clone());
        let fetched = fetch.await;
        if is_own {
            return fetched;
        }
        add(&self.0.counts.shared, 1);
        match fetched {
            // Boxed, because a hit would otherwise move this large future around.
            Err(_) if !origin.is_shared() => {
                drop(permit);
                let _permit = wait_in(lane).await?;
                Box::pin(self.0.fetch(name, index, origin)).await
            }
            fetched => fetched,
        }
    }

    /// Fetches a chunk of which the reader has had a piece already. A hit in memory is not counted again.
    ///
    /// # Errors
    /// As [`fetch`](Self::fetch).
    pub async fn fetch_again(
        &self,
        name: &Name,
        index: u64,
        origin: &Arc<dyn OriginObject>,
    ) -> Result<Fetched, OriginError> {
        match self.0.store.in_memory(name.as_name()) {
            Some(chunk) => Ok(Fetched { chunk, from: FetchedFrom::Memory }),
            None => self.fetch(name, index, origin).await,
        }
    }

    /// Fetches a chunk whose memory the caller has reserved, and returns its bytes. They hold the permit.
    ///
    /// # Errors
    /// If the fetch fails, which may be that of another reader.
    pub async fn fetch_with_permit(
        &self,
        name: &Name,
        index: u64,
        origin: &Arc<dyn OriginObject>,
        permit: Permit,
    ) -> Result<Bytes, OriginError> {
        if let Some(fetched) = self.in_memory(name) {
            return Ok(guarded(fetched.chunk.bytes, permit));
        }
        let permit = Arc::new(permit);
        let (fetch, is_own) = self.begin(name, index, origin, Some(Arc::clone(&permit)));
        add(&self.0.counts.shared, usize::from(!is_own));
        Ok(guarded(fetch.await?.chunk.bytes, permit))
    }

    /// Returns a chunk from this node's memory.
    pub fn in_memory(&self, name: &Name) -> Option<Fetched> {
        Some(self.0.found(self.0.store.in_memory(name.as_name())?, Tier::Memory))
    }

    /// Stores a chunk that the caller has fetched itself.
    pub fn keep(&self, name: Name, bytes: Bytes, from: FetchedFrom) {
        self.count_fetched(from, bytes.len());
        self.0.store.put(name, Chunk::of(bytes), Keep::Disk);
    }

    /// Counts bytes that the caller has fetched itself.
    pub fn count_fetched(&self, from: FetchedFrom, bytes: usize) {
        self.0.count_fetched(from, bytes);
        if matches!(from, FetchedFrom::Node(_)) {
            add(&self.0.counts.streamed, bytes);
        }
    }

    /// Counts bytes that the caller has sent to another node itself.
    pub fn count_sent(&self, bytes: usize) {
        add(&self.0.counts.sent, bytes);
    }

    /// Returns a chunk from this node's memory or disk. Asks nobody else for it.
    pub async fn local(&self, name: &Name) -> Option<Fetched> {
        if let Some(fetched) = self.in_memory(name) {
            return Some(fetched);
        }
        let _permit = self.0.disk_lane.acquire(CHUNK_LEN).await;
        let (chunk, tier) = self.0.store.get(name.as_name()).await?;
        Some(self.0.found(chunk, tier))
    }

    /// Begins to fetch a chunk that will be wanted soon. Until then it waits in the store, not with the reader.
    pub fn fetch_ahead(&self, name: Name, index: u64, origin: &Arc<dyn OriginObject>) -> Ahead {
        let from = self
            .begin_early(&name, index, origin)
            .map(|fetch| tokio::spawn(async move { fetch.await.ok().map(|fetched| fetched.from) }));
        Ahead { content: self.clone(), name, index, origin: Arc::clone(origin), from }
    }

    /// Returns the further chunks that a reader should fetch ahead, because they are in flight from distant peers.
    pub fn chunks_in_flight(&self, object: &Object) -> u64 {
        let route = self.routes().and_then(|routes| routes.find(object.name.as_name()));
        match route.map_or(0, |route| route.chunks_in_flight()) {
            0 => 0,
            // The other half is for other readers.
            chunks => chunks.min(self.0.store.room_ahead() / CHUNK_LEN / 2),
        }
    }

    /// Returns the fetch of a chunk that nobody waits for yet. `None` if the chunk is in memory, or if the budget has no room for it.
    fn begin_early(&self, name: &Name, index: u64, origin: &Arc<dyn OriginObject>) -> Option<Fetch> {
        if self.0.store.is_in_memory(name.as_name()) {
            return None;
        }
        let permit = self.0.lane(name, &**origin).try_reserve(CHUNK_LEN, Priority::Speed)?;
        Some(self.begin(name, index, origin, Some(Arc::new(permit))).0)
    }

    /// Returns the fetch of a chunk, and whether it is a new one. A new one holds `permit`.
    fn begin(
        &self,
        name: &Name,
        index: u64,
        origin: &Arc<dyn OriginObject>,
        permit: Option<Arc<Permit>>,
    ) -> (Fetch, bool) {
        let mut fetches = self.0.fetches();
        // A fetch that has ended removes itself. If it is still here, it has panicked.
        if let Some(fetch) = fetches.get(name).filter(|fetch| fetch.peek().is_none()) {
            return (fetch.clone(), false);
        }
        let (inner, name_of_task, origin) = (Arc::clone(&self.0), name.clone(), Arc::clone(origin));
        // In the trace of the reader that came first.
        let task = tokio::spawn(
            async move {
                let fetched = inner.fetch(&name_of_task, index, &origin).await;
                inner.fetches().remove(&name_of_task);
                drop(permit);
                fetched
            }
            .with_current_context(),
        );
        let failed = |error| OriginError::Unavailable(format!("the fetch ended early: {error}"));
        let fetch = task.map(move |done| done.unwrap_or_else(|error| Err(failed(error)))).boxed().shared();
        fetches.insert(name.clone(), fetch.clone());
        (fetch, true)
    }

    /// Returns a chunk for another node. If this node lacks it, and the directory says otherwise, the copy is withdrawn.
    ///
    /// The caller reserves its memory. A wait in the readers' lanes could deadlock two nodes that are each other's parents.
    pub async fn give(&self, name: NameRef<'_>, on_miss: OnMiss) -> Option<Chunk> {
        let index = name.components().last()?.number(ComponentType::SEGMENT);
        let route = self
            .routes()
            .filter(|_| on_miss != OnMiss::Refuse)
            .and_then(|routes| routes.find(name.parent()?));
        let origin = route.and_then(|route| route.origin());
        let chunk = match (origin, index) {
            (Some(origin), Some(index)) => {
                let ahead = if on_miss == OnMiss::FetchStripe { STRIPE_AHEAD } else { 0 };
                self.fetch_for_child(name, index, ahead, &origin).await
            }
            _ => self.0.store.get(name).await.map(|(chunk, _)| chunk),
        };
        match &chunk {
            Some(chunk) => add(&self.0.counts.sent, chunk.bytes.len()),
            None => _ = self.0.missing.try_send(name.to_name()),
        }
        chunk
    }

    /// Fetches a chunk, and then begins to fetch the next `ahead` chunks of its stripe.
    async fn fetch_for_child(
        &self,
        name: NameRef<'_>,
        index: u64,
        ahead: u64,
        origin: &Arc<dyn OriginObject>,
    ) -> Option<Chunk> {
        let (object, chunks) = (name.parent()?, origin.length().div_ceil(CHUNK_LEN));
        let chunk = match self.0.store.in_memory(name) {
            Some(chunk) => chunk,
            None if index < chunks => self.begin(&name.to_name(), index, origin, None).0.await.ok()?.chunk,
            None => return None,
        };
        for next in (index..chunks).step_by(2).skip(1).take(ahead as usize) {
            let name = object.numbered(ComponentType::SEGMENT, next).ok()?;
            _ = self.begin_early(&name, next, origin);
        }
        Some(chunk)
    }

    /// Waits until the copies of earlier runs that are gone are withdrawn. What this node publishes before is withdrawn with
    /// them.
    pub async fn may_publish(&self) {
        // Fails if the node stops, or is alone.
        _ = self.0.clean.clone().wait_for(|clean| *clean).await;
    }

    /// Returns the bytes of the fetched chunks whose names begin with the component `space`, such as `hdfs`.
    pub fn fetched_bytes(&self, space: &str) -> FetchedBytes {
        self.0.by_space().get(space.as_bytes()).copied().unwrap_or_default()
    }

    /// Returns the bytes that callers have fetched from other nodes themselves.
    pub fn streamed_bytes(&self) -> u64 {
        self.0.counts.streamed.load(Ordering::Relaxed)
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
            silent_nodes: self.routes().map_or(0, |routes| routes.silent_peers()),
            differing_chunks: read(&counts.differing),
            published_copies: read(&counts.published),
        }
    }
}

impl Inner {
    fn fetches(&self) -> MutexGuard<'_, HashMap<Name, Fetch>> {
        self.fetches.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the lane of a chunk's origin. This node's own folders have half of the lanes, so that their readers never queue behind
    /// those that wait for the network.
    fn lane(&self, chunk: &Name, origin: &dyn OriginObject) -> &Lane {
        let hash =
            BuildHasherDefault::<DefaultHasher>::default().hash_one(chunk.as_name().prefix(2).as_bytes());
        &self.lanes[hash as usize % (LANES / 2) * 2 + usize::from(origin.at() == OriginAt::ThisNode)]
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
        origin: &Arc<dyn OriginObject>,
    ) -> Result<Fetched, OriginError> {
        if let Some((chunk, tier)) = self.store.get(name.as_name()).await {
            return Ok(self.found(chunk, tier));
        }
        let fetched = match self.route(name, index, origin) {
            Some(route) => timeout(DEADLINE, self.follow(&route, name, index, &**origin)).await,
            None => timeout(DEADLINE, self.read_origin(name, index, &**origin)).await,
        };
        let fetched = fetched.map_err(|_| late())??;
        self.count_fetched(fetched.from, fetched.chunk.bytes.len());
        self.count_in_space(name, fetched.from, chunk::len_of(origin.length(), index));
        self.store.put(name.clone(), fetched.chunk.clone(), origin.keep());
        Ok(fetched)
    }

    /// Counts a chunk that this node had.
    fn found(&self, chunk: Chunk, tier: Tier) -> Fetched {
        let from = match tier {
            Tier::Memory => FetchedFrom::Memory,
            Tier::Disk => FetchedFrom::Disk,
        };
        self.count_fetched(from, chunk.bytes.len());
        Fetched { chunk, from }
    }

    fn count_fetched(&self, from: FetchedFrom, bytes: usize) {
        let count = match from {
            FetchedFrom::Memory => &self.counts.memory,
            FetchedFrom::Disk => &self.counts.disk,
            FetchedFrom::Node(_) => &self.counts.nodes,
            FetchedFrom::Origin => &self.counts.origin,
        };
        add(count, bytes);
    }

    fn by_space(&self) -> MutexGuard<'_, HashMap<Vec<u8>, FetchedBytes>> {
        self.counts.by_space.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count_in_space(&self, name: &Name, from: FetchedFrom, bytes: usize) {
        let Some(space) = name.as_name().components().next() else { return };
        let mut spaces = self.by_space();
        let FetchedBytes { nodes, origin } = spaces.entry(space.value().to_vec()).or_default();
        *(if from == FetchedFrom::Origin { origin } else { nodes }) += bytes as u64;
    }

    /// Returns the route of a chunk's object. `None` if no peer can do better than the origin.
    fn route(&self, name: &Name, index: u64, origin: &Arc<dyn OriginObject>) -> Option<Route> {
        let origin_node = match origin.at() {
            OriginAt::ThisNode => return None,
            OriginAt::Node(node) => Some(node),
            OriginAt::Outside => None,
        };
        let (names, may_stripe) = (vec![name.as_name().parent()?.to_name()], origin.length() >= MIN_STRIPED);
        let demand = Demand { names, may_stripe, origin_node, origin_rack: None };
        let route = self.routes.as_ref()?.open(demand, index.saturating_mul(CHUNK_LEN))?;
        route.set_origin(origin);
        Some(route)
    }

    /// Asks the sources that the route names, until one has the chunk or the origin fails.
    async fn follow(
        &self,
        route: &Route,
        name: &Name,
        index: u64,
        origin: &dyn OriginObject,
    ) -> Result<Fetched, OriginError> {
        let position = index.saturating_mul(CHUNK_LEN);
        let stripes = [Stripe::at(position)];
        let _waiting = route.waiting(&stripes);
        loop {
            let source = route.source(stripes[0]).await;
            let fetched = match source.node() {
                None => Some(self.read_origin(name, index, origin).await?),
                Some(node) => tokio::select! {
                    biased;
                    fetched = self.ask(route, source, name, index, origin) => fetched?,
                    () = route.abandoned(Some(node), &stripes) => None,
                },
            };
            if let Some(fetched) = fetched {
                route.received(position, chunk::len_of(origin.length(), index), origin.length());
                return Ok(fetched);
            }
        }
    }

    /// Asks a peer, and tells the route of its faults. An error is the origin's, and final.
    async fn ask(
        &self,
        route: &Route,
        source: Source,
        name: &Name,
        index: u64,
        origin: &dyn OriginObject,
    ) -> Result<Option<Fetched>, OriginError> {
        let (Some(node), Some(routes)) = (source.node(), &self.routes) else { return Ok(None) };
        let Some(_turn) = route.turn(node, index).await else { return Ok(None) };
        if route.origin_node() == Some(node) {
            return match self.read_origin(name, index, origin).await {
                Err(OriginError::Unavailable(_)) => {
                    route.report(node, Fault::Lacking);
                    Ok(None)
                }
                result => result.map(Some),
            };
        }
        let on_miss = match source {
            Source::Parent(_) if route.is_split() => OnMiss::FetchStripe,
            Source::Parent(_) => OnMiss::Fetch,
            _ => OnMiss::Refuse,
        };
        let len = chunk::len_of(origin.length(), index);
        let fault = match routes.fabric.peers.fetch(node, name.as_name(), on_miss).await {
            // The peer has read an HDFS block in a snapshot, and the block has grown since.
            Ok(Some(sent)) if chunk::data(&sent.bytes).is_some_and(|data| data.len() < len) => Fault::Lacking,
            Ok(Some(sent)) => match checked(sent) {
                Some(chunk) => return Ok(Some(Fetched { chunk, from: FetchedFrom::Node(node) })),
                None => {
                    add(&self.counts.damaged, 1);
                    tracing::warn!(%node, %name, "a node sent a damaged chunk; asking elsewhere");
                    Fault::Failed
                }
            },
            Ok(None) => {
                add(&self.counts.missing, 1);
                Fault::Lacking
            }
            Err(error) => {
                tracing::debug!(%node, %name, %error, "a node did not give its copy");
                routes.note_silent(node);
                Fault::Failed
            }
        };
        route.report(node, fault);
        Ok(None)
    }

    async fn read_origin(
        &self,
        name: &Name,
        index: u64,
        origin: &dyn OriginObject,
    ) -> Result<Fetched, OriginError> {
        let slots = self.slots(name.as_name().prefix(2));
        let _slot = slots.acquire().await;
        Ok(Fetched { chunk: Chunk::of(origin.read(index).await?), from: FetchedFrom::Origin })
    }
}

/// Returns a peer's chunk, unless it is malformed or differs from its digest.
fn checked(PeerChunk { bytes, digest }: PeerChunk) -> Option<Chunk> {
    chunk::data(&bytes)?;
    match digest {
        Some(digest) => digest.matches(&bytes).then(|| Chunk::checked(bytes, digest)),
        None => Some(Chunk::of(bytes)),
    }
}

/// Waits for the memory of a chunk.
async fn wait_in(lane: &Lane) -> Result<Permit, OriginError> {
    timeout(DEADLINE, lane.acquire(CHUNK_LEN)).await.map_err(|_| late())
}

fn late() -> OriginError {
    OriginError::Unavailable(format!("no copy and no origin answered within {DEADLINE:?}"))
}

pub(crate) fn add(counter: &AtomicU64, count: usize) {
    counter.fetch_add(count as u64, Ordering::Relaxed);
}
