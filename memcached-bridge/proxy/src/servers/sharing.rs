//! Shared gets (request coalescing): while a get of a *hot read* is in flight, equal gets wait, and then share one request.
//!
//! A hot read is a get that was in flight several times at once on one connection. The term has nothing to do with the hot-key cache.
//!
//! If the first get has not been sent yet, later gets do not wait for its reply: they share a second request in the same socket write. So a
//! key costs its server one or two replies for each connection and round trip, however many clients read it. No client gets an outdated
//! value, because the server reads the item after all of these gets have arrived at the proxy.
//!
//! ```text
//!  Servers::queue_get       a get waits in its key's queue while an earlier one is in flight
//!  Servers::send_due_reads  the earlier one is answered: the first waiting get is sent, and the others join it
//!  Proxy::repeat_reply      each joined get gets a copy of the reply, with its own opaque (reply/shared.rs)
//! ```
//!
//! A *joined* get has its own in-flight entry and its own bytes in the output buffer, like any other request, but those bytes are not sent.
//! So backpressure, retries and failover need no special rules for it.
//!
//! A multi-get does not share the gets of small values, unless their server has a backlog: see [`Servers::sharing`].
//!
//! # Order
//!
//! - A get never joins a request that has been sent. A write over another connection may have been acknowledged since.
//! - A waiting get is sent before a later request of its client that must not overtake it: see [`Servers::keep_order`].
//! - All waiting gets are put on their connection before it is closed or replaced. So they follow their clients' earlier writes.

mod queues;
mod read;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use memcached_bridge::protocol::{Class, Request};

use super::Servers;
use super::backend::BackendId;
use crate::clients::client::ClientId;
use crate::in_flight::InFlight;
use crate::max_held_replies;
use queues::WaitingGet;

pub(crate) use queues::HotReads;
pub(crate) use read::{ReadId, is_shareable};

/// A reply is shared between gets only up to the size [`max_held_replies`] divided by this, because each get needs a whole copy at once.
const HELD_REPLIES_DIVISOR: usize = 8;
/// A server has a backlog once the oldest request on a connection has waited this long. Multi-gets then share even small values, to relieve
/// the server. The limit is far below the default lifetime (lease) of a cached value, so that the cache's own gets return in time.
const MAX_BACKLOG: Duration = Duration::from_millis(50);

/// An index, by client and key, of the thread's gets that wait to share a request with equal gets.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    queues: BTreeMap<Ticket, QueueId>,
    next_number: u64,
    /// A deliberate bug for tests: gets join a request that was already sent. The simulation must then find outdated values.
    #[cfg(test)]
    pub(crate) joins_sent_requests: bool,
}

/// Identifies a get that waits to share a request with equal gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Ticket {
    client: ClientId,
    /// A hash of the key that is the same in all pools.
    key: u64,
    number: u64,
}

/// Identifies the queue in which equal gets wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct QueueId {
    backend: BackendId,
    read: ReadId,
}

impl Waiters {
    /// Returns the queue of each waiting get of a client whose [`Ticket::key`] is in `keys`.
    fn of(&self, client: ClientId, keys: RangeInclusive<u64>) -> impl Iterator<Item = QueueId> {
        let first = Ticket { client, key: *keys.start(), number: 0 };
        let last = Ticket { client, key: *keys.end(), number: u64::MAX };
        self.queues.range(first..=last).map(|(_, queue)| *queue)
    }

    #[cfg(test)]
    fn joins_sent_requests(&self) -> bool {
        self.joins_sent_requests
    }

    #[cfg(not(test))]
    #[expect(clippy::unused_self, reason = "tests look there")]
    fn joins_sent_requests(&self) -> bool {
        false
    }
}

/// Whether a get is sent now, or waits to share one request with equal gets on its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sharing {
    /// The key is read by many gets at once, and one of them is in flight. Queue this get with [`Servers::queue_get`].
    Wait,
    /// Send the get now. First record it with [`Servers::track_get`], so that later equal gets can wait for its reply.
    Track,
    /// Send the get now without recording it, so that no other get waits for its reply.
    Skip,
}

