//! A client: what it has sent and is not read yet, the replies it waits for, and the bytes on their way to it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use arrayvec::ArrayVec;
use fabric_dataplane::time::Nanos;
use memcached_bridge::login::sasl::SaslState;
use memcached_bridge::protocol::Protocol;
use node_part::limits::TokenBucket;

use super::late_writes::WriteTimer;
use super::long_get::LongGet;
use super::lookahead::Lookahead;
use super::queue::Queue;
use crate::buffer::{Buffer, BufferPool};
use crate::failure::Failure;
use crate::frontend::Frontend;
use crate::in_flight::ReplySlot;
use crate::limits::{FIRST_REQUEST, Progress};
use crate::servers::backend::BackendId;
use crate::trace::Tracer;
use crate::{Action, FIRST_KEYS, MAX_KEYS, MAX_PIPELINE, MAX_UNSENT, READ_BYTES};

slotmap::new_key_type! {
    /// A client's connection. Never names another one later.
    pub struct ClientId;
}

/// Parts of a reply that are sent together, at most.
pub const MAX_SLICES: usize = 64;

/// Where bytes can be sent to a client at once, without a copy.
pub trait Transmit {
    /// Sends as much of `parts`, one after the other, as goes without waiting. They are [`MAX_SLICES`] and one at most.
    /// Returns how many bytes that was, 0 if the client is gone.
    fn transmit(&mut self, client: ClientId, slices: &[&[u8]]) -> usize;
}

/// Bytes of a part from which on a copy costs more than to send it from where it is.
const MIN_DIRECT_BYTES: usize = 8 * 1024;
/// Bytes that are gathered for one system call at most: what fits the processor's cache.
const MAX_BATCH_BYTES: usize = 128 * 1024;

/// What the next bytes of a client are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InputState {
    /// Requests.
    Requests,
    /// More keys of a [long get](crate::request::long_get).
    Keys,
    /// `left` bytes of a value for a server.
    Value { backend: BackendId, left: usize },
    /// So many bytes that nobody wants.
    Discard(usize),
}

/// Why no more of a client's requests are read for now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// They are.
    No,
    /// A connection has no room for more, or a server for more values.
    Capacity,
    /// The next request is a get, and the thread has no [memory](super::memory) for its reply.
    Memory,
    /// The client has too much to take, or too many requests without a reply.
    Replies,
    /// The next request may be carried out only when all before it are done.
    Barrier,
    /// The next request is a write of a key that other nodes have in their caches.
    Leases,
    /// The next request is a streamed value or a `flush_all`, and an older pool has to be [cleared](Clearing) first.
    OlderPool,
}

/// The deletes or flushes in older pools that precede a request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Clearing {
    /// The number of replies that have not come yet.
    pub(crate) pending: u32,
    pub(crate) failure: Option<Failure>,
}

/// A reply in a client's queue.
#[derive(Debug, Default)]
pub(crate) struct Reply {
    /// What came before it was its turn.
    held: Vec<u8>,
    /// Keys whose values servers were asked for.
    keys: u32,
    done: bool,
}

/// Whether a server's connection may go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flow {
    Continue,
    /// The client takes no more now.
    ClientFull,
    /// It is not the reply's turn, and much of it is held.
    ReplyBacklog,
    /// It is not the turn of this part's values, and much of them is held.
    PartBacklog,
    /// There is no such client any more.
    ClientGone,
}

