//! The one way to reach a peer or the origin, for HTTP, folders and HDFS.
//!
//! [`Sources::open`] chooses a source, watches it, and fails over. A front end only sends the request of one [`Attempt`].
//!
//! | module | contents |
//! |---|---|
//! | `search` | the order in which the sources of a range are tried |
//! | `attempt` | one request to one source: pings it, follows the tree's moves, and reports faults |
//! | `retries` | the loop that repeats a failed request |
//! | `hedge` | second requests to an origin that stalls |
//! | `budget` | the limit that the retries and hedges of one origin share |

mod attempt;
mod budget;
mod hedge;
mod retries;
mod search;

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use naming::{Digest, NodeId};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::claim::Source;
use crate::pool::Placement;
use crate::route::Routes;
use crate::span::is_part;
use crate::{Fault, Route, Stripe};
pub(crate) use attempt::Loss;
pub use attempt::{Attempt, PeerRole};
pub use budget::{MAX_PAUSE, OriginBudget};
pub use hedge::Hedge;
pub(crate) use retries::RETRY_TIMEOUT;
pub use retries::Retries;
use search::Search;

/// The sources of one read. The default is the origin alone. Clones share what the read has learned about its peers.
#[derive(Clone, Default)]
pub struct Sources {
    layout: Layout,
    requester: Arc<Requester>,
    history: Arc<Mutex<History>>,
}

#[derive(Clone, Default)]
enum Layout {
    #[default]
    Origin,
    /// The object's distribution tree, and the fetchers of its [spans](crate::span).
    Tree(Route),
    /// The owners of pooled disks.
    Owners(Placement),
    /// The peers that the caller of [`Sources::ask_holders`] names.
    Holders(Arc<Routes>),
}

/// The facts about a read that restrict its sources.
#[derive(Clone, Default)]
pub struct Requester {
    /// The nodes that have passed the request on. They wait for its response, and must not be asked.
    pub hops: Vec<NodeId>,
    /// Whether large ranges are looked up as [spans](crate::span).
    pub uses_spans: bool,
    /// The byte at which the read begins, unless it is made for a peer.
    pub first_byte: Option<u64>,
    /// The range that each request names whatever bytes are missing, because the client has signed it.
    pub fixed_range: Option<Range<u64>>,
}

/// The experience of one read with its peers. A route keeps that of its tree for all reads.
#[derive(Default)]
struct History {
    /// Whether this node fetches a span for the read. Its parent in the tree may be waiting for those bytes.
    is_span_fetcher: bool,
    /// Whether a parent in a pool has timed out. The read then asks only owners.
    avoids_parents: bool,
    /// The last peers outside the tree that have failed, each with the start of the range that it was asked for.
    failures: VecDeque<(NodeId, u64)>,
    /// The time at which each peer last sent bytes.
    heard: HashMap<NodeId, Instant>,
}

/// The bytes that a request needs.
#[derive(Clone, Debug)]
pub enum Need {
    /// A whole object of unknown length. If the stripes come from different peers, the request is for the even one.
    Whole,
    /// All bytes of a range.
    Range(Range<u64>),
    /// Like [`Self::Range`], for a caller that can request a second stripe by itself. If the range is a part of a crowd's download, the
    /// request is only for the stripe of its first byte.
    Part(Range<u64>),
    /// One stripe of a range. The origin sends both.
    Stripe(Range<u64>, Stripe),
}

impl Need {
    /// Returns the need for a `gap` in the range that a reader `wants`.
    ///
    /// A seek that is no part does not begin in stripes, even if its gap is as short as a part. They would read far ahead of it.
    pub fn for_gap(gap: Range<u64>, wants: &Range<u64>, may_be_seek: bool) -> Self {
        if may_be_seek && !is_part(wants) { Self::Range(gap) } else { Self::Part(gap) }
    }
}

/// The failure of an [`Attempt`].
pub struct AttemptError<E> {
    /// The error that the caller gets if no further attempt follows.
    pub error: E,
    /// The step that may help.
    pub remedy: Remedy,
}

/// The step after a failed [`Attempt`].
#[derive(Clone, Copy, Debug)]
pub enum Remedy {
    /// Ask another source, because the peer has this fault.
    FailOver(Fault),
    /// Try again after this pause. `None` stands for exponential backoff.
    Retry(Option<Duration>),
    /// The origin's response is final.
    GiveUp,
}

impl Remedy {
    /// The origin has answered with another validator, as replicas do that derive it from their own file times. Waiting is of no
    /// use then, but each new request may reach the right replica.
    pub const OTHER_REPLICA: Self = Self::Retry(Some(Duration::from_millis(100)));
}

