//! Holds the clients of a thread, and delivers each client's replies in the order of its requests.
//!
//! [`Clients`] calls no other part of the proxy. Instead, it keeps lists that the proxy processes: the clients and server connections that
//! may resume, and the clients that were closed.

pub(crate) mod client;
pub(crate) mod gather;
pub(crate) mod late_writes;
pub(crate) mod long_get;
pub(crate) mod lookahead;
pub(crate) mod memory;
pub(crate) mod misses;
mod queue;
pub(crate) mod reservation;
pub(crate) mod sasl;

use std::borrow::Cow;
use std::ops::{Index, IndexMut};
use std::sync::Arc;
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use memcached_bridge::protocol::delimit::{Kind, Piece};
use slotmap::SlotMap;

use crate::client_request::{ClientRequest, Dispatch};
use crate::counters::{Outcome, RequestCounts};
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner, ReplySlot};
use crate::servers::backend::BackendId;
use crate::{Action, max_held_replies};
use client::{Client, ClientContext, ClientId, Flow, InputState, Transmit, Wait};
use gather::{Gathers, HalfItem};
use memory::MemoryWaiters;
use reservation::ReplySizes;

/// The interval between two searches for stalled clients.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The clients of a thread.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    pub(crate) now: Nanos,
    pub(crate) table: SlotMap<ClientId, Client>,
    pub(crate) gathers: Gathers,
    pub(crate) context: ClientContext,
    pub(crate) closed: Vec<ClosedClient>,
    pub(crate) memory_waiters: MemoryWaiters,
    /// Counts of requests, by pool.
    requests: Vec<Arc<RequestCounts>>,
    next_stall_check: Nanos,
    thread_stalls: late_writes::ThreadStalls,
}

/// A client that has been closed. The proxy still has to update its counters and abort the client's streamed writes.
#[derive(Debug)]
pub(crate) struct ClosedClient {
    pub(crate) pool: u16,
    pub(crate) reason: Option<CloseReason>,
    /// The server connections to which the client was still streaming a value.
    pub(crate) uploads: Vec<BackendId>,
}

/// Why the node closed a client's connection early. [`ProxyCounters`](crate::ProxyCounters) describes each reason.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CloseReason {
    Slow,
    Stalled,
    HalfReply,
}

impl Index<ClientId> for Clients {
    type Output = Client;

    fn index(&self, id: ClientId) -> &Client {
        &self.table[id]
    }
}

impl IndexMut<ClientId> for Clients {
    fn index_mut(&mut self, id: ClientId) -> &mut Client {
        &mut self.table[id]
    }
}

impl Clients {
    pub(crate) fn new(requests: Vec<Arc<RequestCounts>>) -> Self {
        let context = ClientContext {
            misses_on_error: vec![0; requests.len()],
            failures: vec![0; requests.len()],
            reply_sizes: vec![ReplySizes::default(); requests.len()],
            max_held_bytes: max_held_replies(),
            ..ClientContext::default()
        };
        Self { requests, context, ..Self::default() }
    }

    pub(crate) fn get(&self, id: ClientId) -> Option<&Client> {
        self.table.get(id)
    }

    pub(crate) fn get_mut(&mut self, id: ClientId) -> Option<&mut Client> {
        self.table.get_mut(id)
    }

    /// Returns the next action that the I/O loop must perform, such as sending to a client.
    pub(crate) fn next_action(&mut self) -> Option<Action> {
        let action = self.context.actions.pop_front()?;
        if let Action::SendToClient(id) = action
            && let Some(client) = self.table.get_mut(id)
        {
            client.is_send_queued = false;
        }
        Some(action)
    }

    pub(crate) fn buffer_input(&mut self, id: ClientId, rest: &[u8]) {
        if let Some(client) = self.table.get_mut(id) {
            self.context.spares.append(&mut client.input, rest);
        }
    }

    /// Whether the client's next request must be left unread, because a reload has replaced this proxy and the new one will execute it.
    pub(crate) fn leaves_requests(&self, input_state: InputState) -> bool {
        self.context.retired && input_state == InputState::Requests
    }

