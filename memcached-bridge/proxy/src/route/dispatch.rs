//! Requests for keys of several pools: what becomes of one, and which is asked first.

use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::{Class, Verb};

use super::attempt::{AttemptId, DestinationId};
use super::balance::Blocks;
use super::commands::Effect;
use super::{Router, Routes, commands};
use crate::cache::Looked;
use crate::client_request::{ClientRequest, Dispatch};
use crate::clients::client::Client;
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner};
use crate::servers::{PoolLane, Servers};

impl Router<'_> {
    /// Has `asked`, which names one key, answered by the pools of a destination.
    pub(crate) fn ask_several(
        &mut self,
        request: ClientRequest<'_>,
        key: &[u8],
        destination: DestinationId,
    ) -> Dispatch {
        if self.must_wait_for_copy(&request, destination, key) {
            return Dispatch::Blocked;
        }
        let effect = Effect::of(&request.parsed);
        if effect == Effect::Unconditional && self.routes.has_replicas(destination) {
            return self.write_replicas(request, key, destination);
        }
        let pool_lane =
            self.routes.first_lane_up(self.servers, &self.clients[request.client], destination, key);
        let is_miss_final = self.routes.destination(destination).is_miss_final();
        let looked = match self.routes.is_barred(self.servers, destination, key, pool_lane.pool) {
            true => Looked::NotCacheable,
            false => self.caches.look(self.servers, &request, pool_lane, key, is_miss_final),
        };
        let missed = match looked {
            Looked::Hit(reply) => {
                self.clients.reply_cached(request.client, reply, self.sink);
                self.servers.send_overtaken_read(request.client, key);
                self.caches.fill_wanted(self.servers);
                self.shadow(&request, key, destination);
                return Dispatch::Consumed;
            }
            Looked::Missed(hash) => Some(hash),
            Looked::NotCacheable => None,
        };
        let balanced_read = self.balanced_read(&request, key, destination);
        let pool =
            balanced_read.and_then(|replica| self.routes.destination(destination).chain_pool(replica.at));
        let first_lane =
            pool.map_or(pool_lane, |pool| self.servers.pool_lane(pool, self.clients[request.client].lane));
        if let Ok(backend) = self.servers.connection_for(first_lane, key, request.protocol())
            && !self.servers.has_room(backend, request.client)
        {
            return self.clients.wait_for_room(request.client);
        }
        self.servers.pools[pool_lane.pool_index()].count_server_read(request.parsed.verb, key);
        self.shadow(&request, key, destination);
        let blocks =
            if balanced_read.is_some() { Blocks::All } else { self.routes.blocks(destination, &request) };
        // The attempt holds a value until the older pool has replied, so it counts against the same limit as a fetched one.
        let is_held = request.writes() && self.routes.destination(destination).warm_from.is_some();
        let client = &mut self.clients[request.client];
        let slot = client.reserve_slot();
        client.add_pending_keys(u32::from(request.parsed.verb.fetches() || is_held));
        self.note_outstanding(request.client, slot, destination, key, blocks);
        if effect == Effect::Conditional {
            self.note_conditional_write(&request, slot, destination, key);
        }
        let owner = Owner::Client { client: request.client, slot };
        let attempt = self.attempt(&request, destination, owner);
        if let Some(attempt) = self.routes.attempts.get_mut(attempt) {
            attempt.balanced_read = balanced_read;
        }
        self.begin_attempt(attempt, owner);
        if let Some(hash) = missed {
            self.caches.observe(self.servers, pool_lane, key, hash);
            self.caches.fill_wanted(self.servers);
        }
        Dispatch::Consumed
    }

    /// An attempt to get one key of several.
    pub(crate) fn attempt_key(
        &mut self,
        request: &ClientRequest<'_>,
        destination: DestinationId,
        key: &[u8],
    ) -> AttemptId {
        let parsed = &request.parsed;
        let mut template = InFlight::new(Owner::Nobody, parsed.verb, Shape::Items, self.servers.now);
        template.repeatable = parsed.class() == Class::Read;
        let mut bytes = self.routes.spares.take();
        commands::push_get(&mut bytes, parsed, key);
        self.note_outstanding_keys(request, destination);
        self.attempt_of(request, destination, Owner::Nobody, bytes, template)
    }

    /// Asks the pools of an attempt's destination for the first time; its reply is for `to`.
    pub(crate) fn begin_attempt(&mut self, id: AttemptId, owner: Owner) {
        let Some(attempt) = self.routes.attempts.get_mut(id) else { return };
        attempt.owner = owner;
        let destination = attempt.destination;
        if attempt.is_write() && self.routes.destination(destination).warm_from.is_some() {
            return self.begin_warmed_write(id);
        }
        self.send_to_first_pool(id);
    }

    /// Sends the request of an attempt to the first pool that can take it.
    pub(super) fn send_to_first_pool(&mut self, id: AttemptId) {
        let Some(attempt) = self.routes.attempts.get(id) else { return };
        let template = attempt.template;
        let (destination, decides) = (attempt.destination, attempt.decides);
        if let Some(replica) = attempt.balanced_read {
            if self.routes.send_from(self.servers, id, Some(replica.at)).is_ok() {
                self.routes.counters(destination).read_elsewhere += 1;
                return;
            }
            if let Some(attempt) = self.routes.attempts.get_mut(id) {
                attempt.balanced_read = None;
            }
        }
        match self.routes.send_from(self.servers, id, None) {
            Ok(at) => {
                self.routes.counters(destination).failed_over += u64::from(at > 0);
                match template.verb {
                    Verb::Delete | Verb::MetaDelete if !decides => {
                        self.routes.spread(self.servers, id, Effect::Unconditional)
                    }
                    Verb::Gat | Verb::Gats => self.routes.spread(self.servers, id, Effect::Touch),
                    Verb::MetaGet if !template.repeatable => {
                        self.routes.spread(self.servers, id, Effect::Touch)
                    }
                    _ => {}
                }
                if !template.repeatable {
                    self.doubt_attempt(id);
                }
            }
            Err(failure) => self.out_of_pools(id, destination, failure),
        }
    }

    /// Asks the pools of an attempt's destination from the one at `next` on; its reply is for `to`.
    pub(super) fn fail_over_from(&mut self, id: AttemptId, owner: Owner, next: usize, failure: Failure) {
        let Some(attempt) = self.routes.attempts.get_mut(id) else { return };
        attempt.owner = owner;
        let destination = attempt.destination;
        match self.routes.send_from(self.servers, id, Some(next)) {
            Ok(_) => self.routes.counters(destination).failed_over += 1,
            Err(_) => self.out_of_pools(id, destination, failure),
        }
    }

    fn out_of_pools(&mut self, id: AttemptId, destination: DestinationId, failure: Failure) {
        self.routes.counters(destination).out_of_pools += 1;
        self.fail_attempt(id, failure);
    }

    /// Ends an attempt, and tells its client why.
    pub(super) fn fail_attempt(&mut self, id: AttemptId, failure: Failure) {
        let Some(attempt) = self.routes.attempts.get(id) else { return };
        let template = InFlight { owner: attempt.owner, ..attempt.template };
        self.clients.report_failure(&template, &attempt.bytes, failure, self.sink);
        self.routes.forget_attempt(self.servers, id);
    }
}

impl Routes {
    /// Where a client's `key` is asked for first.
    pub(crate) fn first_lane_up(
        &self,
        servers: &Servers,
        client: &Client,
        id: DestinationId,
        key: &[u8],
    ) -> PoolLane {
        let at = self.first_up(servers, id, key);
        let destination = self.destination(id);
        servers.pool_lane(destination.chain_pool(at).unwrap_or(destination.pool), client.lane)
    }
}
