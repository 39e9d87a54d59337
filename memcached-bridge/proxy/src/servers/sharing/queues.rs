//! Detects the *hot reads* of one connection, and queues their gets so that they can share a request.
//!
//! A get becomes a hot read once [`HOT_GETS`] equal gets are in flight on the connection at the same time. This is unrelated to the hot-key
//! cache. It also applies to keys that are written more often than they are read, and to pools without a cache.
//!
//! A *position* identifies a request on its connection. It is a stream offset that lies within the request's bytes.

use std::collections::{BTreeMap, VecDeque};

use fabric_dataplane::time::Nanos;
use memcached_bridge::hot::HOT_WINDOW;

use super::{ReadId, Ticket};
use crate::MAX_HELD_REPLIES;
use crate::in_flight::InFlight;
use crate::servers::backend::Outgoing;
use crate::servers::large_keys::LargeKeys;

/// Once this many equal gets are in flight on a connection, later ones wait and share a request. Two often coincide by chance.
const HOT_GETS: u32 = 3;
/// The number of slots in the direct-mapped table that counts equal gets in flight.
const COUNTERS: usize = 32;
/// Maximum number of queues of equal gets on one connection. Gets of further keys are sent one by one.
const MAX_HOT_READS: usize = 1024;
/// The reply size in bytes below which a key stays in its multi-get, because sharing a request with other clients would cost more.
const SHORT_REPLY: usize = 4096;

/// The *hot reads* of one connection: gets that were in flight several times at once, so that equal gets now queue and share a request. They
/// are unrelated to the hot-key cache.
#[derive(Debug, Default)]
pub(crate) struct HotReads {
    counters: [GetCounter; COUNTERS],
    /// The number of requests that have been queued on the connection so far.
    requests: u64,
    queues: BTreeMap<ReadId, GetQueue>,
    /// The unanswered requests for the keys in `queues`, each with its offset in the connection's output stream, oldest first.
    under_way: VecDeque<(u64, ReadId)>,
    /// The number of bytes that were queued for the server at the last `SendToBackend` action. Later bytes have certainly not been sent yet.
    announced: u64,
}

/// Counts the equal gets in flight for a key whose gets are not shared yet.
#[derive(Clone, Copy, Debug, Default)]
struct GetCounter {
    /// The upper bits of the get's hash. They tell apart different gets that map to the same counter.
    tag: u32,
    /// The number of equal gets that were counted, beginning with the one at `first`.
    gets: u32,
    /// The stream offset of the first counted get. The count expires when that get is answered.
    first: u64,
    /// The sequence number of the request that was counted last. A multi-get that repeats a key counts only once.
    last_request: u64,
}

/// A queue of equal gets that wait to share one request.
#[derive(Debug, Default)]
pub(super) struct GetQueue {
    /// The stream offset of the latest request for this key, or `None` once it is answered. Gets wait only while this is `Some`.
    under_way: Option<u64>,
    /// The length in bytes of the longest reply so far, as an estimate of the next. The latest reply would not do, because it may be a miss.
    reply_len: Option<usize>,
    /// The length in bytes of the longest reply to a request that had only this key, unlike a multi-get.
    own_reply_len: Option<usize>,
    gets: VecDeque<WaitingGet>,
    /// The time at which a get last had to wait, or else at which the queue was created. Idle queues expire.
    last_wait: Nanos,
}

/// A get that waits for an equal get to be answered, and then shares the next request for its key.
#[derive(Debug)]
pub(super) struct WaitingGet {
    pub(super) ticket: Ticket,
    pub(super) in_flight: InFlight,
    pub(super) request: Vec<u8>,
}

impl GetQueue {
    pub(super) fn has_request_in_flight(&self) -> bool {
        self.under_way.is_some()
    }

    /// Whether a multi-get may bypass this queue and fetch the key itself: the value is known to be small, and no get is waiting.
    ///
    /// A queue that all gets bypass [expires](HotReads::expire). The size of the value is then measured again.
    pub(super) fn may_be_skipped(&self) -> bool {
        self.gets.is_empty() && self.own_reply_len.is_some_and(|len| len < SHORT_REPLY)
    }
}

impl HotReads {
    #[inline]
    pub(super) fn queue(&self, read: ReadId) -> Option<&GetQueue> {
        self.queues.get(&read)
    }

    /// Records a get that is about to be appended to `outgoing`. Once `HOT_GETS` equal gets are in flight, later ones wait for its reply.
    #[inline]
    pub(super) fn track(&mut self, read: ReadId, outgoing: &Outgoing, now: Nanos) {
        if !self.queues.contains_key(&read) {
            if self.count(read, outgoing) < HOT_GETS || self.queues.len() >= MAX_HOT_READS {
                return;
            }
            self.queues.insert(read, GetQueue { last_wait: now, ..GetQueue::default() });
        }
        self.begin_request(read, outgoing);
    }

    /// Advances the request sequence number, after a complete request has been appended to the connection's output.
    #[inline]
    pub(crate) fn end_request(&mut self) {
        self.requests += 1;
    }

