//! Plans the reads of chunks, and checks their bytes.

use std::io::{self, ErrorKind};
use std::ops::Range;

use bytes::Bytes;
use fabric_chunk::PageChecksums;
use naming::{Name, NameRef};

use super::buffer::{BLOCK, ReadBuffer};
use super::integrity::whole_pages;
use super::plan::{BlockRead, Plan, Planned};
use super::regions::Reader;
use super::row::Row;
use super::{Change, Disk, Integrity, file};
use crate::{Chunk, Excerpt, MAX_CHUNK};

/// The way to verify a whole chunk. If a cheaper check fails, the row's strongest hash decides.
pub(super) enum Check {
    Strongest,
    /// The checksum in a row of version 2.
    Checksum,
    /// The page checksums of a row of version 1.
    Pages(PageChecksums),
}

impl Check {
    pub(super) fn accepts(&self, row: &Row, bytes: &[u8]) -> bool {
        let is_intact = match self {
            Self::Strongest => false,
            Self::Checksum => row.integrity.matches_checksum(bytes),
            Self::Pages(checksums) => row.integrity.verify_pages(checksums, 0, bytes),
        };
        is_intact || row.integrity.verify(bytes)
    }
}

impl Disk {
    /// Like [`plan_chunk`](Self::plan_chunk), but reads on the calling thread.
    pub(super) fn read(&self, name: NameRef<'_>) -> io::Result<Option<Chunk>> {
        self.plan_chunk(name.to_name())?.run(self)
    }

