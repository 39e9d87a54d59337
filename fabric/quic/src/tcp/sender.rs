//! Sends a reply over TCP.

use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::oneshot;

use super::socket::{Tls, while_connected};
use super::wire::Header;
use crate::error::StreamError;

/// A paced reply has a mark after this fraction of its bytes so far.
const PACE_DIVISOR: u64 = 64;
/// But marks are at least so far apart that their round trips allow this throughput: 1 Gbit/s.
const PACE_BYTES_PER_US: u64 = 125;
/// Replies to more distant peers are not paced. Each mark costs a round trip.
const MAX_PACED_ROUND_TRIP: Duration = Duration::from_millis(2);

/// Has the connection while a reply is sent. Dropping it closes the connection, which tells the peer that the reply is incomplete.
#[derive(Debug)]
pub(crate) struct TcpSender {
    tls: Tls,
    quic: quinn::Connection,
    finished: oneshot::Sender<Tls>,
    pace: Option<Pace>,
}

/// Places the marks of a reply that follows its reader.
#[derive(Debug)]
struct Pace {
    sent: u64,
    /// The first chunk from this byte on follows a mark.
    next_mark: u64,
    min_interval: u64,
}

impl Pace {
    /// Counts a chunk, and returns whether a mark comes before it.
    fn marks(&mut self, len: usize) -> bool {
        let is_due = self.sent >= self.next_mark;
        if is_due {
            self.next_mark = self.sent + self.min_interval.max(self.sent / PACE_DIVISOR);
        }
        self.sent += len as u64;
        is_due
    }
}

impl TcpSender {
    /// Also returns the channel by which the connection comes back after the last chunk.
    pub(super) fn new(tls: Tls, quic: quinn::Connection) -> (Self, oneshot::Receiver<Tls>) {
        let (finished, returned) = oneshot::channel();
        (Self { tls, quic, finished, pace: None }, returned)
    }

    pub(crate) fn pace(&mut self) {
        let round_trip = self.quic.min_rtt();
        let min_interval = round_trip.as_micros() as u64 * PACE_BYTES_PER_US;
        self.pace = (round_trip <= MAX_PACED_ROUND_TRIP).then_some(Pace {
            sent: 0,
            next_mark: min_interval,
            min_interval,
        });
    }

    pub(crate) async fn send(&mut self, chunk: Bytes) -> Result<(), StreamError> {
        let Self { tls, quic, pace, .. } = self;
        if let Some(error) = quic.close_reason() {
            return Err(StreamError::lost(&error));
        }
        let is_marked = pace.as_mut().is_some_and(|pace| pace.marks(chunk.len()));
        let (mark, header) = (Header::Mark.encode(), Header::Chunk(chunk.len()).encode());
        let write = async {
            let mark = if is_marked { &mark[..] } else { &[] };
            tls.write_all_buf(&mut Buf::chain(Buf::chain(mark, &header[..]), chunk)).await?;
            tls.flush().await?;
            if is_marked { tls.read_u8().await.map(drop) } else { Ok(()) }
        };
        while_connected(quic, write).await?;
        // A fast peer never makes this task wait, and other tasks of its thread would starve.
        tokio::task::yield_now().await;
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<(), StreamError> {
        self.finished.send(self.tls).or(Err(StreamError::Broken))
    }

    /// Waits until the peer cancels the reply. Between two chunks it sends nothing, so any event on the socket means that.
    pub(crate) async fn closed(&self) {
        _ = while_connected(&self.quic, self.tls.get_ref().0.get_ref().peek(&mut [0])).await;
    }
}