impl Sources {
    /// Returns the sources of a read that follows a distribution tree.
    pub fn tree(route: Route, requester: Requester) -> Self {
        Self { layout: Layout::Tree(route), requester: Arc::new(requester), history: Arc::default() }
    }

    /// Returns the sources of a read from pooled disks.
    pub fn owners(placement: Placement, requester: Requester) -> Self {
        Self { layout: Layout::Owners(placement), requester: Arc::new(requester), history: Arc::default() }
    }

    /// Returns the sources of one version of a URL. `None` stands for the newest version that this node is reading.
    pub fn of_version(&self, version: Option<Digest>, position: u64) -> Self {
        let route = match (self.route(), version) {
            (Some(route), Some(version)) => route.for_version(version, position),
            (Some(route), None) => route.newest(),
            (None, _) => return self.clone(),
        };
        Self { layout: Layout::Tree(route.clone()), ..self.clone() }
    }

    /// Whether the read follows a distribution tree.
    pub fn is_tree(&self) -> bool {
        self.route().is_some()
    }

    /// Whether this node's requests for the byte at `position` go to a peer now.
    pub fn leads_to_peer(&self, position: u64) -> bool {
        match &self.layout {
            Layout::Origin | Layout::Holders(_) => false,
            Layout::Tree(route) => route.newest().has_peer(Stripe::at(position)),
            Layout::Owners(placement) => placement.owner(position).is_some(),
        }
    }

    /// Calls `send` for one source after the other, until one of them has the bytes.
    ///
    /// The peer `last_resort` is asked after all else has failed. It may still have a version that the origin no longer serves.
    ///
    /// # Errors
    /// Returns the last error if it is final, or if the limit of retries is reached.
    pub async fn open<T, E, F>(
        &self,
        need: Need,
        retries: &mut Retries<'_, E>,
        last_resort: Option<NodeId>,
        send: impl Fn(Attempt) -> F,
    ) -> Result<T, E>
    where
        F: Future<Output = Result<T, AttemptError<E>>>,
    {
        let search = Search::begin(self, need).await;
        let error = match retries.run(|| search.ask_next(&send)).await {
            Ok(opened) => return Ok(opened),
            Err(error) => error,
        };
        if !retries.is_overdrawn()
            && let Some(attempt) = last_resort.and_then(|node| search.last_resort(node))
            && let Some(Ok(opened)) = attempt.watch(search.stripe(), send(attempt.clone())).await
        {
            return Ok(opened);
        }
        Err(error)
    }

    /// Calls `send` for one holder after the other, until one of them answers from its cache. Silent peers are skipped.
    ///
    /// It is for requests that join no tree, because they bring nothing that other nodes could wait for.
    pub async fn ask_holders<T, E, F>(
        routes: &Arc<Routes>,
        holders: &[NodeId],
        send: impl Fn(NodeId) -> F,
    ) -> Option<T>
    where
        F: Future<Output = Result<T, E>>,
    {
        let sources = Self { layout: Layout::Holders(Arc::clone(routes)), ..Self::default() };
        for &node in holders {
            if routes.backed_off().contains(&node) {
                continue;
            }
            let attempt = Attempt {
                peer: Some((node, PeerRole::Holder)),
                sources: sources.clone(),
                ..Attempt::default()
            };
            if let Some(Ok(answer)) = attempt.watch(Stripe::Even, send(node)).await {
                return Some(answer);
            }
        }
        None
    }

    /// Whether the next request for a stripe would go to the origin.
    pub(crate) async fn leads_to_origin(&self, stripe: Stripe) -> bool {
        match &self.layout {
            Layout::Origin | Layout::Holders(_) => true,
            Layout::Tree(route) => route.source(stripe).await == Source::Origin,
            Layout::Owners(_) => false,
        }
    }

    /// Whether the two stripes come from different peers, neither of which waits for this read.
    pub(crate) fn is_split(&self) -> bool {
        let parents = self.route().and_then(Route::parents);
        parents.is_some_and(|[even, odd]| {
            even != odd && !self.requester.hops.contains(&even) && !self.requester.hops.contains(&odd)
        })
    }

    fn route(&self) -> Option<&Route> {
        match &self.layout {
            Layout::Tree(route) => Some(route),
            Layout::Origin | Layout::Owners(_) | Layout::Holders(_) => None,
        }
    }

    fn routes(&self) -> Option<&Routes> {
        match &self.layout {
            Layout::Origin => None,
            Layout::Tree(route) => Some(route.routes()),
            Layout::Owners(placement) => Some(placement.routes()),
            Layout::Holders(routes) => Some(routes),
        }
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }
}
