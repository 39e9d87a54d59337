//! Fills a range of an object from runs of the origin or of peers, while its readers read.
//!
//! A transfer follows its distribution tree: it continues at another peer after a move, and becomes two transfers if the stripes of the
//! object come from different peers. `receive` gets one fragment, as `bytes` or as `frames`.
//! `ahead`, `gaps` and `split` add transfers over further connections. `slow_reader` keeps chunks for a reader that has fallen behind.

mod ahead;
mod bytes;
mod frames;
mod gaps;
mod receive;
mod slow_reader;
mod split;

use std::future::pending;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use fabric_chunk::{Buffer, Keep};
use futures_util::future::try_join_all;
use node_budget::{Permit, Reservation};
use opentelemetry::trace::FutureExt as _;
use tokio::sync::oneshot;
use tokio::time::Instant;

use self::bytes::Partial;
use super::download::Progress;
use super::plan::{Memory, Pace, TRANSFER_BYTES};
use super::{Body, Fragment, Intent, Read, ReadError, Run};
use crate::chunk::{self, CHUNK_LEN};
use crate::extents::chunk_around;
use crate::parallel::Meter;
use crate::route::Waiting;
use crate::sources::{Hedge, RETRY_TIMEOUT};
use crate::{FetchedFrom, OriginError, Stripe};
use ahead::{Ahead, Purpose};
pub use gaps::FirstGap;
pub(super) use gaps::{GapRequest, Gaps};
pub(super) use slow_reader::hold_borrowed;
use split::Probe;

/// Close a run if its remainder is cached and at least this long.
const MIN_CACHED_REST: u64 = 64 << 10;
/// Skip cached bytes of at least this length with a new request.
const MIN_CACHED_RUN: u64 = 4 * CHUNK_LEN;
/// Maximum wait for a further response while another one is open. Some servers answer one request at a time.
const OPEN_TIMEOUT: Duration = Duration::from_secs(4);

/// Receives the error of a failed transfer. The error is sent before the waiting readers are woken.
pub(super) type Failure = oneshot::Receiver<ReadError>;

/// Begins a transfer with a run of plain bytes.
pub(super) fn follow(read: &Arc<Read>, range: Range<u64>, run: Run, memory: Reservation) {
    let stripes: &[Option<Stripe>] = match run.stripe {
        // One transfer suffices if the run has both stripes, or if the reader is a peer that has requested only one.
        Some(stripe) if read.resolved.stripe.is_none() => &[Some(stripe), Some(stripe.other())],
        stripe => &[stripe],
    };
    let range = range.start..range.end.min(run.rest.end);
    drive(Transfer::group(read, &range, stripes, &Some(Arc::new(memory))), Some(run));
}

/// Begins a transfer of frames for the missing bytes of `range`.
pub(super) fn fill(read: &Arc<Read>, range: Range<u64>) -> Failure {
    let stripe = read.resolved.stripe;
    let range = read.first_slice(range);
    let range = read.align(read.download.plan().before_next_transfer(range, stripe));
    drive(Transfer::group(read, &range, &[stripe], &None), None)
}

/// Runs the transfers of one range in a task. The first one begins with the run `first`.
fn drive(transfers: Vec<Transfer>, first: Option<Run>) -> Failure {
    let (task, failure) = fill_range(transfers, first);
    tokio::spawn(task);
    failure
}

/// Like [`drive`], but returns the task and does not spawn it.
fn fill_range(mut transfers: Vec<Transfer>, mut first: Option<Run>) -> (impl Future<Output = ()>, Failure) {
    let read = Arc::clone(&transfers[0].read);
    let memory = transfers[0].memory.clone();
    let (failed, failure) = oneshot::channel();
    let task = async move {
        if let Some(verifier) = &read.resolved.verifier {
            verifier.begin().await;
        }
        loop {
            match try_join_all(transfers.iter_mut().map(|transfer| transfer.run(first.take()))).await {
                Ok(_) | Err(Stop::Unwanted) => return,
                Err(Stop::Failed(error)) => {
                    tracing::debug!(name = %read.object().name, %error, "a transfer ends early");
                    let is_final = match error {
                        ReadError::Origin(OriginError::Changed | OriginError::Gone) => true,
                        ReadError::Broken => !read.is_framed(),
                        _ => false,
                    };
                    if is_final {
                        *read.download.final_error.lock() = Some((Instant::now(), error.clone()));
                    }
                    _ = failed.send(error);
                    return;
                }
                Err(Stop::Regroup(stripes)) => {
                    let start = transfers.iter().map(|transfer| transfer.progress.position()).min();
                    let end = transfers[0].range.end;
                    // The new transfers exist before the old ones end, so that no reader begins one of its own.
                    transfers = Transfer::group(&read, &(start.unwrap_or(end)..end), stripes, &memory);
                }
            }
        }
    };
    (task.with_current_context(), failure)
}

