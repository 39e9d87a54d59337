//! The state that all reads of a node share.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use fabric_chunk::Keep;
use naming::{Name, NameRef};
use node_budget::{Budget, Lane, limit};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::counters::{Counters, Counts, FetchedBytes, add};
use crate::outside::{Fabric, Origin, Store, Tickets};
use crate::read::{Downloads, Objects};
use crate::route::Routes;
use crate::{FetchedFrom, Object, publish};

/// The number of [queues](Lane) in which readers wait for memory. A hash of the origin picks one, so a hanging origin delays few others.
const LANES: usize = 8;
/// A lane may take this fraction of the budget.
const LANE_DIVISOR: u64 = 4;
/// Names that are to be withdrawn, at most. Further ones are withdrawn when they are asked for again.
const MAX_MISSING: usize = 4096;

/// Returns the number of chunks that each kind of read may still load at once when the buffer budget is exhausted.
pub(crate) fn lane_slots() -> usize {
    (limit::capped(4 << 20, 256) >> 20) as usize
}

/// Returns the memory of the lanes' slots. Reads of this node's disk alone have a lane of their own.
pub fn lane_bytes() -> u64 {
    ((LANES + 1) * lane_slots() * fabric_chunk::MAX_CHUNK) as u64
}

/// A node's access to immutable content. Clones share everything.
#[derive(Clone)]
pub struct Content(Arc<Inner>);

struct Inner {
    store: Arc<dyn Store>,
    /// `None` if the node is alone.
    routes: Option<Arc<Routes>>,
    objects: Objects,
    downloads: Arc<Downloads>,
    /// By the first component of the objects' names.
    tickets: Mutex<HashMap<&'static [u8], Weak<dyn Tickets>>>,
    budget: Budget,
    /// A transfer waits here for the memory of a frame.
    lanes: [Lane; LANES],
    counts: Arc<Counts>,
    /// Names that other nodes asked for and that are not here.
    missing: mpsc::Sender<Name>,
    clean: watch::Receiver<bool>,
    /// Tasks that publish and withdraw copies.
    _tasks: Option<JoinSet<()>>,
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
            objects: Objects::new(Arc::clone(&store), Arc::clone(&counts), &budget),
            store,
            routes: fabric.map(Routes::new),
            downloads: Arc::default(),
            tickets: Mutex::default(),
            lanes: std::array::from_fn(|_| {
                Lane::new(&budget, lane_slots()).with_share(budget.capacity() / LANE_DIVISOR)
            }),
            budget,
            counts,
            missing,
            clean,
            _tasks: tasks,
        }))
    }

    /// Returns the routes of this node. `None` if the node is alone.
    pub fn routes(&self) -> Option<&Arc<Routes>> {
        self.0.routes.as_ref()
    }

    /// Returns the node's budget for buffers. A caller that holds a chunk for a client has it [counted](Budget::lend) there.
    pub fn budget(&self) -> &Budget {
        &self.0.budget
    }

    /// Returns the cached bytes of all objects.
    pub fn objects(&self) -> &Objects {
        &self.0.objects
    }

    /// Returns the objects that are being read.
    pub fn downloads(&self) -> &Arc<Downloads> {
        &self.0.downloads
    }

    /// Returns the store.
    pub fn store(&self) -> &dyn Store {
        &*self.0.store
    }

    pub(crate) fn counts(&self) -> &Counts {
        &self.0.counts
    }

    /// Returns the lane of an object's origin. This node's own folders have half of the lanes, so that their readers never queue behind
    /// those that wait for the network.
    pub(crate) fn lane(&self, object: &Object, keep: Keep) -> &Lane {
        let hash = BuildHasherDefault::<DefaultHasher>::default()
            .hash_one(object.name.as_name().prefix(2).as_bytes());
        &self.0.lanes[hash as usize % (LANES / 2) * 2 + usize::from(keep == Keep::Memory)]
    }

    /// Returns the bytes of `range` and their source at once, which saves a [`Reader`](crate::read::Reader). That works if one cached piece in
    /// memory has all of them, or if the object is small and was preloaded from disk. Returns `None` otherwise, and if the buffer budget is full.
    pub fn lend(&self, object: &Object, range: &Range<u64>) -> Option<(FetchedFrom, Bytes)> {
        let objects = self.objects();
        let fragment = objects.in_memory_around(object, range).or_else(|| objects.take_preloaded(object))?;
        let lent = self.budget().lend(&fragment.data, fragment.slice(range));
        if lent.len() as u64 != range.end - range.start {
            return None;
        }
        self.counts().hit(&fragment);
        Some((fragment.from, lent))
    }

    /// Returns the origin of an object that this node is reading by name.
    pub fn origin_of(&self, object: NameRef<'_>) -> Option<Arc<dyn Origin>> {
        self.routes()?.find(object)?.origin()
    }

    /// Lets this node own slices of the objects whose names begin with the component `space`.
    pub fn accept_tickets(&self, space: &'static str, tickets: Weak<dyn Tickets>) {
        self.0.tickets.lock().insert(space.as_bytes(), tickets);
    }

    pub(crate) fn redeem(&self, object: &Object, ticket: &[u8]) -> Option<Arc<dyn Origin>> {
        let tickets =
            self.0.tickets.lock().get(object.name.as_name().components().next()?.value())?.upgrade()?;
        tickets.redeem(object, ticket).filter(|origin| origin.object() == object)
    }

    /// Notes that a peer has asked for a chunk in vain. If the directory lists it, it is withdrawn.
    pub fn note_missing(&self, chunk: Name) {
        _ = self.0.missing.try_send(chunk);
    }

    /// Counts bytes that were sent to another node.
    pub fn count_sent(&self, bytes: usize) {
        add(&self.0.counts.totals.sent_bytes, bytes);
    }

    /// Waits until the copies of earlier runs that are gone are withdrawn. What this node publishes before is withdrawn with
    /// them.
    pub async fn may_publish(&self) {
        // Fails if the node stops, or is alone.
        _ = self.0.clean.clone().wait_for(|clean| *clean).await;
    }

    /// Returns the bytes of the fetched chunks whose names begin with the component `space`, such as `hdfs`.
    pub fn fetched_bytes(&self, space: &str) -> FetchedBytes {
        self.0.counts.in_space(space)
    }

    /// Returns the counters.
    pub fn counters(&self) -> Counters {
        self.0.counts.snapshot(self.routes().map_or(0, |routes| routes.silent_peers()))
    }
}
