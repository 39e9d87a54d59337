//! The state of one client connection: its buffered input, its queue of pending replies, and its output.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use arrayvec::ArrayVec;
use fabric_dataplane::time::Nanos;
use memcached_bridge::login::sasl::SaslState;
use memcached_bridge::protocol::Protocol;
use node_part::limits::TokenBucket;

use super::late_writes::{Arrival, WriteTimer};
use super::long_get::LongGet;
use super::lookahead::Lookahead;
use super::queue::Queue;
use super::reservation::ReplySizes;
use crate::buffer::{Buffer, BufferPool};
use crate::failure::Failure;
use crate::frontend::Frontend;
use crate::in_flight::ReplySlot;
use crate::limits::{FIRST_REQUEST, Progress};
use crate::servers::backend::BackendId;
use crate::trace::Tracer;
use crate::{Action, FIRST_KEYS, MAX_KEYS, MAX_PIPELINE, MAX_UNSENT, READ_BYTES};

slotmap::new_key_type! {
    /// Identifies a client connection. An id is never reused.
    pub struct ClientId;
}

/// Maximum number of byte slices in one delivery to a client.
pub const MAX_SLICES: usize = 64;

/// Direct access to the shell's sockets. The proxy writes large values without a copy, and asks what waits in the kernel.
pub trait Transmit {
    /// Sends as much of `slices` as the socket accepts without blocking. There are at most [`MAX_SLICES`] + 1 of them. Returns the number
    /// of bytes sent, which is 0 if the client is gone.
    fn transmit(&mut self, client: ClientId, slices: &[&[u8]]) -> usize;

    /// Returns how long a client's last bytes have been in its socket. The proxy asks only for a new client, and after a stall.
    fn arrival(&mut self, _client: ClientId) -> Arrival {
        Arrival::default()
    }

    /// Returns the number of bytes that a server's socket has accepted, and that the server's machine has not acknowledged.
    fn undelivered_bytes(&mut self, _backend: BackendId) -> u64 {
        0
    }
}

/// Minimum size of a slice that is sent directly. Copying a shorter one costs less than a system call.
const MIN_DIRECT_BYTES: usize = 8 * 1024;
/// Size in bytes at which buffered output is sent at once. This much still fits into the CPU cache.
const MAX_BATCH_BYTES: usize = 128 * 1024;

/// The meaning of the next bytes that a client sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InputState {
    /// The beginning of a request.
    Requests,
    /// More keys of a get whose line is too long to buffer, and which is therefore sent in [batches](crate::request::long_get).
    Keys,
    /// The remaining `left` bytes of a value that is being streamed to `backend`.
    Value { backend: BackendId, left: usize },
    /// The remaining bytes of a refused value, which are discarded.
    Discard(usize),
}

/// The reason why a client's next request is not executed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// The client does not wait.
    No,
    /// The server connection is full, or the server has no free connection for streaming a large value.
    Capacity,
    /// The next request is a get, and the thread has no [memory](super::memory) for its reply.
    Memory,
    /// The client has too much unsent output, or too many requests without a reply.
    Replies,
    /// The next request must wait until all earlier requests of the client have been answered.
    Barrier,
    /// The next request writes a key that other nodes cache. It waits until they have dropped the key.
    Leases,
    /// The next request is a streamed value or a `flush_all`. It waits until the older pools (`warm_from`) have deleted its key or been flushed.
    OlderPool,
}

/// Tracks the deletes or flushes that older pools (`warm_from`) must confirm before the client's next request is sent.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Clearing {
    /// The number of replies that have not come yet.
    pub(crate) pending: u32,
    pub(crate) failure: Option<Failure>,
}

/// A reply in a client's queue.
#[derive(Debug, Default)]
pub(crate) struct Reply {
    /// The bytes that have arrived while an earlier reply was still pending.
    held: Vec<u8>,
    /// The number of keys that the request fetches from servers.
    keys: u32,
    /// The position of the request among those of all clients of the thread. It is 0 while the request is being sent.
    number: u64,
    /// The pool for which the request is counted. It is valid once the request has a `number`.
    pool: u16,
    /// Whether the request is counted as failed.
    has_failed: bool,
    done: bool,
}

