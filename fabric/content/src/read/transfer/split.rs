//! Splits a download over further connections to its origin. [`crate::parallel`] has the rules.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::ahead::{self, Ahead, Purpose, reserve};
use super::{OPEN_TIMEOUT, Transfer, fill_range};
use crate::FetchedFrom;
use crate::parallel::{ConnectionLimit, Finding, MAX_PARTS, MIN_DOWNLOAD, ProbePermit, ProbeProgress};
use crate::read::plan::MAX_AHEAD;
use crate::read::{Body, ByteStream, PartError, Read, Run};

/// A further connection that fetches the last part of a download, to test whether a split helps. Dropping it closes the connection.
///
/// The first response still covers these bytes. So a probe that fails or is useless costs no further request.
pub(super) struct Probe {
    start: u64,
    received: Arc<AtomicU64>,
    task: JoinSet<Result<(), PartError>>,
    /// The result of the task, once it has ended.
    result: Option<Result<(), PartError>>,
    _permit: ProbePermit,
}

/// Counts the bytes of a body as they arrive. Whole chunks would be too coarse for one sample.
struct CountedStream {
    body: Box<dyn ByteStream>,
    received: Arc<AtomicU64>,
}

impl ByteStream for CountedStream {
    fn read<'a>(&'a mut self, buffer: &'a mut [u8]) -> BoxFuture<'a, Option<usize>> {
        let count = |len: &usize| _ = self.received.fetch_add(*len as u64, Ordering::Relaxed);
        self.body.read(buffer).map(move |len| len.inspect(count)).boxed()
    }

    fn skip(&mut self, most: u64) -> BoxFuture<'_, Option<usize>> {
        self.body.skip(most)
    }
}

impl Probe {
    /// `position` is the next byte of the first connection.
    fn progress(&mut self, position: u64) -> ProbeProgress {
        if let Some(result) = self.task.try_join_next() {
            self.result = Some(result.unwrap_or(Err(PartError::Refused)));
        }
        let is_over = self.result.is_some() || position >= self.start;
        ProbeProgress { bytes: self.received.load(Ordering::Relaxed), is_over }
    }
}

/// Requests one part from the origin.
async fn open_part(read: &Read, range: Range<u64>) -> Result<Run, PartError> {
    let (_, origin) = read.parallel().ok_or(PartError::Refused)?;
    timeout(OPEN_TIMEOUT, origin.open_part(range)).await.unwrap_or(Err(PartError::Refused))
}

impl Transfer {
    /// Measures a connection to the origin, from which the bytes in `range` have come after this wait.
    pub(super) fn measure(&mut self, run: &Run, range: &Range<u64>, waited: Duration) -> Option<Finding> {
        if run.from != FetchedFrom::Origin || !run.can_seek {
            if self.probe.take().is_some() {
                self.meter.resume();
            }
            return None;
        }
        let probe = self.probe.as_mut().map(|probe| probe.progress(range.end)).unwrap_or_default();
        self.meter.observe(Instant::now(), range.end - range.start, waited, probe)
    }

    /// Acts on a measurement. `position` is the next byte of this transfer.
    pub(super) async fn adapt(&mut self, finding: Finding, position: u64) {
        let read = Arc::clone(&self.read);
        let Some((limit, origin)) = read.parallel() else { return };
        let now = Instant::now();
        let has_waiting_reader =
            self.ahead.is_none() && self.progress.fastest() >= Some(position.saturating_sub(MAX_AHEAD));
        let may_split = has_waiting_reader
            && self.range.end - self.range.start >= MIN_DOWNLOAD
            && !self.may_be_left(position)
            && origin.are_useful();
        match (finding, limit.connection_throughput(now)) {
            // A connection that begins much faster than those that were measured has no such limit.
            (Finding::Begins(first), Some(known)) if may_split && first / 2 <= known => {
                self.split(limit, position, known, 1).await;
            }
            (Finding::Waits(throughput), Some(_)) if may_split => {
                self.split(limit, position, throughput, 1).await;
            }
            (Finding::Waits(throughput), None) if may_split => {
                _ = self.begin_probe(limit, position, throughput)
            }
            (Finding::Begins(_) | Finding::Waits(_), _) => {}
            (Finding::ProbeHelps(throughput), _) => {
                limit.note_useful(now, throughput);
                self.end_probe(limit, position);
                if may_split {
                    self.split(limit, position, throughput, 2).await;
                }
            }
            (Finding::ProbeIsOver, _) => self.end_probe(limit, position),
            (Finding::LinkIsFull, _) => {
                limit.suspend(now);
                self.probe = None;
                self.meter.resume();
            }
        }
    }

