//! Reads byte ranges of immutable objects from the store, from peers or from the origin. It knows no protocol.
//!
//! A front end authorizes its client, fixes the version, and passes the result as [`Resolved`]. It gets a [`Reader`]:
//!
//! ```text
//!  Reader ──► store ──► gap: a transfer opens a Run at one of its Sources
//!     ▲                           │
//!     └─── Download, with its Plan ◄── fragments
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `named` | the upstream of folders and HDFS blocks, and the reads of their peers |
//! | `reader` | returns the fragments of one range |
//! | `transfer` | fills a range from runs |
//! | `download` | the readers and transfers of one object wait here for each other |
//! | `plan` | decides without I/O who waits for whom, how far a transfer reads ahead, and which bytes stay in memory |
//! | `seek` | the sizes of a seek's frames and requests |
//! | `widen` | the rule by which a densely read object is fetched ahead |
//! | `objects`, `loads` | sparse objects in the store, and reads from its disk |
//! | `pipeline` | makes a run of requests for single chunks |
//! | [`wire`] | the messages of a run between nodes |
//! | `run`, `fragment` | a streamed range, and a piece of it |

mod download;
mod fragment;
mod loads;
mod named;
mod objects;
mod pipeline;
mod plan;
mod reader;
mod run;
mod seek;
mod transfer;
mod widen;
pub mod wire;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use fabric_chunk::Keep;
use futures_util::future::BoxFuture;

use crate::chunk::CHUNK_LEN;
use crate::parallel::ConnectionLimit;
use crate::sources::{Attempt, AttemptError, Need, OriginBudget, Retries, Sources};
use crate::span::is_part;
use crate::{Content, FetchedFrom, Object, OriginError, Stripe};
use download::Download;
pub use download::Downloads;
pub use fragment::Fragment;
pub use objects::{EXTENT_BYTES, Objects};
pub use pipeline::pipeline;
pub use plan::{Intent, SEEK_BYTES, TRANSFER_BYTES, reserve_transfer};
pub use reader::Reader;
pub use run::{Body, ByteStream, Frame, Frames, Run, RunError};
pub use seek::{FIRST_FRAME_LEN, Seek};
pub use transfer::FirstGap;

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
    /// Returns the sources of the read. With a distribution tree, the first call opens a route at the missing byte `position`.
    fn sources(&self, position: u64) -> &Sources;
    /// Requests a range from the source of one attempt.
    fn open(
        &self,
        range: Range<u64>,
        attempt: Attempt,
    ) -> BoxFuture<'_, Result<Run, AttemptError<ReadError>>>;
    /// Returns the byte at which a run from `position` on ends at the latest, because the next one has another owner.
    fn slice_end(&self, position: u64) -> u64;
    /// Returns the bytes that this node writes to its disk.
    fn retention(&self) -> Retention;
    /// Returns the sizes of the requests, once the origin has been asked for the frames of a seek.
    fn seek(&self) -> Option<Seek> {
        None
    }
    /// Whether the origin is a folder that another node serves.
    fn is_origin_at_peer(&self) -> bool {
        false
    }
    /// Whether a transfer goes on to its end after its readers have left.
    fn outlives_readers(&self) -> bool {
        false
    }
    /// Whether the client has credentials, which may expire during its download.
    fn may_expire(&self) -> bool {
        false
    }
    /// Whether transfers are waiting for the node's own bandwidth limit. A second request would wait there too.
    fn is_throttled(&self) -> bool {
        false
    }
    /// Whether the origin has asked this client for a pause that still lasts. Its credentials then send no hedge.
    fn is_paused(&self) -> bool {
        false
    }
    /// Returns the origin's budget for retries and hedges. Without one, nothing is hedged.
    fn budget(&self) -> Option<&OriginBudget> {
        None
    }
    /// Returns the further connections to the origin, if it may get any.
    fn parallel(&self) -> Option<(&ConnectionLimit, &dyn Parts)> {
        None
    }
}

