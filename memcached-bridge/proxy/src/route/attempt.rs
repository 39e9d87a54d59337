//! *Attempts*: requests that are sent to the pools of a destination in turn, until one of them answers.
//!
//! An attempt keeps a copy of its request, so that it can send it again. It tries the destination's *chain* of pools: the replicas, and
//! then the failover pools. It skips a pool whose server for the key is known to be down, as long as another pool is left.
//!
//! An attempt moves on to the next pool if the server is unreachable, times out, or closes the connection before its reply begins. Any
//! reply is final, even an error. The exception is a miss, if `failover_on_miss` is set.

use memcached_bridge::protocol::delimit::{Kind, Piece, Shape};
use memcached_bridge::protocol::{Head, Protocol, Request};

use super::agree::keep_doubt;
use super::balance::BalancedRead;
use super::commands::Effect;
use super::counters::RouteCounters;
use super::stale::Stale;
use super::warm::Step;
use super::{Destination, Router, Routes, commands};
use crate::client_request::ClientRequest;
use crate::clients::client::ClientId;
use crate::clients::misses::is_failed_read;
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner, WriteRange, restore_opcode};
use crate::quiet::Quiet;
use crate::servers::Servers;
use crate::servers::sharing::{ReadId, Sharing, is_shareable};

slotmap::new_key_type! {
    /// Identifies an [`Attempt`].
    pub(crate) struct AttemptId;
}

/// Identifies a destination by the index of its route, and its index in that route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DestinationId {
    pub(super) route: u16,
    pub(super) index: u16,
}

/// A request that a route may send to several pools in turn.
#[derive(Debug)]
pub(crate) struct Attempt {
    /// The receiver of the final reply: a client, or the entry for this key in a multi-get whose replies are being merged.
    pub(super) owner: Owner,
    pub(super) client: ClientId,
    pub(super) destination: DestinationId,
    /// The index of the pool that the request was last sent to, counting the destination's replicas and then its failover pools.
    pub(super) at: usize,
    pub(super) lane: u8,
    pub(super) protocol: Protocol,
    /// The request in the form in which it is sent to servers.
    pub(super) bytes: Vec<u8>,
    /// The template for the entry that matches the request with its reply. Each server connection that gets the request queues a copy.
    pub(super) template: InFlight,
    /// Whether the server's current reply is buffered in `reply` instead of being forwarded, because the attempt has a further step.
    /// For example, a miss is buffered while the next pool is asked, and the client gets it only if no later pool answers.
    pub(super) is_intercepted: bool,
    /// Whether this is a write that needs a second step if it succeeds: it is then sent to the other replicas, or its key is deleted from
    /// the `warm_from` pool.
    pub(super) decides: bool,
    pub(super) reply: Vec<u8>,
    pub(super) step: Step,
    /// Present if this is a read that was sent to a faster replica instead of the first one. Its reply must be checked before it is used.
    pub(super) balanced_read: Option<BalancedRead>,
    /// Keeps the key counted as being written while this write goes to several pools in turn, so that concurrent requests can detect it.
    pub(super) held: Option<WriteRange>,
    /// Whether another write of the key was in flight when this one was sent, or a `flush_all` has begun since. Replicas may then differ.
    pub(super) is_contested: bool,
    pub(super) stale: Stale,
}

/// Tells the caller what to do with a chunk of a server's reply after an attempt has seen it.
pub(crate) enum PieceAction {
    /// The caller must deliver the piece to this owner.
    Forward(Owner),
    /// This part of the server's reply was buffered. Once the reply is complete, the caller must call [`Router::advance_attempt`].
    Buffered,
}

impl Attempt {
    /// Returns an unsent attempt for a text request that the proxy makes itself, such as a delete that repairs a replica. It has no client.
    pub(super) fn new(destination: DestinationId, template: InFlight, step: Step) -> Self {
        Self {
            owner: Owner::Nobody,
            client: ClientId::default(),
            destination,
            at: 0,
            lane: 0,
            protocol: Protocol::Text,
            bytes: Vec::new(),
            template,
            is_intercepted: false,
            decides: false,
            reply: Vec::new(),
            step,
            balanced_read: None,
            held: None,
            is_contested: false,
            stale: Stale::No,
        }
    }

