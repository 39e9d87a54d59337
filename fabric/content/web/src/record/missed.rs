//! Invalidations that happened while a drive was stalled or still loading, so the drive may hold outdated copies.
//!
//! A table has their keys. When it is full, further keys go into a Bloom filter, which forgets none, but may name others too.
//! Such a false positive costs a revalidation.

use std::collections::BTreeMap;

use naming::component::ComponentType;
use naming::{Digest, Name, NameRef};
use node_budget::limit;

use crate::{Access, Record};

/// The memory of the table: about 25,000 keys.
const TABLE_BYTES: u64 = 6 << 20;
/// The memory of the filter. With a million keys, it names one of 500 others too.
const FILTER_BYTES: u64 = 2 << 20;
/// The memory of both.
pub const MISSED_BYTES: u64 = TABLE_BYTES + FILTER_BYTES;
/// The memory of an entry of the table without its key.
const ENTRY_BYTES: u64 = 128;
/// The number of bits that a key sets in the filter.
const BITS_PER_KEY: usize = 4;

/// Says which records of a key are neither public nor confirmed any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Invalidation {
    /// The highest version in the name of such a record. Later records come from later responses.
    pub until: u64,
    /// The [version of the body](crate::Body::version) that the origin still offers to everybody.
    pub spared: Option<Digest>,
}

impl Invalidation {
    /// Whether a public or confirmed record with this name is invalidated.
    pub fn covers(self, name: &Name, record: &Record) -> bool {
        !record.has_access(Access::Withdrawn)
            && version_of(name.as_name()).is_none_or(|version| version <= self.until)
            && self.spared.is_none_or(|spared| spared != record.body.version())
    }

    /// Returns an invalidation that covers the records of both.
    fn merge(self, other: Self) -> Self {
        let spared = if self.spared == other.spared { self.spared } else { None };
        Self { until: self.until.max(other.until), spared }
    }
}

/// Returns the version with which the name of a record ends.
pub fn version_of(name: NameRef<'_>) -> Option<u64> {
    name.components().last()?.number(ComponentType::VERSION)
}

/// The invalidations that drives may have missed, by their cache keys.
#[derive(Default)]
pub struct Missed {
    table: BTreeMap<Name, Invalidation>,
    table_bytes: u64,
    filter: Option<Filter>,
    /// The number of insertions into filters so far.
    overflows: u64,
}

/// The keys that did not fit into the table.
struct Filter {
    bits: Vec<u8>,
    /// Like [`Invalidation::until`], for all keys. It moves only when the drives change, because later records are on drives that
    /// are in use. So a drive that stays failed, and fills the filter, does not invalidate new records.
    until: u64,
    /// The number of changes of the drives at the last insertion.
    drive_changes: u64,
}

impl Missed {
    /// Whether no invalidation is noted.
    pub fn is_empty(&self) -> bool {
        self.table.is_empty() && self.filter.is_none()
    }

    /// Returns the memory of the table and the filter.
    pub fn bytes(&self) -> u64 {
        self.table_bytes + self.filter.as_ref().map_or(0, |filter| filter.bits.len() as u64)
    }

    /// Notes an invalidation. `drive_changes` counts how often a drive has gone out of use or has returned.
    pub fn insert(&mut self, key: &Name, invalidation: Invalidation, drive_changes: u64) {
        if let Some(earlier) = self.table.get_mut(key) {
            *earlier = earlier.merge(invalidation);
        } else if self.table_bytes + entry_bytes(key) <= limit::scaled(TABLE_BYTES) {
            self.table_bytes += entry_bytes(key);
            self.table.insert(key.clone(), invalidation);
        } else {
            self.overflows += 1;
            let until = invalidation.until;
            let filter = self.filter.get_or_insert_with(|| Filter {
                bits: vec![0; limit::scaled(FILTER_BYTES) as usize],
                until,
                drive_changes,
            });
            if std::mem::replace(&mut filter.drive_changes, drive_changes) != drive_changes {
                filter.until = until;
            }
            for (byte, mask) in filter.positions(key) {
                filter.bits[byte] |= mask;
            }
        }
    }

