//! Routes: one address for the keys of several pools.
//!
//! A client of a route is served as one of a pool is, but for the question whose keys it asks for: each key goes where the
//! longest of the route's prefixes that it begins with leads, and where `default` does if there is none. A get of keys of
//! several pools is gathered from all of them; `flush_all`, `verbosity` and `stats` are for every pool that the route leads
//! to. Keys are not changed on their way.
//!
//! # More than one pool for a key
//!
//! A destination may name pools to fail over to. The first of its pools whose server of the key is not known to be down is
//! asked, and the next one if that server fails; misses lead on if `failover_on_miss` says so. Values that are stored at a
//! pool failed over to live for `failover_ttl` at most, since nobody deletes them there once the first pool is back; a delete
//! goes to all pools of the destination while these are up. A pool that was down returns with the values it had.
//!
//! A destination may name replicas. Reads are answered by the nearest copy that is up, or by the [fastest](Reads::Fastest). A write goes to all copies that are up,
//! and its client is told when all of them have answered or failed; `copies` and `decider` say which copy decides what. One acknowledgement is
//! enough, unless [`require_all_copies`](Destination::require_all_copies) is set. Copies differ after one was down, and when two
//! clients write a key at the same time. While all copies are up no read returns a value from before an acknowledged write.
//! With `failover_on_miss`, a replica that lacks a key is refilled from the others; see `refill`.
//!
//! A destination may name an older pool to be [filled from](Destination::warm_from); `warm` says how, and why no deleted value
//! stays.
//!
//! Pools may share servers. A server that has a key in several pools of its destination counts as one copy; see `overlap`.
//!
//! | module | what it is |
//! |---|---|
//! | `prefixes` | the longest prefix of a key |
//! | `several` | a request whose key several pools may have |
//! | `attempt` | a request that is asked of several pools in turn |
//! | `copies`, `form` | writes to several copies, and what those get that follow |
//! | `decider` | the deciding replica, and the reads that may use a nearer one |
//! | `split` | lines of gets whose server failed |
//! | `uploads` | large values to several copies |
//! | `balance` | reads for the copy that answers fastest |
//! | `agree` | copies that may differ, and how they agree again |
//! | `refill` | a replica that lacks a key gets it from another one |
//! | `stale` | writes that store a stale item on all replicas |
//! | `overlap` | servers that several pools of a destination have |
//! | `warm` | a pool that is filled from an older one |
//! | `clear` | writes to such a pool, which delete their key in the older one |
//! | `shadow` | a sample of requests for another pool |
//! | `counters` | what is counted |

mod agree;
mod attempt;
mod balance;
mod clear;
mod commands;
mod counters;
mod decider;
mod dispatch;
mod overlap;
mod prefixes;
mod refill;
mod replicas;
mod shadow;
mod split;
mod stale;
mod uploads;
mod warm;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use fabric_dataplane::counters::Published;
use memcached_bridge::login::credentials::Credentials;
use memcached_bridge::protocol::Request;
use slotmap::SlotMap;

use crate::buffer::BufferPool;
use crate::clients::Clients;
use crate::clients::client::{Client, Transmit};
use crate::frontend::Frontend;
use crate::limits::{ClientLimits, MaxTtl};
use crate::servers::server::LocalPool;
use crate::servers::{PoolLane, Servers};

use balance::Balance;
use overlap::Overlap;
use prefixes::Prefixes;
use refill::Refills;

pub(crate) use attempt::{Attempt, AttemptId, DestinationId, PieceAction};
#[cfg(test)]
pub(crate) use balance::Rule;
pub(crate) use commands::is_addition;
pub use counters::RouteCounters;
pub use overlap::canonical_address;
pub use shadow::{Shadow, Share};

