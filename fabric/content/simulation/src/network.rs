//! The links between simulated nodes, and the directory as one node reaches it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use fabric_chunk::Stored;
use fabric_content::chunk::CHUNK_LEN;
use fabric_content::claim::{Assignment, Claim};
use fabric_content::outside::{DirectoryError, PeerError, PeerRead};
use fabric_content::read::{Frame, Frames, RunError};
use fabric_content::span::{Location, Query};
use fabric_content::{Directory, Fault, Peers};
use futures_util::future::BoxFuture;
use naming::component::ComponentType;
use naming::{Name, NodeId, Rack};
use node_budget::Budget;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::world::{DIGEST, Node, World, id};

/// A chunk crosses a link in so many pieces, so that concurrent chunks share the link as streams do.
pub const PIECES: u32 = 4;
/// Maximum length of a piece.
pub const PIECE_LEN: u64 = CHUNK_LEN / PIECES as u64;
const ROUND_TRIP: Duration = Duration::from_millis(1);
/// The time after which a lost request is noticed.
pub const LOST: Duration = Duration::from_secs(20);
/// The frames that fit into the buffers of a connection.
const BUFFERED: usize = 2;
/// How long the directory lists a node that is dead.
const LEASE: Duration = Duration::from_secs(10);
/// The holders that the directory lists for a name.
const MAX_HOLDERS: usize = 64;

/// The copies that the directory knows.
pub type Book = BTreeMap<Name, BTreeSet<NodeId>>;

/// One direction of a link. Concurrent transfers share its bandwidth.
pub struct Link {
    chunk_time: Duration,
    /// When it is free, and the bytes that it has carried.
    state: Mutex<(Instant, u64)>,
}

impl Link {
    pub fn new(chunk_time: Duration) -> Self {
        Self { chunk_time, state: Mutex::new((Instant::now(), 0)) }
    }

    /// Queues a piece of `len` bytes, and returns when it has passed.
    fn queue(&self, len: u64) -> Instant {
        let (free_at, carried) = &mut *self.state.lock().unwrap();
        *free_at = Instant::now().max(*free_at) + self.chunk_time * len as u32 / CHUNK_LEN as u32;
        *carried += len;
        *free_at
    }

    /// Returns the bytes that the link has carried, in chunks.
    pub fn chunks(&self) -> f64 {
        self.state.lock().unwrap().1 as f64 / CHUNK_LEN as f64
    }
}

/// Moves a chunk over links. It never arrives if one of the nodes stops meanwhile.
pub async fn carry(links: &[&Link], nodes: &[&Node]) {
    for _ in 0..PIECES {
        carry_piece(links, nodes, PIECE_LEN).await;
    }
}

/// Like [`carry`], for one piece of `len` bytes.
pub async fn carry_piece(links: &[&Link], nodes: &[&Node], len: u64) {
    if nodes.iter().any(|node| node.is_stopped()) {
        std::future::pending().await
    }
    for node in nodes {
        node.scheduled().await;
    }
    sleep_until(links.iter().map(|link| link.queue(len)).max().unwrap()).await;
}

/// A run whose sender is ahead of its receiver by the buffers of a connection.
struct Connection {
    sender: Option<BoxFuture<'static, Option<()>>>,
    task: JoinSet<Option<()>>,
    frames: mpsc::Receiver<Result<Frame, RunError>>,
}

pub fn connection<F: Future<Output = Option<()>> + Send + 'static>(
    send: impl FnOnce(mpsc::Sender<Result<Frame, RunError>>) -> F,
) -> Box<dyn Frames> {
    let (sender, frames) = mpsc::channel(BUFFERED);
    Box::new(Connection { sender: Some(Box::pin(send(sender))), task: JoinSet::new(), frames })
}

impl Frames for Connection {
    fn next(&mut self, _: u64) -> BoxFuture<'_, Result<Frame, RunError>> {
        self.task.extend(self.sender.take());
        Box::pin(async { self.frames.recv().await.unwrap_or(Err(RunError::Broken(Fault::Lacking))) })
    }
}

/// The rest of the world, as one node reaches it.
pub struct Network {
    pub world: World,
    pub node: usize,
}

impl Network {
    fn this(&self) -> &Node {
        &self.world.nodes()[self.node]
    }

    fn other(&self, node: NodeId) -> &Node {
        &self.world.nodes()[node.get() as usize - 1]
    }

    /// Sends a request, which may be lost, and waits for the answer.
    pub async fn call<T>(
        &self,
        to: &Node,
        within: Duration,
        answer: impl Future<Output = T>,
    ) -> Result<T, PeerError> {
        let call = async {
            self.this().messages.fetch_add(1, Relaxed);
            self.world.network_delay().await;
            if self.world.loses() || to.is_stopped() || self.this().is_stopped() {
                std::future::pending().await
            }
            self.this().scheduled().await;
            to.scheduled().await;
            to.messages.fetch_add(1, Relaxed);
            answer.await
        };
        timeout(within, call).await.map_err(|_| PeerError::Unreachable("no answer".to_owned()))
    }

