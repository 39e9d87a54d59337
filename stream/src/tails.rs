//! The offsets behind the last match of a view.
//!
//! Some clients commit the offset behind their last record. If a view shows nothing from there on, their group has no lag.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use crate::batch::{batches, last_offset};
use crate::ranges::{Chunk, Log};

/// An offset, and the leader epoch of the batch before it, or -1. A consumer needs both to find out whether its log was truncated.
pub type OffsetAndEpoch = (i64, i32);

struct Tail {
    offsets: Range<i64>,
    /// For each leader epoch, the highest offset up to which it is known to reach in this log.
    epoch_ends: BTreeMap<i32, i64>,
}

/// For each partition of a view, the newest range that is known to have no match.
#[derive(Default)]
pub struct Tails(HashMap<Log, Tail>);

impl Tails {
    /// Notes a chunk of a view that begins at the offset `from`.
    pub fn note(&mut self, log: Log, from: i64, chunk: &Chunk) {
        let start = last_offset(&chunk.batches).map_or(from, |last| last.saturating_add(1));
        let tail = self
            .0
            .entry(key(log))
            .or_insert(Tail { offsets: start..chunk.next, epoch_ends: BTreeMap::new() });
        if start > tail.offsets.end {
            tail.offsets.start = start;
        } else if chunk.next >= tail.offsets.start {
            tail.offsets.start = tail.offsets.start.min(start);
        }
        tail.offsets.end = tail.offsets.end.max(chunk.next);
        for batch in batches(&chunk.batches) {
            let end = tail.epoch_ends.entry(batch.leader_epoch()).or_default();
            *end = batch.next_offset().max(*end);
        }
    }

    /// Returns a later position at which a consumer gets the same records as at this one, if one is known.
    pub fn skip(&self, log: Log, (offset, epoch): OffsetAndEpoch) -> Option<OffsetAndEpoch> {
        let tail = self.0.get(&key(log))?;
        // A position beyond the known end of its epoch may have been truncated. The consumer has to find that out.
        let is_in_this_log = epoch < 0 || tail.epoch_ends.get(&epoch).is_some_and(|end| offset <= *end);
        let (last_epoch, _) = tail.epoch_ends.last_key_value()?;
        (is_in_this_log && tail.offsets.contains(&offset)).then_some((tail.offsets.end, *last_epoch))
    }

    /// Forgets the logs for which `keep` is false.
    pub fn retain(&mut self, keep: impl Fn(&Log) -> bool) {
        self.0.retain(|log, _| keep(log));
    }
}

/// Both isolation levels get the same batches.
fn key(log: Log) -> Log {
    Log { committed: false, ..log }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Record;
    use crate::batch::tests::batch;
    use crate::batch::{filter, gap_before};

    #[test]
    fn only_a_position_that_cannot_be_truncated_is_raised() {
        let log = Log { topic: 1, partition: 0, epoch: 4, committed: true, view: 1 };
        let mut tails = Tails::default();
        for (from, next, epoch) in [(10, 15, 2), (15, 20, 3)] {
            tails.note(log, from, &Chunk { batches: gap_before((next, epoch)), next, ..Chunk::default() });
        }
        for position in [(16, -1), (15, 2), (16, 3)] {
            assert_eq!(tails.skip(log, position), Some((20, 3)));
        }
        assert_eq!([(16, 2), (12, 1)].map(|position| tails.skip(log, position)), [None; 2]);
    }

    proptest! {
        #[test]
        fn no_match_is_skipped(matches in prop::collection::btree_set(0..30_i64, 0..5), reads in prop::collection::vec(0..10_i64, 0..12)) {
            let log = Log { topic: 1, partition: 0, epoch: 0, committed: true, view: 1 };
            let mut tails = Tails::default();
            // Consumers read here and there, and at last all chunks from the end.
            for from in reads.into_iter().chain((0..10).rev()).map(|index| index * 3) {
                let kept = filter(&batch(from, &["a"; 3]), &|record: Record<'_>| matches.contains(&record.offset));
                tails.note(log, from, &Chunk { batches: kept.batches, next: from + 3, ..Chunk::default() });
                for offset in 0..30 {
                    prop_assert_eq!(matches.range(offset..tails.skip(log, (offset, -1)).map_or(offset, |(end, _)| end)).count(), 0);
                }
            }
            let committed = matches.last().map_or(0, |last| last + 1);
            prop_assert_eq!(tails.skip(log, (committed, -1)).map_or(committed, |(end, _)| end), 30);
        }
    }
}
