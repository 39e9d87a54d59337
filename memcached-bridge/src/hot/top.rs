//! The keys that clients read most at present, whether the cache answers them or not. `top` and the page show them.
//!
//! Each thread counts its reads of a pool in a [`TopKeys`]. A quiet thread counts each read, and a busy one a random sample. A key enters the
//! table when it is sampled for the second time, and inherits no count. So cold keys never add up to a hot one.

use std::collections::HashMap;
use std::time::Duration;

use fabric_dataplane::time::Nanos;

use super::{KeyBytes, WorkerStatus};
use crate::random::Random;

/// A thread publishes its keys after each window.
const WINDOW: Duration = Duration::from_secs(1);
/// Number of windows that rates are averaged over. A key is gone once so many have passed without a read.
const WINDOWS: usize = 4;
/// Number of samples that a busy thread aims at in each window.
const SAMPLES_PER_WINDOW: u32 = 1 << 14;
/// Minimum number of samples, in all threads together, of a key that is shown. Fewer may be chance.
const MIN_SAMPLES: u64 = 8;
/// Maximum number of reads that one sample stands for.
const MAX_WEIGHT: u32 = 1 << 16;
/// Number of keys that a thread counts.
const ENTRIES: usize = 256;
/// Number of entries in which a key can be.
const WAYS: usize = 8;
/// Number of fingerprints of keys that were sampled once.
const FINGERPRINTS: usize = 1 << 13;
/// Maximum number of keys that a thread publishes. People see fewer, but the hottest keys of a node need not be the first of each thread.
pub(super) const PUBLISHED_KEYS: usize = 64;

/// The origin of the reply to a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnsweredBy {
    /// The hot-key cache.
    Cache,
    /// The key's server.
    Server,
}

/// A key and its reads in the last four seconds. The numbers are estimates if the reads were sampled.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HotKey {
    /// The key.
    pub key: KeyBytes,
    /// All reads, as a rate.
    pub reads_per_second: f64,
    /// The reads that reached the server, as a rate.
    pub forwarded_per_second: f64,
    /// The writes since the key has been listed, as a rate.
    pub writes_per_second: f64,
    /// Number of reads that the cache answered.
    pub hits: u64,
    samples: u64,
}

impl HotKey {
    /// Adds up the keys of several threads. Returns those with enough samples, the hottest first.
    pub fn merge(keys: impl IntoIterator<Item = HotKey>) -> Vec<HotKey> {
        let mut sums: HashMap<KeyBytes, HotKey> = HashMap::new();
        for hot in keys {
            let sum = sums.entry(hot.key.clone()).or_insert(HotKey { key: hot.key, ..HotKey::default() });
            sum.reads_per_second += hot.reads_per_second;
            sum.forwarded_per_second += hot.forwarded_per_second;
            sum.writes_per_second += hot.writes_per_second;
            sum.hits += hot.hits;
            sum.samples += hot.samples;
        }
        let mut keys = Vec::from_iter(sums.into_values().filter(|hot| hot.samples >= MIN_SAMPLES));
        keys.sort_unstable_by(|a, b| b.reads_per_second.total_cmp(&a.reads_per_second));
        keys
    }
}

/// The reads and writes of one key in one window.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    samples: u32,
    reads: u32,
    hits: u32,
    /// Reads that the cache missed, and that got the server's reply to another read.
    shared: u32,
    writes: u32,
}

#[derive(Clone, Debug, Default)]
struct Entry {
    windows: [Tally; WINDOWS],
    key: KeyBytes,
}

impl Entry {
    fn sum(&self, field: impl Fn(&Tally) -> u32) -> u64 {
        self.windows.iter().map(|tally| u64::from(field(tally))).sum()
    }

    fn reads(&self) -> u64 {
        self.sum(|tally| tally.reads)
    }

    fn hot_key(&self, seconds: f64) -> HotKey {
        let hits = self.sum(|tally| tally.hits);
        let forwarded = self.reads().saturating_sub(hits + self.sum(|tally| tally.shared));
        HotKey {
            key: self.key.clone(),
            reads_per_second: self.reads() as f64 / seconds,
            forwarded_per_second: forwarded as f64 / seconds,
            writes_per_second: self.sum(|tally| tally.writes) as f64 / seconds,
            hits,
            samples: self.sum(|tally| tally.samples),
        }
    }
}

