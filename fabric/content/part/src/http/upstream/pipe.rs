//! Carries a request body and its response body on one QUIC stream, one in each direction.
//!
//! A client may read a body arbitrarily slowly. Stalled streams would use up the flow control window of their QUIC connection, and block the
//! directory messages that share it. So the receiver always drains the stream, and the sender waits for credit from the receiver instead.
//!
//! A chunk on the stream normally carries body bytes. An empty chunk announces that the next chunk is a signal: [`CREDIT`] or [`END`].

use std::pin::pin;
use std::time::Duration;

use axum::body::Body;
use axum::http::HeaderMap;
use bytes::Bytes;
use fabric_quic::{ChunkReceiver, ChunkSender, StreamError};
use futures_util::{Stream, StreamExt as _, stream};
use headers::{ContentLength, HeaderMapExt as _};
use node_budget::{Lane, PIECE_BYTES, Permit};
use node_part::BoxError;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::http::message::error::UpstreamError;

/// Maximum length of a chunk on the stream.
const STEP: usize = 256 << 10;
/// Maximum number of bytes that a pipe with [`Window::WIDE`] buffers while nobody reads its incoming body.
const PIPE_BYTES: u64 = (Window::WIDE.bytes + STEP) as u64;
/// Number of pipes that may still run when the memory budget is exhausted. Requests to peers and uploads from peers each get this many.
pub(crate) const LANE_SLOTS: usize = 4;
/// Maximum time that an upload waits to reserve memory for its pipe. It is below the one-minute timeout of most clients.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(50);
const CREDIT: &[u8] = b"c";
const END: &[u8] = b"e";

/// The flow control window of a pipe. Both ends must use the same one, because a credit carries no length.
#[derive(Clone, Copy)]
pub(crate) struct Window {
    /// Maximum number of bytes that have been sent, but not yet consumed by the reader at the other end.
    bytes: usize,
    /// Maximum length of a body chunk. Each credit lets the sender send this many more bytes.
    step: usize,
}

impl Window {
    const WIDE: Self = Self { bytes: 12 * STEP, step: STEP };
    /// A window small enough for a connection's own buffers, so it needs no memory reservation. It is slow: each chunk takes a round trip.
    const NARROW: Self = Self { bytes: PIECE_BYTES, step: PIECE_BYTES };

    pub(crate) fn new(is_narrow: bool) -> Self {
        if is_narrow { Self::NARROW } else { Self::WIDE }
    }
}

/// Whether this end of the stream sends the request or the reply. The exchange ends with the reply, even if the request body is incomplete.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Asks,
    Replies,
}

pub(crate) struct Pipe {
    sender: ChunkSender,
    receiver: ChunkReceiver,
    /// The incoming body, with `None` at its end. Holds at most the [`Window`] and one more chunk.
    incoming: mpsc::UnboundedSender<Option<Bytes>>,
    /// The lengths of the incoming chunks that the body's reader has consumed. They are returned to the other end as credit.
    read: mpsc::UnboundedReceiver<usize>,
}

