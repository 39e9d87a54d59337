//! The body of a reply: a range of an object, chunk by chunk.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use axum::body::Body;
use axum::http::HeaderValue;
use axum::response::Response;
use bytes::{BufMut as _, Bytes, BytesMut};
use fabric_content::chunk::{self, Piece};
use fabric_content::{Ahead, Content, Fetched, FetchedFrom, Object, OriginError, OriginObject};
use futures_util::stream;
use opentelemetry::Context;
use opentelemetry::trace::FutureExt as _;

/// Chunks that are fetched before the reader wants them. They wait in the node's store, so a slow reader holds one chunk only.
pub(crate) const READ_AHEAD: u64 = 4;

/// A callback that gets the error when a body breaks off.
pub(crate) type OnCut = Box<dyn Fn(&OriginError) + Send + Sync>;

/// An object that is read by one client.
pub(crate) struct Reader {
    pub(crate) content: Content,
    pub(crate) object: Object,
    pub(crate) origin: Arc<dyn OriginObject>,
    pub(crate) on_cut: OnCut,
    /// Whether the body has frames that tell where the bytes come from.
    pub(crate) with_sources: bool,
}

/// A read that is under way.
struct Reading {
    reader: Reader,
    pieces: Box<dyn Iterator<Item = Piece> + Send>,
    /// The first chunk, until it is sent.
    first: Option<Fetched>,
    /// Chunks that are fetched ahead.
    ahead: VecDeque<Ahead>,
    /// The chunks to fetch ahead. A distant peer needs more than [`READ_AHEAD`].
    window: u64,
    /// The next chunk to fetch ahead, and the end of the range in chunks.
    next: u64,
    end: u64,
    /// The trace of the request goes on until its last byte is sent.
    context: Context,
}

impl Reader {
    /// Returns the bytes of a range. `first` is its first chunk.
    pub(crate) fn body(self, range: Range<u64>, first: Fetched) -> Body {
        let begin = range.start / chunk::CHUNK_LEN;
        let reading = Reading {
            window: READ_AHEAD,
            next: begin + 1,
            end: range.end.div_ceil(chunk::CHUNK_LEN),
            pieces: Box::new(self.object.pieces(range)),
            reader: self,
            first: Some(first),
            ahead: VecDeque::new(),
            context: Context::current(),
        };
        Body::from_stream(stream::try_unfold(reading, |reading| {
            let context = reading.context.clone();
            reading.next().with_context(context)
        }))
    }
}

impl Reading {
    /// An error cuts the connection, so that nobody takes a part for the whole.
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, OriginError> {
        let Some(piece) = self.pieces.next() else { return Ok(None) };
        let reader = &self.reader;
        while self.next < self.end.min(piece.chunk + 1 + self.window) {
            if let Ok(name) = reader.object.chunk(self.next) {
                self.ahead.push_back(reader.content.fetch_ahead(name, self.next, &reader.origin));
            }
            self.next += 1;
        }
        let fetched = match self.first.take() {
            Some(first) => first,
            None => self.ahead.pop_front().ok_or(OriginError::Gone)?.get().await.inspect_err(|error| {
                tracing::warn!(name = %reader.object.name, %error, "a reader gets only a part of a file");
                (reader.on_cut)(error);
            })?,
        };
        // The origin may be the folder of a peer.
        if let FetchedFrom::Node(_) | FetchedFrom::Origin = fetched.from {
            self.window = READ_AHEAD + reader.content.chunks_in_flight(&reader.object);
        }
        let data = chunk::data(&fetched.chunk.bytes).filter(|data| data.len() >= piece.range.end);
        let data = data
            .ok_or_else(|| OriginError::Unavailable("a chunk is too short".to_owned()))?
            .slice(piece.range);
        Ok(Some((if reader.with_sources { frame(fetched.from, &data) } else { data }, self)))
    }
}

/// Puts in front of data where it comes from: a kind, the node's id, and the length.
pub(crate) fn frame(from: FetchedFrom, data: &Bytes) -> Bytes {
    let mut frame = BytesMut::with_capacity(13 + data.len());
    let (kind, node) = match from {
        FetchedFrom::Memory => (0, 0),
        FetchedFrom::Disk => (1, 0),
        FetchedFrom::Node(node) => (2, node.get()),
        FetchedFrom::Origin => (3, 0),
    };
    frame.put_u8(kind);
    frame.put_u64(node);
    frame.put_u32(data.len() as u32);
    frame.extend_from_slice(data);
    frame.freeze()
}

/// Marks a reply whose body is a copy, or becomes one. `X-Cache` tells the client where its first bytes come from.
pub(crate) fn from_copy(mut reply: Response, from: FetchedFrom) -> Response {
    let text = match from {
        FetchedFrom::Memory => HeaderValue::from_static("memory"),
        FetchedFrom::Disk => HeaderValue::from_static("disk"),
        FetchedFrom::Node(node) => {
            format!("node {node}").try_into().unwrap_or(HeaderValue::from_static("node"))
        }
        FetchedFrom::Origin => HeaderValue::from_static("origin"),
    };
    reply.headers_mut().insert(super::CACHE, text);
    reply.extensions_mut().insert(from);
    reply
}
