//! The world around the nodes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use fabric_content::choose::Nearest;
use fabric_content::outside::{DirectoryError, Holder, PeerError};
use fabric_content::{Content, Copies, Directory, Fetched, Object, OriginError, OriginObject, Peers, Store};
use fabric_store::{Chunk, Keep, Stored, Tier};
use futures_util::future::BoxFuture;
use naming::{Digest, Name, NameRef, NodeId};
use tokio::sync::Notify;
use tokio::time::sleep;

const NODES: usize = 6;
/// Chunks on a disk.
const CAPACITY: usize = 12;

type Book = BTreeMap<Name, (Digest, BTreeSet<NodeId>)>;

pub(crate) fn id(node: usize) -> NodeId {
    NodeId::new(node as u64 + 1).unwrap()
}

/// The bytes of a chunk follow from its place.
pub(crate) fn content_of(object: u64, index: u64) -> Bytes {
    let mut bytes = BytesMut::from(&8_u32.to_le_bytes()[..]);
    bytes.extend_from_slice(&(object << 32 | index).to_le_bytes());
    bytes.freeze()
}

#[derive(Clone, Copy)]
pub(crate) struct Faults {
    /// One of so many messages is lost, and one of so many chunks is damaged. 0: none.
    loss: u64,
    damage: u64,
    /// Nodes, the directory and the origin may be away.
    outages: bool,
}

impl Faults {
    pub(crate) fn all() -> Self {
        Self { loss: 20, damage: 20, outages: true }
    }

    pub(crate) fn none() -> Self {
        Self { loss: 0, damage: 0, outages: false }
    }
}

#[derive(Clone)]
pub(crate) struct World(Arc<Shared>);

struct Shared {
    nodes: OnceLock<Vec<Node>>,
    faults: Mutex<Faults>,
    random: Mutex<fastrand::Rng>,
    /// What the directory knows.
    book: Mutex<Book>,
    directory_is_away: AtomicBool,
    origin_is_away: AtomicBool,
    origin_reads: AtomicU64,
}

struct Node {
    content: Content,
    disk: Arc<Disk>,
    is_paused: AtomicBool,
}

impl World {
    pub(crate) fn new(random: &mut fastrand::Rng, faults: Faults) -> Self {
        let world = Self(Arc::new(Shared {
            nodes: OnceLock::new(),
            faults: Mutex::new(faults),
            random: Mutex::new(random.fork()),
            book: Mutex::default(),
            directory_is_away: AtomicBool::new(false),
            origin_is_away: AtomicBool::new(false),
            origin_reads: AtomicU64::new(0),
        }));
        let node = |node| {
            let disk = Arc::new(Disk::new(world.clone()));
            let seen = Arc::new(Seen { world: world.clone(), node, book: Mutex::default() });
            tokio::spawn(follow(Arc::clone(&seen)));
            let peers = Arc::new(Network(world.clone()));
            let content = Content::new(Arc::clone(&disk) as _, peers, seen, Box::new(Nearest));
            Node { content, disk, is_paused: AtomicBool::new(false) }
        };
        assert!(world.0.nodes.set((0..NODES).map(node).collect()).is_ok());
        world
    }

    fn nodes(&self) -> &[Node] {
        self.0.nodes.get().unwrap()
    }

    pub(crate) fn read(
        &self,
        node: usize,
        object: u64,
        index: u64,
    ) -> impl Future<Output = Result<Fetched, OriginError>> + Send + use<> {
        let (world, content) = (self.clone(), self.nodes()[node].content.clone());
        async move {
            let name = format!("/files/a/{object}/v=1").parse().unwrap();
            let name = Object { name, length: u64::MAX }.chunk(index).unwrap();
            let origin: Arc<dyn OriginObject> = Arc::new(Origin { world, object });
            content.fetch(&name, index, &origin).await
        }
    }

    /// Begins reads from another origin, which never answers.
    pub(crate) fn read_silent_origin(&self, node: usize, reads: u64) {
        for file in 0..reads {
            let name = format!("/files/silent/{file}/v=1/seg=0").parse().unwrap();
            let content = self.nodes()[node].content.clone();
            tokio::spawn(async move { content.fetch(&name, 0, &(Arc::new(Silent) as _)).await });
        }
    }

    /// Nodes, the directory and the origin go away and come back.
    pub(crate) fn change_something(&self, random: &mut fastrand::Rng) {
        if !self.0.faults.lock().unwrap().outages {
            return;
        }
        let away = random.u8(..8) == 0;
        match random.u8(..40) {
            0..3 => self.nodes()[random.usize(..NODES)].is_paused.store(random.bool(), Ordering::Relaxed),
            3 => self.0.directory_is_away.store(random.bool(), Ordering::Relaxed),
            4..7 => self.0.origin_is_away.store(away, Ordering::Relaxed),
            _ => {}
        }
    }