#[derive(Debug)]
pub(crate) struct Client {
    /// Its pool; with a route the one that keys of no prefix go to, which counts what it does as a client.
    pub(crate) pool: u16,
    /// Its limits and passwords.
    pub(crate) frontend: Arc<Frontend>,
    /// The route that it came in by.
    pub(crate) route: Option<u16>,
    /// Which of each server's connections it uses; with a route that many, counted round.
    pub(crate) lane: u8,
    pub(crate) protocol: Option<Protocol>,
    pub(crate) input_state: InputState,
    /// Where the value that is being read goes besides.
    pub(crate) replica_uploads: Vec<BackendId>,
    pub(crate) wait: Wait,
    /// Nothing more is read: what was asked is answered, then the connection is closed.
    pub(crate) ending: bool,
    /// An action to send is under way.
    pub(crate) is_send_queued: bool,
    /// What is not read yet. Holds no whole request before it is `awaited` bytes long.
    pub(crate) input: Vec<u8>,
    pub(crate) needed_len: usize,
    /// The number of bytes at the front of `input` that have been executed. It is never all of them.
    pub(crate) input_start: usize,
    /// The reservations of its writes, if one of them has had to wait for other nodes.
    pub(crate) lookahead: Option<Box<Lookahead>>,
    pub(crate) write_timer: WriteTimer,
    queue: Queue<Reply>,
    /// The place of its last conditional write to replicas, by the hash of the key. Empty while `queue` is empty.
    pub(crate) conditional_writes: BTreeMap<u64, ReplySlot>,
    /// The permit to hold the large value of a conditional write until all replicas have it.
    pub(crate) value_permit: Option<Arc<()>>,
    /// Keys of all replies in the queue.
    keys: u32,
    /// As many keys it may wait for: few until it has taken some replies.
    window: u32,
    front: ReplySlot,
    /// Bytes that came of the foremost reply so far.
    front_bytes: usize,
    out: Buffer,
    /// Bytes of its replies that are held: in `out`, in `queue` and in gathers.
    pub(crate) held_bytes: usize,
    /// A server's connection was [set apart](crate::reply::flow_control) with requests of this client on it. The next request
    /// goes over another connection, so all replies must have come before.
    pub(crate) needs_barrier: bool,
    /// The last bytes did not all go: no use trying before the shell says that some did.
    blocked: bool,
    /// Connections that are not read until the client takes more, and the place they wait for.
    pub(crate) paused_backends: Vec<(BackendId, ReplySlot)>,
    /// When it last got on with what it had to take or send.
    pub(crate) progress: Progress,
    /// How long it has taken nothing while the thread was short of memory.
    pub(super) still_for: Duration,
    /// The last time at which the client accepted some output, however little.
    pub(crate) last_sent: Nanos,
    /// Bytes that are reserved for the get that has waited for memory, until its reply comes.
    pub(super) reserved_bytes: usize,
    /// Its share of requests, if that is limited.
    pub(crate) bucket: Option<Arc<TokenBucket>>,
    /// How far it has authenticated itself.
    pub(crate) sasl: SaslState,
    /// The request at the front of its input was counted as one.
    pub(crate) is_counted: bool,
    /// Present once older pools have been sent their part of the request at the front of its input.
    pub(crate) clearing: Option<Clearing>,
    /// Bytes that it gets instead of the reply at this place, when that reply is complete.
    pub(crate) substitute: Option<Box<(ReplySlot, Vec<u8>)>>,
    /// The get whose keys are asked for part by part.
    pub(crate) long_get: Option<Box<LongGet>>,
}

/// What all clients of a thread share.
#[derive(Debug, Default)]
pub(crate) struct ClientContext {
    pub(crate) spares: BufferPool,
    pub(crate) actions: VecDeque<Action>,
    /// Clients that may be read again.
    pub(crate) resumable: VecDeque<ClientId>,
    /// Clients whose next request waits for other nodes.
    pub(crate) lease_waiters: Vec<ClientId>,
    /// Counts the clients with a long read-ahead: see [`Lookahead::request_permit`].
    pub(crate) read_ahead_permits: Arc<()>,
    /// Connections that may be read again.
    pub(crate) released: Vec<BackendId>,
    /// Bytes of replies that are held for clients.
    pub(crate) held_bytes: usize,
    /// The limit of `held`.
    pub(super) max_held_bytes: usize,
    /// The part of `held` that clients can take now.
    pub(super) unsent_bytes: usize,
    /// The sum of the clients' reservations.
    pub(super) reserved_bytes: usize,
    /// Clients that may be done.
    pub(crate) finished: Vec<ClientId>,
    /// Clients are closed as soon as they are idle.
    pub(crate) draining: bool,
    /// Another proxy reads the clients' next requests.
    pub(crate) retired: bool,
    /// Failed reads that were reported as misses, by the pool of their client.
    pub(crate) misses_on_error: Vec<u64>,
    /// What became of a sample of requests.
    pub(crate) tracer: Tracer,
}

