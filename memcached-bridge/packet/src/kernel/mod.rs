//! The kernel's part in a pool: it answers and redirects gets of one key before a worker sees them.
//!
//! `program.c` beside this file runs at the XDP hook of each port that can run it, or at the TC hook of a host's interface. It decides like the worker's `hot_path`, from tables that a
//! [`KernelPool`] keeps in memory that both share. All other packets go to a worker: other commands, long keys, unknown clients or servers. A node
//! without the program works the same, but slower.
//!
//! ```text
//! words of a pool: kind and length of its ring │ node │ gets per sample │ networks │ servers │ counters of each processor │ cells │ counts │ ring │ epochs
//! values:          the slots of each worker, see `hot::kernel`
//! ```
//!
//! **Hot keys.** The worker counts requests to find them. The program counts the recent gets of each key itself, so that the worker gets no
//! cold key. For a few gets of a key it hands one to the worker, marked as a sample in the reserved bytes of memcached's frame.
//! The worker clears the mark.
//!
//! **Writes** go to a worker, which raises the key's epoch before they leave, in memory that the program reads. See
//! [`coherence`](memcached_bridge::coherence).

pub(crate) mod upkeep;

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU64, Ordering};

use fabric_dataplane::counters::Published;
use fabric_dataplane::packet::MacAddr;
use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::CoherenceLimits;
use memcached_bridge::hashing::{KeyHash, MemberIndex, Ring};
use memcached_bridge::hot::Sampler;
use memcached_bridge::hot::kernel::{CELLS_PER_SLOT, MIN_SLOTS, Place, SLOT, Values};

use super::counters::PoolCounters;
use super::pool::{Pool, Server};

/// The compiled program.
pub const PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/program.o"));
/// Pools that the program serves at most: each is one bit of a word.
const MAX_POOLS: usize = 64;
/// The program writes these bytes at the end of memcached's UDP header to mark a get as a sample. To a checksum they are the same as
/// zeros. The worker counts a sample as [`gets_per_sample`] gets.
pub(crate) const SAMPLE: [u8; 2] = [0xff, 0xff];

/// Most networks of clients in the program's table. Workers serve the clients of further networks.
const MAX_NETWORKS: usize = 16;
/// Maximum number of servers in the program's table. Workers serve a pool while it has more.
const MAX_SERVERS: usize = 1024;
/// Entries of the largest ring.
const RING: usize = 1 << 16;
/// Counters of a processor before those of the servers, in this order: gets redirected, gets answered, packets dropped since a value changed,
/// gets sent back out of their port.
const COUNTERS: usize = 4;
/// Entries in a pool's table of recent gets.
const COUNTS: usize = 1 << 17;
/// Index of the node's station among a pool's words.
const NODE_STATION: usize = 1;
/// Gets of a key for each sample in a pool that caches nothing. These samples only fill the list of hot keys, and never end, so they are rare.
const UNCACHED_GETS_PER_SAMPLE: u16 = 128;
/// Index of the result of [`gets_per_sample`] among a pool's words.
const GETS_PER_SAMPLE: usize = 2;
/// Index of the word with the kernel's time minus the workers' time.
const CLOCK: usize = 0;
/// Index of the word with the multiplier for addresses of pools.
const MULTIPLIER: usize = 1;
/// The upper bits of address times multiplier are the pool's index in the map `pools`. This is their number.
const POOL_BITS: u32 = 10;
/// Words of an entry in the map `pools`.
const POOL: usize = 8;
/// Nanoseconds by which the two clocks may drift apart between two readings.
const MOST_DRIFT: u64 = 10_000;
/// Words before those of the first pool.
const GLOBAL: usize = 8;

/// Memory that the program shares.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    /// Its map `words`.
    pub words: &'static [AtomicU64],
    /// Its map `values`.
    pub values: &'static [AtomicU64],
    /// Its map `pools`.
    pub pools: &'static [AtomicU64],
}

