//! The configuration of a pool of memcached servers, and the state that all threads share for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use fabric_dataplane::counters::Published;
use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::{Coherence, CoherenceLimits, Tracking};
use memcached_bridge::hashing::{Placement, RingError};
use memcached_bridge::hot::{CacheLimits, WorkerStatus};
use memcached_bridge::login::credentials::Credentials;
use memcached_bridge::members::{Members, Probing, Transport};
use memcached_bridge::protocol::Protocol;

use crate::counters::{ProxyCounters, RequestCounts};
use crate::frontend::Frontend;
use crate::latency;
use crate::latency::Latencies;
use crate::limits::ClientLimits;
use crate::servers::health::Health;
use crate::servers::missed::MissedWrites;
use crate::token::Tokens;

/// One memcached server of a pool.
#[derive(Clone, Debug)]
pub struct Server {
    /// The name that is hashed to place the server on the ring: `host:port` or an alias, as in twemproxy.
    pub name: String,
    /// The server's address. Entries of two pools with the same address are one server. A URL, such as `dns://memcached.example:11211`, is
    /// a placeholder for a list of servers that has not been resolved yet.
    pub address: String,
    /// The server's share of the keys, relative to the weights of the others.
    pub weight: u32,
}

impl Server {
    /// Whether this is only a placeholder for an unresolved list of servers. It cannot be connected to.
    pub fn is_awaited(&self) -> bool {
        self.address.contains("://")
    }
}

/// The timeouts for a server.
#[derive(Clone, Copy, Debug)]
pub struct Deadlines {
    /// The maximum time to establish a connection.
    pub connect: Duration,
    /// The maximum time until the next bytes of an awaited reply.
    pub reply: Duration,
}

/// The configuration of a pool. The node has already validated each field.
#[derive(Clone, Debug)]
pub struct Pool {
    /// The pool's name in metrics and on the admin page.
    pub name: String,
    /// The pool's servers. There is at least one.
    pub servers: Vec<Server>,
    /// The hash function and distribution that map keys to servers.
    pub placement: Placement,
    /// The hot-key cache; `None` switches it off, and with it all tracking of writes. A capacity of 0 keeps only that tracking.
    pub cache: Option<CacheLimits>,
    /// Whether other nodes may serve the pool too. The nodes then tell each other to drop written keys from their caches, through an
    /// [`Agreement`](memcached_bridge::coherence::Agreement) that the module `neighbours` of `memcached-part` maintains.
    pub shared: bool,
    /// The connect and reply timeouts.
    pub deadlines: Deadlines,
    /// The settings for health probes and for ejecting failed servers.
    pub probing: Probing,
    /// The number of shared connections from each thread to each server, at least 1. Clients are spread over them.
    pub lanes: u8,
    /// The limits for the pool's clients.
    pub limits: ClientLimits,
    /// The users and passwords with which clients must log in, or `None` if no login is needed.
    pub credentials: Option<Arc<Credentials>>,
}

impl Pool {
    fn weights(&self) -> impl Iterator<Item = (&String, u32)> {
        self.servers.iter().map(|server| (&server.name, server.weight))
    }
}

/// The state of a pool that all threads share.
#[derive(Debug)]
pub struct SharedPool {
    pool: Pool,
    tracking: Tracking,
    members: Arc<Members>,
    /// Whether the packet path serves the pool too, with the same `members`.
    is_on_path: bool,
    health: Health,
    threads: Vec<ThreadView>,
    frontend: Arc<Frontend>,
    tokens: Arc<Tokens>,
    missed: MissedWrites,
    /// Whether servers are probed by the binary protocol.
    probes_binary: AtomicBool,
}

/// The statistics that one thread publishes for a pool.
#[derive(Clone, Debug)]
pub struct ThreadView {
    /// The published values of the thread's [`ProxyCounters`].
    pub counters: Arc<Published>,
    /// Requests by verb and outcome.
    pub requests: Arc<RequestCounts>,
    /// How long each server took to answer.
    pub latencies: Arc<Latencies>,
    /// The number of requests for each server, and the statistics of the cache.
    pub status: Arc<WorkerStatus>,
}