    async fn book(&self) -> Result<MutexGuard<'_, Book>, DirectoryError> {
        self.this().messages.fetch_add(1, Relaxed);
        sleep(ROUND_TRIP).await;
        self.world.network_delay().await;
        self.world
            .book()
            .filter(|_| !self.this().is_stopped())
            .ok_or_else(|| DirectoryError("unreachable".to_owned()))
    }
}

impl Peers for Network {
    fn exist(&self) -> bool {
        true
    }

    fn epochs(&self) -> Vec<(NodeId, u64)> {
        let others = (0..self.world.nodes().len()).filter(|node| *node != self.node).map(id);
        others.filter(|node| !self.other(*node).is_stopped_for(LEASE)).map(|node| (node, 1)).collect()
    }

    fn rack(&self, node: NodeId) -> Option<Rack> {
        let node = self.other(node);
        (!node.is_stopped_for(LEASE)).then(|| node.rack.clone())
    }

    fn round_trip(&self, _: NodeId) -> Duration {
        ROUND_TRIP
    }

    fn ping(&self, node: NodeId, within: Duration) -> BoxFuture<'_, bool> {
        Box::pin(async move { self.call(self.other(node), within, async {}).await.is_ok() })
    }

    fn claim<'a>(
        &'a self,
        node: NodeId,
        claim: &'a Claim,
        within: Duration,
    ) -> BoxFuture<'a, Result<Assignment, PeerError>> {
        let to = self.other(node);
        if claim.is_done {
            self.this().last_claims.lock().unwrap().push(Instant::now());
        }
        let answer = async move {
            if to.is_old.load(Relaxed) {
                return Err(PeerError::Unsupported);
            }
            to.claims.fetch_add(1, Relaxed);
            Ok(to.content.routes().unwrap().answer(id(self.node), claim).await)
        };
        Box::pin(async move { self.call(to, within, answer).await? })
    }

    fn locate<'a>(
        &'a self,
        node: NodeId,
        query: &'a Query,
        within: Duration,
    ) -> BoxFuture<'a, Result<Location, PeerError>> {
        let to = self.other(node);
        Box::pin(self.call(to, within, to.content.routes().unwrap().locate(id(self.node), query)))
    }

    fn read(self: Arc<Self>, node: NodeId, read: PeerRead, _: &Budget) -> Box<dyn Frames> {
        connection(move |frames| async move {
            let (from, to) = (self.other(node), self.this());
            let Ok(mut reader) = self.call(from, LOST, async { from.content.read_for_peer(read) }).await
            else {
                return frames.send(Err(RunError::Broken(Fault::Failed))).await.ok();
            };
            let border = (from.zone() != to.zone()).then_some(&to.across_zones);
            let links: Vec<_> = [&from.up, &to.down].into_iter().chain(border).collect();
            while !reader.rest().is_empty() {
                let fragment = reader.peek().await.ok()?;
                reader.consume(fragment.range().end);
                let (room, mut bytes) = (frames.reserve().await.ok()?, fragment.entry?.bytes);
                carry(&links, &[from, to]).await;
                let damages = self.world.damages();
                if damages == Some(true) {
                    bytes = [&bytes[..], b"x"].concat().into();
                }
                // Hashing would be most of the work of a large simulation.
                room.send(Ok(Frame { start: fragment.start, bytes, digest: damages.map(|_| *DIGEST) }));
            }
            Some(())
        })
    }
}

/// Returns the nodes that have a record of one of these URLs or digests.
fn holders_of_records(book: &Book, keys: &[Name]) -> Vec<NodeId> {
    let mut holders = Vec::new();
    for key in keys {
        let prefix = fabric_web::record::prefix(key).unwrap();
        let records = book.iter().filter(|(name, _)| name.as_name().starts_with(prefix.as_name()));
        holders.extend(records.flat_map(|(_, nodes)| nodes));
    }
    holders
}

impl Directory for Network {
    fn holders<'a>(&'a self, objects: &'a [Name]) -> BoxFuture<'a, Result<Vec<NodeId>, DirectoryError>> {
        Box::pin(async move {
            if fabric_web::name::is_web(objects[0].as_name()) {
                return Ok(holders_of_records(&*self.book().await?, objects));
            }
            let names =
                [objects[0].clone(), objects[0].as_name().numbered(ComponentType::SEGMENT, 0).unwrap()];
            let book = self.book().await?;
            Ok(names.iter().filter_map(|name| book.get(name)).flatten().copied().collect())
        })
    }

    fn publish<'a>(&'a self, copies: &'a [Stored]) -> BoxFuture<'a, Result<Vec<Name>, DirectoryError>> {
        Box::pin(async move {
            let mut book = self.book().await?;
            for copy in copies {
                let holders = book.entry(copy.name.clone()).or_default();
                if holders.len() < MAX_HOLDERS {
                    holders.insert(id(self.node));
                }
            }
            Ok(Vec::new())
        })
    }

    fn withdraw<'a>(&'a self, names: &'a [Name]) -> BoxFuture<'a, Result<(), DirectoryError>> {
        Box::pin(async move {
            let mut book = self.book().await?;
            for name in names {
                book.entry(name.clone()).or_default().remove(&id(self.node));
            }
            Ok(())
        })
    }

    fn retire(&self) -> BoxFuture<'_, Result<(), DirectoryError>> {
        Box::pin(async move { self.book().await.map(drop) })
    }
}
