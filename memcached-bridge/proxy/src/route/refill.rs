//! Copies an item to a replica that lacks it from another replica. This *refill* is enabled by `failover_on_miss` with `replicas`.
//!
//! When a request misses in a replica (the *target*), the proxy holds back the miss. It tries the other replicas in turn until one (the
//! *source*) has the item, adds the item to the target with its remaining TTL, and resends the request. So the client's value and CAS value
//! still come from the same replica. The proxy also refills a key that it has deleted from a replica as [possibly outdated](super::agree).
//!
//! # No deleted or overwritten value comes back
//!
//! 1. If a replica may have missed a write, the key is marked as possibly outdated there. That replica then serves the key neither to
//!    clients nor to refills.
//! 2. The item is added only if no write of the key was in flight in any replica when the fetch was sent, and none has begun since.
//!    Otherwise the item is fetched again.
//! 3. A client's write can still overtake the add. So the key is marked as possibly outdated in the target until the add is answered, and
//!    the source serves the key meanwhile. If a write has begun by then, the mark stays until the key is deleted in the target.
//! 4. Replicas may expire an item up to two seconds apart, because memcached's clock is coarse. An item with no more than that time left is
//!    not copied.
//!
//! Items that memcached has marked stale are not copied either, because `ms` cannot add an item as stale.

use std::collections::VecDeque;
use std::sync::Arc;

use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::Stamp;
use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::reply::{MetaGetReply, parse_meta_get_reply};
use memcached_bridge::protocol::{Dialect, Head, MetaFlags, Protocol, Request, Verb, render};

use super::attempt::{Attempt, AttemptId, DestinationId};
use super::balance::Rule;
use super::warm::Step;
use super::{Router, Routes, commands};
use crate::in_flight::{InFlight, Owner};
use crate::pool::SharedPool;
use crate::servers::Servers;
use crate::token;

/// Maximum number of items that a thread copies between replicas at a time. Each buffers up to 1 MiB. Further copies wait in a queue.
const MAX_RUNNING: usize = 256;
/// Queue length at which the proxy stops queueing background copies between replicas. Copies for a client's miss are always queued, because
/// the limit on pipelined requests bounds their number.
const MAX_WAITING: usize = 4096;
/// Maximum number of reads from other replicas to copy one item. The read is repeated if the key was written meanwhile.
const MAX_FETCHES: u8 = 8;
/// The most that memcached's coarse clock advances at once, in seconds. An item with no more TTL than this is not copied, because it may
/// already have expired in the replica that lacks it.
const CLOCK_STEP_S: u32 = 2;

/// A thread's running and queued refills. A refill copies an item to a replica that lacks it from another replica.
#[derive(Debug, Default)]
pub(crate) struct Refills {
    /// The number of refills that are waiting for a server's reply.
    pub(super) running: usize,
    /// Refills that have not begun, oldest first, each with the time at which it is given up.
    waiting: VecDeque<(Nanos, Box<Refill>)>,
}

/// The state of copying one item from a replica that has it (the source) to a replica that lacks it (the target).
#[derive(Debug)]
pub(super) struct Refill {
    attempt: AttemptId,
    destination: DestinationId,
    lane: u8,
    key: Arc<[u8]>,
    /// The pool that lacks the key.
    target: u16,
    /// The position, in the destination's failover order, of the pool from which the item is read.
    source: usize,
    fetches: u8,
    /// The key's version across all replicas when the item was requested from the source, or `None` if a write was in flight. A different
    /// version later means that the key was written, so the fetched item may be outdated.
    agreement: Option<u64>,
    /// The key's invalidation counters (epochs) in the source pool when the item was requested from it. They reveal a later write.
    stamp: Option<Stamp>,
    /// Keeps clients from reading the key in the target replica. It is `Some` while the request that adds the item there is in flight.
    guard: Option<DoubtGuard>,
    /// The bytes received so far of the server's reply to the current fetch or add.
    pub(super) reply: Vec<u8>,
}

