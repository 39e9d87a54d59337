//! Two bodies on one QUIC stream, one in each direction.
//!
//! A body is read as slowly as its client likes. Streams that stand still would use up the window of their QUIC connection, and stop the
//! directory's messages. So the receiver always empties the stream, and the sender waits for credit instead.
//!
//! A chunk of the stream has bytes of the body. An empty chunk says that the next one is a signal: [`CREDIT`] or [`END`].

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
/// Maximum memory that a pipe with the wide window holds while nobody reads its body.
const PIPE_BYTES: u64 = (Window::WIDE.bytes + STEP) as u64;
/// Maximum number of pipes in each direction while the memory budget is used up.
pub(crate) const LANE_SLOTS: usize = 4;
/// How long an upload waits for the memory of its pipe. Most clients give up after a minute.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(50);
const CREDIT: &[u8] = b"c";
const END: &[u8] = b"e";

/// The flow control window of a pipe. Both ends must use the same one, because a credit carries no length.
#[derive(Clone, Copy)]
pub(crate) struct Window {
    /// Bytes that may be sent and not read yet.
    bytes: usize,
    /// The longest chunk of a body, and the bytes that one credit allows.
    step: usize,
}

impl Window {
    const WIDE: Self = Self { bytes: 12 * STEP, step: STEP };
    /// A window that fits into a connection's own buffers, and so needs no reservation. Each piece takes a round trip.
    const NARROW: Self = Self { bytes: PIECE_BYTES, step: PIECE_BYTES };

    pub(crate) fn new(is_narrow: bool) -> Self {
        if is_narrow { Self::NARROW } else { Self::WIDE }
    }
}

/// The role of one end of the stream. The exchange ends with the reply, even if the request's body is incomplete.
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
    /// Returns the pipe and the incoming body. The body comes while the pipe [runs](Self::run).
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

    /// Moves both bodies. A failure at either end resets the stream.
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
            // Ignore send errors and keep receiving: the receiving half either still has the rest of the reply, or fails too.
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

/// Returns the bytes of the budget that a pipe needs for the body with these headers.
pub(crate) fn memory_for(headers: &HeaderMap) -> u64 {
    let length = headers.typed_get().map_or(u64::MAX, |ContentLength(length)| length);
    if length > PIECE_BYTES as u64 { length.min(PIPE_BYTES) } else { 0 }
}

/// Waits for the memory of an upload's pipe.
pub(crate) async fn reserve(lane: &Lane, bytes: u64) -> Result<Permit, UpstreamError> {
    timeout(UPLOAD_TIMEOUT, lane.acquire(bytes)).await.or(Err(UpstreamError::NoMemory))
}

/// Sends a body over TCP, where the kernel does the flow control. Ends early if the peer leaves.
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
