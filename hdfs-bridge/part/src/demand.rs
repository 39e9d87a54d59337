//! Decides when small reads are worth a whole chunk.
//!
//! Parquet, ORC and HBase read some KB here and there. A chunk for each such read would move hundreds of times as much.

use fabric_content::chunk::Piece;
use quick_cache::sync::Cache;

/// The least that a read counts in bytes, because each request costs the DataNode a seek.
const REQUEST: usize = 64 << 10;
/// A chunk is wanted once reads have asked for one in so many of its bytes.
const SHARE: usize = 4;
/// Chunks whose demand is remembered.
const MAX_CHUNKS: usize = 100_000;

/// The demand for chunks, by the id of the block and the index of the chunk.
pub(crate) struct Demand(Cache<(u64, u64), State>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// Small reads have asked for so many bytes.
    Asked(usize),
    /// The chunk was fetched. If it is evicted, its demand begins anew.
    Met,
}

impl Default for Demand {
    fn default() -> Self {
        Self(Cache::new(MAX_CHUNKS))
    }
}

impl Demand {
    /// Counts a read in a missing chunk of `len` bytes. Returns whether the whole chunk is wanted now.
    pub(crate) fn add(&self, block: u64, piece: &Piece, len: usize) -> bool {
        let state = |chunk| self.0.get(&(block, chunk));
        let asked = if let Some(State::Asked(bytes)) = state(piece.chunk) { bytes } else { 0 };
        // Two reads at once may count as one. The chunk then comes a read later.
        let asked = asked + piece.range.len().max(REQUEST);
        self.0.insert((block, piece.chunk), State::Asked(asked));
        // A reader that comes from a wanted chunk probably reads in order.
        let goes_on = piece.range.start == 0 && piece.chunk > 0 && state(piece.chunk - 1) == Some(State::Met);
        goes_on || asked >= len / SHARE
    }

    /// Notes that a wanted chunk is fetched.
    pub(crate) fn meet(&self, block: u64, chunk: u64) {
        self.0.insert((block, chunk), State::Met);
    }
}
