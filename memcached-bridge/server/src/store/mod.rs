//! The embedded store: what a memcached server keeps, without the server.
//!
//! What is done to a key is done by its [`Entry`], which returns what happened; a session turns that into replies. Items
//! are spread over shards by a keyed hash, each behind its own lock, so that the threads of a kernel-socket shell and the
//! workers of the packet path can share one store. Workers never wait for a lock: see [`Patience`].
//!
//! Semantics are memcached 1.6's, quirks that clients can see included (`proto_text.c`, `items.c`); only a
//! `flush_all` with a delay of one second waits for that second here. In place of memcached's slab classes and
//! segmented LRU there is one byte bound for each shard and SIEVE eviction.
//!
//! | module | what it is |
//! |---|---|
//! | [`clock`] | seconds, and what a client's expiry number means |
//! | [`item`] | one item |
//! | [`entry`] | the place of a key, held; who waits for it |
//! | `table` | the items of a shard, their index and eviction |
//! | [`read`] | get, and get with touch |
//! | [`write`](mod@write) | set, add, replace, append, prepend, cas |
//! | [`arithmetic`] | incr and decr |
//! | [`remove`] | delete, touch and flush_all |
//! | [`counters`] | what is counted |
//! | [`prefixes`] | what is counted by the prefix of a key |
//! | `offers` | items that the kernel answers |
//! | [`disk`] | items that have left memory |
//! | [`walk`](mod@walk) | lists all items, some at a time |

pub mod arithmetic;
pub mod clock;
pub mod counters;
pub mod disk;
pub mod entry;
pub mod item;
mod offers;
pub mod prefixes;
pub mod read;
pub mod remove;
mod table;
pub mod walk;
pub mod write;

#[cfg(test)]
mod tests;

use std::hash::{BuildHasher, RandomState};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};

use memcached_bridge::hot::KeyHasher;

pub use clock::{Expiry, Now};
pub use counters::StoreCounters;
use disk::{Disk, KeyId, Places, Wanted};
pub use entry::{Busy, Entry, NotNow, Patience};
use entry::{hold, lock};
pub use item::{Item, Metadata};
use offers::Offered;
use prefixes::Prefixes;
use table::{Slot, Table};

/// The most shards a store has.
const MAX_SHARDS: usize = 64;
/// A shard holds at least so many items of the largest size, or the store has only one.
const LARGEST_ITEMS_PER_SHARD: usize = 4;
/// The least memory that a store can have, in bytes.
pub const MIN_MEMORY_BYTES: usize = 64 * 1024;
/// Bytes by which an insert lowers the bound of a table at most, when the places of items on disk need more memory.
const LIMIT_STEP: usize = 64 * 1024;
/// Slots that one [`Store::sweep`] looks at in its shard.
const SWEEP_SLOTS: usize = 4096;

/// How much a store holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes for all items with their slots and index.
    pub memory_bytes: usize,
    /// Bytes of one item, as memcached's `-I` measures it: key, value and about 60 more.
    pub item_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { memory_bytes: 64 << 20, item_bytes: 1 << 20 }
    }
}

/// What a store holds at a moment.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    /// Items, those included that have ended and were not yet removed.
    pub curr_items: usize,
    /// Bytes in use.
    pub bytes: usize,
    /// Bytes that the items take.
    pub item_bytes: usize,
    /// Bytes that may be in use.
    pub limit_bytes: usize,
    /// For how many seconds nobody had read the item that was evicted last.
    pub evicted_idle_seconds: u32,
    /// The sums of the shards' counters.
    pub counters: StoreCounters,
}

/// A memcached-compatible store in memory.
pub struct Store {
    shards: Box<[Mutex<Shard>]>,
    /// Bytes of memory that a shard may take.
    shard_bytes: usize,
    hash_seed: u64,
    hasher: KeyHasher,
    limits: Limits,
    disk: Option<Disk>,
    /// No requests are answered any more.
    is_closed: AtomicBool,
    last_version: AtomicU64,
    /// Items with a smaller version were flushed.
    flushed_below: AtomicU64,
    /// The second at which a delayed flush is due; `u64::MAX` if none is.
    flush_at: AtomicU64,
    /// Requests to flush.
    flushes: AtomicU64,
    prefixes: Prefixes,
    offered: Offered,
    evicted_idle_seconds: AtomicU32,
    next_sweep: AtomicUsize,
}

struct Shard {
    table: Table,
    /// Items on disk, some of which are in the table, too, and are the same there.
    places: Places,
    counters: StoreCounters,
}

