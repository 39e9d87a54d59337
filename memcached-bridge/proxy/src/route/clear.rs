//! Handles writes to a pool that is [being filled from an older pool](super::warm). Each write also deletes its key from the older pool,
//! so that the old value cannot be copied back.
//!
//! | write | order |
//! |---|---|
//! | `set`, `delete`, and values that are streamed | delete in the older pool; write |
//! | `incr`, `decr`, `append`, `prepend` | write (after a miss: copy the item and write again); delete in the older pool |
//! | others, which need the item and may remove it or shorten its TTL | copy the item; delete in the older pool; write |
//! | `flush_all` | flush the older pool; flush the others |
//!
//! `incr`, `decr`, `append` and `prepend` cannot remove the item, so their delete may come last. If it came first, another node that is
//! copying the same counter would discard its copy as outdated, and the counter would be lost.
//!
//! While the older pool is asked, the write is buffered in an [attempt](super::attempt), so the client's requests for other keys go on.
//! A streamed value or a `flush_all` instead stays in the client's input buffer, and is parsed again when the older pool has replied.
//!
//! If the key's server in the older pool is down, the write is sent at once, and the key is [deleted there later](super::missed). If that
//! server is up but does not confirm the delete, the write fails.

use memcached_bridge::hashing::MemberIndex;
use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::{FLUSH_MARGIN, Head, MAX_TTL_SECONDS, Protocol, Verb, render};

use super::attempt::{Attempt, AttemptId, DestinationId};
use super::commands::Effect;
use super::replicas::delete_in;
use super::warm::Step;
use super::{Router, Routes};
use crate::client_request::ClientRequest;
use crate::clients::client::{Clearing, Client, ClientId, Wait};
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner};
use crate::servers::Servers;
use crate::servers::backend::ServerId;

impl Attempt {
    pub(super) fn is_write(&self) -> bool {
        !self.template.repeatable
    }

    /// Whether the attempt is a write that must delete its key from the older (`warm_from`) pool before it is sent to the newer pool.
    pub(super) fn clears_first(&self) -> bool {
        self.is_write() && !self.decides
    }

    /// Whether the attempt is a write whose effect does not depend on the stored item, such as `set` or `delete`.
    fn is_unconditional(&self) -> bool {
        let head = self.protocol.parse_head(&self.bytes);
        matches!(head, Head::Complete { request, .. } if Effect::of(&request) == Effect::Unconditional)
    }
}

