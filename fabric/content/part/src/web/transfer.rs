//! One response of an origin or a peer, which fills a range of an object while its readers read.

use std::mem::take;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use axum::body::BodyDataStream;
use axum::http::{StatusCode, header};
use axum::response::Response;
use bytes::{Buf as _, Bytes, BytesMut};
use fabric_content::chunk::{self, CHUNK_LEN};
use fabric_content::{FetchedFrom, Object};
use fabric_web::Part;
use fabric_web::body::Validator;
use fabric_web::decision::Selection;
use fabric_web::sha256::Check;
use fabric_web::sparse::chunk_around;
use futures_util::StreamExt as _;
use headers::HeaderMapExt as _;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::cache::Cache;
use super::client::STALL;
use super::download::{Download, MAX_AHEAD, Progress};
use super::error::UpstreamError;
use super::objects::Segment;
use super::request::Request;

/// How long readers wait for a whole segment before they get its start. For a range this begins short and doubles, because its reader
/// may want only a few bytes.
const PARTIAL: Duration = Duration::from_millis(100);
const FIRST_PARTIAL: Duration = Duration::from_millis(2);
/// The transfer of a range reads ahead by this fraction of what it has brought.
const AHEAD_DIVISOR: u64 = 16;
/// Cached bytes for which a transfer gives up its connection: if they are all the rest, and if a further request can skip them.
const MIN_CACHED_REST: u64 = 64 << 10;
const MIN_CACHED_RUN: u64 = 4 * CHUNK_LEN;
/// How long the paused transfer of a signed range keeps its connection for the next reader. Hadoop's S3A requests all the rest of a
/// file and leaves after its split. The next split begins there, and its own request would fetch the buffered bytes again.
const LINGER: Duration = Duration::from_secs(2);
/// A reader that leaves before so many bytes has only probed the file. Socket buffers take about half of them unread.
const MIN_SPLIT: u64 = 8 * CHUNK_LEN;
/// Requests in a row that may bring no new byte.
const ATTEMPTS: usize = 3;
/// The longest `Retry-After` that a transfer waits for, in seconds. Readers would not wait longer.
const MAX_RETRY_S: u64 = 30;

/// The reason why a reader does not get the next bytes.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error(transparent)]
    Upstream(#[from] UpstreamError),
    #[error("the origin does not send the rest of this version: it answers {0}")]
    Other(StatusCode),
    #[error("the responses of the origin break off")]
    Broken,
    #[error("the body does not have the digest that the origin gives for it")]
    WrongDigest,
    #[error("the cached bytes of this node end here")]
    NotCached,
}

/// The bytes that a client reads, with the request by which the missing ones are fetched.
pub(super) struct Source {
    pub(super) cache: Arc<Cache>,
    pub(super) request: Arc<Request>,
    pub(super) selection: Selection,
    /// The object whose bytes were found to have the body's digest. It may belong to another URL, and is read first.
    pub(super) verified: Option<Object>,
    pub(super) download: Arc<Download>,
}

/// The body of a response with bytes of the object.
struct Incoming {
    body: BodyDataStream,
    from: FetchedFrom,
    /// Bytes that come next and are not wanted, because they are cached. Also, an origin without ranges begins anew, and so does a signed range.
    skip: u64,
    /// Bytes that have come, and are in no segment yet.
    rest: Bytes,
    /// Whether a further request can begin at any byte.
    can_seek: bool,
}

impl Source {
    /// Returns the object that transfers fill.
    pub(super) fn object(&self) -> &Object {
        &self.selection.record.object
    }

    /// Begins a transfer with the response to the client's own request.
    pub(super) fn begin(
        self: &Arc<Self>,
        response: Response,
        from: FetchedFrom,
        memory: OwnedSemaphorePermit,
    ) {
        self.spawn(self.selection.range.clone(), self.incoming(response, from, 0), Some(memory));
    }

    /// Begins a transfer for the gap at `start`.
    pub(super) async fn fill(self: &Arc<Self>, start: u64) -> Result<(), ReadError> {
        if self.selection.record.body.validator == Validator::Weak {
            return Err(ReadError::NotCached);
        }
        self.ensure_digest().await?;
        let rest = start..self.selection.range.end;
        let gap = start
            ..self.cache.objects.gap_end(self.verified.as_ref().unwrap_or(self.object()), rest.clone()).await;
        let incoming = self.request_range(gap.clone()).await?;
        // Otherwise each later gap would cost all the bytes before it again.
        self.spawn(if incoming.can_seek { gap } else { rest }, incoming, None);
        Ok(())
    }