    pub(super) fn key(&self) -> Option<Vec<u8>> {
        match self.protocol.parse_head(&self.bytes) {
            Head::Complete { request, .. } => request.key().map(|key| key.to_vec()),
            _ => None,
        }
    }

    /// Returns the buffered reply as the client expects it: without the `MN` for an `mn` that the proxy appended, and with the binary opcode
    /// that the client sent.
    pub(super) fn client_reply(&self) -> Vec<u8> {
        let reply = &self.reply[..];
        let reply = match self.template.shape {
            Shape::MetaThenNoop => reply.trim_suffix(b"MN\r\n"),
            _ => reply,
        };
        match restore_opcode(&self.template, reply) {
            Some((header, rest)) => [&header[..], rest].concat(),
            None => reply.to_vec(),
        }
    }
}

impl Destination {
    /// Returns the pools in the order in which an attempt tries them: all replicas, and then the failover pools.
    pub(super) fn chain(&self) -> impl Iterator<Item = u16> + '_ {
        self.all_replicas().chain(self.failover.iter().copied())
    }

    pub(super) fn chain_pool(&self, at: usize) -> Option<u16> {
        self.chain().nth(at)
    }
}

impl Router<'_> {
    /// Creates an attempt that will send `bytes` for a client's request. [`Self::begin_attempt`] sends it.
    pub(super) fn new_attempt(
        &mut self,
        request: &ClientRequest<'_>,
        destination: DestinationId,
        bytes: Vec<u8>,
        template: InFlight,
    ) -> AttemptId {
        let lane = self.clients[request.client].lane;
        let (client, protocol) = (request.client, request.protocol());
        let decides = match self.routes.destination(destination).warm_from {
            Some(_) => commands::only_changes_value(&request.parsed),
            None => {
                self.routes.has_replicas(destination) && Effect::of(&request.parsed) == Effect::Conditional
            }
        };
        let key = request.parsed.key().filter(|_| decides);
        let held = key.and_then(|key| self.routes.hold(self.servers, destination, &key));
        let new = Attempt::new(destination, template, Step::First);
        self.routes.attempts.insert(Attempt { client, lane, protocol, bytes, decides, held, ..new })
    }

    /// Takes an attempt's next step once its buffered reply is complete, such as trying the next pool, sending a successful write to the other
    /// replicas, or replying to the client.
    pub(crate) fn advance_attempt(&mut self, id: AttemptId) {
        let Some(attempt) = self.routes.attempts.get_mut(id) else { return };
        match attempt.step {
            Step::Warm(_) => return self.advance_warming(id, Ok(())),
            Step::Clear { is_confirmed: true } => return self.cleared(id, Ok(())),
            Step::Clear { is_confirmed: false } => return self.cleared(id, Err(Failure::OlderRefused)),
            Step::Refill(_) => return self.advance_refill(id, true),
            Step::First | Step::Repeated | Step::Settle(_) => {}
        }
        if attempt.stale.is_mismatch(&attempt.reply) {
            return self.store_stale(id);
        }
        if matches!(attempt.step, Step::Settle(_)) {
            return self.routes.doubt_answered(self.servers, id);
        }
        if attempt.balanced_read.take().is_some() {
            return self.send_to_decider(id);
        }
        let Some(attempt) = self.routes.attempts.get(id) else { return };
        let is_warmed = self.routes.destination(attempt.destination).warm_from.is_some();
        if attempt.decides && commands::is_done(attempt.protocol == Protocol::Binary, &attempt.reply) {
            return if is_warmed { self.clear(id) } else { self.write_followers(id) };
        }
        if self.routes.destination(attempt.destination).refills() {
            return self.refill_missed(id);
        }
        if is_warmed {
            return self.begin_warming(id);
        }
        let (next, destination) = (attempt.at + 1, attempt.destination);
        match self.routes.send_from(self.servers, id, Some(next)) {
            Ok(_) => self.routes.counters(destination).missed_over += 1,
            Err(_) => self.reply_from_buffer(id),
        }
    }

    /// Sends the client's request of an attempt, starting over at the first pool. If the proxy made the attempt for itself, there is no such
    /// request, and the attempt ends.
    pub(super) fn resend(&mut self, id: AttemptId) {
        let Some(attempt) = self.routes.attempts.get_mut(id) else { return };
        (attempt.step, attempt.is_intercepted) = (Step::Repeated, false);
        let destination = attempt.destination;
        let needs_hold = attempt.decides && attempt.held.is_none();
        let Some(key) = attempt.key() else {
            self.routes.forget_attempt(self.servers, id);
            return;
        };
        if self.is_abandoned(id) {
            self.servers.pools[usize::from(self.routes.destination(destination).pool)]
                .counters
                .refused_late_writes += 1;
            return self.fail_attempt(id, Failure::Abandoned);
        }
        if needs_hold {
            let held = self.routes.hold(self.servers, destination, &key);
            self.routes.attempts[id].held = held;
        }
        self.send_to_first_pool(id);
    }

    /// Whether an attempt is a write whose client has [stopped waiting](crate::clients::late_writes) for the reply. Such a write must not be
    /// sent, because it could overwrite a newer value.
    fn is_abandoned(&self, id: AttemptId) -> bool {
        let attempt = &self.routes.attempts[id];
        attempt.is_write() && self.clients.has_abandoned(attempt.client, &attempt.template)
    }

    /// Ends an attempt by delivering its buffered reply, because no better reply will come.
    pub(super) fn reply_from_buffer(&mut self, id: AttemptId) {
        let failed =
            self.routes.attempts.get(id).filter(|attempt| is_failed_read(&attempt.template, &attempt.reply));
        let miss = failed.and_then(|attempt| {
            self.clients
                .miss_for_error(&InFlight { owner: attempt.owner, ..attempt.template }, &attempt.bytes)
        });
        let Some(attempt) = self.routes.forget_attempt(self.servers, id) else { return };
        let bytes = miss.unwrap_or_else(|| attempt.client_reply());
        let kind = if attempt.template.shape == Shape::Items { Kind::End } else { Kind::Status };
        let hidden = attempt.template.quiet != Quiet::No && attempt.template.quiet.hides(&bytes);
        let front = InFlight { owner: attempt.owner, hidden, begun: true, ..attempt.template };
        let piece = Piece { len: bytes.len(), kind, within_item: false, last: true };
        self.clients.pass_piece(&front, &piece, &bytes, self.sink);
        self.routes.spares.put(bytes);
    }

    /// Handles the failure of an attempt's server, by retrying in the next pool if that is safe. Returns `Err(owner)` if the attempt has
    /// ended without a reply. The caller must then report the failure to `owner`.
    pub(crate) fn attempt_failed(
        &mut self,
        id: AttemptId,
        entry: &InFlight,
        failure: Failure,
    ) -> Result<(), Owner> {
        self.routes.note_answer(self.servers, id, entry.sent);
        let Some(attempt) = self.routes.attempts.get_mut(id) else { return Ok(()) };
        let (owner, client, destination) = (attempt.owner, attempt.client, attempt.destination);
        // A read that failed at a faster replica starts over at the first replica. Any other request goes to the next pool.
        let next = if attempt.balanced_read.take().is_some() { None } else { Some(attempt.at + 1) };
        let nobody_waits = !self.clients.table.contains_key(client);
        if matches!(attempt.step, Step::Warm(_)) {
            self.advance_warming(id, Err(failure));
            return Ok(());
        }
        if matches!(attempt.step, Step::Clear { .. }) {
            self.cleared(id, Err(failure));
            return Ok(());
        }
        if matches!(attempt.step, Step::Refill(_)) {
            self.advance_refill(id, false);
            return Ok(());
        }
        // Do not retry a conditional write that the failed server may have executed. If the next replica accepted it, the proxy would send it
        // to all other replicas, and the failed server could apply an `incr` twice.
        let may_be_done = attempt.decides && failure != Failure::Unreachable;
        let begun = entry.begun && !attempt.is_intercepted;
        if nobody_waits || begun || may_be_done {
            self.routes.forget_attempt(self.servers, id);
            return if nobody_waits { Ok(()) } else { Err(owner) };
        }
        if self.routes.send_from(self.servers, id, next).is_ok() {
            self.routes.counters(destination).failed_over += 1;
            return Ok(());
        }
        self.routes.counters(destination).out_of_pools += 1;
        let has_kept = self.routes.attempts.get(id).is_some_and(|attempt| !attempt.reply.is_empty());
        if has_kept {
            // An earlier pool has answered with a miss, which is better than an error.
            self.reply_from_buffer(id);
            return Ok(());
        }
        self.routes.forget_attempt(self.servers, id);
        Err(owner)
    }
}

