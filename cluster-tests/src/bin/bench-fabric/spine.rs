//! The bytes between racks under a Zipf workload, with the node's own code for fetching in a simulated world.
//!
//! Three racks of two nodes read the same objects. The origin is in the first rack. A store is a list of names, the directory is
//! always up to date, and messages take no time.

use std::collections::{BTreeMap, HashMap};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use cluster_tests::load::Zipf;
use cluster_tests::random::Random;
use fabric_content::choose::{Any, Nearest, Strategy};
use fabric_content::outside::{DirectoryError, Distance, Holder, PeerError};
use fabric_content::{Content, Copies, Directory, OriginError, OriginObject, Peers, Store};
use fabric_store::{Chunk, Keep, Stored, Tier};
use naming::{Name, NameRef, NodeId};

const NODES: usize = 6;
const NODES_IN_RACK: usize = 2;
/// Objects of a chunk each.
const OBJECTS: usize = 5000;
/// Chunks that a node keeps: a tenth of all.
const CAPACITY: usize = OBJECTS / 10;
const READS: usize = 60_000;
/// Reads that fill the stores, and do not count.
const WARM_UP: usize = 20_000;
const EXPONENT: f64 = 0.9;
const CHUNK_BYTES: u64 = 1 << 20;
/// What all nodes read.
pub(crate) const READ_BYTES: u64 = READS as u64 * CHUNK_BYTES;

type Later<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Which nodes of a rack keep what they read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keeping {
    /// Both: "leave copy everywhere".
    Lce,
    /// Only the one that fetched from outside the rack: "leave copy down".
    Lcd,
}

struct World {
    keeping: Keeping,
    nodes: OnceLock<Vec<Content>>,
    stores: Vec<Mutex<Kept>>,
    spine_chunks: AtomicU64,
}

/// The chunks of a node, and when each was used last.
#[derive(Default)]
struct Kept {
    used: HashMap<Name, u64>,
    order: BTreeMap<u64, Name>,
    now: u64,
}

impl Kept {
    fn uses(&mut self, name: &Name) {
        self.now += 1;
        if let Some(before) = self.used.insert(name.clone(), self.now) {
            self.order.remove(&before);
        }
        self.order.insert(self.now, name.clone());
        if self.used.len() > CAPACITY
            && let Some((_, oldest)) = self.order.pop_first()
        {
            self.used.remove(&oldest);
        }
    }
}

/// A node's view of the world: its store, its network and its directory.
struct Place {
    world: Arc<World>,
    node: usize,
}

fn id(node: usize) -> NodeId {
    NodeId::new(node as u64 + 1).unwrap_or(NodeId::FIRST)
}

fn rack(node: usize) -> usize {
    node / NODES_IN_RACK
}

/// Every chunk has its name as content, behind the length.
fn chunk(name: NameRef<'_>) -> Chunk {
    let bytes = name.as_bytes();
    Chunk::of([&(bytes.len() as u32).to_le_bytes(), bytes].concat())
}

impl World {
    fn kept(&self, node: usize) -> MutexGuard<'_, Kept> {
        self.stores[node].lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn moves(&self, from: usize, to: usize) {
        self.spine_chunks.fetch_add((rack(from) != rack(to)).into(), Ordering::Relaxed);
    }
}

impl Store for Place {
    fn in_memory(&self, _: NameRef<'_>) -> Option<Chunk> {
        None
    }

    fn get<'a>(&'a self, name: NameRef<'a>) -> Later<'a, Option<(Chunk, Tier)>> {
        let mut kept = self.world.kept(self.node);
        let found = kept.used.contains_key(name.as_bytes());
        if found {
            kept.uses(&name.to_name());
        }
        Box::pin(async move { found.then(|| (chunk(name), Tier::Disk)) })
    }

    fn lacks<'a>(&'a self, name: NameRef<'a>) -> Later<'a, bool> {
        Box::pin(async move { !self.world.kept(self.node).used.contains_key(name.as_bytes()) })
    }

    fn put(&self, name: Name, _: Chunk, _: Keep) {
        let mut neighbours =
            (0..NODES).filter(|other| *other != self.node && rack(*other) == rack(self.node));
        let has = |other: usize| self.world.kept(other).used.contains_key(&name);
        if self.world.keeping == Keeping::Lce || !neighbours.any(has) {
            self.world.kept(self.node).uses(&name);
        }
    }