/// The reason why the transfers of a range end before their last byte.
enum Stop {
    /// The readers have left.
    Unwanted,
    /// The route has changed. The rest comes by one transfer for each of these stripes.
    Regroup(&'static [Option<Stripe>]),
    Failed(ReadError),
}

impl From<ReadError> for Stop {
    fn from(error: ReadError) -> Self {
        Self::Failed(error)
    }
}

/// A fragment that is not stored yet.
enum Received {
    Bytes(Buffer),
    Frame((Fragment, Permit)),
}

struct Transfer {
    read: Arc<Read>,
    progress: Progress,
    range: Range<u64>,
    /// The only stripe of the range that it fetches.
    stripe: Option<Stripe>,
    pace: Pace,
    /// The memory of its plain bytes, until their readers have passed.
    memory: Option<Arc<Reservation>>,
    /// Present until a reader has reached a transfer that began ahead of it.
    ahead: Option<Ahead>,
    meter: Meter,
    probe: Option<Probe>,
    /// The end of the bytes that were kept for slow readers.
    kept_until: u64,
}

impl Transfer {
    fn group(
        read: &Arc<Read>,
        range: &Range<u64>,
        stripes: &[Option<Stripe>],
        memory: &Option<Arc<Reservation>>,
    ) -> Vec<Self> {
        let wanted = TRANSFER_BYTES.min(range.end.saturating_sub(range.start));
        let lacks_memory = memory.as_ref().is_some_and(|memory| memory.bytes() < wanted);
        // A widened transfer runs to its end as a download does, so the next ranges can wait for it.
        let intent = if read.is_widened(range) { Intent::Whole } else { read.resolved.intent };
        let transfer = |&stripe: &Option<Stripe>| {
            let range = stripe.map_or(range.start, |stripe| stripe.next(range.start))..range.end;
            let pace =
                Pace { intent, is_striped: stripe.is_some(), is_framed: read.is_framed(), lacks_memory };
            let progress = read.download.add_transfer(range.clone(), stripe, pace.reach());
            let read = Arc::clone(read);
            let memory = memory.clone();
            let kept_until = range.start;
            Self {
                read,
                progress,
                range,
                stripe,
                pace,
                memory,
                ahead: None,
                meter: Meter::default(),
                probe: None,
                kept_until,
            }
        };
        stripes.iter().map(transfer).collect()
    }

    /// Whether the tree hears of this transfer. The arbiter would take the progress of a further connection for that of the readers.
    fn is_in_tree(&self) -> bool {
        self.ahead.as_ref().is_none_or(|ahead| matches!(ahead.purpose, Purpose::FirstGap))
    }

    /// Tells the tree that the transfer waits for its source.
    fn waiting(&self, run: &Run) -> Option<Waiting<'_>> {
        if !self.is_in_tree() {
            return None;
        }
        run.attempt.waiting(if self.stripe.is_some() { self.stripe.as_slice() } else { &Stripe::BOTH })
    }

    /// Notes that `len` bytes of one chunk have arrived, from `position` on.
    fn note_received(&self, run: &Run, position: u64, len: usize) {
        run.attempt.note_alive();
        if self.is_in_tree() {
            run.attempt.note_progress(position, len, self.read.object().length);
        }
    }

    /// Returns the first byte that this transfer fetches from `position` on.
    fn next(&self, position: u64) -> u64 {
        self.stripe.map_or(position, |stripe| stripe.next(position))
    }