impl Client {
    pub(crate) fn new(pool: u16, route: Option<u16>, frontend: Arc<Frontend>, lane: u8, now: Nanos) -> Self {
        Self {
            pool,
            frontend,
            route,
            lane,
            protocol: None,
            input_state: InputState::Requests,
            replica_uploads: Vec::new(),
            wait: Wait::No,
            ending: false,
            is_send_queued: false,
            input: Vec::new(),
            needed_len: 0,
            input_start: 0,
            lookahead: None,
            write_timer: WriteTimer::default(),
            queue: Queue::default(),
            conditional_writes: BTreeMap::new(),
            value_permit: None,
            keys: 0,
            window: FIRST_KEYS,
            front: ReplySlot::default(),
            front_bytes: 0,
            out: Buffer::default(),
            held_bytes: 0,
            needs_barrier: false,
            blocked: false,
            paused_backends: Vec::new(),
            progress: Progress::new(now),
            still_for: Duration::ZERO,
            last_sent: now,
            reserved_bytes: 0,
            bucket: None,
            sasl: SaslState::default(),
            is_counted: false,
            clearing: None,
            substitute: None,
            long_get: None,
        }
    }

    /// `len` bytes came: of what it had begun, or of something new.
    pub(crate) fn received(&mut self, len: usize, now: Nanos) {
        self.write_timer.note_input(now);
        if self.input.is_empty() && self.input_state == InputState::Requests {
            self.progress = Progress::new(now);
        } else {
            self.progress.moved(len, now);
        }
    }

    /// Returns how many more bytes to read while the client waits. The node reads on, so that it sees the client give up.
    pub(crate) fn read_ahead(&self) -> usize {
        let limit = match &self.lookahead {
            _ if self.write_timer.is_at_end => 0,
            Some(ahead) if self.wait == Wait::Leases => ahead.max_buffered(),
            // A client that closes with unread replies resets its connection, which the next send finds.
            _ if self.is_full() => 0,
            _ => READ_BYTES,
        };
        limit.saturating_sub(self.input.len() - self.input_start)
    }

    /// The next `len` bytes are the data block of a request that was refused.
    pub(crate) fn discard_input(&mut self, len: usize) {
        self.needed_len = 0;
        self.input_state = if len > 0 { InputState::Discard(len) } else { InputState::Requests };
    }

    /// The request at the front of its input is done with.
    pub(crate) fn finish_request(&mut self, now: Nanos) {
        self.is_counted = false;
        self.clearing = None;
        self.progress = Progress::new(now);
    }

    /// Replies that are not all passed on.
    pub(crate) fn pending_replies(&self) -> usize {
        self.queue.len()
    }

    /// Whether the reply at `place` is still in the queue.
    pub(crate) fn awaits(&self, slot: ReplySlot) -> bool {
        slot.behind(self.front) < self.queue.len()
    }

    /// Whether the reply at `place` is the next one, and the client can take more.
    pub(super) fn is_ready_for(&self, slot: ReplySlot) -> bool {
        slot == self.front && !self.is_full()
    }

    /// It has as many requests without a reply as it may, or as many bytes to take.
    pub(crate) fn is_saturated(&self) -> bool {
        self.queue.len() >= MAX_PIPELINE || self.keys >= self.window || self.is_full()
    }

