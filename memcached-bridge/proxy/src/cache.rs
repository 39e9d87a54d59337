//! The hot-key cache of a thread. It answers gets, and sends *fills*: the node's own gets that fetch hot values from their servers.
//!
//! [`coherence`](memcached_bridge::coherence) keeps hits current: a write invalidates its key from before it is forwarded until its reply
//! arrives. Each lookup checks that, so a get that follows its client's own write never returns the older value.
//!
//! There are two levels: each thread has its own table, and copies values into it from *the node's cache*, which all threads share.
//!
//! The absence of a key is cached like a value. Each command that can create an item is a write, and so invalidates it.

mod render;

use arrayvec::ArrayVec;
use fabric_dataplane::time::Nanos;
use memcached_bridge::hashing::MemberIndex;
use memcached_bridge::hot::{
    AnsweredBy, CacheLimits, Fill, Filled, Hit, HotTable, ItemPlace, KeyBytes, Recent, Source, Wanted,
    refresh_window,
};
use memcached_bridge::protocol::delimit::{Piece, Shape};
use memcached_bridge::protocol::render::meta_get;
use memcached_bridge::protocol::reply::parse_meta_get_reply;
use memcached_bridge::protocol::{Protocol, Request, Verb};

use crate::buffer::{BufferPool, append_or_spoil};
use crate::clients::client::MAX_SLICES;
use crate::counters::Outcome;
use crate::in_flight::{InFlight, Owner};
use crate::servers::backend::{BackendId, PendingFill};
use crate::servers::server::LocalPool;
use crate::servers::{PoolLane, Servers};
use crate::{LARGE_REPLY, token};

/// Maximum size in bytes of the reply to a get that fills the cache. Larger values are not cached.
const MAX_FILL: usize = 1 << 20;
/// Maximum number of keys that one client request may cause to be fetched for the cache.
const MAX_WANTED: usize = 64;
/// The number of entries in the table of unanswered writes that each tick checks for expiry.
const SWEPT_WRITES: usize = 4096;

/// The hot-key caches of a thread, one for each pool.
#[derive(Debug, Default)]
pub(crate) struct Caches {
    by_pool: Vec<Option<Cache>>,
    /// The hot keys of the current request, which [`Self::fill_wanted`] will fetch.
    wanted: Vec<HotKey>,
    batch: HitBatch,
    /// A reused buffer in which a cached value is rendered, if the request needs another format than the stored one.
    scratch: Vec<u8>,
    spares: BufferPool,
    /// The number of keys that the caches have answered with a value. Cached misses are not counted.
    pub(crate) hits: u64,
}

/// The parameters of a cache lookup for one key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lookup<'a> {
    pub(crate) pool_lane: PoolLane,
    pub(crate) verb: Verb,
    pub(crate) key: &'a [u8],
    pub(crate) hash: u64,
    /// Whether a miss in this pool ends the read. If a route would go on to another pool, a cached miss is not used.
    pub(crate) is_miss_final: bool,
}

#[derive(Debug)]
struct Cache {
    table: HotTable,
    recent: Recent,
    /// An id derived from each server's address, by server index. The cache that all threads share records by it where a value came from.
    sources: Vec<Source>,
    limits: CacheLimits,
}

/// A key that is read often enough to be fetched for the cache.
#[derive(Debug)]
struct HotKey {
    pool_lane: PoolLane,
    key: KeyBytes,
    hash: u64,
}

/// The position of a value or a cached miss in this thread's cache table. It is valid until the next lookup or insertion.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CachedItem {
    pool: u16,
    place: ItemPlace,
    /// The size in bytes of the item's entry in the reply to a multi-get.
    len: u32,
}

/// The cache hits at the start of a multi-get. They are sent to the client in one vectored write, straight from the cache tables.
#[derive(Debug, Default)]
struct HitBatch {
    /// Earlier hits, which were copied here because an insertion could overwrite them in their table. They are sent before `items`.
    copied: Vec<u8>,
    items: ArrayVec<CachedItem, MAX_BATCH_ITEMS>,
    bytes: usize,
}

/// Maximum number of items in a [`HitBatch`]. The vectored write needs two more slices: for `copied`, and for the end of the reply.
const MAX_BATCH_ITEMS: usize = MAX_SLICES - 2;
/// The size in bytes at which a multi-get's batch of cache hits is sent to the client.
const MAX_BATCH_BYTES: usize = 1 << 20;