impl Router<'_> {
    /// Starts a write to a pool that is being filled from an older pool (`warm_from`). Most writes first delete their key from the older pool.
    pub(super) fn begin_warmed_write(&mut self, id: AttemptId) {
        let Some((destination, key)) = self.routes.destination_and_key(id) else { return };
        self.routes.invalidate_overlapping(self.servers, destination, &key);
        if self.routes.older_of(self.servers, destination, &key).is_none() || self.routes.attempts[id].decides
        {
            return self.send_to_first_pool(id);
        }
        // Count the key as being written from now on, so that no other proxy node is allowed to cache it while the write waits for the older pool.
        self.routes.attempts[id].held = self.routes.hold(self.servers, destination, &key);
        if self.routes.attempts[id].is_unconditional() { self.clear(id) } else { self.begin_warming(id) }
    }

    /// Deletes an attempt's key from the older (`warm_from`) pool. If no delete is needed or its server is down, the attempt continues at once.
    pub(super) fn clear(&mut self, id: AttemptId) {
        let Some((destination, key)) = self.routes.destination_and_key(id) else { return };
        if !self.routes.send_clear(self.servers, id, destination, &key) {
            self.cleared(id, Ok(()));
        }
    }

    /// Continues a client's write or `flush_all` after the older (`warm_from`) pool has answered the delete or flush, or has failed to.
    pub(super) fn cleared(&mut self, id: AttemptId, result: Result<(), Failure>) {
        let attempt = &self.routes.attempts[id];
        if attempt.owner == Owner::Nobody {
            let client = attempt.client;
            self.routes.forget_attempt(self.servers, id);
            return self.cleared_for(client, result);
        }
        if result == Err(Failure::Unreachable)
            && let Some(key) = attempt.key()
        {
            self.routes.delete_copy_later(self.servers, id, &key);
        }
        match result {
            Ok(()) | Err(Failure::Unreachable) if attempt.decides => self.reply_from_buffer(id),
            Ok(()) | Err(Failure::Unreachable) => self.resend(id),
            Err(failure) => {
                if let Some(key) = attempt.key().filter(|_| attempt.is_unconditional()) {
                    self.routes.delete_outdated(self.servers, attempt.destination, attempt.lane, &key);
                }
                self.fail_attempt(id, failure);
            }
        }
    }

    /// Deletes `key` from the older (`warm_from`) pool, if there is one, before a large value is streamed to the newer pool. Returns `None`
    /// while the client must wait for the delete, `Some(Ok)` if streaming may begin, and `Some(Err)` if the write must fail.
    pub(crate) fn clear_for_upload(
        &mut self,
        request: &ClientRequest<'_>,
        destination: DestinationId,
        key: &[u8],
    ) -> Option<Result<(), Failure>> {
        if self.routes.destination(destination).warm_from.is_none() {
            return Some(Ok(()));
        }
        if self.clients[request.client].clearing.is_none() {
            let id = self.attempt_for_waiting(request.client, destination);
            let is_sent = self.routes.send_clear(self.servers, id, destination, key);
            if !is_sent {
                self.routes.forget_attempt(self.servers, id);
            }
            self.clients[request.client].clearing = Some(Clearing { pending: is_sent.into(), failure: None });
        }
        if self.clients[request.client].waits_for_older() {
            return None;
        }
        let client = &self.clients[request.client];
        match client.clearing.and_then(|clearing| clearing.failure) {
            None | Some(Failure::Unreachable) => {
                self.routes.invalidate_overlapping(self.servers, destination, key);
                Some(Ok(()))
            }
            Some(failure) => {
                if Effect::of(&request.parsed) == Effect::Unconditional {
                    self.routes.delete_outdated(self.servers, destination, client.lane, key);
                }
                Some(Err(failure))
            }
        }
    }

    /// Sends a client's `flush_all` to the `warm_from` pools of its route, which must be flushed before the pools that are filled from them.
    /// Returns `true` while the client must wait for their replies.
    pub(crate) fn must_wait_for_older_flush(&mut self, request: &ClientRequest<'_>) -> bool {
        if self.clients[request.client].clearing.is_none() {
            let mut clearing = Clearing::default();
            for (destination, pool) in self.routes.older_pools(&self.clients[request.client]) {
                for server in self.servers.members_of(pool) {
                    match self.send_flush(request, destination, server) {
                        Ok(()) => clearing.pending += 1,
                        Err(failure) => {
                            self.routes.flush_missed(self.servers, server);
                            clearing.failure = Some(failure);
                        }
                    }
                }
            }
            self.clients[request.client].clearing = Some(clearing);
        }
        self.clients[request.client].waits_for_older()
    }

    fn send_flush(
        &mut self,
        request: &ClientRequest<'_>,
        destination: DestinationId,
        server: ServerId,
    ) -> Result<(), Failure> {
        let pool_lane = self.servers.pool_lane(server.pool, self.clients[request.client].lane);
        let backend = self.servers.connection(pool_lane, MemberIndex(server.server), Protocol::Text)?;
        let writes = self.servers.begin_flush(backend, true)?;
        let id = self.attempt_for_waiting(request.client, destination);
        let in_flight = InFlight::new(Owner::Attempt(id), Verb::FlushAll, Shape::Line, self.servers.now);
        self.servers.send(backend, InFlight { writes, ..in_flight }, |out| {
            out.extend_from_slice(b"flush_all ");
            render::decimal(out, older_flush_time(request.parsed.exptime));
            out.extend_from_slice(b"\r\n");
        });
        Ok(())
    }

    /// Creates an attempt to receive the older (`warm_from`) pool's reply to a delete or a flush. `client` is not read until that reply arrives.
    fn attempt_for_waiting(&mut self, client: ClientId, destination: DestinationId) -> AttemptId {
        let template = InFlight::new(Owner::Nobody, Verb::MetaDelete, Shape::Meta, self.servers.now);
        let new = Attempt::new(destination, template, Step::Clear { is_confirmed: false });
        self.routes.attempts.insert(Attempt { client, lane: self.clients[client].lane, ..new })
    }

    /// Records the result of one delete or flush in an older (`warm_from`) pool. Resumes the waiting client once all results are in.
    fn cleared_for(&mut self, id: ClientId, result: Result<(), Failure>) {
        let Some(clearing) = self.clients.get_mut(id).and_then(|client| client.clearing.as_mut()) else {
            return;
        };
        clearing.pending -= 1;
        clearing.failure = clearing.failure.or(result.err());
        if clearing.pending == 0 {
            self.clients.wake(id, Wait::OlderPool);
        }
    }
}