    fn remove(&self, _: NameRef<'_>) {}

    fn unpublished(&self, _: usize) -> Later<'_, Vec<Stored>> {
        Box::pin(std::future::pending())
    }

    fn mark_published<'a>(&'a self, _: &'a [Name]) -> Later<'a, ()> {
        Box::pin(async {})
    }

    fn leaving(&self) -> Later<'_, (Vec<Name>, Box<dyn Send>)> {
        Box::pin(std::future::pending())
    }

    fn is_new(&self) -> bool {
        false
    }
}

impl Peers for Place {
    fn fetch<'a>(
        &'a self,
        node: NodeId,
        name: NameRef<'a>,
    ) -> Later<'a, Result<Option<bytes::Bytes>, PeerError>> {
        Box::pin(async move {
            let from = node.get() as usize - 1;
            let nodes = self.world.nodes.get().ok_or_else(|| PeerError("not built yet".to_owned()))?;
            let found = nodes[from].give(name).await;
            if found.is_some() {
                self.world.moves(from, self.node);
            }
            Ok(found)
        })
    }
}

impl Directory for Place {
    fn copies(&self, name: NameRef<'_>) -> Option<Copies> {
        let others = (0..NODES).filter(|other| *other != self.node);
        let have = others.filter(|other| self.world.kept(*other).used.contains_key(name.as_bytes()));
        let holder = |other| Holder { node: id(other), near: rack(other) == rack(self.node) };
        Some(Copies { digest: chunk(name).digest(), holders: have.map(holder).collect() })
    }

    fn publish<'a>(&'a self, _: &'a [Stored]) -> Later<'a, Result<Vec<Name>, DirectoryError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    fn withdraw<'a>(&'a self, _: &'a [Name]) -> Later<'a, Result<(), DirectoryError>> {
        Box::pin(async { Ok(()) })
    }

    fn retire(&self) -> Later<'_, Result<(), DirectoryError>> {
        Box::pin(async { Ok(()) })
    }
}

/// An object at the origin, in the rack of node 0.
struct Origin {
    place: Place,
    name: Name,
}

impl OriginObject for Origin {
    fn read(&self, _: u64) -> Later<'_, Result<bytes::Bytes, OriginError>> {
        Box::pin(async {
            self.place.world.moves(0, self.place.node);
            Ok(chunk(self.name.as_name()).bytes)
        })
    }

    fn keep(&self) -> Keep {
        Keep::Disk
    }

    fn distance(&self) -> Distance {
        if rack(self.place.node) == 0 { Distance::Near } else { Distance::Far }
    }
}

/// Returns the bytes that pass between racks while nodes read [`READ_BYTES`].
pub(crate) fn bytes(keeping: Keeping, nearest: bool) -> std::io::Result<u64> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    runtime.block_on(async {
        fastrand::seed(1);
        let stores = (0..NODES).map(|_| Mutex::default()).collect();
        let (nodes, spine_chunks) = (OnceLock::new(), AtomicU64::new(0));
        let world = Arc::new(World { keeping, nodes, stores, spine_chunks });
        let node = |node| {
            let strategy: Box<dyn Strategy> = if nearest { Box::new(Nearest) } else { Box::new(Any) };
            let place = Arc::new(Place { world: Arc::clone(&world), node });
            Content::new(Arc::clone(&place) as _, Arc::clone(&place) as _, place, strategy)
        };
        let nodes = world.nodes.get_or_init(|| (0..NODES).map(node).collect());
        let (mut random, zipf) = (Random::new(1), Zipf::new(OBJECTS, EXPONENT));
        for read in 0..WARM_UP + READS {
            if read == WARM_UP {
                world.spine_chunks.store(0, Ordering::Relaxed);
            }
            let (node, object) = (random.below(NODES), zipf.draw(&mut random));
            let name: Name = format!("/files/a/{object}/v=1/seg=0").parse().map_err(std::io::Error::other)?;
            let place = Place { world: Arc::clone(&world), node };
            let origin: Arc<dyn OriginObject> = Arc::new(Origin { place, name: name.clone() });
            nodes[node].fetch(&name, 0, &origin).await.map_err(std::io::Error::other)?;
        }
        Ok(world.spine_chunks.load(Ordering::Relaxed) * CHUNK_BYTES)
    })
}
