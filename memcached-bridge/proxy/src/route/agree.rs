//! Finds keys whose replicas may differ, and repairs them. This applies only to *tracked* destinations: those that send reads to the
//! [fastest replica](super::balance), or that [copy missing items](super::refill) between replicas. The *deciding* replica is the first
//! one that is up. Its value counts as the correct one.
//!
//! A key is *in doubt* in a replica that may have an outdated value of it:
//!
//! - after two concurrent writes, in all replicas but the deciding one, because they may have executed them in another order;
//! - after a write that did not reach the replica, or that it did not answer;
//! - after a write that creates a missing key, in all replicas but the deciding one, because each evicts keys independently;
//! - after a `flush_all` that was concurrent with a write of the key, in all replicas but the deciding one.
//!
//! A replica is not read while the key is in doubt there. The proxy deletes the key from that replica as soon as no write of the key is in
//! flight. If more keys are in doubt than the proxy can remember, further ones count as [missed writes](super::missed).
//!
//! **Concurrent writes are always detected.** Each pool counts its writes in flight by key. A write is counted in the pools of all replicas
//! before it is sent to any, and stays counted in each pool until that replica replies. If two replicas execute two writes in different
//! orders, one pool has counted both at the same time, so the later write sees the earlier one. A conditional write, such as `cas`, goes to
//! the other replicas only after the deciding one has replied. To cover that gap, it stays counted (*held*) in the destination's first pool.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::{Dialect, Head, MetaFlags, Protocol, Request, Verb};

use super::attempt::{Attempt, AttemptId, DestinationId};
use super::balance::Rule;
use super::missed::unanswered_request;
use super::warm::Step;
use super::{LocalRoute, Router, Routes, commands};
use crate::clients::client::ClientId;
use crate::in_flight::{InFlight, Owner, WriteRange};
use crate::servers::Servers;
use crate::servers::backend::Backend;

/// Maximum number of possibly outdated keys that a thread deletes from one replica at each timer tick.
const MAX_DELETES_PER_TICK: usize = 256;