    /// Plans the read of a chunk. Its result is `None` if the disk does not have the chunk, or if it was damaged.
    pub(crate) fn plan_chunk(&self, name: Name) -> Planned<'_, Option<Chunk>> {
        let Some((row, reader)) = self.locate(name.as_name())? else { return Ok(Plan::ready(Ok(None))) };
        let plan = self.plan_row(name, row, reader, self.check_for(&row)?)?;
        Ok(plan.map(|result| result.inspect(|_| self.health.note_progress())))
    }

    /// Plans a read of only the pages that have `range` of a chunk. Its result is `None` for any problem with them, because
    /// [`plan_chunk`](Self::plan_chunk) deals with that.
    pub(crate) fn plan_excerpt(
        &self,
        name: NameRef<'_>,
        range: Range<usize>,
    ) -> Planned<'_, Option<Excerpt>> {
        let nothing = || Ok(Plan::ready(Ok(None)));
        let Some((row, reader)) = self.locate(name)? else { return nothing() };
        let chunk_len = row.length as usize;
        // Once another process may have reused its place, a chunk is only verified as a whole.
        if self.is_read_only() || ![range.start, range.end, chunk_len, MAX_CHUNK].is_sorted() {
            return nothing();
        }
        let Some(checksums) = self.index.checksums(&row)? else { return nothing() };
        let pages = whole_pages(&range, chunk_len);
        let start = self.offset(row.region.slot, row.offset.into());
        let extent = start + pages.start as u64..start + pages.end as u64;
        let Ok(read) = BlockRead::covering(&extent, ReadBuffer::temporary) else { return nothing() };
        let cut = move |read: BlockRead| {
            let bytes = read.bytes(&extent)?;
            if !row.integrity.verify_pages(&checksums, pages.start, bytes) {
                return None;
            }
            self.health.note_progress();
            let start = (extent.start - read.offset) as usize + range.start - pages.start;
            let bytes = Bytes::from_owner(read.buffer).slice(start..start + range.len());
            Some(Excerpt { bytes, chunk_len })
        };
        Ok(Plan::new(vec![read], move |mut reads| {
            drop(reader);
            Ok(reads.pop().and_then(cut))
        }))
    }

    /// Returns the row of a chunk, and keeps its region from being reused.
    fn locate(&self, name: NameRef<'_>) -> io::Result<Option<(Row, Reader<'_>)>> {
        Ok(self.index.get(name)?.and_then(|row| Some((row, self.regions.read(row.region)?))))
    }

    /// Returns the cheapest check that suffices for a chunk.
    pub(super) fn check_for(&self, row: &Row) -> io::Result<Check> {
        // Another process may have reused the chunk's place.
        if self.is_read_only() {
            return Ok(Check::Strongest);
        }
        Ok(match row.integrity {
            Integrity::Checksum { .. } => Check::Checksum,
            Integrity::Digest(_) => self.index.checksums(row)?.map_or(Check::Strongest, Check::Pages),
        })
    }

    /// Whether the disk has a chunk.
    pub(crate) fn has(&self, name: NameRef<'_>) -> io::Result<bool> {
        Ok(self.index.get(name)?.is_some())
    }

    /// Returns those of the `wanted` positions in `names` whose chunks the disk does not have, or is about to remove.
    pub(crate) fn lacking(&self, names: &[Name], wanted: &[usize]) -> io::Result<Vec<usize>> {
        let names = || wanted.iter().map(|index| names[*index].as_name());
        // The queue comes first, because a removal leaves it only after the index has changed.
        let removed: Vec<bool> = names().map(|name| self.queue.get(name) == Some(Change::Remove)).collect();
        let stored = self.index.has_each(names())?;
        Ok((0..wanted.len()).filter(|at| removed[*at] || !stored[*at]).map(|at| wanted[at]).collect())
    }

    /// Plans the read of a chunk from its place. A chunk that is damaged or cannot be read is removed, so that nobody fails on it again.
    pub(super) fn plan_row<'d>(
        &'d self,
        name: Name,
        row: Row,
        reader: Reader<'d>,
        check: Check,
    ) -> Planned<'d, Option<Chunk>> {
        let Some(extent) = self.extent(&row) else {
            return Ok(Plan::ready(self.remove_damaged(name.as_name(), &row).map(|()| None)));
        };
        let Ok(read) = BlockRead::covering(&extent, |len| ReadBuffer::for_chunk(len, row.length as usize))
        else {
            // A lack of memory is no fault of the disk.
            return Ok(Plan::ready(Ok(None)));
        };
        Ok(Plan::new(vec![read], move |mut reads| {
            let _reader = reader;
            let Some(read) = reads.pop() else { return Ok(None) };
            if read.bytes(&extent).is_some_and(|bytes| check.accepts(&row, bytes)) {
                let start = (extent.start - read.offset) as usize;
                return Ok(Some(row.chunk(read.buffer.into_chunk(start..start + row.length as usize))));
            }
            self.remove_damaged(name.as_name(), &row)?;
            match read.result {
                // A file that was truncated is no reason to bypass the disk.
                Err(problem) if problem.kind() != ErrorKind::UnexpectedEof => Err(problem),
                _ => Ok(None),
            }
        }))
    }

    /// Returns the bytes of the file that hold a chunk. `None` if the row is damaged, and reaches beyond a chunk's or a region's length.
    pub(super) fn extent(&self, row: &Row) -> Option<Range<u64>> {
        let end = u64::from(row.offset) + u64::from(row.length);
        if row.length as usize > MAX_CHUNK || end.next_multiple_of(BLOCK as u64) > self.tuning.region {
            return None;
        }
        Some(self.offset(row.region.slot, row.offset.into())..self.offset(row.region.slot, end))
    }

    fn remove_damaged(&self, name: NameRef<'_>, row: &Row) -> io::Result<()> {
        if self.is_read_only() {
            // The row cannot be removed, so the index would keep promising this chunk.
            self.health.fail(&io::Error::other("the node's new process has reused its space"));
            return Ok(());
        }
        tracing::warn!("{name} is damaged on disk, and removed");
        self.counting.damaged.add(1);
        self.remove(name, Some(row))
    }

    /// Removes a chunk from the index, and tells that. With `only`, it is removed only if it is still there.
    pub(super) fn remove(&self, name: NameRef<'_>, only: Option<&Row>) -> io::Result<()> {
        if let Some(row) = self.index.remove(name, only)? {
            self.leaving.tell(vec![Name::from(name)]);
            self.regions.subtract(row.region, row.length.into());
        }
        Ok(())
    }

    /// Returns the place in the file of an offset in a region.
    pub(super) fn offset(&self, slot: u32, offset: u64) -> u64 {
        file::START + u64::from(slot) * self.tuning.region + offset
    }
}
