//! The order in which regions leave the disk.
//!
//! Regions take turns, the oldest first. A region that is mostly hot is spared and goes to the end of the line, which costs no write.
//! If too many are spared, the least recently used of them leaves. The hot chunks of other regions are copied.
//! A region of passing chunks leaves out of turn. So does a hot region that has been idle for longer than evicted chunks took to return.

use std::collections::HashSet;

use super::history::{Record, Tick};
use super::line::{Line, Sequence};
use super::{HOT_PERCENT, History, Key, PASSING_PERCENT};

/// Regions that are spared for one that leaves, at most. Each costs a look at the index, while the writer may wait.
const MAX_SPARED: usize = 256;
/// Regions that are searched for passing chunks at a time. As many can be filled between two evictions.
const MAX_JUDGED: usize = 4;

/// A chunk in a region.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Item {
    pub(crate) key: Key,
    /// The part of the region that it takes.
    pub(crate) bytes: u64,
}

pub(crate) struct Rotation {
    /// The length of a region in bytes.
    region: u64,
    /// The regions to choose from. The caller adds and removes them.
    pub(crate) line: Line,
    /// The newest region that was searched for passing chunks.
    judged: Sequence,
    /// Counts comparisons, so that each is with another region.
    samples: usize,
}

impl Rotation {
    pub(crate) fn new(region: u64) -> Self {
        Self { region, line: Line::default(), judged: 0, samples: 0 }
    }

    /// Chooses the region that leaves. `items` lists the chunks of a region.
    pub(crate) fn choose<E>(
        &mut self,
        history: &History,
        items: impl Fn(Sequence) -> Result<Vec<Item>, E>,
    ) -> Result<Option<Sequence>, E> {
        let full = self.line.regions();
        let count = full.len();
        let share = |percent| count * percent as usize / 100;
        // The newest regions wait for their readers.
        let older = count.saturating_sub(share(PASSING_PERCENT).max(1));
        let line = full[..older].last().map_or_else(Vec::new, |last| self.line.front(*last, MAX_SPARED));
        let (Some(&first), Some(&newest)) = (line.first(), full.last()) else {
            return Ok(full.first().copied());
        };
        if let Some(idle) = self.idle(first, newest, history, &items)? {
            return Ok(Some(idle));
        }
        if let Some(passing) = self.passing(older, first, history, &items)? {
            return Ok(Some(passing));
        }
        for region in line {
            self.line.unspare(region);
            let (hot, is_hot) = self.hot(items(region)?, history);
            if !is_hot {
                return Ok(Some(region));
            }
            let used = median(&hot, history, |record| record.last);
            hot.iter().for_each(|item| history.charge(item.key));
            self.line.spare(region, newest, used);
            if self.line.spared_count() > share(HOT_PERCENT) {
                break;
            }
        }
        Ok(self.least_recently_used(history, items)?.map(|(_, region)| region))
    }

    /// Returns a region that was not used since the returning chunks of the `newest` one were last here. The working set has changed then.
    fn idle<E>(
        &mut self,
        first: Sequence,
        newest: Sequence,
        history: &History,
        items: impl Fn(Sequence) -> Result<Vec<Item>, E>,
    ) -> Result<Option<Sequence>, E> {
        let before = median(&items(newest)?, history, |record| record.before_return().unwrap_or(0));
        if before == 0 {
            return Ok(None);
        }
        let first = (median(&items(first)?, history, |record| record.last), first);
        let (used, region) =
            self.least_recently_used(history, items)?.map_or(first, |spared| spared.min(first));
        Ok((used < before).then_some(region))
    }

    /// Returns the last use and the sequence of the spared region that was used least recently.
    fn least_recently_used<E>(
        &mut self,
        history: &History,
        items: impl Fn(Sequence) -> Result<Vec<Item>, E>,
    ) -> Result<Option<(Tick, Sequence)>, E> {
        let mut oldest = None;
        for (known, region) in self.line.least_used(MAX_SPARED) {
            // A new look finds only later uses, so the remaining regions cannot be older.
            if oldest.is_some_and(|(used, _)| used <= known) {
                break;
            }
            let used = median(&items(region)?, history, |record| record.last);
            self.line.note_use(region, used);
            oldest = oldest.into_iter().chain([(used, region)]).min();
        }
        Ok(oldest)
    }

    /// Returns the chunks of a leaving region that are to be copied. A mostly hot region has none: it leaves because too much is hot.
    pub(crate) fn survivors(&self, items: Vec<Item>, history: &History) -> HashSet<Key> {
        let (hot, false) = self.hot(items, history) else { return HashSet::new() };
        hot.iter().map(|item| item.key).inspect(|key| history.charge(*key)).collect()
    }

    /// Returns the hot chunks of a region, and whether they take most of it.
    fn hot(&self, mut items: Vec<Item>, history: &History) -> (Vec<Item>, bool) {
        items.retain(|item| history.record(item.key).is_hot());
        let is_most = items.iter().map(|item| item.bytes).sum::<u64>() > self.region / 2;
        (items, is_most)
    }

    /// Returns a recent one of the `count` oldest regions whose chunks are mostly passing.
    ///
    /// It does not read all regions. The `first` region in line and a sample of others represent the stored chunks.
    fn passing<E>(
        &mut self,
        count: usize,
        first: Sequence,
        history: &History,
        items: impl Fn(Sequence) -> Result<Vec<Item>, E>,
    ) -> Result<Option<Sequence>, E> {
        let median = |region, tick: fn(Record) -> Tick| Ok(median(&items(region)?, history, tick));
        let older = &self.line.regions()[..count];
        let judged = older.partition_point(|region| *region <= self.judged);
        for &region in &older[judged.max(older.len().saturating_sub(MAX_JUDGED))..] {
            self.judged = region;
            self.samples += 1;
            let before = median(region, |record| record.before_return().unwrap_or(Tick::MAX))?;
            let is_used_since = |other| Ok(before < median(other, |record| record.last)?);
            if is_used_since(first)? && is_used_since(older[self.samples % older.len()])? {
                return Ok(Some(region));
            }
        }
        Ok(None)
    }
}

/// Returns the median of a tick in the records of some chunks. It is weighted by bytes, because each file also has a tiny HTTP record.
fn median(items: &[Item], history: &History, tick: fn(Record) -> Tick) -> Tick {
    let mut ticks: Vec<_> = items.iter().map(|item| (tick(history.record(item.key)), item.bytes)).collect();
    ticks.sort_unstable();
    let (half, mut sum) = (items.iter().map(|item| item.bytes).sum::<u64>() / 2, 0);
    for (tick, bytes) in ticks {
        sum += bytes;
        if sum > half {
            return tick;
        }
    }
    0
}
