//! Fills a range of an object from responses of the origin or of peers, while its readers read.
//!
//! A transfer follows its [route](Route): it continues at another peer after a move, and becomes two transfers if the stripes of the
//! object come from different peers. The module `ahead` adds transfers over further connections.

mod ahead;

use std::future::pending;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::response::Response;
use bytes::Bytes;
use fabric_content::chunk::{self, CHUNK_LEN};
use fabric_content::parallel::Meter;
use fabric_content::{Fault, FetchedFrom, Route, Stripe, claim};
use fabric_store::Buffer;
use fabric_web::sparse::chunk_around;
use futures_util::future::try_join_all;
use node_budget::Reservation;
use tokio::time::{Instant, timeout_at};

use super::client::STALL;
use super::download::{MAX_AHEAD, Progress};
use super::feed::Feed;
use super::objects::Segment;
use super::source::{ATTEMPTS, Incoming, ReadError, Source};
use super::upstream::Routed;
use ahead::Ahead;
pub(super) use ahead::Gaps;

/// How long readers wait for a whole segment before they get its start. For a range this begins short and doubles, because its reader
/// may want only a few bytes.
const PARTIAL: Duration = Duration::from_millis(100);
const FIRST_PARTIAL: Duration = Duration::from_millis(2);
/// So many bytes of a possible [seek](fabric_web::seek) pass piece by piece, at the reader's pace. Whole chunks follow.
pub(super) const SEEK_BYTES: u64 = 8 * CHUNK_LEN;
/// The shortest of those pieces, unless the source pauses.
const SEEK_PIECE: u64 = 32 << 10;
/// The transfer of a range reads ahead by this fraction of what it has brought.
const AHEAD_DIVISOR: u64 = 16;
/// A stripe of a whole object reads ahead by this fraction of the store's room for unread chunks.
const STRIPE_ROOM_DIVISOR: u64 = 4;
/// Cached bytes for which a transfer gives up its connection: if they are all the rest, and if a further request can skip them.
const MIN_CACHED_REST: u64 = 64 << 10;
const MIN_CACHED_RUN: u64 = 4 * CHUNK_LEN;
/// The shortest rest of a range for which a transfer splits into stripes.
const MIN_STRIPED: u64 = 2 * CHUNK_LEN;

/// Begins a transfer with the response to the client's own request.
pub(super) fn begin(source: &Arc<Source>, response: Response, from: FetchedFrom, memory: Reservation) {
    source.cache.grants.insert(&source.request.http, &source.selection.record);
    if let FetchedFrom::Node(node) = from {
        source.download.first_peer.get_or_init(|| node);
    }
    let range = source.selection.range.clone();
    spawn(source, range.clone(), source.incoming(response, from, range.start), memory);
}

/// Begins a transfer for the gap at `start`. Returns the later gaps, if they can be requested on their own.
pub(super) async fn fill(
    source: &Arc<Source>,
    start: u64,
    memory: Reservation,
) -> Result<Option<Gaps>, ReadError> {
    source.ensure_digest().await?;
    let (rest, stripe) = (start..source.selection.range.end, source.request.stripe_of(&source.selection));
    let object = source.verified.as_ref().unwrap_or(source.object());
    let gap = start..source.cache.objects.gap_end(object, rest.clone()).await;
    let incoming = source.request_range(gap.clone(), stripe).await?;
    let later = (incoming.can_seek && stripe.is_none()).then(|| Gaps::after(gap.end));
    // Otherwise each later gap would cost all the bytes before it again.
    spawn(source, if incoming.can_seek { gap } else { rest }, incoming, memory);
    Ok(later)
}

fn spawn(source: &Arc<Source>, range: Range<u64>, incoming: Incoming, memory: Reservation) {
    let stripes: &[Option<Stripe>] = match incoming.stripe {
        // A peer wants only this stripe.
        stripe if stripe.is_none() || source.request.stripe.is_some() => &[stripe],
        _ => &Stripe::BOTH.map(Some),
    };
    drive(Transfer::group(source, &range, stripes, &Arc::new(memory)), incoming);
}

