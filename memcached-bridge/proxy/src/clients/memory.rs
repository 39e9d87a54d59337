//! Backpressure for many clients at once: replies wait while a thread buffers too much for its clients.
//!
//! The hot-key cache and shared gets can produce replies much faster than clients read them, and so can a server with a fast link. So the
//! total size of the buffered replies, and of the memory that is [reserved](super::reservation) for expected ones, decides what has to wait:
//!
//! | share of [`max_held_replies`](crate::max_held_replies) | effect above that share |
//! |---|---|
//! | a half, buffered or reserved | a multi-get waits if its reply is likely to be large, or if its client has a backlog |
//! | a half, buffered | so does a lone get; a large reply to a joined get is deferred |
//! | three quarters, reserved | all multi-gets wait |
//! | three quarters, buffered | all multi-gets wait; a server's connection is paused when it adds to a client's backlog, or its reply is [early](crate::reply::early) |
//! | all, buffered | clients are closed |
//!
//! A client has a *backlog* if at least `LARGE_REPLY` bytes are buffered for it. A *joined* get is one that shares the reply to another
//! get. A *deferred* reply has been read from its server but not delivered, so the requests behind it do not wait. All deferred replies
//! with the same value share one copy of it.
//!
//! Replies that wait behind an earlier reply use memory too, but no client can read them yet. So connections that are paused for a backlog,
//! and deferred replies, always resume while little output is ready to be sent. Clients that read nothing for [`MAX_UNREAD`] are closed if
//! they keep others waiting.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use memcached_bridge::protocol::binary::HEADER_LEN;
use memcached_bridge::protocol::delimit::Piece;

use super::client::{Client, ClientContext, ClientId, Transmit, Wait};
use super::{Clients, CloseReason};
use crate::in_flight::{InFlight, Owner};
use crate::limits::Progress;
use crate::servers::backend::BackendId;
use crate::{LARGE_REPLY, MAX_UNREAD};

/// Maximum number of postponed replies that are checked for delivery after one I/O event. Without a limit, each event would scan the whole list.
const MAX_CHECKS_PER_EVENT: usize = 32;

/// The server connections, replies and clients that wait until the thread buffers less for its clients.
#[derive(Debug, Default)]
pub(crate) struct MemoryWaiters {
    /// The connections that are paused until clients have read.
    backends: Vec<BackendId>,
    /// The connections that are paused because their next reply is [early](crate::reply::early).
    pub(crate) early_backends: Vec<BackendId>,
    /// The replies whose delivery is postponed until memory is free. One that cannot be delivered yet moves to the back. That does not
    /// reorder a client's replies, because [`Clients::is_due`] accepts only the client's next one.
    replies: VecDeque<Box<DeferredReply>>,
    /// The total number of times that an entry of `replies` has been checked for delivery.
    pub(crate) checked_replies: usize,
    /// The value that `checked_replies` will have once every entry of `replies` has been checked since the last timer tick.
    end_of_pass: usize,
    /// The distinct values in `replies`, each stored once. They count towards the thread's buffered bytes.
    values: BTreeSet<Arc<[u8]>>,
    /// The clients whose next get waits for memory.
    clients: VecDeque<ClientId>,
}

/// A reply whose delivery is postponed until there is memory for its client's copy. Only gets that share one server request have such replies.
#[derive(Debug)]
struct DeferredReply {
    client: ClientId,
    request: InFlight,
    /// Describes the first piece of the reply, whose bytes are `head` followed by `value`.
    piece: Piece,
    /// The reply's first line or binary header, which may differ between the clients that share the value.
    head: Vec<u8>,
    value: Arc<[u8]>,
    /// The pieces behind the value, such as `END`.
    rest: Vec<(Piece, Vec<u8>)>,
}

impl MemoryWaiters {
    #[inline]
    fn is_empty(&self) -> bool {
        self.backends.is_empty()
            && self.early_backends.is_empty()
            && self.replies.is_empty()
            && self.clients.is_empty()
    }
}

impl DeferredReply {
    fn is_complete(&self) -> bool {
        self.rest.last().map_or(self.piece.last, |(piece, _)| piece.last)
    }
}

impl ClientContext {
    #[inline]
    pub(crate) fn is_half_full(&self) -> bool {
        self.held_bytes > self.max_held_bytes / 2
    }

    /// Whether the buffered replies and the memory reserved for expected replies together exceed half of the thread's limit.
    #[inline]
    fn is_half_taken(&self) -> bool {
        self.held_bytes + self.reserved_bytes > self.max_held_bytes / 2
    }