/// One thread's count of the keys that are read most in a pool. It allocates only when it is made, and never blocks.
///
/// Call [`count`](Self::count) once for each key that a client reads, and [`tick`](Self::tick) several times a second.
#[derive(Debug)]
pub struct TopKeys {
    /// Number of reads before the next sample.
    skipped: u32,
    /// Number of reads that a sample stands for.
    weight: u32,
    /// Number of samples after which the weight doubles. This bounds the cost of a sudden flood.
    samples_left: u32,
    /// Estimate of all reads in the current window.
    reads: u64,
    /// Estimate of all reads in each window, including those that have not passed this thread.
    totals: [u64; WINDOWS],
    random: Random,
    /// The index of the current window.
    window: usize,
    /// The start of each window. `None` before the first tick.
    starts: Option<[Nanos; WINDOWS]>,
    /// Fingerprints of sampled keys, direct-mapped. This filter is the doorkeeper of TinyLFU (Einziger et al., 2017).
    fingerprints: Box<[u16]>,
    /// The hash of each entry's key.
    hashes: Box<[u64]>,
    entries: Box<[Entry]>,
}

impl TopKeys {
    /// Returns an empty table, whose samples depend on `seed`.
    pub fn new(seed: u64) -> Self {
        Self {
            skipped: 0,
            weight: 1,
            samples_left: 2 * SAMPLES_PER_WINDOW,
            reads: 0,
            totals: [0; WINDOWS],
            random: Random(seed),
            window: 0,
            starts: None,
            fingerprints: vec![0; FINGERPRINTS].into(),
            hashes: vec![0; ENTRIES].into(),
            entries: vec![Entry::default(); ENTRIES].into(),
        }
    }

    /// Counts a read. `hash` returns the key's hash, and is called only for a sample.
    #[inline]
    pub fn count(&mut self, key: &[u8], by: AnsweredBy, hash: impl FnOnce() -> u64) {
        self.count_weighted(key, by, 1, hash);
    }

    /// Like [`count`](Self::count), for a read that is itself a sample of `weight` reads.
    #[inline]
    pub fn count_weighted(&mut self, key: &[u8], by: AnsweredBy, weight: u16, hash: impl FnOnce() -> u64) {
        if !self.skip(1) {
            self.sample(hash(), key, by, weight);
        }
    }

    /// Counts so many reads at once, and returns `true`, if none of them is a sample. Otherwise the caller must count each.
    #[inline]
    pub fn skip(&mut self, reads: u32) -> bool {
        let Some(skipped) = self.skipped.checked_sub(reads) else { return false };
        self.skipped = skipped;
        true
    }

    /// Adds the exact number of reads that the eBPF program has answered.
    pub fn add_hits(&mut self, key_hash: u64, key: &[u8], hits: u64) {
        let hits = u32::try_from(hits).unwrap_or(u32::MAX);
        if hits > 0 {
            self.add(key_hash, key, Tally { samples: hits, reads: hits, hits, ..Tally::default() });
        }
    }

    /// Notes that `gets` reads, which were counted as [forwarded](AnsweredBy::Server), shared the reply to another read. So they did not
    /// reach the server.
    pub fn count_shared(&mut self, key_hash: u64, gets: u64) {
        if let Some(index) = self.find(key_hash) {
            let shared = &mut self.entries[index].windows[self.window].shared;
            *shared = shared.saturating_add(u32::try_from(gets).unwrap_or(u32::MAX));
        }
    }

    /// Counts a write, if its key is listed.
    #[inline]
    pub fn count_write(&mut self, key_hash: u64) {
        if let Some(index) = self.find(key_hash) {
            let writes = &mut self.entries[index].windows[self.window].writes;
            *writes = writes.saturating_add(1);
        }
    }

    /// Adds reads of unknown keys to the pool's total, such as those that the eBPF program has redirected.
    pub fn add_unseen(&mut self, reads: u64) {
        self.totals[self.window] += reads;
    }

    /// Returns whether the next [`tick`](Self::tick) ends a window.
    pub fn is_window_over(&self, now: Nanos) -> bool {
        self.starts.is_some_and(|starts| now.since(starts[self.window]) >= WINDOW)
    }