/// Marks a key as possibly outdated in a replica while an item is copied to it, so that clients do not read the key there. Dropping the
/// guard removes the mark if `is_right` is set, and otherwise queues the key for deletion in that replica.
#[derive(Debug)]
struct DoubtGuard {
    pool: Arc<SharedPool>,
    server: usize,
    key: Arc<[u8]>,
    is_right: bool,
}

impl DoubtGuard {
    fn new(servers: &Servers, refill: &Refill) -> Self {
        let (local_pool, key) = (&servers.pools[usize::from(refill.target)], Arc::clone(&refill.key));
        local_pool.shared.tracking().doubts.add_unknown(local_pool.shared.hash(&key));
        Self {
            pool: Arc::clone(&local_pool.shared),
            server: usize::from(local_pool.ring.locate(&key).0),
            key,
            is_right: true,
        }
    }
}

impl Drop for DoubtGuard {
    fn drop(&mut self) {
        if !self.is_right {
            self.pool.doubt(self.server, &self.key);
        }
        self.pool.tracking().doubts.settled(self.pool.hash(&self.key));
    }
}

impl Refills {
    /// Whether the oldest queued refill can begin now, or has passed its deadline and must be given up.
    #[inline]
    pub(crate) fn is_due(&self, now: Nanos) -> bool {
        self.waiting.front().is_some_and(|(deadline, _)| self.running < MAX_RUNNING || *deadline <= now)
    }
}

