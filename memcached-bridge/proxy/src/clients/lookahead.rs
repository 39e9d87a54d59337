//! The keys that are reserved for a client's pipelined writes. Other nodes drop a reserved key from their caches, and may not cache it
//! again until the write is sent. [`crate::request::lookahead`] creates the reservations.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::Reservation;

use crate::READ_BYTES;

/// Maximum number of input bytes that are buffered for a client while its write waits for other nodes to drop the key.
pub(crate) const MAX_READ_AHEAD: usize = 1 << 20;
/// Maximum number of a thread's clients that may hold a permit to buffer more than [`READ_BYTES`] of input.
pub(crate) const MAX_LONG_READERS: usize = 64;
/// Other nodes may not cache a key that is reserved for a pipelined write. So that a stalled client cannot block caching, its reservations
/// expire this long after it last waited for those nodes.
const RESERVATION_TTL: Duration = Duration::from_secs(1);

/// A key that a later request in the client's pipeline writes. Other nodes may not cache the key while this reservation exists.
#[derive(Debug)]
pub(crate) struct ReservedKey {
    /// The stream offset of the end of the request that writes the key.
    pub(crate) end: u64,
    pub(crate) pool: u16,
    pub(crate) hash: u64,
    pub(crate) _reservation: Reservation,
}

/// The state of the scan of a client's pipelined input for writes, whose keys other nodes can then drop in advance. Offsets are positions
/// in the client's input, counted from the first write that had to wait.
#[derive(Debug, Default)]
pub(crate) struct Lookahead {
    /// The offset of the first byte that has not been executed.
    pub(crate) executed: u64,
    /// The offset of the first request that has not been scanned for writes. It lies beyond the received input while a value is still arriving.
    pub(crate) searched: u64,
    /// The offset of the request at which the scan last stopped, and the offset of the input's end at that time. The scan resumes if either changes.
    pub(crate) stopped: (u64, u64),
    /// The key reservations of the client's next write, which waits for other nodes to drop those keys.
    pub(crate) front: Vec<Reservation>,
    /// The key reservations of the writes further back in the pipeline, in request order.
    pub(crate) later: VecDeque<ReservedKey>,
    pub(crate) last_wait: Nanos,
    pub(crate) last_recall: Nanos,
    /// The permit to buffer [`MAX_READ_AHEAD`] bytes.
    pub(crate) permit: Option<Arc<()>>,
}

/// Returns a permit to buffer [`MAX_READ_AHEAD`] bytes, if one is free. Each clone of `permits` is a permit in use.
pub(crate) fn take_permit(permits: &Arc<()>) -> Option<Arc<()>> {
    (Arc::strong_count(permits) <= MAX_LONG_READERS).then(|| Arc::clone(permits))
}

impl Lookahead {
    /// Returns the maximum number of bytes that are buffered for the client.
    pub(crate) fn max_buffered(&self) -> usize {
        if self.permit.is_some() { MAX_READ_AHEAD } else { READ_BYTES }
    }

    /// Takes a permit to buffer more input, if the client has `READ_BYTES` buffered already and a permit is free.
    pub(crate) fn request_permit(&mut self, buffered: usize, permits: &Arc<()>) {
        if self.permit.is_none() && buffered >= READ_BYTES {
            self.permit = take_permit(permits);
        }
    }

    /// Notes that the next `len` bytes of input have been executed, and releases the key reservations of the writes in them.
    pub(crate) fn advance(&mut self, len: usize) {
        self.executed += len as u64;
        self.front.clear();
        while self.later.pop_front_if(|key| key.end <= self.executed).is_some() {}
    }

    /// Whether no reservation is left and little input is buffered, so that the client can drop this state.
    pub(crate) fn is_finished(&self, buffered: usize) -> bool {
        self.front.is_empty() && self.executed >= self.searched && buffered < READ_BYTES
    }

    /// Releases all key reservations if the client has not waited for other nodes for `RESERVATION_TTL`. The next write that waits begins a new scan.
    pub(crate) fn expire(&mut self, now: Nanos) {
        if now.since(self.last_wait) >= RESERVATION_TTL {
            *self = Self { permit: self.permit.take(), ..Self::default() };
        }
    }
}
