//! Reads byte ranges of immutable objects from the store, from peers or from the origin. It knows no protocol.
//!
//! A front end authorizes its client, fixes the version, and passes the result as [`Resolved`]. It gets a [`Reader`]:
//!
//! ```text
//!  Reader ──► store ──► gap: a transfer opens a Run at the source that the route names
//!     ▲                           │
//!     └─── Download, with its Plan ◄── segments
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `routed` | the upstream of folders and HDFS blocks, and the reads of their peers |
//! | `pooled` | their upstream if the zone pools its disks |
//! | `reader` | returns the segments of one range |
//! | `transfer` | fills a range from runs, and follows the route |
//! | `download` | the readers and transfers of one object wait here for each other |
//! | `plan` | decides without I/O who waits for whom, how far a transfer reads ahead, and which bytes stay in memory |
//! | `objects`, `loads` | sparse objects in the store, and reads from its disk |
//! | `pipeline` | makes a run of requests for single chunks |
//! | [`wire`] | the messages of a run between nodes |
//! | `run`, `segment` | a streamed range, and a piece of it |

mod download;
mod loads;
mod objects;
mod pipeline;
mod plan;
mod pooled;
mod reader;
mod routed;
mod run;
mod segment;
mod transfer;
pub mod wire;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use fabric_chunk::Keep;
use futures_util::future::BoxFuture;
use naming::NodeId;

use crate::chunk::CHUNK_LEN;
use crate::parallel::ConnectionLimit;
use crate::pool::Placement;
use crate::{Content, FetchedFrom, Object, OriginError, Route, Stripe};
use download::Download;
pub use download::Downloads;
pub use objects::{EXTENT_BYTES, Objects};
pub use pipeline::pipeline;
pub use plan::{Intent, SEEK_BYTES, TRANSFER_BYTES};
pub use reader::Reader;
pub use run::{Body, ByteStream, Frame, Frames, Routed, Run, RunError};
pub use segment::Segment;

/// The smallest page of a [`Framing`].
pub const MIN_PAGE: u64 = 4 << 10;
/// Maximum time for one [`Frame`].
const FRAME_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time for which a [`ByteStream`] may send nothing.
pub const STALL: Duration = Duration::from_secs(60);

/// A range that a client may read.
pub struct Resolved {
    /// The version, which transfers fill.
    pub object: Object,
    /// The wanted bytes. They lie inside the object.
    pub range: Range<u64>,
    /// The only stripe of the range that a peer wants.
    pub stripe: Option<Stripe>,
    /// How much of the range the client probably reads.
    pub intent: Intent,
    /// Fetches the missing bytes. Without it, the read ends at the first one.
    pub upstream: Option<Arc<dyn Upstream>>,
    /// Present if the runs consist of [`Frames`].
    pub framing: Option<Framing>,
    /// Checks the whole object. Concurrent readers share that of the first one.
    pub verifier: Option<Arc<dyn Verifier>>,
    /// An object with the same bytes that has passed this check. It is read first.
    pub verified: Option<Object>,
}

/// The layout of an object that arrives in [`Frames`].
#[derive(Clone, Copy, Debug)]
pub struct Framing {
    /// Runs begin and end at multiples of this power of two, from [`MIN_PAGE`] up to a chunk.
    pub page: u64,
    /// Where the frames are stored. Objects in memory alone consist of whole chunks.
    pub keep: Keep,
}

/// Opens runs with the credentials of one client.
pub trait Upstream: Send + Sync {
    /// Opens a run at the source that the route names. The download has begun at `first_peer`, which may still have an outdated version.
    fn open(
        &self,
        range: Range<u64>,
        stripe: Option<Stripe>,
        first_peer: Option<NodeId>,
    ) -> BoxFuture<'_, Result<Run, ReadError>>;
    /// Returns the route, once a run has needed one.
    fn route(&self) -> Option<&Route>;
    /// Returns the owners of the segments, if the origin is pooled. There is no route then.
    fn placement(&self) -> Option<&Placement>;
    /// Returns the byte at which a run from `position` on ends at the latest, because the next one has another owner.
    fn segment_end(&self, position: u64) -> u64 {
        self.placement().map_or(u64::MAX, |placement| placement.segment_end(position))
    }
    /// Returns where the bytes from a source are kept.
    fn keep(&self, from: FetchedFrom) -> Keep {
        if self.placement().is_some() && from != FetchedFrom::Origin { Keep::Borrowed } else { Keep::Disk }
    }
    /// Notes that a peer's run has ended early, at `position`.
    fn note_broken(&self, _node: NodeId, _position: u64) {}
    /// Whether a transfer goes on to its end after its readers have left.
    fn outlives_readers(&self) -> bool {
        false
    }
    /// Returns the further connections to the origin, if it may get any.
    fn parallel(&self) -> Option<(&ConnectionLimit, &dyn Parts)> {
        None
    }
}

/// Opens the parts of a download that is split over several connections.
pub trait Parts: Send + Sync {
    /// Whether parts far ahead of the reader will be of use.
    fn are_useful(&self) -> bool;
    /// Requests exactly this range from the origin, once.
    fn open_part(&self, range: Range<u64>) -> BoxFuture<'_, Result<Run, PartError>>;
}