    #[inline]
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.held_bytes > self.max_held_bytes / 4 * 3
    }

    pub(super) fn is_nearly_reserved(&self) -> bool {
        self.reserved_bytes > self.max_held_bytes / 4 * 3
    }

    /// Whether so much output is unsent that waiting for clients to read it will free memory.
    fn has_much_unsent(&self) -> bool {
        self.unsent_bytes > self.max_held_bytes / 8
    }
}

impl Client {
    pub(crate) fn has_backlog(&self) -> bool {
        self.held_bytes >= LARGE_REPLY
    }
}

impl Clients {
    /// Whether memory is so short that a get may have to wait.
    #[inline]
    pub(crate) fn is_short_of_memory(&self) -> bool {
        self.context.is_half_taken()
    }

    /// Stops reading a client until the thread has memory for its get. `large_bytes` is the total size of the values that are known to be large.
    pub(crate) fn wait_for_memory(&mut self, id: ClientId, large_bytes: usize) {
        let client = &mut self.table[id];
        client.wait = Wait::Memory;
        client.large_bytes = large_bytes;
        self.memory_waiters.clients.push_back(id);
    }

    /// Returns `true` if the caller must pause `backend`, because memory is nearly full and much is buffered for client `id`. The
    /// connection is then listed, so that it resumes when memory is free.
    pub(crate) fn pause_for_memory(&mut self, id: ClientId, backend: BackendId) -> bool {
        let must_pause = self.must_pause_servers() && self.get(id).is_some_and(Client::has_backlog);
        if must_pause {
            self.memory_waiters.backends.push(backend);
        }
        must_pause
    }

    #[inline]
    pub(crate) fn must_pause_servers(&self) -> bool {
        self.context.is_nearly_full() && self.context.has_much_unsent()
    }

    /// Postpones a piece of a large reply that several gets share, if memory is short. Returns `false` if the caller must deliver the piece now.
    #[inline]
    pub(super) fn defer(&mut self, request: &InFlight, piece: &Piece, bytes: &[u8]) -> bool {
        if let Some(reply) = self.memory_waiters.replies.back_mut()
            && reply.request.owner == request.owner
            && !reply.is_complete()
        {
            reply.rest.push((*piece, bytes.to_vec()));
            return true;
        }
        if bytes.len() < LARGE_REPLY || !self.context.is_half_full() {
            return false;
        }
        let client = match request.owner {
            Owner::Client { client, .. } => Some(client),
            Owner::Part(part) => self.gathers.get(part.gather).map(|gather| gather.client),
            _ => None,
        };
        let Some(client) = client else { return false };
        let head_len = match request.tag {
            Some(_) => HEADER_LEN,
            None => bytes.iter().position(|byte| *byte == b'\n').unwrap_or(0),
        };
        let (head, value) = bytes.split_at(head_len);
        let head = head.to_vec();
        let value = self.share_value(value);
        let reply = DeferredReply { client, request: *request, piece: *piece, head, value, rest: Vec::new() };
        self.memory_waiters.replies.push_back(Box::new(reply));
        true
    }

    /// Returns a reference-counted copy of `value`. Postponed replies with equal values share one copy.
    fn share_value(&mut self, value: &[u8]) -> Arc<[u8]> {
        if let Some(shared) = self.memory_waiters.values.get(value) {
            return Arc::clone(shared);
        }
        let shared = Arc::from(value);
        self.memory_waiters.values.insert(Arc::clone(&shared));
        self.context.held_bytes += value.len();
        shared
    }

    /// Resumes the next connection, reply or client that waits for memory. Returns `false` if none can be resumed now.
    #[inline]
    pub(crate) fn resume_memory_waiter(&mut self, sink: &mut dyn Transmit) -> bool {
        if self.memory_waiters.is_empty() {
            return false;
        }
        if !self.memory_waiters.backends.is_empty() && !self.must_pause_servers() {
            self.context.released.append(&mut self.memory_waiters.backends);
            return true;
        }
        if self.context.is_half_full() && self.context.has_much_unsent() {
            return false;
        }
        if let Some(reply) = self.take_due_reply() {
            self.pass_deferred(*reply, sink);
            return true;
        }
        if self.context.is_half_taken() {
            return false;
        }
        let Some(id) = self.memory_waiters.clients.pop_front() else { return false };
        self.wake(id, Wait::Memory);
        true
    }