impl Store {
    /// An empty store. `memory_bytes` is at least [`MIN_MEMORY_BYTES`], and an item takes at most half of a shard.
    pub fn new(limits: Limits) -> Self {
        let memory_bytes = limits.memory_bytes.max(MIN_MEMORY_BYTES);
        let per_shard = limits.item_bytes.max(16 * 1024).saturating_mul(LARGEST_ITEMS_PER_SHARD);
        let wanted = (memory_bytes / per_shard).clamp(1, MAX_SHARDS);
        let shards = if wanted.is_power_of_two() { wanted } else { wanted.next_power_of_two() / 2 };
        let shard_bytes = memory_bytes / shards;
        let limits = Limits { memory_bytes, item_bytes: limits.item_bytes.min(shard_bytes / 2) };
        let (places, counters) = (Places::default, StoreCounters::default);
        let shard = || Shard { table: Table::new(shard_bytes), places: places(), counters: counters() };
        let hash_seed = RandomState::new().hash_one(0);
        Self {
            shards: (0..shards).map(|_| Mutex::new(shard())).collect(),
            shard_bytes,
            hash_seed,
            hasher: KeyHasher::new(hash_seed),
            limits,
            disk: None,
            is_closed: AtomicBool::new(false),
            last_version: AtomicU64::new(0),
            flushed_below: AtomicU64::new(0),
            flush_at: AtomicU64::new(u64::MAX),
            flushes: AtomicU64::new(0),
            prefixes: Prefixes::default(),
            offered: Offered::new(),
            evicted_idle_seconds: AtomicU32::new(0),
            next_sweep: AtomicUsize::new(0),
        }
    }

    /// The store with a disk of so many bytes, which is empty. It answers no requests before it [begins](Self::begin). Without a disk, items
    /// that leave memory are lost.
    pub fn with_disk(self, capacity_bytes: u64) -> Self {
        Self { disk: Some(Disk::new(capacity_bytes)), is_closed: AtomicBool::new(true), ..self }
    }

    /// The limits in force.
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// Whether an item of this size is larger than the store takes.
    pub fn is_too_large(&self, key: &[u8], value_len: usize, flags: u32) -> bool {
        item::measured(key, value_len, flags) > self.limits.item_bytes
    }

    /// The place of `key` in memory. Waits while another thread holds its shard.
    pub fn entry<'a>(&'a self, key: &'a [u8], now: Now) -> Entry<'a> {
        let hash = self.hasher.hash(0, key);
        Entry { shard: lock(self.shard_of(hash)), store: self, key, hash, now, patience: Patience::Wait }
    }