    /// Publishes the hottest keys in `status` if a window has ended.
    #[inline]
    pub fn tick(&mut self, status: &WorkerStatus, now: Nanos) {
        let mut starts = *self.starts.get_or_insert([now; WINDOWS]);
        if !self.is_window_over(now) {
            return;
        }
        // While a reader holds the list, the window lasts until a later tick.
        let Some(mut published) = status.try_lock_hot_keys() else { return };
        let oldest = (self.window + 1) % WINDOWS;
        let time = now.since(starts[oldest]);
        self.list(time, &mut published);
        drop(published);
        self.totals[self.window] += self.reads;
        status.publish_reads_per_second(self.totals.iter().sum::<u64>() as f64 / time.as_secs_f64());
        self.totals[oldest] = 0;
        self.entries.iter_mut().for_each(|entry| entry.windows[oldest] = Tally::default());
        starts[oldest] = now;
        self.starts = Some(starts);
        self.window = oldest;
        self.set_weight(self.reads.div_ceil(SAMPLES_PER_WINDOW.into()));
        self.reads = 0;
        self.draw_gap();
    }

    /// Replaces the contents of `keys` by the hottest keys. All windows together have lasted for `time`.
    fn list(&self, time: Duration, keys: &mut Vec<HotKey>) {
        let mut ranks: [(u64, usize); ENTRIES] =
            std::array::from_fn(|index| (self.entries[index].reads(), index));
        let (_, _, hottest) = ranks.select_nth_unstable(ENTRIES - PUBLISHED_KEYS - 1);
        let read = hottest.iter().filter(|(reads, _)| *reads > 0);
        keys.clear();
        keys.extend(read.map(|(_, index)| self.entries[*index].hot_key(time.as_secs_f64())));
    }

    #[inline(never)]
    fn sample(&mut self, hash: u64, key: &[u8], by: AnsweredBy, weight: u16) {
        let reads = self.weight * u32::from(weight);
        self.reads += u64::from(self.weight);
        self.samples_left -= 1;
        if self.samples_left == 0 {
            self.set_weight(2 * u64::from(self.weight));
        }
        self.draw_gap();
        if self.find(hash).is_some() || self.is_repeated(hash) {
            let hits = if by == AnsweredBy::Cache { reads } else { 0 };
            self.add(hash, key, Tally { samples: 1, reads, hits, ..Tally::default() });
        }
    }

    /// Returns whether a key was sampled lately, and notes its fingerprint.
    fn is_repeated(&mut self, hash: u64) -> bool {
        let fingerprint = (hash >> 48) as u16;
        let cell = &mut self.fingerprints[(hash >> 32) as usize % FINGERPRINTS];
        let is_repeated = *cell == fingerprint;
        // If each key overwrote the cell, two keys that share it and are read in turn would hide each other forever.
        if *cell == 0 || !self.random.word().is_multiple_of(8) {
            *cell = fingerprint;
        }
        is_repeated
    }

    fn set_weight(&mut self, weight: u64) {
        self.weight = weight.clamp(1, MAX_WEIGHT.into()) as u32;
        self.samples_left = 2 * SAMPLES_PER_WINDOW;
    }

    /// Chooses the next sample. A fixed interval could miss some keys of periodic traffic forever.
    fn draw_gap(&mut self) {
        let choices = u64::from(2 * self.weight - 1);
        self.skipped = (((self.random.word() >> 32) * choices) >> 32) as u32;
    }

    fn add(&mut self, hash: u64, key: &[u8], more: Tally) {
        let Some(index) = self.find(hash).or_else(|| self.admit(hash, key, more.reads)) else { return };
        let tally = &mut self.entries[index].windows[self.window];
        tally.samples = tally.samples.saturating_add(more.samples);
        tally.reads = tally.reads.saturating_add(more.reads);
        tally.hits = tally.hits.saturating_add(more.hits);
    }

    fn find(&self, hash: u64) -> Option<usize> {
        set_of(hash).find(|index| self.hashes[*index] == hash)
    }

    /// Gives a key with so many `reads` the coldest entry of its set. The more reads that entry has, the less likely it is replaced
    /// (randomized admission: Ben Basat et al., INFOCOM 2017). Otherwise lukewarm keys would evict each new key before its count could grow.
    fn admit(&mut self, hash: u64, key: &[u8], reads: u32) -> Option<usize> {
        let (least, index) = set_of(hash).map(|index| (self.entries[index].reads(), index)).min()?;
        if self.random.below(least + u64::from(reads)) < least {
            return None;
        }
        self.entries[index] = Entry { windows: Default::default(), key: key.try_into().ok()? };
        self.hashes[index] = hash;
        Some(index)
    }
}

