//! Ranges of logs in memory, within a limit of bytes.
//!
//! A range is found by any offset in it. So consumers that began at different places share what was read. If there is no room, the
//! oldest range goes, because consumers read on towards the newer ones.

mod isolation;

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::ops::AddAssign;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use crate::batch::{Record, batches, filter};

/// Memory for a range besides its records.
const OVERHEAD: u64 = 256;

/// A partition as consumers see it. If one of the fields changes, the records may.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Log {
    /// The id of the topic. A topic that is made again has another one.
    pub topic: u128,
    /// The number of the partition.
    pub partition: i32,
    /// Counts the leaders of the partition.
    pub epoch: i32,
    /// Whether records of open transactions are left out.
    pub committed: bool,
    /// The id of the view; 0 for all records.
    pub view: u64,
}

impl Log {
    /// Returns the log without its view and isolation level.
    #[must_use]
    pub fn partition_only(self) -> Self {
        Self { committed: false, view: 0, ..self }
    }
}

/// Batches without a gap between them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chunk {
    /// The batches.
    pub batches: Bytes,
    /// The offset behind them.
    pub next: i64,
    /// Transactions in the range that were aborted: the producer and the first offset.
    pub aborted: Vec<(i64, i64)>,
    /// Records of the source that were looked at.
    pub source: Amount,
    /// Records in the batches.
    pub kept: Amount,
    /// Records of the source for which the predicate has no value.
    pub failures: Failures,
}

/// Records that a predicate cannot be evaluated for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failures {
    /// Their number.
    pub records: u64,
    /// The reason for the last of them.
    pub reason: Option<Arc<str>>,
}

impl AddAssign for Failures {
    fn add_assign(&mut self, more: Self) {
        self.records += more.records;
        self.reason = more.reason.or(self.reason.take());
    }
}

/// A number of records, and their bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    /// Records.
    pub records: u64,
    /// Bytes of batches.
    pub bytes: u64,
}

impl Chunk {
    /// Returns the chunk from the batch on that has the offset `from`.
    #[must_use]
    pub fn from(mut self, from: i64) -> Self {
        let (mut skipped, mut kept) = (0, self.kept);
        for batch in batches(&self.batches) {
            if batch.next_offset() > from {
                break;
            }
            skipped += batch.byte_len();
            kept.records = kept.records.saturating_sub(batch.records() as u64);
            if batch.is_control() {
                // The transaction has ended. A client that does not see its mark would leave out later ones of the producer.
                let ended = (batch.producer(), batch.base_offset());
                self.aborted.retain(|(producer, first)| *producer != ended.0 || *first > ended.1);
            }
        }
        self.batches = self.batches.slice(skipped..);
        kept.bytes = self.batches.len() as u64;
        self.shrink(kept);
        self
    }

