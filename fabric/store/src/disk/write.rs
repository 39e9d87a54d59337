//! The writer: appends chunks to the open region, one after the other.
//!
//! A row is added when its bytes are written. A region is synced when it is full. So a power failure can damage the
//! last region, and digests reveal that.

use std::io;

use naming::Name;

use super::buffer::{BLOCK, Buffer};
use super::queue::Taken;
use super::row::{RegionId, Row, index_bytes};
use super::{Change, Disk, Why, file};
use crate::{Chunk, MAX_CHUNK};

/// The bytes that are written at once, if as many wait.
const WRITE: usize = 4 << 20;

struct Writer<'a> {
    disk: &'a Disk,
    region: Option<RegionId>,
    /// The bytes of the region that are written. Whole blocks.
    written: usize,
    /// The bytes that the rows of the region take in the index.
    index: u64,
    /// What is written next, with the rows for it.
    buffer: Buffer,
    filled: usize,
    rows: Vec<(Name, Row)>,
    /// Chunks that were taken from the queue, and are not on disk.
    left: u64,
}

/// Writes until the store is closed, and nothing waits.
pub(super) fn run(disk: &Disk) {
    let buffer = Buffer::new(WRITE + MAX_CHUNK);
    let rows = Vec::new();
    let mut writer = Writer { disk, region: None, written: 0, index: 0, buffer, filled: 0, rows, left: 0 };
    while let Some(taken) = disk.queue.take(WRITE as u64) {
        let result = writer.write(&taken);
        disk.queue.done(&taken, result.is_err());
        if let Err(problem) = result {
            disk.fail(&problem);
            disk.counting.not_kept.add(writer.left);
            writer.rows.clear();
            writer.filled = 0;
        }
        if !disk.health.wait() {
            break;
        }
    }
    if let Err(problem) = writer.seal() {
        disk.fail(&problem);
    }
    disk.regions.stop();
}

impl Writer<'_> {
    fn write(&mut self, taken: &[Taken]) -> io::Result<()> {
        self.left = taken.iter().filter(|taken| taken.change != Change::Remove).count() as u64;
        for Taken { name, change, .. } in taken {
            match change {
                Change::Remove => {
                    let _operation = self.disk.health.start("removing a chunk", self.disk.tuning.write_limit);
                    self.disk.remove(name.as_name(), None)?;
                }
                Change::Put(chunk, why) if self.is_needed(name, chunk, *why)? => self.append(name, chunk)?,
                Change::Put(..) => self.left -= 1,
            }
        }
        self.flush()
    }

    fn is_needed(&self, name: &Name, chunk: &Chunk, why: Why) -> io::Result<bool> {
        let Disk { index, regions, counting, .. } = self.disk;
        let operation = self.disk.health.start("reading the index", self.disk.tuning.write_limit);
        let row = index.get(name.as_name())?;
        drop(operation);
        let is_there = row.is_some_and(|row| row.digest == chunk.digest() && regions.stays(row.region));
        match why {
            Why::New if is_there => counting.equal.add(1),
            Why::Hot if is_there => counting.rescued.add(1),
            Why::Pinned if self.disk.pinned_until(name.as_name()).is_some() => counting.rescued.add(1),
            Why::Hot | Why::Pinned => return Ok(false),
            Why::New | Why::Wrong => {}
        }
        Ok(why != Why::New || !is_there)
    }

    /// Puts a chunk behind what is written next. Begins a region if this one is full.
    fn append(&mut self, name: &Name, chunk: &Chunk) -> io::Result<()> {
        let Disk { tuning, .. } = self.disk;
        let (length, index) = (chunk.bytes.len(), index_bytes(name));
        let end = (self.written + self.filled + length) as u64;
        let fits = end <= tuning.region && self.index + index <= file::index_budget(tuning.region);
        let region = match self.region {
            Some(region) if fits => region,
            _ => {
                self.flush()?;
                self.seal()?;
                let closed = || io::Error::other("the store is closed");
                (self.written, self.index) = (0, 0);
                *self.region.insert(self.disk.regions.open().ok_or_else(closed)?)
            }
        };
        let offset = (self.written + self.filled) as u32;
        self.buffer.as_mut_slice()[self.filled..][..length].copy_from_slice(&chunk.bytes);
        self.filled += length;
        self.index += index;
        self.rows.push((name.clone(), Row { region, offset, length: length as u32, digest: chunk.digest() }));
        Ok(())
    }

    /// Writes what was appended, and then its rows.
    fn flush(&mut self) -> io::Result<()> {
        let Disk { device, index, regions, counting, .. } = self.disk;
        let Some(region) = self.region.filter(|_| !self.rows.is_empty()) else { return Ok(()) };
        let _operation = self.disk.health.start("writing", self.disk.tuning.write_limit);
        let (start, length) = (self.written, self.filled.next_multiple_of(BLOCK));
        // If this fails, the place is not used again.
        self.written += length;
        self.filled = 0;
        device.write_at(&self.buffer.as_slice()[..length], self.disk.offset(region.slot, start as u64))?;
        for old in index.add(&self.rows, |region| regions.stays(region))? {
            regions.subtract(old.region, old.length.into());
        }
        let chunks = self.rows.len() as u64;
        regions.add(region, chunks, self.rows.iter().map(|(_, row)| u64::from(row.length)).sum());
        counting.written.add(chunks);
        self.left -= chunks;
        self.rows.clear();
        self.disk.news.notify_waiters();
        Ok(())
    }

    /// Syncs the region, and begins no other.
    fn seal(&mut self) -> io::Result<()> {
        let Some(region) = self.region.take() else { return Ok(()) };
        self.disk.regions.seal(region);
        let _operation = self.disk.health.start("syncing", self.disk.tuning.sync_limit);
        self.disk.device.sync()?;
        self.disk.index.sync()
    }
}
