//! The last use of chunks, also of evicted ones, in a table that grows with their number up to a limit.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use naming::NameRef;
use node_budget::limit;
use parking_lot::{Mutex, MutexGuard};

use crate::Tier;

/// The table remembers this many times the chunks that the store holds.
const RECORDS_PER_CHUNK: u64 = 4;
/// The table may always grow as if the store were full of chunks of this length.
const LARGE_CHUNK: u64 = 1 << 20;
/// The table grows at most as if the store were full of chunks of this length.
const SMALL_CHUNK: u64 = 16 << 10;
/// Records in a bucket. A new one replaces the least recently used.
const WAYS: usize = 8;
/// Parts of the table. Each has its own lock, and grows by itself.
const SHARDS: u64 = 256;
/// The least and the greatest number of buckets in a shard: 80 KiB and 320 MiB for the table.
const BUCKETS: (u64, u64) = (2, 8192);
/// Reads of a chunk within so many ticks are one use. A reader may take a chunk in several pieces.
const BURST: Tick = 32;
/// Evictions on disk that a chunk outlives without another use, at most.
const MAX_CREDITS: u8 = 3;

/// The number of puts and reads since the start.
pub(super) type Tick = u64;

/// The hash of a chunk's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Key(pub(crate) u64);

/// A table by [`Key`]. A key is a secret hash already, so the table needs no strong hash function of its own.
pub(crate) type KeyMap<T> = HashMap<Key, T, foldhash::fast::FixedState>;

impl Key {
    pub(crate) fn of(name: NameRef<'_>) -> Self {
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        Self(HASHER.hash_one(name))
    }
}

/// A put or a read of a chunk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Use {
    pub(super) now: Tick,
    /// The use before. `None` if none is remembered, or if this one only continues it.
    pub(super) previous: Option<Tick>,
    /// Whether a stored chunk is used again. The table may have forgotten the use before, if chunks are small and many.
    pub(crate) is_repeated: bool,
    /// Whether the disk has evicted the chunk since the use before.
    pub(crate) has_left_disk: bool,
}

impl Use {
    /// Whether this is the put of a chunk that was stored before.
    pub(crate) fn is_return(self) -> bool {
        !self.is_repeated && self.previous.is_some()
    }
}

/// The uses of one chunk.
#[derive(Clone, Copy, Debug, Default)]
#[repr(Rust, packed(4))]
pub(super) struct Record {
    /// The last use. 0: none is remembered.
    pub(super) last: Tick,
    /// Ticks between the last two uses, if the chunk had to be fetched for the last one. Else 0.
    absence: u32,
    /// Bits of the key, which also choose the bucket. Two chunks with one tag share a record, which costs a hit at worst.
    tag: u32,
    /// One for each repeated use, less one for each eviction that the chunk outlived.
    credits: u8,
    /// The way by which the chunk came, if nobody has read it since. It may have been fetched ahead, so its first read is no new use.
    unread: Option<Arrival>,
    /// Whether the disk has evicted the chunk. It may still be in memory.
    has_left_disk: bool,
    /// How often the chunk was fetched from the node that owns it.
    borrowed: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Arrival {
    Put,
    FromDisk,
}

impl Record {
    /// Whether the chunk outlives an eviction on disk. A copy of a chunk that another node owns never does.
    pub(super) fn is_hot(&self) -> bool {
        self.credits > 0 && self.borrowed == 0
    }

    /// Returns the last use before the chunk was evicted, if it has returned and was not used again since.
    pub(super) fn before_return(&self) -> Option<Tick> {
        (self.absence > 0).then(|| self.last.saturating_sub(self.absence.into()))
    }

    fn begin_use(&mut self, now: Tick) -> Use {
        let previous = self.last;
        self.last = now;
        Use {
            now,
            previous: (previous > 0).then_some(previous),
            is_repeated: false,
            has_left_disk: std::mem::take(&mut self.has_left_disk),
        }
    }
}

type Bucket = [Record; WAYS];

struct Shard {
    buckets: Vec<Bucket>,
    /// Records that were added so far.
    added: usize,
}

impl Shard {
    fn bucket(&mut self, tag: u32) -> &mut Bucket {
        let index = tag as usize % self.buckets.len();
        &mut self.buckets[index]
    }

    /// Returns the record of a tag, or else the one that it would replace.
    fn way(&mut self, tag: u32) -> &mut Record {
        let bucket = self.bucket(tag);
        let way = (0..WAYS).min_by_key(|way| (bucket[*way].tag != tag, bucket[*way].last));
        &mut bucket[way.unwrap_or_default()]
    }

    /// Doubles a shard that is a third full, so that few buckets overflow before the table has its full size.
    fn grow(&mut self, max_buckets: usize) {
        let buckets = self.buckets.len();
        if buckets < max_buckets && 3 * self.added > buckets * WAYS {
            let larger = vec![Bucket::default(); max_buckets.min(2 * buckets)];
            let records = std::mem::replace(&mut self.buckets, larger).into_iter().flatten();
            records.filter(|record| record.last > 0).for_each(|record| *self.way(record.tag) = record);
        }
    }
}

pub(crate) struct History {
    shards: Box<[Mutex<Shard>]>,
    capacity: u64,
    /// The limit for each shard.
    max_buckets: AtomicU64,
    clock: AtomicU64,
}

impl History {
    /// Makes the history of a store that holds `capacity` bytes.
    pub(crate) fn new(capacity: u64) -> Self {
        let shard = |_| Mutex::new(Shard { buckets: vec![Bucket::default(); BUCKETS.0 as usize], added: 0 });
        let (shards, max_buckets) =
            ((0..SHARDS).map(shard).collect(), buckets_for(capacity / LARGE_CHUNK).into());
        Self { shards, capacity, max_buckets, clock: AtomicU64::new(BURST) }
    }