    /// Makes the next search check all postponed replies instead of a few. It is called on each timer tick, so a deliverable reply waits at
    /// most one tick. Also makes the connections with an early reply check again whether they may stay paused.
    pub(crate) fn recheck_memory_waiters(&mut self) {
        let waiters = &mut self.memory_waiters;
        self.context.released.append(&mut waiters.early_backends);
        waiters.end_of_pass = waiters.checked_replies + waiters.replies.len();
    }

    /// Removes and returns a postponed reply that can be delivered now. Each call checks a limited number, and the next call continues from there.
    fn take_due_reply(&mut self) -> Option<Box<DeferredReply>> {
        let waiters = &self.memory_waiters;
        let rest_of_pass = waiters.end_of_pass.saturating_sub(waiters.checked_replies);
        for _ in 0..rest_of_pass.max(MAX_CHECKS_PER_EVENT).min(waiters.replies.len()) {
            let reply = self.memory_waiters.replies.pop_front()?;
            self.memory_waiters.checked_replies += 1;
            if self.is_due(&reply) {
                return Some(reply);
            }
            self.memory_waiters.replies.push_back(reply);
        }
        None
    }

    /// Whether a postponed reply can leave the list: its client needs it next and has buffer space, or has disconnected.
    fn is_due(&self, reply: &DeferredReply) -> bool {
        self.get(reply.client).is_none_or(|client| !client.is_full() && !self.is_early(reply.request.owner))
    }

    /// Whether a reply for `owner` would have to be buffered, because its client needs another reply first.
    pub(crate) fn is_early(&self, owner: Owner) -> bool {
        let (client, slot, is_parts_turn) = match owner {
            Owner::Client { client, slot } => (client, slot, true),
            Owner::Part(part) if let Some(gather) = self.gathers.get(part.gather) => {
                (gather.client, gather.slot, gather.is_ready_for(part.part))
            }
            _ => return false,
        };
        self.get(client).is_some_and(|client| !(client.is_next(slot) && is_parts_turn))
    }

    fn pass_deferred(&mut self, reply: DeferredReply, sink: &mut dyn Transmit) {
        // If this is the last reply with the value, the only other reference is the one in `values`.
        if Arc::strong_count(&reply.value) == 2 {
            self.memory_waiters.values.remove(&reply.value);
            self.context.held_bytes -= reply.value.len();
        }
        let mut bytes = Vec::new();
        if let Some(client) = self.table.get_mut(reply.client) {
            if client.unsent().is_empty() {
                // The node has made the client wait, so that time must not count as a stall.
                client.progress = Progress::new(self.now);
            }
            bytes = [&reply.head[..], &reply.value].concat();
        }
        self.pass_piece_now(&reply.request, &reply.piece, &bytes, sink);
        for (piece, bytes) in &reply.rest {
            self.pass_piece_now(&reply.request, piece, bytes, sink);
        }
    }

    /// Whether the thread buffers so little that no get is close to waiting for memory.
    pub(crate) fn has_ample_memory(&self) -> bool {
        self.memory_waiters.is_empty() && self.context.held_bytes <= self.context.max_held_bytes / 4
    }

    /// Closes the clients that have read nothing for [`MAX_UNREAD`], if they are the main reason why others wait for memory. `elapsed` is
    /// the time since the last call, not counting stalls of the thread.
    ///
    /// On a congested link, even a client that reads may make no progress for a while. So nobody is closed while enough other clients do read.
    pub(crate) fn disconnect_non_readers(&mut self, elapsed: Duration) {
        if !self.context.is_half_taken() {
            return;
        }
        let mut still = Vec::new();
        let mut still_bytes = 0;
        for (id, client) in self.table.iter_mut().filter(|(_, client)| !client.unsent().is_empty()) {
            // The first few bytes of a reply are held back until more arrive. Send them, so that the client has something to read.
            client.queue_send(id, &mut self.context);
            client.unread_for += elapsed;
            if client.unread_for >= MAX_UNREAD {
                still.push(id);
                still_bytes += client.held_bytes;
            }
        }
        // If others wait for reserved memory, closing a client with little output would not help them.
        let is_cause = self.context.is_half_full() || still_bytes > self.context.max_held_bytes / 16;
        if self.memory_waiters.is_empty() || !is_cause || still_bytes <= self.context.unsent_bytes / 4 * 3 {
            return;
        }
        for id in still {
            self.disconnect(id, Some(CloseReason::Slow));
        }
    }
}
