//! The keys that are hot on one connection, and the gets that wait for them.
//!
//! A key is hot here once [`HOT_GETS`] equal gets of it are under way at the same time. That does not depend on the cache, so it also
//! holds for keys that are written more often than they are read, and for pools without a cache.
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

/// The number of equal gets in flight that make a key hot. Two often coincide by chance, and making one wait would gain nothing.
const HOT_GETS: u32 = 3;
/// The size of the direct-mapped table that counts the gets under way.
const COUNTERS: usize = 32;
/// Maximum number of hot reads of a connection. Gets of further keys are not shared.
const MAX_HOT_READS: usize = 1024;
/// The size in bytes below which a multi-get fetches a hot value itself, because that costs less than sharing a request.
const SHORT_REPLY: usize = 4096;

/// The keys that are hot on one connection, with their waiting gets.
#[derive(Debug, Default)]
pub(crate) struct HotReads {
    counters: [GetCounter; COUNTERS],
    /// The number of requests that have been queued on the connection so far.
    requests: u64,
    queues: BTreeMap<ReadId, GetQueue>,
    /// The requests of hot reads that are under way, in the order of their positions.
    under_way: VecDeque<(u64, ReadId)>,
    /// The stream offset up to which the shell has been told to send.
    announced: u64,
}

/// Counts the gets of a key that is not hot yet.
#[derive(Clone, Copy, Debug, Default)]
struct GetCounter {
    /// The upper bits of the read's hash, which tell reads with the same counter apart.
    tag: u32,
    /// The number of equal gets since the one at position `first`.
    gets: u32,
    /// The position of the first get. The count ends with its reply.
    first: u64,
    /// The sequence number of the request that was counted last. A multi-get that repeats a key counts only once.
    last_request: u64,
}

/// The gets that wait for one hot read.
#[derive(Debug, Default)]
pub(super) struct GetQueue {
    /// The position of the last request, until it is answered. Gets wait only while there is one.
    under_way: Option<u64>,
    /// The length of the longest reply so far. The last one may be a miss, which says nothing about the next value.
    reply_len: Option<usize>,
    /// The length of the longest reply to a request for this key alone.
    own_reply_len: Option<usize>,
    gets: VecDeque<WaitingGet>,
    /// The time at which the key became hot, or a get last had to wait.
    last_wait: Nanos,
}

/// A get that waits for the next request of its key.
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

    /// Whether the value is known to be small, and no earlier get of it is waiting.
    ///
    /// A queue that all gets skip [expires](HotReads::expire). The size of the value is then measured again.
    pub(super) fn may_be_skipped(&self) -> bool {
        self.gets.is_empty() && self.own_reply_len.is_some_and(|len| len < SHORT_REPLY)
    }
}

impl HotReads {
    #[inline]
    pub(super) fn queue(&self, read: ReadId) -> Option<&GetQueue> {
        self.queues.get(&read)
    }

    /// Counts a get that is written to `outgoing` next. If its key is hot, later gets wait for its reply.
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

    /// Notes that a complete request has been written to the connection.
    #[inline]
    pub(crate) fn end_request(&mut self) {
        self.requests += 1;
    }

    /// Counts one more get, and returns how many equal ones are known to be under way.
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
        // A key that was counted twice keeps its counter, so that many cold keys cannot evict it.
        if !is_counting || counter.gets == 1 {
            *counter =
                GetCounter { tag, gets: 1, first: next_position(outgoing), last_request: self.requests };
        }
        1
    }

    /// Notes that the next bytes of `outgoing` are a request for a hot read.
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

    /// Returns a hot read whose last request has just been answered. `keys` is the number of keys in that request, and `reply_len` the
    /// size of its reply in bytes.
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

    /// Takes the gets that share the next request, which the caller writes to `outgoing`. While the length of a reply is
    /// unknown, or above `max_reply_len`, a request has only one get.
    pub(super) fn take(
        &mut self,
        read: ReadId,
        max_reply_len: usize,
        large_keys: &LargeKeys,
        outgoing: &Outgoing,
    ) -> Vec<WaitingGet> {
        let Some(queue) = self.queues.get_mut(&read) else { return Vec::new() };
        // The length of a large value is known as soon as its reply begins.
        let large_len = queue.gets.front().and_then(|get| large_keys.value_len(get.ticket.key));
        let max_gets = match queue.reply_len.max(large_len) {
            // Limit the total size of the copies, because the thread does nothing else while it makes them.
            Some(len) if len <= max_reply_len => MAX_HELD_REPLIES / len.max(1),
            _ => 1,
        };
        let gets = Vec::from_iter(queue.gets.drain(..max_gets.min(queue.gets.len())));
        if !gets.is_empty() {
            self.begin_request(read, outgoing);
        }
        gets
    }

    /// Returns the hot reads whose latest request is still unsent, and whose waiting gets can share one more request in the same write.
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

    /// Notes that the shell is told to send all of `outgoing`.
    #[inline]
    pub(super) fn note_announced(&mut self, outgoing: &Outgoing) {
        self.announced = outgoing.end();
    }

    /// Returns the hot reads that have waiting gets.
    pub(super) fn awaited(&self) -> Vec<ReadId> {
        self.queues.iter().filter(|(_, queue)| !queue.gets.is_empty()).map(|(read, _)| *read).collect()
    }

    /// Forgets the keys for which no get has waited for a [`HOT_WINDOW`].
    pub(crate) fn expire(&mut self, now: Nanos) {
        self.queues.retain(|_, queue| queue.under_way.is_some() || now.since(queue.last_wait) < HOT_WINDOW);
    }
}

/// Returns the position of the request that is written next, or whose line is being written.
#[inline]
fn next_position(outgoing: &Outgoing) -> u64 {
    outgoing.end() + 1
}