impl Routes {
    pub(crate) fn destination(&self, id: DestinationId) -> &Destination {
        &self.table[usize::from(id.route)].shared.destinations[usize::from(id.index)]
    }

    pub(super) fn counters(&mut self, id: DestinationId) -> &mut RouteCounters {
        &mut self.table[usize::from(id.route)].counters
    }

    /// Returns the index of the first pool whose server for `key` is up, counting replicas and then failover pools, or 0 if none is up.
    /// A replica that may have an outdated value of `key` is chosen only if no other pool is up.
    pub(crate) fn first_up(&self, servers: &Servers, id: DestinationId, key: &[u8]) -> usize {
        let chain = || self.destination(id).chain().enumerate();
        let is_up =
            |(at, pool)| !servers.is_down(pool, key) && !self.is_duplicate_server(servers, id, key, at);
        let is_sure = |(at, pool)| is_up((at, pool)) && !self.is_in_doubt(servers, id, key, pool);
        chain().position(is_sure).or_else(|| chain().position(is_up)).unwrap_or(0)
    }

    /// Returns the final receiver of a reply. If `owner` is an attempt, that is the attempt's own owner, or [`Owner::Nobody`] if the attempt
    /// has ended. Any other `owner` is returned unchanged.
    pub(crate) fn final_owner(&self, owner: Owner) -> Owner {
        let Owner::Attempt(id) = owner else { return owner };
        self.attempts.get(id).map_or(Owner::Nobody, |attempt| attempt.owner)
    }

