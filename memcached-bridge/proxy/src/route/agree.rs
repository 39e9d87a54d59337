//! Finds keys whose replicas may differ, and repairs them. This applies only to *tracked* destinations: those that
//! [balance](super::balance) reads or [refill](super::refill) replicas.
//!
//! A key is *in doubt* in a replica that may have an outdated value of it:
//!
//! - after two concurrent writes, in all replicas but the deciding one, because they may have executed them in another order;
//! - after a write that did not reach the replica, or that it did not answer;
//! - after a write that creates a missing key, in all replicas but the deciding one, because each evicts keys independently;
//! - after a `flush_all` that was concurrent with a write of the key, in all replicas but the deciding one.
//!
//! A replica is not read while the key is in doubt there. The node deletes the key in it as soon as nobody writes the key. A replica that
//! is a source of refills is flushed if it has missed a `flush_all`, or more writes than the node can remember.
//!
//! **Concurrent writes are always detected.** A write is registered in the pools of all replicas before it is sent to any, and each
//! registration ends with that replica's reply. If two replicas execute two writes in different orders, both writes were registered in one
//! pool at the same time, so the later one sees the earlier. A conditional write reaches the followers only after the deciding replica, so
//! it stays registered (*held*) in the destination's first pool until the followers' registrations begin.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::{Dialect, Head, MetaFlags, Protocol, Request, Verb};

use super::attempt::{Attempt, AttemptId, DestinationId};
use super::balance::Rule;
use super::warm::Step;
use super::{LocalRoute, Router, Routes, commands};
use crate::clients::client::ClientId;
use crate::in_flight::{InFlight, Owner, WriteRange};
use crate::servers::Servers;
use crate::servers::backend::{Backend, Role, ServerId};

/// Maximum number of doubtful keys that a thread deletes in one replica at each tick.
const MAX_DELETES_PER_TICK: usize = 256;

/// A key that is being deleted in a replica, because the replica may have an outdated value.
#[derive(Debug)]
pub(super) struct Doubt {
    pool: u16,
    hash: u64,
    key: Arc<[u8]>,
    /// Whether another write of the key was in flight. The key must then be deleted once more.
    is_contested: bool,
    /// Whether the replica has confirmed that the key is gone.
    is_deleted: bool,
}

impl Doubt {
    pub(super) fn answered(&mut self, reply: &[u8]) {
        self.is_deleted = reply.starts_with(b"HD") || reply.starts_with(b"NF");
    }
}