impl Routes {
    /// Returns the destination's `warm_from` pool. Returns `None` if there is none, or if it maps `key` to the same server as the primary pool.
    pub(super) fn older_of(&self, servers: &Servers, id: DestinationId, key: &[u8]) -> Option<u16> {
        let destination = self.destination(id);
        destination.warm_from.filter(|older| !self.is_same_server(servers, id, key, destination.pool, *older))
    }

    /// Whether a client's route uses `pool` only as a `warm_from` source, and not as a primary, replica or failover pool.
    pub(crate) fn is_only_older(&self, client: &Client, pool: u16) -> bool {
        let Some(route) = client.route else { return false };
        !self.table[usize::from(route)]
            .shared
            .destinations
            .iter()
            .any(|destination| destination.chain().any(|own| own == pool))
    }

    /// Returns each `warm_from` pool of a client's route once, together with one of the destinations that are filled from it.
    fn older_pools(&self, client: &Client) -> Vec<(DestinationId, u16)> {
        let Some(route) = client.route else { return Vec::new() };
        let destinations = (0..).zip(&self.table[usize::from(route)].shared.destinations);
        let mut pools: Vec<(DestinationId, u16)> = destinations
            .filter_map(|(index, destination)| Some((DestinationId { route, index }, destination.warm_from?)))
            .collect();
        pools.sort_by_key(|(_, pool)| *pool);
        pools.dedup_by_key(|(_, pool)| *pool);
        pools
    }

    /// Sends a delete of `key` to the older (`warm_from`) pool. Returns `false` if no delete is needed, or if the key's server there is down.
    fn send_clear(
        &mut self,
        servers: &mut Servers,
        id: AttemptId,
        destination: DestinationId,
        key: &[u8],
    ) -> bool {
        let Some(older) = self.older_of(servers, destination, key) else { return false };
        let attempt = &mut self.attempts[id];
        let is_sent = delete_in(servers, older, attempt.lane, key, None, Owner::Attempt(id));
        if is_sent {
            attempt.step = Step::Clear { is_confirmed: false };
        } else {
            self.counters(destination).copies_missing += 1;
            self.delete_copy_later(servers, id, key);
        }
        is_sent
    }

    /// Called when the older (`warm_from`) pool has missed an attempt's write. Another node may find that server up first, and copy the old
    /// value. So a client's delete is afterwards repeated in the newer pool. Other writes leave an item there, which prevents the copy.
    fn delete_copy_later(&self, servers: &Servers, id: AttemptId, key: &[u8]) {
        let attempt = &self.attempts[id];
        let list = |pool| servers.missed_list(servers.server_of(pool, key));
        if attempt.owner != Owner::Nobody
            && matches!(attempt.template.verb, Verb::Delete | Verb::MetaDelete)
            && let Some(older) = self.older_of(servers, attempt.destination, key)
        {
            list(older).add_copied(key, list(self.destination(attempt.destination).pool));
        }
    }

    /// Deletes `key` from the primary pool after a write has failed, so that the old value is no longer read. Sending the write late instead
    /// could overwrite a newer value that the client has stored since, whereas a late delete only causes a miss.
    fn delete_outdated(&self, servers: &mut Servers, destination: DestinationId, lane: u8, key: &[u8]) {
        delete_in(servers, self.destination(destination).pool, lane, key, None, Owner::Nobody);
    }
}

/// Returns the `flush_all` argument (a delay or a Unix time) for the older (`warm_from`) pool: `FLUSH_MARGIN` earlier than the client's `exptime`.
/// Server clocks tick at different moments, so without the margin the newer pool could be emptied first, and be refilled with flushed items.
fn older_flush_time(exptime: i64) -> u64 {
    let exptime = u64::try_from(exptime).unwrap_or(0);
    let first_unix_time = u64::from(MAX_TTL_SECONDS) + 1;
    let earliest = if exptime >= first_unix_time { first_unix_time } else { 0 };
    exptime.saturating_sub(FLUSH_MARGIN.as_secs()).max(earliest)
}
