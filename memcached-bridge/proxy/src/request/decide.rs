//! Decides whether a key is answered from the cache, sent to a server, or refused. In all protocols, each key passes through
//! [`Proxy::decide`], unless its value is streamed.
//!
//! Nothing is sent here. [`single_key`](super::single_key) and [`multi_get`](super::multi_get) carry the decision out.

use memcached_bridge::hot::AnsweredBy;

use crate::Proxy;
use crate::cache::{CachedItem, Lookup};
use crate::client_request::ClientRequest;
use crate::failure::Failure;
use crate::route::{DestinationId, RoutedKey};
use crate::servers::PoolLane;
use crate::servers::backend::BackendId;
use crate::servers::sharing::{ReadId, Sharing, is_shareable};

/// The source of the reply for one key.
#[derive(Clone, Copy, Debug)]
pub(super) enum Decision {
    /// The hot-key cache has the value, or knows that the key is missing.
    Hit(CachedItem),
    /// The key is hot: several equal gets (`HOT_GETS`) were in flight on its connection at once. This get waits for the one now in flight,
    /// and then shares one request with the other waiting gets. A multi-get does not wait for a value that is known to be small, unless the
    /// server has a backlog or other gets of the key already wait.
    SharedGet { backend: BackendId, read: ReadId },
    /// The routing layer sends the request, because it may involve several pools, such as replicas or a failover pool.
    Attempt(DestinationId),
    /// The request goes to the key's server. If `read` is present, the get is recorded, so that equal gets can share a request once the key is hot.
    Server { backend: BackendId, read: Option<ReadId> },
    /// The key's server is known to be unreachable, so the key fails at once.
    Failure(Failure),
}

/// The kind of request that a key belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    SingleKey,
    /// A multi-get. `accepts_hits` is `false` if so much is buffered for the client that the key must bypass the cache.
    MultiGet {
        accepts_hits: bool,
    },
}

impl Proxy {
    /// Returns the pool of one of a request's keys.
    #[inline(always)]
    pub(super) fn route_key<'a>(&self, request: &ClientRequest<'_>, key: &'a [u8]) -> RoutedKey<'a> {
        let client = &self.clients[request.client];
        if client.route.is_some() {
            return self.routes.route_key(&self.servers, client, &request.parsed, key);
        }
        let pool_lane = PoolLane { pool: client.pool, lane: client.lane };
        RoutedKey { bytes: key, pool_lane, destination: None, chain_index: 0, missed_hash: None }
    }

    /// Decides where the reply for a key comes from. As side effects, it counts a cache hit, and connects to the key's server if necessary.
    #[inline(always)]
    pub(super) fn decide(
        &mut self,
        request: &ClientRequest<'_>,
        key: &mut RoutedKey<'_>,
        origin: Origin,
    ) -> Decision {
        let parsed = &request.parsed;
        let pool = key.pool_lane.pool_index();
        self.clients.context.request_pool = Some(key.pool_lane.pool);
        let is_miss_final = key.destination.is_none_or(|id| self.routes.destination(id).is_miss_final());

        if let Some(destination) = key.destination
            && self.routes.may_be_outdated(&self.servers, destination, key.bytes, key.pool_lane.pool)
        {
            return Decision::Attempt(destination);
        }
        if self.caches.can_answer(pool, parsed) {
            let hash = self.servers.pools[pool].shared.hash(key.bytes);
            let lookup =
                Lookup { pool_lane: key.pool_lane, verb: parsed.verb, key: key.bytes, hash, is_miss_final };
            if origin != (Origin::MultiGet { accepts_hits: false })
                && let Some(item) = self.caches.lookup(&mut self.servers, &lookup)
            {
                return Decision::Hit(item);
            }
            key.missed_hash = Some(hash);
        }

        if let Some(destination) = key.destination {
            // A multi-get's key needs a second pool only if its server fails, unless it is a write or its misses are retried. So it is
            // batched with that server's other keys, and the routing layer takes over only after a failure.
            let needs_one_pool = origin != Origin::SingleKey && is_miss_final && !request.writes();
            if !needs_one_pool {
                return Decision::Attempt(destination);
            }
        }

        let backend = match self.servers.connection_for(key.pool_lane, key.bytes, request.protocol()) {
            Ok(backend) => backend,
            Err(failure) => return Decision::Failure(failure),
        };
        if !is_shareable(parsed) {
            return Decision::Server { backend, read: None };
        }
        let hash = key.missed_hash.unwrap_or_else(|| self.servers.pools[pool].shared.hash(key.bytes));
        let read = ReadId::new(parsed, hash);
        match self.servers.sharing(backend, read, origin != Origin::SingleKey) {
            Sharing::Wait => Decision::SharedGet { backend, read },
            Sharing::Track => Decision::Server { backend, read: Some(read) },
            Sharing::Skip => Decision::Server { backend, read: None },
        }
    }

    /// Counts a key that the cache did not answer. A key that is read often is then listed by the `top` command and fetched into the cache.
    #[inline]
    pub(super) fn count_forwarded(&mut self, request: &ClientRequest<'_>, key: &RoutedKey<'_>) {
        self.count_uncached(request, key);
        if let Some(hash) = key.missed_hash {
            self.caches.count_miss(&self.servers, key.pool_lane, key.bytes, hash);
        }
    }

    /// Counts a key that the cache did not answer, for the status and the list of hot keys. The key's server may be down.
    #[inline]
    pub(super) fn count_uncached(&mut self, request: &ClientRequest<'_>, key: &RoutedKey<'_>) {
        let pool = &mut self.servers.pools[key.pool_lane.pool_index()];
        if request.parsed.verb.fetches() {
            pool.counters.uncached_keys += 1;
            let hash = || key.missed_hash.unwrap_or_else(|| pool.shared.hash(key.bytes));
            pool.top.count(key.bytes, AnsweredBy::Server, hash);
        }
        if request.writes() {
            pool.top.count_write(pool.shared.hash(key.bytes));
        }
    }
}
