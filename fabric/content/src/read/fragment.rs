//! The unit in which readers get bytes.

use std::ops::Range;

use bytes::Bytes;
use fabric_chunk::Chunk;

use crate::{FetchedFrom, chunk};

/// Bytes of an object, at most a chunk of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fragment {
    /// Where they came from.
    pub from: FetchedFrom,
    /// The position of the first one in the object.
    pub start: u64,
    /// The bytes.
    pub data: Bytes,
    /// The entry of the store that begins with `data`, with its appendix. `None` for bytes that are not stored yet.
    pub entry: Option<Chunk>,
}

impl Fragment {
    /// Reads an entry that should have the bytes `range`. It may have more: an HDFS block is longer than it was in a snapshot.
    pub(super) fn of(entry: Chunk, from: FetchedFrom, range: &Range<u64>) -> Option<Self> {
        let len = range.end.checked_sub(range.start)? as usize;
        let mut data = chunk::data(&entry.bytes).filter(|data| data.len() >= len)?;
        data.truncate(len);
        Some(Self { from, start: range.start, data, entry: Some(entry) })
    }

    /// Returns its positions in the object.
    pub fn range(&self) -> Range<u64> {
        self.start..self.start + self.data.len() as u64
    }

    /// Returns the data that lies inside `range`.
    pub fn slice(&self, range: &Range<u64>) -> Bytes {
        self.data.slice(self.offsets(range))
    }

    /// Returns the offsets in `data` of the bytes inside `range`.
    pub(super) fn offsets(&self, range: &Range<u64>) -> Range<usize> {
        let offset = |position: u64| position.saturating_sub(self.start).min(self.data.len() as u64) as usize;
        offset(range.start)..offset(range.end)
    }

    /// Returns the start and the entry for a peer that wants `range`. The entry is cut to that range if its appendix allows it.
    pub fn into_entry(self, range: &Range<u64>) -> Option<(u64, Chunk)> {
        let offsets = self.offsets(range);
        let entry = self.entry?;
        if offsets.len() < self.data.len()
            && let Some(cut) = chunk::join(&[(entry.bytes.clone(), offsets.clone())])
        {
            return Some((self.start + offsets.start as u64, Chunk::of(cut)));
        }
        Some((self.start, entry))
    }
}
