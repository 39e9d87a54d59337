//! Lists a prefix and reads its short chunks in one job. The record and the body of a small file then cost one lookup, and often one read.

use std::ops::Range;

use bytes::Bytes;
use naming::{Name, NameRef};

use super::Disk;
use super::buffer::{ReadBuffer, SHORT_LEN};
use super::plan::{BlockRead, Plan, Planned, whole_blocks};
use super::read::Check;
use super::regions::Reader;
use super::row::Row;
use crate::memory::Memory;
use crate::policy::Key;
use crate::{Chunk, Stored};

/// Maximum number of chunks in a listing whose chunks are read.
const MAX_CHUNKS: usize = 3;
/// Maximum length of a chunk that is read with its listing: 64 KiB of data, and their length.
const MAX_CHUNK_BYTES: u32 = (64 << 10) + 4;
/// Two chunks share a read if at most so many bytes lie between their blocks.
const MAX_GAP_BYTES: u64 = 16 << 10;

/// The first chunks below a prefix.
#[derive(Default)]
pub(crate) struct Listing {
    pub(crate) stored: Vec<Stored>,
    /// The verified content of some of them.
    pub(crate) chunks: Vec<(Name, Chunk)>,
}

/// A listed chunk that is being read.
struct Wanted<'d> {
    name: Name,
    row: Row,
    /// The chunk's bytes in the file.
    extent: Range<u64>,
    check: Check,
    _reader: Reader<'d>,
}

impl Disk {
    /// Lists up to `limit` chunks below `prefix`. If there are only a few, it plans to read the short ones that `memory` lacks.
    /// A chunk that is damaged or cannot be read is only listed, because [`plan_chunk`](Self::plan_chunk) deals with that.
    pub(crate) fn plan_listing(
        &self,
        prefix: NameRef<'_>,
        limit: usize,
        memory: &Memory,
    ) -> Planned<'_, Listing> {
        // The queue comes first, because a change leaves it only after the index has changed.
        let is_changing =
            self.queue.first_from(prefix.as_bytes()).is_some_and(|name| name.as_name().starts_with(prefix));
        let listed = self.index.list(prefix, None, limit)?;
        let mut wanted = Vec::new();
        if listed.len() <= MAX_CHUNKS && !is_changing {
            for (Stored { name, .. }, row) in &listed {
                if row.length <= MAX_CHUNK_BYTES
                    && memory.get(Key::of(name.as_name()), name.as_name()).is_none()
                    && let Some(extent) = self.extent(row)
                    && let Some(reader) = self.regions.read(row.region)
                {
                    let check = self.check_for(row)?;
                    wanted.push(Wanted { name: name.clone(), row: *row, extent, check, _reader: reader });
                }
            }
        }
        let spans = shared_spans(wanted.iter().map(|chunk| whole_blocks(&chunk.extent)).collect());
        let reads = spans.iter().filter_map(|span| BlockRead::covering(span, ReadBuffer::temporary).ok());
        let stored = listed.into_iter().map(|(stored, _)| stored).collect();
        Ok(Plan::new(reads.collect(), move |reads| {
            let chunks: Vec<_> = wanted.into_iter().filter_map(|chunk| chunk.verify(&reads)).collect();
            if !chunks.is_empty() {
                self.health.note_progress();
            }
            Ok(Listing { stored, chunks })
        }))
    }
}

impl Wanted<'_> {
    /// Copies the chunk out of the read that has it. `None` if that has failed, or the bytes are damaged.
    fn verify(self, reads: &[BlockRead]) -> Option<(Name, Chunk)> {
        let bytes = reads.iter().find_map(|read| read.bytes(&self.extent))?;
        if !self.check.accepts(&self.row, bytes) {
            return None;
        }
        Some((self.name, self.row.chunk(Bytes::copy_from_slice(bytes))))
    }
}

/// Merges ranges of blocks that lie close to each other, as far as they fit into one short buffer.
fn shared_spans(mut spans: Vec<Range<u64>>) -> Vec<Range<u64>> {
    spans.sort_by_key(|span| span.start);
    spans.dedup_by(|next, span| {
        let is_shared = next.start <= span.end + MAX_GAP_BYTES && next.end - span.start <= SHORT_LEN as u64;
        if is_shared {
            span.end = span.end.max(next.end);
        }
        is_shared
    });
    spans
}