/// The backpressure after reply bytes were delivered to a client. It tells whether to keep reading the server's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flow {
    Continue,
    /// The client's output buffer is full.
    ClientFull,
    /// The reply waits behind an earlier reply of the client, and [`MAX_UNSENT`] bytes of it are already buffered.
    ReplyBacklog,
    /// One server's values for a multi-get wait behind another server's value, and [`MAX_UNSENT`] bytes of them are already buffered.
    PartBacklog,
    /// The client has disconnected.
    ClientGone,
}

#[derive(Debug)]
pub(crate) struct Client {
    /// The index of the client's pool. A client of a route has the route's default pool here, and is counted in that pool's metrics.
    pub(crate) pool: u16,
    /// The limits and passwords of the address that the client connected to.
    pub(crate) frontend: Arc<Frontend>,
    /// The index of the client's route, or `None` if the client connected to a pool.
    pub(crate) route: Option<u16>,
    /// Selects which of each server's shared connections the client uses. With a route, it is taken modulo each pool's connections per server.
    pub(crate) lane: u8,
    pub(crate) protocol: Option<Protocol>,
    pub(crate) input_state: InputState,
    /// The connections to further replicas that also receive the value that is being streamed.
    pub(crate) replica_uploads: Vec<BackendId>,
    pub(crate) wait: Wait,
    /// Whether reading has ended. The connection is closed once all pending replies have been sent.
    pub(crate) ending: bool,
    /// Whether an [`Action::SendToClient`] for this client is already queued.
    pub(crate) is_send_queued: bool,
    /// Bytes that have been received but not executed. They are not parsed again until there are `needed_len` of them.
    pub(crate) input: Vec<u8>,
    pub(crate) needed_len: usize,
    /// The number of bytes at the front of `input` that have been executed. It is never all of them.
    pub(crate) input_start: usize,
    /// Present while a write waits for other nodes to drop its key. It lets them drop the keys of the client's later writes at the same time.
    pub(crate) lookahead: Option<Box<Lookahead>>,
    pub(crate) write_timer: WriteTimer,
    queue: Queue<Reply>,
    /// The reply slot of the client's latest conditional write (such as `cas`) to a replicated key, by key hash. Cleared when no reply is pending.
    pub(crate) conditional_writes: BTreeMap<u64, ReplySlot>,
    /// The permit to buffer the large value of a conditional write, such as `cas`, until all replicas have it.
    pub(crate) value_permit: Option<Arc<()>>,
    /// The total number of keys that the client's pending requests fetch from servers.
    keys: u32,
    /// The value of `keys` at which the client's next requests wait. It starts at [`FIRST_KEYS`], and each answered get raises it, up to
    /// [`MAX_KEYS`].
    window: u32,
    front: ReplySlot,
    /// The number of bytes of the oldest pending reply that have been delivered.
    front_bytes: usize,
    out: Buffer,
    /// The total size of the replies that are buffered for the client: in `out`, in `queue`, and while replies of several servers are merged.
    pub(crate) held_bytes: usize,
    /// Whether the next request must wait for all pending replies, because it could overtake an earlier request. For example, the earlier
    /// request may be on a server connection that [takes no new requests](crate::reply::flow_control).
    pub(crate) needs_barrier: bool,
    /// Whether the socket did not accept all of the last direct write. Output is then only buffered, until the I/O loop reports that it sent some.
    blocked: bool,
    /// The server connections that are paused until the client reads more, each with the slot of the reply that it delivers next.
    pub(crate) paused_backends: Vec<(BackendId, ReplySlot)>,
    /// Detects a client that stalls while it sends a request or reads a reply.
    pub(crate) progress: Progress,
    /// How long the client has read nothing while the thread was short of memory.
    pub(super) unread_for: Duration,
    /// The last time at which the client accepted some output, however little.
    pub(crate) last_sent: Nanos,
    /// The memory in bytes that is [reserved](super::reservation) for the replies to the client's pending gets.
    pub(super) reserved_bytes: usize,
    /// The total size of the values that are known to be large, if the next request is a get that has had to wait for memory.
    pub(super) large_bytes: usize,
    /// The rate limiter for the client's requests, if it has one.
    pub(crate) bucket: Option<Arc<TokenBucket>>,
    /// The state of the client's login.
    pub(crate) sasl: SaslState,
    /// Whether the request at the front of the input has already been charged to the rate limits.
    pub(crate) is_counted: bool,
    /// Present once the deletes or flushes that must precede the next request have been sent to the older pools (`warm_from`).
    pub(crate) clearing: Option<Clearing>,
    /// A reply slot, and the error that the client gets instead of that reply. Used when a delete is sent in place of a refused write.
    pub(crate) substitute: Option<Box<(ReplySlot, Vec<u8>)>>,
    /// The state of a get whose line is so long that its keys are sent in batches.
    pub(crate) long_get: Option<Box<LongGet>>,
}