impl Router<'_> {
    /// Puts `key` in doubt in each replica that may differ after a write. The write is sent to the pools `sent`, and registered in the
    /// pools `begun`, in some perhaps twice. `decides` is the deciding pool, and `replaces` says whether the write replaces the whole item.
    pub(super) fn doubt_others(
        &self,
        id: DestinationId,
        key: &[u8],
        decides: u16,
        begun: &[u16],
        sent: &[u16],
        replaces: bool,
    ) {
        if !self.routes.is_tracked(id) || self.routes.is_without(id, Rule::Doubts) {
            return;
        }
        let replicas = self.routes.replicas_of(self.servers, id, key);
        let is_contested = self.is_contested(&replicas, key, begun);
        for &pool in &replicas {
            if !sent.contains(&pool) || is_contested && pool != decides {
                self.routes.doubt(self.servers, pool, key);
            } else if replaces {
                let shared = &self.servers.pools[usize::from(pool)].shared;
                shared.tracking().doubts.overwritten(shared.hash(key), key);
                // Another thread may have begun a write since the first check, and its doubt has just been removed.
                if pool != decides && self.is_contested(&replicas, key, begun) {
                    self.routes.doubt(self.servers, pool, key);
                }
            }
        }
    }

    /// Whether another write of `key` is in flight in one of `replicas`. `begun` lists the caller's own registrations, which do not count.
    fn is_contested(&self, replicas: &[u16], key: &[u8], begun: &[u16]) -> bool {
        replicas.iter().any(|pool| {
            let shared = &self.servers.pools[usize::from(*pool)].shared;
            let own = begun.iter().filter(|other| *other == pool).count() as u64;
            shared.coherence().writes_under_way(shared.hash(key)) > own
        })
    }

    /// Puts the key of a write that has just been sent in doubt in each replica that may differ afterwards.
    pub(super) fn doubt_attempt(&mut self, id: AttemptId) {
        let Some(attempt) =
            self.routes.attempts.get(id).filter(|attempt| self.routes.is_tracked(attempt.destination))
        else {
            return;
        };
        let destination = attempt.destination;
        let (Some(key), Some(decides)) =
            (attempt.key(), self.routes.destination(destination).chain_pool(attempt.at))
        else {
            return;
        };
        let replicas = self.routes.replicas_of(self.servers, destination, &key);
        let held = attempt.held.map(|_| self.routes.destination(destination).pool);
        let begun: Vec<u16> = match attempt.decides {
            true => held.into_iter().chain([decides]).collect(),
            false => replicas.clone(),
        };
        let may_differ = matches!(
            attempt.protocol.parse_head(&attempt.bytes),
            Head::Complete { request, .. } if commands::creates_if_missing(&request)
        );
        if !may_differ && self.routes.destination(destination).refills() {
            // Put nothing in doubt yet: if the deciding replica lacks the key, the others have its only value. A conditional write does so
            // when the followers get it. A touch changes only the TTL, and either of two concurrent TTLs is acceptable.
            self.routes.attempts[id].is_contested = self.is_contested(&replicas, &key, &begun);
            return;
        }
        let alike = if may_differ { &[decides][..] } else { &replicas[..] };
        self.doubt_others(destination, &key, decides, &begun, alike, false);
    }

    /// Notes that a client's `flush_all` has been queued for all pools of its route. Concurrent writes to replicas are then in doubt.
    pub(crate) fn flush_has_begun(&mut self, client: ClientId) {
        let Some(route) = self.clients.get(client).and_then(|client| client.route) else { return };
        if self.routes.shares_servers(&self.clients[client]) {
            // A server gets the flush from each of its pools. The client's next write must not overtake one of them.
            self.clients[client].needs_barrier = true;
        }
        let shared = &self.routes.table[usize::from(route)].shared;
        if shared.is_tracked() {
            shared.flushes.fetch_add(1, Ordering::AcqRel);
            self.routes.check_flushes(self.servers);
        }
    }
}

impl Routes {
    /// Returns a version number that changes whenever a write of `key` begins or ends in any replica. Returns `None` during a write.
    pub(super) fn agreement(&self, servers: &Servers, id: DestinationId, key: &[u8]) -> Option<u64> {
        let mut sum = 0u64;
        for (at, pool) in self.destination(id).all_replicas().enumerate() {
            if self.is_duplicate_server(servers, id, key, at) {
                continue;
            }
            let local_pool = &servers.pools[usize::from(pool)];
            // A pool without a cache does not track writes, so it has no version number.
            local_pool.cache.as_ref()?;
            let coherence = local_pool.shared.coherence();
            let stamp = coherence.stamp(&coherence.snapshot(servers.now), local_pool.shared.hash(key))?;
            // Both epochs only grow, so their sum changes whenever one of them does.
            sum = sum.wrapping_add(stamp.bucket_epoch).wrapping_add(stamp.pool_epoch);
        }
        Some(sum)
    }

    /// Whether the replica in `pool` may have an outdated value of `key`.
    pub(super) fn is_in_doubt(&self, servers: &Servers, id: DestinationId, key: &[u8], pool: u16) -> bool {
        let local_pool = &servers.pools[usize::from(pool)];
        let shared = &local_pool.shared;
        let needs_flush = || shared.health().needs_flush(usize::from(local_pool.ring.locate(key).0));
        self.is_tracked(id) && (shared.tracking().doubts.has(shared.hash(key)) || needs_flush())
    }

    /// Whether the replica in `pool` must not answer for `key`, even if no other replica can.
    pub(crate) fn is_barred(&self, servers: &Servers, id: DestinationId, key: &[u8], pool: u16) -> bool {
        self.destination(id).refills() && self.is_in_doubt(servers, id, key, pool)
    }

    /// Whether the node tracks the keys in which the replicas of a destination may differ.
    pub(super) fn is_tracked(&self, id: DestinationId) -> bool {
        self.destination(id).is_tracked()
    }