    /// The place of `key`, for a caller of so much patience. If the key's item is on disk it has to be read first, but not by a caller that
    /// `replaces` it, whatever it is.
    ///
    /// # Errors
    /// [`NotNow`] if the caller has to wait.
    pub fn entry_if<'a>(
        &'a self,
        key: &'a [u8],
        now: Now,
        patience: Patience,
        replaces: bool,
    ) -> Result<Entry<'a>, NotNow> {
        let hash = self.hasher.hash(0, key);
        let shard = hold(self.shard_of(hash), patience)?;
        if self.disk.is_some() {
            if self.is_closed() {
                return Err(NotNow::Busy);
            }
            if !replaces
                && let Some(place) = shard.places.find(KeyId::of(hash))
                && shard.table.find(hash as u32, key).is_none()
            {
                return Err(NotNow::OnDisk(Wanted { key_hash: hash, place }));
            }
        }
        Ok(Entry { shard, store: self, key, hash, now, patience })
    }

    /// What the store holds. Locks one shard after another.
    pub fn usage(&self) -> Usage {
        // Who waits is never turned away.
        self.usage_if(Patience::Wait).unwrap_or_default()
    }

    /// What the store holds, for a caller of so much patience.
    ///
    /// # Errors
    /// [`Busy`] if it may not wait.
    pub fn usage_if(&self, patience: Patience) -> Result<Usage, Busy> {
        let mut usage = Usage { limit_bytes: self.limits.memory_bytes, ..Usage::default() };
        self.offered.count_hits(&mut hold(&self.shards[0], patience)?.counters);
        usage.counters.cmd_flush = self.flushes.load(Ordering::Relaxed);
        usage.evicted_idle_seconds = self.evicted_idle_seconds.load(Ordering::Relaxed);
        for shard in &self.shards {
            let shard = hold(shard, patience)?;
            usage.curr_items += shard.table.len();
            usage.bytes += shard.table.bytes() + shard.places.bytes();
            usage.item_bytes += shard.table.item_bytes();
            usage.counters.add(&shard.counters);
        }
        Ok(usage)
    }

    /// Seconds since the item was stored or read that is first in line for eviction; 0 if there is none.
    ///
    /// # Errors
    /// [`Busy`] if the caller may not wait.
    pub fn age_seconds_if(&self, now: Now, patience: Patience) -> Result<u32, Busy> {
        let mut oldest = 0;
        for shard in &self.shards {
            let shard = hold(shard, patience)?;
            let age = shard.table.oldest().map_or(0, |item| now.seconds().saturating_sub(item.accessed));
            oldest = oldest.max(age);
        }
        Ok(oldest)
    }

    /// Hands items to `each` until it returns false: one shard after another, the newest of each shard first. Items that have
    /// ended are among them until they are removed.
    ///
    /// # Errors
    /// [`Busy`] if the caller may not wait; some items were handed over then.
    pub fn list_if(&self, patience: Patience, mut each: impl FnMut(&Item) -> bool) -> Result<(), Busy> {
        for shard in &self.shards {
            if !hold(shard, patience)?.table.newest_first().all(&mut each) {
                break;
            }
        }
        Ok(())
    }

    /// What is counted by the prefix of a key.
    pub fn prefixes(&self) -> &Prefixes {
        &self.prefixes
    }

    /// Sets the counters to zero (`stats reset`).
    ///
    /// # Errors
    /// [`Busy`] if the caller may not wait; some are zero then.
    pub fn reset_counters_if(&self, patience: Patience) -> Result<(), Busy> {
        self.flushes.store(0, Ordering::Relaxed);
        self.evicted_idle_seconds.store(0, Ordering::Relaxed);
        self.prefixes.reset(patience)?;
        self.offered.count_hits(&mut hold(&self.shards[0], patience)?.counters);
        for shard in &self.shards {
            hold(shard, patience)?.counters = StoreCounters::default();
        }
        Ok(())
    }

    /// Removes some of the items that have ended: a bounded stretch of the next shard. Call it now and then, say
    /// every tenth of a second; items also go when they are asked for.
    pub fn sweep(&self, now: Now) {
        let next = self.next_sweep.fetch_add(1, Ordering::Relaxed);
        let flushed_below = self.flushed_below(now);
        let mut shard = lock(&self.shards[next & (self.shards.len() - 1)]);
        let Shard { table, counters, .. } = &mut *shard;
        let dead = |item: &Item| item.is_dead(flushed_below, now);
        table.reap(SWEEP_SLOTS, dead, |item| counters.count_reclaimed(&item));
    }

    /// Puts an item into memory, over what is in `old`. What has to make room for it goes to disk.
    fn put(
        &self,
        shard: &mut Shard,
        key_hash: u64,
        old: Option<Slot>,
        item: Item,
        now: Now,
        patience: Patience,
    ) -> Slot {
        let Shard { table, places, counters } = shard;
        let flushed_below = self.flushed_below(now);
        let evicted = |item: Item| {
            self.offered.void(|| self.hasher.hash(0, item.key()));
            let is_kept = self.disk.as_ref().is_some_and(|disk| {
                let hash = self.hasher.hash(0, item.key());
                if item.is_dead(flushed_below, now) {
                    return false;
                }
                let is_kept = disk.keep(places, self.places_limit(), hash, &item, patience);
                disk.not_kept.fetch_add(u64::from(!is_kept), Ordering::Relaxed);
                is_kept
            });
            if !is_kept {
                counters.evictions += 1;
                counters.evicted_unfetched += u64::from(!item.fetched);
                let idle_seconds = now.seconds().saturating_sub(item.accessed);
                self.evicted_idle_seconds.store(idle_seconds, Ordering::Relaxed);
            }
        };
        let slot = match old {
            Some(slot) => table.replace(slot, item, evicted),
            None => table.insert(key_hash as u32, item, false, evicted),
        };
        let limit = self.shard_bytes - places.bytes().min(self.places_limit());
        // Step by step, so that nobody has to remove many items at once.
        table.set_limit(limit.max(table.bytes().saturating_sub(LIMIT_STEP)));
        slot
    }

    /// Bytes of a shard's memory that the places of its items on disk may take.
    fn places_limit(&self) -> usize {
        self.shard_bytes / 2
    }

    /// Whether it answers no requests: before it [begins](Self::begin), and after it was [closed](Self::close).
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    fn shard_of(&self, key_hash: u64) -> &Mutex<Shard> {
        &self.shards[self.shard_index(key_hash >> 32)]
    }

    fn shard_index(&self, bits: u64) -> usize {
        bits as usize & (self.shards.len() - 1)
    }

    fn next_version(&self) -> u64 {
        self.last_version.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// The version below which items were flushed. Carries a delayed flush out once it is due: everything stored so far
    /// has a smaller version than what is stored from here on.
    fn flushed_below(&self, now: Now) -> u64 {
        let due = self.flush_at.load(Ordering::Relaxed);
        if u64::from(now.seconds()) < due {
            return self.flushed_below.load(Ordering::Relaxed);
        }
        let version = self.next_version();
        let first =
            self.flush_at.compare_exchange(due, u64::MAX, Ordering::Relaxed, Ordering::Relaxed).is_ok();
        if first { self.flushed_below.fetch_max(version, Ordering::Relaxed).max(version) } else { version }
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").field("limits", &self.limits).finish_non_exhaustive()
    }
}