impl CachedItem {
    #[inline]
    fn hit(self, caches: &[Option<Cache>]) -> Option<Hit<'_>> {
        caches[usize::from(self.pool)].as_ref()?.table.at(self.place)
    }

    #[inline]
    fn entry(self, caches: &[Option<Cache>]) -> &[u8] {
        self.hit(caches).map_or(&[], |hit| hit.get_entry())
    }
}

impl Cache {
    /// Creates the cache of a pool. Returns `None` if the pool has caching switched off.
    fn new(local_pool: &LocalPool) -> Option<Self> {
        let limits = local_pool.cache?;
        local_pool.shared.tracking().cache.resize(limits.capacity_bytes);
        if limits.capacity_bytes == 0 {
            return None;
        }
        let servers = &local_pool.shared.pool().servers;
        Some(Self {
            table: HotTable::new(limits.capacity_bytes),
            recent: Recent::new(limits.lease),
            sources: servers.iter().map(|server| Source::of_address(&server.address)).collect(),
            limits,
        })
    }

    /// Returns the server of a key, and the lookup key for the cache that all threads share.
    fn locate(&self, local_pool: &LocalPool, key: KeyBytes, hash: u64) -> (MemberIndex, Wanted) {
        let server = local_pool.ring.locate(&key);
        (server, Wanted { key, hash, source: self.sources[usize::from(server.0)] })
    }

    /// Copies a value from the cache that all threads share into this thread's table, if it expires after `beyond`. Returns whether it did.
    fn adopt(&mut self, local_pool: &LocalPool, wanted: &Wanted, beyond: Nanos, now: Nanos) -> bool {
        let is_adopted = local_pool.shared.tracking().adopt(wanted, beyond, &mut self.table, now);
        if is_adopted {
            self.recent.insert(wanted.hash);
        }
        is_adopted
    }
}

impl Caches {
    pub(crate) fn new(pools: &[LocalPool]) -> Self {
        let by_pool = pools.iter().map(Cache::new).collect();
        Self { by_pool, ..Self::default() }
    }

    /// Publishes a pool's most-read keys and cache statistics. Also expires old records of unanswered writes, and old entries of the filter
    /// of recently cached keys.
    pub(crate) fn tick(&mut self, pool: usize, local_pool: &mut LocalPool, now: Nanos) {
        local_pool.top.tick(&local_pool.view.status, now);
        if local_pool.cache.is_some() {
            local_pool.shared.coherence().sweep(now, SWEPT_WRITES);
        }
        let Some(cache) = &mut self.by_pool[pool] else { return };
        cache.recent.tick(now);
        local_pool.view.status.publish_cache(&cache.table);
    }

    pub(crate) fn table(&mut self, pool_lane: PoolLane) -> Option<&mut HotTable> {
        self.by_pool[pool_lane.pool_index()].as_mut().map(|cache| &mut cache.table)
    }

    /// Whether a pool has a cache that can answer this kind of request.
    #[inline]
    pub(crate) fn can_answer(&self, pool: usize, request: &Request<'_>) -> bool {
        self.by_pool[pool].is_some() && render::is_cacheable(request)
    }

    /// Returns the current value of a key, from this thread's table or else from the cache that all threads share. Counts a hit if there is one.
    #[inline]
    pub(crate) fn lookup(&mut self, servers: &mut Servers, lookup: &Lookup<'_>) -> Option<CachedItem> {
        if let Some(item) = self.hit(servers, lookup) {
            return Some(item);
        }
        let node_cache = &servers.pools[lookup.pool_lane.pool_index()].shared.tracking().cache;
        if node_cache.counts().is_cached(lookup.hash) && self.adopt(servers, lookup) {
            return self.hit(servers, lookup);
        }
        None
    }

    /// Returns the complete reply to a request for one key.
    #[inline]
    pub(crate) fn reply(&mut self, item: CachedItem, request: &Request<'_>) -> &[u8] {
        let hit = item.hit(&self.by_pool);
        hit.map_or(&[], |hit| render::reply(&hit, request, &mut self.scratch))
    }