    fn is_refilled(&self, pool: u16) -> bool {
        self.table.iter().any(|route| route.shared.refilled.contains(&pool))
    }

    /// Marks the value of `key` in `pool` as possibly outdated, so that it is not read and will be deleted.
    pub(super) fn doubt(&self, servers: &Servers, pool: u16, key: &[u8]) {
        let local_pool = &servers.pools[usize::from(pool)];
        if self.is_refilled(pool) {
            local_pool.shared.doubt_or_flush(usize::from(local_pool.ring.locate(key).0), key);
        } else {
            local_pool.shared.tracking().doubts.add(local_pool.shared.hash(key), key);
        }
    }

    /// Notes that a server may have missed a client's `flush_all`. If it is a source of refills, it is emptied before it is used again.
    pub(crate) fn flush_missed(&self, servers: &Servers, server: ServerId) {
        if self.is_refilled(server.pool) {
            servers.pools[usize::from(server.pool)].shared.health().demand_flush(usize::from(server.server));
        }
    }

    /// Registers a write in the destination's first pool until [`Self::release`], to cover the time in which it waits between two pools.
    pub(super) fn hold(&self, servers: &mut Servers, id: DestinationId, key: &[u8]) -> Option<WriteRange> {
        if !self.destination(id).may_reorder() {
            return None;
        }
        let request = Request::new(Verb::MetaSet, Dialect::Meta(MetaFlags::default()));
        servers.begin_write_anyway(usize::from(self.destination(id).pool), &request, key).ok().flatten()
    }

    /// Ends the registration that [`Self::hold`] has made for an attempt, if there is one.
    pub(super) fn release(&mut self, servers: &mut Servers, id: AttemptId) {
        let Some(attempt) = self.attempts.get_mut(id) else { return };
        if let (Some(held), destination) = (attempt.held.take(), attempt.destination) {
            servers.end_writes(usize::from(self.destination(destination).pool), held);
        }
    }

    /// Puts the key of a write in doubt at a server whose connection was lost before it replied.
    pub(crate) fn doubt_lost(&self, servers: &Servers, connection: &Backend, entry: &InFlight, begins: u64) {
        if entry.verb == Verb::FlushAll && entry.owner != Owner::Probe {
            self.flush_missed(servers, connection.server);
        }
        self.doubt_write(servers, connection, entry, begins, |_, _| true);
    }

    /// Puts the key of an unanswered write in doubt at its replica, if `is_doubtful` returns `true` for its route and key.
    fn doubt_write(
        &self,
        servers: &Servers,
        connection: &Backend,
        entry: &InFlight,
        begins: u64,
        is_doubtful: impl Fn(u16, &[u8]) -> bool,
    ) {
        let pool = connection.server.pool;
        let Some(WriteRange { hash: Some(hash), .. }) = entry.writes.filter(|_| !entry.begun) else { return };
        let is_tracked = |(_, route): &(u16, &LocalRoute)| route.shared.tracked.contains(&pool);
        let Some((route, _)) = (0..).zip(&self.table).find(is_tracked) else { return };
        // An upload connection discards the bytes that it has sent, so its request head is stored separately.
        let head = match connection.role {
            Role::Upload => Some(&connection.upload_head[..]),
            _ => connection.outgoing.range(begins, entry.end),
        };
        match head.map(|bytes| connection.protocol.parse_head(bytes)) {
            Some(Head::Complete { request, .. }) if request.key().is_some() => {
                let key = request.key();
                key.iter()
                    .filter(|key| is_doubtful(route, key))
                    .for_each(|key| self.doubt(servers, pool, key));
            }
            _ => servers.pools[usize::from(pool)].shared.tracking().doubts.add_unknown(hash),
        }
    }

