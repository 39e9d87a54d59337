//! Starts the requests whose destination has several pools, and sends each to the first pool that can take it.

use memcached_bridge::protocol::Verb;

use super::attempt::{AttemptId, DestinationId};
use super::balance::Blocks;
use super::commands::Effect;
use super::{RoutedKey, Router, commands};
use crate::client_request::{ClientRequest, Dispatch};
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner};

impl Router<'_> {
    /// Sends a single-key request to a destination with several pools. An unconditional write, such as `set`, goes to all replicas at once.
    /// Any other request tries the pools in turn.
    pub(crate) fn send_to_destination(
        &mut self,
        request: &ClientRequest<'_>,
        key: &RoutedKey<'_>,
        destination: DestinationId,
    ) -> Dispatch {
        let &RoutedKey { bytes: key, mut pool_lane, .. } = key;
        if self.routes.goes_to_all_replicas(destination, &request.parsed) {
            return self.write_replicas(request, key, destination);
        }
        let balanced_read = self.balanced_read(request, key, destination);
        if let Some(pool) =
            balanced_read.and_then(|read| self.routes.destination(destination).chain_pool(read.at))
        {
            pool_lane = self.servers.pool_lane(pool, self.clients[request.client].lane);
        }
        if let Ok(backend) = self.servers.connection_for(pool_lane, key, request.protocol())
            && !self.servers.has_room(backend, request.client)
        {
            return self.clients.wait_for_room(request.client);
        }
        self.shadow(request, key, destination);
        let blocks =
            if balanced_read.is_some() { Blocks::All } else { self.routes.blocks(destination, request) };
        // The write's value stays buffered until the `warm_from` pool has replied. To bound that memory, it counts as one of the client's pending
        // keys, as the key of a get does.
        let is_held = request.writes() && self.routes.destination(destination).warm_from.is_some();
        let client = &mut self.clients[request.client];
        let slot = client.reserve_slot();
        client.add_pending_keys(u32::from(request.parsed.verb.fetches() || is_held));
        self.note_outstanding(request.client, slot, destination, key, blocks);
        if Effect::of(&request.parsed) == Effect::Conditional {
            self.note_conditional_write(request, slot, destination, key);
        }
        let mut bytes = self.routes.spares.take();
        request.push(&mut bytes);
        let id =
            self.new_attempt(request, destination, bytes, request.in_flight(Owner::Nobody, self.servers.now));
        self.compare_first(id, request);
        self.routes.attempts[id].balanced_read = balanced_read;
        self.begin_attempt(id, Owner::Client { client: request.client, slot });
        Dispatch::Consumed
    }

    /// Creates an attempt that can try the destination's pools in turn for one key of a multi-get. `begin_attempt` sends it.
    pub(crate) fn attempt_key(
        &mut self,
        request: &ClientRequest<'_>,
        destination: DestinationId,
        key: &[u8],
    ) -> AttemptId {
        let mut bytes = self.routes.spares.take();
        commands::push_get(&mut bytes, &request.parsed, key);
        self.note_outstanding_keys(request, destination);
        self.new_attempt(request, destination, bytes, request.multi_get_in_flight(self.servers.now))
    }

    /// Sends a new attempt for the first time. Its final reply goes to `owner`.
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
        let destination = attempt.destination;
        if let Some(replica) = attempt.balanced_read {
            if self.routes.send_from(self.servers, id, Some(replica.at)).is_ok() {
                self.routes.counters(destination).read_elsewhere += 1;
                return;
            }
            self.routes.attempts[id].balanced_read = None;
        }
        match self.routes.send_from(self.servers, id, None) {
            Ok(at) => {
                self.routes.counters(destination).failed_over += u64::from(at > 0);
                if !template.repeatable && matches!(template.verb, Verb::Gat | Verb::Gats | Verb::MetaGet) {
                    self.routes.spread_touch(self.servers, id);
                }
                if !template.repeatable {
                    self.doubt_attempt(id);
                }
            }
            Err(failure) => self.out_of_pools(id, destination, failure),
        }
    }

    /// Retries an attempt in the first pool that can take it, starting at index `next` of the destination's replicas and failover pools.
    /// If no pool is left, `owner` gets `failure`.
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

    /// Ends an attempt, and reports `failure` to its client.
    pub(super) fn fail_attempt(&mut self, id: AttemptId, failure: Failure) {
        let Some(attempt) = self.routes.attempts.get(id) else { return };
        let template = InFlight { owner: attempt.owner, ..attempt.template };
        self.clients.report_failure(&template, &attempt.bytes, failure, self.sink);
        self.routes.forget_attempt(self.servers, id);
    }
}