/// A key that is being deleted in a replica, because the replica may have an outdated value.
#[derive(Debug)]
pub(super) struct Doubt {
    pool: u16,
    hash: u64,
    key: Arc<[u8]>,
    /// Whether another write of the key was in flight when the delete was sent. The key must then be deleted once more.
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
    /// Called for a write of `key`. Marks the key as possibly outdated in each replica pool that is not in `sent`. If another write of the
    /// key is in flight, marks it in all replica pools but `decides`, whose value counts as the correct one.
    ///
    /// `begun` has an entry for each time that a pool counts this write as in flight, so that it is not mistaken for another write.
    /// `replaces` says that the write overwrites the whole item. It then clears earlier marks in the pools that are not marked now.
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
            if !sent.contains(&pool)
                && self.servers.is_down(pool, key)
                && !self.routes.destination(id).refills()
            {
                // Nothing is copied to this replica afterwards, so its outage need not use up the pool's marks.
                self.servers.miss_write(pool, key);
            } else if !sent.contains(&pool) || is_contested && pool != decides {
                doubt(self.servers, pool, key);
            } else if replaces {
                let shared = &self.servers.pools[usize::from(pool)].shared;
                shared.tracking().doubts.overwritten(shared.hash(key), key);
                // Another thread may have begun a write and marked the key since the first check. Restore the mark that was just cleared.
                if pool != decides && self.is_contested(&replicas, key, begun) {
                    doubt(self.servers, pool, key);
                }
            }
        }
    }

    /// Whether another write of `key` is in flight in one of `replicas`. Each entry of `begun` is the pool of one of the caller's own writes,
    /// which are ignored.
    fn is_contested(&self, replicas: &[u16], key: &[u8], begun: &[u16]) -> bool {
        replicas.iter().any(|pool| {
            let shared = &self.servers.pools[usize::from(*pool)].shared;
            let own = begun.iter().filter(|other| *other == pool).count() as u64;
            shared.coherence().writes_under_way(shared.hash(key)) > own
        })
    }

    /// Called after an attempt has sent a write. Marks its key as possibly outdated in each replica that may end up with a different value
    /// than the replica that got the write first.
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
            // Do not mark the key as outdated yet: if the first replica lacks it, the others have its only value, which must not be deleted.
            // For a conditional write, `write_followers` marks the key later. A touch needs no mark: either of two concurrent TTLs is acceptable.
            self.routes.attempts[id].is_contested = self.is_contested(&replicas, &key, &begun);
            return;
        }
        let alike = if may_differ { &[decides][..] } else { &replicas[..] };
        self.doubt_others(destination, &key, decides, &begun, alike, false);
    }

    /// Called after a client's `flush_all` has been queued for all pools of its route. Replicas may execute the flush and a concurrent write
    /// in different orders, so the keys of writes in flight are marked as possibly outdated.
    pub(crate) fn flush_has_begun(&mut self, client: ClientId) {
        let Some(route) = self.clients.get(client).and_then(|client| client.route) else { return };
        if self.routes.shares_servers(&self.clients[client]) {
            // A server that is in several pools gets one flush through each. The client's next write must wait, or a late flush could erase it.
            self.clients[client].needs_barrier = true;
        }
        self.routes.miss_flush_in_ejected(self.servers, route);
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
            // The invalidation counters (epochs) only grow, so their sum changes whenever one of them does.
            sum = sum.wrapping_add(stamp.bucket_epoch).wrapping_add(stamp.pool_epoch);
        }
        Some(sum)
    }

    /// Whether the replica in `pool` may have an outdated value of `key`.
    pub(super) fn is_in_doubt(&self, servers: &Servers, id: DestinationId, key: &[u8], pool: u16) -> bool {
        let shared = &servers.pools[usize::from(pool)].shared;
        self.is_tracked(id)
            && (shared.tracking().doubts.has(shared.hash(key)) || servers.has_missed(pool, key))
    }

    /// Whether the server of `key` in `pool` may have an outdated value, so that neither the hot-key cache nor a plain get may use it.
    pub(crate) fn may_be_outdated(
        &self,
        servers: &Servers,
        id: DestinationId,
        key: &[u8],
        pool: u16,
    ) -> bool {
        servers.has_missed(pool, key) || self.is_barred(servers, id, key, pool)
    }

    /// Whether the replica in `pool` must not answer for `key`, even if no other replica can. That is so if it may have an outdated value
    /// and the destination copies missing items between replicas.
    pub(super) fn is_barred(&self, servers: &Servers, id: DestinationId, key: &[u8], pool: u16) -> bool {
        self.destination(id).refills() && self.is_in_doubt(servers, id, key, pool)
    }

    /// Whether the proxy records the keys in which a destination's replicas may differ. It does if reads go to the fastest replica, or if
    /// missing items are copied between replicas.
    pub(super) fn is_tracked(&self, id: DestinationId) -> bool {
        self.destination(id).is_tracked()
    }

    /// Counts a write of `key` as in flight in the destination's first pool until [`Self::release`]. A write that goes to several pools in
    /// turn thus stays visible to concurrent requests between its steps.
    pub(super) fn hold(&self, servers: &mut Servers, id: DestinationId, key: &[u8]) -> Option<WriteRange> {
        if !self.destination(id).may_reorder() {
            return None;
        }
        let request = Request::new(Verb::MetaSet, Dialect::Meta(MetaFlags::default()));
        servers.begin_write_anyway(usize::from(self.destination(id).pool), &request, key).ok().flatten()
    }

    /// Stops counting an attempt's write as in flight, if [`Self::hold`] was called for it.
    pub(super) fn release(&mut self, servers: &mut Servers, id: AttemptId) {
        let Some(attempt) = self.attempts.get_mut(id) else { return };
        if let (Some(held), destination) = (attempt.held.take(), attempt.destination) {
            servers.end_writes(usize::from(self.destination(destination).pool), held);
        }
    }

    /// Marks the key of the unanswered write `entry` as possibly outdated in the connection's pool, if `is_doubtful(route, key)` is `true`.
    /// `begins` is the request's offset in the connection's output.
    pub(super) fn doubt_write(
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
        match unanswered_request(connection, entry, begins).and_then(|request| request.key()) {
            Some(key) if is_doubtful(route, &key) => doubt(servers, pool, &key),
            Some(_) => {}
            None => servers.pools[usize::from(pool)].shared.tracking().doubts.add_unknown(hash),
        }
    }

    /// If any thread has sent a `flush_all` since the last call, marks the key of each write in flight as possibly outdated in all replicas
    /// but the first. Replicas may execute the flush and the write in different orders. Call this before reading the reply to a write.
    pub(crate) fn check_flushes(&mut self, servers: &Servers) {
        let mut is_flushed = false;
        for route in &mut self.table {
            let flushes = route.shared.flushes.load(Ordering::Acquire);
            is_flushed |= std::mem::replace(&mut route.flushes, flushes) != flushes;
        }
        if is_flushed {
            // The other replicas get a conditional write only after the first replica has replied, so they may store it after the flush.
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

    /// Deletes keys from the replicas that may hold an outdated value of them.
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

    /// Handles a replica's reply to the delete of a possibly outdated key. If the delete succeeded and no other write of the key was in
    /// flight, the replica may be read for the key again. Otherwise the delete is repeated later.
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

/// Marks the value of `key` in `pool` as possibly outdated, so that it is not read and will be deleted.
pub(super) fn doubt(servers: &Servers, pool: u16, key: &[u8]) {
    let server = servers.server_of(pool, key).server;
    servers.pools[usize::from(pool)].shared.doubt(usize::from(server), key);
}

/// Queues a possibly outdated key again, so that its delete is retried at a later timer tick.
pub(super) fn keep_doubt(servers: &Servers, Doubt { pool, hash, key, .. }: Doubt) {
    servers.pools[usize::from(pool)].shared.tracking().doubts.put_back(hash, key);
}
