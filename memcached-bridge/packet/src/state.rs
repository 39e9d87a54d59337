//! What the workers of a pool share, and what they show of themselves.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use fabric_dataplane::allowlist::Allowlist;
use fabric_dataplane::counters::{CounterSet, Published};
use fabric_dataplane::function::WorkerId;
use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::{Coherence, CoherenceLimits, Tracking, WriteId};
use memcached_bridge::hashing::RingError;
use memcached_bridge::hot::WorkerStatus;
use memcached_bridge::members::{Change, Members};

use super::counters::PoolCounters;
use super::kernel::KernelPool;
use super::kernel::upkeep::{RELOAD_PAUSE, Upkeep};
use super::pool::{Pool, Server};
use super::servers::ServerList;

/// A pool as its workers share it.
#[derive(Debug)]
pub struct PoolState {
    pool: Pool,
    address: Address,
    allowed: Allowlist,
    tracking: Tracking,
    /// Locked only to copy or replace the pointer, because workers lock it too.
    servers: Mutex<Arc<ServerList>>,
    /// Grows with each new ring and each new list of servers.
    generation: AtomicU64,
    /// Locked throughout a change of the ring or the servers. Workers never lock it.
    control: Mutex<Control>,
    counters: CounterSet,
    workers: Vec<Arc<WorkerStatus>>,
    kernel: Option<KernelPart>,
}

/// The state of the threads that change a pool.
#[derive(Debug, Default)]
struct Control {
    upkeep: Upkeep,
    /// Replaced lists are kept while a worker has them, so that no worker has to free one.
    retired: Vec<Arc<ServerList>>,
}

/// The kernel's part in a pool, and what it shows.
#[derive(Debug)]
struct KernelPart {
    pool: KernelPool,
    published: Arc<Published>,
    status: Arc<WorkerStatus>,
}

/// The numbers by which packets of the pool are told.
#[derive(Clone, Copy, Debug)]
pub(super) struct Address {
    pub(super) vip: u32,
    pub(super) node: u32,
    pub(super) vlan: u16,
    pub(super) service_port: u16,
    pub(super) upstream_port: u16,
}

impl PoolState {
    /// The shared state of `pool` for `workers` workers. `seed` keys the hash of keys, so that clients cannot choose
    /// colliding ones; take it from the system's random numbers. `kernel` is the kernel's part, if it has one.
    ///
    /// # Errors
    /// If no ring can be built over the pool's servers.
    pub fn new(
        pool: Pool,
        workers: u16,
        seed: u64,
        kernel: Option<KernelPool>,
    ) -> Result<Arc<Self>, RingError> {
        let members = Members::new(&pool.placement, weights(&pool.servers), pool.probing, pool.cache)?;
        let servers = ServerList::new(&pool, pool.servers.clone(), members, workers);
        let mut limits = CoherenceLimits { seed, ..CoherenceLimits::default() };
        if let Some(cache) = pool.cache {
            limits.lease = cache.lease;
            limits.quarantine = 4 * cache.lease;
        }
        limits.shared = pool.shared && pool.cache.is_some();
        let address = Address {
            vip: u32::from(pool.vip),
            node: u32::from(pool.node.ip),
            vlan: pool.vlan.unwrap_or(0),
            service_port: pool.service_port,
            upstream_port: pool.upstream_port,
        };
        let mut control = Control::default();
        // The list of servers counts the requests.
        let status = |_| Arc::new(WorkerStatus::new(0));
        let epochs = kernel.as_ref().and_then(KernelPool::epochs);
        let kernel = kernel.map(|kernel| {
            control.upkeep.update(&kernel, &servers, Nanos(0));
            let (published, status) = (Published::new::<PoolCounters>(), status(workers));
            KernelPart { pool: kernel, published, status }
        });
        Ok(Arc::new(Self {
            address,
            allowed: Allowlist::new(&pool.clients),
            tracking: Tracking::new(&pool.name, limits, epochs),
            servers: Mutex::new(Arc::new(servers)),
            generation: AtomicU64::new(0),
            control: Mutex::new(control),
            counters: CounterSet::new::<PoolCounters>("pool", Some(&pool.name), workers.into()),
            workers: (0..workers).map(status).collect(),
            kernel,
            pool,
        }))
    }

    /// The pool's configuration.
    pub fn pool(&self) -> &Pool {
        &self.pool
    }

    /// Epochs and writes in flight.
    pub fn coherence(&self) -> &Arc<Coherence> {
        &self.tracking.coherence
    }

    /// What others on the node need to touch the pool, too.
    pub fn tracking(&self) -> &Tracking {
        &self.tracking
    }

    /// Returns the current servers.
    pub fn servers(&self) -> Arc<ServerList> {
        Arc::clone(&lock(&self.servers))
    }

    #[inline]
    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// How many workers serve the pool.
    pub fn workers(&self) -> u16 {
        self.workers.len() as u16
    }

