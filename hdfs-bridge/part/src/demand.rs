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

/// Bytes that small reads asked for, by the id of the block and the index of the chunk.
pub(crate) struct Demand(Cache<(u64, u64), usize>);

impl Default for Demand {
    fn default() -> Self {
        Self(Cache::new(MAX_CHUNKS))
    }
}

impl Demand {
    /// Counts a read in a missing chunk of `len` bytes. Returns whether the whole chunk is wanted now.
    pub(crate) fn add(&self, block: u64, piece: &Piece, len: usize) -> bool {
        let (asked, enough) = (|chunk| self.0.get(&(block, chunk)).unwrap_or(0), len / SHARE);
        // A reader that comes from a wanted chunk probably reads in order.
        let goes_on = piece.range.start == 0 && piece.chunk > 0 && asked(piece.chunk - 1) >= enough;
        // Two reads at once may count as one. The chunk then comes a read later.
        let sum = if goes_on { enough } else { asked(piece.chunk) + piece.range.len().max(REQUEST) };
        self.0.insert((block, piece.chunk), sum);
        sum >= enough
    }
}