    /// Returns the bytes by which `position` may be ahead of the fastest reader.
    fn max_ahead(&self, position: u64, run: &Run) -> u64 {
        let in_flight = if let Body::Frames(frames) = &run.body { frames.in_flight() } else { 0 };
        match &self.ahead {
            Some(ahead) => ahead.max_bytes,
            None => self.pace.max_ahead(
                position - self.range.start,
                self.read.content.store().room_ahead(),
                in_flight,
            ),
        }
    }

    /// Returns the end of the fragment that begins at `position`: the next border of a chunk, or an earlier byte.
    fn fragment_end(&self, position: u64) -> u64 {
        let wanted_end = self.read.resolved.range.end;
        // The reader of a widened transfer must not wait for the extra bytes.
        let end = if position < wanted_end && self.read.is_widened(&self.range) {
            wanted_end
        } else {
            self.range.end
        };
        chunk_around(self.read.object(), position).end.min(end)
    }

    /// Fetches one fragment after the other.
    async fn run(&mut self, first: Option<Run>) -> Result<(), Stop> {
        if self.yields_stripe().await {
            return Ok(());
        }
        let mut position = self.range.start;
        let mut run = match first {
            Some(run) => run,
            None if self.range.is_empty() => return Ok(()),
            None => self.request(position, &mut self.read.retries(RETRY_TIMEOUT)).await?,
        };
        let mut hedge = Hedge::default();
        loop {
            run.seek(position);
            if position > self.range.start {
                self.pace_ahead(position).await;
            }
            // Far ahead of its reader, even the first fragment could be evicted, and would then need a new request.
            if position > self.range.start || self.ahead.is_some() {
                position = self.next_gap(position, &mut run).await.ok_or(Stop::Unwanted)?;
            }
            if position >= self.range.end {
                return Ok(());
            }
            // Two transfers that have met would both fetch all the rest.
            if self.read.is_framed() && !self.progress.claim(position) {
                self.progress.skip_to(self.range.end);
                return Ok(());
            }
            let next = position..self.fragment_end(position);
            let mut partial = None;
            let began = Instant::now();
            let received = tokio::select! {
                biased;
                received = self.receive(&mut run, &next, &mut partial, &mut hedge) => received?,
                () = self.unwanted() => {
                    run.body = Body::Closed;
                    self.store_start(position, partial, run.from).await?;
                    return Err(Stop::Unwanted);
                }
            };
            if next.end - next.start == CHUNK_LEN
                && let Some(budget) = self.hedge_budget(&run)
            {
                budget.hedges.note_chunk(began.elapsed());
            }
            let finding = self.measure(&run, &next, began.elapsed());
            let (fragment, memory) = self.store(position, received, run.from).await?;
            // This must precede `advance`. After its last fragment a transfer has no fastest reader, and all seem to be left behind.
            self.keep_for_slow_reader(next.end, run.from).await;
            position = self.next(run.rest.start);
            self.progress.advance(fragment, position, memory);
            if position >= self.range.end {
                return Ok(());
            }
            if let Some(finding) = finding {
                Box::pin(self.adapt(finding, position)).await;
            }
        }
    }

    /// Ends a new transfer of a stripe whose chunks are cached, or come with another transfer. Returns `true` if it has ended.
    ///
    /// A child may request its stripe of a range before this node's own client requests the range.
    async fn yields_stripe(&self) -> bool {
        if self.stripe.is_none() || self.read.is_framed() {
            return false;
        }
        let mut position = self.range.start;
        while position < self.range.end && !self.progress.hand_over(position) {
            let end = chunk_around(self.read.object(), position).end.min(self.range.end);
            if self.read.cached_until(position..end).await < end {
                return false;
            }
            position = self.next(end);
        }
        self.progress.skip_to(self.range.end);
        true
    }

    fn outlives_readers(&self) -> bool {
        self.read.is_widened(&self.range)
            || self.read.resolved.upstream.as_ref().is_some_and(|upstream| upstream.outlives_readers())
    }

