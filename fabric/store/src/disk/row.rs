//! The rows of the index as bytes. Numbers are big-endian, so that keys are in order.
//!
//! | key | value |
//! |---|---|
//! | `n`, name | region, offset, length, hashes: a [`Row`] |
//! | `c`, place | slot, length, name: the content of a region in order, valid while the name's row has this place |
//! | `h`, place | the [checksums](fabric_chunk::PageChecksums) of the pages; chunks of releases up to 0.3.0 have none |
//! | `u`, place | name: not published yet |
//! | `k`, prefix | bytes, time: the chunks below the prefix are pinned until then |
//! | `m` | the name under which the chunks without a `u` row were published |
//! | `r` | sequence, time: the scrubber goes on with this region, and not before this time |
//! | `s` | the id of the store |
//! | `p` | nothing: probes write it |
//!
//! A place is the region's sequence and the offset.
//!
//! | version of an `n` row | its [hashes](Integrity) | their length |
//! |---|---|---|
//! | 1 | digest | 32 |
//! | 2 | the byte 2, checksum, optional digest | 17 or 49 |
//!
//! Releases up to 0.5.0 accept only the length of version 1. They take any other chunk for missing, and fetch it again.

use bytes::Bytes;
use fabric_chunk::{Checksum, Chunk, Stored};
use naming::{Digest, Name, NameRef};

use super::Integrity;

/// A region as it was filled once. When its slot is used again, the sequence is another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RegionId {
    /// The place of the region in the file.
    pub(crate) slot: u32,
    /// Regions are numbered in the order in which they are filled.
    pub(crate) sequence: u64,
}

/// The place of a chunk: where the index sends a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) region: RegionId,
    /// The first byte of the chunk in its region.
    pub(crate) offset: u32,
    pub(crate) length: u32,
    pub(crate) integrity: Integrity,
}

/// A row of a region's content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) region: RegionId,
    pub(crate) offset: u32,
    pub(crate) length: u32,
    pub(crate) name: Name,
}

/// The progress of the scrubber.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Scrubbed {
    /// The region with which it goes on.
    pub(super) sequence: u64,
    /// The end of its rest, in seconds since 1970.
    pub(super) rests_until: u64,
}

const NAME: u8 = b'n';
pub(super) const CONTENT: u8 = b'c';
pub(super) const UNPUBLISHED: u8 = b'u';
pub(super) const CHECKSUMS: u8 = b'h';
pub(super) const PIN: u8 = b'k';
pub(super) const STORE: [u8; 1] = *b"s";
pub(super) const PUBLICATION: [u8; 1] = *b"m";
pub(super) const SCRUBBER: [u8; 1] = *b"r";
pub(super) const PROBE: [u8; 1] = *b"p";

/// The space that a chunk needs in the index, roughly: twice its rows, because RocksDB rewrites them.
pub(super) fn index_bytes(name: &Name) -> u64 {
    2 * (3 * name.as_bytes().len() as u64 + 150)
}

impl Row {
    const MAX_LEN: usize = 4 + 8 + 4 + 4 + 1 + size_of::<Checksum>() + Digest::LEN;
    const VERSION_2: u8 = 2;

    pub(super) fn to_bytes(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(Self::MAX_LEN);
        bytes.extend(self.region.slot.to_be_bytes());
        bytes.extend(self.region.sequence.to_be_bytes());
        bytes.extend(self.offset.to_be_bytes());
        bytes.extend(self.length.to_be_bytes());
        if let Integrity::Checksum { checksum, .. } = self.integrity {
            bytes.push(Self::VERSION_2);
            bytes.extend(checksum.0);
        }
        if let Some(digest) = self.integrity.digest() {
            bytes.extend(digest.as_bytes());
        }
        bytes
    }

