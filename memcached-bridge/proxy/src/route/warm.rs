//! Fills a pool from an older one as its keys are requested (`warm_from`).
//!
//! When a request misses in the newer pool, the proxy holds back the miss. It fetches the item from the older pool, adds it to the newer
//! pool with its remaining TTL, and resends the request. A key that both pools map to the same server is not fetched.
//!
//! # No deleted value stays
//!
//! A client of any proxy may delete the key between the fetch and the add. Two rules keep the copy from outliving that delete:
//!
//! 1. A write that can remove the item first [deletes it in the older pool](super::clear). It goes to the newer pool only after that delete
//!    is answered.
//! 2. After adding the copy, the proxy reads the older pool again. Unless the same item is still there, it deletes the copy. That delete
//!    carries the copy's CAS value, so it does not remove a value that was stored since.
//!
//! So either the second read sees the delete in the older pool, or the write reaches the newer pool after the copy. An outdated copy is
//! visible to other requests for two round trips. If one of them changes the copy in that time, as `incr` does, the changed item is not
//! deleted.

use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::reply::{MetaGetReply, parse_meta_get_reply};
use memcached_bridge::protocol::{MAX_TTL_SECONDS, Protocol, Verb, render};

use super::agree::Doubt;
use super::attempt::{Attempt, AttemptId, DestinationId};
use super::refill::Refill;
use super::replicas::delete_in;
use super::{Router, Routes, commands};
use crate::buffer::append_or_spoil;
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner};
use crate::servers::Servers;

/// Maximum number of items that a thread copies from the older pool to the newer one at a time. Beyond that, a miss stays a miss.
const MAX_WARMING: usize = 256;
/// Maximum size in bytes of the server reply that is buffered to copy an item to another pool. A larger item is not copied.
const MAX_FETCHED: usize = (1 << 20) + 4096;

/// The current step of a request that may involve several pools. It says which server reply the proxy is waiting for.
#[derive(Debug, Default)]
pub(super) enum Step {
    /// The client's own request has been sent to the primary pool, a replica or a failover pool.
    #[default]
    First,
    /// The item is being copied from the older (`warm_from`) pool to the newer one.
    Warm(Warming),
    /// The key is being deleted in the older (`warm_from`) pool, or that pool is being flushed. `is_confirmed` is set if its server reports
    /// success or that the key was not found.
    Clear { is_confirmed: bool },
    /// The client's request has been resent, for example after its item was copied from another pool. Another miss goes to the client.
    Repeated,
    /// A key is being deleted from a replica that may hold an outdated value of it.
    Settle(Doubt),
    /// The item is being copied from another replica to the one that lacks it.
    Refill(Box<Refill>),
}

/// The state of copying one item from the older pool.
#[derive(Debug)]
pub(super) struct Warming {
    stage: Stage,
    /// The bytes received so far of the server's reply to the request of the current `stage`.
    reply: Vec<u8>,
}

/// The stages of copying an item from the older pool to the newer one. Each stage sends one request and waits for its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Reads the item in the older pool.
    Fetch,
    /// Adds the copy to the newer pool.
    Add { original_cas: u64 },
    /// Reads the item's CAS value in the older pool again, to check that the item was not changed or deleted while it was copied.
    Verify { original_cas: u64, copy_cas: Option<u64> },
    /// Deletes the copy from the newer pool, because the original has changed or is gone.
    Undo,
}

impl Step {
    /// Consumes `bytes` of a server's reply if it answers one of the proxy's own fetches, adds or deletes. Returns `false` and consumes
    /// nothing if the reply answers the client's request.
    pub(super) fn keep(&mut self, bytes: &[u8]) -> bool {
        let reply = match self {
            Step::Warm(warming) => &mut warming.reply,
            Step::Refill(refill) => &mut refill.reply,
            Step::Settle(doubt) => {
                doubt.answered(bytes);
                return true;
            }
            Step::Clear { is_confirmed } => {
                *is_confirmed = [b"HD", b"NF", b"OK"].iter().any(|code| bytes.starts_with(*code));
                return true;
            }
            Step::First | Step::Repeated => return false,
        };
        append_or_spoil(reply, bytes, MAX_FETCHED);
        true
    }
}

