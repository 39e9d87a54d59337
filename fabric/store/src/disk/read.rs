//! Reads chunks from disk, and checks them.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use fabric_chunk::PageChecksums;
use fabric_chunk::pages::Pages;
use naming::{Name, NameRef};

use super::buffer::{BLOCK, with_buffer};
use super::integrity::whole_pages;
use super::row::Row;
use super::{Change, Disk, file};
use crate::{Chunk, Excerpt, MAX_CHUNK};

impl Disk {
    /// Reads a chunk. Returns `None` if the disk does not have it, or if it was damaged.
    pub(crate) fn read(&self, name: NameRef<'_>) -> io::Result<Option<Chunk>> {
        let Some(row) = self.index.get(name)? else { return Ok(None) };
        let Some(_reader) = self.regions.read(row.region) else { return Ok(None) };
        let chunk = self.read_checked(name, &row, self.checksums(&row)?)?;
        self.health.note_progress();
        Ok(chunk)
    }

    /// Reads only the pages of a chunk that have `range`. Returns `None` for any problem with them: [`read`](Self::read) deals with it.
    pub(crate) fn read_excerpt(
        &self,
        name: NameRef<'_>,
        range: &Range<usize>,
    ) -> io::Result<Option<Excerpt>> {
        let Some(row) = self.index.get(name)? else { return Ok(None) };
        let Some(_reader) = self.regions.read(row.region) else { return Ok(None) };
        let (Some(checksums), chunk_len) = (self.checksums(&row)?, row.length as usize) else {
            return Ok(None);
        };
        if ![range.start, range.end, chunk_len, MAX_CHUNK].is_sorted() {
            return Ok(None);
        }
        let pages = whole_pages(range, chunk_len);
        let start = row.offset as usize + pages.start;
        let read = (start % BLOCK + pages.len()).next_multiple_of(BLOCK);
        let from = self.offset(row.region.slot, (start - start % BLOCK) as u64);
        let storage = self.storage()?;
        let read_range = |buffer: &mut [u8]| {
            storage.device.read_at(buffer, from).ok()?;
            let bytes = &buffer[start % BLOCK..][..pages.len()];
            let is_intact = row.integrity.verify_pages(&checksums, pages.start, bytes);
            is_intact.then(|| Bytes::copy_from_slice(&bytes[range.start - pages.start..][..range.len()]))
        };
        let Ok(Some(bytes)) = with_buffer(read, read_range) else { return Ok(None) };
        self.health.note_progress();
        Ok(Some(Excerpt { bytes, chunk_len }))
    }

    /// Returns the page checksums of a chunk. Once another process may have reused its place, a chunk is only verified as a whole.
    fn checksums(&self, row: &Row) -> io::Result<Option<PageChecksums>> {
        if self.is_read_only() { Ok(None) } else { self.index.checksums(row) }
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

    /// Reads a chunk from its place. The caller holds the region. A chunk that is damaged or cannot be read is removed,
    /// so that nobody fails on it again. The row's strongest hash decides unless the `checksums` match.
    pub(super) fn read_checked(
        &self,
        name: NameRef<'_>,
        row: &Row,
        checksums: Option<PageChecksums>,
    ) -> io::Result<Option<Chunk>> {
        let (start, length) = (row.offset as usize, row.length as usize);
        let skipped = start % BLOCK;
        let read = (skipped + length).next_multiple_of(BLOCK);
        if length > MAX_CHUNK || (start - skipped + read) as u64 > self.tuning.region {
            self.remove_damaged(name, row)?;
            return Ok(None);
        }
        let from = self.offset(row.region.slot, (start - skipped) as u64);
        let range = skipped..skipped + length;
        let storage = self.storage()?;
        // Returns whether the chunk is intact.
        let read_into = |buffer: &mut [u8]| -> io::Result<bool> {
            storage.device.read_at(buffer, from)?;
            let bytes = &buffer[range.clone()];
            Ok(checksums.is_some_and(|sums| row.integrity.verify_pages(&sums, 0, bytes))
                || row.integrity.verify(bytes))
        };
        let attempt = if Pages::suit(length) {
            Pages::with_len(read).map(|mut pages| {
                let is_intact = read_into(&mut pages.as_mut()[..read])?;
                Ok(is_intact.then(|| pages.freeze(range.clone())))
            })
        } else {
            with_buffer(read, |buffer| -> io::Result<_> {
                Ok(read_into(buffer)?.then(|| Bytes::copy_from_slice(&buffer[range.clone()])))
            })
        };
        // A lack of memory is no fault of the disk.
        let Ok(result) = attempt else { return Ok(None) };
        if let Ok(Some(bytes)) = result {
            return Ok(Some(match row.integrity.digest() {
                Some(digest) => Chunk::checked(bytes, digest),
                None => Chunk::of(bytes),
            }));
        }
        self.remove_damaged(name, row)?;
        match result {
            // A file that was truncated is no reason to bypass the disk.
            Err(problem) if problem.kind() != io::ErrorKind::UnexpectedEof => Err(problem),
            _ => Ok(None),
        }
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