impl SharedPool {
    /// Creates the shared state of `pool` for `threads` threads. `seed` must be random: it seeds the hash of the cache's tables, so that
    /// clients cannot choose keys that collide.
    ///
    /// # Errors
    /// If no ring can be built over the pool's servers.
    pub fn new(pool: Pool, threads: usize, seed: u64) -> Result<Arc<Self>, RingError> {
        let tracking = Self::own_tracking(&pool, seed);
        let health = Health::new(&pool);
        Self::with(pool, threads, tracking, None, health, None)
    }

    /// Returns a new cache and write tracking for `pool`, which no other part of the node shares.
    pub fn own_tracking(pool: &Pool, seed: u64) -> Tracking {
        let mut limits = CoherenceLimits { seed, ..CoherenceLimits::default() };
        match pool.cache {
            Some(cache) => (limits.lease, limits.quarantine) = (cache.lease, 4 * cache.lease),
            // Without a cache no write is tracked, so the tables can have their minimum size.
            None => (limits.buckets, limits.in_flight) = (1, 1),
        }
        limits.shared = pool.shared && pool.cache.is_some();
        Tracking::new(&pool.name, limits, None)
    }

    /// Creates the shared state of `pool`, which replaces this pool in a reload. Both pools serve clients until the time `apart`, so a write
    /// through either must invalidate the caches of both. If their cache settings rule that out, the new pool caches nothing until `apart`.
    ///
    /// # Errors
    /// If no ring can be built over the pool's servers.
    pub fn successor(&self, pool: Pool, seed: u64, now: Nanos, apart: Nanos) -> Result<Arc<Self>, RingError> {
        let threads = self.threads.len();
        let health = self.health.of_successor(&self.pool, &pool);
        let lease = |pool: &Pool| pool.cache.map(|cache| cache.lease);
        let was_shared = self.coherence().is_shared();
        let keeps_lease = lease(&pool) == lease(&self.pool);
        // A pool without a cache keeps its tracking too, because `warm_from` looks there for a delayed `flush_all`.
        let keeps_tracking = match lease(&pool) {
            Some(_) => pool.shared == was_shared && (was_shared || keeps_lease),
            None => keeps_lease,
        };
        let tracking = if keeps_tracking { self.tracking.clone() } else { Self::own_tracking(&pool, seed) };
        let on_path = self.is_on_path.then(|| self.members.successor(pool.weights(), self.coherence(), now));
        let successor = Self::with(pool, threads, tracking, on_path.transpose()?, health, Some(self))?;
        if !keeps_tracking {
            successor.coherence().close(now, apart);
        }
        let addresses =
            |pool: &Pool| Vec::from_iter(pool.servers.iter().map(|server| server.address.clone()));
        if addresses(&successor.pool) != addresses(&self.pool) {
            successor.coherence().restart_marker(now);
        }
        if self.is_on_path {
            return Ok(successor);
        }
        // Ejected servers stay ejected.
        for (index, server) in successor.pool.servers.iter().enumerate() {
            let was_ejected = || {
                self.pool
                    .servers
                    .iter()
                    .position(|old| old.name == server.name)
                    .is_some_and(|old| self.members.is_ejected(old))
            };
            if !successor.health.is_up(index) && was_ejected() {
                successor.members.mark(index, Transport::Tcp, false);
            }
        }
        successor.members.apply(successor.coherence(), now, || ());
        Ok(successor)
    }

    /// Like [`Self::new`], for a pool that the packet path serves too, with the same clock. Both share `tracking`, so that a write through
    /// either invalidates the caches of both. They also share `members`, which must have the servers of `pool` in their order.
    ///
    /// The proxy only marks servers. The packet path builds the rings, because its program in the kernel must stop before each new one.
    ///
    /// # Errors
    /// If no ring can be built over the pool's servers.
    pub fn on_path(
        pool: Pool,
        threads: usize,
        tracking: Tracking,
        members: Arc<Members>,
    ) -> Result<Arc<Self>, RingError> {
        members.serve_both();
        let health = Health::new(&pool);
        Self::with(pool, threads, tracking, Some(members), health, None)
    }