    /// What worker `worker` publishes.
    ///
    /// # Panics
    /// If there is no such worker.
    pub fn of_worker(&self, worker: WorkerId) -> (Arc<Published>, Arc<WorkerStatus>) {
        (self.counters.of_worker(worker), Arc::clone(&self.workers[usize::from(worker.0)]))
    }

    /// The counters of all workers.
    pub fn counters(&self) -> &CounterSet {
        &self.counters
    }

    /// Returns the kernel's part, if it has one.
    pub fn kernel(&self) -> Option<&KernelPool> {
        self.kernel.as_ref().map(|part| &part.pool)
    }

    /// Returns what each worker publishes, and what the kernel does, with their names.
    pub fn published(&self) -> impl Iterator<Item = (String, &Published, &WorkerStatus)> {
        let workers = self.counters.workers.iter().zip(&self.workers).enumerate();
        let workers = workers.map(|(id, (published, status))| (id.to_string(), &**published, &**status));
        let kernel = self.kernel.as_ref().map(|part| {
            let mut control = lock(&self.control);
            control.upkeep.collect(&part.pool, &self.servers(), self.workers());
            part.pool.publish(&part.published);
            ("kernel".to_owned(), &*part.published, &*part.status)
        });
        workers.chain(kernel)
    }

    /// Puts the keys of dead servers to the others, and gives them back to those that have returned. Not for a worker.
    /// Returns the changes, and the list that their indexes refer to.
    pub fn apply_members(&self, now: Nanos) -> (Vec<Change>, Arc<ServerList>) {
        let Control { upkeep, retired } = &mut *lock(&self.control);
        retired.retain(|list| Arc::strong_count(list) > 1);
        let servers = self.servers();
        // Nobody may be sent to a server by the old ring once a write can have gone to another by the new one.
        let retire = || {
            self.kernel().into_iter().for_each(|kernel| upkeep.pause(kernel, now));
            self.generation.fetch_add(1, Ordering::Release);
        };
        let changes = servers.members().apply(self.coherence(), now, retire);
        if let Some(kernel) = self.kernel() {
            upkeep.update(kernel, &servers, now);
        }
        (changes, servers)
    }

    /// Replaces the servers. Each request that arrives after this call goes to the new ones. Not for a worker, nor for two threads at once.
    ///
    /// The cache is invalidated, because keys move to other machines. The epochs, the writes in flight and the leases of other nodes stay,
    /// because they are kept by key. The XDP program pauses until a later [`apply_members`](Self::apply_members).
    ///
    /// If the pool is served over TCP too, `members` are the ones that the proxy has for these servers.
    ///
    /// # Errors
    /// If no ring can be built over `servers`. Nothing changes then.
    pub fn replace_servers(
        &self,
        servers: Vec<Server>,
        members: Option<Arc<Members>>,
        now: Nanos,
    ) -> Result<(), RingError> {
        let old = self.servers();
        let members = match members {
            Some(members) => members,
            None => old.members().successor(weights(&servers), self.coherence(), now)?,
        };
        if old.configured() == servers && Arc::ptr_eq(old.members(), &members) {
            return Ok(());
        }
        let mut new = ServerList::new(&self.pool, servers, members, self.workers());
        let Control { upkeep, retired } = &mut *lock(&self.control);
        new.inherit(&old, now);
        if let Some(kernel) = self.kernel() {
            upkeep.pause(kernel, now + RELOAD_PAUSE);
            upkeep.collect(kernel, &old, self.workers());
        }
        *lock(&self.servers) = Arc::new(new);
        self.generation.fetch_add(1, Ordering::Release);
        self.coherence().bump_pool();
        retired.push(old);
        Ok(())
    }

    pub(super) fn address(&self) -> &Address {
        &self.address
    }

    #[inline]
    pub(super) fn hash(&self, key: &[u8]) -> u64 {
        self.tracking.hasher.hash(0, key)
    }

    /// The id of a write: who sent it, and the request id of its UDP frame.
    pub(super) fn write_id(&self, client: u32, port: u16, request_id: u16) -> WriteId {
        self.coherence().write_id(Ipv4Addr::from_bits(client).into(), port, u64::from(request_id), 0)
    }

    #[inline]
    pub(super) fn allows(&self, client: u32) -> bool {
        self.allowed.allows(client)
    }

    /// Whether a sender uses the virtual address, or the address and ports from which the node asks servers.
    #[inline]
    pub(super) fn poses_as_node(&self, ip: u32, port: u16) -> bool {
        let own_port = port.wrapping_sub(self.address.upstream_port) < self.workers();
        ip == self.address.vip || (ip == self.address.node && own_port)
    }
}

fn weights(servers: &[Server]) -> impl Iterator<Item = (&String, u32)> {
    servers.iter().map(|server| (&server.name, server.weight))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
