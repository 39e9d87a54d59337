//! A range of an object that a peer or an origin streams.

use std::ops::Range;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use naming::Digest;

use crate::sources::Attempt;
use crate::{Fault, FetchedFrom, OriginError, Stripe};

/// An open request for a range.
pub struct Run {
    /// The bytes.
    pub body: Body,
    /// The sender.
    pub from: FetchedFrom,
    /// The only stripe that the body has.
    pub stripe: Option<Stripe>,
    /// The bytes of the object that follow those to skip.
    pub rest: Range<u64>,
    /// Bytes that come next and are not wanted. They are cached, or the origin has begun anew because it serves no other range.
    pub skip: u64,
    /// Whether a further run can begin at any page.
    pub can_seek: bool,
    /// The attempt that has opened the run.
    pub attempt: Attempt,
}

/// The body of a [`Run`].
pub enum Body {
    /// Plain bytes. Readers can get them as they arrive.
    Bytes(Box<dyn ByteStream>),
    /// Pieces with checksums or digests, which are of use only as a whole.
    Frames(Box<dyn Frames>),
    /// The run has been given up.
    Closed,
}

/// The body of a response. Both methods are cancel safe, and return `None` if it ends or breaks off.
pub trait ByteStream: Send {
    /// Reads at least one byte into `buffer`, and returns their number.
    fn read<'a>(&'a mut self, buffer: &'a mut [u8]) -> BoxFuture<'a, Option<usize>>;
    /// Discards at least one and at most `most` bytes, and returns their number.
    fn skip(&mut self, most: u64) -> BoxFuture<'_, Option<usize>>;
}

/// The frames of a range, in order. Nothing is requested before the first call. After an error or a cancelled call, no further call comes.
pub trait Frames: Send {
    /// Waits until the sender has the next frame. Its memory is reserved only then, or two nodes could each wait for the other's.
    fn ready(&mut self) -> BoxFuture<'_, Result<(), RunError>> {
        Box::pin(async { Ok(()) })
    }
    /// Returns the next frame. Those that begin at or before `horizon` will be taken without a pause, and may be requested now.
    fn next(&mut self, horizon: u64) -> BoxFuture<'_, Result<Frame, RunError>>;
    /// Returns the bytes by which the horizon must be farther than usual, to fill the path from a distant sender.
    fn in_flight(&self) -> u64 {
        0
    }
}

/// Bytes inside one chunk of an object.
#[derive(Clone, Debug)]
pub struct Frame {
    /// The position of the first one in the object.
    pub start: u64,
    /// The data and any checksums, encoded as a [`chunk`](crate::chunk).
    pub bytes: Bytes,
    /// The digest that a peer has for `bytes`.
    pub digest: Option<Digest>,
}

/// The reason why a run ends early.
#[derive(Debug)]
pub enum RunError {
    /// Another run may bring the rest.
    Broken(Fault),
    /// The origin's error is final.
    Origin(OriginError),
}

impl From<OriginError> for RunError {
    fn from(error: OriginError) -> Self {
        Self::Origin(error)
    }
}

impl Run {
    /// Notes that the bytes before `position` are not wanted.
    pub fn seek(&mut self, position: u64) {
        let between = self.rest.start..position.max(self.rest.start);
        self.rest.start = between.end;
        self.skip += self.stripe.map_or(between.end - between.start, |stripe| stripe.len_of(between));
    }

    /// Skips the next plain bytes, or reads them into `buffer`. Returns their number, or `None` if the body breaks off. Cancel safe.
    pub(super) async fn read(&mut self, buffer: &mut [u8]) -> Option<usize> {
        let Body::Bytes(body) = &mut self.body else { return None };
        if self.skip > 0 {
            return body.skip(self.skip).await.inspect(|len| self.skip -= *len as u64);
        }
        body.read(buffer).await.inspect(|len| self.rest.start += *len as u64)
    }
}
