//! The last use of chunks, also of evicted ones, in a table of fixed size.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use naming::NameRef;

use crate::Tier;

/// Bytes of capacity for each record: the table remembers four times as many whole chunks as the store holds.
const BYTES_PER_RECORD: u64 = 256 << 10;
/// Records in a bucket. A new one replaces the least recently used.
const WAYS: usize = 8;
/// The least and the greatest number of buckets: 68 KiB and 544 MiB.
const BUCKETS: (u64, u64) = (512, 4 << 20);
/// Reads of a chunk within so many ticks are one use. A reader may take a chunk in several pieces.
const BURST: Tick = 32;
/// Evictions on disk that a chunk outlives without another use, at most.
const MAX_CREDITS: u8 = 3;

/// The number of puts and reads since the start.
pub(super) type Tick = u64;

/// The hash of a chunk's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Key(pub(crate) u64);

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
}

/// The uses of one chunk.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Record {
    /// The last use. 0: none is remembered.
    pub(super) last: Tick,
    /// Ticks between the last two uses, if the chunk had to be fetched for the last one. Else 0.
    absence: u32,
    /// The high bits of the key. Two chunks with one tag share a record, which costs a hit at worst.
    tag: u16,
    /// One for each repeated use, less one for each eviction that the chunk outlived.
    pub(super) credits: u8,
    /// The way by which the chunk came, if nobody has read it since. It may have been fetched ahead, so its first read is no new use.
    unread: Option<Arrival>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Arrival {
    Put,
    FromDisk,
}

impl Record {
    /// Returns the last use before the chunk was evicted, if it has returned and was not used again since.
    pub(super) fn before_return(&self) -> Option<Tick> {
        (self.absence > 0).then(|| self.last.saturating_sub(self.absence.into()))
    }

    fn begin_use(&mut self, now: Tick) -> Use {
        let previous = std::mem::replace(&mut self.last, now);
        Use { now, previous: (previous > 0).then_some(previous), is_repeated: false }
    }
}

pub(crate) struct History {
    buckets: Box<[Mutex<[Record; WAYS]>]>,
    clock: AtomicU64,
}

impl History {
    /// Makes the history of a store that holds `capacity` bytes.
    pub(crate) fn new(capacity: u64) -> Self {
        let buckets = (capacity / BYTES_PER_RECORD / WAYS as u64).clamp(BUCKETS.0, BUCKETS.1);
        Self { buckets: (0..buckets).map(|_| Mutex::default()).collect(), clock: AtomicU64::new(BURST) }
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
                return Use { now, previous: None, is_repeated: false };
            }
            record.absence = 0;
            record.credits = MAX_CREDITS.min(record.credits + 1);
            Use { is_repeated: true, ..record.begin_use(now) }
        })
    }

    /// Notes that a chunk is prefetched. It is as hot as a chunk can be.
    pub(crate) fn prefetch(&self, key: Key) -> Use {
        self.tick(key, |record, now| {
            *record = Record { last: now, tag: record.tag, credits: MAX_CREDITS, ..Record::default() };
            Use { now, previous: Some(now), is_repeated: true }
        })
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
        let (mut bucket, tag) = self.bucket(key);
        bucket.iter_mut().find(|record| record.tag == tag).map(visit)
    }

    /// Advances the clock, and calls `change` with the chunk's record, which may be a new one.
    fn tick(&self, key: Key, change: impl FnOnce(&mut Record, Tick) -> Use) -> Use {
        let (mut bucket, tag) = self.bucket(key);
        let way = (0..WAYS).min_by_key(|way| (bucket[*way].tag != tag, bucket[*way].last));
        let record = &mut bucket[way.unwrap_or_default()];
        if record.tag != tag {
            *record = Record { tag, ..Record::default() };
        }
        // The clock is read under the lock, so the ticks of a record only grow.
        change(record, self.clock.fetch_add(1, Ordering::Relaxed))
    }

    fn bucket(&self, Key(key): Key) -> (MutexGuard<'_, [Record; WAYS]>, u16) {
        let bucket = &self.buckets[(key % self.buckets.len() as u64) as usize];
        (bucket.lock().unwrap_or_else(PoisonError::into_inner), (key >> 48) as u16)
    }
}

fn ticks(from: Tick, to: Tick) -> u32 {
    (to - from).try_into().unwrap_or(u32::MAX)
}
