//! The nodes, their origin, and the faults.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use fabric_content::chunk::CHUNK_LEN;
use fabric_content::outside::OriginRead;
use fabric_content::read::{Fragment, Frame, Frames, Intent};
use fabric_content::{Content, Fabric, Object, Origin, OriginAt, OriginError};
use naming::component::ComponentType;
use naming::{Digest, Name, NodeId, Rack};
use node_budget::Budget;
use tokio::time::{Instant, sleep};

use crate::disk::Disk;
use crate::network::{Book, Link, Network, carry, connection};

/// The chunks of the largest object, and of the objects of the small world.
pub const MAX_CHUNKS: u64 = 256;
const SMALL_CHUNKS: u64 = 4;
const OBJECTS: u64 = 8;
/// The time until an origin outside the fabric begins to answer.
const ORIGIN_LATENCY: Duration = Duration::from_millis(100);
/// The time of a chunk on a sound link.
pub const CHUNK_TIME: Duration = Duration::from_millis(40);

/// All chunks are slices of this, and differ by their addresses. So 1,000 nodes need no memory for them.
static BYTES: LazyLock<Bytes> = LazyLock::new(|| {
    (CHUNK_LEN as u32).to_le_bytes().repeat((CHUNK_LEN / 4 + 1 + OBJECTS * MAX_CHUNKS) as usize).into()
});
pub static DIGEST: LazyLock<Digest> = LazyLock::new(|| Digest::of(&content_of(0, 0)));

fn content_of(object: u64, index: u64) -> Bytes {
    let start = 4 * (object * MAX_CHUNKS + index) as usize;
    BYTES.slice(start..start + 4 + CHUNK_LEN as usize)
}

pub fn is_content_of(fragment: &Fragment, object: u64, index: u64) -> bool {
    fragment.data.as_ptr() == content_of(object, index)[4..].as_ptr()
}

pub fn id(node: usize) -> NodeId {
    NodeId::new(node as u64 + 1).unwrap()
}

/// A node's rack, and the time of a chunk on its way out and in.
pub type Spec = (String, Duration, Duration);

pub fn racks_of_two() -> Vec<Spec> {
    (0..6).map(|node| (format!("site/{}", node / 2), CHUNK_TIME, CHUNK_TIME)).collect()
}

#[derive(Clone, Copy)]
pub struct Faults {
    /// One of so many messages is lost, and one of so many chunks is damaged. 0: none.
    loss: u64,
    damage: u64,
    /// Nodes, the directory and the origin may be away, and disks and messages are slow.
    outages: bool,
}

impl Faults {
    pub fn all() -> Self {
        Self { loss: 20, damage: 20, outages: true }
    }

    pub fn none() -> Self {
        Self { loss: 0, damage: 0, outages: false }
    }
}

#[derive(Clone)]
pub struct World(Arc<Shared>);

struct Shared {
    nodes: OnceLock<Vec<Node>>,
    faults: Mutex<Faults>,
    random: Mutex<fastrand::Rng>,
    book: Mutex<Book>,
    directory_is_away: AtomicBool,
    origin_is_away: AtomicBool,
    origin_link: Link,
    /// The node whose folder is the origin.
    folder: OnceLock<usize>,
}

pub struct Node {
    pub content: Content,
    pub rack: Rack,
    pub disk: Arc<Disk>,
    pub up: Link,
    pub down: Link,
    /// Counts what comes from other zones, and takes no time.
    pub across_zones: Link,
    stopped_at: Mutex<Option<Instant>>,
    /// The end of the node's current pause, which simulates an overloaded CPU.
    pub starved_until: Mutex<Instant>,
    pub is_old: AtomicBool,
    /// Requests that it has sent or answered, and the claims among those that it has answered.
    pub messages: AtomicU64,
    pub claims: AtomicU64,
    /// The times at which it has sent the last claim of a read.
    pub last_claims: Mutex<Vec<Instant>>,
}

impl Node {
    pub fn is_stopped(&self) -> bool {
        self.is_stopped_for(Duration::ZERO)
    }

    pub fn is_stopped_for(&self, time: Duration) -> bool {
        self.stopped_at.lock().unwrap().is_some_and(|at| at.elapsed() >= time)
    }

    /// Waits until the node gets CPU time.
    pub async fn scheduled(&self) {
        let until = *self.starved_until.lock().unwrap();
        if until > Instant::now() {
            tokio::time::sleep_until(until).await;
        }
    }