    /// Lets the table grow for a store that holds so many chunks now.
    pub(crate) fn fit(&self, chunks: u64) {
        let buckets = buckets_for(chunks.next_power_of_two().min(self.capacity / SMALL_CHUNK));
        self.max_buckets.fetch_max(buckets, Ordering::Relaxed);
    }

    /// Returns the bytes of the full table.
    pub(crate) fn max_memory(capacity: u64) -> u64 {
        SHARDS * buckets_for(capacity / SMALL_CHUNK) * size_of::<Bucket>() as u64
    }

    #[cfg(test)]
    pub(super) fn memory(&self) -> usize {
        self.shards.iter().map(|shard| size_of_val(&*shard.lock().buckets)).sum()
    }

    /// Notes that a chunk was fetched.
    pub(crate) fn put(&self, key: Key) -> Use {
        self.tick(key, |record, now| {
            let used = record.begin_use(now);
            record.absence = used.previous.map_or(0, |last| ticks(last, now));
            record.unread = Some(Arrival::Put);
            used
        })
    }

    /// Notes that a chunk was found.
    pub(crate) fn read(&self, key: Key, tier: Tier) -> Use {
        self.tick(key, |record, now| {
            let unread =
                std::mem::replace(&mut record.unread, (tier == Tier::Disk).then_some(Arrival::FromDisk));
            if let (Some(Arrival::Put), _) | (Some(Arrival::FromDisk), Tier::Memory) = (unread, tier) {
                record.absence = record.before_return().map_or(0, |before| ticks(before, now));
                record.last = now;
            }
            if now - record.last < BURST {
                return Use { now, previous: None, is_repeated: false, has_left_disk: false };
            }
            record.absence = 0;
            record.credits = MAX_CREDITS.min(record.credits + 1);
            Use { is_repeated: true, ..record.begin_use(now) }
        })
    }

    /// Notes that a chunk is prefetched. It is as hot as a chunk can be.
    pub(crate) fn prefetch(&self, key: Key) -> Use {
        self.tick(key, |record, now| {
            let has_left_disk = record.has_left_disk;
            *record = Record {
                last: now,
                tag: record.tag,
                has_left_disk,
                credits: MAX_CREDITS,
                ..Record::default()
            };
            Use { now, previous: Some(now), is_repeated: true, has_left_disk }
        })
    }

    /// Notes that a chunk was fetched from the node that owns it, and returns how often that has happened.
    pub(crate) fn borrow(&self, key: Key) -> u8 {
        let count = |record: &mut Record| {
            record.borrowed = record.borrowed.saturating_add(1);
            record.borrowed
        };
        self.with(key, count).unwrap_or(0)
    }

    /// Notes that a chunk is no copy of one that another node owns.
    pub(crate) fn own(&self, key: Key) {
        self.with(key, |record| record.borrowed = 0);
    }

    /// Notes that the disk has evicted a chunk. A borrowed one is still at its owner, and need not come back.
    pub(crate) fn evict(&self, key: Key) {
        self.with(key, |record| record.has_left_disk = record.borrowed == 0);
    }

    /// Forgets the uses of a chunk, so that its next put is that of a new chunk.
    pub(crate) fn forget(&self, key: Key) {
        self.with(key, |record| *record = Record::default());
    }

    pub(super) fn record(&self, key: Key) -> Record {
        self.with(key, |record| *record).unwrap_or_default()
    }

    /// Takes a credit from a chunk that outlives an eviction.
    pub(super) fn charge(&self, key: Key) {
        self.with(key, |record| record.credits = record.credits.saturating_sub(1));
    }

    fn with<T>(&self, key: Key, visit: impl FnOnce(&mut Record) -> T) -> Option<T> {
        let (mut shard, tag) = self.shard(key);
        shard.bucket(tag).iter_mut().find(|record| record.tag == tag).map(visit)
    }

    /// Advances the clock, and calls `change` with the chunk's record, which may be a new one.
    fn tick(&self, key: Key, change: impl FnOnce(&mut Record, Tick) -> Use) -> Use {
        let (mut shard, tag) = self.shard(key);
        let record = shard.way(tag);
        let is_new = record.tag != tag;
        if is_new {
            *record = Record { tag, ..Record::default() };
        }
        // The clock is read under the lock, so the ticks of a record only grow.
        let used = change(record, self.clock.fetch_add(1, Ordering::Relaxed));
        shard.added += usize::from(is_new);
        shard.grow(self.max_buckets.load(Ordering::Relaxed) as usize);
        used
    }

    fn shard(&self, Key(key): Key) -> (MutexGuard<'_, Shard>, u32) {
        let shard = &self.shards[(key % SHARDS) as usize];
        (shard.lock(), (key / SHARDS) as u32)
    }
}

fn buckets_for(chunks: u64) -> u64 {
    let fitting = limit::capped(u64::MAX, 128) / SHARDS / size_of::<Bucket>() as u64;
    (chunks * RECORDS_PER_CHUNK / WAYS as u64 / SHARDS).min(fitting).clamp(BUCKETS.0, BUCKETS.1)
}

fn ticks(from: Tick, to: Tick) -> u32 {
    (to - from).try_into().unwrap_or(u32::MAX)
}
