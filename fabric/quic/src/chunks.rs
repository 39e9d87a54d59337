//! Streams of chunks, from the first to the last byte.
//!
//! Quinn finishes a stream whose writer is dropped, as if all had been said. Here a writer that is dropped before it
//! [finished](ChunkSender::finish) resets the stream, so that what a cancelled task wrote is never taken for whole.

use std::sync::Arc;

use bytes::Bytes;
use quinn::{RecvStream, SendStream};
use tokio::sync::OwnedSemaphorePermit;

use crate::channel::Streams;
use crate::connection::Use;
use crate::error::{Refusal, StreamError};
use crate::frame::{Decoder, Encoder};
use crate::tcp::sender::TcpSender;

/// Bounds of one direction of a stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub(crate) channel: &'static str,
    pub(crate) max: usize,
}

/// Kept by both halves of a stream: as long as one lives its connection is in use, and its place among those that are
/// served is taken.
pub(crate) type Hold = Arc<(Use, Option<OwnedSemaphorePermit>)>;

impl From<&Streams> for Bounds {
    fn from(channel: &Streams) -> Self {
        Bounds { channel: channel.name, max: channel.max_chunk_bytes }
    }
}

/// The sending half of a stream.
#[derive(Debug)]
pub struct ChunkSender {
    /// `None` once the stream is finished or refused.
    transport: Option<Transport>,
    bounds: Bounds,
    /// A write failed, or was dropped while it went on: the bytes after it would be no frames.
    is_broken: bool,
    _hold: Hold,
}

#[derive(Debug)]
enum Transport {
    /// `announce` is the channel's number, until it is sent.
    Quic {
        stream: SendStream,
        announce: Option<u8>,
    },
    Tcp(TcpSender),
}

impl ChunkSender {
    /// `announce` is the channel's number if this node opened the stream.
    pub(crate) fn new(stream: SendStream, announce: Option<u8>, bounds: Bounds, hold: Hold) -> Self {
        Self { transport: Some(Transport::Quic { stream, announce }), bounds, is_broken: false, _hold: hold }
    }

    pub(crate) fn over_tcp(sender: TcpSender, bounds: Bounds, hold: Hold) -> Self {
        Self { transport: Some(Transport::Tcp(sender)), bounds, is_broken: false, _hold: hold }
    }

    /// Whether this is the reply to a [request over TCP](crate::Endpoint::request_over_tcp). The peer then sends nothing more, and a
    /// stream that waits for it delays no other.
    pub fn is_tcp(&self) -> bool {
        matches!(self.transport, Some(Transport::Tcp(_)))
    }

    /// Sends a chunk; waits while the other end is slow. If the future is dropped before it is done, the stream is
    /// broken.
    ///
    /// # Errors
    /// If the chunk is too large, which leaves the stream as it was, or the stream is no more.
    pub async fn send(&mut self, chunk: Bytes) -> Result<(), StreamError> {
        self.admits(&chunk)?;
        let was_broken = std::mem::replace(&mut self.is_broken, true);
        match self.transport.as_mut().filter(|_| !was_broken).ok_or(StreamError::Broken)? {
            Transport::Quic { stream, announce } => {
                let mut encoder = Encoder::default();
                if let Some(number) = announce.take() {
                    encoder.channel(number);
                }
                encoder.frame(chunk);
                stream.write_all_chunks(&mut encoder.finish()).await.map_err(StreamError::of_write)?;
            }
            Transport::Tcp(sender) => sender.send(chunk).await?,
        }
        self.is_broken = false;
        Ok(())
    }

    /// Says that this was all. The chunks go on their way; that they arrived is for the other end to say.
    ///
    /// # Errors
    /// If the stream is broken.
    pub fn finish(mut self) -> Result<(), StreamError> {
        match self.transport.take_if(|_| !self.is_broken).ok_or(StreamError::Broken)? {
            Transport::Quic { mut stream, .. } => stream.finish().map_err(|_| StreamError::Broken),
            Transport::Tcp(sender) => sender.finish(),
        }
    }

    /// Ends when the other end does not want more, or has all of a finished stream, or the connection is lost.
    pub async fn closed(&self) {
        match &self.transport {
            Some(Transport::Quic { stream, .. }) => _ = stream.stopped().await,
            Some(Transport::Tcp(sender)) => sender.closed().await,
            None => {}
        }
    }

    pub(crate) fn admits(&self, chunk: &Bytes) -> Result<(), StreamError> {
        let (Bounds { channel, max }, len) = (self.bounds, chunk.len());
        if len <= max { Ok(()) } else { Err(StreamError::TooLong { channel, len, max }) }
    }

    pub(crate) fn refuse(mut self, refusal: Refusal) {
        self.reset(refusal);
    }

    fn reset(&mut self, refusal: Refusal) {
        if let Some(Transport::Quic { mut stream, .. }) = self.transport.take() {
            let _ = stream.reset(refusal.code());
        }
    }
}

impl Drop for ChunkSender {
    fn drop(&mut self) {
        self.reset(Refusal::Cancelled);
    }
}

/// The receiving half of a stream.
#[derive(Debug)]
pub struct ChunkReceiver {
    /// `None` for a request over TCP, which has only its opening.
    stream: Option<RecvStream>,
    bounds: Bounds,
    decoder: Decoder,
    _hold: Hold,
}

impl ChunkReceiver {
    pub(crate) fn new(stream: RecvStream, bounds: Bounds, hold: Hold) -> Self {
        Self { stream: Some(stream), ..Self::ended(bounds, hold) }
    }

    pub(crate) fn ended(bounds: Bounds, hold: Hold) -> Self {
        Self { stream: None, bounds, decoder: Decoder::new(bounds.max), _hold: hold }
    }

    /// The next chunk; none after the last. May be dropped and called again without loss.
    ///
    /// # Errors
    /// If the stream breaks before its end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, StreamError> {
        loop {
            match self.decoder.next_frame() {
                Ok(Some(chunk)) => return Ok(Some(chunk)),
                Ok(None) => {}
                Err(too_long) => {
                    self.refuse(Refusal::Malformed);
                    let (channel, len, max) = (self.bounds.channel, too_long.len, too_long.max);
                    return Err(StreamError::TooLong { channel, len, max });
                }
            }
            let Some(stream) = &mut self.stream else { return Ok(None) };
            match stream.read_chunk(usize::MAX, true).await.map_err(StreamError::of_read)? {
                Some(chunk) => self.decoder.push(chunk.bytes),
                None if self.decoder.is_between_frames() => return Ok(None),
                None => return Err(StreamError::CutOff),
            }
        }
    }

    pub(crate) fn refuse(&mut self, refusal: Refusal) {
        if let Some(stream) = &mut self.stream {
            let _ = stream.stop(refusal.code());
        }
    }
}