    /// Notes that a request has been consumed. A client with too many pending replies then waits until it has read some.
    pub(crate) fn finish_request(&mut self, id: ClientId) {
        let Some(client) = self.table.get_mut(id) else { return };
        client.finish_request(self.now, &mut self.context);
        if client.wait == Wait::No
            && !matches!(client.input_state, InputState::Value { .. })
            && client.is_saturated()
        {
            client.wait = Wait::Replies;
        }
    }

    /// Stops reading a client until the server connection can accept its request.
    pub(crate) fn wait_for_room(&mut self, id: ClientId) -> Dispatch {
        self.table[id].wait = Wait::Capacity;
        Dispatch::Blocked
    }

    /// Resumes a client if it is waiting for `reason`.
    pub(crate) fn wake(&mut self, id: ClientId, reason: Wait) {
        if let Some(client) = self.table.get_mut(id).filter(|client| client.wait == reason) {
            client.wait = Wait::No;
            self.context.resumable.push_back(id);
        }
    }

    /// Resumes the clients whose writes wait for other nodes to drop a key. Each write then checks again whether it may be sent.
    pub(crate) fn wake_lease_waiters(&mut self) {
        for id in std::mem::take(&mut self.context.lease_waiters) {
            self.wake(id, Wait::Leases);
        }
    }

    /// Appends `slices` to a client's reply in `slot`, which is complete if `done`.
    #[inline]
    pub(crate) fn deliver(
        &mut self,
        id: ClientId,
        slot: ReplySlot,
        slices: &[&[u8]],
        done: bool,
        sink: &mut dyn Transmit,
    ) -> Flow {
        let Some(client) = self.table.get_mut(id) else { return Flow::ClientGone };
        client.deliver(id, slot, slices, done, &mut self.context, sink)
    }

    /// Delivers a piece of a server's reply to its client, or merges it with other servers' replies. While memory is short, a large reply
    /// to a get that shares another get's request is delivered later.
    #[inline]
    pub(crate) fn pass_piece(
        &mut self,
        front: &InFlight,
        piece: &Piece,
        bytes: &[u8],
        sink: &mut dyn Transmit,
    ) -> Flow {
        if front.is_joined && self.defer(front, piece, bytes) {
            return Flow::Continue;
        }
        self.pass_piece_now(front, piece, bytes, sink)
    }

    #[inline]
    fn pass_piece_now(
        &mut self,
        front: &InFlight,
        piece: &Piece,
        bytes: &[u8],
        sink: &mut dyn Transmit,
    ) -> Flow {
        let is_marker = piece.kind == Kind::End && front.shape.ends_with_marker();
        let bytes = if is_marker { &[][..] } else { bytes };
        match front.owner {
            Owner::Client { client, slot } => {
                let bytes = if front.hidden { &[][..] } else { bytes };
                self.deliver(client, slot, &[bytes], piece.last, sink)
            }
            Owner::Part(part) => {
                let client =
                    self.gathers.get(part.gather).and_then(|gather| self.table.get_mut(gather.client));
                self.gathers.arrived(part, piece, bytes, client, &mut self.context, sink)
            }
            _ => Flow::Continue,
        }
    }

    /// Queues `bytes` as the complete reply to the client's current request.
    pub(crate) fn reply(&mut self, id: ClientId, bytes: &[u8], sink: &mut dyn Transmit) {
        let slot = self.table[id].reserve_slot();
        self.deliver(id, slot, &[bytes], true, sink);
    }

    /// Queues `bytes` from the hot-key cache as the complete reply to the client's current request, and records the hit in the request's trace.
    #[inline]
    pub(crate) fn reply_cached(&mut self, id: ClientId, bytes: &[u8], sink: &mut dyn Transmit) {
        let client = &mut self.table[id];
        let slot = client.reserve_slot();
        self.context.tracer.count_hit(id, slot);
        client.deliver(id, slot, &[bytes], true, &mut self.context, sink);
    }