    fn with(
        pool: Pool,
        threads: usize,
        tracking: Tracking,
        path_members: Option<Arc<Members>>,
        health: Health,
        predecessor: Option<&Self>,
    ) -> Result<Arc<Self>, RingError> {
        let (tokens, missed) = match predecessor {
            Some(old) => (Arc::clone(&old.tokens), old.missed.of_successor(&old.pool, &pool)?),
            None => (Arc::default(), MissedWrites::new(&pool)?),
        };
        let ends = latency::ends(pool.deadlines.reply);
        let view = |_| ThreadView {
            counters: Published::new::<ProxyCounters>(),
            requests: Arc::default(),
            latencies: Arc::new(Latencies::new(pool.servers.len(), Arc::clone(&ends))),
            status: Arc::new(WorkerStatus::new(pool.servers.len())),
        };
        let is_on_path = path_members.is_some();
        let members = match path_members {
            Some(members) => members,
            None => Members::new(&pool.placement, pool.weights(), pool.probing, pool.cache)?,
        };
        Ok(Arc::new(Self {
            members,
            is_on_path,
            health,
            tracking,
            tokens,
            missed,
            threads: (0..threads).map(view).collect(),
            frontend: Frontend::new(pool.limits, pool.credentials.clone()),
            probes_binary: AtomicBool::new(false),
            pool,
        }))
    }

    /// The pool's configuration.
    pub fn pool(&self) -> &Pool {
        &self.pool
    }

    /// Returns the cache and write tracking, which other parts of the node share if they serve the same pool.
    pub fn tracking(&self) -> &Tracking {
        &self.tracking
    }

    /// Returns the state that keeps cached values current: the keys' invalidation counters (epochs), and the writes in flight.
    pub fn coherence(&self) -> &Arc<Coherence> {
        &self.tracking.coherence
    }

    /// Returns which servers are up. A server that is down stays in the hash ring until it is ejected.
    pub fn health(&self) -> &Health {
        &self.health
    }

    /// Returns which servers are ejected, and the hash ring of the remaining servers.
    pub fn members(&self) -> &Arc<Members> {
        &self.members
    }

    /// Whether the packet path serves the pool too, and builds its rings.
    pub(crate) fn is_on_path(&self) -> bool {
        self.is_on_path
    }

    /// The protocol by which servers are probed.
    pub(crate) fn probe_protocol(&self) -> Protocol {
        if self.probes_binary.load(Ordering::Relaxed) { Protocol::Binary } else { Protocol::Text }
    }

    /// Notes that a server does not support a login in `protocol`, so that the next probes use the other protocol. A memcached that requires
    /// a login accepts either text or binary, not both.
    pub(crate) fn probe_without(&self, protocol: Protocol) {
        self.probes_binary.store(protocol == Protocol::Text, Ordering::Relaxed);
    }

    /// Returns the statistics of each thread.
    pub fn threads(&self) -> &[ThreadView] {
        &self.threads
    }

    /// Returns the limits and passwords for clients that connect to the pool itself, and not through a route.
    pub(crate) fn frontend(&self) -> &Arc<Frontend> {
        &self.frontend
    }

    /// Marks this pool's value of `key` as possibly outdated, because the pool is a replica that may differ from the others. If too many keys
    /// are marked, the key's `server` counts as having missed a write instead.
    pub(crate) fn doubt(&self, server: usize, key: &[u8]) {
        if self.tracking.doubts.is_full() {
            self.missed.add(server as u16, key);
        } else {
            self.tracking.doubts.add(self.hash(key), key);
        }
    }

    /// Returns the keys whose writes the servers have missed.
    #[inline]
    pub(crate) fn missed(&self) -> &MissedWrites {
        &self.missed
    }

    pub(crate) fn tokens(&self) -> &Tokens {
        &self.tokens
    }

    #[inline]
    pub(crate) fn hash(&self, key: &[u8]) -> u64 {
        self.tracking.hasher.hash(0, key)
    }
}
