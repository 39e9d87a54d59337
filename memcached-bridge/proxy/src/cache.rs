//! The hot-key cache of a thread: gets answered from it, and the fills that keep it.
//!
//! What makes a hit right is in [`coherence`](memcached_bridge::coherence): a write begins before it is forwarded, and ends before its
//! reply is. Here it is asked key by key, so that a client's get behind its own write is never answered from before it.
//!
//! The absence of a key is cached like a value. Each command that can create an item is a write, and so invalidates it.

use arrayvec::ArrayVec;
use fabric_dataplane::time::Nanos;
use memcached_bridge::hashing::MemberIndex;
use memcached_bridge::hot::{
    AnsweredBy, CacheLimits, Fill, Filled, Hit, HotTable, ItemPlace, KeyBytes, Recent, Source, Wanted,
    refresh_window,
};
use memcached_bridge::protocol::binary::{Header, MAGIC_RESPONSE};
use memcached_bridge::protocol::delimit::{Piece, Shape};
use memcached_bridge::protocol::reply::parse_meta_get_reply;
use memcached_bridge::protocol::{Class, Dialect, Keys, MetaFlags, Protocol, Verb, render};

use crate::buffer::BufferPool;
use crate::client_request::ClientRequest;
use crate::clients::client::MAX_SLICES;
use crate::counters::Outcome;
use crate::in_flight::{BinaryTag, InFlight, Owner};
use crate::servers::backend::{BackendId, PendingFill};
use crate::servers::server::LocalPool;
use crate::servers::{PoolLane, Servers};
use crate::{LARGE_REPLY, binary, token};

/// The longest reply to a fill that is kept, in bytes: the hot table takes no larger ones.
const MAX_FILL: usize = 1 << 20;
/// Keys that one request may make the node ask for.
const MAX_WANTED: usize = 64;
/// Writes in flight that a tick looks at.
const SWEPT_WRITES: usize = 4096;

/// The caches of a thread's pools. They return values, and ask [`Servers`] for those of hot keys.
#[derive(Debug)]
pub(crate) struct Caches {
    by_pool: Vec<Option<Cache>>,
    /// Keys of the current request that are worth a fill.
    wanted: Vec<HotKey>,
    spares: BufferPool,
    /// Keys that were answered with a value, in all pools.
    pub(crate) hits: u64,
}

/// A read of one key.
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
    /// By server.
    sources: Vec<Source>,
    limits: CacheLimits,
    scratch: Vec<u8>,
}

/// A key that is worth asking for.
#[derive(Debug)]
struct HotKey {
    pool_lane: PoolLane,
    key: KeyBytes,
    hash: u64,
}

/// Values that are passed on together, straight from the hot table.
#[derive(Debug, Default)]
pub(crate) struct Items {
    /// Whose they are.
    pool: u16,
    places: ArrayVec<ItemPlace, MAX_ITEMS>,
    bytes: usize,
}

/// Items that are passed on together, at most; and bytes of them from which on they are.
const MAX_ITEMS: usize = MAX_SLICES - 1;
const MUCH: usize = 1 << 20;

impl Items {
    /// They are to be passed on before there are some of this pool.
    pub(crate) fn are_of_another(&self, pool_lane: PoolLane) -> bool {
        self.pool != pool_lane.pool && !self.places.is_empty()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// They are to be passed on before there are more.
    pub(crate) fn is_full(&self) -> bool {
        self.places.is_full() || self.bytes >= MUCH
    }
}

/// How a value is told.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Form<'a> {
    /// One of several items.
    Item {
        cas: bool,
    },
    /// The whole reply to a text get.
    Reply {
        cas: bool,
    },
    /// To `mg` with these flags, all of which the node can answer.
    Meta(MetaFlags<'a>),
    Binary {
        tag: BinaryTag,
        key: bool,
        is_quiet: bool,
    },
}

/// What a look into the cache brought.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Looked<'a> {
    /// The whole reply.
    Hit(&'a [u8]),
    /// A get that could have been answered if its key, with this hash, were there.
    Missed(u64),
    NotCacheable,
}

impl Cache {
    /// Returns `None` if the pool caches nothing.
    fn new(local_pool: &LocalPool) -> Option<Self> {
        let limits = local_pool.cache?;
        local_pool.shared.tracking().cache.resize(limits.capacity_bytes);
        if limits.capacity_bytes == 0 {
            return None;
        }
        Some(Self {
            table: HotTable::new(limits.capacity_bytes),
            recent: Recent::new(limits.lease),
            sources: local_pool
                .shared
                .pool()
                .servers
                .iter()
                .map(|server| Source::of_address(&server.address))
                .collect(),
            limits,
            scratch: Vec::new(),
        })
    }

