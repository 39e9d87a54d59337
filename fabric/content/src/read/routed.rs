//! Reads of objects that any node may have by name: files of folders, and HDFS blocks.

use std::ops::Range;
use std::sync::{Arc, Mutex, OnceLock};

use fabric_chunk::{Chunk, Keep};
use futures_util::future::BoxFuture;
use naming::NodeId;

use super::pooled::Pooled;
use super::{Body, Framing, Intent, MIN_PAGE, ReadError, Reader, Resolved, Routed, Run, Upstream};
use crate::chunk::CHUNK_LEN;
use crate::claim::{Demand, Source};
use crate::extents::chunk_around;
use crate::outside::PeerRead;
use crate::pool::Placement;
use crate::{Content, FetchedFrom, Object, Origin, OriginAt, OriginError, Route, Stripe};

/// The shortest object whose stripes may come from different nodes.
const MIN_STRIPED: u64 = 4 * CHUNK_LEN;

/// Opens runs at peers or at the origin.
struct ByName {
    content: Content,
    origin: Arc<dyn Origin>,
    intent: Intent,
    /// Holds `None` if no peer can do better than the origin.
    route: OnceLock<Option<Route>>,
}

impl ByName {
    fn open_route(&self, range: &Range<u64>) -> Option<Route> {
        let (origin_node, origin_rack) = match self.origin.at() {
            OriginAt::ThisNode | OriginAt::Near => return None,
            OriginAt::Node(node) => (Some(node), None),
            OriginAt::Outside(rack) => (None, rack),
        };
        let Object { name, length } = self.origin.object();
        let demand = Demand {
            names: vec![name.clone()],
            may_stripe: *length >= MIN_STRIPED,
            origin_node,
            origin_rack,
        };
        self.content.routes()?.open(demand, range.start).inspect(|route| route.set_origin(&self.origin))
    }
}

impl Upstream for ByName {
    fn open(
        &self,
        range: Range<u64>,
        stripe: Option<Stripe>,
        _: Option<NodeId>,
    ) -> BoxFuture<'_, Result<Run, ReadError>> {
        Box::pin(async move {
            let route = self.route.get_or_init(|| self.open_route(&range)).as_ref();
            let source = match route {
                Some(route) => route.source(Stripe::at(range.start)).await,
                None => Source::Origin,
            };
            let (rest, stripe) = (range.clone(), source.node().and(stripe));
            let (from, frames) = match source.node().zip(route) {
                Some((node, route)) if self.origin.at() != OriginAt::Node(node) => {
                    let (object, may_fetch) = (self.origin.object().clone(), source == Source::Parent(node));
                    let read =
                        PeerRead { object, range, stripe, intent: self.intent, may_fetch, pooled: None };
                    (FetchedFrom::Node(node), route.peers().read(node, read, self.content.budget()))
                }
                _ => {
                    (FetchedFrom::Origin, Arc::clone(&self.origin).open(range, stripe, self.content.budget()))
                }
            };
            let routed = route.map(|_| Routed(source.node()));
            Ok(Run { body: Body::Frames(frames), from, stripe, rest, skip: 0, can_seek: true, routed })
        })
    }

    fn route(&self) -> Option<&Route> {
        self.route.get()?.as_ref()
    }

    fn placement(&self) -> Option<&Placement> {
        None
    }
}

impl Content {
    /// Reads a range from the nearest copy. `origin` is asked if no node has it.
    pub fn read(&self, origin: &Arc<dyn Origin>, range: Range<u64>, intent: Intent) -> Reader {
        let read = PeerRead {
            object: origin.object().clone(),
            range,
            stripe: None,
            intent,
            may_fetch: true,
            pooled: None,
        };
        self.read_by_name(read, Some(Arc::clone(origin)))
    }

    /// Returns a whole chunk from the nearest copy.
    ///
    /// # Errors
    /// If neither a node nor the origin has it.
    pub async fn read_chunk(&self, origin: &Arc<dyn Origin>, index: u64) -> Result<Chunk, OriginError> {
        let range = chunk_around(origin.object(), index.saturating_mul(CHUNK_LEN));
        let mut reader = self.read(origin, range.clone(), Intent::Range);
        while !reader.rest().is_empty() {
            let segment = reader.peek().await?;
            if segment.range() == range {
                return segment.entry.ok_or(OriginError::Gone);
            }
            // The last missing page completes the chunk.
            reader.consume(segment.range().end);
        }
        Err(OriginError::Gone)
    }

    /// Reads a range for a peer. Missing bytes are fetched with its ticket, or else with the credentials of this node's own reader.
    pub fn read_for_peer(&self, read: PeerRead) -> Reader {
        let origin = match &read.pooled {
            Some((_, ticket)) => self.redeem(&read.object, ticket),
            None => self
                .origin_of(read.object.name.as_name())
                .filter(|origin| read.may_fetch && *origin.object() == read.object),
        };
        let mut reader = self.read_by_name(read, origin);
        reader.counts_hits = false;
        reader
    }

    /// Returns the upstream of a read. `owner` is the node that a peer has named.
    fn upstream(&self, origin: Arc<dyn Origin>, intent: Intent, owner: Option<NodeId>) -> Arc<dyn Upstream> {
        let (content, name) = (self.clone(), &origin.object().name);
        let placement = match self.routes().zip(owner) {
            Some((routes, owner)) => Some(routes.placement_at(name, owner)),
            None => match self.routes().and_then(|routes| routes.placement(name)) {
                Some(_) if matches!(origin.at(), OriginAt::ThisNode | OriginAt::Near) => None,
                Some(placement) => Some(placement),
                None => return Arc::new(ByName { content, origin, intent, route: OnceLock::new() }),
            },
        };
        Arc::new(Pooled { content, origin, intent, placement, broken: Mutex::default() })
    }

    fn read_by_name(
        &self,
        PeerRead { object, range, stripe, intent, pooled, .. }: PeerRead,
        origin: Option<Arc<dyn Origin>>,
    ) -> Reader {
        // An object on a disk of this node needs no second copy there.
        let is_local = origin.as_ref().is_some_and(|origin| origin.at() == OriginAt::ThisNode);
        let framing = Some(Framing {
            page: origin.as_ref().map_or(MIN_PAGE, |origin| origin.page()),
            keep: if is_local { Keep::Memory } else { Keep::Disk },
        });
        let upstream = origin.map(|origin| self.upstream(origin, intent, pooled.map(|(owner, _)| owner)));
        let range = range.start..range.end.min(object.length);
        Reader::new(
            self,
            Resolved { object, range, stripe, intent, upstream, framing, verifier: None, verified: None },
        )
    }
}
