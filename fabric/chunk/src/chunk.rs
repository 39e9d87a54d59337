//! Chunks, and what the store says about them.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use naming::component::ComponentType;
use naming::{Digest, Name, NameRef};

use crate::PageChecksums;

/// The largest chunk in bytes: its length in 4 bytes, 1 MiB of data, and 64 KiB that a bridge may append.
pub const MAX_CHUNK: usize = 4 + (1 << 20) + (64 << 10);

/// A piece of immutable content.
#[derive(Clone, Debug, Eq)]
pub struct Chunk {
    /// The content.
    pub bytes: Bytes,
    /// Clones share them, so that a node hashes a chunk once.
    hashes: Arc<Hashes>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Hashes {
    digest: OnceLock<Digest>,
    checksums: OnceLock<PageChecksums>,
}

impl Chunk {
    /// Makes a chunk whose digest is not known yet.
    pub fn of(bytes: impl Into<Bytes>) -> Self {
        Self { bytes: bytes.into(), hashes: Arc::default() }
    }

    /// Makes a chunk of bytes that were compared with `digest`.
    pub fn checked(bytes: Bytes, digest: Digest) -> Self {
        Self { bytes, hashes: Arc::new(Hashes { digest: digest.into(), ..Hashes::default() }) }
    }

    /// Returns the digest of the content, and computes it the first time.
    pub fn digest(&self) -> Digest {
        *self.hashes.digest.get_or_init(|| Digest::of(&self.bytes))
    }

    /// Returns the digest if it is computed already.
    pub fn known_digest(&self) -> Option<Digest> {
        self.hashes.digest.get().copied()
    }

    /// Returns the checksums of the content, and computes them the first time.
    pub fn checksums(&self) -> &PageChecksums {
        self.hashes.checksums.get_or_init(|| PageChecksums::of(&self.bytes))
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
    /// The bytes of the range. They hold on to the buffer of the read, which may be far longer, so copy them to keep them.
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
    /// The digest of its content. It may be absent if [an object stands for the chunk](object_for).
    pub digest: Option<Digest>,
    /// The length of its content in bytes.
    pub length: u32,
}

/// Returns the object that stands for a chunk in the directory. `None` if the chunk stands for itself, as a first chunk and a record do.
/// The directory compares the digests of only such chunks.
pub fn object_for(chunk: NameRef<'_>) -> Option<NameRef<'_>> {
    let version =
        chunk.components().enumerate().filter(|(_, part)| part.kind() == ComponentType::VERSION).last()?;
    let object = chunk.prefix(version.0 + 1);
    let is_first = chunk.len() == object.len() + 1
        && chunk.components().last()?.number(ComponentType::SEGMENT) == Some(0);
    (chunk != object && !is_first).then_some(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_stands_for_all_its_chunks_but_the_first() {
        for (chunk, object) in [
            ("/files/a/v=1/seg=0", None),
            ("/files/a/v=1/seg=7", Some("/files/a/v=1")),
            ("/web/a/v=1/4-100/seg=0", Some("/web/a/v=1")),
            ("/web/a/32=record/v=1", None),
            ("/files/a/32=described/x", None),
        ] {
            let chunk: Name = chunk.parse().unwrap();
            assert_eq!(object_for(chunk.as_name()).map(|object| object.to_string()).as_deref(), object);
        }
    }
}