    /// Returns `None` if the rest is too short for a probe, or if the node has no connection or no memory for one.
    fn begin_probe(&mut self, limit: &ConnectionLimit, position: u64, throughput: u64) -> Option<()> {
        let read = Arc::clone(&self.read);
        let room = read.content.store().room_ahead();
        let (range, slot, permit) =
            limit.probe(Instant::now(), &(position..self.range.end), throughput, room)?;
        let memory = reserve(&read, &range)?;
        let start = range.start;
        let ahead = Ahead { max_bytes: room.max(start - position), purpose: Purpose::Probe { _slot: slot } };
        let received = Arc::<AtomicU64>::default();
        let counter = Arc::clone(&received);
        let task = JoinSet::from_iter([async move {
            let mut run = open_part(&read, range.clone()).await?;
            run.body = match run.body {
                Body::Bytes(body) => Body::Bytes(Box::new(CountedStream { body, received: counter })),
                other => other,
            };
            let (filled, mut failure) = fill_range(ahead::transfer(&read, &range, memory, ahead), Some(run));
            filled.await;
            failure.try_recv().map_or(Ok(()), |_| Err(PartError::Refused))
        }]);
        self.probe = Some(Probe { start, received, task, result: None, _permit: permit });
        self.meter.probe(throughput);
        Some(())
    }

    /// Leaves the probe's bytes to it, if it is bringing them.
    fn end_probe(&mut self, limit: &ConnectionLimit, position: u64) {
        let Some(mut probe) = self.probe.take() else { return };
        match probe.result {
            Some(Err(PartError::Throttled)) => {
                limit.note_throttled_probe(Instant::now());
                self.meter.resume();
            }
            Some(Err(PartError::Refused)) => self.meter.stop(),
            None if probe.received.load(Ordering::Relaxed) == 0 => self.meter.stop(),
            Some(Ok(())) | None => {
                probe.task.detach_all();
                self.truncate(probe.start.max(position));
                self.meter.resume();
            }
        }
    }

    /// Gives most of the rest to further connections. The download has so many `connections` already, each with this `throughput`.
    async fn split(&mut self, limit: &ConnectionLimit, position: u64, throughput: u64, connections: u64) {
        let read = Arc::clone(&self.read);
        let room = read.content.store().room_ahead();
        let rest = position..self.range.end;
        let parts = limit.parts(Instant::now(), &rest, throughput, room, MAX_PARTS - connections);
        let Some(end) = parts.first().map(|(range, _)| range.start) else { return };
        let count = parts.len() as u64;
        let memories: Option<Vec<_>> = parts.iter().map(|(range, _)| reserve(&read, range)).collect();
        let Some(memories) = memories else { return };
        // All parts are open before this response gives up its rest. So a token that expires meanwhile breaks nothing.
        let opened = join_all(parts.iter().map(|(range, _)| open_part(&read, range.clone()))).await;
        let runs: Vec<Run> = match opened.into_iter().collect() {
            Ok(runs) => runs,
            // The limit has backed off, and a later sample tries fewer parts.
            Err(PartError::Throttled) => return,
            Err(PartError::Refused) => return self.meter.stop(),
        };
        let max_bytes = (end - position) * (count + 1);
        for (((range, slot), memory), run) in parts.into_iter().zip(memories).zip(runs) {
            let ahead = Ahead { max_bytes, purpose: Purpose::Part { _slot: slot } };
            ahead::spawn(&read, &range, run, memory, ahead);
        }
        self.truncate(end);
        self.meter.split(throughput, connections + count);
    }

    /// Leaves the bytes from `end` on to other transfers.
    fn truncate(&mut self, end: u64) {
        self.range.end = end;
        self.progress.truncate(end);
    }
}
