//! The regions that may leave the disk, in the orders that [`Rotation`](super::Rotation) needs.
//!
//! A drive of 15 TB has 220,000 regions. So the orders are kept up to date, and not sorted for each eviction.

use std::collections::{BTreeSet, HashMap};

use super::history::Tick;

/// The number of a region, in the order in which regions were filled.
pub(super) type Sequence = u64;

/// A region that has skipped its turn.
#[derive(Clone, Copy)]
struct Spared {
    /// The region behind which it stands in line.
    behind: Sequence,
    /// The median last use of its chunks, when they were last looked at.
    used: Tick,
}

#[derive(Default)]
pub(crate) struct Line {
    /// All regions, in ascending order.
    regions: Vec<Sequence>,
    /// The regions that are not spared.
    waiting: BTreeSet<Sequence>,
    spared: HashMap<Sequence, Spared>,
    /// The spared regions, by [`Spared::behind`].
    by_turn: BTreeSet<(Sequence, Sequence)>,
    /// The spared regions, by [`Spared::used`].
    by_use: BTreeSet<(Tick, Sequence)>,
}

impl Line {
    /// Returns all regions, in ascending order.
    pub(crate) fn regions(&self) -> &[Sequence] {
        &self.regions
    }

    pub(crate) fn add(&mut self, region: Sequence) {
        if let Err(index) = self.regions.binary_search(&region) {
            self.regions.insert(index, region);
            self.waiting.insert(region);
        }
    }

    pub(crate) fn remove(&mut self, region: Sequence) {
        if let Ok(index) = self.regions.binary_search(&region) {
            self.regions.remove(index);
            self.unspare(region);
            self.waiting.remove(&region);
        }
    }

    /// Replaces all regions by these, which are in ascending order. Those that remain keep their turns.
    pub(crate) fn replace(&mut self, regions: Vec<Sequence>) {
        let gone = self.spared.keys().filter(|region| regions.binary_search(region).is_err());
        for region in Vec::from_iter(gone.copied()) {
            self.unspare(region);
        }
        self.waiting = regions.iter().copied().filter(|region| !self.spared.contains_key(region)).collect();
        self.regions = regions;
    }

    /// Returns the first `limit` regions in line that are not newer than `newest`.
    pub(super) fn front(&self, newest: Sequence, limit: usize) -> Vec<Sequence> {
        let waiting = self.waiting.range(..=newest).map(|&region| (region, false, region));
        let spared = self.by_turn.iter().filter(|(_, region)| *region <= newest);
        let spared = spared.map(|&(behind, region)| (behind, true, region));
        let mut front: Vec<_> = waiting.take(limit).chain(spared.take(limit)).collect();
        front.sort_unstable();
        front.into_iter().take(limit).map(|(.., region)| region).collect()
    }

    /// Lets a region skip its turn, and stand `behind` another. Its chunks were last `used` then.
    pub(super) fn spare(&mut self, region: Sequence, behind: Sequence, used: Tick) {
        self.unspare(region);
        self.waiting.remove(&region);
        self.spared.insert(region, Spared { behind, used });
        self.by_turn.insert((behind, region));
        self.by_use.insert((used, region));
    }

    /// Moves a spared region back to its original position in the eviction order.
    pub(super) fn unspare(&mut self, region: Sequence) {
        if let Some(Spared { behind, used }) = self.spared.remove(&region) {
            self.by_turn.remove(&(behind, region));
            self.by_use.remove(&(used, region));
            self.waiting.insert(region);
        }
    }

    /// Notes a later use of a spared region.
    pub(super) fn note_use(&mut self, region: Sequence, used: Tick) {
        if let Some(&Spared { behind, .. }) = self.spared.get(&region) {
            self.spare(region, behind, used);
        }
    }

    pub(super) fn spared_count(&self) -> usize {
        self.spared.len()
    }

    /// Returns the `limit` spared regions that were used least recently, each with its last known use.
    pub(super) fn least_used(&self, limit: usize) -> Vec<(Tick, Sequence)> {
        self.by_use.iter().take(limit).copied().collect()
    }
}