    fn spawn(self: &Arc<Self>, range: Range<u64>, incoming: Incoming, memory: Option<OwnedSemaphorePermit>) {
        let progress = self.download.add_transfer(range.clone(), !self.selection.is_range);
        let transfer = Transfer { source: Arc::clone(self), progress, range };
        tokio::spawn(async move {
            if let Err(error) = transfer.run(incoming).await {
                tracing::debug!(path = transfer.source.request.http.path, %error, "a transfer ends early");
            }
            drop(memory);
        });
    }

    /// Requests a range with the client's own request. That stays as it is if the origin accepts no other range.
    async fn request_range(&self, range: Range<u64>) -> Result<Incoming, ReadError> {
        let request = &*self.request;
        let (mut narrows, mut may_pause, mut status) = (!request.http.fixes_range(), true, StatusCode::OK);
        for _ in 0..=ATTEMPTS {
            let mut headers = request.http.headers.clone();
            if let Some(range) = headers::Range::bytes(range.clone()).ok().filter(|_| narrows) {
                headers.typed_insert(range);
            }
            let (response, from) = self.cache.upstream.fetch(request, &headers).await?;
            status = response.status();
            if let Ok(part) = Part::of(status, response.headers())
                && part.body == self.selection.record.body
                && part.range.contains(&range.start)
            {
                let incoming = self.incoming(response, from, range.start - part.range.start);
                return Ok(Incoming {
                    can_seek: narrows && status == StatusCode::PARTIAL_CONTENT,
                    ..incoming
                });
            }
            let pause = response
                .headers()
                .get(header::RETRY_AFTER)
                .and_then(|pause| pause.to_str().ok()?.parse().ok());
            match (status.as_u16(), pause) {
                (429 | 503, Some(pause @ ..=MAX_RETRY_S)) if take(&mut may_pause) => {
                    sleep(Duration::from_secs(pause)).await
                }
                (400 | 403 | 416 | 501, _) if take(&mut narrows) => {}
                // A peer may have another version than the origin.
                (200..300, _) if request.blame(from) => {}
                _ => break,
            }
        }
        Err(ReadError::Other(status))
    }

    fn incoming(&self, response: Response, from: FetchedFrom, skip: u64) -> Incoming {
        let has_ranges = response.status() == StatusCode::PARTIAL_CONTENT
            || response.headers().get(header::ACCEPT_RANGES).is_some_and(|unit| unit == "bytes");
        let can_seek = has_ranges && !self.request.http.fixes_range();
        Incoming { body: response.into_body().into_data_stream(), from, skip, rest: Bytes::new(), can_seek }
    }

    /// Feeds a segment to the check of the body's digest, if it is a whole chunk. The last chunk passes only if the digest is right.
    /// Then other URLs may use the body. A wrong body is removed.
    pub(super) async fn check(&self, segment: &Segment) -> Result<(), ReadError> {
        let (record, cache) = (&self.selection.record, &self.cache);
        let is_chunk = || segment.range() == chunk_around(&record.object, segment.start);
        let Some(digest) = record.body.digest().filter(|_| is_chunk()) else { return Ok(()) };
        let mut check = self.download.check.lock().await;
        let check = check.get_or_insert_with(|| Check::new(digest, record.object.chunks()));
        let is_last = check.feed(segment.start / CHUNK_LEN, &segment.data);
        if check.has_failed() {
            if is_last {
                cache.store.remove_below(record.object.name.as_name()).await;
                cache.downloads.abandon(&record.object.name);
            }
            return Err(ReadError::WrongDigest);
        }
        if is_last && let Some(name) = self.request.site.digest_name(Some(digest)) {
            cache.records.replace(&name, Some(record), |_| true).await;
        }
        Ok(())
    }

    async fn ensure_digest(&self) -> Result<(), ReadError> {
        match self.download.check.lock().await.as_ref().is_some_and(Check::has_failed) {
            true => Err(ReadError::WrongDigest),
            false => Ok(()),
        }
    }

    /// Withdraws the object from other URLs, because it gets bytes that are not verified yet.
    async fn withdraw_digest(&self) {
        if let Some(name) = self.request.site.digest_name(self.selection.record.body.digest()) {
            self.cache.records.replace(&name, None, |verified| verified.object == *self.object()).await;
        }
    }
}

struct Transfer {
    source: Arc<Source>,
    progress: Progress,
    range: Range<u64>,
}