impl Router<'_> {
    /// Handles a request that has missed in a replica: queues a copy of the item from another replica. A delete or an add needs no copy, so
    /// its client gets the reply at once.
    pub(super) fn refill_missed(&mut self, id: AttemptId) {
        self.routes.release(self.servers, id);
        let Some(attempt) = self.routes.attempts.get(id) else { return };
        let (destination, at) = (attempt.destination, attempt.at);
        let Head::Complete { request, .. } = attempt.protocol.parse_head(&attempt.bytes) else {
            return self.reply_from_buffer(id);
        };
        let (Some(key), Some(pool)) = (request.key(), self.routes.destination(destination).chain_pool(at))
        else {
            return self.reply_from_buffer(id);
        };
        let key: Arc<[u8]> = Arc::from(&key[..]);
        if matches!(request.verb, Verb::Delete | Verb::MetaDelete) {
            // This is a delete with a CAS value. The client is told that the key is gone, so mark it as outdated in the other replicas.
            // Otherwise a refill could bring it back.
            self.doubt_others(destination, &key, pool, &[], &[pool], false);
            return self.reply_from_buffer(id);
        }
        if commands::is_addition(&request) {
            // An add fails only if the key exists, so there is nothing to refill.
            return self.reply_from_buffer(id);
        }
        self.routes.counters(destination).missed_over += 1;
        self.routes.queue_refill(self.servers, id, pool, key);
    }

    /// Begins the oldest queued refill. If too many are running, drops that refill instead, and the client gets the miss.
    pub(crate) fn begin_refill(&mut self) {
        let Some((_, refill)) = self.routes.refills.waiting.pop_front() else { return };
        if self.routes.refills.running < MAX_RUNNING {
            return self.fetch_item(refill);
        }
        self.routes.counters(refill.destination).refills_skipped += 1;
        self.reply_from_buffer(refill.attempt);
    }

    /// Continues a refill after a server has replied to its fetch or add. `is_answered` is `false` if that request failed without a reply.
    pub(super) fn advance_refill(&mut self, id: AttemptId, is_answered: bool) {
        let Some(attempt) = self.routes.attempts.get_mut(id) else { return };
        let Step::Refill(mut refill) = std::mem::take(&mut attempt.step) else { return };
        self.routes.refills.running -= 1;
        let reply = std::mem::take(&mut refill.reply);
        let answer = is_answered.then_some(&reply[..]);
        match refill.guard.take() {
            Some(guard) => self.item_added(&refill, guard, answer),
            None => self.item_fetched(refill, answer.map_or(MetaGetReply::Error, parse_meta_get_reply)),
        }
        self.routes.spares.put(reply);
    }

    /// Requests the item from the first usable replica at or after position `refill.source`. If there is none, the client gets the miss.
    fn fetch_item(&mut self, mut refill: Box<Refill>) {
        while let Some(pool) = self.routes.destination(refill.destination).chain_pool(refill.source) {
            refill.agreement = self.routes.agreement(self.servers, refill.destination, &refill.key);
            refill.stamp = stamp(self.servers, pool, &refill.key);
            let pool_lane = self.servers.pool_lane(pool, refill.lane);
            if self.routes.is_source(self.servers, &refill, pool)
                && let Ok(backend) = self.servers.connection_for(pool_lane, &refill.key, Protocol::Text)
            {
                let new = InFlight::new(
                    Owner::Attempt(refill.attempt),
                    Verb::MetaGet,
                    Shape::Meta,
                    self.servers.now,
                );
                self.servers.send(backend, InFlight { repeatable: true, ..new }, |out| {
                    render::meta_get(out, &refill.key)
                });
                refill.fetches += 1;
                return self.routes.await_reply(refill);
            }
            refill.source += 1;
        }
        self.reply_from_buffer(refill.attempt);
    }

    fn item_fetched(&mut self, mut refill: Box<Refill>, reply: MetaGetReply<'_>) {
        let destination = refill.destination;
        let source = self.routes.destination(destination).chain_pool(refill.source).unwrap_or(refill.target);
        token::give_back(self.servers, usize::from(source), &refill.key, reply);
        let (value, flags, ttl) = match reply {
            MetaGetReply::Hit { value, flags, ttl, stale: false, .. }
                if ttl.is_none_or(|ttl| ttl > CLOCK_STEP_S) =>
            {
                (value, flags, ttl)
            }
            _ => {
                self.routes.counters(destination).refills_skipped += u64::from(reply != MetaGetReply::Miss);
                refill.source += 1;
                return self.fetch_item(refill);
            }
        };
        // Mark the key as possibly outdated before checking for writes. A write that begins after the check then sees the mark.
        let guard = DoubtGuard::new(self.servers, &refill);
        let agreement = self.routes.agreement(self.servers, destination, &refill.key);
        let is_current = agreement.is_some()
            && agreement == refill.agreement
            && self.routes.is_source(self.servers, &refill, source);
        if is_current {
            let exptime = self.routes.exptime(self.servers, destination, ttl);
            return self.add_item(refill, guard, (flags, exptime, value));
        }
        drop(guard);
        if refill.fetches < MAX_FETCHES {
            return self.fetch_item(refill);
        }
        self.routes.counters(destination).refills_skipped += 1;
        self.resend(refill.attempt);
    }

    fn add_item(
        &mut self,
        mut refill: Box<Refill>,
        mut guard: DoubtGuard,
        (flags, exptime, value): (u32, u64, &[u8]),
    ) {
        let pool_lane = self.servers.pool_lane(refill.target, refill.lane);
        let request = Request::new(Verb::MetaSet, Dialect::Meta(MetaFlags::default()));
        // Register the add as a write in flight. The proxy's delete of a possibly outdated key waits for such writes, so it cannot overtake
        // the add.
        let begun = self.servers.connection_for(pool_lane, &refill.key, Protocol::Text).and_then(|backend| {
            Ok((backend, self.servers.begin_write(pool_lane.pool_index(), &request, &refill.key)?))
        });
        let Ok((backend, writes)) = begun else {
            drop(guard);
            self.routes.counters(refill.destination).refills_skipped += 1;
            return self.resend(refill.attempt);
        };
        self.routes.invalidate_overlapping(self.servers, refill.destination, &refill.key);
        let new = InFlight::new(Owner::Attempt(refill.attempt), Verb::MetaSet, Shape::Meta, self.servers.now);
        self.servers.send(backend, InFlight { writes, ..new }, |out| {
            commands::push_add(out, &refill.key, flags, exptime, value)
        });
        guard.is_right = false;
        refill.guard = Some(guard);
        self.routes.await_reply(refill);
    }

    fn item_added(&mut self, refill: &Refill, mut guard: DoubtGuard, reply: Option<&[u8]>) {
        let source =
            self.routes.destination(refill.destination).chain_pool(refill.source).unwrap_or(refill.target);
        // A concurrent write would have changed the key's invalidation counters in the source, or marked the key as possibly outdated
        // there.
        let is_unwritten = stamp(self.servers, source, &refill.key) == refill.stamp
            && self.routes.is_source(self.servers, refill, source)
            || self.routes.is_without(refill.destination, Rule::Overtaking);
        let is_added = reply.map(|reply| commands::added(reply).is_some());
        guard.is_right = is_added.is_some_and(|is_added| !is_added || is_unwritten);
        self.routes.counters(refill.destination).refilled +=
            u64::from(is_added == Some(true) && is_unwritten);
        drop(guard);
        self.resend(refill.attempt);
    }
}

