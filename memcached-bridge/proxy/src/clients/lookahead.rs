//! The key reservations of a client whose write waits for other nodes. [`crate::request::lookahead`] creates them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::Reservation;

use crate::READ_BYTES;

/// Maximum number of bytes that are buffered for a client whose write waits.
pub(crate) const MAX_READ_AHEAD: usize = 1 << 20;
/// Maximum number of a thread's clients for which more than [`READ_BYTES`] are read ahead.
pub(crate) const MAX_LONG_READERS: usize = 64;
/// Reservations expire this long after their client last waited for other nodes, so that a stalled client cannot keep keys uncached.
const RESERVATION_TTL: Duration = Duration::from_secs(1);

/// A key that a later request of the pipeline writes.
#[derive(Debug)]
pub(crate) struct ReservedKey {
    /// The stream offset of the end of the request that writes the key.
    pub(crate) end: u64,
    pub(crate) pool: u16,
    pub(crate) hash: u64,
    pub(crate) _reservation: Reservation,
}

/// The state of the search for a client's next writes. Offsets count the client's bytes from the first write that waited.
#[derive(Debug, Default)]
pub(crate) struct Lookahead {
    /// The offset of the first byte that has not been executed.
    pub(crate) executed: u64,
    /// The offset of the first request that has not been searched. It is beyond the input while a value arrives.
    pub(crate) searched: u64,
    /// The offsets of the request at which the search last stopped, and of the input's end at that time.
    pub(crate) stopped: (u64, u64),
    /// The reservations of the write that waits.
    pub(crate) front: Vec<Reservation>,
    /// The reservations of later writes, in their order.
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

    /// Takes a permit if the client needs one and one is free.
    pub(crate) fn request_permit(&mut self, buffered: usize, permits: &Arc<()>) {
        if self.permit.is_none() && buffered >= READ_BYTES {
            self.permit = take_permit(permits);
        }
    }

    /// Releases the reservations of the next `len` bytes, which have been executed.
    pub(crate) fn advance(&mut self, len: usize) {
        self.executed += len as u64;
        self.front.clear();
        while self.later.pop_front_if(|key| key.end <= self.executed).is_some() {}
    }

    /// Whether no reservation is left and little input is buffered, so that the client can drop this state.
    pub(crate) fn is_finished(&self, buffered: usize) -> bool {
        self.front.is_empty() && self.executed >= self.searched && buffered < READ_BYTES
    }

    /// Releases all reservations if they have expired. The next write that waits begins a new search.
    pub(crate) fn expire(&mut self, now: Nanos) {
        if now.since(self.last_wait) >= RESERVATION_TTL {
            *self = Self { permit: self.permit.take(), ..Self::default() };
        }
    }
}
