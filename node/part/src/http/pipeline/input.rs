//! Passes a connection's input to hyper unchanged, and records the bytes that follow the current request.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf};

/// Maximum number of recorded bytes. A longer request head ends the recording.
const MAX_RECORDED_BYTES: usize = 16 << 10;

pub(super) struct Input<R> {
    reader: R,
    /// The input from the end of the current request on.
    bytes: Vec<u8>,
    /// How many of `bytes` hyper has read.
    delivered: usize,
    is_recording: bool,
    /// An error that occurred while reading ahead. hyper gets it after `bytes`.
    error: Option<io::Error>,
}

impl<R: AsyncRead + Unpin> Input<R> {
    pub(super) fn new(reader: R) -> Self {
        let bytes = Vec::with_capacity(MAX_RECORDED_BYTES);
        Self { reader, bytes, delivered: 0, is_recording: true, error: None }
    }

    /// Returns the bytes that follow the current request, or none if the recording has stopped.
    pub(super) fn recorded(&self) -> &[u8] {
        if self.is_recording { self.bytes.as_slice() } else { &[] }
    }

    /// Stops the recording for good. hyper still gets the bytes that were read ahead.
    pub(super) fn stop_recording(&mut self) {
        self.is_recording = false;
    }

    /// Forgets the first `count` bytes, which hyper has parsed.
    pub(super) fn consume(&mut self, count: usize) {
        debug_assert!(count <= self.delivered);
        self.bytes.drain(..count);
        self.delivered -= count;
    }

    /// Gives hyper its next bytes.
    pub(super) fn poll_deliver(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.delivered == self.bytes.len() {
            if let Some(error) = self.error.take() {
                return Poll::Ready(Err(error));
            }
            if self.is_full() {
                self.stop_recording();
            }
            if !self.is_recording {
                return Pin::new(&mut self.reader).poll_read(context, buffer);
            }
            ready!(self.poll_record(context))?;
        }
        let undelivered = &self.bytes[self.delivered..];
        let count = undelivered.len().min(buffer.remaining());
        buffer.put_slice(&undelivered[..count]);
        self.delivered += count;
        Poll::Ready(Ok(()))
    }

    /// Reads ahead as far as the capacity allows. Is ready if the input has ended or failed.
    pub(super) fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while !self.is_full() {
            let result = ready!(self.poll_record(context));
            // hyper may be waiting for this very result, and the socket does not report it again.
            context.waker().wake_by_ref();
            if !matches!(result, Ok(1..)) {
                self.error = result.err();
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }

    fn is_full(&self) -> bool {
        self.bytes.len() >= MAX_RECORDED_BYTES
    }

    /// Reads into the spare capacity of `bytes`.
    fn poll_record(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        pin!(self.reader.read_buf(&mut self.bytes)).poll(context)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn the_input_is_delivered_unchanged_and_the_recording_is_bounded() {
        let mut context = Context::from_waker(Waker::noop());
        for seed in 0..100 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut sent = vec![0; 4 * MAX_RECORDED_BYTES];
            random.fill(&mut sent);
            let mut input = Input::new(sent.as_slice());
            let mut received = Vec::<u8>::new();
            let mut consumed = 0;
            while received.len() < sent.len() {
                let mut space = vec![0; random.usize(1..8000)];
                let mut buffer = ReadBuf::new(&mut space);
                assert!(input.poll_deliver(&mut context, &mut buffer).is_ready(), "seed {seed}");
                assert!(!buffer.filled().is_empty(), "seed {seed}");
                received.extend_from_slice(buffer.filled());
                if input.is_recording && random.bool() {
                    let count = random.usize(..=input.delivered);
                    input.consume(count);
                    consumed += count;
                }
                if input.is_recording && random.bool() {
                    _ = input.poll_end(&mut context);
                }
                assert!(sent[consumed..].starts_with(input.recorded()), "seed {seed}");
                assert!(input.bytes.len() <= MAX_RECORDED_BYTES, "seed {seed}");
            }
            assert!(received == sent, "seed {seed}");
        }
    }
}
