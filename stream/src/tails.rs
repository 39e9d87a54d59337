//! The offsets behind the last match of a view.
//!
//! Some clients commit the offset behind their last record. If a view shows nothing from there on, their group has no lag.

use std::collections::HashMap;
use std::ops::Range;

use crate::batch::{Batch, batches, last_offset};
use crate::ranges::{Chunk, Log};

/// An offset, and the leader epoch of the batch before it, or -1. A consumer needs both to find out whether its log was truncated.
pub type Position = (i64, i32);

struct Tail {
    offsets: Range<i64>,
    /// The leader epoch of the last batch.
    epoch: i32,
}

/// For each partition of a view, the newest range that is known to have no match.
#[derive(Default)]
pub struct Tails(HashMap<Log, Tail>);

impl Tails {
    /// Notes a chunk of a view that begins at the offset `from`.
    pub fn note(&mut self, log: Log, from: i64, chunk: &Chunk) {
        let start = last_offset(&chunk.batches).map_or(from, |last| last.saturating_add(1));
        let epoch = batches(&chunk.batches).last().map_or(-1, Batch::leader_epoch);
        let tail = self.0.entry(key(log)).or_insert(Tail { offsets: start..chunk.next, epoch });
        if start > tail.offsets.end {
            tail.offsets.start = start;
        } else if chunk.next >= tail.offsets.start {
            tail.offsets.start = tail.offsets.start.min(start);
        }
        if chunk.next > tail.offsets.end {
            tail.offsets.end = chunk.next;
            tail.epoch = epoch;
        }
    }

    /// Returns a later position at which a consumer gets the same records as at this one, if one is known.
    pub fn skip(&self, log: Log, (offset, epoch): Position) -> Option<Position> {
        let tail = self.0.get(&key(log))?;
        // A position with another epoch may be in a part of the log that was truncated. The consumer has to find that out.
        let is_in_this_log = epoch < 0 || epoch == tail.epoch;
        (is_in_this_log && tail.offsets.contains(&offset)).then_some((tail.offsets.end, tail.epoch))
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
        tails.note(log, 10, &Chunk { batches: gap_before((20, 3)), next: 20, ..Chunk::default() });
        assert_eq!(
            [-1, 2, 3].map(|epoch| tails.skip(log, (15, epoch))),
            [Some((20, 3)), None, Some((20, 3))]
        );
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
