//! The offsets behind the last match of a view.
//!
//! Some clients commit the offset behind their last record. If a view shows nothing from there on, their group has no lag.

use std::collections::HashMap;
use std::ops::Range;

use crate::batch::last_offset;
use crate::ranges::{Chunk, Log};

/// For each partition of a view, the newest range that is known to have no match.
#[derive(Default)]
pub struct Tails(HashMap<Log, Range<i64>>);

impl Tails {
    /// Notes a chunk of a view that begins at the offset `from`.
    pub fn note(&mut self, log: Log, from: i64, chunk: &Chunk) {
        let start = last_offset(&chunk.batches).map_or(from, |last| last.saturating_add(1));
        let tail = self.0.entry(key(log)).or_insert(start..chunk.next);
        if start > tail.end {
            *tail = start..chunk.next;
        } else if chunk.next >= tail.start {
            *tail = tail.start.min(start)..tail.end.max(chunk.next);
        }
    }

    /// Returns a higher offset at which a consumer gets the same records as at `offset`, if one is known.
    pub fn skip(&self, log: Log, offset: i64) -> Option<i64> {
        self.0.get(&key(log)).filter(|tail| tail.contains(&offset)).map(|tail| tail.end)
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
    use crate::batch::filter;
    use crate::batch::tests::batch;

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
                    prop_assert_eq!(matches.range(offset..tails.skip(log, offset).unwrap_or(offset)).count(), 0);
                }
            }
            let committed = matches.last().map_or(0, |last| last + 1);
            prop_assert_eq!(tails.skip(log, committed).unwrap_or(committed), 30);
        }
    }
}