    /// Returns a key's server, and the key as the node's cache knows it.
    fn locate(&self, local_pool: &LocalPool, key: KeyBytes, hash: u64) -> (MemberIndex, Wanted) {
        let server = local_pool.ring.locate(&key);
        (server, Wanted { key, hash, source: self.sources[usize::from(server.0)] })
    }

    /// Copies the node's value of a key into this thread's table, if it lasts beyond `beyond`.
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
        Self { by_pool, wanted: Vec::new(), spares: BufferPool::default(), hits: 0 }
    }

    /// Ages a pool's filter and its writes in flight, and publishes its hottest keys.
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

    /// Returns the values in `items`.
    pub(crate) fn values(&self, items: &Items) -> ArrayVec<&[u8], MAX_SLICES> {
        let cache = self.by_pool[usize::from(items.pool)].as_ref();
        items.places.iter().filter_map(|place| Some(cache?.table.item(*place))).collect()
    }

    /// Looks for the reply to `asked`, which names one key. [`Lookup`] explains `is_miss_final`.
    #[inline]
    pub(crate) fn look(
        &mut self,
        servers: &mut Servers,
        request: &ClientRequest<'_>,
        pool_lane: PoolLane,
        key: &[u8],
        is_miss_final: bool,
    ) -> Looked<'_> {
        let Some(form) = self.by_pool[pool_lane.pool_index()].as_ref().and_then(|_| form(request)) else {
            return Looked::NotCacheable;
        };
        let hash = servers.pools[pool_lane.pool_index()].shared.hash(key);
        let lookup = Lookup { pool_lane, verb: request.parsed.verb, key, hash, is_miss_final };
        self.value(servers, lookup, form).map_or(Looked::Missed(hash), Looked::Hit)
    }

    /// Returns a current value in this form. A cached miss is empty in the forms that have no reply for it.
    pub(crate) fn value(
        &mut self,
        servers: &mut Servers,
        lookup: Lookup<'_>,
        form: Form<'_>,
    ) -> Option<&[u8]> {
        let place = match self.hit(servers, lookup) {
            None if self.is_on_node(servers, lookup) && self.adopt(servers, lookup) => {
                self.hit(servers, lookup)
            }
            place => place,
        };
        let Cache { table, scratch, .. } = self.by_pool[lookup.pool_lane.pool_index()].as_mut()?;
        Some(rendered(&table.at(place?)?, form, scratch))
    }

    /// Notes in `items` where a current value of this thread is, to be passed on with others. `false` if there is none.
    pub(crate) fn note_hit(&mut self, servers: &mut Servers, lookup: Lookup<'_>, items: &mut Items) -> bool {
        let Some(place) = self.hit(servers, lookup) else { return false };
        items.pool = lookup.pool_lane.pool;
        items.bytes += self.table(lookup.pool_lane).map_or(0, |table| table.item(place).len());
        items.places.push(place);
        true
    }

    /// Whether another thread or node may have brought the key's value to this node.
    #[inline]
    pub(crate) fn is_on_node(&self, servers: &Servers, lookup: Lookup<'_>) -> bool {
        servers.pools[lookup.pool_lane.pool_index()].shared.tracking().cache.counts().is_cached(lookup.hash)
    }

    /// Copies the node's value of a key into this thread's table. That moves other values, so no [`Items`] may wait.
    pub(crate) fn adopt(
        &mut self,
        servers: &Servers,
        Lookup { pool_lane, key, hash, .. }: Lookup<'_>,
    ) -> bool {
        let now = servers.now;
        let local_pool = &servers.pools[pool_lane.pool_index()];
        let Some(cache) = &mut self.by_pool[pool_lane.pool_index()] else { return false };
        let Ok(key) = key.try_into() else { return false };
        let (_, wanted) = cache.locate(local_pool, key, hash);
        cache.adopt(local_pool, &wanted, now, now)
    }

    /// Finds a current value, and counts it as an answer. Its key is wanted if the value will soon run out.
    #[inline]
    fn hit(
        &mut self,
        servers: &mut Servers,
        Lookup { pool_lane, verb, key, hash, is_miss_final }: Lookup<'_>,
    ) -> Option<ItemPlace> {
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
        Some(place)
    }

    /// Counts a get that a server answers. Notes its key as `wanted` if it is hot now.
    pub(crate) fn observe(&mut self, servers: &Servers, pool_lane: PoolLane, key: &[u8], hash: u64) {
        let Some(cache) = &mut self.by_pool[pool_lane.pool_index()] else { return };
        let counts = servers.pools[pool_lane.pool_index()].shared.tracking().cache.counts();
        if counts.add(hash, 1, servers.now) >= cache.limits.hot_threshold {
            want(&mut self.wanted, pool_lane, key, hash);
        }
    }

    /// Gets the values of the wanted keys. To be called after each request that has used the cache.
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

    /// Fetches the keys that their homes have told this node to fetch.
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
        render::meta_get(connection.outgoing.tail(), &fill.key);
        connection.fills.push_back(PendingFill { fill, reply: self.spares.take() });
        servers.post(backend, InFlight::new(Owner::Fill, Verb::MetaGet, Shape::Meta, servers.now));
        servers.pools[pool_lane.pool_index()].counters.fills_sent += 1;
    }

    /// Takes a piece of the reply to a fill.
    pub(crate) fn fill_arrived(&mut self, servers: &mut Servers, id: BackendId, piece: &Piece, bytes: &[u8]) {
        let Some(connection) = servers.backends.get_mut(id) else { return };
        let Some(PendingFill { reply, .. }) = connection.fills.front_mut() else { return };
        if reply.len() + bytes.len() <= MAX_FILL {
            reply.extend_from_slice(bytes);
        } else {
            // No reply begins so. Otherwise the end of a value could be read as a miss.
            reply.clear();
            reply.push(b'-');
        }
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

/// Returns the reply for the value or the miss in `hit`.
fn rendered<'b>(hit: &Hit<'b>, form: Form<'_>, scratch: &'b mut Vec<u8>) -> &'b [u8] {
    scratch.clear();
    match form {
        Form::Item { cas } if !cas || hit.is_absent() => return hit.get_entry(),
        Form::Reply { cas } if !cas || hit.is_absent() => return hit.get_reply(),
        Form::Item { .. } => {
            render::value(scratch, hit.key(), hit.flags(), hit.value(), Some(hit.cas()));
        }
        Form::Reply { .. } => {
            render::value(scratch, hit.key(), hit.flags(), hit.value(), Some(hit.cas()));
            render::end(scratch);
        }
        Form::Meta(flags) => match hit.stored() {
            Some(item) => render::meta_hit(scratch, item, flags),
            None => render::meta_miss(scratch, hit.key(), flags),
        },
        Form::Binary { tag, key, .. } if !hit.is_absent() => push_binary(scratch, hit, tag, key),
        Form::Binary { is_quiet: true, .. } => {}
        Form::Binary { tag, key, .. } => binary::push_miss(scratch, tag, key.then(|| hit.key())),
    }
    scratch
}

