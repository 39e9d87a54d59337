//! Sends the selected bytes to one client, segment by segment: from the store, or from a transfer.

use std::collections::VecDeque;
use std::future::ready;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use fabric_content::chunk::CHUNK_LEN;
use fabric_content::{Ahead, Fetched, FetchedFrom, Object, OriginAt, OriginError, OriginObject, Stripe};
use fabric_store::Keep;
use fabric_web::body::Validator;
use fabric_web::decision::Selection;
use fabric_web::sparse::chunk_around;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use node_budget::{PIECE_BYTES, Reservation};
use tokio::time::timeout;

use super::cache::Cache;
use super::client::STALL;
use super::download::{Position, TRANSFER_BYTES};
use super::objects::Segment;
use super::request::{Request, Role};
use super::source::{Incoming, ReadError, Source};
use super::transfer::{self, Gaps};
use crate::http::reader::READ_AHEAD;

/// Transfers that a reader begins for one byte before it gives up.
const ATTEMPTS: usize = 3;

pub(super) struct Reader {
    source: Arc<Source>,
    position: Position,
    /// The bytes that are not sent yet.
    rest: Range<u64>,
    /// The range of the last segment. While the budget is short, a segment is sent in pieces.
    last: Range<u64>,
    /// The only stripe that is sent, for a peer.
    stripe: Option<Stripe>,
    /// Whether the reader may wait for transfers and begin them. For a holder that is so only if it has a response of its own.
    may_wait: bool,
    /// The next chunks, which the disk reads already, with their indices.
    ahead: VecDeque<(u64, Ahead)>,
    /// The upstream response with the remaining bytes, if there was no memory to cache them. It is relayed to this client alone.
    relayed: Option<Box<Incoming>>,
    /// Present once the reader has met a gap.
    gaps: Option<Gaps>,
}

impl Reader {
    pub(super) fn new(
        cache: &Arc<Cache>,
        request: &Arc<Request>,
        selection: Selection,
        verified: Option<Object>,
    ) -> Self {
        let download = cache.downloads.of(&selection.record.object.name);
        let (stripe, mut rest) = (request.stripe_of(&selection), selection.range.clone());
        rest.start = stripe.map_or(rest.start, |stripe| stripe.next(rest.start));
        let position = download.add_reader(&rest);
        let source = Source {
            cache: Arc::clone(cache),
            request: Arc::clone(request),
            selection,
            verified,
            download,
            is_authorized: AtomicBool::new(false),
        };
        Self {
            source: Arc::new(source),
            position,
            rest,
            last: 0..0,
            stripe,
            may_wait: request.role != Role::Holder,
            ahead: VecDeque::new(),
            relayed: None,
            gaps: None,
        }
    }

    /// Returns the body with the selected bytes, and the source of the first ones. These are read now, so that a failure can still
    /// become a response.
    pub(super) async fn read(
        cache: &Arc<Cache>,
        request: &Arc<Request>,
        selection: &Selection,
        verified: &Option<Object>,
    ) -> Result<(FetchedFrom, Body), ReadError> {
        if let Some(bytes) = in_memory(cache, selection, verified) {
            return Ok((FetchedFrom::Memory, request.deliver(FetchedFrom::Memory, bytes).into()));
        }
        let mut reader = Self::new(cache, request, selection.clone(), verified.clone());
        let (from, first) = Box::pin(reader.next()).await?;
        Ok((from, reader.body(Some(first))))
    }

    /// Lets a response with just the selected bytes fill the object.
    pub(super) fn follow(self, response: Response, from: FetchedFrom, memory: Reservation) -> Self {
        transfer::begin(&self.source, response, from, memory);
        Self { may_wait: true, ..self }
    }

    /// Releases the bytes to the client, after those that were read `first`. An error cuts the connection, so that nobody takes a part for the whole.
    pub(super) fn body(self, first: Option<Bytes>) -> Body {
        self.source.is_authorized.store(true, Ordering::Relaxed);
        let rest = stream::try_unfold(self, async |mut reader| {
            if reader.rest.is_empty() {
                return Ok::<_, ReadError>(None);
            }
            let (_, bytes) = reader.next().await.inspect_err(|error| {
                let request = &reader.source.request;
                if reader.may_wait {
                    tracing::warn!(origin = request.site.name, path = request.http.path, %error, "a reader gets only a part of a file");
                }
            })?;
            Ok(Some((bytes, reader)))
        });
        Body::from_stream(stream::iter(first.map(Ok)).chain(rest))
    }

    /// Returns the next bytes, up to the end of their segment.
    async fn next(&mut self) -> Result<(FetchedFrom, Bytes), ReadError> {
        self.position.set(self.relayed.is_none().then_some(self.rest.start));
        self.request_later_gaps().await;
        let segment = self.segment(self.rest.start).await?;
        if self.source.verified.is_none() {
            self.source.check(&segment).await?;
        }
        self.last = segment.range();
        let Range { start, mut end } = self.rest;
        if self.stripe.is_some() {
            end = end.min(chunk_around(self.source.object(), start).end);
        }
        let bytes = self.source.cache.content.budget().lend(&segment.data, segment.slice(&(start..end)));
        let next = start + bytes.len() as u64;
        self.rest.start = self.stripe.map_or(next, |stripe| stripe.next(next));
        Ok((segment.from, self.source.request.deliver(segment.from, bytes)))
    }

