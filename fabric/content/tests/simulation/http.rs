//! A front end for plain bytes, with trees, spans and owners. It has the place of the HTTP cache, without its headers and records.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use fabric_content::chunk::CHUNK_LEN;
use fabric_content::claim::Demand;
use fabric_content::parallel::ConnectionLimit;
use fabric_content::pool::{Members, Placement};
use fabric_content::read::{
    Body, Intent, PartError, Parts, ReadError, Reader, Resolved, Retention, Run, Upstream,
};
use fabric_content::sources::{Attempt, AttemptError, PeerRole, Remedy, Requester, Sources};
use fabric_content::{Content, Fault, FetchedFrom, Object, OriginError, Stripe};
use futures_util::future::BoxFuture;
use naming::NodeId;
use tokio::time::{Instant, timeout};

use crate::network::{LOST, Network, carry_piece};
use crate::web_server::{PIECE_LEN, Socket, WebServer, file_bytes};
use crate::world::{Faults, World, id, racks_of_two};

/// The length of the file. A pool cuts it into four slices.
pub(crate) const LENGTH: u64 = 56 * CHUNK_LEN + 5;
/// A download that takes longer counts as stalled.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(600);

/// Six nodes in front of a web server.
pub(crate) struct Fleet {
    pub(crate) world: World,
    pub(crate) server: Arc<WebServer>,
    object: Object,
    /// The further connections of each node.
    pub(crate) limits: Vec<ConnectionLimit>,
}

/// A response whose status line has been sent. Any error from here on is a cut.
pub(crate) struct Download(Reader);

impl Fleet {
    pub(crate) fn new(random: &mut fastrand::Rng, is_pooled: bool) -> Arc<Self> {
        let world = World::new(random, Faults::none(), racks_of_two(), 256);
        if is_pooled {
            let members: Members = (0..world.nodes().len()).map(|node| (id(node), 1)).collect();
            for node in world.nodes() {
                node.content
                    .routes()
                    .unwrap()
                    .set_pools([("/web/a".parse().unwrap(), members.clone())].into());
            }
        }
        // The name decides the arbiter and the owners.
        let name = format!("/web/a/{}/v=1", random.u32(..)).parse().unwrap();
        let limits = world.nodes().iter().map(|_| ConnectionLimit::new(32)).collect();
        Arc::new(Self { world, server: WebServer::new(), object: Object { name, length: LENGTH }, limits })
    }

    /// Returns a fleet that shares these nodes and this web server, but downloads a different file of `length` bytes.
    pub(crate) fn with_file(&self, number: u32, length: u64) -> Arc<Self> {
        let name = format!("/web/b/{number}/v=1").parse().unwrap();
        Arc::new(Self {
            world: self.world.clone(),
            server: Arc::clone(&self.server),
            object: Object { name, length },
            limits: self.limits.iter().map(|_| ConnectionLimit::new(32)).collect(),
        })
    }

    /// Requests a range at a node with a valid token, and waits for the status line.
    pub(crate) async fn begin(self: &Arc<Self>, node: usize, range: Range<u64>) -> Download {
        self.begin_with(node, range, Intent::Range).await
    }

    /// Like [`Self::begin`], with `Range: bytes=START-`. Clients send that to resume a download, or to seek.
    pub(crate) async fn begin_rest(self: &Arc<Self>, node: usize, start: u64) -> Download {
        self.begin_with(node, start..self.object.length, Intent::Seek).await
    }

    async fn begin_with(self: &Arc<Self>, node: usize, range: Range<u64>, intent: Intent) -> Download {
        let request = RangeRequest {
            fleet: Arc::clone(self),
            node,
            range,
            intent,
            stripe: None,
            token: self.server.token.load(Relaxed),
            hops: Vec::new(),
            placement: self.content(node).routes().unwrap().placement(&self.object.name),
            sources: OnceLock::new(),
        };
        let reader = timeout(DOWNLOAD_TIMEOUT, request.begin(true)).await;
        Download(reader.expect("the response never begins").expect("the request fails"))
    }

    /// Downloads a range at a node, and returns how long that took.
    pub(crate) async fn download(self: &Arc<Self>, node: usize, range: Range<u64>) -> Duration {
        let began = Instant::now();
        self.begin(node, range).await.finish().await;
        began.elapsed()
    }

    /// Returns the bytes that the server has sent, in copies of the file.
    pub(crate) fn origin_copies(&self) -> f64 {
        self.server.sent.load(Relaxed) as f64 / LENGTH as f64
    }

    fn content(&self, node: usize) -> &Content {
        &self.world.nodes()[node].content
    }
}

impl Download {
    /// Reads and checks the body, and returns how long that took.
    pub(crate) async fn finish(self) -> Duration {
        let Self(mut reader) = self;
        let began = Instant::now();
        while !reader.rest().is_empty() {
            let start = reader.rest().start;
            let next = tokio::time::timeout_at(began + DOWNLOAD_TIMEOUT, reader.next()).await;
            let (_, bytes) = next.expect("the download stalls").expect("the download is cut");
            assert!(bytes == file_bytes(start..start + bytes.len() as u64), "wrong bytes at {start}");
        }
        began.elapsed()
    }
}

/// The request of a client or of a peer at one node.
struct RangeRequest {
    fleet: Arc<Fleet>,
    node: usize,
    range: Range<u64>,
    /// The intent, unless the range is the whole file.
    intent: Intent,
    stripe: Option<Stripe>,
    token: u64,
    hops: Vec<NodeId>,
    placement: Option<Placement>,
    sources: OnceLock<Sources>,
}