impl Memory {
    /// Tells the program the time of the workers. `monotonic` is that of the kernel, read after it.
    pub fn set_clock(&self, now: Nanos, monotonic: Nanos) {
        let clock = &self.words[CLOCK];
        let difference = monotonic.0.wrapping_sub(now.0);
        // If the thread was interrupted between the two readings, the difference is too large, and values would live too long. The clocks
        // themselves drift apart by far less.
        let last = clock.load(Ordering::Relaxed);
        let most = if last == 0 { difference } else { last + MOST_DRIFT };
        clock.store(difference.min(most), Ordering::Relaxed);
    }
}

/// The layout of the tables of all pools that the kernel serves.
#[derive(Debug)]
pub struct Plan {
    workers: usize,
    processors: usize,
    max_slots: usize,
    words: usize,
    slots: usize,
    /// Addresses of the pools.
    pools: Vec<u64>,
}

/// The tables of one pool.
#[derive(Clone, Copy, Debug)]
pub struct Planned {
    number: usize,
    /// Index of the pool's first word. The fields below are offsets from there.
    first: usize,
    networks: usize,
    servers: usize,
    counters: usize,
    counters_of_processor: usize,
    cells: usize,
    ring: usize,
    /// 0 without a cache.
    epochs: usize,
    /// Its first slot.
    slots: usize,
    slots_of_worker: usize,
    end: usize,
}

impl Plan {
    /// No pools yet, for so many workers and processors. A worker's slots take up to the size of their pool's cache, but their number is
    /// from [`MIN_SLOTS`] to `max_slots`.
    pub fn new(workers: usize, processors: usize, max_slots: usize) -> Self {
        Self { workers, processors, max_slots, words: GLOBAL, slots: 0, pools: Vec::new() }
    }

    /// Makes room for `pool`, one of `pools`. `None` if the kernel cannot serve it.
    pub fn add(&mut self, pool: &Pool, pools: &[Pool]) -> Option<Planned> {
        let is_cached = pool.cache.is_some();
        let is_known = pool.placement.part.is_none() && number_of(pool.placement.hash).is_some();
        if self.pools.len() == MAX_POOLS || feeds_cache(pool, pools) || !is_known {
            return None;
        }
        let cache_bytes = pool.cache.map_or(0, |cache| cache.capacity_bytes);
        let fitting_slots = cache_bytes / (SLOT * size_of::<u64>());
        let slots_of_worker = 1 << fitting_slots.clamp(MIN_SLOTS, self.max_slots).ilog2();
        let counters_of_processor = COUNTERS + MAX_SERVERS;
        let networks = GETS_PER_SAMPLE + 1;
        let servers = networks + MAX_NETWORKS;
        let counters = servers + MAX_SERVERS;
        let cells = counters + self.processors * counters_of_processor;
        let ring = cells + if is_cached { slots_of_worker * CELLS_PER_SLOT } else { 0 } + COUNTS;
        // On a cache line of their own.
        let epochs = (ring + RING).next_multiple_of(8);
        let end = epochs + if is_cached { CoherenceLimits::default().words() } else { 0 };
        let planned = Planned {
            number: self.pools.len(),
            first: self.words,
            networks,
            servers,
            counters,
            counters_of_processor,
            cells,
            ring,
            epochs: if is_cached { epochs } else { 0 },
            slots: self.slots,
            slots_of_worker,
            end,
        };
        self.pools.push(address(pool));
        self.words += end.next_multiple_of(8);
        self.slots += if is_cached { self.workers * slots_of_worker } else { 0 };
        Some(planned)
    }

