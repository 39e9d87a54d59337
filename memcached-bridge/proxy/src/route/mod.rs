//! Routes: one listening address that spreads keys over several pools by key prefix.
//!
//! A *destination* is the pool, or group of pools, that serves one prefix. Each key goes to the destination of its longest matching prefix,
//! or to `default`. A multi-get is split among the pools of its keys. `flush_all`, `verbosity` and `stats` go to every pool of the route.
//! Keys are never rewritten.
//!
//! # More than one pool for a key
//!
//! A destination may name failover pools. A request goes to the first pool whose server for the key is not known to be down, and to the
//! next pool if that server fails. With `failover_on_miss`, a miss also goes on to the next pool. Values in a failover pool get a TTL of at
//! most `failover_ttl`. A write deletes its key in the other pools.
//!
//! A destination may name replica pools. The nearest replica that is up answers reads, unless the [fastest](Reads::Fastest) is configured
//! to. A write goes to all replicas that are up, and its client gets a reply when all have answered or failed: see `replicas` and
//! `decider`. One acknowledgement is enough, unless [`require_all_copies`](Destination::require_all_copies) is set. Replicas can differ
//! after concurrent writes of a key.
//! With `failover_on_miss`, a key that one replica lacks is copied to it from another: see `refill`.
//!
//! A destination may name an older pool, from which [missing items are copied](Destination::warm_from). The module `warm` explains how, and
//! why this does not bring back deleted items.
//!
//! With any of these, no read returns a value from before a write that this node has acknowledged. A server that misses a write gets a delete
//! of the key before it is asked for it again: see `missed`.
//!
//! Pools may share servers. If several pools of a destination map a key to the same server, they count as one replica: see `overlap`.
//!
//! | module | what it is |
//! |---|---|
//! | `prefixes` | the longest prefix of a key |
//! | `dispatch` | starts a request whose destination has several pools |
//! | `attempt` | a request that is sent to several pools in turn |
//! | `replicas`, `commands` | writes to all replicas, and the commands that routes send |
//! | `decider` | chooses the replica that checks conditional writes, and the reads that may use a nearer one |
//! | `split` | fails over the keys of a multi-get |
//! | `uploads` | streams large values to all replicas |
//! | `balance` | sends reads to the fastest replica |
//! | `missed` | records which servers miss a write |
//! | `agree` | finds and repairs replicas that may differ |
//! | `refill` | copies an item to a replica that lacks it |
//! | `stale` | writes that store a stale item on all replicas |
//! | `overlap` | servers that belong to several pools of a destination |
//! | `warm` | a pool that is filled from an older one |
//! | `clear` | writes to a pool that is being filled, which delete their key in the older pool |
//! | `shadow` | mirrors a sample of requests to another pool |
//! | `counters` | the counters of a route |

mod agree;
mod attempt;
mod balance;
mod clear;
mod commands;
mod counters;
mod decider;
mod dispatch;
mod missed;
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

/// The configuration of a route. It names pools by their index in the list that the [`Proxy`](crate::Proxy) was created with.
#[derive(Clone, Debug)]
pub struct Route {
    /// The route's name in metrics and on the admin page.
    pub name: String,
    /// The destination of keys that match no prefix.
    pub default: Destination,
    /// Distinct prefixes, each with its destination. A key uses the longest prefix that it begins with.
    pub prefixes: Vec<(Vec<u8>, Destination)>,
    /// The limits for the route's clients.
    pub limits: ClientLimits,
    /// The users and passwords with which clients must log in, or `None` if no login is needed.
    pub credentials: Option<Arc<Credentials>>,
}

/// The pools that serve the keys of one prefix, and their roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    /// The primary pool. With replicas, it is the nearest one, which answers reads.
    pub pool: u16,
    /// The pools that store further replicas of each key, the nearest first.
    pub replicas: Vec<u16>,
    /// `pool` and all `replicas`, in order of priority for conditional writes, such as `add` or `cas`. The first one that is up checks the
    /// condition. If this list is empty, the order is `pool`, then `replicas`. The list is ignored with [`Reads::Fastest`] or
    /// `failover_on_miss`.
    pub deciding_order: Vec<u16>,
    /// Whether a write is refused while any replica is down, and fails unless all replicas acknowledge it.
    pub require_all_copies: bool,
    /// The policy that chooses the replica for a read.
    pub reads: Reads,
    /// An older pool from which missing items are copied into `pool`. It cannot be combined with replicas or failover.
    pub warm_from: Option<u16>,
    /// A pool that gets a copy of the requests for a sample of the keys.
    pub shadow: Option<Shadow>,
    /// The pools that are tried in turn when the key's server fails.
    pub failover: Vec<u16>,
    /// The maximum TTL of an item that is stored in a failover pool.
    pub failover_ttl: Option<MaxTtl>,
    /// Whether a miss is retried in the next pool. If a replica misses and another has the item, the item is copied to the one that missed.
    /// Each replica pool must then [track its writes](crate::Pool::cache), to detect concurrent ones.
    pub failover_on_miss: bool,
}

