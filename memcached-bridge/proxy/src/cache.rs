//! The hot-key cache of a thread: gets answered from it, and the fills that keep it.
//!
//! What makes a hit right is in [`coherence`](memcached_bridge::coherence): a write begins before it is forwarded, and ends before its
//! reply is. Here it is asked key by key, so that a client's get behind its own write is never answered from before it.

use arrayvec::ArrayVec;
use fabric_dataplane::time::Nanos;
use memcached_bridge::hot::{
    Attempts, CacheLimits, Fill, Filled, HOT_WINDOW, Hit, HotTable, Hottest, ItemPlace, KeyBytes, Recent,
    SHOWN_HOT_KEYS, Sketch, refresh_window,
};
use memcached_bridge::protocol::binary::{Header, MAGIC_RESPONSE};
use memcached_bridge::protocol::delimit::{Piece, Shape};
use memcached_bridge::protocol::reply::parse_meta_get_reply;
use memcached_bridge::protocol::{Class, Dialect, Keys, MetaFlags, Protocol, Verb, render};

use crate::asked::Asked;
use crate::buffer::Spares;
use crate::clients::client::MAX_PARTS;
use crate::counters::Outcome;
use crate::in_flight::{InFlight, Owner, Tag};
use crate::servers::backend::{Arriving, BackendId};
use crate::servers::server::PoolPart;
use crate::servers::{Home, Servers};
use crate::token;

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
    wanted: Vec<Wanted>,
    spares: Spares,
    /// Keys that were answered, in all pools.
    pub(crate) hits: u64,
}

/// A read of one key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lookup<'a> {
    pub(crate) home: Home,
    pub(crate) verb: Verb,
    pub(crate) key: &'a [u8],
    pub(crate) hash: u64,
}

#[derive(Debug)]
struct Cache {
    table: HotTable,
    recent: Recent,
    sketch: Sketch,
    attempts: Attempts,
    limits: CacheLimits,
    /// The walk for the keys that are shown.
    hottest: Hottest,
    scratch: Vec<u8>,
}

/// A key that is worth asking for.
#[derive(Debug)]
struct Wanted {
    home: Home,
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
const MAX_ITEMS: usize = MAX_PARTS - 1;
const MUCH: usize = 1 << 20;

impl Items {
    /// They are to be passed on before there are some of this pool.
    pub(crate) fn are_of_another(&self, home: Home) -> bool {
        self.pool != home.pool && !self.places.is_empty()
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
        tag: Tag,
        key: bool,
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
    fn new(limits: &CacheLimits) -> Self {
        Self {
            table: HotTable::new(limits.capacity_bytes),
            recent: Recent::new(limits.lease),
            sketch: Sketch::new(HOT_WINDOW),
            attempts: Attempts::default(),
            limits: *limits,
            hottest: Hottest::new(SHOWN_HOT_KEYS),
            scratch: Vec::new(),
        }
    }
}

impl Caches {
    pub(crate) fn new(pools: &[PoolPart]) -> Self {
        let by_pool = pools.iter().map(|pool| pool.cache.as_ref().map(Cache::new)).collect();
        Self { by_pool, wanted: Vec::new(), spares: Spares::default(), hits: 0 }
    }

    /// Ages the counts of a pool's keys and its writes in flight, and publishes its hottest keys.
    pub(crate) fn tick(&mut self, pool: usize, part: &PoolPart, now: Nanos) {
        let Some(cache) = &mut self.by_pool[pool] else { return };
        cache.sketch.tick(now);
        cache.recent.tick(now);
        part.view.status.publish_cache(&cache.table, &mut cache.hottest);
        part.shared.coherence().sweep(now, SWEPT_WRITES);
    }

    pub(crate) fn table(&mut self, home: Home) -> Option<&mut HotTable> {
        self.by_pool[home.index()].as_mut().map(|cache| &mut cache.table)
    }

    /// Returns the values in `items`.
    pub(crate) fn values(&self, items: &Items) -> ArrayVec<&[u8], MAX_PARTS> {
        let cache = self.by_pool[usize::from(items.pool)].as_ref();
        items.places.iter().filter_map(|place| Some(cache?.table.item(*place))).collect()
    }

