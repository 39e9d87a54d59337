//! The number of recent misses of each key, for all threads and workers of a node.

use std::sync::atomic::{AtomicU64, Ordering};

use fabric_dataplane::time::Nanos;

use super::HOT_WINDOW;

const WAYS: usize = 8;
/// A key whose value the node has is as hard to displace as one with so many more misses.
const CACHED_WEIGHT: u32 = 4;

/// One cache line.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Set([AtomicU64; WAYS]);

/// The state of one key. Its word is `{tag: 23 bits, is_cached: 1, is_written: 1, window: 23, count: 16}`.
#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    tag: u64,
    is_cached: bool,
    is_written: bool,
    window: u64,
    count: u16,
}

const WINDOW_MASK: u64 = (1 << 23) - 1;

/// Counts misses by key, in a set-associative table of atomics. Each [`HOT_WINDOW`] halves all counts.
///
/// A new key displaces the one with the lowest count in its set, and threads that race may lose a count. So a count may be too low. It is
/// too high only if two keys of a set have the same 23 bits of hash. A flood of cold keys therefore makes no key hot.
#[derive(Debug)]
pub struct Counts {
    /// A power of two of them.
    sets: Box<[Set]>,
}

impl Counts {
    /// Returns an empty table for about so many keys, at 8 bytes each.
    pub fn new(keys: usize) -> Self {
        Self { sets: (0..keys.div_ceil(WAYS).next_power_of_two()).map(|_| Set::default()).collect() }
    }

    /// Prefetches a key's counter into the CPU cache.
    #[inline]
    pub fn prefetch(&self, hash: u64) {
        prefetch_index::prefetch_index(&self.sets, self.index(hash));
    }

    /// Counts `weight` more misses of a key. Returns its count, these included.
    #[inline]
    pub fn add(&self, hash: u64, weight: u16, now: Nanos) -> u16 {
        let (word, mut entry) = self.find_or_displace(hash, now);
        entry.count = entry.count.saturating_add(weight);
        entry.is_written = false;
        word.store(entry.word(), Ordering::Relaxed);
        entry.count
    }

    /// Counts a write of a key, which cancels one miss. A key that is written as often as it is read is not worth a fill.
    #[inline]
    pub fn add_write(&self, hash: u64, now: Nanos) {
        if let Some((word, entry)) = self.find(hash) {
            let entry = entry.aged(now);
            let count = entry.count.saturating_sub(1);
            let entry = Entry { count, is_cached: false, is_written: true, ..entry };
            word.store(entry.word(), Ordering::Relaxed);
        }
    }

    /// Returns whether the key was written since its last counted miss.
    #[inline]
    pub fn is_written(&self, hash: u64) -> bool {
        self.find(hash).is_some_and(|(_, entry)| entry.is_written)
    }

    /// Whether the node may have a value of the key. This is only a hint.
    #[inline]
    pub fn is_cached(&self, hash: u64) -> bool {
        self.find(hash).is_some_and(|(_, entry)| entry.is_cached)
    }

    pub(super) fn set_cached(&self, hash: u64, is_cached: bool, now: Nanos) {
        let (word, entry) = self.find_or_displace(hash, now);
        word.store(Entry { is_cached, ..entry }.word(), Ordering::Relaxed);
    }

    #[inline]
    fn index(&self, hash: u64) -> usize {
        hash as usize & (self.sets.len() - 1)
    }

    #[inline]
    fn find(&self, hash: u64) -> Option<(&AtomicU64, Entry)> {
        let entries = self.sets[self.index(hash)].0.iter().map(|word| (word, Entry::load(word)));
        entries.into_iter().find(|(_, entry)| entry.tag == tag(hash))
    }

    #[inline]
    fn find_or_displace(&self, hash: u64, now: Nanos) -> (&AtomicU64, Entry) {
        if let Some((word, entry)) = self.find(hash) {
            return (word, entry.aged(now));
        }
        // Keys begin at different ways. Otherwise all new keys of a set would displace each other.
        let (set, first) = (&self.sets[self.index(hash)].0, tag(hash) as usize);
        let words = (first..first + WAYS).map(|way| &set[way % WAYS]);
        let word = words.min_by_key(|word| Entry::load(word).worth(now)).unwrap_or(&set[0]);
        (word, Entry { tag: tag(hash), window: window(now), ..Entry::default() })
    }
}

impl Entry {
    #[inline]
    fn load(word: &AtomicU64) -> Self {
        let word = word.load(Ordering::Relaxed);
        Self {
            tag: word >> 41,
            is_cached: word & (1 << 40) != 0,
            is_written: word & (1 << 39) != 0,
            window: (word >> 16) & WINDOW_MASK,
            count: word as u16,
        }
    }

    #[inline]
    fn word(self) -> u64 {
        let flags = (u64::from(self.is_cached) << 40) | (u64::from(self.is_written) << 39);
        (self.tag << 41) | flags | (self.window << 16) | u64::from(self.count)
    }

    /// Returns the number of windows since the last change. Another thread may be one window ahead of the caller.
    #[inline]
    fn age(self, now: Nanos) -> u32 {
        match window(now).wrapping_sub(self.window) & WINDOW_MASK {
            WINDOW_MASK => 0,
            age => age as u32,
        }
    }

    #[inline]
    fn aged(self, now: Nanos) -> Self {
        match self.age(now) {
            0 => self,
            age => Self { count: self.count.checked_shr(age).unwrap_or(0), window: window(now), ..self },
        }
    }

    #[inline]
    fn worth(self, now: Nanos) -> u32 {
        let worth = u32::from(self.count) + u32::from(self.is_cached) * CACHED_WEIGHT;
        worth.checked_shr(self.age(now)).unwrap_or(0)
    }
}

/// An unused entry has the tag 0.
#[inline]
fn tag(hash: u64) -> u64 {
    (hash >> 41).max(1)
}

#[inline]
fn window(now: Nanos) -> u64 {
    (now.0 / HOT_WINDOW.as_nanos() as u64) & WINDOW_MASK
}