/// The policy that chooses the replica for a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reads {
    /// The nearest replica that is up answers.
    #[default]
    Nearest,
    /// The fastest replica answers. Each replica pool must [track its writes](crate::Pool::cache), to detect concurrent ones.
    Fastest,
}

impl Destination {
    /// Returns a destination that has only `pool`.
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

    /// Returns all pools that may store the destination's keys, except the shadow pool, which only gets mirrored requests.
    fn pools(&self) -> impl Iterator<Item = u16> + '_ {
        self.chain().chain(self.warm_from)
    }

    /// Returns `pool` followed by the further replicas.
    fn all_replicas(&self) -> impl Iterator<Item = u16> + '_ {
        std::iter::once(self.pool).chain(self.replicas.iter().copied())
    }

    /// Whether an item that is missing in one replica is copied to it from another replica.
    fn refills(&self) -> bool {
        self.failover_on_miss && !self.replicas.is_empty()
    }

    /// Whether the proxy detects concurrent writes, after which replicas may differ, and then deletes the key in all replicas but one.
    fn is_tracked(&self) -> bool {
        self.reads == Reads::Fastest || self.refills()
    }

    /// Whether the proxy may resend or delay a request to this destination, so that a later request could overtake it.
    fn may_reorder(&self) -> bool {
        self.is_tracked() || self.warm_from.is_some()
    }

    /// Returns the number of acknowledgements that a write to `replicas` replicas needs.
    fn acks_needed(&self, replicas: usize) -> usize {
        if self.require_all_copies { replicas } else { 1 }
    }

    /// Whether a miss is returned to the client without trying another pool. If not, the proxy must not answer with a cached miss, and it
    /// sends each key of a multi-get as a separate request.
    pub(crate) fn is_miss_final(&self) -> bool {
        self.warm_from.is_none() && !self.failover_on_miss
    }

    /// Whether the destination has only one pool.
    fn is_plain(&self) -> bool {
        self.replicas.is_empty()
            && self.failover.is_empty()
            && self.warm_from.is_none()
            && self.shadow.is_none()
    }
}

/// The state of a route that all threads share.
#[derive(Debug)]
pub struct SharedRoute {
    name: String,
    prefixes: Prefixes,
    /// The destination of each prefix, then the default destination. After those come duplicates for reads that list the nearest replica
    /// first, for the destinations whose conditional writes use another replica order.
    destinations: Vec<Destination>,
    /// For each prefix, and last for the default, the index in `destinations` of the entry that serves reads.
    for_reads: Vec<u16>,
    /// The distinct pools of all destinations, without shadows.
    pools: Vec<u16>,
    /// The distinct pools of all destinations, including shadows.
    all: Vec<u16>,
    /// The replica pools in which the proxy records the keys that may be outdated. Each pool is listed once.
    tracked: Vec<u16>,
    /// The distinct pools of the destinations with several pools. The proxy lists the writes that their servers miss.
    with_missed_lists: Vec<u16>,
    /// Whether the proxy may resend or delay some requests of this route, so that a later request could overtake them.
    may_reorder: bool,
    has_shadow: bool,
    /// The number of `flush_all` commands that all threads have sent through this route. A thread uses it to detect a flush that races with
    /// its writes. It stays 0 if `tracked` is empty.
    flushes: AtomicU64,
    frontend: Arc<Frontend>,
    /// Each thread's latest snapshot of its [`RouteCounters`], which other threads can read.
    threads: Vec<Arc<Published>>,
}