impl Pipe {
    /// Returns the pipe and the incoming body. The body receives data only while [`Self::run`] is polled.
    pub(crate) fn new(sender: ChunkSender, receiver: ChunkReceiver) -> (Self, Body) {
        let ((incoming, chunks), (lengths, read)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let body = stream::try_unfold((chunks, lengths), async |(mut chunks, lengths)| {
            let data: Option<Bytes> = chunks.recv().await.ok_or("the other node has aborted the transfer")?;
            // Ignore a send error: it means that the pipe has ended, so the other node needs no more credit.
            _ = lengths.send(data.as_ref().map_or(0, Bytes::len));
            Ok::<_, BoxError>(data.map(|data| (data, (chunks, lengths))))
        });
        (Self { sender, receiver, incoming, read }, Body::from_stream(body))
    }

    /// Sends `outgoing` and receives the incoming body until the reply is complete. A failure at either end resets the stream.
    pub(crate) async fn run(
        mut self,
        outgoing: impl Stream<Item = Result<Bytes, axum::Error>>,
        side: Side,
        Window { bytes: window, step }: Window,
    ) -> Result<(), BoxError> {
        // Cut the first chunk at `STEP` even with a narrow window, because in a reply it is the header, which must stay whole.
        let chunks = |(index, data)| stream::iter(cut(data, if index == 0 { STEP } else { step }));
        let mut outgoing = pin!(outgoing.enumerate().flat_map(chunks));
        let (mut under_way, mut owed, mut is_sending, mut is_signal) = (0_usize, 0, true, false);
        loop {
            // Ignore send errors and keep receiving. The rest of the reply may still arrive, and a broken stream also fails the next receive.
            tokio::select! {
                chunk = self.receiver.next() => match chunk?.ok_or(StreamError::CutOff)? {
                    chunk if !std::mem::replace(&mut is_signal, chunk.is_empty()) => {
                        if !chunk.is_empty() {
                            _ = self.incoming.send(Some(chunk));
                        }
                    }
                    signal if signal == CREDIT => under_way = under_way.saturating_sub(step),
                    _ => {
                        _ = self.incoming.send(None);
                        if side == Side::Asks {
                            return Ok(());
                        }
                    }
                },
                () = self.incoming.closed(), if side == Side::Asks => return Ok(()),
                Some(length) = self.read.recv() => {
                    owed += length;
                    while owed >= step {
                        owed -= step;
                        _ = self.signal(CREDIT).await;
                    }
                }
                data = outgoing.next(), if is_sending && under_way < window => match data {
                    Some(data) => {
                        let data = data?;
                        under_way += data.len();
                        is_sending = self.sender.send(data).await.is_ok();
                    }
                    None => {
                        _ = self.signal(END).await;
                        if side == Side::Replies {
                            return Ok(self.sender.finish()?);
                        }
                        is_sending = false;
                    }
                },
            }
        }
    }

    async fn signal(&mut self, signal: &'static [u8]) -> Result<(), StreamError> {
        self.sender.send(Bytes::new()).await?;
        self.sender.send(Bytes::from_static(signal)).await
    }
}

/// Returns the number of bytes to reserve in the memory budget for a pipe that carries the body with these headers.
pub(crate) fn memory_for(headers: &HeaderMap) -> u64 {
    let length = headers.typed_get().map_or(u64::MAX, |ContentLength(length)| length);
    if length > PIECE_BYTES as u64 { length.min(PIPE_BYTES) } else { 0 }
}

/// Reserves `bytes` of memory for an upload's pipe. Fails if they are not available within [`UPLOAD_TIMEOUT`].
pub(crate) async fn reserve(lane: &Lane, bytes: u64) -> Result<Permit, UpstreamError> {
    timeout(UPLOAD_TIMEOUT, lane.acquire(bytes)).await.or(Err(UpstreamError::NoMemory))
}

/// Sends a body over TCP, which needs no credits because the kernel does the flow control. Returns early if the peer disconnects.
pub(crate) async fn send_over_tcp(
    mut sender: ChunkSender,
    body: impl Stream<Item = Result<Bytes, axum::Error>>,
) -> Result<(), BoxError> {
    let mut body = pin!(body.flat_map(|data| stream::iter(cut(data, STEP))));
    loop {
        let data = tokio::select! {
            biased;
            data = body.next() => data,
            () = sender.closed() => return Ok(()),
        };
        match data {
            Some(data) => sender.send(data?).await?,
            None => return Ok(sender.finish()?),
        }
    }
}

/// Cuts data into chunks of at most `step` bytes. None is empty, because an empty chunk announces a signal in a [`Pipe`].
fn cut<E>(data: Result<Bytes, E>, step: usize) -> Vec<Result<Bytes, E>> {
    match data {
        Ok(data) => data.chunks(step).map(|chunk| Ok(data.slice_ref(chunk))).collect(),
        Err(error) => vec![Err(error)],
    }
}
