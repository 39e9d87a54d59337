//! The share of its source's bytes that each view keeps.
//!
//! Filtering in the leader's rack saves nothing if a view keeps nearly all bytes. A view of a compressed topic can even be larger than
//! its source, because its batches are not compressed.

use std::collections::HashMap;

use crate::ranges::{Chunk, Log};

/// Bytes of the source that are seen before a share counts. A few records in a row may match by chance.
const ENOUGH_BYTES: u64 = 512 << 10;
/// Bytes of the source at which older chunks lose half of their weight.
const HALVING_BYTES: u64 = 4 << 20;
/// The share from which a view is dense.
const DENSE_PERCENT: u64 = 90;

/// The recent bytes of views, by the ids of the source and of the view.
#[derive(Default)]
pub struct Shares(HashMap<(u128, u64), Share>);

#[derive(Default)]
struct Share {
    source: u64,
    kept: u64,
}

impl Shares {
    /// Notes a chunk of a view.
    pub fn note(&mut self, log: Log, chunk: &Chunk) {
        let Share { source, kept } = self.0.entry((log.topic, log.view)).or_default();
        *source = source.saturating_add(chunk.source.bytes);
        *kept = kept.saturating_add(chunk.kept.bytes);
        while *source > HALVING_BYTES {
            (*source, *kept) = (*source / 2, *kept / 2);
        }
    }

    /// Returns whether a view is nearly as large as its source, or larger.
    pub fn is_dense(&self, log: Log) -> bool {
        self.0.get(&(log.topic, log.view)).is_some_and(|share| {
            share.source >= ENOUGH_BYTES && share.kept >= share.source * DENSE_PERCENT / 100
        })
    }

    /// Forgets the views of the topics for whose ids `keep` is false.
    pub fn retain(&mut self, keep: impl Fn(u128) -> bool) {
        self.0.retain(|(topic, _), _| keep(*topic));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ranges::Amount;

    #[test]
    fn a_view_is_dense_while_it_keeps_most_of_many_bytes() {
        let log = Log { topic: 1, partition: 0, epoch: 0, committed: false, view: 1 };
        let mut shares = Shares::default();
        let mut after = |chunks: usize, source: u64, kept: u64| {
            let [source, kept] = [source, kept].map(|kib| Amount { records: 1, bytes: kib << 10 });
            (0..chunks).for_each(|_| shares.note(log, &Chunk { source, kept, ..Chunk::default() }));
            assert!(!shares.is_dense(Log { view: 2, ..log }));
            shares.is_dense(log)
        };
        assert!(!after(10, 1, 1), "too few bytes");
        assert!(after(1000, 1000, 950));
        assert!(after(1, 1, 0), "one record without a match");
        assert!(!after(1, 1000, 10));
        assert!(!after(1000, 1000, 800));
        assert!(after(1, 1000, 3000), "a compressed source");
    }
}