    pub(crate) fn pause(&self, node: usize) {
        self.nodes()[node].is_paused.store(true, Ordering::Relaxed);
    }

    pub(crate) fn heal(&self) {
        *self.0.faults.lock().unwrap() = Faults::none();
        self.nodes().iter().for_each(|node| node.is_paused.store(false, Ordering::Relaxed));
        self.0.directory_is_away.store(false, Ordering::Relaxed);
        self.0.origin_is_away.store(false, Ordering::Relaxed);
    }

    pub(crate) fn origin_reads(&self) -> u64 {
        self.0.origin_reads.load(Ordering::Relaxed)
    }

    /// Copies that the directory knows.
    pub(crate) fn published(&self) -> BTreeSet<(Name, NodeId)> {
        let book = self.0.book.lock().unwrap();
        book.iter().flat_map(|(name, (_, nodes))| nodes.iter().map(|node| (name.clone(), *node))).collect()
    }

    /// Copies that are there.
    pub(crate) fn on_disks(&self) -> BTreeSet<(Name, NodeId)> {
        let nodes = self.nodes().iter().enumerate();
        let names = |disk: &Disk| disk.state.lock().unwrap().chunks.keys().cloned().collect::<Vec<_>>();
        nodes.flat_map(|(node, at)| names(&at.disk).into_iter().map(move |name| (name, id(node)))).collect()
    }

    /// Happens to one of `odds`.
    fn happens(&self, odds: u64) -> bool {
        odds > 0 && self.0.random.lock().unwrap().u64(..odds) == 0
    }

    async fn takes(&self, millis: std::ops::Range<u64>) {
        let millis = self.0.random.lock().unwrap().u64(millis);
        sleep(Duration::from_millis(millis)).await;
    }
}

struct Network(World);

impl Peers for Network {
    fn fetch<'a>(
        &'a self,
        node: NodeId,
        name: NameRef<'a>,
    ) -> BoxFuture<'a, Result<Option<Bytes>, PeerError>> {
        Box::pin(async move {
            self.0.takes(1..20).await;
            let to = &self.0.nodes()[node.get() as usize - 1];
            let faults = *self.0.0.faults.lock().unwrap();
            if self.0.happens(faults.loss) || to.is_paused.load(Ordering::Relaxed) {
                sleep(Duration::from_secs(10)).await;
                return Err(PeerError("no answer".to_owned()));
            }
            let chunk = to.content.give(name).await;
            Ok(chunk.map(|chunk| {
                let mut bytes = chunk.to_vec();
                if self.0.happens(faults.damage) {
                    bytes[5] ^= 1;
                }
                bytes.into()
            }))
        })
    }
}

/// The directory as one node sees it: a little behind.
struct Seen {
    world: World,
    node: usize,
    book: Mutex<Book>,
}

async fn follow(seen: Arc<Seen>) {
    loop {
        if !seen.world.0.directory_is_away.load(Ordering::Relaxed) {
            let book = seen.world.0.book.lock().unwrap().clone();
            *seen.book.lock().unwrap() = book;
        }
        seen.world.takes(1..300).await;
    }
}

impl Seen {
    async fn reach(&self) -> Result<std::sync::MutexGuard<'_, Book>, DirectoryError> {
        self.world.takes(1..50).await;
        if self.world.0.directory_is_away.load(Ordering::Relaxed) {
            return Err(DirectoryError("away".to_owned()));
        }
        Ok(self.world.0.book.lock().unwrap())
    }
}

impl Directory for Seen {
    fn copies(&self, name: NameRef<'_>) -> Option<Copies> {
        let book = self.book.lock().unwrap();
        let (digest, nodes) = book.get(name.as_bytes())?;
        let others = nodes.iter().filter(|node| **node != id(self.node));
        let near = |node: &NodeId| (node.get() as usize - 1) / 2 == self.node / 2;
        let holders = others.map(|node| Holder { node: *node, near: near(node) }).collect();
        Some(Copies { digest: *digest, holders })
    }

    fn publish<'a>(&'a self, copies: &'a [Stored]) -> BoxFuture<'a, Result<Vec<Name>, DirectoryError>> {
        Box::pin(async move {
            let mut book = self.reach().await?;
            for copy in copies {
                let (digest, nodes) =
                    book.entry(copy.name.clone()).or_insert_with(|| (copy.digest, BTreeSet::new()));
                assert_eq!(*digest, copy.digest);
                nodes.insert(id(self.node));
            }
            Ok(Vec::new())
        })
    }

    fn withdraw<'a>(&'a self, names: &'a [Name]) -> BoxFuture<'a, Result<(), DirectoryError>> {
        Box::pin(async move {
            let mut book = self.reach().await?;
            for name in names {
                if let Some((_, nodes)) = book.get_mut(name) {
                    nodes.remove(&id(self.node));
                    if nodes.is_empty() {
                        book.remove(name);
                    }
                }
            }
            Ok(())
        })
    }