impl Transfer {
    /// Fetches one segment after the other. A segment ends at the next border of a chunk.
    async fn run(&self, mut incoming: Incoming) -> Result<(), ReadError> {
        let Self { source, progress, range } = self;
        let (cache, object, is_range) = (&source.cache, source.object(), source.selection.is_range);
        let outlives_readers = !is_range && object.length <= cache.max_unattended;
        source.withdraw_digest().await;
        let mut position = range.start;
        while position < range.end {
            if position > range.start {
                let Some(gap) = self.next_gap(position, &mut incoming, outlives_readers).await else {
                    return Ok(());
                };
                position = gap;
            }
            let next = position..chunk_around(object, position).end.min(range.end);
            let mut buffer = chunk::empty((next.end - next.start) as usize);
            tokio::select! {
                biased;
                received = self.receive(&mut incoming, &next, &mut buffer) => received?,
                () = progress.abandoned(), if !outlives_readers => {
                    let from = incoming.from;
                    drop(incoming);
                    return self.store_start(position, chunk::room(&mut buffer), from).await;
                }
            }
            let segment = self.store(position, buffer.freeze(), incoming.from).await?;
            position = next.end;
            progress.advance(segment, position);
        }
        Ok(())
    }

    /// Waits until a reader needs the next bytes that are not cached, and returns their position. `None`: the transfer is to end.
    ///
    /// Cached bytes on the way are read from the response only then. So a reader that leaves inside them has cost nothing.
    async fn next_gap(
        &self,
        mut position: u64,
        incoming: &mut Incoming,
        outlives_readers: bool,
    ) -> Option<u64> {
        let Self { source, progress, range } = self;
        let (cache, is_range) = (&source.cache, source.selection.is_range);
        let mut ahead =
            if is_range { MAX_AHEAD.min((position - range.start) / AHEAD_DIVISOR) } else { MAX_AHEAD };
        loop {
            while !progress.reader_reaches(position.saturating_sub(ahead)).await {
                if outlives_readers {
                    cache.store.caught_up().await;
                    break;
                }
                (is_range && !incoming.can_seek && position - range.start >= MIN_SPLIT).then_some(())?;
                timeout(LINGER, progress.reader_arrives()).await.ok()?;
            }
            if incoming.skip > 0 {
                progress.give_way(position).await;
            }
            let enough = if incoming.can_seek { range.end.min(position + MIN_CACHED_RUN) } else { range.end };
            let gap = cache.objects.cached_until(source.object(), position..enough).await;
            if gap == position || gap == enough {
                return (gap == position || gap - position < MIN_CACHED_REST).then_some(position);
            }
            incoming.skip += gap - position;
            (position, ahead) = (gap, 0);
            progress.skip_to(position);
        }
    }

    /// Stores and checks a segment, and returns it for the readers.
    async fn store(&self, start: u64, bytes: Bytes, from: FetchedFrom) -> Result<Segment, ReadError> {
        let source = &self.source;
        let received = Segment { from, start, data: chunk::data(&bytes).ok_or(ReadError::Broken)? };
        source.ensure_digest().await?;
        let stored = source.cache.objects.write(source.object(), start, bytes, from).await;
        if stored.is_none() && source.request.blame(from) {
            return Err(ReadError::Broken);
        }
        let segment = stored.unwrap_or(received);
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

    /// Appends the bytes of `range` to `buffer`. If the response breaks off, requests the rest.
    async fn receive(
        &self,
        incoming: &mut Incoming,
        range: &Range<u64>,
        buffer: &mut BytesMut,
    ) -> Result<(), ReadError> {
        let length = (range.end - range.start) as usize;
        let (mut filled, mut shown, mut failures) = (0, 0, 0);
        // A segment that ends the range is wanted whole.
        let is_probing = self.source.selection.is_range
            && range.start - self.range.start < CHUNK_LEN
            && range.end < self.range.end;
        let mut pause = if is_probing { FIRST_PARTIAL } else { PARTIAL };
        let mut show_at = Instant::now() + pause;
        loop {
            let skipped = incoming.skip.min(incoming.rest.len() as u64) as usize;
            if skipped > 0 {
                self.source.cache.content.count_fetched(incoming.from, skipped);
                incoming.rest.advance(skipped);
                incoming.skip -= skipped as u64;
            }
            let taken = incoming.rest.split_to(incoming.rest.len().min(length - filled));
            buffer.extend_from_slice(&taken);
            filled += taken.len();
            if filled == length {
                return Ok(());
            }
            failures = if taken.is_empty() { failures } else { 0 };
            let until = if shown < filled { show_at } else { Instant::now() + STALL };
            match timeout_at(until, incoming.body.next()).await {
                Ok(Some(Ok(data))) => incoming.rest = data,
                Err(_) if shown < filled => {
                    let data = Bytes::copy_from_slice(chunk::room(buffer));
                    self.progress.show(Segment { from: incoming.from, start: range.start, data });
                    pause = PARTIAL.min(2 * pause);
                    (shown, show_at) = (filled, Instant::now() + pause);
                }
                _ if failures == ATTEMPTS => return Err(ReadError::Broken),
                _ => {
                    failures += 1;
                    self.source.request.blame(incoming.from);
                    *incoming =
                        self.source.request_range(range.start + filled as u64..self.range.end).await?;
                }
            }
        }
    }
}