    /// Servers were asked for the values of `keys` keys, for the last reply in the queue.
    pub(crate) fn add_pending_keys(&mut self, keys: u32) {
        if let Some(reply) = self.queue.back_mut() {
            reply.keys += keys;
            self.keys += keys;
        }
    }

    /// Stops reading the client until all its replies have come. Returns `false` if none is pending.
    pub(crate) fn wait_for_replies(&mut self) -> bool {
        if !self.queue.is_empty() {
            self.wait = Wait::Barrier;
        }
        !self.queue.is_empty()
    }

    /// Like [`Self::wait_for_replies`], but only if the client [needs a barrier](Self::needs_barrier).
    pub(crate) fn waits_at_barrier(&mut self) -> bool {
        self.needs_barrier = self.needs_barrier && self.wait_for_replies();
        self.needs_barrier
    }

    /// Whether its next request has to wait for replies of older pools.
    pub(crate) fn waits_for_older(&mut self) -> bool {
        let waits = self.clearing.is_some_and(|clearing| clearing.pending > 0);
        if waits {
            self.wait = Wait::OlderPool;
        }
        waits
    }

    /// `bytes` more are held for the client.
    pub(crate) fn hold_bytes(&mut self, bytes: usize, context: &mut ClientContext) {
        self.held_bytes += bytes;
        context.held_bytes += bytes;
        if self.has_backlog() {
            self.end_reservation(context);
        }
    }

    /// `bytes` fewer are held for the client.
    pub(crate) fn release_bytes(&mut self, bytes: usize, context: &mut ClientContext) {
        self.held_bytes -= bytes;
        context.held_bytes -= bytes;
    }

    /// It has as much to take as it may have.
    pub(crate) fn is_full(&self) -> bool {
        self.out.len() >= MAX_UNSENT
    }

    pub(crate) fn unsent(&self) -> &[u8] {
        self.out.as_slice()
    }

    /// Nothing more will be done for it.
    pub(crate) fn is_done(&self) -> bool {
        self.ending && self.queue.is_empty() && self.out.is_empty()
    }