    /// Reads a row. Returns `None` if it is damaged.
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (slot, rest) = number(bytes)?;
        let (sequence, rest) = rest.split_first_chunk()?;
        let (offset, rest) = number(rest)?;
        let (length, rest) = number(rest)?;
        let region = RegionId { slot, sequence: u64::from_be_bytes(*sequence) };
        Some(Self { region, offset, length, integrity: Self::read_hashes(rest)? })
    }

    fn read_hashes(bytes: &[u8]) -> Option<Integrity> {
        if let Ok(digest) = bytes.try_into() {
            return Some(Integrity::Digest(Digest::from_bytes(digest)));
        }
        let (checksum, rest) = bytes.strip_prefix(&[Self::VERSION_2])?.split_first_chunk()?;
        let digest = if rest.is_empty() { None } else { Some(Digest::from_bytes(rest.try_into().ok()?)) };
        Some(Integrity::Checksum { checksum: Checksum(*checksum), digest })
    }

    /// Describes the chunk for users of the store.
    pub(super) fn describe(&self, name: NameRef<'_>) -> Stored {
        Stored { name: name.to_name(), digest: self.integrity.digest(), length: self.length }
    }

    /// Returns the chunk for `bytes` that were verified against this row.
    pub(super) fn chunk(&self, bytes: Bytes) -> Chunk {
        match self.integrity.digest() {
            Some(digest) => Chunk::checked(bytes, digest),
            None => Chunk::of(bytes),
        }
    }

    /// Returns the key of a row of `kind` for this place.
    pub(super) fn key(&self, kind: u8) -> Vec<u8> {
        place(kind, self.region.sequence, self.offset)
    }

    /// Returns the value that belongs to the key of kind `CONTENT`.
    pub(super) fn content(&self, name: NameRef<'_>) -> Vec<u8> {
        [&self.region.slot.to_be_bytes(), &self.length.to_be_bytes(), name.as_bytes()].concat()
    }
}

impl Content {
    /// Reads a row. Returns `None` if it is damaged.
    pub(super) fn from_bytes(key: &[u8], value: &[u8]) -> Option<Self> {
        let (sequence, offset) = key.get(1..)?.split_first_chunk()?;
        let sequence = u64::from_be_bytes(*sequence);
        let offset = u32::from_be_bytes(offset.try_into().ok()?);
        let (slot, rest) = number(value)?;
        let (length, rest) = number(rest)?;
        let name = NameRef::from_bytes(rest).ok()?.to_name();
        Some(Self { region: RegionId { slot, sequence }, offset, length, name })
    }

    /// Returns the space that the chunk takes, with its rows.
    pub(super) fn space(&self) -> u64 {
        u64::from(self.length) + index_bytes(&self.name)
    }

    /// Whether the name's row has this place. If not, the chunk was written again elsewhere.
    pub(crate) fn is_at(&self, row: &Row) -> bool {
        (row.region, row.offset) == (self.region, self.offset)
    }
}

impl Scrubbed {
    pub(super) fn to_bytes(self) -> Vec<u8> {
        [self.sequence, self.rests_until].map(u64::to_be_bytes).concat()
    }

    /// Reads a row. Returns `None` if it is damaged.
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (&[sequence, rests_until], []) = bytes.as_chunks() else { return None };
        Some(Self { sequence: u64::from_be_bytes(sequence), rests_until: u64::from_be_bytes(rests_until) })
    }
}

/// Returns the key of the row of `kind` for the place.
pub(super) fn place(kind: u8, sequence: u64, offset: u32) -> Vec<u8> {
    [&[kind][..], &sequence.to_be_bytes(), &offset.to_be_bytes()].concat()
}

/// Returns the key of the row for a name.
pub(super) fn named(name: NameRef<'_>) -> Vec<u8> {
    name_key(name.as_bytes())
}

/// Like [`named`], for bytes that need not be a whole name.
pub(super) fn name_key(bytes: &[u8]) -> Vec<u8> {
    [&[NAME][..], bytes].concat()
}

fn number(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let (number, rest) = bytes.split_first_chunk()?;
    Some((u32::from_be_bytes(*number), rest))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn integrity() -> impl Strategy<Value = Integrity> {
        let digest = || any::<[u8; 32]>().prop_map(Digest::from_bytes);
        let version_2 = (any::<[u8; 16]>().prop_map(Checksum), proptest::option::of(digest()));
        prop_oneof![
            digest().prop_map(Integrity::Digest),
            version_2.prop_map(|(checksum, digest)| Integrity::Checksum { checksum, digest }),
        ]
    }

    proptest! {
        #[test]
        fn rows_come_back(slot: u32, sequence: u64, offset: u32, length: u32, integrity in integrity()) {
            let region = RegionId { slot, sequence };
            let row = Row { region, offset, length, integrity };
            prop_assert_eq!(Row::from_bytes(&row.to_bytes()), Some(row));
            let name: Name = "/files/origin/a/v=1/seg=0".parse().unwrap();
            let content = Content::from_bytes(&row.key(CONTENT), &row.content(name.as_name())).unwrap();
            prop_assert!(content.is_at(&row));
            prop_assert_eq!(content, Content { region, offset, length, name });
        }

        #[test]
        fn damaged_rows_are_no_rows(key: Vec<u8>, value: Vec<u8>) {
            _ = Content::from_bytes(&key, &value);
            prop_assert!(Scrubbed::from_bytes(&value).is_none_or(|scrubbed| scrubbed.to_bytes() == value));
            prop_assert!(Row::from_bytes(&value).is_none_or(|row| row.to_bytes() == value));
        }
    }
}
