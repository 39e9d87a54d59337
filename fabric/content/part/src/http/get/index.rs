//! Caches an *index*, a body without a length or a strong validator, while it passes to its client. Only a complete body gets a record.

use std::sync::Arc;

use axum::body::{Body, BodyDataStream};
use axum::response::Response;
use fabric_content::FetchedFrom;
use fabric_content::chunk::{self, CHUNK_LEN};
use fabric_store::Keep;
use fabric_web::Record;
use fabric_web::decision::Selection;
use fabric_web::evidence::Occasion;
use futures_util::{StreamExt as _, stream};
use headers::{ContentLength, HeaderMapExt as _};
use naming::Digest;
use node_budget::Reservation;

use crate::http::cache::Cache;
use crate::http::message::fetched::{Fetched, Head};
use crate::http::request::ClientRequest;

/// Memory that is reserved to buffer an index while it streams to its client.
pub(super) const INDEX_BYTES: u64 = 2 * CHUNK_LEN;

/// An index that is being cached.
pub(super) struct Index {
    cache: Arc<Cache>,
    request: Arc<ClientRequest>,
    record: Record,
    from: FetchedFrom,
    head: Head,
    /// The content id in the object's name: the body's digest if it fits in one chunk, or else random. `None` until the first chunk is stored.
    id: Option<Vec<u8>>,
    stored: u64,
    /// The received bytes that are not stored yet.
    buffer: Vec<u8>,
    _memory: Reservation,
}

impl Index {
    /// Returns the response, with a body that is cached as the client reads it. `record` has no content id or length yet; both are set later.
    pub(super) async fn follow(
        cache: &Arc<Cache>,
        request: &Arc<ClientRequest>,
        record: Record,
        fetched: Fetched,
        memory: Reservation,
    ) -> Response {
        let index = Self {
            cache: Arc::clone(cache),
            request: Arc::clone(request),
            record,
            from: fetched.from,
            head: fetched.head(),
            id: None,
            stored: 0,
            buffer: Vec::new(),
            _memory: memory,
        };
        let response = fetched.response;
        let length = response.headers().typed_get().map(|ContentLength(length)| length);
        if length == Some(0) {
            // Store an empty index now, because hyper never polls an empty body.
            Box::pin(index.store(true)).await;
            return response;
        }
        let pass = move |(mut body, mut index): (BodyDataStream, Option<Self>)| async move {
            let data = body.next().await.transpose()?;
            if let Some(mut filling) = index.take() {
                filling.buffer.extend_from_slice(data.as_deref().unwrap_or_default());
                // Treat the body as complete at its `Content-Length`, because hyper then stops polling and the end of the stream is never seen.
                let is_complete =
                    data.is_none() || length == Some(filling.stored + filling.buffer.len() as u64);
                index = filling.store(is_complete).await;
            }
            Ok::<_, axum::Error>(data.map(|data| (data, (body, index))))
        };
        response
            .map(|body| Body::from_stream(stream::try_unfold((body.into_data_stream(), Some(index)), pass)))
    }

    /// Stores the full chunks in the buffer. If `is_complete`, also stores the last chunk and the record.
    /// Returns `None` once caching has finished or was abandoned.
    async fn store(mut self, is_complete: bool) -> Option<Self> {
        while self.buffer.len() as u64 > CHUNK_LEN {
            // The first chunk is stored before the whole content is known, so a long index gets a random id instead of its digest.
            self.id.get_or_insert_with(|| fastrand::u128(..).to_le_bytes().to_vec());
            self.store_chunk().await?;
        }
        if !is_complete {
            return Some(self);
        }
        self.id.get_or_insert_with(|| Digest::of(&self.buffer).as_bytes().to_vec());
        let record = self.store_chunk().await?;
        let Self { cache, request, head, .. } = self;
        let known = cache.records.lookup(&request.http).await;
        let selection = Selection::without_bytes(record.succeeding(known.as_ref()));
        cache
            .access
            .learn(&request, Occasion::Admission(&selection), head.evidence(request.arrival()), None)
            .await;
        let record = selection.record;
        // Remove the old version of a multi-chunk index without validators. Each request stores another version, and together they would evict other
        // objects. Keep a version that still has a reader, because that download could not be resumed.
        if let Some(old) = known.filter(|known| {
            known.object != record.object
                && known.object.chunks() > 1
                && !known.has_validator()
                && !cache.content.downloads().has(&known.object)
        }) {
            (0..old.object.chunks())
                .filter_map(|index| old.object.chunk(index).ok())
                .for_each(|name| cache.store.remove(name.as_name()));
        }
        None
    }

    /// Stores the next chunk, and returns the record that the index would have if this chunk were its last.
    /// Returns `None` if the index is too long to cache or the write fails.
    async fn store_chunk(&mut self) -> Option<Record> {
        let length = self.buffer.len().min(CHUNK_LEN as usize);
        let range = self.stored..self.stored + length as u64;
        let record = self.record.with_content(&self.request.http.key, self.id.as_ref()?, range.end)?;
        let objects = self.cache.content.objects();
        if range.end > self.cache.max_unattended {
            return None;
        }
        // Write the chunk only if it is missing; that of an unchanged index is cached already. The read counts as a use, which delays eviction.
        if length > 0 && objects.read(&record.object, range.start).await.is_none() {
            let mut bytes = chunk::empty(length);
            bytes.extend_from_slice(&self.buffer[..length]);
            objects.write(&record.object, range.start, bytes.freeze(), self.from, Keep::Disk).await?;
        }
        self.buffer.drain(..length);
        self.stored = range.end;
        Some(record)
    }
}
