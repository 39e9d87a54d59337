//! The rule by which a short range of a densely read object is fetched together with the bytes behind it.
//!
//! It needs no state of a client, because the cached bytes show how the object is read. Fixed slices would multiply the bytes of
//! scattered reads and of narrow columns. Those leave no window half cached, and so get exactly their ranges.

use std::ops::Range;

use crate::chunk::CHUNK_LEN;

/// The length of the longest window.
const MAX_WINDOW_BYTES: u64 = 16 * CHUNK_LEN;
/// The lengths of the windows whose density counts, the longest first.
const WINDOW_BYTES: [u64; 5] = [MAX_WINDOW_BYTES, 8 * CHUNK_LEN, 4 * CHUNK_LEN, 2 * CHUNK_LEN, CHUNK_LEN];
/// A window counts only if it holds this many ranges like the wanted one. A few long ranges show no pattern.
const MIN_RANGES_PER_WINDOW: u64 = 8;

/// A range that lacks bytes.
pub(super) struct MissedRange {
    /// The bytes that the reader wants.
    pub(super) wanted: Range<u64>,
    /// The first of them that is not cached.
    pub(super) first_missing: u64,
    /// The byte at which a request from there on must end at the latest.
    pub(super) limit: u64,
}

impl MissedRange {
    /// Returns the bytes that [`Self::widened_end`] looks at.
    pub(super) fn surroundings(&self) -> Range<u64> {
        self.first_missing.saturating_sub(MAX_WINDOW_BYTES)
            ..self.wanted.end.saturating_add(MAX_WINDOW_BYTES / 2)
    }

    /// Takes the longest window before the first missing byte that is half cached, and returns the end of a request that fetches half
    /// a window more than the reader wants. Returns `None` if there is no such window, or nothing more to fetch.
    ///
    /// The `cached` ranges are in order. They may overlap, but none contains another.
    pub(super) fn widened_end(&self, cached: &[Range<u64>]) -> Option<u64> {
        let Self { wanted, first_missing, limit } = self;
        let is_dense = |window: &u64| {
            window / MIN_RANGES_PER_WINDOW >= wanted.end - wanted.start
                && covered_len(cached, first_missing.saturating_sub(*window)..*first_missing) >= window / 2
        };
        let window = WINDOW_BYTES.into_iter().find(is_dense)?;
        let mut end = wanted.end.saturating_add(window / 2).min(*limit);
        // Let the request end with a missing byte.
        for range in cached.iter().rev() {
            if range.start < end && end <= range.end {
                end = range.start;
            }
        }
        (end > wanted.end).then_some(end)
    }
}

/// Returns the number of bytes of `window` that lie in the ordered `ranges`.
fn covered_len(ranges: &[Range<u64>], mut window: Range<u64>) -> u64 {
    let mut len = 0;
    for range in ranges {
        len += range.end.min(window.end).saturating_sub(range.start.max(window.start));
        window.start = window.start.max(range.end);
    }
    len
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_grows_by_half_of_the_longest_window_that_is_half_cached() {
        type Kib = (u64, u64);
        let cases: &[(&[Kib], Kib, Option<u64>)] = &[
            (&[], (0, 128), None),
            (&[(0, 511)], (511, 639), None),
            (&[(0, 512)], (512, 640), Some(640 + 512)),
            (&[(0, 512)], (512, 641), None),
            (&[(0, 300), (10, 310)], (310, 320), None),
            (&[(0, 300), (600, 900)], (1000, 1010), Some(1010 + 512)),
            (&[(0, 2048)], (2048, 2348), Some(2348 + 2048)),
            (&[(0, 50_000)], (50_000, 50_001), Some(50_001 + 8192)),
            (&[(0, 50_000)], (50_000, 52_049), None),
            (&[(0, 50_000)], (60_000, 60_001), None),
            // The request ends before cached bytes, and at the limit.
            (&[(0, 512), (700, 800), (900, 1000), (950, 2000)], (512, 640), Some(900)),
            (&[(0, 512), (600, 2000)], (512, 640), None),
            (&[(0, 99_000)], (99_000, 99_001), Some(100_000)),
            (&[(0, 99_000)], (99_000, 100_000), None),
        ];
        let bytes = |(start, end): &Kib| start << 10..end << 10;
        for (cached, wanted, expected) in cases {
            let missed =
                MissedRange { wanted: bytes(wanted), first_missing: wanted.0 << 10, limit: 100_000 << 10 };
            let end = missed.widened_end(&Vec::from_iter(cached.iter().map(bytes)));
            assert_eq!(end.map(|end| end >> 10), *expected, "{cached:?} {wanted:?}");
        }
    }
}