/// Runs the transfers of one range in a task. The first one begins with `incoming`.
fn drive(mut transfers: Vec<Transfer>, incoming: Incoming) {
    let (source, memory) = (Arc::clone(&transfers[0].source), Arc::clone(&transfers[0].memory));
    tokio::spawn(async move {
        source.withdraw_digest().await;
        let mut first = Some(incoming);
        loop {
            match try_join_all(transfers.iter_mut().map(|transfer| transfer.run(first.take()))).await {
                Ok(_) | Err(Stop::Unwanted) => return,
                Err(Stop::Failed(error)) => {
                    return tracing::debug!(path = source.request.http.path, %error, "a transfer ends early");
                }
                Err(Stop::Regroup(stripes)) => {
                    let start = transfers.iter().map(|transfer| transfer.progress.position()).min();
                    let end = transfers[0].range.end;
                    // The new transfers exist before the old ones end, so that no reader begins one of its own.
                    transfers = Transfer::group(&source, &(start.unwrap_or(end)..end), stripes, &memory);
                }
            }
        }
    });
}

/// The reason why the transfers of a range end before their last byte.
enum Stop {
    /// The readers have left, or the next bytes are cached.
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

struct Transfer {
    source: Arc<Source>,
    progress: Progress,
    range: Range<u64>,
    /// The only stripe of the range that it fetches.
    stripe: Option<Stripe>,
    /// The bytes by which it may be ahead of its fastest reader.
    max_ahead: u64,
    /// The memory of its segments, until their readers have passed.
    memory: Arc<Reservation>,
    /// Present until a reader has reached a transfer that began ahead of it.
    ahead: Option<Ahead>,
    meter: Meter,
}

impl Transfer {
    fn group(
        source: &Arc<Source>,
        range: &Range<u64>,
        stripes: &[Option<Stripe>],
        memory: &Arc<Reservation>,
    ) -> Vec<Self> {
        let transfer = |&stripe: &Option<Stripe>| {
            let range = stripe.map_or(range.start, |stripe| stripe.next(range.start))..range.end;
            let progress = source.download.add_transfer(range.clone(), stripe, !source.selection.is_range);
            // A slow stripe does not hold up the other one. Only so can the arbiter see that it is slow.
            let max_ahead = match stripe.is_some() && !source.selection.is_range {
                true => MAX_AHEAD.max(source.cache.store.room_ahead() / STRIPE_ROOM_DIVISOR),
                false => MAX_AHEAD,
            };
            Self {
                source: Arc::clone(source),
                progress,
                range,
                stripe,
                max_ahead,
                memory: Arc::clone(memory),
                ahead: None,
                meter: Meter::default(),
            }
        };
        stripes.iter().map(transfer).collect()
    }

    /// Returns the route, unless the transfer is ahead. The arbiter takes its progress for that of the readers.
    fn route(&self) -> Option<&Route> {
        self.source.request.route.get().filter(|_| self.ahead.is_none())
    }

    /// Returns the first byte that this transfer fetches from `position` on.
    fn next(&self, position: u64) -> u64 {
        self.stripe.map_or(position, |stripe| stripe.next(position))
    }

    /// Fetches one segment after the other. A segment ends at the next border of a chunk.
    async fn run(&mut self, incoming: Option<Incoming>) -> Result<(), Stop> {
        let mut position = self.range.start;
        let mut incoming = match incoming {
            Some(incoming) => incoming,
            None if self.range.is_empty() => return Ok(()),
            None => self.request(position).await?,
        };
        loop {
            incoming.seek(position);
            if position > self.range.start {
                self.pace_ahead(position).await;
                position = self.next_gap(position, &mut incoming).await.ok_or(Stop::Unwanted)?;
            }
            if position >= self.range.end {
                return Ok(());
            }
            let next = position..chunk_around(self.source.object(), position).end.min(self.range.end);
            let mut buffer = chunk::empty((next.end - next.start) as usize);
            let began = Instant::now();
            tokio::select! {
                biased;
                received = self.receive(&mut incoming, &next, &mut buffer) => received?,
                () = self.unwanted() => {
                    let from = incoming.from;
                    drop(incoming);
                    self.store_start(position, chunk::filled(&buffer), from).await?;
                    return Err(Stop::Unwanted);
                }
            }
            let finding = self.meter.observe(Instant::now(), next.end - next.start, began.elapsed());
            let segment = self.store(position, buffer.freeze(), incoming.from).await?;
            position = self.next(next.end);
            self.progress.advance(segment, position, &self.memory);
            if position >= self.range.end {
                return Ok(());
            }
            if let Some(finding) =
                finding.filter(|_| incoming.from == FetchedFrom::Origin && incoming.can_seek)
            {
                Box::pin(self.adapt(finding, position)).await;
            }
        }
    }

