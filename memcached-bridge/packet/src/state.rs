//! What the workers of a pool share, and what they show of themselves.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fabric_dataplane::allowlist::Allowlist;
use fabric_dataplane::counters::{CounterSet, Published};
use fabric_dataplane::function::WorkerId;
use fabric_dataplane::packet::ethernet::MacAddr;
use fabric_dataplane::packet::udp4::{IP_AND_UDP, Udp4};
use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::{Coherence, CoherenceLimits, Tracking, WriteId};
use memcached_bridge::hashing::{MemberIndex, RingError};
use memcached_bridge::hot::WorkerStatus;
use memcached_bridge::members::{Change, Members};

use super::counters::PoolCounters;
use super::kernel::KernelPool;
use super::pool::Pool;

/// A pool as its workers share it.
#[derive(Debug)]
pub struct PoolState {
    pool: Pool,
    address: Address,
    allowed: Allowlist,
    macs: Vec<MacAddr>,
    /// One bit for each value of the last six bits of the servers' MACs: most frames are told apart by it.
    mac_filter: u64,
    tracking: Tracking,
    members: Arc<Members>,
    counters: CounterSet,
    workers: Vec<Arc<WorkerStatus>>,
    kernel: Option<KernelPart>,
}

/// The kernel's part in a pool, and what it shows.
#[derive(Debug)]
struct KernelPart {
    pool: KernelPool,
    /// Whether all requests go to the workers, because of a dead server.
    is_closed: AtomicBool,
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
        let servers = pool.servers.iter().map(|server| (&server.name, server.weight));
        let members = Members::new(&pool.placement, servers, pool.probing, pool.cache)?;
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
        let macs: Vec<MacAddr> = pool.servers.iter().map(|server| server.mac).collect();
        let status = |_| Arc::new(WorkerStatus::new(pool.servers.len()));
        let epochs = kernel.as_ref().and_then(KernelPool::epochs);
        let kernel = kernel.map(|kernel| {
            kernel.set_ring(&members.ring());
            let (published, status) = (Published::new::<PoolCounters>(), status(workers));
            KernelPart { pool: kernel, is_closed: AtomicBool::new(false), published, status }
        });
        Ok(Arc::new(Self {
            address,
            allowed: Allowlist::new(&pool.clients),
            mac_filter: macs.iter().fold(0, |filter, mac| filter | filter_bit(&mac.0)),
            macs,
            tracking: Tracking::new(&pool.name, limits, epochs),
            members,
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

    /// Liveness of the servers, and the ring.
    pub fn members(&self) -> &Arc<Members> {
        &self.members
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
    pub(super) fn kernel(&self) -> Option<&KernelPool> {
        self.kernel.as_ref().map(|part| &part.pool)
    }

    /// Returns what each worker publishes, and what the kernel does, with their names.
    pub fn published(&self) -> impl Iterator<Item = (String, &Published, &WorkerStatus)> {
        let workers = self.counters.workers.iter().zip(&self.workers).enumerate();
        let workers = workers.map(|(id, (published, status))| (id.to_string(), &**published, &**status));
        let kernel = self.kernel.as_ref().map(|part| {
            part.pool.publish(&part.published, &part.status);
            ("kernel".to_owned(), &*part.published, &*part.status)
        });
        workers.chain(kernel)
    }

    /// Puts the keys of dead servers to the others, and gives them back to those that have returned. Not for a worker.
    pub fn apply_members(&self, now: Nanos) -> Vec<Change> {
        let generation = self.members.generation();
        // Nobody may be sent to a server by the old ring once a write can have gone to another by the new one.
        let close = || self.kernel().into_iter().for_each(KernelPool::close);
        let changes = self.members.apply(self.coherence(), now, close);
        if let Some(KernelPart { pool: kernel, is_closed, .. }) = &self.kernel {
            // The kernel would send requests to dead servers of its ring.
            let closes = (0..self.macs.len())
                .any(|server| !self.may_ask(MemberIndex(server as u16)) && !self.members.is_ejected(server));
            let was_closed = is_closed.swap(closes, Ordering::Relaxed);
            if closes {
                kernel.close();
            } else if was_closed || self.members.generation() != generation {
                kernel.set_ring(&self.members.ring());
            }
        }
        changes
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

    /// Whether a reply with `payload` bytes after the UDP header keeps the amplification limit, IP headers counted.
    pub(super) fn within_limit(&self, request: &Udp4, payload: usize) -> bool {
        let received = (request.end - request.l3) as f64;
        (payload + IP_AND_UDP) as f64 <= self.pool.amplification_limit * received
    }

    /// Whether no requests may go to dead servers, because these are to be emptied first, and there are some.
    #[inline]
    pub(super) fn spares_dead_servers(&self) -> bool {
        self.pool.probing.flush_on_return && !self.members.all_alive()
    }

    /// Whether requests may go to this server now.
    #[inline]
    pub(super) fn may_ask(&self, server: MemberIndex) -> bool {
        !self.spares_dead_servers() || self.members.is_alive(usize::from(server.0))
    }

    #[inline]
    pub(super) fn server_mac(&self, server: MemberIndex) -> MacAddr {
        self.macs[usize::from(server.0)]
    }

    /// The first server that lives: for requests that any server can answer.
    pub(super) fn any_server(&self) -> MemberIndex {
        let index = (0..self.macs.len()).find(|index| self.members.is_alive(*index)).unwrap_or(0);
        MemberIndex(index as u16)
    }

    pub(super) fn servers(&self) -> impl Iterator<Item = MemberIndex> + use<> {
        (0..self.macs.len() as u16).map(MemberIndex)
    }

    pub(super) fn is_server(&self, mac: &[u8; 6]) -> bool {
        self.mac_filter & filter_bit(mac) != 0 && self.macs.iter().any(|server| server.0 == *mac)
    }
}

fn filter_bit(mac: &[u8; 6]) -> u64 {
    1 << (mac[5] & 63)
}