impl Router<'_> {
    /// Begins to copy the item of request `id` from the older pool by fetching it there. If that is not possible, continues without a copy.
    pub(super) fn begin_warming(&mut self, id: AttemptId) {
        let Some((destination, key)) = self.routes.destination_and_key(id) else { return };
        let Some(older) = self.routes.older_of(self.servers, destination, &key) else {
            self.routes.counters(destination).warm_misses += 1;
            return self.reply_from_buffer(id);
        };
        // Copy nothing near the time of a delayed `flush_all`. The older pool may be flushed after the newer one, because a server in both
        // pools keeps only the later flush time. A copy made in between would survive the flush.
        let newer = &self.servers.pools[usize::from(self.routes.destination(destination).pool)];
        let may_fetch = self.routes.warming < MAX_WARMING
            && !self.servers.is_down(older, &key)
            && !newer.shared.coherence().is_near_flush(self.servers.now);
        if !may_fetch || self.send_stage(id, Stage::Fetch, &key, |out| render::meta_get(out, &key)).is_err() {
            self.routes.counters(destination).warm_skipped += 1;
            self.end_without_fetch(id);
        }
    }

    /// Continues copying an item from the older pool after a server has replied to the current stage's request, or has failed to.
    pub(super) fn advance_warming(&mut self, id: AttemptId, answered: Result<(), Failure>) {
        let Some((destination, key)) = self.routes.destination_and_key(id) else { return };
        let Step::Warm(Warming { stage, reply }) = std::mem::take(&mut self.routes.attempts[id].step) else {
            return;
        };
        self.routes.warming -= 1;
        match (answered, stage) {
            (Err(failure), _) => self.warming_failed(id, stage, failure),
            (Ok(()), Stage::Fetch) => self.original_fetched(id, destination, &key, &reply),
            (Ok(()), Stage::Add { original_cas }) => self.verify(id, &key, original_cas, &reply),
            (Ok(()), Stage::Verify { original_cas, copy_cas })
                if commands::cas_of(&reply) != Some(original_cas) =>
            {
                self.undo(id, destination, &key, copy_cas);
            }
            (Ok(()), Stage::Verify { .. } | Stage::Undo) => self.end_warming(id),
        }
        self.routes.spares.put(reply);
    }

    /// Adds the item in the older pool's `reply` to the newer pool.
    fn original_fetched(&mut self, id: AttemptId, destination: DestinationId, key: &[u8], reply: &[u8]) {
        let reply = parse_meta_get_reply(reply);
        let attempt = &self.routes.attempts[id];
        let is_write = attempt.is_write();
        let has_missed = !attempt.clears_first();
        let MetaGetReply::Hit { value, flags, cas, ttl, stale: false, .. } = reply else {
            self.routes.counters(destination).warm_misses += u64::from(has_missed);
            // The older pool lacks the key, so the write need not delete it there. Send the write to the newer pool, to which another write
            // may have moved the item meanwhile.
            if is_write && reply == MetaGetReply::Miss {
                return self.resend(id);
            }
            return self.end_without_copy(id);
        };
        self.routes.counters(destination).warm_hits += 1;
        // Skip an item that expires within a second: storing it with its remaining TTL of 0 would mean that it never expires.
        if ttl == Some(0) {
            return self.end_without_copy(id);
        }
        let exptime = self.routes.exptime(self.servers, destination, ttl);
        let stage = Stage::Add { original_cas: cas };
        if self.send_stage(id, stage, key, |out| commands::push_add(out, key, flags, exptime, value)).is_err()
        {
            self.end_without_copy(id);
        }
    }

    /// If `reply` says that the copy was added to the newer pool, reads the older pool again to check that the original is unchanged.
    fn verify(&mut self, id: AttemptId, key: &[u8], original_cas: u64, reply: &[u8]) {
        let Some(copy_cas) = commands::added(reply) else { return self.end_warming(id) };
        let stage = Stage::Verify { original_cas, copy_cas };
        if let Err(failure) = self.send_stage(id, stage, key, |out| commands::push_get_cas(out, key)) {
            self.warming_failed(id, stage, failure);
        }
    }

    /// Deletes a copy from the newer pool because its original has changed or is gone. The client's request waits for this delete: a binary
    /// protocol request uses another connection, and could otherwise overtake it.
    fn undo(&mut self, id: AttemptId, destination: DestinationId, key: &[u8], copy_cas: Option<u64>) {
        self.routes.counters(destination).warm_overtaken += 1;
        let pool = self.routes.destination(destination).pool;
        if !delete_in(self.servers, pool, self.routes.attempts[id].lane, key, copy_cas, Owner::Attempt(id)) {
            return self.warming_failed(id, Stage::Undo, Failure::Unreachable);
        }
        self.routes.await_stage(id, Stage::Undo);
    }

    /// Sends the request of `stage` to the older or the newer pool. `write` appends the request's bytes to the connection's buffer.
    fn send_stage(
        &mut self,
        id: AttemptId,
        stage: Stage,
        key: &[u8],
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), Failure> {
        let attempt = &self.routes.attempts[id];
        let destination = self.routes.destination(attempt.destination);
        let (pool, verb) = match (stage, destination.warm_from) {
            (Stage::Fetch | Stage::Verify { .. }, Some(older)) => (older, Verb::MetaGet),
            _ => (destination.pool, Verb::MetaSet),
        };
        let pool_lane = self.servers.pool_lane(pool, attempt.lane);
        let backend = self.servers.connection_for(pool_lane, key, Protocol::Text)?;
        self.servers.repair_first(backend, key)?;
        let in_flight = InFlight::new(Owner::Attempt(id), verb, Shape::Meta, self.servers.now);
        // Adding the item invalidates a miss that this proxy has cached. The add need not wait for other proxies to do the same, because a
        // route with `warm_from` never answers with a cached miss.
        let writes = if verb.fetches() { None } else { self.servers.begin_own_write(pool, verb, key) };
        self.servers.send(backend, InFlight { writes, repeatable: verb.fetches(), ..in_flight }, write);
        self.routes.await_stage(id, stage);
        Ok(())
    }

    /// Continues the client's request after the try to copy its item has ended. Sends the request to the newer pool, but first deletes the
    /// key in the older pool if the request is a write that needs that.
    fn end_warming(&mut self, id: AttemptId) {
        if self.routes.attempts[id].clears_first() { self.clear(id) } else { self.resend(id) }
    }

    /// Continues the client's request when no item was copied. A write that must delete the key in the older pool does that next. Any other
    /// request has already missed in the newer pool, and the client gets that miss.
    fn end_without_copy(&mut self, id: AttemptId) {
        if self.routes.attempts[id].clears_first() { self.clear(id) } else { self.reply_from_buffer(id) }
    }

    /// Continues the client's request when the older pool could not be read. A write such as `incr` then finds no item, so an item in the
    /// older pool has missed it.
    fn end_without_fetch(&mut self, id: AttemptId) {
        if self.routes.attempts[id].decides
            && let Some((destination, key)) = self.routes.destination_and_key(id)
            && let Some(older) = self.routes.older_of(self.servers, destination, &key)
        {
            self.servers.miss_write(older, &key);
        }
        self.end_without_copy(id);
    }

    fn warming_failed(&mut self, id: AttemptId, stage: Stage, failure: Failure) {
        let attempt = &self.routes.attempts[id];
        let destination = attempt.destination;
        let is_down = stage == Stage::Fetch && failure == Failure::Unreachable;
        let is_refused = attempt.clears_first() && !is_down;
        self.routes.delete_unverified(self.servers, attempt, stage);
        self.routes.counters(destination).warm_lost += 1;
        match stage {
            _ if is_refused => self.fail_attempt(id, failure),
            Stage::Fetch => self.end_without_fetch(id),
            _ => self.end_without_copy(id),
        }
    }
}