/// The buffers, queues and totals that all clients of a thread share.
#[derive(Debug, Default)]
pub(crate) struct ClientContext {
    pub(crate) spares: BufferPool,
    pub(crate) actions: VecDeque<Action>,
    /// Clients that no longer wait, and whose buffered requests are executed next.
    pub(crate) resumable: VecDeque<ClientId>,
    /// Clients whose next request is a write that waits until other nodes have dropped its key.
    pub(crate) lease_waiters: Vec<ClientId>,
    /// Limits how many clients may buffer a large amount of input. Each clone of this `Arc` is a permit in use.
    pub(crate) read_ahead_permits: Arc<()>,
    /// Paused server connections that may be read again.
    pub(crate) released: Vec<BackendId>,
    /// The total size of the replies that are buffered for all clients.
    pub(crate) held_bytes: usize,
    /// The limit for `held_bytes`. Above it, clients are disconnected.
    pub(crate) max_held_bytes: usize,
    /// The part of `held_bytes` that is in output buffers, ready to be sent.
    pub(super) unsent_bytes: usize,
    /// The memory that is [reserved](super::reservation) for the replies to pending gets.
    pub(crate) reserved_bytes: usize,
    /// The recent sizes of the replies to multi-gets, indexed by the client's pool.
    pub(super) reply_sizes: Vec<ReplySizes>,
    /// The number of the latest request of any client.
    pub(super) last_request: u64,
    /// Clients that may be ready to be closed or handed over.
    pub(crate) finished: Vec<ClientId>,
    /// Whether the node is shutting down. Clients are then closed as soon as they are idle.
    pub(crate) draining: bool,
    /// Whether a configuration reload has replaced this proxy. The new proxy reads the clients' next requests.
    pub(crate) retired: bool,
    /// The number of failed reads that were reported as misses, indexed by the client's pool.
    pub(crate) misses_on_error: Vec<u64>,
    /// The pool for which the request that is being executed is counted. `None` if it concerns no pool, such as `version`.
    pub(crate) request_pool: Option<u16>,
    /// The number of failed requests, indexed by their pool.
    pub(crate) failures: Vec<u64>,
    /// Records traces for a sample of requests.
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
            unread_for: Duration::ZERO,
            last_sent: now,
            reserved_bytes: 0,
            large_bytes: 0,
            bucket: None,
            sasl: SaslState::default(),
            is_counted: false,
            clearing: None,
            substitute: None,
            long_get: None,
        }
    }

    /// Notes that `len` bytes were received. The first bytes of a new request restart the stall timer.
    pub(crate) fn received(&mut self, len: usize, now: Nanos) {
        self.write_timer.note_input(now);
        if self.input.is_empty() && self.input_state == InputState::Requests {
            self.progress = Progress::new(now);
        } else {
            self.progress.moved(len, now);
        }
    }

    /// Returns how many more bytes may be read from the client while its next request waits. Reading goes on so that a disconnect is noticed.
    pub(crate) fn read_ahead(&self) -> usize {
        let limit = match &self.lookahead {
            _ if self.write_timer.is_at_end => 0,
            Some(ahead) if self.wait == Wait::Leases => ahead.max_buffered(),
            // No read is needed to notice a disconnect: closing with unread replies resets the connection, so the next send fails.
            _ if self.is_full() => 0,
            _ => READ_BYTES,
        };
        limit.saturating_sub(self.input.len() - self.input_start)
    }

    /// Discards the next `len` bytes of input, which are the data block of a refused request.
    pub(crate) fn discard_input(&mut self, len: usize) {
        self.needed_len = 0;
        self.input_state = if len > 0 { InputState::Discard(len) } else { InputState::Requests };
    }

    /// Notes that a request has been consumed. If its reply is pending, numbers the request and reserves memory for the reply.
    #[inline]
    pub(crate) fn finish_request(&mut self, now: Nanos, context: &mut ClientContext) {
        let mut keys = 0;
        if let Some(reply) = self.queue.back_mut().filter(|reply| reply.number == 0) {
            context.last_request += 1;
            reply.number = context.last_request;
            reply.pool = context.request_pool.unwrap_or(self.pool);
            keys = reply.keys;
        }
        self.reserve_memory(keys, context);
        self.is_counted = false;
        self.clearing = None;
        self.progress = Progress::new(now);
    }

    /// Counts the request whose reply is in `slot` as failed. It counts once, however many of its servers fail.
    pub(crate) fn count_failure(&mut self, slot: ReplySlot, context: &mut ClientContext) {
        let mut pool = context.request_pool.unwrap_or(self.pool);
        if let Some(reply) = self.queue.get_mut(slot.behind(self.front)) {
            if std::mem::replace(&mut reply.has_failed, true) {
                return;
            }
            if reply.number > 0 {
                pool = reply.pool;
            }
        }
        if let Some(failures) = context.failures.get_mut(usize::from(pool)) {
            *failures += 1;
        }
    }

    /// Returns the number of replies that have not been delivered completely.
    pub(crate) fn pending_replies(&self) -> usize {
        self.queue.len()
    }

    /// Whether the reply in `slot` is still pending.
    pub(crate) fn awaits(&self, slot: ReplySlot) -> bool {
        slot.behind(self.front) < self.queue.len()
    }

    /// Whether the reply in `slot` is the oldest pending one.
    pub(super) fn is_next(&self, slot: ReplySlot) -> bool {
        slot == self.front
    }

    /// Returns the position among all requests of the thread of the one whose reply is pending in `slot`.
    pub(crate) fn request_number(&self, slot: ReplySlot) -> Option<u64> {
        self.queue.get(slot.behind(self.front)).map(|reply| reply.number)
    }

    /// Returns the number of keys that the client's pending requests fetch from servers.
    pub(super) fn pending_keys(&self) -> u32 {
        self.keys
    }

    /// Whether the client has reached its limit of pending requests, pending keys or unsent bytes.
    pub(crate) fn is_saturated(&self) -> bool {
        self.queue.len() >= MAX_PIPELINE || self.keys >= self.window || self.is_full()
    }

    /// Notes that the client's newest request fetches `keys` more keys from servers.
    pub(crate) fn add_pending_keys(&mut self, keys: u32) {
        if let Some(reply) = self.queue.back_mut() {
            reply.keys += keys;
            self.keys += keys;
        }
    }

    /// Stops reading the client until all its requests have been answered. Returns `true` if it waits, and `false` if no reply is pending.
    pub(crate) fn wait_for_replies(&mut self) -> bool {
        if !self.queue.is_empty() {
            self.wait = Wait::Barrier;
        }
        !self.queue.is_empty()
    }

    /// Stops reading the client if its next request could overtake an unanswered one. Returns `true` if it waits, and otherwise clears
    /// `needs_barrier`.
    pub(crate) fn waits_at_barrier(&mut self) -> bool {
        self.needs_barrier = self.needs_barrier && self.wait_for_replies();
        self.needs_barrier
    }

    /// Stops reading the client until the older pools (`warm_from`) confirm the deletes or flushes for its next request. Returns `true` if it waits.
    pub(crate) fn waits_for_older(&mut self) -> bool {
        let waits = self.clearing.is_some_and(|clearing| clearing.pending > 0);
        if waits {
            self.wait = Wait::OlderPool;
        }
        waits
    }

    /// Adds `bytes` to the memory that the client's buffered replies use.
    pub(crate) fn hold_bytes(&mut self, bytes: usize, context: &mut ClientContext) {
        self.held_bytes += bytes;
        context.held_bytes += bytes;
    }

    /// Subtracts `bytes` from the memory that the client's buffered replies use.
    pub(crate) fn release_bytes(&mut self, bytes: usize, context: &mut ClientContext) {
        self.held_bytes -= bytes;
        context.held_bytes -= bytes;
    }

    /// Whether the client has [`MAX_UNSENT`] bytes of unsent output.
    pub(crate) fn is_full(&self) -> bool {
        self.out.len() >= MAX_UNSENT
    }

    pub(crate) fn unsent(&self) -> &[u8] {
        self.out.as_slice()
    }

    /// Whether reading has ended and all replies have been sent, so that the connection can be closed.
    pub(crate) fn is_done(&self) -> bool {
        self.ending && self.queue.is_empty() && self.out.is_empty()
    }

    /// Whether the client has no buffered input, no pending reply and no unsent output.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_answered() && self.out.is_empty()
    }

    /// Whether each request that the client has sent has been answered. The replies may still be unsent.
    pub(crate) fn is_answered(&self) -> bool {
        self.queue.is_empty() && self.input.is_empty() && self.input_state == InputState::Requests
    }

    /// Returns whether the client may be disconnected during a shutdown. It must be idle, and a new client gets some time to send its first request.
    pub(crate) fn may_disconnect(&self, now: Nanos) -> bool {
        self.is_idle() && (self.protocol.is_some() || self.progress.age(now) >= FIRST_REQUEST)
    }

    /// Whether the client is between two requests and has received all replies, so that the new proxy can take it over after a reload.
    pub(crate) fn may_hand_over(&self) -> bool {
        self.queue.is_empty()
            && self.out.is_empty()
            && self.input_state == InputState::Requests
            && !self.ending
    }

    /// Appends a pending reply to the client's queue, and returns its slot.
    pub(crate) fn reserve_slot(&mut self) -> ReplySlot {
        let slot = self.next_slot();
        self.queue.push_back(Reply::default());
        slot
    }

    /// Returns the slot that [`Self::reserve_slot`] will return next.
    pub(crate) fn next_slot(&self) -> ReplySlot {
        ReplySlot(self.front.0.wrapping_add(self.queue.len() as u32))
    }

    /// Removes up to `len` bytes from the end of the reply in `slot`. Returns `false` if some of them have already been sent.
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
            // The oldest reply is incomplete, so its bytes are the last ones in the output buffer.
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

    /// Appends `slices` to the reply in `slot`, which is complete if `done`. A reply is buffered until all earlier ones are complete.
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
            // A direct write may have emptied the output buffer, so paused connections may be able to resume.
            self.wake_waiters(id, context);
        }
        if !self.is_full() {
            return Flow::Continue;
        }
        // Flow control bounds the rest of a slow client's replies. A reservation would keep others waiting for as long as it reads.
        self.end_reservation(context);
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
        // Copy a large slice too if the reply is incomplete and little is buffered. That costs less than an extra system call.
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
        // Do not spend a packet on the first few bytes of a reply. They are sent with the rest.
        if self.out.len() >= MIN_DIRECT_BYTES {
            self.queue_send(id, context);
        }
    }

    /// Writes the buffered output and `slices` to the socket, and buffers whatever the socket does not accept.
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

    /// Removes the completed replies from the front of the queue, and moves the buffered bytes of the following ones to the output.
    fn advance(&mut self, id: ClientId, context: &mut ClientContext) {
        while let Some(done) = self.queue.pop_front_if(|reply| reply.done) {
            self.release_reservation(done.keys, self.front_bytes, context);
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

    /// Tells the I/O loop that the client has output to send.
    pub(super) fn queue_send(&mut self, id: ClientId, context: &mut ClientContext) {
        if !self.is_send_queued && !self.out.is_empty() {
            self.is_send_queued = true;
            context.actions.push_back(Action::SendToClient(id));
        }
    }

    /// Notes that the I/O loop has sent the first `len` bytes of the output.
    pub(crate) fn sent(&mut self, id: ClientId, len: usize, now: Nanos, context: &mut ClientContext) {
        if self.is_full() {
            // A client with a full output buffer is not read, so its next request may have been waiting in the socket until now.
            self.write_timer.note_input(now);
        }
        self.out.advance(len, &mut context.spares);
        self.release_bytes(len, context);
        context.unsent_bytes -= len;
        self.blocked = false;
        self.unread_for = Duration::ZERO;
        self.last_sent = now;
        self.progress.moved(len, now);
        self.wake_waiters(id, context);
    }

    /// Resumes the client and its paused server connections, if the replies that they waited for have arrived or the output buffer has drained.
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

    /// Frees the buffers of a closed client. Returns the server connections that were paused for it.
    pub(crate) fn release_buffers(mut self, context: &mut ClientContext) -> Vec<(BackendId, ReplySlot)> {
        context.held_bytes -= self.held_bytes;
        context.unsent_bytes -= self.out.len();
        self.end_reservation(context);
        self.queue.into_entries().for_each(|reply| context.spares.put(reply.held));
        context.spares.put(std::mem::take(&mut self.input));
        self.paused_backends
    }
}