    /// Returns the last line of a multi-get's reply if no key has failed. That is `END`, unless the get is sent in batches: then the line
    /// is empty before the last batch, and may be an earlier batch's error after it.
    pub(crate) fn end_of_items(&mut self, id: ClientId) -> Cow<'static, [u8]> {
        self.table[id].end_of_items(Cow::Borrowed(long_get::END), &mut self.context)
    }

    /// Answers a request that was not sent to any server with an error, or with a miss if `miss_on_error` applies.
    pub(crate) fn refuse(
        &mut self,
        request: &ClientRequest<'_>,
        failure: Failure,
        sink: &mut dyn Transmit,
    ) -> Dispatch {
        self.count_failed(request, self.table[request.client].next_slot(), failure.outcome());
        let entry = request.in_flight(Owner::Nobody, self.now);
        let reply =
            self.table[request.client].failure_reply(&entry, request.head, failure, &mut self.context);
        self.reply(request.client, &reply, sink);
        Dispatch::Consumed
    }

    /// Refuses a request, and discards its data block of `len` bytes.
    pub(crate) fn refuse_value(
        &mut self,
        request: &ClientRequest<'_>,
        len: usize,
        failure: Failure,
        sink: &mut dyn Transmit,
    ) -> Dispatch {
        self.table[request.client].discard_input(len);
        self.refuse(request, failure, sink)
    }

    /// Counts and traces a request that could not be sent to all of its servers.
    pub(crate) fn count_failed(&mut self, request: &ClientRequest<'_>, slot: ReplySlot, outcome: Outcome) {
        self.context.tracer.failed(request.client, slot, outcome);
        // A request beyond the pool's limits is its client's fault.
        if outcome != Outcome::Refused {
            self.table[request.client].count_failure(slot, &mut self.context);
        }
        self.requests[usize::from(self.table[request.client].pool)].count(request.parsed.verb, outcome);
    }

    /// Counts the client request of `owner` as failed. A write to one replica does not count, because the other replicas may suffice.
    pub(crate) fn count_failure(&mut self, owner: Owner) {
        let (client, slot) = match owner {
            Owner::Client { client, slot } => (client, slot),
            Owner::Part(part) => match self.gathers.get(part.gather) {
                Some(gather) if !gather.is_replica_write() => (gather.client, gather.slot),
                _ => return,
            },
            _ => return,
        };
        if let Some(client) = self.table.get_mut(client) {
            client.count_failure(slot, &mut self.context);
        }
    }

    /// Ends the reply to a failed request with an error or a miss. `head` is the request without its value. It is needed only for `mg` and
    /// binary gets, whose miss may echo the key.
    pub(crate) fn report_failure(
        &mut self,
        entry: &InFlight,
        head: &[u8],
        failure: Failure,
        sink: &mut dyn Transmit,
    ) {
        self.count_failure(entry.owner);
        match entry.owner {
            Owner::Client { client, slot } => {
                self.context.tracer.failed(client, slot, Outcome::Unavailable);
                let Some(receiver) = self.table.get_mut(client) else { return };
                // The client of a multi-get keeps the items that arrived completely. Only the incomplete item is removed from its reply.
                let len = if entry.keys > 0 { entry.item_len as usize } else { usize::MAX };
                if entry.begun && !entry.hidden && !receiver.take_back(client, slot, len, &mut self.context) {
                    return self.disconnect(client, Some(CloseReason::HalfReply));
                }
                let reply = receiver.failure_reply(entry, head, failure, &mut self.context);
                self.deliver(client, slot, &[&reply], true, sink);
            }
            Owner::Part(part) => {
                let reply = failure.reply(entry.tag);
                let Some(gather) = self.gathers.get(part.gather) else { return };
                let client = gather.client;
                let slot = gather.slot;
                if !gather.is_replica_write() {
                    self.context.tracer.failed(client, slot, Outcome::Unavailable);
                }
                let receiver = self.table.get_mut(client);
                let lost = (reply, entry.item_len as usize);
                if let Err(HalfItem) = self.gathers.failed(part, lost, receiver, &mut self.context, sink) {
                    self.disconnect(client, Some(CloseReason::HalfReply));
                }
            }
            _ => {}
        }
    }

    /// Stops streaming a client's value to the connection `lost`. If no other replica receives the value, its remainder is discarded.
    pub(crate) fn leave_upload(&mut self, id: ClientId, lost: BackendId) {
        let Some(client) = self.table.get_mut(id) else { return };
        client.replica_uploads.retain(|copy| *copy != lost);
        if let InputState::Value { backend, left } = client.input_state
            && backend == lost
        {
            client.input_state = match client.replica_uploads.pop() {
                Some(backend) => InputState::Value { backend, left },
                None => InputState::Discard(left),
            };
        }
    }

    /// Stops reading from a client. Its connection is closed after the last pending reply.
    pub(crate) fn end(&mut self, id: ClientId) {
        let Some(client) = self.table.get_mut(id) else { return };
        client.ending = true;
        client.wake_waiters(id, &mut self.context);
    }

    /// Closes the clients whose input has ended and whose replies are sent. Idle clients are closed during a shutdown, and handed to the
    /// new proxy after a reload.
    pub(crate) fn close_finished(&mut self) {
        while let Some(id) = self.context.finished.pop() {
            let Some(client) = self.table.get(id) else { continue };
            if client.is_done() || self.context.draining && client.may_disconnect(self.now) {
                self.disconnect(id, None);
            } else if self.context.retired && client.may_hand_over() {
                self.context.actions.push_back(Action::HandOver(id));
            }
        }
    }

    pub(crate) fn close_idle(&mut self) {
        self.context.finished.extend(self.table.keys());
        self.close_finished();
    }

    /// Closes the clients that have exceeded their stall timeout. Also lets other nodes cache keys again that were reserved for a stalled
    /// client's writes.
    pub(crate) fn disconnect_stalled(&mut self) {
        if self.now < self.next_stall_check {
            return;
        }
        self.next_stall_check = self.now + STALL_CHECK_INTERVAL;
        let now = self.now;
        for client in self.table.values_mut().filter(|client| client.wait != Wait::Leases) {
            client.lookahead.iter_mut().for_each(|ahead| ahead.expire(now));
        }
        let stalled = |client: &Client| {
            let owes = client.input_state != InputState::Requests || !client.input.is_empty();
            let waits_for_it = !client.unsent().is_empty() || owes && client.wait == Wait::No;
            waits_for_it && client.progress.age(now) >= client.frontend.limits.stall
        };
        let stalled: Vec<ClientId> =
            self.table.iter().filter(|(_, client)| stalled(client)).map(|(id, _)| id).collect();
        for id in stalled {
            self.disconnect(id, Some(CloseReason::Stalled));
        }
    }

    /// Closes clients while the buffered replies exceed the thread's limit. The client with the largest product of buffered bytes and stall
    /// time goes first. This is the last resort, if [backpressure](memory) has not been enough.
    pub(crate) fn limit_held(&mut self) {
        while self.context.held_bytes > self.context.max_held_bytes {
            let cost =
                |client: &Client| client.held_bytes as u128 * (1 + client.progress.age(self.now).as_millis());
            let holders = self.table.iter().filter(|(_, client)| client.held_bytes > 0);
            let worst = holders.max_by_key(|(_, client)| cost(client)).map(|(id, _)| id);
            let Some(worst) = worst else { return };
            self.disconnect(worst, Some(CloseReason::Slow));
        }
    }

    /// Closes the client's connection now.
    pub(crate) fn disconnect(&mut self, id: ClientId, why: Option<CloseReason>) {
        if self.table.contains_key(id) {
            self.context.actions.push_back(Action::CloseClient(id));
            self.remove(id, why);
        }
    }

    pub(crate) fn remove(&mut self, id: ClientId, reason: Option<CloseReason>) {
        let Some(client) = self.table.remove(id) else { return };
        let uploads = match client.input_state {
            InputState::Value { backend, .. } => [&[backend], &client.replica_uploads[..]].concat(),
            _ => Vec::new(),
        };
        self.closed.push(ClosedClient { pool: client.pool, reason, uploads });
        self.context.tracer.left(id, self.now);
        let held_up = client.release_buffers(&mut self.context);
        self.context.released.extend(held_up.into_iter().map(|(backend, _)| backend));
    }
}