/// The fetched bytes that a node writes to its disk. It only [borrows](Keep::Borrowed) the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// All of them.
    All,
    /// Those from the origin, because the zone pools its disks.
    Owned,
    /// None, because the zone pools its disks, and the origin is nearer than the owners.
    Nothing,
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
    /// Takes a fragment before any reader gets it. The last one passes only if the digest is right.
    fn check<'a>(&'a self, fragment: &'a Fragment) -> BoxFuture<'a, Result<(), ReadError>>;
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
    #[error("the origin's responses are truncated")]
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

    /// Returns the object whose cached bytes are read first.
    fn preferred_object(&self) -> &Object {
        self.resolved.verified.as_ref().unwrap_or(self.object())
    }

    fn is_framed(&self) -> bool {
        self.resolved.framing.is_some()
    }

    fn keep(&self) -> Keep {
        self.resolved.framing.map_or(Keep::Disk, |framing| framing.keep)
    }

    /// Returns where new bytes from a source are kept.
    fn keep_from(&self, from: FetchedFrom) -> Keep {
        match (self.keep(), self.retention()) {
            (Keep::Disk, Retention::Owned) if from != FetchedFrom::Origin => Keep::Borrowed,
            (Keep::Disk, Retention::Nothing) => Keep::Borrowed,
            (keep, _) => keep,
        }
    }

    fn retention(&self) -> Retention {
        self.upstream().map_or(Retention::All, Upstream::retention)
    }

    fn upstream(&self) -> Result<&dyn Upstream, ReadError> {
        self.resolved.upstream.as_deref().ok_or(ReadError::NotCached)
    }

    /// Returns the start of a range that one source can send.
    fn first_slice(&self, Range { start, end }: Range<u64>) -> Range<u64> {
        start..self.resolved.upstream.as_ref().map_or(end, |upstream| end.min(upstream.slice_end(start)))
    }

    fn parallel(&self) -> Option<(&ConnectionLimit, &dyn Parts)> {
        self.resolved.upstream.as_ref()?.parallel()
    }

    /// Whether a request or a transfer for `range` is [widened](widen): it has plain bytes beyond those that the reader wants.
    fn is_widened(&self, range: &Range<u64>) -> bool {
        !self.is_framed() && range.end > self.resolved.range.end
    }

    /// Widens a range to whole pages.
    fn align(&self, range: Range<u64>) -> Range<u64> {
        let page = self.resolved.framing.map_or(1, |framing| framing.page);
        range.start - range.start % page
            ..range.end.div_ceil(page).saturating_mul(page).min(self.object().length)
    }

    fn origin_budget(&self) -> Option<&OriginBudget> {
        self.resolved.upstream.as_ref()?.budget()
    }

    /// Allows retries of transient errors for `timeout`.
    fn retries(&self, timeout: Duration) -> Retries<'_, ReadError> {
        Retries::new(timeout, self.origin_budget())
    }

    /// Opens a run at the best source.
    async fn open(
        &self,
        range: Range<u64>,
        stripe: Option<Stripe>,
        retries: &mut Retries<'_, ReadError>,
    ) -> Result<Run, ReadError> {
        let need = match stripe {
            Some(stripe) => Need::Stripe(range.clone(), stripe),
            None => Need::Range(range.clone()),
        };
        self.open_for(need, range, retries).await
    }

    /// Opens the first run of a new transfer of plain bytes. It may have only one stripe, even if the reader wants both.
    async fn open_gap(
        &self,
        gap: Range<u64>,
        retries: &mut Retries<'_, ReadError>,
    ) -> Result<Run, ReadError> {
        let resolved = &self.resolved;
        if resolved.stripe.is_some() {
            return self.open(gap, resolved.stripe, retries).await;
        }
        let need = Need::for_gap(gap.clone(), &resolved.range, resolved.intent == Intent::Seek);
        self.open_for(need, gap, retries).await
    }

    async fn open_for(
        &self,
        need: Need,
        range: Range<u64>,
        retries: &mut Retries<'_, ReadError>,
    ) -> Result<Run, ReadError> {
        let upstream = self.upstream()?;
        let last_resort = self.download.first_peer.get().copied();
        let send = |attempt| upstream.open(range.clone(), attempt);
        let run = Box::pin(upstream.sources(range.start).open(need, retries, last_resort, send)).await?;
        self.download.note_sender(run.from);
        Ok(run)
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
        if self.keep() == Keep::Memory || self.comes_in_stripes(&range) {
            return range;
        }
        range.start..self.content.objects().gap_end(self.preferred_object(), self.first_slice(range)).await
    }

    /// Whether plain bytes come from two peers. One request then fetches all gaps that the chunks of the other stripe have left.
    fn comes_in_stripes(&self, range: &Range<u64>) -> bool {
        !self.is_framed()
            && is_part(range)
            && self.upstream().is_ok_and(|upstream| upstream.sources(range.start).is_split())
    }

    async fn check(&self, fragment: &Fragment) -> Result<(), ReadError> {
        match &self.resolved.verifier {
            Some(verifier) => verifier.check(fragment).await,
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