/// The error of a range request for one part of a parallel download.
pub enum PartError {
    /// It asks for fewer connections.
    Throttled,
    /// The token has expired, the file has changed, or the origin serves no ranges.
    Refused,
}

/// Compares an object with its digest.
pub trait Verifier: Send + Sync {
    /// Notes that the object gets bytes that are not verified yet.
    fn begin(&self) -> BoxFuture<'_, ()>;
    /// Takes a segment before any reader gets it. The last one passes only if the digest is right.
    fn check<'a>(&'a self, segment: &'a Segment) -> BoxFuture<'a, Result<(), ReadError>>;
    /// Returns `true` if verification has failed.
    fn has_failed(&self) -> BoxFuture<'_, bool>;
}

/// The reason why a reader does not get its next bytes.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadError {
    /// The origin refuses or fails.
    #[error(transparent)]
    Origin(#[from] OriginError),
    /// Several runs in a row have ended early.
    #[error("the responses of the origin break off")]
    Broken,
    /// The [`Verifier`] has found a mismatch.
    #[error("the body does not have the digest that the origin gives for it")]
    WrongDigest,
    /// The bytes are missing, and the reader may not fetch them.
    #[error("the cached bytes of this node end here")]
    NotCached,
}

impl From<ReadError> for OriginError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Origin(error) => error,
            other => Self::Unavailable(other.to_string()),
        }
    }
}

fn late() -> OriginError {
    OriginError::Unavailable(format!("no copy and no origin answered within {FRAME_TIMEOUT:?}"))
}

/// The state that a reader shares with the transfers that it begins.
struct Read {
    content: Content,
    resolved: Resolved,
    download: Arc<Download>,
}

impl Read {
    fn object(&self) -> &Object {
        &self.resolved.object
    }

    fn is_framed(&self) -> bool {
        self.resolved.framing.is_some()
    }

    fn keep(&self) -> Keep {
        self.resolved.framing.map_or(Keep::Disk, |framing| framing.keep)
    }

    /// Returns where new bytes from a source are kept.
    fn keep_from(&self, from: FetchedFrom) -> Keep {
        match (self.keep(), &self.resolved.upstream) {
            (Keep::Disk, Some(upstream)) => upstream.keep(from),
            (keep, _) => keep,
        }
    }

    fn placement(&self) -> Option<&Placement> {
        self.resolved.upstream.as_ref()?.placement()
    }

    /// Returns the start of a range that one source can send.
    fn first_segment(&self, Range { start, end }: Range<u64>) -> Range<u64> {
        start..self.resolved.upstream.as_ref().map_or(end, |upstream| end.min(upstream.segment_end(start)))
    }

    fn route(&self) -> Option<&Route> {
        self.resolved.upstream.as_ref()?.route()
    }

    fn parallel(&self) -> Option<(&ConnectionLimit, &dyn Parts)> {
        self.resolved.upstream.as_ref()?.parallel()
    }

    /// Widens a range to whole pages.
    fn align(&self, range: Range<u64>) -> Range<u64> {
        let page = self.resolved.framing.map_or(1, |framing| framing.page);
        range.start - range.start % page
            ..range.end.div_ceil(page).saturating_mul(page).min(self.object().length)
    }

    async fn open(&self, range: Range<u64>, stripe: Option<Stripe>) -> Result<Run, ReadError> {
        let upstream = self.resolved.upstream.as_ref().ok_or(ReadError::NotCached)?;
        upstream.open(range, stripe, self.download.first_peer.get().copied()).await
    }

    /// Returns the first byte of `range` that is not cached, or its end.
    async fn cached_until(&self, range: Range<u64>) -> u64 {
        if self.keep() == Keep::Disk {
            return self.content.objects().cached_until(self.object(), range).await;
        }
        let is_cached = |index| {
            self.object().chunk(index).is_ok_and(|name| self.content.store().is_in_memory(name.as_name()))
        };
        let missing = self.object().pieces(range.clone()).find(|piece| !is_cached(piece.chunk));
        missing.map_or(range.end, |piece| range.start.max(piece.chunk * CHUNK_LEN))
    }

    /// Returns the gap at the start of `range`.
    async fn gap(&self, range: Range<u64>) -> Range<u64> {
        if self.keep() == Keep::Memory {
            return range;
        }
        let object = self.resolved.verified.as_ref().unwrap_or(self.object());
        range.start..self.content.objects().gap_end(object, self.first_segment(range)).await
    }

    async fn check(&self, segment: &Segment) -> Result<(), ReadError> {
        match &self.resolved.verifier {
            Some(verifier) => verifier.check(segment).await,
            None => Ok(()),
        }
    }

    async fn ensure_digest(&self) -> Result<(), ReadError> {
        match &self.resolved.verifier {
            Some(verifier) if verifier.has_failed().await => Err(ReadError::WrongDigest),
            _ => Ok(()),
        }
    }
}