impl Routes {
    /// Queues a copy of `key` from another replica to `pool`, after the proxy has deleted a possibly outdated value from `pool`.
    pub(super) fn refill_deleted(&mut self, servers: &Servers, id: DestinationId, pool: u16, key: Arc<[u8]>) {
        let destination = self.destination(id);
        if !destination.refills() || !destination.all_replicas().any(|replica| replica == pool) {
            return;
        }
        if self.refills.waiting.len() >= MAX_WAITING {
            return self.counters(id).refills_skipped += 1;
        }
        let template = InFlight::new(Owner::Nobody, Verb::MetaGet, Shape::Meta, servers.now);
        let attempt = self.attempts.insert(Attempt::new(id, template, Step::Repeated));
        self.queue_refill(servers, attempt, pool, key);
    }

    fn queue_refill(&mut self, servers: &Servers, attempt: AttemptId, target: u16, key: Arc<[u8]>) {
        let Some(&Attempt { destination, lane, .. }) = self.attempts.get(attempt) else { return };

        let refill = Refill {
            attempt,
            destination,
            lane,
            key,
            target,
            source: 0,
            fetches: 0,
            agreement: None,
            stamp: None,
            guard: None,
            reply: Vec::new(),
        };
        let deadline = servers.now + servers.pools[usize::from(target)].shared.pool().deadlines.reply;
        self.refills.waiting.push_back((deadline, Box::new(refill)));
    }

    fn await_reply(&mut self, mut refill: Box<Refill>) {
        let Some(attempt) = self.attempts.get_mut(refill.attempt) else { return };
        refill.reply = self.spares.take();
        attempt.step = Step::Refill(refill);
        self.refills.running += 1;
    }

    /// Whether the item may be copied from `pool`. The key's server there must be up, must have missed no write of the key, and must be
    /// neither the server that lacks the item nor that of an earlier pool.
    fn is_source(&self, servers: &Servers, refill: &Refill, pool: u16) -> bool {
        let Refill { destination, key, .. } = refill;
        !self.is_same_server(servers, *destination, key, pool, refill.target)
            && !self.is_duplicate_server(servers, *destination, key, refill.source)
            && !servers.is_down(pool, key)
            && !self.is_in_doubt(servers, *destination, key, pool)
    }
}

/// Returns the invalidation counters (epochs) of `key` in `pool`, to detect a later write. Returns `None` while the key is being written
/// there.
fn stamp(servers: &Servers, pool: u16, key: &[u8]) -> Option<Stamp> {
    let shared = &servers.pools[usize::from(pool)].shared;
    shared.coherence().stamp(&shared.coherence().snapshot(servers.now), shared.hash(key))
}