    /// Returns the receiver of a reply for `owner`. For an attempt that [answers its client](Self::answers_client), that is the client.
    pub(crate) fn receiver_of(&self, owner: Owner) -> Owner {
        match owner {
            Owner::Attempt(id) if self.answers_client(id) => {
                self.attempts.get(id).map_or(owner, |attempt| attempt.owner)
            }
            _ => owner,
        }
    }

    /// Whether the awaited reply answers the client's own request. It is `false` for the proxy's own copies and deletes, and for a read at
    /// a faster replica, whose reply may yet be discarded.
    pub(crate) fn answers_client(&self, id: AttemptId) -> bool {
        let is_final = |attempt: &Attempt| {
            matches!(attempt.step, Step::First | Step::Repeated) && attempt.balanced_read.is_none()
        };
        self.attempts.get(id).is_some_and(is_final)
    }

    /// Sends an attempt's request to the first pool that can take it, and returns that pool's index among the replicas and failover pools.
    /// The search starts at index `from`, or for `None` at the first pool that is up. After an error, the attempt is unchanged.
    pub(super) fn send_from(
        &mut self,
        servers: &mut Servers,
        id: AttemptId,
        from: Option<usize>,
    ) -> Result<usize, Failure> {
        let Some(attempt) = self.attempts.get_mut(id) else { return Err(Failure::Unreachable) };
        let bytes = std::mem::take(&mut attempt.bytes);
        let result = self.try_pools(servers, id, &bytes, from);
        if let Some(attempt) = self.attempts.get_mut(id) {
            attempt.bytes = bytes;
            attempt.at = result.unwrap_or(attempt.at);
        }
        result
    }