    /// Returns an odd number by which all addresses of pools get different places.
    fn multiplier(&self) -> u64 {
        let is_free = |multiplier: &u64| {
            let mut places: Vec<usize> =
                self.pools.iter().map(|address| place(*address, *multiplier)).collect();
            places.sort_unstable();
            places.windows(2).all(|pair| pair[0] != pair[1])
        };
        let odd = (0_u64..).map(|number| (2 * number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        odd.take(1 << 16).find(is_free).unwrap_or(1)
    }

    /// Returns how many entries the maps need that are memory, with their names.
    pub fn sizes(&self) -> [(&'static str, usize); 2] {
        [("words", self.words), ("values", self.slots.max(1))]
    }
}

/// Whether `pool` has no cache, but shares a server with one of `pools` that has. The workers then have to see the replies to its writes.
pub fn feeds_cache(pool: &Pool, pools: &[Pool]) -> bool {
    let has_server_of = |other: &Pool| {
        let has = |mac| other.servers.iter().any(|server| server.mac == mac);
        other.service_port == pool.service_port && pool.servers.iter().filter_map(Server::known_mac).any(has)
    };
    pool.cache.is_none() && pools.iter().any(|other| other.cache.is_some() && has_server_of(other))
}

/// Returns the number of a key's gets for which the program hands one to the worker. With a low `hot_threshold`, the first sample makes
/// the key hot.
pub(crate) fn gets_per_sample(pool: &Pool) -> u16 {
    match pool.cache {
        Some(cache) if cache.capacity_bytes > 0 => cache.hot_threshold.clamp(2, Sampler::WEIGHT),
        _ => UNCACHED_GETS_PER_SAMPLE,
    }
}

/// The program's number of a hash function.
fn number_of(hash: KeyHash) -> Option<u32> {
    const KNOWN: [KeyHash; 5] =
        [KeyHash::Fnv1a64, KeyHash::Fnv1_64, KeyHash::Fnv1a32, KeyHash::Fnv1_32, KeyHash::OneAtATime];
    KNOWN.iter().position(|known| *known == hash).map(|index| index as u32)
}

/// The tables of one pool that the kernel reads.
#[derive(Debug)]
pub struct KernelPool {
    words: &'static [AtomicU64],
    values: &'static [AtomicU64],
    plan: Planned,
    /// The field `bit` of the program's `struct pool`. The program ignores a pool whose bit is 0.
    bit: &'static AtomicU64,
    vlan: u16,
}

impl KernelPool {
    /// Fills the tables of a pool, for which `all` has made the room `plan`. The program serves the pool once it has a ring.
    pub fn new(pool: &Pool, plan: Planned, all: &Plan, memory: Memory) -> Self {
        let multiplier = all.multiplier();
        memory.words[MULTIPLIER].store(multiplier, Ordering::Relaxed);
        let described = &memory.pools[place(address(pool), multiplier) * POOL..];
        store(described, plan.describe(pool, all.workers));
        let words = &memory.words[plan.first..plan.first + plan.end];
        let networks = pool.clients.iter().map(|network| {
            // As they are in packets: most significant byte first.
            let bytes = |address: Ipv4Addr| u64::from(u32::from_ne_bytes(address.octets()));
            bytes(network.netmask()) << 32 | bytes(network.network())
        });
        store(&words[plan.networks..plan.servers], networks.chain(std::iter::repeat(u64::MAX)));
        let vlan = pool.vlan.unwrap_or_default();
        words[NODE_STATION].store(station(pool.node.mac, vlan), Ordering::Relaxed);
        words[GETS_PER_SAMPLE].store(gets_per_sample(pool).into(), Ordering::Relaxed);
        let slots = plan.slots * SLOT..;
        let values = memory.values.get(slots).unwrap_or_default();
        Self { words, values, plan, bit: &described[1], vlan }
    }

    /// Leaves all packets of the pool to the workers, for good. Returns whether the program had served the pool until now.
    pub fn disable(&self) -> bool {
        self.bit.swap(0, Ordering::AcqRel) != 0
    }

    /// Leaves all requests to the workers until there is a new ring.
    fn close(&self) {
        self.words[0].store(0, Ordering::Release);
    }

    /// Has the program redirect to `servers` by `ring`, if it can. The pool must be closed.
    fn open(&self, servers: &[Server], ring: &Ring) {
        // The program leaves the requests for a server without a station to the workers.
        let stations = servers
            .iter()
            .map(|server| if server.is_identified { station(server.mac, self.vlan) } else { 0 });
        store(&self.words[self.plan.servers..self.plan.counters], stations.chain([0]));
        let Some(table) = ring.table().filter(|_| servers.len() <= MAX_SERVERS) else { return };
        store(&self.words[self.plan.ring..], table.entries.iter().copied());
        self.words[0].store((table.kind as u64) << 32 | table.entries.len() as u64, Ordering::Release);
    }

    /// Returns the memory for the pool's epochs.
    pub(super) fn epochs(&self) -> Option<&'static [AtomicU64]> {
        (self.plan.epochs != 0).then(|| &self.words[self.plan.epochs..])
    }

    /// Returns the place of a word of the epochs.
    pub(super) fn epoch_place(&self, word: usize) -> Place {
        Place((self.plan.first + self.plan.epochs + word) as u32)
    }

    /// Returns the values that a worker shares with the kernel.
    pub(super) fn values(&self, worker: usize) -> Option<Values> {
        self.epochs()?;
        let words = self.plan.slots_of_worker * SLOT;
        let slots = self.values.get(worker * words..(worker + 1) * words)?;
        let cells = &self.words[self.plan.cells..][..self.plan.slots_of_worker * CELLS_PER_SLOT];
        Some(Values::new(slots, cells))
    }

    /// Publishes what the program has counted.
    pub(super) fn publish(&self, published: &Published) {
        let [redirected, hits, drop_value_changed, hairpinned] =
            [0, 1, 2, 3].map(|index| self.counter(index));
        published.publish(&PoolCounters {
            redirected,
            hits,
            drop_value_changed,
            hairpinned,
            ..PoolCounters::default()
        });
    }

    /// Returns how many gets the program has redirected.
    pub(super) fn redirected(&self) -> u64 {
        self.counter(0)
    }

    /// Returns how many requests the program has sent to all the servers that have had this index.
    fn requests(&self, server: MemberIndex) -> u64 {
        self.counter(COUNTERS + usize::from(server.0))
    }

    /// Returns the sum of a counter over all processors.
    fn counter(&self, index: usize) -> u64 {
        let counters = &self.words[self.plan.counters..self.plan.cells];
        let processors = counters.iter().skip(index).step_by(self.plan.counters_of_processor);
        processors.map(|counter| counter.load(Ordering::Relaxed)).sum()
    }
}

fn store(words: &[AtomicU64], values: impl IntoIterator<Item = u64>) {
    words.iter().zip(values).for_each(|(word, value)| word.store(value, Ordering::Relaxed));
}

impl Planned {
    /// Returns the pool as `struct pool` of the program.
    fn describe(&self, pool: &Pool, workers: usize) -> [u64; POOL] {
        let place = |place: usize| (self.first + place) as u32;
        let pair = |first: u32, second: u32| u64::from(first) | u64::from(second) << 32;
        let hash = number_of(pool.placement.hash).unwrap_or_default() | u32::from(pool.shared) << 16;
        [
            address(pool),
            1 << self.number,
            pair(u32::from_ne_bytes(pool.node.ip.octets()), hash),
            pair(place(0), place(self.networks)),
            pair(place(self.servers), place(self.ring)),
            pair(place(self.counters), self.counters_of_processor as u32),
            pair(place(self.cells), if self.epochs == 0 { 0 } else { place(self.epochs) }),
            pair(self.slots as u32, workers as u32 | self.slots_of_worker.ilog2() << 16),
        ]
    }
}

/// Returns the address of a pool as the program has it: IPv4 address and port as they are in packets, and the VLAN.
fn address(pool: &Pool) -> u64 {
    let port = u16::from_ne_bytes(pool.service_port.to_be_bytes());
    let ip = u32::from_ne_bytes(pool.vip.octets());
    u64::from(ip) | u64::from(port) << 32 | u64::from(pool.vlan.unwrap_or_default()) << 48
}

/// Returns the place of a pool in the map `pools`.
fn place(address: u64, multiplier: u64) -> usize {
    (address.wrapping_mul(multiplier) >> (u64::BITS - POOL_BITS)) as usize
}

/// Returns the program's number for a station: the address as it is in packets, and the VLAN.
pub(super) fn station(mac: MacAddr, vlan: u16) -> u64 {
    let [a, b, c, d, e, f] = mac.0;
    u64::from_le_bytes([a, b, c, d, e, f, 0, 0]) | u64::from(vlan) << 48
}