    /// Whether the transfer goes on to its end after its readers have left.
    fn outlives_readers(&self) -> bool {
        let Source { cache, selection, is_authorized, .. } = &*self.source;
        !selection.is_range
            && selection.range.end <= cache.max_unattended
            && is_authorized.load(Ordering::Relaxed)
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

    /// Requests the bytes from `position` on.
    async fn request(&self, position: u64) -> Result<Incoming, Stop> {
        if let Some((route, stripe)) = self.route().zip(self.stripe)
            && route.source(stripe).await == claim::Source::Origin
        {
            return Err(Stop::Regroup(&[None]));
        }
        let incoming = self.source.request_range(position..self.range.end, self.stripe).await?;
        if self.stripe.is_some() && incoming.from == FetchedFrom::Origin {
            return Err(Stop::Regroup(&[None]));
        }
        Ok(incoming)
    }

    /// Closes a response, and requests the bytes that it has not brought.
    async fn replace(&self, incoming: &mut Incoming) -> Result<(), Stop> {
        incoming.body = Feed::Closed;
        *incoming = self.request(incoming.position).await?;
        Ok(())
    }

    /// Waits until a reader needs the next bytes that are not cached, and returns their position. `None`: the transfer is to end.
    ///
    /// Cached bytes on the way are read from the response only then. So a reader that leaves inside them has cost nothing.
    async fn next_gap(&self, mut position: u64, incoming: &mut Incoming) -> Option<u64> {
        let Self { source, progress, range, stripe, .. } = self;
        let (cache, is_range) = (&source.cache, source.selection.is_range);
        let mut ahead = if let Some(ahead) = &self.ahead {
            ahead.max_bytes
        } else if is_range && stripe.is_none() {
            MAX_AHEAD.min((position - range.start) / AHEAD_DIVISOR)
        } else {
            self.max_ahead
        };
        loop {
            if !progress.reader_reaches(position.saturating_sub(ahead)).await {
                if !self.outlives_readers() {
                    return None;
                }
                cache.store.caught_up().await;
            }
            if incoming.skip > 0 && stripe.is_none() {
                progress.give_way(position).await;
            }
            let enough = if incoming.can_seek { range.end.min(position + MIN_CACHED_RUN) } else { range.end };
            let gap = cache.objects.cached_until(source.object(), position..enough).await;
            if gap == position || gap == enough {
                return (gap == position || gap - position < MIN_CACHED_REST).then_some(position);
            }
            (position, ahead) = (self.next(gap), 0);
            incoming.seek(position);
            progress.skip_to(position);
            if position >= range.end {
                return Some(position);
            }
        }
    }

    /// Stores and checks a segment, and returns it for the readers.
    async fn store(&self, start: u64, bytes: Bytes, from: FetchedFrom) -> Result<Segment, ReadError> {
        let source = &self.source;
        source.ensure_digest().await?;
        let segment =
            source.cache.objects.write(source.object(), start, bytes, from).await.ok_or(ReadError::Broken)?;
        source.check(&segment).await?;
        Ok(segment)
    }

    /// Stores the bytes that had arrived when the last reader left.
    async fn store_start(&self, start: u64, data: &[u8], from: FetchedFrom) -> Result<(), ReadError> {
        if !data.is_empty() {
            let mut bytes = chunk::empty(data.len());
            bytes.extend_from_slice(data);
            self.store(start, bytes.freeze(), from).await?;
        }
        Ok(())
    }

    /// Appends the bytes of `range` to `buffer`. If the response breaks off or the route moves, requests the rest.
    async fn receive(
        &self,
        incoming: &mut Incoming,
        range: &Range<u64>,
        buffer: &mut Buffer,
    ) -> Result<(), Stop> {
        let stripe = [Stripe::at(range.start)];
        let (mut failures, mut is_first, mut shown) = (0, true, range.start);
        loop {
            let before = incoming.position;
            // A request that cannot be narrowed stays with its peer, as long as that is the source of any stripe.
            let stripes: &[Stripe] =
                if incoming.can_seek || self.stripe.is_some() { &stripe } else { &Stripe::BOTH };
            // Without ranges, a peer would have to send all earlier bytes too.
            let may_move = |Routed(node): &Routed| node.is_some() || incoming.can_seek;
            let peer = self.route().zip(incoming.routed.filter(may_move).map(|Routed(node)| node));
            if let Some((route, node)) = peer.filter(|_| std::mem::take(&mut is_first)) {
                if self.stripe.is_none()
                    && incoming.can_seek
                    && route.is_split()
                    && self.range.end - range.start > MIN_STRIPED
                {
                    return Err(Stop::Regroup(&[Some(Stripe::Even), Some(Stripe::Odd)]));
                }
                if range.start > self.range.start && !route.uses(node, stripes) {
                    self.replace(incoming).await?;
                    continue;
                }
            }
            let moved = async {
                match peer {
                    Some((route, node)) => route.abandoned(node, stripes).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                is_complete = self.copy(incoming, range, buffer, &mut shown) => {
                    if is_complete {
                        return Ok(());
                    }
                    failures = if incoming.position > before { 1 } else { failures + 1 };
                    if failures > ATTEMPTS {
                        return Err(ReadError::Broken.into());
                    }
                    self.source.request.blame(incoming.from, Fault::BrokeOff);
                }
                () = moved => {}
            }
            self.replace(incoming).await?;
        }
    }

    /// Reads the body into `buffer` up to the end of `range`. Returns `false` if the body breaks off.
    ///
    /// Readers get bytes early if the source is slow, or if they may be seeking. `shown` is the end of those bytes.
    async fn copy(
        &self,
        incoming: &mut Incoming,
        range: &Range<u64>,
        buffer: &mut Buffer,
        shown: &mut u64,
    ) -> bool {
        // A short range is probably wanted whole.
        let is_probing = self.source.selection.is_range
            && range.start - self.range.start < CHUNK_LEN
            && range.end < self.range.end;
        let mut pause = if is_probing { FIRST_PARTIAL } else { PARTIAL };
        let mut show_at = Instant::now() + pause;
        let Source { selection, request, .. } = &*self.source;
        // Only the download of a whole object requests stripes.
        let may_seek = selection.may_be_seek()
            && self.ahead.is_none()
            && request.stripe.is_none()
            && range.start - selection.range.start < SEEK_BYTES;
        let stripe = [Stripe::at(range.start)];
        let waiting = || {
            self.route()
                .map(|route| route.waiting(if self.stripe.is_some() { &stripe } else { &Stripe::BOTH }))
        };
        let mut demand = waiting();
        while incoming.position < range.end {
            let news = incoming.position - *shown;
            if !may_seek || news < SEEK_PIECE {
                let deadline = if news > 0 { show_at } else { Instant::now() + STALL };
                match timeout_at(deadline, self.read(incoming, buffer)).await {
                    Ok(Some(())) => continue,
                    Err(_) if news > 0 => pause = PARTIAL.min(2 * pause),
                    _ => return false,
                }
            }
            let data = Bytes::copy_from_slice(&chunk::filled(buffer)[(*shown - range.start) as usize..]);
            self.progress.show(Segment { from: incoming.from, start: *shown, data });
            (*shown, show_at) = (incoming.position, Instant::now() + pause);
            if may_seek {
                // A source is not slow because a reader is.
                drop(demand);
                let ahead = (incoming.position - selection.range.start) / AHEAD_DIVISOR;
                // Without readers, the caller ends this wait.
                while !self.progress.reader_reaches(incoming.position - ahead).await {
                    self.progress.reader_arrives().await;
                }
                demand = waiting();
            }
        }
        true
    }

    /// Skips the body's next bytes, or appends them to `buffer`. `None` if the body breaks off. Cancel safe.
    async fn read(&self, incoming: &mut Incoming, buffer: &mut Buffer) -> Option<()> {
        let position = incoming.position;
        let len = incoming.read(buffer.spare()).await?;
        if incoming.position > position {
            buffer.advance(len);
        } else {
            self.source.cache.content.count_fetched(incoming.from, len);
        }
        self.route().inspect(|route| route.received(position, len, self.source.object().length));
        Some(())
    }
}
