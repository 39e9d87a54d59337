//! Backpressure for many clients at once: replies wait while a thread buffers too much for its clients.
//!
//! The cache and shared gets produce replies at the speed of memory, and a server may have a faster link than the clients. So the total
//! size of the buffered replies decides what has to wait:
//!
//! | part of [`max_held_replies`](crate::max_held_replies) | above it |
//! |---|---|
//! | a half | a get waits if its value is known to be large, or if its client has a backlog; a large reply to a joined get is deferred |
//! | three quarters | multi-gets wait too, and a server's connection is paused when it adds to a client's backlog |
//! | all | clients are closed |
//!
//! A *deferred* reply has been read from its server but not delivered, so the requests behind it do not wait. All deferred replies with the
//! same value share one copy of it. A *joined* get is one that shares the reply to another get.
//!
//! A client that is woken reserves the expected size of its reply. Otherwise all would be woken before the first reply has come.
//!
//! Replies that wait behind an earlier reply use memory too, but no client can read them. So paused connections and deferred replies always
//! resume while little output is unsent. Clients that read nothing for [`MAX_UNREAD`] are closed if they keep others waiting.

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

/// Maximum number of deferred replies that one event checks. Without a limit, each event would walk all that are not due.
const MAX_CHECKS_PER_EVENT: usize = 32;

/// The server connections, replies and clients that wait until the thread buffers less for its clients.
#[derive(Debug, Default)]
pub(crate) struct MemoryWaiters {
    backends: Vec<BackendId>,
    /// The deferred replies. The search moves those that are not due to the back, which is safe because [`Clients::is_due`] keeps each
    /// client's order.
    replies: VecDeque<Box<DeferredReply>>,
    /// The total number of checks that the search for due replies has made.
    pub(crate) checked_replies: usize,
    /// The value of `checked_replies` at which the current tick has checked each deferred reply once.
    end_of_pass: usize,
    /// The distinct values of the deferred replies. They count towards the thread's buffered bytes.
    values: BTreeSet<Arc<[u8]>>,
    /// The clients whose get waits, each with the expected size of its reply in bytes.
    clients: VecDeque<(ClientId, usize)>,
}

/// The reply to a joined get, which is not delivered until there is memory for its client's copy.
#[derive(Debug)]
struct DeferredReply {
    client: ClientId,
    request: InFlight,
    /// Describes the first piece of the reply, whose bytes are `head` followed by `value`.
    piece: Piece,
    /// The line or header, which may differ from client to client.
    head: Vec<u8>,
    value: Arc<[u8]>,
    /// The pieces behind the value, such as `END`.
    rest: Vec<(Piece, Vec<u8>)>,
}

impl MemoryWaiters {
    #[inline]
    fn is_empty(&self) -> bool {
        self.backends.is_empty() && self.replies.is_empty() && self.clients.is_empty()
    }
}

impl DeferredReply {
    fn is_complete(&self) -> bool {
        self.rest.last().map_or(self.piece.last, |(piece, _)| piece.last)
    }
}

impl ClientContext {
    #[inline]
    fn is_half_full(&self) -> bool {
        self.held_bytes > self.max_held_bytes / 2
    }

    /// Like [`Self::is_half_full`], but reservations count too.
    #[inline]
    fn is_half_taken(&self) -> bool {
        self.held_bytes + self.reserved_bytes > self.max_held_bytes / 2
    }

    #[inline]
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.held_bytes > self.max_held_bytes / 4 * 3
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

    pub(super) fn end_reservation(&mut self, context: &mut ClientContext) {
        context.reserved_bytes -= std::mem::take(&mut self.reserved_bytes);
    }
}

impl Clients {
    /// Whether memory is so short that a client's get may have to wait. A client with a reservation ignores all reservations.
    #[inline]
    pub(crate) fn is_short_of_memory(&self, id: ClientId) -> bool {
        self.context.is_half_taken() && (self.table[id].reserved_bytes == 0 || self.context.is_half_full())
    }

    /// Stops reading a client until the thread has memory for a reply of `reply_len` bytes.
    pub(crate) fn wait_for_memory(&mut self, id: ClientId, reply_len: usize) {
        let client = &mut self.table[id];
        client.wait = Wait::Memory;
        client.end_reservation(&mut self.context);
        self.memory_waiters.clients.push_back((id, reply_len));
    }

    /// Returns `true` if the caller must pause `backend`, because memory is nearly full and its client has a backlog. It is resumed later.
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

    /// Defers a piece of the reply to a joined get if memory is short. Returns `false` if the caller must deliver the piece.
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

    /// Returns the one copy of a value that deferred replies share.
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
        let Some((id, reply_len)) = self.memory_waiters.clients.pop_front() else { return false };
        if let Some(client) = self.table.get_mut(id) {
            client.reserved_bytes += reply_len;
            self.context.reserved_bytes += reply_len;
        }
        self.wake(id, Wait::Memory);
        true
    }

    /// Lets the next search for a due reply check all deferred replies, so that none waits for longer than a tick.
    pub(crate) fn recheck_deferred(&mut self) {
        let waiters = &mut self.memory_waiters;
        waiters.end_of_pass = waiters.checked_replies + waiters.replies.len();
    }

    /// Continues the search for a deferred reply that can be delivered now.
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

    /// Whether a deferred reply is the next one for a client that can accept it, or its client has disconnected.
    fn is_due(&self, reply: &DeferredReply) -> bool {
        let Some(client) = self.get(reply.client) else { return true };
        match reply.request.owner {
            Owner::Client { slot, .. } => client.is_ready_for(slot),
            Owner::Part(part) => self
                .gathers
                .get(part.gather)
                .is_none_or(|gather| client.is_ready_for(gather.slot) && gather.is_ready_for(part.part)),
            _ => true,
        }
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
    /// On a congested link, even a client that reads may make no progress for a while. It is spared as long as enough others do.
    pub(crate) fn disconnect_non_readers(&mut self, elapsed: Duration) {
        if !self.context.is_half_taken() {
            return;
        }
        let mut still = Vec::new();
        let mut still_bytes = 0;
        for (id, client) in self.table.iter_mut().filter(|(_, client)| !client.unsent().is_empty()) {
            // The short beginning of a reply may not have been offered to the client yet.
            client.queue_send(id, &mut self.context);
            client.unread_for += elapsed;
            if client.unread_for >= MAX_UNREAD {
                still.push(id);
                still_bytes += client.held_bytes;
            }
        }
        if self.memory_waiters.is_empty() || still_bytes <= self.context.unsent_bytes / 4 * 3 {
            return;
        }
        for id in still {
            self.disconnect(id, Some(CloseReason::Slow));
        }
    }
}
