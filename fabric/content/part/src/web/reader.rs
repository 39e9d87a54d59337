//! Sends a copy to one client, chunk by chunk: from the store, or from a transfer.

use std::collections::VecDeque;
use std::future::ready;
use std::ops::Range;
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use fabric_content::chunk::{self, CHUNK_LEN};
use fabric_content::{Ahead, FetchedFrom, OriginError, OriginObject};
use fabric_store::Keep;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use tokio::sync::OwnedSemaphorePermit;

use super::copies::Copy;
use super::download::{Data, Position};
use super::request::Role;
use super::transfer::{ReadError, Source};
use super::{Request, Web};
use crate::http::reader::{READ_AHEAD, frame};

/// Transfers that a reader begins for one chunk before it gives up.
const ATTEMPTS: usize = 3;

pub(super) struct Reader {
    source: Arc<Source>,
    position: Position,
    /// The bytes of the extent that are not sent yet.
    rest: Range<u64>,
    /// The next chunks, which the disk reads already, with their indices.
    ahead: VecDeque<(u64, Ahead)>,
}

impl Reader {
    pub(super) fn new(web: &Arc<Web>, request: &Arc<Request>, copy: Copy) -> Self {
        let download = web.downloads.of(&copy.extent.object.name);
        let (position, rest) = (download.add_reader(copy.chunks().start), copy.bytes());
        let source = Arc::new(Source { web: Arc::clone(web), request: Arc::clone(request), copy, download });
        Self { source, position, rest, ahead: VecDeque::new() }
    }

    /// Returns the body with a copy, and where its first bytes come from. These are read now, so that a failure can still become a reply.
    pub(super) async fn read(
        web: &Arc<Web>,
        request: &Arc<Request>,
        copy: &Copy,
    ) -> Result<(FetchedFrom, Body), ReadError> {
        if let Some(bytes) = in_memory(web, request, copy) {
            return Ok((FetchedFrom::Memory, bytes.into()));
        }
        let mut reader = Self::new(web, request, copy.clone());
        let (from, first) = Box::pin(reader.next()).await?;
        Ok((from, reader.body(Some(first))))
    }

    /// Lets a reply with just the wanted bytes fill the copy, and returns the body that follows it.
    pub(super) fn follow(self, reply: Body, from: FetchedFrom, slot: OwnedSemaphorePermit) -> Body {
        self.source.begin(reply, from, slot);
        self.body(None)
    }

    /// An error cuts the connection, so that nobody takes a part for the whole.
    fn body(self, first: Option<Bytes>) -> Body {
        let rest = stream::try_unfold(self, async |mut reader| {
            if reader.rest.is_empty() {
                return Ok::<_, ReadError>(None);
            }
            let (_, bytes) = reader.next().await.inspect_err(|error| {
                let request = &reader.source.request;
                if !matches!(error, ReadError::NoCopy) {
                    tracing::warn!(origin = request.site.name, path = request.path, %error, "a reader gets only a part of a file");
                }
            })?;
            Ok(Some((bytes, reader)))
        });
        Body::from_stream(stream::iter(first.map(Ok)).chain(rest))
    }

    /// Returns the next bytes, up to the end of their chunk.
    async fn next(&mut self) -> Result<Data, ReadError> {
        let (index, start) = (self.rest.start / CHUNK_LEN, (self.rest.start % CHUNK_LEN) as usize);
        self.position.set(Some(index));
        let (from, data) = self.chunk(index, start).await?;
        let copy = &self.source.copy;
        if data.len() == copy.extent.object.chunk_len(index) && copy.checked.is_none() {
            self.source.check(index, &data).await?;
        }
        let end = (self.rest.end - index * CHUNK_LEN).min(data.len() as u64) as usize;
        self.rest.start += (end - start) as u64;
        let bytes = data.slice(start..end);
        Ok((from, if self.source.request.with_sources { frame(from, &bytes) } else { bytes }))
    }

    /// Returns a chunk, or a beginning of it with more than `known` bytes.
    async fn chunk(&mut self, index: u64, known: usize) -> Result<Data, ReadError> {
        let source = Arc::clone(&self.source);
        if source.request.role == Role::Holder {
            return self.stored(index).await.ok_or(ReadError::NoCopy);
        }
        for attempt in 0..=ATTEMPTS {
            if let Some(data) = source.download.wait(index, known).await {
                return Ok(data);
            }
            if let Some(data) = self.stored(index).await {
                return Ok(data);
            }
            let _alone = source.download.asking.lock().await;
            if attempt < ATTEMPTS && !source.download.brings(index) {
                Box::pin(source.fill(index)).await?;
            }
        }
        Err(ReadError::Broken)
    }

    /// Returns a chunk from this node's memory or disk.
    async fn stored(&mut self, index: u64) -> Option<Data> {
        let Source { web, copy, .. } = &*self.source;
        self.ahead.retain(|(ahead, _)| *ahead >= index);
        let mut fetched = match self.ahead.pop_front_if(|(ahead, _)| *ahead == index) {
            Some((_, ahead)) => ahead.get().await.ok(),
            None => web.content.local(&copy.object().chunk(index).ok()?).await,
        };
        if fetched.is_none() && *copy.object() != copy.extent.object {
            fetched = web.content.local(&copy.extent.object.chunk(index).ok()?).await;
        }
        let fetched = fetched?;
        if fetched.from == FetchedFrom::Disk {
            let nowhere: Arc<dyn OriginObject> = Arc::new(Nowhere);
            let last = self.ahead.back().map_or(index, |(last, _)| *last);
            for next in last + 1..copy.chunks().end.min(index + 1 + READ_AHEAD) {
                self.ahead.push_back((
                    next,
                    web.content.fetch_ahead(copy.object().chunk(next).ok()?, next, &nowhere),
                ));
            }
        }
        let data = chunk::data(&fetched.chunk.bytes)?;
        (data.len() == copy.object().chunk_len(index)).then_some((fetched.from, data))
    }
}

/// Returns the wanted bytes if they need no reader: they lie in one chunk in memory, and no digest is left to check.
fn in_memory(web: &Web, request: &Request, copy: &Copy) -> Option<Bytes> {
    let mut pieces = copy.object().pieces(copy.bytes());
    let piece = pieces.next()?;
    if pieces.next().is_some()
        || request.with_sources
        || copy.record.body.digest().is_some() && copy.checked.is_none()
    {
        return None;
    }
    let data = chunk::data(&web.content.in_memory(&copy.object().chunk(piece.chunk).ok()?)?.chunk.bytes)?;
    (piece.range.end <= data.len()).then(|| data.slice(piece.range))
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
}