/// Returns the indexes of the entries in which a key can be.
fn set_of(hash: u64) -> std::ops::Range<usize> {
    let first = hash as usize % (ENTRIES / WAYS) * WAYS;
    first..first + WAYS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hot::KeyHasher;

    /// The threads of a node.
    struct Node {
        threads: Vec<(TopKeys, WorkerStatus)>,
        hasher: KeyHasher,
        random: Random,
        now: Nanos,
    }

    impl Node {
        fn new(threads: u64) -> Self {
            let threads = (0..threads).map(|thread| (TopKeys::new(thread), WorkerStatus::new(0))).collect();
            Self { threads, hasher: KeyHasher::new(7), random: Random(1), now: Nanos(0) }
        }

        fn read(&mut self, key: &[u8], by: AnsweredBy) {
            let thread = self.random.below(self.threads.len() as u64) as usize;
            self.threads[thread].0.count(key, by, || self.hasher.hash(0, key));
        }

        /// Calls `reads` twenty times a second.
        fn run(&mut self, seconds: u32, mut reads: impl FnMut(&mut Self)) {
            for _ in 0..20 * seconds {
                self.threads.iter_mut().for_each(|(top, status)| top.tick(status, self.now));
                reads(self);
                self.now = self.now + Duration::from_millis(50);
            }
        }

        fn shown(&self) -> Vec<HotKey> {
            HotKey::merge(self.threads.iter().flat_map(|(_, status)| status.hot_keys()))
        }

        /// Returns the rate of `key`, which must be the only key that is shown.
        fn rate_of_only(&self, key: &[u8]) -> f64 {
            let shown = self.shown();
            assert!(shown.len() == 1 && shown[0].key.as_slice() == key, "{shown:?}");
            shown[0].reads_per_second
        }
    }

    #[test]
    fn a_slow_key_has_its_rate_on_any_number_of_threads_and_leaves_within_seconds() {
        for threads in [1, 2, 32] {
            let mut node = Node::new(threads);
            node.run(12, |node| node.read(b"slow", AnsweredBy::Server));
            let rate = node.rate_of_only(b"slow");
            assert!((19.0..21.0).contains(&rate), "{rate} on {threads} threads");
            node.run(5, |_| {});
            assert_eq!(node.shown(), []);
        }
    }

    #[test]
    fn a_flood_of_cold_keys_is_not_shown_and_hides_no_hot_key() {
        for cold_keys in [200_000, u64::MAX] {
            let mut node = Node::new(1);
            let flood = |node: &mut Node, reads| {
                for _ in 0..reads {
                    let key = node.random.below(cold_keys).to_le_bytes();
                    node.read(&key, AnsweredBy::Server);
                }
            };
            node.run(3, |node| flood(node, 5000));
            assert_eq!(node.shown(), []);
            node.run(7, |node| {
                for _ in 0..10 {
                    flood(node, 500);
                    node.read(b"hot", AnsweredBy::Cache);
                }
            });
            let rate = node.rate_of_only(b"hot");
            assert!((140.0..260.0).contains(&rate), "{rate} among {cold_keys} keys");
            assert!(node.threads[0].0.weight > 4, "a busy thread samples");
            node.run(8, |node| node.read(b"slow", AnsweredBy::Server));
            assert!((19.0..21.0).contains(&node.rate_of_only(b"slow")));
        }
    }

    #[test]
    fn hits_and_shared_gets_do_not_reach_the_server() {
        let mut node = Node::new(1);
        let hash = node.hasher.hash(0, b"k");
        node.run(7, |node| {
            (0..4).for_each(|_| node.read(b"k", AnsweredBy::Server));
            node.read(b"k", AnsweredBy::Cache);
            node.threads[0].0.count_shared(hash, 3);
            node.threads[0].0.add_hits(hash, b"k", 5);
        });
        let hot = &node.shown()[0];
        assert_eq!((hot.reads_per_second, hot.forwarded_per_second, hot.hits), (200.0, 20.0, 480));
    }

    #[test]
    fn a_thread_does_not_wait_for_a_reader_of_its_list() {
        let mut top = TopKeys::new(0);
        let status = WorkerStatus::new(0);
        top.tick(&status, Nanos(0));
        top.add_hits(1, b"k", 100);
        let reader = status.try_lock_hot_keys();
        top.tick(&status, Nanos(0) + WINDOW);
        drop(reader);
        top.tick(&status, Nanos(0) + 2 * WINDOW);
        assert_eq!(status.hot_keys()[0].reads_per_second, 50.0);
    }
}