impl Servers {
    /// Decides whether a get is sent now, or waits to share one request with equal gets.
    ///
    /// To share a key of a multi-get, the proxy must send it as a separate request. That costs several times as much CPU time as leaving it
    /// in the multi-get. So a multi-get shares a small value only while its server has a backlog.
    #[inline]
    pub(crate) fn sharing(&self, backend: BackendId, read: ReadId, is_multi_get: bool) -> Sharing {
        let connection = &self.backends[backend];
        let Some(queue) = connection.hot_reads.queue(read) else { return Sharing::Track };
        let has_backlog =
            connection.in_flight.front().is_some_and(|oldest| self.now.since(oldest.sent) >= MAX_BACKLOG);
        if is_multi_get && !has_backlog && queue.may_be_skipped() {
            Sharing::Skip
        } else if queue.has_request_in_flight() {
            Sharing::Wait
        } else {
            Sharing::Track
        }
    }

    /// Records a get that is about to be sent. Once `HOT_GETS` equal gets are in flight, later ones wait and share a request. Does nothing if
    /// `read` is `None`.
    #[inline]
    pub(crate) fn track_get(&mut self, backend: BackendId, read: Option<ReadId>) {
        if let Some(read) = read {
            let connection = &mut self.backends[backend];
            connection.hot_reads.track(read, &connection.outgoing, self.now);
        }
    }

    /// Queues a get until the equal get in flight is answered. `request` is the queued get, encoded as it would be sent to the server.
    pub(crate) fn queue_get(
        &mut self,
        backend: BackendId,
        client: ClientId,
        key: &[u8],
        read: ReadId,
        in_flight: InFlight,
        request: Vec<u8>,
    ) {
        let ticket = Ticket { client, key: self.thread_hash(key), number: self.waiters.next_number };
        let Some(connection) = self.backends.get_mut(backend) else { return };
        connection.hot_reads.push(read, WaitingGet { ticket, in_flight, request }, self.now);
        let queue = QueueId { backend, read };
        self.waiters.next_number += 1;
        self.waiters.queues.insert(ticket, queue);
        if self.waiters.joins_sent_requests() {
            self.send_queue(queue);
        }
    }

    /// Sends the gets that waited for the request that has just been answered, as one shared request for each key. `keys` is the number of
    /// keys in the answered request, and `reply_len` the size of its reply in bytes.
    #[inline]
    pub(super) fn send_due_reads(&mut self, backend: BackendId, keys: u32, reply_len: usize) {
        while let Some(connection) = self.backends.get_mut(backend)
            && let Some(read) = connection.hot_reads.next_due(&connection.outgoing, keys, reply_len)
        {
            self.send_next_request(QueueId { backend, read });
        }
    }

    /// Runs just before a connection's output is sent. Gets that wait for a request in that output stop waiting, and share a second request
    /// in the same socket write. Waiting for a round trip would cost more CPU time and latency than the second request does.
    #[inline]
    pub(super) fn complete_batch(&mut self, backend: BackendId) {
        let Some(connection) = self.backends.get(backend) else { return };
        for read in connection.hot_reads.unannounced() {
            self.send_next_request(QueueId { backend, read });
        }
        let Some(connection) = self.backends.get_mut(backend) else { return };
        connection.hot_reads.note_announced(&connection.outgoing);
    }

    /// Sends all gets that wait to share a request on this server connection, without further waiting.
    pub(crate) fn send_waiting_reads(&mut self, backend: BackendId) {
        let Some(connection) = self.backends.get(backend) else { return };
        for read in connection.hot_reads.awaited() {
            self.send_queue(QueueId { backend, read });
        }
    }

    /// Sends the client's gets that wait to share a request on this server connection, along with the equal gets of other clients.
    pub(crate) fn send_waiting_reads_of(&mut self, client: ClientId, backend: BackendId) {
        for queue in self.queues_of(client).into_iter().filter(|queue| queue.backend == backend) {
            self.send_queue(queue);
        }
    }

    /// Sends those gets of a client that wait to share a request, if its next `request` could otherwise overtake them.
    ///
    /// A write must not overtake any get for the same server. A read must not overtake a get of its key, or the client could see a new
    /// value and then an old one.
    #[inline]
    pub(crate) fn keep_order(&mut self, client: ClientId, request: &Request<'_>) {
        if self.waiters.queues.is_empty() {
            return;
        }
        match request.class() {
            Class::Read => self.keep_order_before_read(client, request),
            Class::Write | Class::WriteAll => self.keep_order_before_write(client, request),
            Class::Keyless | Class::Quit => {}
        }
    }

