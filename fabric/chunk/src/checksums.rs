//! Checksums, which reveal that a drive has damaged a chunk.
//!
//! They cost a fraction of a [`Digest`], but anybody can make other bytes with the same checksums. So a checksum never names content, and
//! never leaves its node.

use naming::Digest;

/// A big-endian CRC-32 for each page of a chunk. They let a range be verified without the rest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageChecksums(pub Box<[u8]>);

/// The checksum of a whole chunk: a hash of its [`PageChecksums`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checksum(pub [u8; 16]);

impl PageChecksums {
    /// The bytes that one CRC covers. It is part of the format on disk.
    pub const PAGE_BYTES: usize = 16 << 10;

    /// Computes the checksums of bytes that begin with a page.
    pub fn of(bytes: &[u8]) -> Self {
        Self::seeded(&[], bytes)
    }

    /// Like [`Self::of`], but each CRC covers `seed` before its page.
    pub fn seeded(seed: &[u8], bytes: &[u8]) -> Self {
        let checksum = |page| {
            let mut crc = crc32fast::Hasher::new();
            crc.update(seed);
            crc.update(page);
            crc.finalize().to_be_bytes()
        };
        Self(bytes.chunks(Self::PAGE_BYTES).flat_map(checksum).collect())
    }

    /// Whether `part` has the checksums of the pages from the chunk's byte `offset` on.
    pub fn contain(&self, offset: usize, part: &Self) -> bool {
        let start = offset / Self::PAGE_BYTES * size_of::<u32>();
        self.0.get(start..).is_some_and(|rest| rest.starts_with(&part.0))
    }

    /// Returns the checksum of all pages.
    pub fn total(&self) -> Checksum {
        let hash = Digest::of(&self.0);
        Checksum(std::array::from_fn(|index| hash.as_bytes()[index]))
    }
}