    /// Looks for the reply to `asked`, which names one key.
    #[inline]
    pub(crate) fn look(
        &mut self,
        servers: &mut Servers,
        asked: &Asked<'_>,
        home: Home,
        key: &[u8],
    ) -> Looked<'_> {
        let Some(form) = self.by_pool[home.index()].as_ref().and_then(|_| form(asked)) else {
            return Looked::NotCacheable;
        };
        let hash = servers.pools[home.index()].shared.hash(key);
        let lookup = Lookup { home, verb: asked.request.verb, key, hash };
        self.value(servers, lookup, form).map_or(Looked::Missed(hash), Looked::Hit)
    }

    /// Returns a current value in this form.
    pub(crate) fn value(
        &mut self,
        servers: &mut Servers,
        lookup: Lookup<'_>,
        form: Form<'_>,
    ) -> Option<&[u8]> {
        self.hit(servers, lookup).map(|(hit, _, scratch)| rendered(&hit, form, scratch))
    }

    /// Notes in `items` where a current value is, to be passed on with others. `false` if there is none.
    pub(crate) fn note_hit(&mut self, servers: &mut Servers, lookup: Lookup<'_>, items: &mut Items) -> bool {
        let Some((hit, place, _)) = self.hit(servers, lookup) else { return false };
        items.pool = lookup.home.pool;
        items.bytes += hit.get_entry().len();
        items.places.push(place);
        true
    }

    /// Finds a current value, and counts it as an answer. Its key is wanted if the value will soon run out.
    #[inline]
    fn hit(
        &mut self,
        servers: &mut Servers,
        Lookup { home, verb, key, hash }: Lookup<'_>,
    ) -> Option<(Hit<'_>, ItemPlace, &mut Vec<u8>)> {
        let (now, part) = (servers.now, &mut servers.pools[home.index()]);
        let cache = self.by_pool[home.index()].as_mut()?;
        if !cache.recent.may_contain(hash) {
            // The key has no value that can be answered. `observe` will need its counters.
            cache.sketch.prefetch(hash);
            return None;
        }
        let coherence = part.shared.coherence();
        let (hit, place) = cache.table.find_item(hash, key)?;
        if hit.expires() <= now || !coherence.is_current(&coherence.snapshot(now), hash, hit.stamp()) {
            return None;
        }
        if now + refresh_window(cache.limits.lease) >= hit.expires() && hit.refresh_not_before() <= now {
            want(&mut self.wanted, home, key, hash);
        }
        part.counters.hits += 1;
        self.hits += 1;
        part.view.requests.count(verb, Outcome::Cached);
        Some((hit, place, &mut cache.scratch))
    }

    /// Counts a get that a server answers. Notes its key as `wanted` if it is hot now.
    pub(crate) fn observe(&mut self, home: Home, key: &[u8], hash: u64) {
        let Some(cache) = &mut self.by_pool[home.index()] else { return };
        if cache.sketch.observe(hash, 1) >= cache.limits.hot_threshold {
            want(&mut self.wanted, home, key, hash);
        }
    }

    /// Asks the servers of the wanted keys for their values. To be called after each request that has used the cache.
    #[inline]
    pub(crate) fn fill_wanted(&mut self, servers: &mut Servers) {
        for Wanted { home, key, hash } in std::mem::take(&mut self.wanted) {
            self.fill(servers, home, key, hash);
        }
    }

    fn fill(&mut self, servers: &mut Servers, home: Home, key: KeyBytes, hash: u64) {
        let (now, pool) = (servers.now, home.index());
        let part = &mut servers.pools[pool];
        let Some(cache) = &mut self.by_pool[pool] else { return };
        if !cache.attempts.allowed(hash, now) {
            return;
        }
        let coherence = part.shared.coherence();
        let Some(stamp) = coherence.may_fill(&coherence.snapshot(now), hash) else {
            return cache.attempts.note(hash, now + cache.limits.lease / 64);
        };
        let leased_until = coherence.leased_until(hash);
        // A server that is slow is not asked again before the value could have been used.
        let until = now + cache.limits.lease / 8;
        cache.attempts.note(hash, until);
        cache.table.note_refresh(hash, &key, until);
        let server = part.ring.locate(&key);
        let Ok(backend) = servers.lane(home, server, Protocol::Text) else { return };
        let Some(to) = servers.backends.get_mut(backend) else { return };
        render::meta_get(to.outgoing.tail(), &key);
        let reply = self.spares.take();
        to.fills
            .push_back(Arriving { fill: Fill { key, hash, stamp, sent: now, until: leased_until }, reply });
        servers.post(backend, InFlight::new(Owner::Fill, Verb::MetaGet, Shape::Meta, now));
        servers.pools[pool].counters.fills_sent += 1;
    }