    /// Counts one more get, and returns how many equal gets are known to be in flight, including this one.
    #[inline]
    fn count(&mut self, read: ReadId, outgoing: &Outgoing) -> u32 {
        let hash = read.key ^ read.form;
        let tag = (hash >> 32) as u32;
        let counter = &mut self.counters[hash as usize % COUNTERS];
        let is_counting = !outgoing.is_answered(counter.first);
        if is_counting && counter.tag == tag {
            counter.gets += u32::from(counter.last_request != self.requests);
            counter.last_request = self.requests;
            return counter.gets;
        }
        // Take over the counter unless another key has several gets in flight on it. Rarely read keys must not evict such a key.
        if !is_counting || counter.gets == 1 {
            *counter =
                GetCounter { tag, gets: 1, first: next_position(outgoing), last_request: self.requests };
        }
        1
    }

    /// Records that a request for `read` is about to be appended to `outgoing`. Equal gets then wait for its reply.
    fn begin_request(&mut self, read: ReadId, outgoing: &Outgoing) {
        let Some(queue) = self.queues.get_mut(&read) else { return };
        let position = next_position(outgoing);
        queue.under_way = Some(position);
        self.under_way.push_back((position, read));
    }

    /// Appends a get to the queue of its key.
    pub(super) fn push(&mut self, read: ReadId, get: WaitingGet, now: Nanos) {
        let queue = self.queues.entry(read).or_default();
        queue.gets.push_back(get);
        queue.last_wait = now;
    }

    /// Returns the id of a queue whose gets can now be sent, because the request that they waited for has been answered. `keys` is the number
    /// of keys in that request, and `reply_len` the size of its reply in bytes.
    #[inline]
    pub(super) fn next_due(&mut self, outgoing: &Outgoing, keys: u32, reply_len: usize) -> Option<ReadId> {
        loop {
            let (position, read) =
                self.under_way.pop_front_if(|(position, _)| outgoing.is_answered(*position))?;
            let Some(queue) = self.queues.get_mut(&read) else { continue };
            queue.reply_len = queue.reply_len.max(Some(reply_len));
            if keys <= 1 {
                queue.own_reply_len = queue.own_reply_len.max(Some(reply_len));
            }
            if queue.under_way == Some(position) {
                queue.under_way = None;
                return Some(read);
            }
        }
    }

    /// Removes and returns the queued gets that will share the next request. The caller must append that request to `outgoing`. Returns at
    /// most one get if the length of the reply is unknown or above `max_reply_len`.
    pub(super) fn take(
        &mut self,
        read: ReadId,
        max_reply_len: usize,
        large_keys: &LargeKeys,
        outgoing: &Outgoing,
    ) -> Vec<WaitingGet> {
        let Some(queue) = self.queues.get_mut(&read) else { return Vec::new() };
        // `large_keys` learns the length of a large value from the start of its reply, so it may know more than the queue does.
        let large_len = queue.gets.front().and_then(|get| large_keys.value_len(get.ticket.key));
        let max_gets = match queue.reply_len.max(large_len) {
            // Each get receives a copy of the reply. Limit the total size of the copies, because making them blocks the thread.
            Some(len) if len <= max_reply_len => MAX_HELD_REPLIES / len.max(1),
            _ => 1,
        };
        let gets = Vec::from_iter(queue.gets.drain(..max_gets.min(queue.gets.len())));
        if !gets.is_empty() {
            self.begin_request(read, outgoing);
        }
        gets
    }

    /// Returns the ids of the queues whose gets wait for a request that is still unsent, and whose reply length is known. Those gets can
    /// share a second request in the same socket write.
    #[inline]
    pub(super) fn unannounced(&self) -> Vec<ReadId> {
        let new = self.under_way.iter().rev().take_while(|(position, _)| *position > self.announced);
        let can_share = |(position, read): &&(u64, ReadId)| {
            self.queues.get(read).is_some_and(|queue| {
                queue.under_way == Some(*position) && queue.reply_len.is_some() && !queue.gets.is_empty()
            })
        };
        new.filter(can_share).map(|(_, read)| *read).collect()
    }

    /// Notes that a `SendToBackend` action is being issued, so that everything now in `outgoing` may be sent from here on.
    #[inline]
    pub(super) fn note_announced(&mut self, outgoing: &Outgoing) {
        self.announced = outgoing.end();
    }

    /// Returns the ids of the queues that have waiting gets.
    pub(super) fn awaited(&self) -> Vec<ReadId> {
        self.queues.iter().filter(|(_, queue)| !queue.gets.is_empty()).map(|(read, _)| *read).collect()
    }

    /// Removes the queues that have no request in flight, and in which no get has waited for a [`HOT_WINDOW`].
    pub(crate) fn expire(&mut self, now: Nanos) {
        self.queues.retain(|_, queue| queue.under_way.is_some() || now.since(queue.last_wait) < HOT_WINDOW);
    }
}

/// Returns a stream offset that lies within the request that is being appended to `outgoing`, or is appended next.
#[inline]
fn next_position(outgoing: &Outgoing) -> u64 {
    outgoing.end() + 1
}