/// Where a route's keys go. Pools go by their index in the order in which the [`Proxy`](crate::Proxy) is given them.
#[derive(Clone, Debug)]
pub struct Route {
    /// Its name in counters and on the admin page.
    pub name: String,
    /// Where keys go that begin with none of the prefixes.
    pub default: Destination,
    /// Prefixes, none twice, and where keys go that begin with them: the longest counts.
    pub prefixes: Vec<(Vec<u8>, Destination)>,
    /// What its clients may do.
    pub limits: ClientLimits,
    /// Who is served, if not everybody: clients speak binary then, and authenticate themselves first.
    pub credentials: Option<Arc<Credentials>>,
}

/// Where a key goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    /// The pool that has it: with replicas the nearest, by which reads are answered.
    pub pool: u16,
    /// Pools that have copies of it, the next nearest first.
    pub replicas: Vec<u16>,
    /// `pool` and all `replicas`, in the order in which they decide conditional writes. They decide as they are listed if this is empty,
    /// and with [`Reads::Fastest`] or `failover_on_miss`.
    pub deciding_order: Vec<u16>,
    /// Whether a write is refused while a copy is down, and fails if one does not acknowledge it.
    pub require_all_copies: bool,
    /// Which copy answers reads.
    pub reads: Reads,
    /// An older pool, which is asked for what `pool` does not have: it is added there. Only without the others below and above.
    pub warm_from: Option<u16>,
    /// Where a sample of its requests goes, too.
    pub shadow: Option<Shadow>,
    /// The pools that are asked in turn when its server fails.
    pub failover: Vec<u16>,
    /// How long at most an item lives that is stored in one of these.
    pub failover_ttl: Option<MaxTtl>,
    /// Whether a key that one does not have is asked of the next, too. A replica then gets the item, and each needs a cache: it counts writes.
    pub failover_on_miss: bool,
}

/// Which copy of a key answers reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reads {
    /// The nearest that is up.
    #[default]
    Nearest,
    /// The one that answers fastest. Each pool with copies needs a cache: it counts writes.
    Fastest,
}

impl Destination {
    /// `pool`, and nothing else.
    pub fn of(pool: u16) -> Self {
        Self {
            pool,
            replicas: Vec::new(),
            deciding_order: Vec::new(),
            require_all_copies: false,
            reads: Reads::Nearest,
            warm_from: None,
            shadow: None,
            failover: Vec::new(),
            failover_ttl: None,
            failover_on_miss: false,
        }
    }

    /// The pools that may hold its keys.
    fn pools(&self) -> impl Iterator<Item = u16> + '_ {
        self.chain().chain(self.warm_from)
    }

    /// The pools that have copies of its keys, in the order in which they are asked.
    fn all_replicas(&self) -> impl Iterator<Item = u16> + '_ {
        std::iter::once(self.pool).chain(self.replicas.iter().copied())
    }

    /// Whether a replica that lacks a key gets it from another one.
    fn refills(&self) -> bool {
        self.failover_on_miss && !self.replicas.is_empty()
    }

    /// Whether the node tracks the keys in which its copies may differ: see `agree`.
    fn is_tracked(&self) -> bool {
        self.reads == Reads::Fastest || self.refills()
    }

    /// Whether a request may be sent again or late, so that a later one could overtake it: see `balance`.
    fn may_reorder(&self) -> bool {
        self.is_tracked() || self.warm_from.is_some()
    }

    /// How many of so many copies have to acknowledge a write.
    fn acks_needed(&self, replicas: usize) -> usize {
        if self.require_all_copies { replicas } else { 1 }
    }

    /// Whether a miss ends a read. Only then may a cached miss answer it, and may a multi-get ask a server for several keys in one line.
    pub(crate) fn is_miss_final(&self) -> bool {
        self.warm_from.is_none() && !self.failover_on_miss
    }

    /// Whether its keys are asked of one pool alone.
    fn is_plain(&self) -> bool {
        self.replicas.is_empty()
            && self.failover.is_empty()
            && self.warm_from.is_none()
            && self.shadow.is_none()
    }
}

