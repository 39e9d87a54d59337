//! The order in which chunks leave the memory.

use std::collections::BTreeSet;

use super::history::Tick;
use super::{HOT_PERCENT, Key, KeyMap, PASSING_PERCENT, Use};

/// The least room for passing chunks, up to a quarter of a small memory. Each reader has some chunks fetched ahead.
const MIN_PASSING: u64 = 64 << 20;

#[derive(Clone, Copy)]
enum Class {
    Passing,
    Cold,
    Hot,
}

#[derive(Clone, Copy)]
struct Entry {
    class: Class,
    used: Tick,
    bytes: u64,
}

/// The chunks of one class, the least recently used first.
#[derive(Default)]
struct Queue {
    order: BTreeSet<(Tick, Key)>,
    bytes: u64,
}

pub(crate) struct Ranking {
    capacity: u64,
    entries: KeyMap<Entry>,
    queues: [Queue; 3],
}

impl Ranking {
    pub(crate) fn new(capacity: u64) -> Self {
        Self { capacity, entries: KeyMap::default(), queues: Default::default() }
    }

    /// Adds a chunk, and returns the chunks that leave for it. A chunk that is larger than the memory leaves itself.
    pub(crate) fn put(&mut self, key: Key, bytes: u64, used: Use) -> Vec<Key> {
        let former = self.take(key);
        if bytes > self.capacity {
            return vec![key];
        }
        let class = former.map_or_else(|| self.class_of(bytes, used), |former| former.class);
        let evicted = self.evict_beyond(self.capacity - bytes);
        self.insert(key, Entry { class, used: used.now, bytes });
        self.cool();
        evicted
    }

    /// Lowers the capacity, and returns the chunks that leave.
    pub(crate) fn shrink_to(&mut self, capacity: u64) -> Vec<Key> {
        self.capacity = capacity;
        self.cool();
        self.evict_beyond(capacity)
    }

    /// Removes chunks until at most `bytes` remain, and returns them.
    fn evict_beyond(&mut self, bytes: u64) -> Vec<Key> {
        let mut evicted = Vec::new();
        while self.bytes() > bytes
            && let Some((_, victim)) = self.victim()
        {
            self.take(victim);
            evicted.push(victim);
        }
        evicted
    }

    /// Notes a read. A repeated use makes the chunk hot.
    pub(crate) fn read(&mut self, key: Key, used: Use) {
        if used.is_repeated
            && let Some(entry) = self.take(key)
        {
            self.insert(key, Entry { class: Class::Hot, used: used.now, ..entry });
            self.cool();
        }
    }

    pub(crate) fn remove(&mut self, key: Key) {
        self.take(key);
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.queues.iter().map(|queue| queue.bytes).sum()
    }

    /// Returns the room for passing chunks in bytes.
    pub(crate) fn passing_room(&self) -> u64 {
        (self.capacity / 100 * PASSING_PERCENT).max(MIN_PASSING.min(self.capacity / 4))
    }

    fn class_of(&self, bytes: u64, used: Use) -> Class {
        let is_full = self.bytes() + bytes > self.capacity;
        match (used.previous, self.oldest(&[Class::Cold, Class::Hot])) {
            (None, _) => Class::Cold,
            (Some(previous), Some((oldest, _))) if is_full && previous < oldest => Class::Passing,
            _ => Class::Hot,
        }
    }

    fn victim(&self) -> Option<(Tick, Key)> {
        if self.queues[Class::Passing as usize].bytes > self.passing_room() {
            return self.oldest(&[Class::Passing]);
        }
        self.oldest(&[Class::Passing, Class::Cold]).or_else(|| self.oldest(&[Class::Hot]))
    }

    /// Turns the hot chunks beyond their share into cold ones.
    fn cool(&mut self) {
        while self.queues[Class::Hot as usize].bytes > self.capacity / 100 * HOT_PERCENT
            && let Some((_, key)) = self.oldest(&[Class::Hot])
            && let Some(entry) = self.take(key)
        {
            self.insert(key, Entry { class: Class::Cold, ..entry });
        }
    }

    fn oldest(&self, classes: &[Class]) -> Option<(Tick, Key)> {
        classes.iter().filter_map(|class| self.queues[*class as usize].order.first()).min().copied()
    }

    fn insert(&mut self, key: Key, entry: Entry) {
        let queue = &mut self.queues[entry.class as usize];
        queue.order.insert((entry.used, key));
        queue.bytes += entry.bytes;
        self.entries.insert(key, entry);
    }

    fn take(&mut self, key: Key) -> Option<Entry> {
        let entry = self.entries.remove(&key)?;
        let queue = &mut self.queues[entry.class as usize];
        queue.order.remove(&(entry.used, key));
        queue.bytes -= entry.bytes;
        Some(entry)
    }
}