    /// Returns the `VALUE` line and data of a cached item, for the reply to a multi-get. Returns no bytes for a cached miss.
    #[inline]
    pub(crate) fn entry(&mut self, item: CachedItem, with_cas: bool) -> &[u8] {
        let hit = item.hit(&self.by_pool);
        hit.map_or(&[], |hit| render::entry(&hit, with_cas, &mut self.scratch))
    }

    /// Adds a cache hit to those that a multi-get sends together. Returns `true` if this batch is full, and must be sent and cleared.
    #[inline]
    pub(crate) fn add_to_batch(&mut self, item: CachedItem) -> bool {
        self.batch.bytes += item.len as usize;
        self.batch.items.push(item);
        self.batch.items.is_full() || self.batch.bytes >= MAX_BATCH_BYTES
    }

    /// Returns the bytes of the cache hits that the current multi-get has collected, in order.
    pub(crate) fn batch(&self) -> ArrayVec<&[u8], MAX_SLICES> {
        let mut slices = ArrayVec::new();
        slices.push(&self.batch.copied[..]);
        for item in &self.batch.items {
            slices.push(item.entry(&self.by_pool));
        }
        slices
    }

    pub(crate) fn clear_batch(&mut self) {
        self.spares.put(std::mem::take(&mut self.batch.copied));
        self.batch.items.clear();
        self.batch.bytes = 0;
    }

    /// Copies the value of a key from the cache that all threads share into this thread's table. Returns `false` if there is no current value.
    fn adopt(&mut self, servers: &Servers, lookup: &Lookup<'_>) -> bool {
        // The multi-get's batch of hits points into the table, where the new value may overwrite them. So copy them out first.
        for item in self.batch.items.drain(..) {
            self.spares.append(&mut self.batch.copied, item.entry(&self.by_pool));
        }
        let local_pool = &servers.pools[lookup.pool_lane.pool_index()];
        let Some(cache) = &mut self.by_pool[lookup.pool_lane.pool_index()] else { return false };
        let Ok(key) = lookup.key.try_into() else { return false };
        let (_, wanted) = cache.locate(local_pool, key, lookup.hash);
        cache.adopt(local_pool, &wanted, servers.now, servers.now)
    }

    /// Looks for a current value in this thread's table, and counts the hit. A value that expires soon is scheduled to be fetched again.
    #[inline(always)]
    fn hit(&mut self, servers: &mut Servers, lookup: &Lookup<'_>) -> Option<CachedItem> {
        let &Lookup { pool_lane, verb, key, hash, is_miss_final } = lookup;
        let now = servers.now;
        let local_pool = &mut servers.pools[pool_lane.pool_index()];
        let cache =
            self.by_pool[pool_lane.pool_index()].as_mut().filter(|cache| cache.recent.may_contain(hash))?;
        let coherence = local_pool.shared.coherence();
        let (hit, place) = cache.table.find_item(hash, key)?;
        if !coherence.may_answer(&coherence.snapshot(now), hash, &hit, now) {
            return None;
        }
        if hit.is_absent() && !is_miss_final {
            return None;
        }
        if hit.is_due(cache.limits.lease, now) {
            want(&mut self.wanted, pool_lane, key, hash);
        }
        coherence.add_hits(hash, 1);
        local_pool.top.count(key, AnsweredBy::Cache, || hash);
        local_pool.counters.hits += 1;
        self.hits += u64::from(!hit.is_absent());
        local_pool.view.requests.count(verb, Outcome::Cached);
        let len = hit.get_entry().len();
        if len >= LARGE_REPLY {
            servers.note_large_key(key, len);
        }
        Some(CachedItem { pool: pool_lane.pool, place, len: len as u32 })
    }

    /// Counts a get that missed the cache. Once its key has been read `hot_threshold` times, the key is scheduled to be fetched for the cache.
    pub(crate) fn count_miss(&mut self, servers: &Servers, pool_lane: PoolLane, key: &[u8], hash: u64) {
        let Some(cache) = &mut self.by_pool[pool_lane.pool_index()] else { return };
        let counts = servers.pools[pool_lane.pool_index()].shared.tracking().cache.counts();
        if counts.add(hash, 1, servers.now) >= cache.limits.hot_threshold {
            want(&mut self.wanted, pool_lane, key, hash);
        }
    }