/// A route as threads share it.
#[derive(Debug)]
pub struct SharedRoute {
    name: String,
    prefixes: Prefixes,
    /// In the order of the prefixes, then the default, then those that only serve reads: see `decider`.
    destinations: Vec<Destination>,
    /// The index of the destination that serves reads, for each prefix and then for the default.
    for_reads: Vec<u16>,
    /// The pools that it leads to, none twice.
    pools: Vec<u16>,
    /// The same with shadows.
    all: Vec<u16>,
    /// The copies of tracked destinations, none twice.
    tracked: Vec<u16>,
    /// The copies of destinations that refill, none twice.
    refilled: Vec<u16>,
    /// Whether one of its destinations [may reorder](Destination::may_reorder) requests.
    may_reorder: bool,
    has_shadow: bool,
    /// How often all threads together have flushed them.
    flushes: AtomicU64,
    frontend: Arc<Frontend>,
    /// By thread: [`RouteCounters`].
    threads: Vec<Arc<Published>>,
}

impl SharedRoute {
    /// The shared state of `route` for `threads` threads.
    pub fn new(route: Route, threads: usize) -> Arc<Self> {
        let Route { name, default, prefixes, limits, credentials } = route;
        let (prefixes, mut destinations): (Vec<Vec<u8>>, Vec<Destination>) = prefixes.into_iter().unzip();
        destinations.push(default);
        let for_reads = decider::separate_reads(&mut destinations);
        let pools = distinct(destinations.iter().flat_map(Destination::pools));
        let shadows = distinct(destinations.iter().filter_map(|destination| Some(destination.shadow?.pool)));
        let replicas_where = |condition: fn(&Destination) -> bool| {
            distinct(
                destinations
                    .iter()
                    .filter(|destination| condition(destination))
                    .flat_map(Destination::all_replicas),
            )
        };
        Arc::new(Self {
            name,
            prefixes: Prefixes::new(prefixes),
            may_reorder: destinations.iter().any(Destination::may_reorder),
            has_shadow: !shadows.is_empty(),
            tracked: replicas_where(Destination::is_tracked),
            refilled: replicas_where(Destination::refills),
            destinations,
            for_reads,
            all: distinct(pools.iter().copied().chain(shadows)),
            pools,
            flushes: AtomicU64::new(0),
            frontend: Frontend::new(limits, credentials),
            threads: (0..threads).map(|_| Published::new::<RouteCounters>()).collect(),
        })
    }

    /// What each thread has counted.
    pub fn threads(&self) -> &[Arc<Published>] {
        &self.threads
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Who is served, if not everybody.
    pub fn credentials(&self) -> Option<&Arc<Credentials>> {
        self.frontend.credentials.as_ref()
    }

    /// Returns all pools that the route's requests may reach, shadows included.
    pub(crate) fn all(&self) -> &[u16] {
        &self.all
    }

    pub(crate) fn frontend(&self) -> &Arc<Frontend> {
        &self.frontend
    }

    /// The pool of keys of no prefix.
    pub(crate) fn default_pool(&self) -> u16 {
        self.destinations[usize::from(self.for_reads[self.for_reads.len() - 1])].pool
    }

    /// Whether one of its destinations is tracked.
    fn is_tracked(&self) -> bool {
        !self.tracked.is_empty()
    }

    fn destination_of(&self, key: &[u8]) -> usize {
        self.prefixes.longest_of(key).unwrap_or(self.for_reads.len() - 1)
    }
}

/// Returns the pools in ascending order, each once.
fn distinct(pools: impl Iterator<Item = u16>) -> Vec<u16> {
    Vec::from_iter(BTreeSet::from_iter(pools))
}

/// A key, and the pool that is asked for it first.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoutedKey<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) pool_lane: PoolLane,
    /// The key's destination, if that has more than one pool.
    pub(crate) destination: Option<DestinationId>,
    /// The position of the pool in the destination's [chain](Destination::chain).
    pub(crate) chain_index: usize,
    /// The hash of the key, once it has missed the cache. It stays `None` if the cache cannot answer the request.
    pub(crate) missed_hash: Option<u64>,
}

/// Where a key goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// To one pool.
    Pool(PoolLane),
    /// To this destination of several.
    Destination(DestinationId),
}