    /// Nothing of it is under way in either direction.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_answered() && self.out.is_empty()
    }

    /// All that it has sent has a reply, which may still be unsent.
    pub(crate) fn is_answered(&self) -> bool {
        self.queue.is_empty() && self.input.is_empty() && self.input_state == InputState::Requests
    }

    /// Returns whether a node that stops may disconnect the client. A new client first gets some time for its first request.
    pub(crate) fn may_disconnect(&self, now: Nanos) -> bool {
        self.is_idle() && (self.protocol.is_some() || self.progress.age(now) >= FIRST_REQUEST)
    }

    /// Everything it asked is answered, and it may go on with another proxy.
    pub(crate) fn may_hand_over(&self) -> bool {
        self.queue.is_empty()
            && self.out.is_empty()
            && self.input_state == InputState::Requests
            && !self.ending
    }

    /// A place for the reply to one more request.
    pub(crate) fn reserve_slot(&mut self) -> ReplySlot {
        let slot = self.next_slot();
        self.queue.push_back(Reply::default());
        slot
    }

    /// The place that the reply to the next request will have.
    pub(crate) fn next_slot(&self) -> ReplySlot {
        ReplySlot(self.front.0.wrapping_add(self.queue.len() as u32))
    }

    /// Takes back the last `len` bytes of the reply at `place`, or all of it if it is shorter. Returns `false` if some of them have left.
    pub(crate) fn take_back(
        &mut self,
        id: ClientId,
        slot: ReplySlot,
        len: usize,
        context: &mut ClientContext,
    ) -> bool {
        let behind = slot.behind(self.front);
        let Some(reply) = self.queue.get_mut(behind) else { return false };
        let len = len.min(if behind > 0 { reply.held.len() } else { self.front_bytes });
        if behind > 0 {
            reply.held.truncate(reply.held.len() - len);
        } else {
            // Nothing is behind it yet.
            let Some(before) = self.out.len().checked_sub(len) else { return false };
            self.out.truncate(before);
            self.front_bytes -= len;
            context.unsent_bytes -= len;
        }
        self.release_bytes(len, context);
        context.tracer.took_back(id, slot, len);
        self.wake_waiters(id, context);
        true
    }

    /// More bytes of the reply at `place`, its last ones if `done`: `parts`, one after the other.
    pub(crate) fn deliver(
        &mut self,
        id: ClientId,
        slot: ReplySlot,
        slices: &[&[u8]],
        done: bool,
        context: &mut ClientContext,
        sink: &mut dyn Transmit,
    ) -> Flow {
        let behind = slot.behind(self.front);
        if self.substitute.as_ref().is_some_and(|substitute| substitute.0 == slot) {
            let Some(substitute) = self.substitute.take_if(|_| done) else { return Flow::Continue };
            return self.deliver(id, slot, &[&substitute.1], true, context, sink);
        }
        let Some(reply) = self.queue.get_mut(behind) else { return Flow::ClientGone };
        reply.done |= done;
        context.tracer.delivered(id, slot, slices, done);
        if behind > 0 {
            let before = reply.held.len();
            for bytes in slices {
                context.spares.append(&mut reply.held, bytes);
            }
            let held = reply.held.len();
            self.hold_bytes(held - before, context);
            return if held < MAX_UNSENT { Flow::Continue } else { Flow::ReplyBacklog };
        }
        let before = self.out.len();
        self.send(id, slices, done, context, sink);
        context.unsent_bytes = context.unsent_bytes + self.out.len() - before;
        match self.out.len() {
            more if more > before => self.hold_bytes(more - before, context),
            less => self.release_bytes(before - less, context),
        }
        if done {
            self.advance(id, context);
        } else if !self.paused_backends.is_empty() {
            // It may have taken at once what others wait for.
            self.wake_waiters(id, context);
        }
        if !self.is_full() {
            return Flow::Continue;
        }
        self.window = FIRST_KEYS;
        if self.wait == Wait::No {
            self.wait = Wait::Replies;
        }
        Flow::ClientFull
    }

    fn send(
        &mut self,
        id: ClientId,
        slices: &[&[u8]],
        done: bool,
        context: &mut ClientContext,
        sink: &mut dyn Transmit,
    ) {
        let len = slices.iter().map(|slice| slice.len()).sum::<usize>();
        self.front_bytes += len;
        let is_long = slices.iter().any(|slice| slice.len() >= MIN_DIRECT_BYTES);
        // In the midst of a reply more follows, and a copy costs less than a system call.
        if is_long && (done || self.out.len() + len >= MAX_BATCH_BYTES) {
            self.push(id, slices, context, sink);
        } else {
            for slice in slices {
                self.out.push(slice, &mut context.spares);
                if self.out.len() >= MAX_BATCH_BYTES {
                    self.push(id, &[], context, sink);
                }
            }
        }
        // A little that more is to follow is worth no packet of its own.
        if self.out.len() >= MIN_DIRECT_BYTES {
            self.queue_send(id, context);
        }
    }

    /// Sends what waits and `parts` as far as that goes at once. The rest of them waits then.
    fn push(&mut self, id: ClientId, slices: &[&[u8]], context: &mut ClientContext, sink: &mut dyn Transmit) {
        let mut sent = 0;
        if !self.blocked {
            let all = std::iter::once(self.out.as_slice()).chain(slices.iter().copied());
            let all: ArrayVec<&[u8], { MAX_SLICES + 1 }> = all.filter(|slice| !slice.is_empty()).collect();
            let len = all.iter().map(|slice| slice.len()).sum::<usize>();
            sent = sink.transmit(id, &all);
            drop(all);
            self.blocked = sent < len;
            let old = sent.min(self.out.len());
            self.out.advance(old, &mut context.spares);
            sent -= old;
        }
        for slice in slices {
            let gone = sent.min(slice.len());
            sent -= gone;
            self.out.push(&slice[gone..], &mut context.spares);
        }
    }

    /// Takes what is done from the front of the queue. What is then at the front goes out as far as it came.
    fn advance(&mut self, id: ClientId, context: &mut ClientContext) {
        self.end_reservation(context);
        while let Some(done) = self.queue.pop_front_if(|reply| reply.done) {
            self.keys -= done.keys;
            self.window = MAX_KEYS.min(self.window + u32::from(done.keys > 0));
            self.front = self.front.next();
            self.front_bytes = 0;
            let Some(next) = self.queue.get_mut(0) else { break };
            let held = std::mem::take(&mut next.held);
            self.front_bytes = held.len();
            context.unsent_bytes += held.len();
            if held.capacity() > 0 {
                self.out.push_whole(held, &mut context.spares);
            }
        }
        if !self.conditional_writes.is_empty() && self.queue.is_empty() {
            self.conditional_writes.clear();
        }
        if self.value_permit.is_some()
            && self.queue.is_empty()
            && self.needed_len == 0
            && self.wait == Wait::No
        {
            self.value_permit = None;
        }
        self.queue_send(id, context);
        self.wake_waiters(id, context);
    }

    /// Tells the shell that there are bytes to send.
    pub(super) fn queue_send(&mut self, id: ClientId, context: &mut ClientContext) {
        if !self.is_send_queued && !self.out.is_empty() {
            self.is_send_queued = true;
            context.actions.push_back(Action::SendToClient(id));
        }
    }

    /// `len` bytes were sent.
    pub(crate) fn sent(&mut self, id: ClientId, len: usize, now: Nanos, context: &mut ClientContext) {
        if self.is_full() {
            // The client has not been read meanwhile.
            self.write_timer.note_input(now);
        }
        self.out.advance(len, &mut context.spares);
        self.release_bytes(len, context);
        context.unsent_bytes -= len;
        self.blocked = false;
        self.still_for = Duration::ZERO;
        self.last_sent = now;
        self.progress.moved(len, now);
        self.wake_waiters(id, context);
    }

    /// Frees what waited for the client to take or get its replies.
    pub(crate) fn wake_waiters(&mut self, id: ClientId, context: &mut ClientContext) {
        let room = self.out.len() < MAX_UNSENT / 2;
        let ready = match self.wait {
            Wait::Replies => room && self.queue.len() < MAX_PIPELINE / 2 && self.keys <= self.window / 2,
            Wait::Barrier => self.queue.is_empty(),
            Wait::No | Wait::Capacity | Wait::Memory | Wait::Leases | Wait::OlderPool => false,
        };
        if ready {
            self.wait = Wait::No;
            context.resumable.push_back(id);
        }
        if room && !self.paused_backends.is_empty() {
            let front = self.front;
            let waiting = self.queue.len();
            self.paused_backends.retain(|(backend, slot)| {
                let early = (1..waiting).contains(&slot.behind(front));
                if !early {
                    context.released.push(*backend);
                }
                early
            });
        }
        if self.queue.is_empty()
            && self.out.is_empty()
            && (self.ending || context.draining || context.retired)
        {
            context.finished.push(id);
        }
    }

    /// Gives back what it held. Returns the connections that waited for it.
    pub(crate) fn release_buffers(mut self, context: &mut ClientContext) -> Vec<(BackendId, ReplySlot)> {
        context.held_bytes -= self.held_bytes;
        context.unsent_bytes -= self.out.len();
        self.end_reservation(context);
        self.queue.into_entries().for_each(|reply| context.spares.put(reply.held));
        context.spares.put(std::mem::take(&mut self.input));
        self.paused_backends
    }
}
