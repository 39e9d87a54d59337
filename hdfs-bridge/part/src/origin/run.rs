//! A block as an origin of the read engine.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use fabric_content::chunk::CHUNK_LEN;
use fabric_content::extents::chunk_around;
use fabric_content::outside::OriginRead;
use fabric_content::read::{FIRST_FRAME_LEN, Frame, Frames, RunError, Seek};
use fabric_content::{Object, Origin, OriginAt};
use futures_util::future::BoxFuture;
use hdfs_bridge::ticket::Ticket;
use node_budget::Budget;
use tokio::time::Instant;

use super::{RemoteBlock, Transfer};

/// Maximum pause after which an open request goes on. DataNodes give up on a reader after eight minutes, by default.
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// A request to a DataNode may exceed the read-ahead by the bytes received so far, divided by this number.
/// That limits the wasted bytes if the client disconnects.
const GROWTH_DIVISOR: u64 = 2;

/// A block whose name is known.
pub(crate) struct BlockOrigin {
    pub(crate) block: Arc<RemoteBlock>,
    pub(crate) object: Object,
    /// Missing bytes are fetched in multiples of this.
    pub(crate) page: u64,
    /// Whether missing bytes come straight from a DataNode: the read is short, or peers may have other bytes under the object's name.
    pub(crate) skips_peers: bool,
}

impl Origin for BlockOrigin {
    fn object(&self) -> &Object {
        &self.object
    }

    fn page(&self) -> u64 {
        self.page
    }

    fn at(&self) -> OriginAt {
        match self.skips_peers || self.block.is_near() {
            true => OriginAt::Near,
            false => OriginAt::Outside(self.block.nearest_rack()),
        }
    }

    fn ticket(&self) -> Vec<u8> {
        let RemoteBlock { header, known, credentials, .. } = &*self.block;
        let login = credentials.as_ref().map(|login| (login.account.clone(), login.protection));
        Ticket { header: header.clone(), replicas: known.served().replicas.clone(), login }.encode()
    }

    fn open(self: Arc<Self>, OriginRead { range, seek, .. }: OriginRead, _: &Budget) -> Box<dyn Frames> {
        Box::new(BlockRun {
            origin: self,
            start: range.start,
            rest: range,
            seek,
            open: None,
            used_at: Instant::now(),
        })
    }
}

/// A range that comes by few requests, because a DataNode checks a token and opens two files for each.
struct BlockRun {
    origin: Arc<BlockOrigin>,
    start: u64,
    rest: Range<u64>,
    seek: Option<Seek>,
    open: Option<Transfer>,
    used_at: Instant,
}

impl BlockRun {
    /// Returns the end of the next frame.
    fn frame_end(&self) -> u64 {
        let object = &self.origin.object;
        let end = match self.seek {
            Some(seek) => seek.frame_end(self.rest.start),
            // A client that wants only the header of a file requests its whole first block too.
            None if self.rest == (0..object.length) && object.length > CHUNK_LEN => FIRST_FRAME_LEN,
            None => chunk_around(object, self.rest.start).end,
        };
        let requested_end = self.open.as_ref().map_or(u64::MAX, |transfer| transfer.left.end);
        end.min(self.rest.end).min(requested_end)
    }

    /// Returns the end of a request that is sent now. Frames up to `horizon` will be taken without a pause.
    fn request_end(&self, horizon: u64) -> u64 {
        let Range { start, end } = self.rest;
        if let Some(seek) = self.seek {
            return end.min(seek.request_end(start));
        }
        let last = horizon.max(start).saturating_add((start - self.start) / GROWTH_DIVISOR);
        end.min((last / CHUNK_LEN + 1).saturating_mul(CHUNK_LEN))
    }
}

impl Frames for BlockRun {
    fn next(&mut self, horizon: u64) -> BoxFuture<'_, Result<Frame, RunError>> {
        Box::pin(async move {
            self.open.take_if(|_| self.used_at.elapsed() > MAX_PAUSE);
            let frame = self.rest.start..self.frame_end();
            let request_end = self.request_end(horizon);
            let checked = self.origin.block.read(&frame, request_end, &mut self.open).await?;
            self.rest.start = checked.range.end;
            self.used_at = Instant::now();
            Ok(Frame { start: checked.range.start, bytes: checked.chunk, digest: None })
        })
    }
}