    fn keep_order_before_write(&mut self, client: ClientId, request: &Request<'_>) {
        let mut keys = request.keys();
        let only_key = match (keys.next(), keys.next()) {
            (Some(key), None) => Some(key),
            _ => None,
        };
        for queue in self.queues_of(client) {
            let Some(server) = self.backends.get(queue.backend).map(|connection| connection.server) else {
                continue;
            };
            let ring = &self.pools[usize::from(server.pool)].ring;
            if only_key.as_ref().is_none_or(|key| ring.locate(key).0 == server.server) {
                self.send_queue(queue);
            }
        }
    }

    fn keep_order_before_read(&mut self, client: ClientId, request: &Request<'_>) {
        if self.waiters.of(client, 0..=u64::MAX).next().is_none() {
            return;
        }
        for key in request.keys() {
            // An equal read joins the same queue, so it cannot overtake the waiting get.
            if let Some(queue) = self.queue_of_key(client, &key)
                && ReadId::new(request, queue.read.key) != queue.read
            {
                self.send_queue(queue);
            }
        }
    }

    /// Sends the client's get of `key` that waits to share a request, if there is one. Call this when the hot-key cache has answered a later
    /// get of that key.
    #[inline]
    pub(crate) fn send_overtaken_read(&mut self, client: ClientId, key: &[u8]) {
        if let Some(queue) = self.queue_of_key(client, key) {
            self.send_queue(queue);
        }
    }

    /// Returns whether the client has a get of `key` that waits to share a request with equal gets.
    #[inline]
    pub(crate) fn has_waiting_read(&self, client: ClientId, key: &[u8]) -> bool {
        self.queue_of_key(client, key).is_some()
    }

    #[inline]
    fn queue_of_key(&self, client: ClientId, key: &[u8]) -> Option<QueueId> {
        if self.waiters.queues.is_empty() {
            return None;
        }
        let key = self.thread_hash(key);
        self.waiters.of(client, key..=key).next()
    }

    /// Returns the queues in which a client has waiting gets, without duplicates.
    fn queues_of(&self, client: ClientId) -> Vec<QueueId> {
        let mut queues = Vec::from_iter(self.waiters.of(client, 0..=u64::MAX));
        queues.sort_unstable();
        queues.dedup();
        queues
    }

    /// Returns a hash of a key that is the same in all pools.
    pub(super) fn thread_hash(&self, key: &[u8]) -> u64 {
        self.pools[0].shared.hash(key)
    }

    /// Sends all gets of a queue, in as few requests as possible.
    fn send_queue(&mut self, queue: QueueId) {
        while self.send_next_request(queue) {}
    }

    /// Sends one request that the gets at the front of a queue share. Returns `false` if the queue is empty.
    fn send_next_request(&mut self, QueueId { backend, read }: QueueId) -> bool {
        let Some(connection) = self.backends.get_mut(backend) else { return false };
        let max_reply_len = max_held_replies() / HELD_REPLIES_DIVISOR;
        let gets = connection.hot_reads.take(read, max_reply_len, &self.large_keys, &connection.outgoing);
        if gets.is_empty() {
            return false;
        }
        let pool = usize::from(connection.server.pool);
        let mut joined = 0;
        for (index, WaitingGet { ticket, in_flight, request }) in gets.into_iter().enumerate() {
            self.waiters.queues.remove(&ticket);
            let is_joined = index > 0 || self.waiters.joins_sent_requests();
            let in_flight = InFlight { is_joined, sent: self.now, ..in_flight };
            joined += u64::from(self.send_or_join(backend, in_flight, &request));
        }
        self.pools[pool].counters.gets_shared += joined;
        self.pools[pool].top.count_shared(read.key, joined);
        true
    }

    /// Queues a request on a connection. If it has [`is_joined`](InFlight::is_joined) set, and the previous request is equal and still
    /// unsent, it is not sent but gets a copy of that request's reply. Returns `true` in that case.
    pub(super) fn send_or_join(&mut self, backend: BackendId, in_flight: InFlight, request: &[u8]) -> bool {
        let Some(connection) = self.backends.get_mut(backend) else { return false };
        let may_be_joined = |(last, bytes): (&InFlight, &[u8])| {
            let is_early = !connection.outgoing.is_sent(last.end) || self.waiters.joins_sent_requests();
            is_early && !last.begun && read::are_equal(connection.protocol, bytes, request)
        };
        let is_joined = in_flight.is_joined && connection.last_request().is_some_and(may_be_joined);
        if is_joined {
            connection.outgoing.push_skipped(request);
        } else {
            connection.outgoing.tail().extend_from_slice(request);
        }
        self.post(backend, InFlight { is_joined, ..in_flight });
        is_joined
    }
}
