//! Reads of objects that any node may have by name: files of folders, and HDFS blocks.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use fabric_chunk::{Chunk, Keep};
use futures_util::future::BoxFuture;
use naming::NodeId;

use super::{
    Body, Fragment, Frames, Framing, Intent, MIN_PAGE, ReadError, Reader, Resolved, Retention, Run, Seek,
    Upstream,
};
use crate::chunk::CHUNK_LEN;
use crate::claim::Demand;
use crate::extents::chunk_around;
use crate::outside::{OriginRead, PeerRead};
use crate::pool::Placement;
use crate::sources::{Attempt, AttemptError, PeerRole, Requester, Sources};
use crate::{Content, FetchedFrom, Object, Origin, OriginAt, OriginError, Route};

/// The shortest object whose stripes may come from different nodes.
const MIN_STRIPED: u64 = 4 * CHUNK_LEN;

/// Opens runs of frames at peers or at the origin.
struct NamedUpstream {
    content: Content,
    origin: Arc<dyn Origin>,
    intent: Intent,
    retention: Retention,
    /// Present if the bytes come from the owners of pooled disks.
    placement: Option<Placement>,
    sources: OnceLock<Sources>,
    /// Set by the first run of a seek at the origin. Later runs go on growing from there.
    seek: OnceLock<Seek>,
}

impl NamedUpstream {
    /// `owner` is the node that a peer has named.
    fn new(content: &Content, origin: Arc<dyn Origin>, intent: Intent, owner: Option<NodeId>) -> Self {
        let name = &origin.object().name;
        let pool = content.routes().and_then(|routes| match owner {
            Some(owner) => Some(routes.placement_at(name, owner)),
            None => routes.placement(name),
        });
        let is_near = matches!(origin.at(), OriginAt::ThisNode | OriginAt::Near);
        let (retention, placement) = match pool {
            None => (Retention::All, None),
            Some(_) if is_near && owner.is_none() => (Retention::Nothing, None),
            Some(placement) => (Retention::Owned, Some(placement)),
        };
        Self {
            content: content.clone(),
            origin,
            intent,
            retention,
            placement,
            sources: OnceLock::new(),
            seek: OnceLock::new(),
        }
    }

    /// Returns `None` if no peer can do better than the origin.
    fn open_route(&self, position: u64) -> Option<Route> {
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
        self.content.routes()?.open(demand, position).inspect(|route| route.set_origin(&self.origin))
    }

    /// Returns `None` if the attempt is for the origin, which may be the folder of a peer.
    fn open_at_peer(&self, range: &Range<u64>, attempt: &Attempt) -> Option<(NodeId, Box<dyn Frames>)> {
        let (node, role) = attempt.peer?;
        if self.origin.at() == OriginAt::Node(node) && attempt.owner().is_none() {
            return None;
        }
        let read = PeerRead {
            object: self.origin.object().clone(),
            range: range.clone(),
            stripe: attempt.stripe,
            intent: self.intent,
            may_fetch: matches!(role, PeerRole::Parent | PeerRole::Gateway),
            pooled: attempt.owner().map(|owner| (owner, self.origin.ticket())),
        };
        let peers = Arc::clone(&self.content.routes()?.fabric.peers);
        Some((node, peers.read(node, read, self.content.budget())))
    }
}

impl Upstream for NamedUpstream {
    fn sources(&self, position: u64) -> &Sources {
        self.sources.get_or_init(|| match &self.placement {
            Some(placement) => Sources::owners(placement.clone(), Requester::default()),
            None => self
                .open_route(position)
                .map(|route| Sources::tree(route, Requester::default()))
                .unwrap_or_default(),
        })
    }

    fn open(
        &self,
        range: Range<u64>,
        attempt: Attempt,
    ) -> BoxFuture<'_, Result<Run, AttemptError<ReadError>>> {
        let stripe = attempt.stripe;
        let (from, frames) = match self.open_at_peer(&range, &attempt) {
            Some((node, frames)) => (FetchedFrom::Node(node), frames),
            None => {
                let is_seek = self.intent == Intent::Seek;
                let seek = is_seek.then(|| *self.seek.get_or_init(|| Seek::at(range.start)));
                let read = OriginRead { range: range.clone(), stripe, seek };
                (FetchedFrom::Origin, Arc::clone(&self.origin).open(read, self.content.budget()))
            }
        };
        let run =
            Run { body: Body::Frames(frames), from, stripe, rest: range, skip: 0, can_seek: true, attempt };
        Box::pin(async { Ok(run) })
    }

    fn slice_end(&self, position: u64) -> u64 {
        self.placement.as_ref().map_or(u64::MAX, |placement| placement.slice_end(position))
    }

    fn is_origin_at_peer(&self) -> bool {
        matches!(self.origin.at(), OriginAt::Node(_))
    }

    fn retention(&self) -> Retention {
        self.retention
    }

    fn seek(&self) -> Option<Seek> {
        self.seek.get().copied()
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
            let fragment = reader.peek().await?;
            if fragment.range() == range {
                return fragment.entry.ok_or(OriginError::Gone);
            }
            // The last missing page completes the chunk.
            reader.consume(fragment.range().end);
        }
        Err(OriginError::Gone)
    }

    /// Stores whole pages of one chunk, which a client has got from the origin without a [`Reader`].
    pub async fn store_fetched(&self, object: &Object, fragment: Fragment) {
        let range = fragment.range();
        let len = fragment.entry.as_ref().map_or(0, |entry| entry.bytes.len());
        self.counts().framed(object, &fragment, len, false);
        let objects = self.objects();
        let ends_with_page = range.end == object.length || range.end.is_multiple_of(MIN_PAGE);
        if !ends_with_page || objects.cached_until(object, range.clone()).await == range.end {
            return;
        }
        if let Some(stored) = objects.insert(object, fragment, Keep::Disk).await {
            // The lookup tells the store that the bytes have had their first reader.
            objects.in_memory(object, &stored.range());
        }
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
        let owner = pooled.map(|(owner, _)| owner);
        let upstream = origin.map(|origin| Arc::new(NamedUpstream::new(self, origin, intent, owner)) as _);
        let range = range.start..range.end.min(object.length);
        Reader::new(
            self,
            Resolved { object, range, stripe, intent, upstream, framing, verifier: None, verified: None },
        )
    }
}