    fn set_stopped(&self, is_stopped: bool) {
        *self.stopped_at.lock().unwrap() = is_stopped.then(Instant::now);
    }

    pub fn zone(&self) -> &str {
        self.rack.as_str().split('/').next().unwrap()
    }
}

impl World {
    /// Six nodes with little room.
    pub fn small(random: &mut fastrand::Rng, faults: Faults) -> Self {
        Self::new(random, faults, racks_of_two(), 12)
    }

    /// `capacity` is the number of chunks on each disk.
    pub fn new(random: &mut fastrand::Rng, faults: Faults, nodes: Vec<Spec>, capacity: usize) -> Self {
        let world = Self(Arc::new(Shared {
            nodes: OnceLock::new(),
            faults: Mutex::new(faults),
            random: Mutex::new(random.fork()),
            book: Mutex::default(),
            directory_is_away: AtomicBool::new(false),
            origin_is_away: AtomicBool::new(false),
            origin_link: Link::new(CHUNK_TIME),
            folder: OnceLock::new(),
        }));
        let node = |(node, (rack, up, down)): (usize, Spec)| {
            let disk = Arc::new(Disk::new(world.clone(), capacity));
            let network = Arc::new(Network { world: world.clone(), node });
            let fabric = Fabric { this: id(node), peers: Arc::clone(&network) as _, directory: network };
            Node {
                content: Content::new(Arc::clone(&disk) as _, Some(fabric), Budget::new(u64::MAX)),
                rack: rack.parse().unwrap(),
                disk,
                up: Link::new(up),
                down: Link::new(down),
                across_zones: Link::new(Duration::ZERO),
                stopped_at: Mutex::default(),
                starved_until: Mutex::new(Instant::now()),
                is_old: AtomicBool::new(false),
                messages: AtomicU64::new(0),
                claims: AtomicU64::new(0),
                last_claims: Mutex::default(),
            }
        };
        assert!(world.0.nodes.set(nodes.into_iter().enumerate().map(node).collect()).is_ok());
        world
    }

    pub fn nodes(&self) -> &[Node] {
        self.0.nodes.get().unwrap()
    }

    /// Returns an object of so many chunks at its origin, as `node` reaches it.
    pub fn object(&self, node: usize, object: u64, chunks: u64) -> Arc<dyn Origin> {
        let (name, length) = (format!("/files/a/{object}/v=1").parse().unwrap(), chunks * CHUNK_LEN);
        Arc::new(Server { world: self.clone(), node, number: Some(object), object: Object { name, length } })
    }

    pub fn read(
        &self,
        node: usize,
        object: u64,
        index: u64,
    ) -> impl Future<Output = Result<Fragment, OriginError>> + Send + use<> {
        let (content, origin) = (self.nodes()[node].content.clone(), self.object(node, object, SMALL_CHUNKS));
        async move {
            Ok(content
                .read(&origin, index * CHUNK_LEN..(index + 1) * CHUNK_LEN, Intent::Range)
                .peek()
                .await?)
        }
    }

    /// Begins reads from another origin, which never answers.
    pub fn read_silent_origin(&self, node: usize, reads: u64) {
        for file in 0..reads {
            let name = format!("/files/silent/{file}/v=1").parse().unwrap();
            let origin = Arc::new(Server {
                world: self.clone(),
                node,
                number: None,
                object: Object { name, length: CHUNK_LEN },
            });
            let content = self.nodes()[node].content.clone();
            tokio::spawn(async move { content.read_chunk(&(origin as _), 0).await });
        }
    }

    /// Nodes, the directory and the origin go away and come back.
    pub fn change_something(&self, random: &mut fastrand::Rng) {
        if !self.faults().outages {
            return;
        }
        let away = random.u8(..8) == 0;
        match random.u8(..40) {
            0..3 => self.nodes()[random.usize(..self.nodes().len())].set_stopped(random.bool()),
            3 => self.0.directory_is_away.store(random.bool(), Relaxed),
            4..7 => self.0.origin_is_away.store(away, Relaxed),
            _ => {}
        }
    }

    /// Cuts a node off from all others.
    pub fn pause(&self, node: usize) {
        self.nodes()[node].set_stopped(true);
    }

    /// Lets a node refuse claims, as one without `[content]` does.
    pub fn make_old(&self, node: usize) {
        self.nodes()[node].is_old.store(true, Relaxed);
    }

