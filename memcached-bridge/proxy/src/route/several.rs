//! Requests for keys of several pools: what becomes of one, and which is asked first.

use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::{Class, Verb};

use super::attempt::{AttemptId, DestinationId};
use super::balance::Blocks;
use super::form::Effect;
use super::{Router, Routes, form};
use crate::asked::{Asked, Taken};
use crate::cache::Looked;
use crate::clients::client::Client;
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner};
use crate::servers::{Home, Servers};

impl Router<'_> {
    /// Has `asked`, which names one key, answered by the pools of a destination.
    pub(crate) fn ask_several(&mut self, asked: Asked<'_>, key: &[u8], destination: DestinationId) -> Taken {
        if self.must_wait_for_copy(&asked, destination, key) {
            return Taken::NotYet;
        }
        let effect = Effect::of(&asked.request);
        if effect == Effect::Sets && self.routes.has_legs(destination) {
            return self.write_copies(asked, key, destination);
        }
        let home = self.routes.home_up(self.servers, &self.clients[asked.client], destination, key);
        let is_miss_final = self.routes.destination(destination).is_miss_final();
        let looked = match self.routes.is_barred(self.servers, destination, key, home.pool) {
            true => Looked::NotCacheable,
            false => self.caches.look(self.servers, &asked, home, key, is_miss_final),
        };
        let missed = match looked {
            Looked::Hit(reply) => {
                self.clients.reply_cached(asked.client, reply, self.sink);
                self.servers.send_overtaken_read(asked.client, key);
                self.caches.fill_wanted(self.servers);
                self.shadow(&asked, key, destination);
                return Taken::Yes;
            }
            Looked::Missed(hash) => Some(hash),
            Looked::NotCacheable => None,
        };
        let elsewhere = self.elsewhere(&asked, key, destination);
        let pool = elsewhere.and_then(|copy| self.routes.destination(destination).chain_pool(copy.at));
        let to = pool.map_or(home, |pool| self.servers.home_in(pool, self.clients[asked.client].lane));
        if let Ok(backend) = self.servers.lane_of(to, key, asked.protocol())
            && !self.servers.has_room(backend, asked.client)
        {
            return self.clients.wait_for_room(asked.client);
        }
        self.servers.pools[home.index()].count_forwarded(asked.request.verb, key);
        self.shadow(&asked, key, destination);
        let blocks = if elsewhere.is_some() { Blocks::All } else { self.routes.blocks(destination, &asked) };
        // The attempt holds a value until the older pool has replied, so it counts against the same limit as a fetched one.
        let is_held = asked.writes() && self.routes.destination(destination).warm_from.is_some();
        let client = &mut self.clients[asked.client];
        let place = client.ask();
        client.fetches(u32::from(asked.request.verb.fetches() || is_held));
        self.note_outstanding(asked.client, place, destination, key, blocks);
        if effect == Effect::Decides {
            self.note_conditional_write(&asked, place, destination, key);
        }
        let to = Owner::Client { client: asked.client, place };
        let attempt = self.attempt(&asked, destination, to);
        if let Some(attempt) = self.routes.attempts.get_mut(attempt) {
            attempt.elsewhere = elsewhere;
        }
        self.begin_attempt(attempt, to);
        if let Some(hash) = missed {
            self.caches.observe(self.servers, home, key, hash);
            self.caches.fill_wanted(self.servers);
        }
        Taken::Yes
    }

    /// An attempt to get one key of several.
    pub(crate) fn attempt_key(
        &mut self,
        asked: &Asked<'_>,
        destination: DestinationId,
        key: &[u8],
    ) -> AttemptId {
        let request = &asked.request;
        let mut like = InFlight::new(Owner::Nobody, request.verb, Shape::Items, self.servers.now);
        like.repeatable = request.class() == Class::Read;
        let mut bytes = self.routes.spares.take();
        form::push_get(&mut bytes, request, key);
        self.note_outstanding_keys(asked, destination);
        self.attempt_of(asked, destination, Owner::Nobody, bytes, like)
    }

    /// Asks the pools of an attempt's destination for the first time; its reply is for `to`.
    pub(crate) fn begin_attempt(&mut self, id: AttemptId, to: Owner) {
        let Some(attempt) = self.routes.attempts.get_mut(id) else { return };
        attempt.to = to;
        let destination = attempt.destination;
        if attempt.is_write() && self.routes.destination(destination).warm_from.is_some() {
            return self.begin_warmed_write(id);
        }
        self.ask_first_pool(id);
    }

    /// Sends the request of an attempt to the first pool that can take it.
    pub(super) fn ask_first_pool(&mut self, id: AttemptId) {
        let Some(attempt) = self.routes.attempts.get(id) else { return };
        let like = attempt.like;
        let (destination, decides) = (attempt.destination, attempt.decides);
        if let Some(copy) = attempt.elsewhere {
            if self.routes.ask_from(self.servers, id, Some(copy.at)).is_ok() {
                self.routes.counters(destination).read_elsewhere += 1;
                return;
            }
            if let Some(attempt) = self.routes.attempts.get_mut(id) {
                attempt.elsewhere = None;
            }
        }
        match self.routes.ask_from(self.servers, id, None) {
            Ok(at) => {
                self.routes.counters(destination).failed_over += u64::from(at > 0);
                match like.verb {
                    Verb::Delete | Verb::MetaDelete if !decides => {
                        self.routes.spread(self.servers, id, Effect::Sets)
                    }
                    Verb::Gat | Verb::Gats => self.routes.spread(self.servers, id, Effect::Touches),
                    Verb::MetaGet if !like.repeatable => {
                        self.routes.spread(self.servers, id, Effect::Touches)
                    }
                    _ => {}
                }
                if !like.repeatable {
                    self.doubt_attempt(id);
                }
            }
            Err(failure) => self.out_of_pools(id, destination, failure),
        }
    }

    /// Asks the pools of an attempt's destination from the one at `next` on; its reply is for `to`.
    pub(super) fn go_on_with(&mut self, id: AttemptId, to: Owner, next: usize, failure: Failure) {
        let Some(attempt) = self.routes.attempts.get_mut(id) else { return };
        attempt.to = to;
        let destination = attempt.destination;
        match self.routes.ask_from(self.servers, id, Some(next)) {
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
        let like = InFlight { owner: attempt.to, ..attempt.like };
        self.clients.tell_failure(&like, &attempt.bytes, failure, self.sink);
        self.routes.forget_attempt(self.servers, id);
    }
}

impl Routes {
    /// Where a client's `key` is asked for first.
    pub(crate) fn home_up(&self, servers: &Servers, client: &Client, id: DestinationId, key: &[u8]) -> Home {
        let at = self.first_up(servers, id, key);
        let destination = self.destination(id);
        servers.home_in(destination.chain_pool(at).unwrap_or(destination.pool), client.lane)
    }
}