    fn try_pools(
        &mut self,
        servers: &mut Servers,
        id: AttemptId,
        bytes: &[u8],
        from: Option<usize>,
    ) -> Result<usize, Failure> {
        let Some(attempt) = self.attempts.get(id) else { return Err(Failure::Unreachable) };
        let &Attempt { client, destination, lane, protocol, template, .. } = attempt;
        let Head::Complete { request, consumed, .. } = protocol.parse_head(bytes) else {
            return Err(Failure::Unreachable);
        };
        let Some(key) = request.key() else { return Err(Failure::Unreachable) };
        // An earlier get of the client may just have failed over, and be queued at the next pool. This request must not overtake it.
        servers.keep_order(client, &request);
        let first = from.unwrap_or_else(|| self.first_up(servers, destination, &key));
        let mut why = Failure::Unreachable;
        for at in first.. {
            let Some(pool) = self.destination(destination).chain_pool(at) else { break };
            // If all pools are down, the first is tried anyway, because it may have come back.
            let is_known_to_be_down = (at > first || from.is_some()) && servers.is_down(pool, &key);
            if is_known_to_be_down || self.is_duplicate_server(servers, destination, &key, at) {
                continue;
            }
            if self.is_barred(servers, destination, &key, pool) {
                why = Failure::InDoubt;
                continue;
            }
            let pool = ChainPool { pool, lane, protocol, at };
            let parts = bytes.split_at(consumed);
            match self.send_to_pool(
                servers,
                pool,
                destination,
                Owner::Attempt(id),
                &request,
                &key,
                parts,
                template,
            ) {
                Ok(()) => {
                    if !template.repeatable {
                        self.miss_in_other_pools(servers, destination, (lane, protocol, at), &request, &key);
                    }
                    return Ok(at);
                }
                Err(failure) => why = failure,
            }
        }
        Err(why)
    }

    /// Sends a request for `key` to its server in a pool.
    #[expect(clippy::too_many_arguments, reason = "a request, where it goes, and whose it is")]
    pub(super) fn send_to_pool(
        &mut self,
        servers: &mut Servers,
        pool: ChainPool,
        destination: DestinationId,
        owner: Owner,
        request: &Request<'_>,
        key: &[u8],
        (head, rest): (&[u8], &[u8]),
        template: InFlight,
    ) -> Result<(), Failure> {
        let pool_lane = servers.pool_lane(pool.pool, pool.lane);
        let backend = servers.connection_for(pool_lane, key, pool.protocol)?;
        servers.repair_first(backend, key)?;
        let writes = servers.begin_write(pool_lane.pool_index(), request, key)?;
        let lowered = self.failover_head(servers, destination, pool.at, request, head);
        let in_flight = InFlight { owner, writes, sent: servers.now, ..template };
        let write = |out: &mut Vec<u8>| {
            out.extend_from_slice(lowered.as_deref().unwrap_or(head));
            out.extend_from_slice(rest);
        };
        if let Owner::Attempt(id) = owner
            && is_shareable(request)
        {
            let read = ReadId::new(request, servers.pools[pool_lane.pool_index()].shared.hash(key));
            if servers.sharing(backend, read, false) == Sharing::Wait {
                let mut bytes = Vec::new();
                write(&mut bytes);
                servers.queue_get(backend, self.attempts[id].client, key, read, in_flight, bytes);
                return Ok(());
            }
            servers.track_get(backend, Some(read));
        }
        servers.send(backend, in_flight, write);
        Ok(())
    }

