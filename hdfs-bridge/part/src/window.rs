//! Decides how many chunks of a block are fetched ahead of their reader.

use std::time::Duration;

/// Chunks of a read that are on their way.
pub(crate) const AHEAD: usize = 4;
/// The most chunks whose fetches begin together. They become one request to a DataNode.
const MAX_BATCH: usize = 8;
/// A batch grows by one chunk for so many that were read. This limits the waste if the reader leaves.
const GROWTH: usize = 4;
/// The time for a chunk from which a reader or its link counts as slow. Batches would only wait in memory, or time out.
const SLOW: Duration = Duration::from_millis(250);

pub(crate) struct Window {
    /// Chunks that should be on their way now. Grows up to [`AHEAD`], and beyond it for a distant peer.
    size: usize,
    /// Chunks in a row that came quickly from a DataNode.
    streak: usize,
}

impl Window {
    /// `seeks`: the client has asked for the whole rest of the block, and may want only a few bytes of it.
    pub(crate) fn new(seeks: bool) -> Self {
        Self { size: if seeks { 1 } else { AHEAD }, streak: 0 }
    }

    /// Returns how many fetches have to begin, if `on_their_way` have begun.
    pub(crate) fn missing(&self, on_their_way: usize) -> usize {
        self.size.saturating_sub(on_their_way)
    }

    /// Returns how many more should begin together with a missing one.
    pub(crate) fn extra(&self) -> usize {
        (self.streak / GROWTH).min(MAX_BATCH - 1)
    }

    /// Notes that the reader has got a chunk, `took` after the one before. `in_flight` chunks fill the path from a distant peer.
    pub(crate) fn advance(&mut self, is_from_data_node: bool, took: Duration, in_flight: usize) {
        self.size = (AHEAD + in_flight).min(self.size + 1);
        self.streak = if is_from_data_node && took < SLOW { self.streak + 1 } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_quick_reader_of_new_chunks_gets_batches() {
        let mut window = Window::new(true);
        assert_eq!((window.missing(0), window.extra()), (1, 0));
        for (is_from_data_node, took) in [(true, SLOW), (false, Duration::ZERO)] {
            (0..100).for_each(|_| window.advance(true, Duration::ZERO, 0));
            assert_eq!(window.missing(AHEAD - 1) + window.extra(), MAX_BATCH);
            window.advance(is_from_data_node, took, 0);
            assert_eq!((window.missing(0), window.extra()), (AHEAD, 0));
        }
    }
}