    /// Puts the keys of all writes in flight in doubt if any thread has sent a `flush_all` since the last call. Replicas may execute the
    /// flush and a write in different orders. Call this before reading the reply to a write.
    pub(crate) fn check_flushes(&mut self, servers: &Servers) {
        let mut is_flushed = false;
        for route in &mut self.table {
            let flushes = route.shared.flushes.load(Ordering::Acquire);
            is_flushed |= std::mem::replace(&mut route.flushes, flushes) != flushes;
        }
        if is_flushed {
            // The other replicas get a conditional write only after the deciding one has replied, so they may store it after the flush.
            self.attempts.values_mut().for_each(|attempt| attempt.is_contested = true);
            for connection in servers.backends.values() {
                let follows = |route: u16, key: &[u8]| {
                    let index = self.table[usize::from(route)].shared.destination_of(key) as u16;
                    let id = DestinationId { route, index };
                    self.destination(id).chain_pool(self.first_up(servers, id, key))
                        != Some(connection.server.pool)
                };
                let mut begins = 0;
                for entry in &connection.in_flight {
                    let start = std::mem::replace(&mut begins, entry.end);
                    self.doubt_write(servers, connection, entry, start, follows);
                }
            }
        }
    }

    /// Deletes the keys that are in doubt from their replicas.
    pub(crate) fn settle_doubts(&mut self, servers: &mut Servers) {
        for route in 0..self.table.len() as u16 {
            for pool in self.table[usize::from(route)].shared.tracked.clone() {
                let shared = &servers.pools[usize::from(pool)].shared;
                for key in shared.tracking().doubts.take(MAX_DELETES_PER_TICK) {
                    let index = self.table[usize::from(route)].shared.destination_of(&key) as u16;
                    self.settle_doubt(servers, DestinationId { route, index }, pool, key);
                }
            }
        }
    }

    fn settle_doubt(&mut self, servers: &mut Servers, destination: DestinationId, pool: u16, key: Arc<[u8]>) {
        let shared = &servers.pools[usize::from(pool)].shared;
        let hash = shared.hash(&key);
        let doubt = Doubt { pool, hash, key, is_contested: false, is_deleted: false };
        if servers.is_down(pool, &doubt.key) || self.agreement(servers, destination, &doubt.key).is_none() {
            return keep_doubt(servers, doubt);
        }
        let pool_lane = servers.pool_lane(pool, 0);
        let request = Request::new(Verb::MetaDelete, Dialect::Meta(MetaFlags::default()));
        let Ok(backend) = servers.connection_for(pool_lane, &doubt.key, Protocol::Text) else {
            return keep_doubt(servers, doubt);
        };
        let Ok(writes) = servers.begin_write_anyway(pool_lane.pool_index(), &request, &doubt.key) else {
            return keep_doubt(servers, doubt);
        };
        let is_contested =
            servers.pools[pool_lane.pool_index()].shared.coherence().writes_under_way(hash) > 1;
        let Some(connection) = servers.backends.get_mut(backend) else { return keep_doubt(servers, doubt) };
        commands::push_delete(connection.outgoing.tail(), &doubt.key, None);
        let template = InFlight::new(Owner::Nobody, Verb::MetaDelete, Shape::Meta, servers.now);
        let step = Step::Settle(Doubt { is_contested, ..doubt });
        let attempt = self.attempts.insert(Attempt::new(destination, template, step));
        servers.post(backend, InFlight { owner: Owner::Attempt(attempt), writes, ..template });
    }

    /// Handles a replica's reply to the delete of a doubtful key. If the delete succeeded undisturbed, the doubt ends.
    pub(super) fn doubt_answered(&mut self, servers: &mut Servers, id: AttemptId) {
        let Some(attempt) = self.attempts.get_mut(id) else { return };
        if let Step::Settle(doubt) = &attempt.step
            && doubt.is_deleted
            && !doubt.is_contested
        {
            servers.pools[usize::from(doubt.pool)].shared.tracking().doubts.settled(doubt.hash);
            let (destination, pool, key) = (attempt.destination, doubt.pool, Arc::clone(&doubt.key));
            attempt.step = Step::First;
            self.refill_deleted(servers, destination, pool, key);
        }
        self.forget_attempt(servers, id);
    }
}

/// Puts a doubtful key back into the queue, so that a later tick deletes it.
pub(super) fn keep_doubt(servers: &Servers, Doubt { pool, hash, key, .. }: Doubt) {
    servers.pools[usize::from(pool)].shared.tracking().doubts.put_back(hash, key);
}