    /// Returns the request's head with its TTL clamped to `failover_ttl`. Returns `None` if the TTL needs no clamping, or if the destination's
    /// pool with index `at` is not a failover pool.
    pub(crate) fn failover_head(
        &self,
        servers: &Servers,
        id: DestinationId,
        at: usize,
        request: &Request<'_>,
        head: &[u8],
    ) -> Option<Vec<u8>> {
        let ttl = self.destination(id).failover_ttl.filter(|_| at > self.destination(id).replicas.len())?;
        ttl.lower(request, head, self.table[usize::from(id.route)].shared.frontend().limits.unix(servers.now))
    }

    /// Handles a chunk of a server's reply to an attempt. The chunk is buffered if the attempt has a further step, such as trying the next pool
    /// after a miss. Otherwise the caller must forward it.
    pub(crate) fn attempt_arrived(
        &mut self,
        servers: &mut Servers,
        id: AttemptId,
        front: &InFlight,
        begins: bool,
        piece: &Piece,
        bytes: &[u8],
    ) -> PieceAction {
        let Some(attempt) = self.attempts.get_mut(id) else { return PieceAction::Forward(Owner::Nobody) };
        if attempt.step.keep(bytes) {
            return PieceAction::Buffered;
        }
        if piece.last {
            self.note_answer(servers, id, front.sent);
        }
        let Some(attempt) = self.attempts.get(id) else { return PieceAction::Forward(Owner::Nobody) };
        let is_intercepted = if begins {
            self.is_intercepted(servers, attempt, front, piece, bytes)
        } else {
            attempt.is_intercepted
        };
        let Some(attempt) = self.attempts.get_mut(id) else { return PieceAction::Forward(Owner::Nobody) };
        attempt.is_intercepted = is_intercepted;
        if is_intercepted {
            if begins {
                attempt.reply.clear();
            }
            attempt.reply.extend_from_slice(bytes);
            return PieceAction::Buffered;
        }
        let owner = attempt.owner;
        if piece.last {
            self.forget_attempt(servers, id);
        }
        PieceAction::Forward(owner)
    }

    /// Whether the reply that begins with `bytes` must be buffered instead of forwarded, because the attempt has a further step, such as trying
    /// the next pool after a miss.
    fn is_intercepted(
        &self,
        servers: &Servers,
        attempt: &Attempt,
        front: &InFlight,
        piece: &Piece,
        bytes: &[u8],
    ) -> bool {
        if let Some(balanced_read) = attempt.balanced_read {
            return !self.is_agreed(servers, attempt, balanced_read, front, piece, bytes);
        }
        if attempt.decides && commands::is_done(attempt.protocol == Protocol::Binary, bytes) {
            return true;
        }
        if attempt.stale.is_mismatch(bytes) {
            return true;
        }
        let destination = self.destination(attempt.destination);
        if destination.warm_from.is_some() || destination.refills() {
            return matches!(attempt.step, Step::First) && commands::is_unmet(front, piece, bytes);
        }
        destination.failover_on_miss
            && attempt.template.repeatable
            && destination.chain_pool(attempt.at + 1).is_some()
            && commands::is_miss(front, piece, bytes)
    }

    pub(crate) fn forget_attempt(&mut self, servers: &mut Servers, id: AttemptId) -> Option<Attempt> {
        self.release(servers, id);
        let mut attempt = self.attempts.remove(id)?;
        match std::mem::take(&mut attempt.step) {
            Step::Warm(warming) => self.abandon_warming(servers, &attempt, &warming),
            Step::Settle(doubt) => keep_doubt(servers, doubt),
            Step::Refill(_) => self.refills.running -= 1,
            _ => {}
        }
        self.spares.put(std::mem::take(&mut attempt.bytes));
        Some(attempt)
    }
}

/// The pool that a request is sent to. `lane` and `protocol` select one of the connections to the key's server in that pool.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChainPool {
    pub(super) pool: u16,
    pub(super) lane: u8,
    pub(super) protocol: Protocol,
    /// The index of the pool in its destination, counting the replicas and then the failover pools.
    pub(super) at: usize,
}