    /// Returns the chunk without the records before `offset`, which must be in its first batch.
    #[must_use]
    pub fn without_records_before(self, offset: i64) -> Self {
        let Some(first) = batches(&self.batches).next() else { return self };
        if first.base_offset() >= offset || first.records() == 0 {
            return self;
        }
        let cut =
            filter(&self.batches.slice(..first.byte_len()), &|record: Record<'_>| record.offset >= offset);
        let batches = Bytes::from([&cut.batches, &self.batches[first.byte_len()..]].concat());
        let records = (self.kept.records + cut.kept as u64).saturating_sub(first.records() as u64);
        Self { kept: Amount { records, bytes: batches.len() as u64 }, batches, ..self }
    }

    /// Returns the first batches that fit into `most` bytes, and at least one.
    #[must_use]
    pub fn up_to(mut self, most: u64) -> Self {
        if self.kept.bytes <= most {
            return self;
        }
        let mut kept = Amount::default();
        for batch in batches(&self.batches) {
            let len = batch.byte_len() as u64;
            if kept.bytes > 0 && kept.bytes + len > most {
                break;
            }
            kept += Amount { records: batch.records() as u64, bytes: len };
            self.next = batch.next_offset();
        }
        self.batches.truncate(kept.bytes as usize);
        self.shrink(kept);
        self
    }

    /// Notes that only a part of the batches is left. The source is estimated from its share.
    fn shrink(&mut self, kept: Amount) {
        let part =
            |all: u64| (u128::from(all) * u128::from(kept.bytes) / u128::from(self.kept.bytes.max(1))) as u64;
        let share = Amount { records: part(self.source.records), bytes: part(self.source.bytes) };
        self.failures.records = part(self.failures.records).max(self.failures.records.min(1));
        self.source = if self.source == self.kept { kept } else { share };
        self.kept = kept;
    }
}

impl AddAssign for Amount {
    fn add_assign(&mut self, more: Self) {
        self.records += more.records;
        self.bytes += more.bytes;
    }
}

struct Entry {
    chunk: Chunk,
    since: Instant,
}

/// The ranges.
pub struct Ranges {
    capacity: u64,
    bytes: u64,
    /// By the log and the first offset. No range lies within another one, so the last one that begins before an offset reaches farthest.
    entries: BTreeMap<(Log, i64), Entry>,
    /// The keys of `entries`, the next to evict first. It may also have the keys of ranges that a longer one has replaced.
    order: VecDeque<(Log, i64)>,
}

impl Ranges {
    /// No ranges yet, and room for `capacity` bytes.
    pub fn new(capacity: u64) -> Self {
        Self { capacity, bytes: 0, entries: BTreeMap::new(), order: VecDeque::new() }
    }

    /// Returns the range with this offset, from there on, unless it was stored before `oldest`.
    pub fn get(&self, log: Log, offset: i64, oldest: Instant) -> Option<Chunk> {
        let (_, entry) = self.range_with(log, offset)?;
        (entry.since >= oldest).then(|| entry.chunk.clone().from(offset))
    }

    /// Returns the range with this offset, and its first offset.
    fn range_with(&self, log: Log, offset: i64) -> Option<(i64, &Entry)> {
        let (key, entry) = self.entries.range(..=(log, offset)).next_back()?;
        (key.0 == log && offset < entry.chunk.next).then_some((key.1, entry))
    }

    /// Removes the ranges with this offset that were stored before `oldest`, so that a new one is not taken for a part of them.
    pub fn remove_outdated(&mut self, log: Log, offset: i64, oldest: Instant) {
        while let Some((first, entry)) = self.range_with(log, offset)
            && entry.since < oldest
        {
            self.bytes -= weight(&entry.chunk);
            self.entries.remove(&(log, first));
        }
    }

    /// Keeps a range that begins at `offset`, unless it is larger than all the room, or lies within another range.
    pub fn insert(&mut self, log: Log, offset: i64, chunk: Chunk, now: Instant) {
        let is_covered =
            self.range_with(log, offset).is_some_and(|(_, other)| other.chunk.next >= chunk.next);
        if is_covered || chunk.next <= offset || weight(&chunk) > self.capacity {
            return;
        }
        let within = self
            .entries
            .extract_if((log, offset)..(log, chunk.next), |_, other| other.chunk.next <= chunk.next);
        self.bytes -= within.map(|(_, other)| weight(&other.chunk)).sum::<u64>();
        self.bytes += weight(&chunk);
        self.entries.insert((log, offset), Entry { chunk, since: now });
        self.order.push_back((log, offset));
        while self.bytes > self.capacity
            && let Some(key) = self.order.pop_front()
        {
            self.bytes -= self.entries.remove(&key).map_or(0, |entry| weight(&entry.chunk));
        }
    }

    /// Removes the ranges for which `keep` is false. It gets the log, the offset behind the range, and the time when it was read.
    pub fn retain(&mut self, keep: impl Fn(&Log, i64, Instant) -> bool) {
        let Self { entries, bytes, order, .. } = self;
        entries.retain(|(log, _), entry| {
            let stays = keep(log, entry.chunk.next, entry.since);
            *bytes -= if stays { 0 } else { weight(&entry.chunk) };
            stays
        });
        // A key that was removed and stored again is listed twice.
        let mut listed = HashSet::new();
        order.retain(|key| entries.contains_key(key) && listed.insert(*key));
    }

