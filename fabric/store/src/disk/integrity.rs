//! Decides which hashes a chunk gets on disk, and verifies its bytes with them.

use std::ops::Range;

use fabric_chunk::{Checksum, PageChecksums, object_for};
use naming::{Digest, NameRef};

use crate::{Chunk, hash_beside};

/// A chunk of up to this length has no checksums, and is always read whole.
const MAX_UNPAGED_BYTES: usize = 32 << 10;

/// The hashes in a chunk's row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Integrity {
    /// Version 1: a short chunk, or one that a release up to 0.5.0 has written. Its page checksums, if any, are seeded with the digest.
    Digest(Digest),
    /// Version 2. The digest is present if the directory or a peer has needed it.
    Checksum { checksum: Checksum, digest: Option<Digest> },
}

impl Integrity {
    /// Computes the hashes of a new chunk, which is still in the CPU's cache. The drive's single writer would otherwise do it.
    pub(crate) fn prepare(name: NameRef<'_>, chunk: &Chunk) {
        if needs_digest(name, chunk) && chunk.known_digest().is_none() {
            let chunk = chunk.clone();
            hash_beside(chunk.bytes.len(), move || _ = chunk.digest());
        }
        if is_paged(chunk.bytes.len()) {
            chunk.checksums();
        }
    }

    /// Returns the checksum and the digest that the index stores for a newly written chunk.
    pub(super) fn of(name: NameRef<'_>, chunk: &Chunk) -> Self {
        if !is_paged(chunk.bytes.len()) {
            return Self::Digest(chunk.digest());
        }
        let digest = if needs_digest(name, chunk) { Some(chunk.digest()) } else { chunk.known_digest() };
        Self::Checksum { checksum: chunk.checksums().total(), digest }
    }

    pub(super) fn digest(self) -> Option<Digest> {
        match self {
            Self::Digest(digest) => Some(digest),
            Self::Checksum { digest, .. } => digest,
        }
    }

    /// Whether a chunk has these hashes. Without a digest, that does not prove that the content is the same.
    pub(super) fn describes(self, chunk: &Chunk) -> bool {
        match self {
            Self::Digest(digest) | Self::Checksum { digest: Some(digest), .. } => digest == chunk.digest(),
            Self::Checksum { checksum, digest: None } => checksum == chunk.checksums().total(),
        }
    }

    /// Verifies the bytes of a whole chunk with the strongest hash.
    pub(super) fn verify(self, bytes: &[u8]) -> bool {
        match self {
            Self::Digest(digest) | Self::Checksum { digest: Some(digest), .. } => digest.matches(bytes),
            Self::Checksum { digest: None, .. } => self.matches_checksum(bytes),
        }
    }

    /// Whether the bytes of a whole chunk match the checksum in its row. That is cheaper than a digest, and needs no other row.
    pub(super) fn matches_checksum(self, bytes: &[u8]) -> bool {
        matches!(self, Self::Checksum { checksum, .. } if checksum == PageChecksums::of(bytes).total())
    }

    /// Verifies the pages of a chunk from `offset` on, with the `stored` checksums of its place.
    ///
    /// Releases up to 0.3.0 do not delete checksums, so these may be left from another chunk. They do not match then.
    pub(super) fn verify_pages(self, stored: &PageChecksums, offset: usize, bytes: &[u8]) -> bool {
        match self {
            Self::Digest(digest) => stored.contain(offset, &PageChecksums::seeded(digest.as_bytes(), bytes)),
            Self::Checksum { checksum, .. } => {
                stored.total() == checksum && stored.contain(offset, &PageChecksums::of(bytes))
            }
        }
    }
}

/// Whether a chunk of this length gets page checksums.
pub(super) fn is_paged(length: usize) -> bool {
    length > MAX_UNPAGED_BYTES
}

/// Widens a range to whole pages, in a chunk of this length.
pub(super) fn whole_pages(range: &Range<usize>, length: usize) -> Range<usize> {
    let page = PageChecksums::PAGE_BYTES;
    range.start - range.start % page..range.end.next_multiple_of(page).min(length)
}

fn needs_digest(name: NameRef<'_>, chunk: &Chunk) -> bool {
    !is_paged(chunk.bytes.len()) || object_for(name).is_none()
}