/// A thread's part of a route.
#[derive(Debug)]
pub(crate) struct LocalRoute {
    pub(crate) shared: Arc<SharedRoute>,
    pub(crate) counters: RouteCounters,
    view: Arc<Published>,
    overlap: Overlap,
    pub(crate) balance: Balance,
    /// The flushes that this thread has heeded.
    flushes: u64,
}

impl LocalRoute {
    pub(crate) fn new(shared: Arc<SharedRoute>, thread: u16, pools: &[LocalPool]) -> Self {
        let view = Arc::clone(&shared.threads[usize::from(thread)]);
        let overlap = Overlap::new(&shared, pools.iter().map(|local_pool| local_pool.shared.pool()));
        let servers = pools.iter().map(|local_pool| local_pool.servers.len());
        let balance = Balance::new(servers, u64::from(thread) + 1);
        let flushes = shared.flushes.load(Ordering::Acquire);
        Self { shared, counters: RouteCounters::default(), view, overlap, balance, flushes }
    }

    pub(crate) fn publish(&self) {
        self.view.publish(&self.counters);
    }

    /// Adopts the rings in force of the pools that it leads to.
    pub(crate) fn adopt_rings(&self, pools: &mut [LocalPool]) {
        self.shared.all.iter().for_each(|pool| pools[usize::from(*pool)].adopt_ring());
    }
}

/// The routes of a thread, and its requests that may be asked elsewhere.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    pub(crate) table: Vec<LocalRoute>,
    pub(crate) attempts: SlotMap<AttemptId, Attempt>,
    /// Attempts that wait for an older pool.
    pub(crate) warming: usize,
    pub(crate) refills: Refills,
    spares: BufferPool,
}

/// [`Routes`] with the parts that they borrow for a step that concerns a client.
pub(crate) struct Router<'a> {
    pub(crate) routes: &'a mut Routes,
    pub(crate) servers: &'a mut Servers,
    pub(crate) clients: &'a mut Clients,

    pub(crate) sink: &'a mut dyn Transmit,
}

impl Routes {
    /// Returns the pool that gets a client's `request` for `key` first. Of several pools, that is the first one whose server is up.
    #[inline]
    pub(crate) fn route_key<'a>(
        &self,
        servers: &Servers,
        client: &Client,
        request: &Request<'_>,
        key: &'a [u8],
    ) -> RoutedKey<'a> {
        let (pool_lane, destination, chain_index) = match self.target_for(servers, client, request, key) {
            Target::Pool(pool_lane) => (pool_lane, None, 0),
            Target::Destination(id) => {
                let index =
                    if self.goes_to_all_replicas(id, request) { 0 } else { self.first_up(servers, id, key) };
                let pool = self.destination(id).chain_pool(index).unwrap_or(self.destination(id).pool);
                (servers.pool_lane(pool, client.lane), Some(id), index)
            }
        };
        RoutedKey { bytes: key, pool_lane, destination, chain_index, missed_hash: None }
    }

    /// Where a client's `key` goes. Replicas are in the deciding order.
    #[inline]
    pub(crate) fn target_of(&self, servers: &Servers, client: &Client, key: &[u8]) -> Target {
        match client.route {
            None => Target::Pool(PoolLane { pool: client.pool, lane: client.lane }),
            Some(route) => self.target_in_route(servers, route, client.lane, key),
        }
    }

    fn target_in_route(&self, servers: &Servers, route: u16, lane: u8, key: &[u8]) -> Target {
        let shared = &self.table[usize::from(route)].shared;
        let index = shared.destination_of(key);
        let destination = &shared.destinations[index];
        if destination.is_plain() {
            return Target::Pool(servers.pool_lane(destination.pool, lane));
        }
        Target::Destination(DestinationId { route, index: index as u16 })
    }

    /// All pools that a client may ask.
    pub(crate) fn pools_of(&self, client: &Client) -> Vec<u16> {
        match client.route {
            None => vec![client.pool],
            Some(route) => self.table[usize::from(route)].shared.pools.clone(),
        }
    }
}