impl RangeRequest {
    fn is_whole(&self) -> bool {
        self.range == (0..self.fleet.object.length)
    }

    /// Returns the reader once its first bytes are there.
    async fn begin(self, may_fetch: bool) -> Result<Reader, ReadError> {
        let content = self.fleet.content(self.node).clone();
        let resolved = Resolved {
            object: self.fleet.object.clone(),
            range: self.range.clone(),
            stripe: self.stripe,
            intent: if self.is_whole() { Intent::Whole } else { self.intent },
            upstream: may_fetch.then(|| Arc::new(self) as _),
            framing: None,
            verifier: None,
            verified: None,
        };
        let mut reader = Reader::new(&content, resolved);
        reader.secure().await?;
        reader.peek().await?;
        Ok(reader)
    }

    async fn ask_origin(&self, range: Range<u64>) -> Result<Socket, Remedy> {
        Arc::clone(&self.fleet.server).request(self.fleet.world.clone(), self.node, self.token, range).await
    }

    async fn ask_peer(
        &self,
        peer: NodeId,
        role: PeerRole,
        range: Range<u64>,
        attempt: &Attempt,
    ) -> Result<Socket, Remedy> {
        let world = self.fleet.world.clone();
        let sender = peer.get() as usize - 1;
        let receiver = self.node;
        let routes = self.fleet.content(sender).routes().unwrap();
        let request = Self {
            fleet: Arc::clone(&self.fleet),
            node: sender,
            range,
            intent: Intent::Range,
            stripe: attempt.stripe,
            token: self.token,
            hops: [&self.hops[..], &[id(receiver)]].concat(),
            placement: attempt.owner().map(|owner| routes.placement_at(&self.fleet.object.name, owner)),
            sources: OnceLock::new(),
        };
        let network = Network { world: world.clone(), node: receiver };
        let answer =
            network.call(&world.nodes()[sender], LOST, request.begin(role != PeerRole::Holder)).await;
        let mut reader =
            answer.or(Err(Remedy::FailOver(Fault::Late)))?.or(Err(Remedy::FailOver(Fault::Lacking)))?;
        Ok(Socket::new(move |pieces| async move {
            let [sender, receiver] = [sender, receiver].map(|node| &world.nodes()[node]);
            while !reader.rest().is_empty() {
                let (_, bytes) = reader.next().await.ok()?;
                for piece in bytes.chunks(PIECE_LEN as usize) {
                    carry_piece(&[&sender.up, &receiver.down], &[sender, receiver]).await;
                    pieces.send(bytes.slice_ref(piece)).await.ok()?;
                }
            }
            Some(())
        }))
    }
}

fn run(socket: Socket, rest: Range<u64>, attempt: Attempt) -> Run {
    let from = attempt.node().map_or(FetchedFrom::Origin, FetchedFrom::Node);
    Run {
        body: Body::Bytes(Box::new(socket)),
        from,
        stripe: attempt.stripe,
        rest,
        skip: 0,
        can_seek: true,
        attempt,
    }
}

impl Upstream for RangeRequest {
    fn sources(&self, _: u64) -> &Sources {
        self.sources.get_or_init(|| {
            let may_stripe = self.is_whole() || self.stripe.is_some();
            let requester = Requester {
                hops: self.hops.clone(),
                uses_spans: !may_stripe,
                first_byte: self.hops.is_empty().then_some(self.range.start),
                fixed_range: None,
            };
            if let Some(placement) = &self.placement {
                return Sources::owners(placement.clone(), requester);
            }
            let demand =
                Demand { names: vec![self.fleet.object.name.clone()], may_stripe, ..Demand::default() };
            let routes = self.fleet.content(self.node).routes().unwrap();
            Sources::tree(routes.open(demand, self.range.start).unwrap(), requester)
        })
    }

    fn open(
        &self,
        range: Range<u64>,
        attempt: Attempt,
    ) -> BoxFuture<'_, Result<Run, AttemptError<ReadError>>> {
        Box::pin(async move {
            let socket = match attempt.peer {
                Some((peer, role)) => self.ask_peer(peer, role, range.clone(), &attempt).await,
                None => self.ask_origin(range.clone()).await,
            };
            socket.map(|socket| run(socket, range, attempt)).map_err(|remedy| AttemptError {
                error: OriginError::Unavailable(format!("{remedy:?}")).into(),
                remedy,
            })
        })
    }

    fn slice_end(&self, position: u64) -> u64 {
        self.placement.as_ref().map_or(u64::MAX, |placement| placement.slice_end(position))
    }

    fn retention(&self) -> Retention {
        if self.placement.is_some() { Retention::Owned } else { Retention::All }
    }

    fn outlives_readers(&self) -> bool {
        self.is_whole() && self.placement.is_none()
    }

    fn may_expire(&self) -> bool {
        true
    }

    fn parallel(&self) -> Option<(&ConnectionLimit, &dyn Parts)> {
        Some((&self.fleet.limits[self.node], self))
    }
}

impl Parts for RangeRequest {
    fn are_useful(&self) -> bool {
        self.outlives_readers()
    }

    fn open_part(&self, range: Range<u64>) -> BoxFuture<'_, Result<Run, PartError>> {
        Box::pin(async move {
            let socket = self.ask_origin(range.clone()).await.or(Err(PartError::Refused))?;
            Ok(run(socket, range, Attempt::default()))
        })
    }
}
