//! Copies cached values into the eBPF cache in the kernel, and counts that cache's hits. See [`memcached_bridge::offers`].

use fabric_dataplane::time::Nanos;
use memcached_bridge::hot::refresh_window;
use memcached_bridge::offers::{Account, Get, Offers, Shelf, Terms};
use memcached_bridge::protocol::Protocol;

use crate::route::Target;
use crate::{ClientId, Outcome, Proxy};

impl Proxy {
    /// Returns the number of keys that this thread's caches have answered with a value.
    pub fn cache_hits(&self) -> u64 {
        self.caches.hits
    }

    /// Whether the eBPF cache in the kernel may answer the client's next get. The client must be logged in, use the text protocol, and have
    /// no rate limit and no pending request.
    pub fn may_be_bypassed(&self, id: ClientId) -> bool {
        self.clients.get(id).is_some_and(|client| {
            let is_limited = client.bucket.is_some() || client.frontend.bucket.is_some();
            let is_admitted = client.frontend.credentials.is_none() || client.sasl.is_authenticated();
            client.protocol == Some(Protocol::Text)
                && is_admitted
                && !is_limited
                && client.is_answered()
                && !client.ending
        })
    }

    /// Whether the eBPF cache may hold the keys of a client's get. Each key must map to exactly one pool, not to several pools of a route.
    pub fn may_offer(&self, id: ClientId, get: &Get<'_>) -> bool {
        let Some(client) = self.clients.get(id) else { return false };
        get.keys().all(|key| matches!(self.routes.target_of(&self.servers, client, &key), Target::Pool(_)))
    }

    /// Copies the cached values of a client's get into the eBPF cache.
    pub fn offer(&mut self, id: ClientId, get: &Get<'_>, shelf: Shelf<'_>, now: Nanos) {
        for key in get.keys() {
            self.offer_key(id, get, &key, shelf, now);
        }
    }

    fn offer_key(
        &mut self,
        id: ClientId,
        get: &Get<'_>,
        key: &[u8],
        shelf: Shelf<'_>,
        now: Nanos,
    ) -> Option<()> {
        let Target::Pool(pool_lane) = self.routes.target_of(&self.servers, self.clients.get(id)?, key) else {
            return None;
        };
        let pool = &mut self.servers.pools[pool_lane.pool_index()];
        let (table, hash) = (self.caches.table(pool_lane)?, pool.shared.hash(key));
        let hit = table.peek(hash, key)?;
        // The eBPF program cannot answer with a miss, so cached misses are not copied.
        let item = hit.stored()?;
        let (marks, open_until) = pool.shared.coherence().guard(shelf.offers, hash, hit.stamp(), now)?;
        // Let the eBPF entry expire before the proxy's own, so that some gets reach the proxy in time to trigger a refresh.
        let until = open_until.min(hit.expires() - refresh_window(pool.cache?.lease));
        let terms =
            Terms { marks, life: until.since(now), account: Account::of_pool(pool_lane.pool_index())? };
        let hits = shelf.offer(get, item, terms);
        pool.top.add_hits(hash, key, hits);
        pool.shared.coherence().add_hits(hash, hits);
        Some(())
    }

    /// Adds the eBPF cache's hits to the pools' counters. Only thread 0 does this, so that each hit is counted once.
    pub fn count_kernel_hits(&mut self, offers: &Offers) {
        if self.servers.thread != 0 || self.clients.context.retired {
            return;
        }
        for (account, pool) in (0..).map_while(Account::of_pool).zip(&mut self.servers.pools) {
            for (verb, hits) in offers.take_hits(account) {
                pool.counters.hits += hits;
                pool.counters.client_requests += hits;
                pool.view.requests.add(verb, Outcome::Cached, hits);
            }
        }
    }
}