fn push_binary(out: &mut Vec<u8>, hit: &Hit<'_>, tag: BinaryTag, with_key: bool) {
    let key = if with_key { hit.key() } else { b"" };
    let flags = hit.flags().to_be_bytes();
    let header = Header {
        magic: MAGIC_RESPONSE,
        opcode: tag.opcode,
        key_len: key.len() as u16,
        extras_len: flags.len() as u8,
        data_type: 0,
        status: 0,
        body_len: (flags.len() + key.len() + hit.value().len()) as u32,
        opaque: tag.opaque,
        cas: hit.cas(),
    };
    [&header.to_bytes()[..], &flags, key, hit.value()]
        .iter()
        .for_each(|local_pool| out.extend_from_slice(local_pool));
}

/// How `asked` is answered from the cache, if it can be.
fn form<'a>(request: &ClientRequest<'a>) -> Option<Form<'a>> {
    let parsed = &request.parsed;
    if parsed.class() != Class::Read {
        return None;
    }
    match parsed.dialect {
        Dialect::Ascii => Some(Form::Reply { cas: parsed.verb == Verb::Gets }),
        Dialect::Meta(flags) if parsed.verb == Verb::MetaGet => {
            let plain = !matches!(parsed.keys, Keys::Base64(_));
            let known = flags.iter().all(|(flag, _)| b"vfcskOq".contains(&flag));
            (plain && known).then_some(Form::Meta(flags))
        }
        Dialect::Binary { opcode, .. } if parsed.verb == Verb::Get => {
            let key = memcached_bridge::protocol::binary::command(opcode)
                .is_some_and(|command| command.returns_key);
            request.tag().map(|tag| Form::Binary { tag, key, is_quiet: parsed.quiet })
        }
        _ => None,
    }
}