impl Routes {
    /// Returns the destination and the key of an attempt.
    pub(super) fn destination_and_key(&self, id: AttemptId) -> Option<(DestinationId, Vec<u8>)> {
        let attempt = self.attempts.get(id)?;
        Some((attempt.destination, attempt.key()?))
    }

    fn await_stage(&mut self, id: AttemptId, stage: Stage) {
        self.attempts[id].step = Step::Warm(Warming { stage, reply: self.spares.take() });
        self.warming += 1;
    }

    /// Stops copying an item from the older pool when its request is dropped, and deletes a copy that is not verified yet.
    pub(super) fn abandon_warming(&mut self, servers: &mut Servers, attempt: &Attempt, warming: &Warming) {
        self.warming -= 1;
        self.delete_unverified(servers, attempt, warming.stage);
    }

    /// Deletes the item from the newer pool if copying it was interrupted at `stage`, after the add was sent but before the copy was
    /// verified.
    fn delete_unverified(&self, servers: &mut Servers, attempt: &Attempt, stage: Stage) {
        let cas = match stage {
            Stage::Fetch | Stage::Undo => return,
            Stage::Add { .. } => None,
            Stage::Verify { copy_cas, .. } => copy_cas,
        };
        let Some(key) = attempt.key() else { return };
        delete_in(
            servers,
            self.destination(attempt.destination).pool,
            attempt.lane,
            &key,
            cas,
            Owner::Nobody,
        );
    }

    /// Returns the expiry time to store with an item that has `ttl` seconds left.
    pub(super) fn exptime(&self, servers: &Servers, id: DestinationId, ttl: Option<u32>) -> u64 {
        let limits = &self.table[usize::from(id.route)].shared.frontend().limits;
        match ttl {
            None => 0,
            Some(ttl) if ttl <= MAX_TTL_SECONDS => u64::from(ttl),
            // memcached reads an expiry time of more than 30 days as a Unix time.
            Some(ttl) => limits.unix(servers.now) + u64::from(ttl),
        }
    }
}
