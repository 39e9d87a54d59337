//! The checksums of a chunk's pages. They let a small range be verified without the rest, and cost less CPU time than the digest.

use std::ops::Range;

use naming::Digest;

use super::row::Row;

/// The bytes that one checksum covers. It is part of the format on disk.
const PAGE: usize = 16 << 10;
/// A chunk of up to this length has no checksums, and is always read whole.
const MAX_UNPAGED: u32 = 32 << 10;

/// A big-endian CRC-32 for each page.
pub(super) struct Checksums(pub(super) Vec<u8>);

impl Checksums {
    /// Whether a chunk of this length gets checksums.
    pub(super) fn are_kept_for(length: u32) -> bool {
        length > MAX_UNPAGED
    }

    /// Returns the checksums for the `bytes` of the chunk with this row, if it gets any.
    pub(super) fn of(row: &Row, bytes: &[u8]) -> Option<Self> {
        Self::are_kept_for(row.length)
            .then(|| Self(bytes.chunks(PAGE).flat_map(|page| checksum(&row.digest, page)).collect()))
    }

    /// Widens a range of a chunk to whole pages.
    pub(super) fn pages(row: &Row, range: &Range<usize>) -> Range<usize> {
        range.start - range.start % PAGE..range.end.next_multiple_of(PAGE).min(row.length as usize)
    }

    /// Whether `bytes` are the pages of the chunk from the offset `start` on.
    pub(super) fn verify(&self, row: &Row, start: usize, bytes: &[u8]) -> bool {
        let mut expected = self.0.as_chunks().0.iter().skip(start / PAGE);
        bytes.chunks(PAGE).all(|page| expected.next() == Some(&checksum(&row.digest, page)))
    }
}

/// Earlier releases do not delete checksums. The digest keeps such a leftover from matching a later chunk at its offset.
fn checksum(digest: &Digest, page: &[u8]) -> [u8; 4] {
    let mut crc = crc32fast::Hasher::new();
    crc.update(digest.as_bytes());
    crc.update(page);
    crc.finalize().to_be_bytes()
}