    /// Waits until the readers have left, unless the transfer outlives them.
    async fn unwanted(&self) {
        if !self.outlives_readers() {
            self.progress.abandoned().await;
        }
        // The client may have been authorized meanwhile.
        if self.outlives_readers() {
            pending::<()>().await;
        }
    }

    /// Waits until a reader needs the next bytes that are not cached, and returns their position. That is the end of the range if
    /// the transfer has nothing more to fetch. Returns `None` if the readers have left.
    ///
    /// Cached bytes on the way are read from the run only then. So a reader that leaves inside them has cost nothing.
    async fn next_gap(&self, mut position: u64, run: &mut Run) -> Option<u64> {
        let Self { read, progress, range, stripe, .. } = self;
        let first = position;
        loop {
            let must_discard = position > first && !read.is_framed();
            let ahead = if must_discard { 0 } else { self.max_ahead(position, run) };
            if !progress.reader_reaches(position.saturating_sub(ahead)).await {
                if !self.outlives_readers() {
                    return None;
                }
                read.content.store().writable().await;
            }
            if run.skip > 0 && stripe.is_none() {
                progress.give_way(position).await;
            }
            // A response stays open in front of cached bytes, because a later request may be refused.
            let enough = if read.is_framed() { range.end.min(position + MIN_CACHED_RUN) } else { range.end };
            let gap = read.cached_until(position..enough).await;
            // Frames are skipped only by a new run. Plain bytes are discarded, unless they are all the rest.
            let costs_the_run = if read.is_framed() { !run.rest.is_empty() } else { gap == enough };
            if gap == position || costs_the_run && gap - position < MIN_CACHED_REST {
                return Some(position);
            }
            if gap == enough {
                // Only this transfer ends. That of the other stripe may be behind, with a reader that waits for it.
                progress.skip_to(range.end);
                return Some(range.end);
            }
            position = self.next(gap);
            run.seek(position);
            progress.skip_to(position);
            if position >= range.end {
                return Some(position);
            }
        }
    }

    /// Whether the fragment at `start` waits for a disk that is behind, which would otherwise drop it. A file of one chunk and the bytes
    /// of a short range do not wait: their clients want a quick answer, and they usually stay in memory until the disk has caught up.
    fn waits_for_disk(&self, start: u64) -> bool {
        let wanted = &self.read.resolved.range;
        let is_in_short_range = wanted.end - wanted.start < CHUNK_LEN && start < wanted.end;
        self.read.object().chunks() > 1 && !is_in_short_range
    }

    /// Stores and checks a fragment, and returns it for the readers.
    async fn store(
        &self,
        start: u64,
        received: Received,
        from: FetchedFrom,
    ) -> Result<(Fragment, Memory), ReadError> {
        let objects = self.read.content.objects();
        let object = self.read.object();
        let keep = self.read.keep_from(from);
        if keep == Keep::Disk && self.waits_for_disk(start) {
            self.read.content.store().writable().await;
        }
        self.read.ensure_digest().await?;
        let (fragment, memory) = match received {
            Received::Bytes(buffer) => (
                objects.write(object, start, buffer.freeze(), from, keep).await,
                self.memory.clone().map(Memory::Transfer),
            ),
            Received::Frame((fragment, _permit)) => {
                (objects.insert(object, fragment, keep).await, Some(Memory::Frame { _permit }))
            }
        };
        let (fragment, memory) = fragment.zip(memory).ok_or(ReadError::Broken)?;
        self.read.check(&fragment).await?;
        Ok((fragment, memory))
    }

    /// Stores the bytes that had arrived when the last reader left.
    async fn store_start(
        &self,
        start: u64,
        partial: Option<Partial>,
        from: FetchedFrom,
    ) -> Result<(), ReadError> {
        if let Some(data @ [_, ..]) = partial.as_ref().map(|partial| chunk::filled(&partial.buffer)) {
            // A reader that arrives meanwhile must not rely on this transfer for the rest.
            self.progress.truncate(start + data.len() as u64);
            let mut buffer = chunk::empty(data.len());
            buffer.extend_from_slice(data);
            self.store(start, Received::Bytes(buffer), from).await?;
        }
        Ok(())
    }
}
