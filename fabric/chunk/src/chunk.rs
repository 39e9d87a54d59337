//! Chunks, and what the store says about them.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use naming::{Digest, Name};

/// The largest chunk in bytes: its length in 4 bytes, 1 MiB of data, and 64 KiB that a bridge may append.
pub const MAX_CHUNK: usize = 4 + (1 << 20) + (64 << 10);

/// A piece of immutable content.
#[derive(Clone, Debug, Eq)]
pub struct Chunk {
    /// The content.
    pub bytes: Bytes,
    /// Clones share it, so that a node hashes a chunk once.
    digest: Arc<OnceLock<Digest>>,
}

impl Chunk {
    /// Makes a chunk whose digest is not known yet.
    pub fn of(bytes: impl Into<Bytes>) -> Self {
        Self { bytes: bytes.into(), digest: Arc::default() }
    }

    /// Makes a chunk of bytes that were compared with `digest`.
    pub fn checked(bytes: Bytes, digest: Digest) -> Self {
        Self { bytes, digest: Arc::new(digest.into()) }
    }

    /// Returns the digest of the content, and computes it the first time. Only the disk and comparisons with other copies need it.
    pub fn digest(&self) -> Digest {
        *self.digest.get_or_init(|| Digest::of(&self.bytes))
    }

    /// Whether the digest is computed already.
    pub fn has_digest(&self) -> bool {
        self.digest.get().is_some()
    }
}

impl PartialEq for Chunk {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

/// A range of a chunk on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Excerpt {
    /// The bytes of the range.
    pub bytes: Bytes,
    /// The length of the whole chunk.
    pub chunk_len: usize,
}

/// The place where a chunk was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tier {
    /// In memory.
    Memory,
    /// On disk.
    Disk,
}

/// The place where a chunk should be kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// In memory only.
    Memory,
    /// In memory and on disk.
    Disk,
    /// In memory, because another node owns it. If it is fetched again and again, also in spare space on disk.
    Borrowed,
}

/// A chunk on disk, without its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The name of the chunk.
    pub name: Name,
    /// The digest of its content.
    pub digest: Digest,
    /// The length of its content in bytes.
    pub length: u32,
}
