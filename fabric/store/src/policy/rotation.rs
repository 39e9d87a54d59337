//! The order in which regions leave the disk.
//!
//! Regions take turns, the oldest first. A region that is mostly hot is spared and goes to the end of the line, which costs no write.
//! If too many are spared, the least recently used of them leaves. The hot chunks of other regions are copied.
//! A region of passing chunks leaves out of turn. So does a hot region that has been idle for longer than evicted chunks took to return.

use std::collections::{HashMap, HashSet};

use super::history::{Record, Tick};
use super::{HOT_PERCENT, History, Key, PASSING_PERCENT};

/// Regions that are spared for one that leaves, at most. Each costs a look at the index, while the writer may wait.
const MAX_SPARED: usize = 256;
/// Regions that are searched for passing chunks at a time. As many can be filled between two evictions.
const MAX_JUDGED: usize = 4;

/// The number of a region, in the order in which regions were filled.
type Sequence = u64;

/// A chunk in a region.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Item {
    pub(crate) key: Key,
    /// The part of the region that it takes.
    pub(crate) bytes: u64,
}

/// A region that has skipped its turn.
struct Spared {
    /// The region behind which it stands in line.
    behind: Sequence,
    /// The median last use of its chunks, when they were last looked at.
    used: Tick,
}

pub(crate) struct Rotation {
    /// The length of a region in bytes.
    region: u64,
    spared: HashMap<Sequence, Spared>,
    /// The newest region that was searched for passing chunks.
    judged: Sequence,
    /// Counts comparisons, so that each is with another region.
    samples: usize,
}

impl Rotation {
    pub(crate) fn new(region: u64) -> Self {
        Self { region, spared: HashMap::new(), judged: 0, samples: 0 }
    }

    /// Chooses the region that leaves. `full` is in ascending order, and `items` lists the chunks of a region.
    pub(crate) fn choose<E>(
        &mut self,
        full: &[Sequence],
        history: &History,
        items: impl Fn(Sequence) -> Result<Vec<Item>, E>,
    ) -> Result<Option<Sequence>, E> {
        self.spared.retain(|region, _| full.binary_search(region).is_ok());
        let share = |percent| full.len() * percent as usize / 100;
        // The newest regions wait for their readers.
        let older = &full[..full.len().saturating_sub(share(PASSING_PERCENT).max(1))];
        let mut line = older.to_vec();
        line.sort_by_cached_key(|region| {
            self.spared.get(region).map_or((*region, 0), |spared| (spared.behind, 1))
        });
        let (Some(&first), Some(&newest)) = (line.first(), full.last()) else {
            return Ok(full.first().copied());
        };
        if let Some(idle) = self.idle(first, newest, history, &items)? {
            return Ok(Some(idle));
        }
        if let Some(passing) = self.passing(older, first, history, &items)? {
            return Ok(Some(passing));
        }
        for region in line.into_iter().take(MAX_SPARED) {
            self.spared.remove(&region);
            let (hot, is_hot) = self.hot(items(region)?, history);
            if !is_hot {
                return Ok(Some(region));
            }
            let used = median(&hot, history, |record| record.last);
            hot.iter().for_each(|item| history.charge(item.key));
            self.spared.insert(region, Spared { behind: newest, used });
            if self.spared.len() > share(HOT_PERCENT) {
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
        let mut spared: Vec<_> = self.spared.iter_mut().collect();
        spared.sort_unstable_by_key(|(region, spared)| (spared.used, **region));
        let mut oldest = None;
        for (&region, spared) in spared.into_iter().take(MAX_SPARED) {
            // A new look finds only later uses, so the remaining regions cannot be older.
            if oldest.is_some_and(|(used, _)| used <= spared.used) {
                break;
            }
            spared.used = median(&items(region)?, history, |record| record.last);
            oldest = oldest.into_iter().chain([(spared.used, region)]).min();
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

    /// Returns a recent region whose chunks are mostly passing. The `first` region in line and a sample stand for all stored chunks.
    fn passing<E>(
        &mut self,
        older: &[Sequence],
        first: Sequence,
        history: &History,
        items: impl Fn(Sequence) -> Result<Vec<Item>, E>,
    ) -> Result<Option<Sequence>, E> {
        let median = |region, tick: fn(Record) -> Tick| Ok(median(&items(region)?, history, tick));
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
