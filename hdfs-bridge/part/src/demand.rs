//! Decides when small reads are worth a whole chunk.
//!
//! Parquet, ORC and HBase read some KB here and there. A chunk for each such read would move hundreds of times as much.

use std::ops::Range;

use fabric_content::chunk::{CHUNK_LEN, Piece};
use fabric_content::{Content, Object};
use node_budget::limit;
use quick_cache::sync::Cache;

/// The longest read that counts. A longer one costs the DataNode more for its bytes than for its seek.
const MAX_READ: u64 = 64 << 10;
/// A chunk is wanted at this number of misses.
const MISSES: u8 = 8;
/// Chunks whose demand is remembered.
const MAX_CHUNKS: usize = 100_000;

/// The demand for chunks, by the id of the block and the index of the chunk.
pub(crate) struct Demand(Cache<(u64, u64), State>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// So many small reads have missed.
    Missed(u8),
    /// The chunk was fetched. If it is evicted, its demand begins anew.
    Met,
}

impl Default for Demand {
    fn default() -> Self {
        Self(Cache::new(limit::scaled_len(MAX_CHUNKS)))
    }
}

impl Demand {
    /// Counts a read of a block. Returns whether it is a small one, whose missing bytes are worth their whole chunks now.
    pub(crate) async fn wants_chunks(
        &self,
        content: &Content,
        block: u64,
        object: &Object,
        range: Range<u64>,
    ) -> bool {
        if range.end - range.start > MAX_READ {
            return false;
        }
        let missing = content.objects().cached_until(object, range.clone()).await..range.end;
        let wanted: Vec<bool> = object.pieces(missing.clone()).map(|piece| self.add(block, &piece)).collect();
        if wanted.is_empty() || wanted.contains(&false) {
            return false;
        }
        object.pieces(missing).for_each(|piece| self.0.insert((block, piece.chunk), State::Met));
        true
    }

    /// Counts a read that is fetched before the name of its block is known.
    pub(crate) fn note_miss(&self, block: u64, range: Range<u64>) {
        if range.end - range.start <= MAX_READ {
            self.count_miss(block, range.start / CHUNK_LEN);
        }
    }

    /// Counts a miss in a chunk, and returns the number of its misses.
    fn count_miss(&self, block: u64, chunk: u64) -> u8 {
        // Two reads at once may count as one. The chunk then comes a read later.
        let misses = match self.0.get(&(block, chunk)) {
            Some(State::Missed(misses)) => misses.saturating_add(1),
            _ => 1,
        };
        self.0.insert((block, chunk), State::Missed(misses));
        misses
    }

    /// Counts a miss in a chunk. Returns whether the whole chunk is wanted now.
    fn add(&self, block: u64, piece: &Piece) -> bool {
        let state = |chunk| self.0.get(&(block, chunk));
        let misses = self.count_miss(block, piece.chunk);
        // A reader that comes from a wanted chunk probably reads in order.
        let goes_on = piece.range.start == 0 && piece.chunk > 0 && state(piece.chunk - 1) == Some(State::Met);
        goes_on || misses >= MISSES
    }
}
