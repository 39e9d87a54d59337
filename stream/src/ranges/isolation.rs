//! Serves a consumer from ranges that were fetched with the other isolation level.
//!
//! Brokers send the same batches for both levels. For `read_committed` they stop at the last stable offset, and list the aborted
//! transactions. A range without that list is safe as far as it is stable, and all its transactions are known to be committed.

use std::collections::HashMap;
use std::time::Instant;

use super::{Chunk, Log, Ranges};
use crate::batch::{Batch, batches};

/// Maximum number of batches behind a range that are searched for the markers of its transactions.
const LOOK_AHEAD: usize = 1024;

impl Ranges {
    /// Like [`Self::get`], but also uses the ranges of the other isolation level. `last_stable` is the log's last stable offset.
    pub fn lookup(&self, log: Log, offset: i64, last_stable: i64, oldest: Instant) -> Option<Chunk> {
        if let Some(chunk) = self.get(log, offset, oldest) {
            return Some(chunk);
        }
        let other = Log { committed: !log.committed, ..log };
        let chunk = self.get(other, offset, oldest)?;
        if !log.committed {
            return Some(chunk);
        }
        let later = self.entries.range((other, offset.saturating_add(1))..=(other, i64::MAX));
        let later = later.flat_map(|(_, entry)| batches(&entry.chunk.batches)).take(LOOK_AHEAD);
        let end = committed_end(batches(&chunk.batches).chain(later), chunk.next.min(last_stable))?;
        let safe = batches(&chunk.batches).take_while(|batch| batch.next_offset() <= end);
        let bytes: usize = safe.map(Batch::byte_len).sum();
        (bytes > 0).then(|| chunk.up_to(bytes as u64))
    }
}

/// Returns the offset, at most `end`, before which no batch belongs to a transaction that is aborted or has an unknown outcome.
fn committed_end<'a>(batches: impl Iterator<Item = Batch<'a>>, mut end: i64) -> Option<i64> {
    // The first offset of each producer's transaction whose marker has not been seen.
    let (mut open, mut next) = (HashMap::new(), None);
    for batch in batches {
        let base = batch.base_offset();
        // Ranges may overlap.
        if next.is_some_and(|next| batch.next_offset() <= next) {
            continue;
        }
        // A hole in the offsets may hide an abort marker.
        let is_over = if open.is_empty() { base >= end } else { next != Some(base) };
        if is_over {
            break;
        }
        next = Some(batch.next_offset());
        if batch.is_control() {
            let first = open.remove(&batch.producer()).unwrap_or(base);
            if !batch.is_commit() {
                end = end.min(first);
            }
        } else if batch.is_transactional() && base < end {
            open.entry(batch.producer()).or_insert(base);
        }
    }
    Some(open.into_values().fold(end.min(next?), i64::min))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::batch::tests::{batch, transactional};
    use crate::ranges::Amount;
    use crate::ranges::tests::long_ago;

    const COMMITTED: Log = Log { topic: 1, partition: 0, epoch: 0, committed: true, view: 0 };
    const UNCOMMITTED: Log = Log { committed: false, ..COMMITTED };

    /// Caches a log with a letter for each offset, in ranges of three. `-` is a plain record, and `_` is a hole. One producer writes
    /// `a`, commits with `A` and aborts with `x`. Another one has `b`, `B` and `y`.
    fn cached(log: Log, letters: &str) -> Ranges {
        let (mut ranges, letters) = (Ranges::new(1 << 20), Vec::from_iter((0..).zip(letters.chars())));
        for range in letters.chunks(3) {
            let encoded = range.iter().flat_map(|&(offset, letter)| match letter {
                '_' => Default::default(),
                '-' => batch(offset, &["plain"]),
                'a' | 'b' => transactional(offset, (letter == 'b').into(), None),
                _ => transactional(offset, "By".contains(letter).into(), Some(letter.is_uppercase())),
            });
            let data: bytes::Bytes = encoded.collect();
            let Some(next) = batches(&data).last().map(Batch::next_offset) else { continue };
            let kept = Amount { records: 0, bytes: data.len() as u64 };
            ranges.insert(
                log,
                range[0].0,
                Chunk { batches: data, next, kept, ..Chunk::default() },
                Instant::now(),
            );
        }
        ranges
    }

    #[test]
    fn each_level_gets_what_it_may_read() {
        for (letters, last_stable, end) in [
            ("---", 3, Some(3)),
            ("---", 2, Some(2)),
            ("---", -1, None),
            ("-_-", 3, Some(3)),
            ("aba-BbA", 5, Some(3)),
            ("ab-Ay", 5, Some(1)),
            ("-a-", 9, Some(1)),
            ("axaA", 4, None),
            ("a_aA", 4, None),
        ] {
            let found = cached(UNCOMMITTED, letters).lookup(COMMITTED, 0, last_stable, long_ago());
            assert_eq!(found.map(|chunk| chunk.next), end, "{letters}");
            assert_eq!(cached(COMMITTED, letters).lookup(UNCOMMITTED, 0, -1, long_ago()).unwrap().next, 3);
        }
    }

    proptest! {
        #[test]
        fn no_aborted_or_unstable_record_is_shared(letters in "[-_aAxbBy]{1,15}", last_stable in 0..16_i64) {
            let ranges = cached(UNCOMMITTED, &letters);
            for chunk in (0..15).filter_map(|offset| ranges.lookup(COMMITTED, offset, last_stable, long_ago())) {
                for batch in batches(&chunk.batches) {
                    let rest = &letters[batch.base_offset() as usize..];
                    prop_assert!(batch.next_offset() <= last_stable);
                    for (record, ends) in [('a', "Ax_"), ('b', "By_")] {
                        let end = rest.chars().find(|letter| ends.contains(*letter));
                        prop_assert!(!rest.starts_with(record) || end.is_some_and(char::is_uppercase));
                    }
                }
            }
        }
    }
}