    fn retire(&self) -> BoxFuture<'_, Result<(), DirectoryError>> {
        Box::pin(async move { self.reach().await.map(drop) })
    }
}

/// A store with little room.
struct Disk {
    world: World,
    state: Arc<Mutex<State>>,
    news: Notify,
}

#[derive(Default)]
struct State {
    chunks: BTreeMap<Name, (Chunk, bool)>,
    oldest: VecDeque<Name>,
    leaving: Vec<Name>,
    memory: VecDeque<(Name, Chunk)>,
}

impl Disk {
    fn new(world: World) -> Self {
        Self { world, state: Arc::default(), news: Notify::new() }
    }
}

/// Removes chunks once they are withdrawn.
struct Leaving(Arc<Mutex<State>>, Vec<Name>);

impl Drop for Leaving {
    fn drop(&mut self) {
        self.0.lock().unwrap().leaving.retain(|name| !self.1.contains(name));
    }
}

impl Store for Disk {
    fn in_memory(&self, name: NameRef<'_>) -> Option<Chunk> {
        let state = self.state.lock().unwrap();
        state.memory.iter().find(|(known, _)| known.as_name() == name).map(|(_, chunk)| chunk.clone())
    }

    fn get<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, Option<(Chunk, Tier)>> {
        Box::pin(async move {
            if let Some(chunk) = self.in_memory(name) {
                return Some((chunk, Tier::Memory));
            }
            // A slow disk.
            self.world.takes(0..30).await;
            let state = self.state.lock().unwrap();
            state.chunks.get(name.as_bytes()).map(|(chunk, _)| (chunk.clone(), Tier::Disk))
        })
    }

    fn lacks<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, bool> {
        Box::pin(async move { self.get(name).await.is_none() })
    }

    fn put(&self, name: Name, chunk: Chunk, keep: Keep) {
        let mut state = self.state.lock().unwrap();
        state.memory.push_back((name.clone(), chunk.clone()));
        if state.memory.len() > 3 {
            state.memory.pop_front();
        }
        if keep == Keep::Memory || state.chunks.contains_key(&name) || state.leaving.contains(&name) {
            return;
        }
        state.chunks.insert(name.clone(), (chunk, false));
        state.oldest.push_back(name);
        if state.oldest.len() > CAPACITY {
            let gone = state.oldest.pop_front().unwrap();
            state.chunks.remove(&gone);
            state.leaving.push(gone);
        }
        self.news.notify_waiters();
    }

    fn remove(&self, name: NameRef<'_>) {
        panic!("{name} has one digest");
    }

    fn unpublished(&self, limit: usize) -> BoxFuture<'_, Vec<Stored>> {
        Box::pin(async move {
            loop {
                let news = self.news.notified();
                let stored: Vec<Stored> = {
                    let state = self.state.lock().unwrap();
                    let new = state.chunks.iter().filter(|(_, (_, is_published))| !is_published);
                    let stored = new.map(|(name, (chunk, _))| Stored {
                        name: name.clone(),
                        digest: chunk.digest(),
                        length: chunk.bytes.len() as u32,
                    });
                    stored.take(limit).collect()
                };
                if !stored.is_empty() {
                    return stored;
                }
                news.await;
            }
        })
    }

    fn mark_published<'a>(&'a self, names: &'a [Name]) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut state = self.state.lock().unwrap();
            for name in names {
                if let Some((_, is_published)) = state.chunks.get_mut(name) {
                    *is_published = true;
                }
            }
        })
    }

    fn leaving(&self) -> BoxFuture<'_, (Vec<Name>, Box<dyn Send>)> {
        Box::pin(async move {
            loop {
                let news = self.news.notified();
                let names = self.state.lock().unwrap().leaving.clone();
                if !names.is_empty() {
                    let guard = Leaving(Arc::clone(&self.state), names.clone());
                    return (names, Box::new(guard) as Box<dyn Send>);
                }
                news.await;
            }
        })
    }

    fn is_new(&self) -> bool {
        true
    }
}

struct Origin {
    world: World,
    object: u64,
}

impl OriginObject for Origin {
    fn read(&self, index: u64) -> BoxFuture<'_, Result<Bytes, OriginError>> {
        Box::pin(async move {
            self.world.takes(20..100).await;
            if self.world.0.origin_is_away.load(Ordering::Relaxed) {
                return Err(OriginError::Unavailable("the origin is away".to_owned()));
            }
            self.world.0.origin_reads.fetch_add(1, Ordering::Relaxed);
            Ok(content_of(self.object, index))
        })
    }

    fn keep(&self) -> Keep {
        Keep::Disk
    }
}

struct Silent;

impl OriginObject for Silent {
    fn read(&self, _: u64) -> BoxFuture<'_, Result<Bytes, OriginError>> {
        Box::pin(std::future::pending())
    }

    fn keep(&self) -> Keep {
        Keep::Disk
    }
}