    /// Returns a segment that has the byte at `position`.
    async fn segment(&mut self, position: u64) -> Result<Segment, ReadError> {
        let (source, start) = (Arc::clone(&self.source), self.source.selection.range.start);
        if !self.may_wait {
            return self.stored(position).await.ok_or(ReadError::NotCached);
        }
        for attempt in 0..=ATTEMPTS {
            if let Some(incoming) = &mut self.relayed {
                match Box::pin(relay(&source, incoming)).await {
                    Some(segment) => return Ok(segment),
                    None => self.relayed = None,
                }
                self.position.set(Some(position));
            }
            if let Some(segment) = source.download.wait(start, position).await {
                return Ok(segment);
            }
            if let Some(segment) = self.stored(position).await {
                return Ok(segment);
            }
            let lock = source.download.request_lock(position);
            let _alone = lock.lock().await;
            if attempt < ATTEMPTS && source.download.brings(start, position).is_none() {
                Box::pin(self.request_gap(position)).await?;
            }
        }
        Err(ReadError::Broken)
    }

    /// Begins a transfer for the gap at `position`. Without memory for one, requests all the rest for this reader alone.
    async fn request_gap(&mut self, position: u64) -> Result<(), ReadError> {
        let (source, rest) = (&self.source, position..self.rest.end);
        if source.selection.record.body.validator == Validator::Weak {
            return Err(ReadError::NotCached);
        }
        match source.cache.reserve(TRANSFER_BYTES.min(rest.end - rest.start)) {
            Some(memory) => {
                self.gaps = transfer::fill(source, position, memory).await?;
                self.request_later_gaps().await;
                Ok(())
            }
            // The peer gets its stripe elsewhere.
            None if self.stripe.is_some() => Err(ReadError::NotCached),
            None => {
                source.ensure_digest().await?;
                self.relayed = Some(Box::new(source.request_range(rest, None).await?));
                Ok(())
            }
        }
    }

    async fn request_later_gaps(&mut self) {
        if let Some(gaps) = self.gaps.as_mut().filter(|_| self.relayed.is_none()) {
            Box::pin(gaps.request(&self.source, &self.rest)).await;
        }
    }

    /// Returns a segment from this node's memory or disk.
    async fn stored(&mut self, position: u64) -> Option<Segment> {
        let Source { cache, verified, .. } = &*self.source;
        let (own, index) = (self.source.object(), position / CHUNK_LEN);
        let object = verified.as_ref().unwrap_or(own);
        if self.last.contains(&position)
            && let Some(segment) =
                verified.iter().chain([own]).find_map(|object| cache.objects.read_again(object, &self.last))
        {
            return Some(segment);
        }
        self.ahead.retain(|(ahead, _)| *ahead >= index);
        let mut segment = None;
        if let Some((_, ahead)) = self.ahead.pop_front_if(|(ahead, _)| *ahead == index) {
            segment = ahead
                .get()
                .await
                .ok()
                .and_then(|fetched| Segment::of(&fetched, &chunk_around(object, position)));
        }
        for object in verified.iter().chain([own]) {
            if segment.is_none() {
                segment = cache.objects.read(object, position).await;
            }
        }
        if segment.as_ref()?.from == FetchedFrom::Disk {
            let nowhere: Arc<dyn OriginObject> = Arc::new(Nowhere);
            let last = self.ahead.back().map_or(index, |(last, _)| *last);
            for next in last + 1..self.rest.end.div_ceil(CHUNK_LEN).min(index + 1 + READ_AHEAD) {
                self.ahead
                    .push_back((next, cache.content.fetch_ahead(object.chunk(next).ok()?, next, &nowhere)));
            }
        }
        segment
    }
}

/// Reads the next piece of a response that is not cached. `None` if it breaks off.
async fn relay(source: &Source, incoming: &mut Incoming) -> Option<Segment> {
    let (start, mut piece) = (incoming.position, vec![0; PIECE_BYTES]);
    while incoming.position == start {
        let len = timeout(STALL, incoming.read(&mut piece)).await.ok()??;
        source.cache.content.count_fetched(incoming.from, len);
    }
    // A copy, because the client's connection may hold many short pieces.
    Some(Segment {
        from: incoming.from,
        start,
        data: Bytes::copy_from_slice(&piece[..(incoming.position - start) as usize]),
    })
}

/// Returns the selected bytes if they need no reader: they lie in one chunk in memory, the budget has room for it, and no digest is left
/// to check.
fn in_memory(cache: &Cache, selection: &Selection, verified: &Option<Object>) -> Option<Bytes> {
    let Selection { record, range, .. } = selection;
    let object = verified.as_ref().unwrap_or(&record.object);
    let around = chunk_around(object, range.start);
    if range.end > around.end || record.body.digest().is_some() && verified.is_none() {
        return None;
    }
    let chunk = cache.store.in_memory(object.chunk(range.start / CHUNK_LEN).ok()?.as_name())?;
    let fetched = Fetched { chunk, from: FetchedFrom::Memory };
    let segment = Segment::of(&fetched, &around)?;
    let lent = cache.content.budget().lend(&segment.data, segment.slice(range));
    // Otherwise a reader looks the chunk up, and counts it.
    (lent.len() as u64 == range.end - range.start).then(|| {
        cache.content.count_fetched(fetched.from, fetched.chunk.bytes.len());
        lent
    })
}

/// The origin of chunks that are only looked for in the store.
struct Nowhere;

impl OriginObject for Nowhere {
    fn read(&self, _index: u64) -> BoxFuture<'_, Result<Bytes, OriginError>> {
        Box::pin(ready(Err(OriginError::Gone)))
    }

    fn keep(&self) -> Keep {
        Keep::Disk
    }

    fn length(&self) -> u64 {
        0
    }

    fn at(&self) -> OriginAt {
        OriginAt::ThisNode
    }
}
