//! ketama's continuum: points on a circle of 32 bits; a key belongs to the first point at or after its hash.

use super::MemberIndex;
use super::points::Point;

/// Minimum slots of the table for each point. Then fewer than 3 % of the slots have several points.
const SLOTS_PER_POINT: usize = 4;
/// The largest table takes 8 MiB.
const MAX_TABLE_BITS: u32 = 20;
/// Stands for the owners of a slot with several points, which need a search.
const CROWDED: MemberIndex = MemberIndex(u16::MAX);

/// The hashes with the same top bits. Those up to `split` belong to the first owner, and the others to the second.
#[derive(Clone, Copy, Debug)]
struct Slot {
    split: u32,
    owners: [MemberIndex; 2],
}

/// The sorted points of the ring, and a lookup table that finds the server of most hashes without a search.
#[derive(Clone, Debug)]
pub(super) struct Continuum {
    /// The points' positions on the circle, in order.
    values: Box<[u32]>,
    /// The owner of each value, and then again the first one: the circle closes.
    owners: Box<[MemberIndex]>,
    /// Indexed by `hash >> shift`.
    table: Box<[Slot]>,
    shift: u32,
}

impl Continuum {
    pub(super) fn new(mut points: Vec<Point>) -> Self {
        // Stable: of points with one value the member listed first wins, as with glibc's qsort.
        points.sort_by_key(|&(value, _)| value);
        let (values, mut owners): (Vec<u32>, Vec<MemberIndex>) = points.into_iter().unzip();
        owners.extend(owners.first().copied());
        let bits = (values.len() * SLOTS_PER_POINT).next_power_of_two().ilog2().min(MAX_TABLE_BITS);
        let shift = u32::BITS - bits;
        let mut continuum =
            Self { values: values.into(), owners: owners.into(), table: Box::default(), shift };
        continuum.table = (0..1 << bits).map(|index| continuum.slot(index)).collect();
        continuum
    }

    fn slot(&self, index: u32) -> Slot {
        let first = index << self.shift;
        let last = first | ((1 << self.shift) - 1);
        let (split, low, high) = self.owners_between(first, last).unwrap_or((0, CROWDED, CROWDED));
        Slot { split, owners: [low, high] }
    }

    /// Returns the index of the first point at or after `hash`.
    fn at_or_after(&self, hash: u32) -> usize {
        self.values.partition_point(|&value| value < hash)
    }

    /// The owners of the hashes from `first` to `last`, if there are at most two: that of the hashes up to the returned one, and that
    /// of those above.
    pub(super) fn owners_between(&self, first: u32, last: u32) -> Option<(u32, MemberIndex, MemberIndex)> {
        let begin = self.at_or_after(first);
        let owner = self.owners[begin];
        let Some(&split) = self.values.get(begin).filter(|&&value| value < last) else {
            return Some((u32::MAX, owner, owner));
        };
        let next = self.at_or_after(split + 1);
        let is_last = self.values.get(next).is_none_or(|&value| value >= last);
        is_last.then(|| (split, owner, self.owners[next]))
    }

    /// The owner of `hash`.
    #[inline(always)]
    pub(super) fn locate(&self, hash: u32) -> MemberIndex {
        let slot = &self.table[(hash >> self.shift) as usize];
        match slot.owners[usize::from(hash > slot.split)] {
            CROWDED => self.owners[self.at_or_after(hash)],
            owner => owner,
        }
    }
}