    /// Sends the gets (fills) that fetch the hot keys of the current request for the cache. Call this after each request that used the cache.
    #[inline]
    pub(crate) fn fill_wanted(&mut self, servers: &mut Servers) {
        for HotKey { pool_lane, key, hash } in std::mem::take(&mut self.wanted) {
            self.fill(servers, pool_lane, key, hash);
        }
    }

    fn fill(&mut self, servers: &mut Servers, pool_lane: PoolLane, key: KeyBytes, hash: u64) {
        let now = servers.now;
        let local_pool = &servers.pools[pool_lane.pool_index()];
        let Some(cache) = &mut self.by_pool[pool_lane.pool_index()] else { return };
        let lease = cache.limits.lease;
        let (server, wanted) = cache.locate(local_pool, key, hash);
        if cache.adopt(local_pool, &wanted, now + refresh_window(lease), now) {
            return;
        }
        cache.table.note_refresh(hash, &wanted.key, now + lease / 64);
        if let Some(fill) = local_pool.shared.tracking().begin_fill(wanted, lease, now) {
            self.send_fill(servers, pool_lane, server, fill);
        }
    }

    /// Fetches the hot keys that this node has been told to fetch for other nodes' caches. Each key has one coordinating node, its *home*,
    /// which chooses the node that fetches it.
    pub(crate) fn fill_ordered(&mut self, servers: &mut Servers) {
        for pool in 0..self.by_pool.len() {
            while let (Some(cache), local_pool) = (&self.by_pool[pool], &servers.pools[pool])
                && let Some(fill) =
                    local_pool.shared.tracking().next_fill(false, cache.limits.lease, servers.now)
            {
                let server = local_pool.ring.locate(&fill.key);
                if cache.sources[usize::from(server.0)] == fill.source {
                    self.send_fill(servers, PoolLane { pool: pool as u16, lane: 0 }, server, fill);
                }
            }
        }
    }

    fn send_fill(&mut self, servers: &mut Servers, pool_lane: PoolLane, server: MemberIndex, fill: Fill) {
        let Ok(backend) = servers.connection(pool_lane, server, Protocol::Text) else { return };
        servers.check_marker(pool_lane, backend);
        let Some(connection) = servers.backends.get_mut(backend) else { return };
        meta_get(connection.outgoing.tail(), &fill.key);
        connection.fills.push_back(PendingFill { fill, reply: self.spares.take() });
        servers.post(backend, InFlight::new(Owner::Fill, Verb::MetaGet, Shape::Meta, servers.now));
        servers.pools[pool_lane.pool_index()].counters.fills_sent += 1;
    }

    /// Buffers a piece of the reply to the cache's own get (a fill). After the last piece, stores the value in the cache.
    pub(crate) fn fill_arrived(&mut self, servers: &mut Servers, id: BackendId, piece: &Piece, bytes: &[u8]) {
        let Some(connection) = servers.backends.get_mut(id) else { return };
        let Some(PendingFill { reply, .. }) = connection.fills.front_mut() else { return };
        append_or_spoil(reply, bytes, MAX_FILL);
        if !piece.last {
            return;
        }
        let Some(PendingFill { fill, reply }) = connection.fills.pop_front() else { return };
        let pool = usize::from(connection.server.pool);
        let parsed = parse_meta_get_reply(&reply);
        let local_pool = &mut servers.pools[pool];
        if let Some(cache) = &mut self.by_pool[pool] {
            match fill.install(
                parsed,
                local_pool.shared.tracking(),
                &mut cache.table,
                cache.limits.lease,
                servers.now,
            ) {
                Filled::Installed => {
                    cache.recent.insert(fill.hash);
                    local_pool.counters.fills_installed += 1;
                }
                Filled::Absent => {
                    cache.recent.insert(fill.hash);
                    local_pool.counters.fills_missed += 1;
                }
                Filled::Stale => local_pool.counters.fills_missed += 1,
                Filled::Unfit => local_pool.counters.fills_unfit += 1,
                Filled::Overtaken => local_pool.counters.fills_overtaken += 1,
            }
        }
        token::give_back(servers, pool, &fill.key, parsed);
        self.spares.put(reply);
    }
}

fn want(wanted: &mut Vec<HotKey>, pool_lane: PoolLane, key: &[u8], hash: u64) {
    if wanted.len() < MAX_WANTED
        && let Ok(key) = KeyBytes::try_from(key)
    {
        wanted.push(HotKey { pool_lane, key, hash });
    }
}