    /// Returns the invalidation of a key. It may be a false positive of the filter.
    pub fn get(&self, key: &Name) -> Option<Invalidation> {
        self.in_table(key).into_iter().chain(self.in_filter(key)).reduce(Invalidation::merge)
    }

    /// Returns the invalidation of a key in the table.
    pub fn in_table(&self, key: &Name) -> Option<Invalidation> {
        self.table.get(key).copied()
    }

    /// Returns the invalidation of a key in the filter. It may be a false positive.
    pub fn in_filter(&self, key: &Name) -> Option<Invalidation> {
        let filter = self.filter.as_ref()?;
        let has_key = filter.positions(key).iter().all(|(byte, mask)| filter.bits[*byte] & mask != 0);
        has_key.then_some(Invalidation { until: filter.until, spared: None })
    }

    /// Returns the first entry of the table whose key comes after `key`.
    pub fn next_after(&self, key: &Name) -> Option<(Name, Invalidation)> {
        let (next, invalidation) = self.table.range::<Name, _>(key..).find(|(next, _)| *next != key)?;
        Some((next.clone(), *invalidation))
    }

    /// Removes an entry of the table, unless its key was invalidated again.
    pub fn remove(&mut self, key: &Name, done: Invalidation) {
        if self.in_table(key) == Some(done) {
            self.table.remove(key);
            self.table_bytes -= entry_bytes(key);
        }
    }

    /// Returns a number that grows with each insertion into the filter. `None` without a filter.
    pub fn overflows(&self) -> Option<u64> {
        self.filter.is_some().then_some(self.overflows)
    }

    /// Removes the filter, unless it has got further keys since [`Self::overflows`] returned `done`.
    pub fn remove_filter(&mut self, done: u64) {
        if self.overflows == done {
            self.filter = None;
        }
    }
}

impl Filter {
    /// Returns the index of the byte and the mask for each bit of a key.
    fn positions(&self, key: &Name) -> [(usize, u8); BITS_PER_KEY] {
        let digest = Digest::of(key.as_bytes());
        let (words, _) = digest.as_bytes().as_chunks();
        std::array::from_fn(|index| {
            let bit = u32::from_le_bytes(words[index]) as usize;
            (bit / 8 % self.bits.len(), 1 << (bit % 8))
        })
    }
}

fn entry_bytes(key: &Name) -> u64 {
    ENTRY_BYTES + key.as_bytes().len() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64) -> Name {
        format!("/{number:02000}").parse().unwrap()
    }

    fn until(until: u64) -> Invalidation {
        Invalidation { until, spared: None }
    }

    #[test]
    fn a_full_table_forgets_no_key() {
        let mut missed = Missed::default();
        (0..4000).for_each(|number| missed.insert(&key(number), until(number), 2));
        assert!(missed.overflows().is_some() && missed.bytes() <= MISSED_BYTES);
        assert!((0..4000).all(|number| missed.get(&key(number)).is_some()));
        assert!((4000..4100).all(|number| missed.get(&key(number)).is_none()));

        assert!(missed.get(&key(3999)).unwrap().until < 3999);
        let done = missed.overflows().unwrap();
        missed.insert(&key(4000), until(4000), 4);
        missed.remove_filter(done);
        assert_eq!(missed.get(&key(3999)), Some(until(4000)), "a further drive has stalled");
    }

    #[test]
    fn a_second_invalidation_outlasts_the_first_and_spares_no_other_version() {
        let mut missed = Missed::default();
        let first = Invalidation { until: 1, spared: Some(Digest::of(b"1")) };
        missed.insert(&key(0), first, 2);
        missed.insert(&key(0), Invalidation { until: 2, spared: Some(Digest::of(b"2")) }, 2);
        missed.remove(&key(0), first);
        assert_eq!(missed.get(&key(0)), Some(until(2)));
        missed.remove(&key(0), until(2));
        assert!(missed.is_empty() && missed.bytes() == 0);
    }
}