    pub fn heal(&self) {
        *self.0.faults.lock().unwrap() = Faults::none();
        self.nodes().iter().for_each(|node| node.set_stopped(false));
        self.0.directory_is_away.store(false, Relaxed);
        self.0.origin_is_away.store(false, Relaxed);
    }

    /// Returns the chunks that the origin has sent.
    pub fn origin_reads(&self) -> u64 {
        self.origin_link().chunks().ceil() as u64
    }

    /// Makes the origin a folder of a node.
    pub fn set_folder(&self, node: usize) {
        self.0.folder.set(node).unwrap();
    }

    fn origin_link(&self) -> &Link {
        self.0.folder.get().map_or(&self.0.origin_link, |node| &self.nodes()[*node].up)
    }

    /// `None` while the directory is unreachable.
    pub fn book(&self) -> Option<MutexGuard<'_, Book>> {
        (!self.0.directory_is_away.load(Relaxed)).then(|| self.0.book.lock().unwrap())
    }

    /// The names that the directory knows.
    pub fn published(&self) -> BTreeSet<(Name, NodeId)> {
        let book = self.0.book.lock().unwrap();
        book.iter().flat_map(|(name, nodes)| nodes.iter().map(|node| (name.clone(), *node))).collect()
    }

    /// The names that it should know: of each first chunk, and of each object with other chunks.
    pub fn on_disks(&self) -> BTreeSet<(Name, NodeId)> {
        let published =
            |chunk: Name| match chunk.as_name().components().last().unwrap().number(ComponentType::SEGMENT) {
                Some(0) => chunk.clone(),
                _ => chunk.as_name().parent().unwrap().to_name(),
            };
        let nodes = self.nodes().iter().enumerate();
        nodes
            .flat_map(|(node, at)| at.disk.names().into_iter().map(move |name| (published(name), id(node))))
            .collect()
    }

    fn faults(&self) -> Faults {
        *self.0.faults.lock().unwrap()
    }

    /// Happens to one of `odds`. `None` if the odds are 0.
    fn happens(&self, odds: u64) -> Option<bool> {
        (odds > 0).then(|| self.0.random.lock().unwrap().u64(..odds) == 0)
    }

    pub fn loses(&self) -> bool {
        self.happens(self.faults().loss) == Some(true)
    }

    /// `None` if this world damages no chunks.
    pub fn damages(&self) -> Option<bool> {
        self.happens(self.faults().damage)
    }

    async fn takes(&self, millis: Range<u64>) {
        let millis = self.0.random.lock().unwrap().u64(millis);
        sleep(Duration::from_millis(millis)).await;
    }

    pub async fn network_delay(&self) {
        self.takes(if self.faults().outages { 1..20 } else { 1..2 }).await;
    }

    pub async fn disk_delay(&self) {
        if self.faults().outages {
            self.takes(0..30).await;
        }
    }
}

struct Server {
    world: World,
    node: usize,
    /// The number of the object. `None`: the origin never answers.
    number: Option<u64>,
    object: Object,
}

impl Origin for Server {
    fn ticket(&self) -> Vec<u8> {
        Vec::new()
    }

    fn object(&self) -> &Object {
        &self.object
    }

    fn at(&self) -> OriginAt {
        self.world.0.folder.get().map_or(OriginAt::Outside(None), |node| OriginAt::Node(id(*node)))
    }

    fn open(self: Arc<Self>, OriginRead { range, stripe, .. }: OriginRead, _: &Budget) -> Box<dyn Frames> {
        connection(move |frames| async move {
            let (world, Some(number)) = (&self.world, self.number) else {
                return std::future::pending().await;
            };
            world.network_delay().await;
            if world.0.origin_is_away.load(Relaxed) {
                return frames
                    .send(Err(OriginError::Unavailable("the origin is down".to_owned()).into()))
                    .await
                    .ok();
            }
            if world.0.folder.get().is_none() {
                sleep(ORIGIN_LATENCY).await;
            }
            let node = &world.nodes()[self.node];
            // A node of the small world that is cut off from its peers still reaches the origin.
            let ends: &[&Node] = if world.faults().outages { &[] } else { &[node] };
            for start in range.step_by(CHUNK_LEN as usize * if stripe.is_some() { 2 } else { 1 }) {
                let room = frames.reserve().await.ok()?;
                carry(&[world.origin_link(), &node.down], ends).await;
                room.send(Ok(Frame { start, bytes: content_of(number, start / CHUNK_LEN), digest: None }));
            }
            Some(())
        })
    }
}
