//! A block as an origin of the read engine.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use fabric_content::chunk::CHUNK_LEN;
use fabric_content::extents::chunk_around;
use fabric_content::read::{Frame, Frames, RunError};
use fabric_content::{Object, Origin, OriginAt, OriginError, Stripe};
use futures_util::future::BoxFuture;
use hdfs_bridge::ticket::Ticket;
use node_budget::Budget;
use tokio::time::Instant;

use super::{BlockOrigin, Transfer};

/// Maximum pause after which an open request goes on. DataNodes give up on a reader after eight minutes, by default.
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// A request to a DataNode may exceed the read-ahead by the bytes received so far, divided by this number.
/// That limits the wasted bytes if the client disconnects.
const GROWTH_DIVISOR: u64 = 2;

impl Origin for BlockOrigin {
    fn object(&self) -> &Object {
        &self.object
    }

    fn page(&self) -> u64 {
        self.page
    }

    fn at(&self) -> OriginAt {
        let nearest = self.replicas(None).first().and_then(|replica| super::rack_of(replica));
        match self.skips_peers || nearest.as_ref() == Some(&self.data_nodes.rack) {
            true => OriginAt::Near,
            false => OriginAt::Outside(nearest),
        }
    }

    fn ticket(&self) -> Vec<u8> {
        let login = self.credentials.as_ref().map(|login| (login.account.clone(), login.protection));
        Ticket { header: self.header.clone(), replicas: self.known.served().replicas.clone(), login }.encode()
    }

    fn open(self: Arc<Self>, range: Range<u64>, _: Option<Stripe>, _: &Budget) -> Box<dyn Frames> {
        Box::new(BlockRun {
            block: self,
            start: range.start,
            rest: range,
            open: None,
            used_at: Instant::now(),
        })
    }
}

/// A range that comes by few requests, because a DataNode checks a token and opens two files for each.
struct BlockRun {
    block: Arc<BlockOrigin>,
    start: u64,
    rest: Range<u64>,
    open: Option<Transfer>,
    used_at: Instant,
}

impl Frames for BlockRun {
    fn next(&mut self, horizon: u64) -> BoxFuture<'_, Result<Frame, RunError>> {
        Box::pin(async move {
            self.open.take_if(|_| self.used_at.elapsed() > MAX_PAUSE);
            let Range { start, end } = self.rest;
            let around = chunk_around(&self.block.object, start);
            let last = horizon.max(start).saturating_add((start - self.start) / GROWTH_DIVISOR);
            let request_end = end.min((last / CHUNK_LEN + 1).saturating_mul(CHUNK_LEN));
            let checked = self.block.read(&(start..end.min(around.end)), request_end, &mut self.open).await?;
            if checked.range.start < around.start || checked.range.end > around.end {
                let text = "checksums that are not aligned with chunks cannot be cached";
                return Err(OriginError::Unavailable(text.to_owned()).into());
            }
            (self.rest.start, self.used_at) = (checked.range.end, Instant::now());
            Ok(Frame { start: checked.range.start, bytes: checked.chunk, digest: None })
        })
    }
}