    /// Returns the bytes that the ranges take.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

fn weight(chunk: &Chunk) -> u64 {
    OVERHEAD + chunk.batches.len() as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::tests::{batch, mark};

    const LOG: Log = Log { topic: 1, partition: 0, epoch: 0, committed: true, view: 0 };

    pub(super) fn long_ago() -> Instant {
        Instant::now() - std::time::Duration::from_secs(3600)
    }

    fn chunk(parts: &[Bytes], aborted: &[(i64, i64)]) -> Chunk {
        let batches: Bytes = parts.concat().into();
        let next = super::batches(&batches).last().unwrap().next_offset();
        Chunk { batches, next, aborted: aborted.to_vec(), ..Chunk::default() }
    }

    #[test]
    fn a_range_is_found_by_each_of_its_offsets() {
        let mut ranges = Ranges::new(1 << 20);
        ranges.insert(LOG, 10, chunk(&[batch(10, &["a", "b"]), batch(12, &["c"])], &[]), Instant::now());
        let first =
            |found: Option<Chunk>| super::batches(&found?.batches).next().map(|batch| batch.base_offset());
        assert_eq!(
            [9, 10, 11, 12, 13].map(|offset| first(ranges.get(LOG, offset, long_ago()))),
            [None, Some(10), Some(10), Some(12), None]
        );
        let other = Log { epoch: 1, ..LOG };
        assert_eq!(ranges.get(other, 11, long_ago()), None);
        ranges.retain(|_, next, _| next > 13);
        assert_eq!((ranges.get(LOG, 11, long_ago()), ranges.bytes()), (None, 0));
    }

    #[test]
    fn an_answer_has_as_many_batches_as_fit() {
        let parts = [batch(0, &["a"]), batch(1, &["b", "c"]), batch(3, &["d"])];
        let kept = Amount { records: 4, bytes: parts.iter().map(|part| part.len() as u64).sum() };
        let whole = Chunk { kept, ..chunk(&parts, &[]) };
        let end = |most| {
            let part = whole.clone().up_to(most);
            (part.next, part.kept.records, part.batches.len() as u64 == part.kept.bytes)
        };
        assert_eq!([1, kept.bytes - 1, kept.bytes].map(end), [(1, 1, true), (3, 3, true), (4, 4, true)]);
    }

    #[test]
    fn a_transaction_that_ended_before_a_range_is_forgotten() {
        let whole = chunk(&[batch(0, &["a"]), mark(1), batch(2, &["b"])], &[(7, 0), (7, 2), (8, 0)]);
        assert_eq!(whole.clone().from(1).aborted.len(), 3);
        assert_eq!(whole.from(2).aborted, [(7, 2), (8, 0)]);
    }

    #[test]
    fn the_oldest_range_is_evicted_even_if_it_was_read() {
        let mut ranges = Ranges::new(4 * 1024);
        for offset in 0..50 {
            let large = chunk(&[batch(offset, &["x".repeat(700).as_str()])], &[]);
            ranges.insert(LOG, offset, large, Instant::now());
            let cached: Vec<_> =
                (0..50).filter(|offset| ranges.get(LOG, *offset, long_ago()).is_some()).collect();
            assert_eq!(cached, Vec::from_iter((offset - 2).max(0)..=offset));
        }
    }

    #[test]
    fn a_short_range_does_not_hide_a_longer_one() {
        let long = chunk(&[batch(0, &["a"]), batch(1, &["b"]), batch(2, &["c"])], &[]);
        let short = chunk(&[batch(1, &["b"])], &[]);
        for order in [[(0, &long), (1, &short)], [(1, &short), (0, &long)]] {
            let mut ranges = Ranges::new(1 << 20);
            for (offset, chunk) in order {
                ranges.insert(LOG, offset, chunk.clone(), Instant::now());
            }
            assert_eq!(
                (ranges.get(LOG, 2, long_ago()).map(|chunk| chunk.next), ranges.bytes()),
                (Some(3), weight(&long))
            );
        }
    }
}