impl SharedRoute {
    /// Creates the shared state of `route` for `threads` threads.
    pub fn new(route: Route, threads: usize) -> Arc<Self> {
        let Route { name, default, prefixes, limits, credentials } = route;
        let (prefixes, mut destinations): (Vec<Vec<u8>>, Vec<Destination>) = prefixes.into_iter().unzip();
        destinations.push(default);
        let for_reads = decider::separate_reads(&mut destinations);
        let pools = distinct(destinations.iter().flat_map(Destination::pools));
        let shadows = distinct(destinations.iter().filter_map(|destination| Some(destination.shadow?.pool)));
        let tracked = destinations.iter().filter(|destination| destination.is_tracked());
        let several = destinations.iter().filter(|destination| destination.has_several_pools());
        Arc::new(Self {
            name,
            prefixes: Prefixes::new(prefixes),
            may_reorder: destinations.iter().any(Destination::may_reorder),
            has_shadow: !shadows.is_empty(),
            tracked: distinct(tracked.flat_map(Destination::all_replicas)),
            with_missed_lists: distinct(several.flat_map(Destination::pools)),
            destinations,
            for_reads,
            all: distinct(pools.iter().copied().chain(shadows)),
            pools,
            flushes: AtomicU64::new(0),
            frontend: Frontend::new(limits, credentials),
            threads: (0..threads).map(|_| Published::new::<RouteCounters>()).collect(),
        })
    }

    /// Returns each thread's latest snapshot of its [`RouteCounters`].
    pub fn threads(&self) -> &[Arc<Published>] {
        &self.threads
    }

    /// Returns the route's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the users and passwords with which clients must log in, if a login is needed.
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

    /// Returns the pool that answers reads of keys that match no prefix.
    pub(crate) fn default_pool(&self) -> u16 {
        self.destinations[usize::from(self.for_reads[self.for_reads.len() - 1])].pool
    }

    /// Whether the proxy records possibly outdated keys for any replica pool of this route.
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

/// A key, and the first pool to which its request is sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoutedKey<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) pool_lane: PoolLane,
    /// The key's destination, if that has more than one pool.
    pub(crate) destination: Option<DestinationId>,
    /// The position of the chosen pool in the destination's failover order: first the replicas, then the failover pools.
    pub(crate) chain_index: usize,
    /// The key's hash, set after a lookup in the proxy's cache has missed. It is `None` if no lookup was made.
    pub(crate) missed_hash: Option<u64>,
}

/// The result of matching a key against a client's route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// The key belongs to a single pool.
    Pool(PoolLane),
    /// The key belongs to a destination with several pools.
    Destination(DestinationId),
}

/// One thread's state for a route.
#[derive(Debug)]
pub(crate) struct LocalRoute {
    pub(crate) shared: Arc<SharedRoute>,
    pub(crate) counters: RouteCounters,
    view: Arc<Published>,
    overlap: Overlap,
    pub(crate) balance: Balance,
    /// The route's count of `flush_all` commands when this thread last read it. A higher count means that a flush has been sent since.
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

    /// Updates the thread's hash rings for all pools of the route.
    pub(crate) fn adopt_rings(&self, pools: &mut [LocalPool]) {
        self.shared.all.iter().for_each(|pool| pools[usize::from(*pool)].adopt_ring());
    }
}

/// The routes of a thread, and its attempts: the requests in progress that may be sent to several pools in turn.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    pub(crate) table: Vec<LocalRoute>,
    pub(crate) attempts: SlotMap<AttemptId, Attempt>,
    /// The number of items that this thread is currently copying from a `warm_from` pool.
    pub(crate) warming: usize,
    pub(crate) refills: Refills,
    spares: BufferPool,
}

/// Borrows [`Routes`] together with the servers and clients, for the steps of a route that send requests or deliver replies.
pub(crate) struct Router<'a> {
    pub(crate) routes: &'a mut Routes,
    pub(crate) servers: &'a mut Servers,
    pub(crate) clients: &'a mut Clients,

    pub(crate) sink: &'a mut dyn Transmit,
}

impl Routes {
    /// Chooses the pool to which a client's `request` for `key` is sent first. If the key has several pools, that is the first one whose
    /// server is up. A write that goes to all replicas at once always gets the first pool.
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

    /// Returns the pool or destination of a client's `key`. The destination lists its replicas in the order for conditional writes, which
    /// may differ from the order for reads.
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

    /// Returns all pools that answer a client's requests. Shadows are not among them.
    pub(crate) fn pools_of(&self, client: &Client) -> Vec<u16> {
        match client.route {
            None => vec![client.pool],
            Some(route) => self.table[usize::from(route)].shared.pools.clone(),
        }
    }
}