    /// Takes a piece of the reply to a fill.
    pub(crate) fn fill_arrived(&mut self, servers: &mut Servers, id: BackendId, piece: &Piece, bytes: &[u8]) {
        let Some(from) = servers.backends.get_mut(id) else { return };
        let Some(Arriving { reply, .. }) = from.fills.front_mut() else { return };
        if reply.len() + bytes.len() <= MAX_FILL {
            reply.extend_from_slice(bytes);
        } else {
            // Without its beginning it is not read as a reply.
            reply.clear();
        }
        if !piece.last {
            return;
        }
        let Some(Arriving { fill, reply }) = from.fills.pop_front() else { return };
        let pool = usize::from(from.server.pool);
        let parsed = parse_meta_get_reply(&reply);
        let part = &mut servers.pools[pool];
        if let Some(cache) = &mut self.by_pool[pool] {
            let coherence = part.shared.coherence();
            let is_current = coherence.is_current(&coherence.snapshot(servers.now), fill.hash, fill.stamp);
            let (table, attempts) = (&mut cache.table, &mut cache.attempts);
            match fill.install(parsed, is_current, table, attempts, cache.limits.lease, servers.now) {
                Filled::Installed => {
                    cache.recent.insert(fill.hash);
                    part.counters.fills_installed += 1;
                }
                Filled::Missed => part.counters.fills_missed += 1,
                Filled::Unfit => part.counters.fills_unfit += 1,
                Filled::Overtaken => part.counters.fills_overtaken += 1,
            }
        }
        token::give_back(servers, pool, &fill.key, parsed);
        self.spares.put(reply);
    }
}

fn want(wanted: &mut Vec<Wanted>, home: Home, key: &[u8], hash: u64) {
    if wanted.len() < MAX_WANTED
        && let Ok(key) = KeyBytes::try_from(key)
    {
        wanted.push(Wanted { home, key, hash });
    }
}

/// The bytes that tell the value of `hit`.
fn rendered<'b>(hit: &Hit<'b>, form: Form<'_>, scratch: &'b mut Vec<u8>) -> &'b [u8] {
    scratch.clear();
    match form {
        Form::Item { cas: false } => return hit.get_entry(),
        Form::Reply { cas: false } => return hit.get_reply(),
        Form::Item { cas: true } => {
            render::value(scratch, hit.key(), hit.flags(), hit.value(), Some(hit.cas()));
        }
        Form::Reply { cas: true } => {
            render::value(scratch, hit.key(), hit.flags(), hit.value(), Some(hit.cas()));
            render::end(scratch);
        }
        Form::Meta(flags) => render::meta_hit(scratch, hit.stored(), flags),
        Form::Binary { tag, key } => push_binary(scratch, hit, tag, key),
    }
    scratch
}

fn push_binary(out: &mut Vec<u8>, hit: &Hit<'_>, tag: Tag, with_key: bool) {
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
    [&header.to_bytes()[..], &flags, key, hit.value()].iter().for_each(|part| out.extend_from_slice(part));
}

/// How `asked` is answered from the cache, if it can be.
fn form<'a>(asked: &Asked<'a>) -> Option<Form<'a>> {
    let request = &asked.request;
    if request.class() != Class::Read {
        return None;
    }
    match request.dialect {
        Dialect::Ascii => Some(Form::Reply { cas: request.verb == Verb::Gets }),
        Dialect::Meta(flags) if request.verb == Verb::MetaGet => {
            let plain = !matches!(request.keys, Keys::Base64(_));
            let known = flags.iter().all(|(flag, _)| b"vfcskOq".contains(&flag));
            (plain && known).then_some(Form::Meta(flags))
        }
        Dialect::Binary { opcode, .. } if request.verb == Verb::Get => {
            let key = memcached_bridge::protocol::binary::command(opcode)
                .is_some_and(|command| command.returns_key);
            asked.tag().map(|tag| Form::Binary { tag, key })
        }
        _ => None,
    }
}
