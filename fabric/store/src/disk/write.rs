//! The writer: appends chunks to the open region, one after the other.
//!
//! A row is added when its bytes are written. A region is synced when it is full. So a power failure can damage the
//! last region, and the rows' hashes reveal that.

use std::io;

use bytes::Bytes;
use naming::Name;
use node_budget::limit;

use super::batch::Batch;
use super::queue::Taken;
use super::row::{RegionId, Row, index_bytes};
use super::{Change, Disk, Integrity, Why, file};
use crate::{Chunk, MAX_CHUNK, space};

/// Returns the bytes that are written at once, if as many wait.
fn write_bytes() -> u64 {
    limit::capped(4 << 20, 256)
}

/// Returns the memory of the buffer, and of the changes of one write with their rows.
pub(super) fn max_memory() -> u64 {
    3 * write_bytes() + MAX_CHUNK as u64
}

struct Writer<'a> {
    disk: &'a Disk,
    region: Option<RegionId>,
    /// The bytes of the region that have their space. The rest is a hole.
    allocated: u64,
    /// The bytes that the rows of the region take in the index.
    index: u64,
    /// What is written next, with the rows for it.
    batch: Batch,
    rows: Vec<(Name, Row, Chunk)>,
    /// Chunks that were taken from the queue, and are not on disk.
    left: u64,
}

/// Writes until the store is closed, and nothing waits.
pub(super) fn run(disk: &Disk) {
    let batch = Batch::new(write_bytes() as usize + MAX_CHUNK);
    let mut writer = Writer { disk, region: None, allocated: 0, index: 0, batch, rows: Vec::new(), left: 0 };
    while disk.health.wait()
        && let Some(taken) = disk.queue.take(write_bytes(), !disk.regions.has_free())
    {
        let result = writer.write(&taken);
        disk.queue.done(&taken, result.is_err());
        if let Err(problem) = result {
            disk.fail(&problem);
            disk.counting.not_kept.add(writer.left);
            writer.rows.clear();
            writer.batch.skip();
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
        let operation = self.disk.health.start("looking for a chunk", self.disk.tuning.write_limit);
        let row = index.get(name.as_name())?;
        let is_there = match row.filter(|row| regions.stays(row.region) && row.integrity.describes(chunk)) {
            // The stored bytes may be wrong ones from a peer, with the same checksum.
            Some(row) if why == Why::New && row.integrity.digest().is_none() => {
                self.disk.read(name.as_name())?.as_ref() == Some(chunk)
            }
            row => row.is_some(),
        };
        drop(operation);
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
        // The offset is a key of the index, so an empty chunk needs one of its own.
        let bytes = if length == 0 { Bytes::from_static(&[0]) } else { chunk.bytes.clone() };
        let end = self.batch.offset_for(&bytes) + bytes.len();
        let fits = end as u64 <= file::chunk_limit(tuning.region, self.index + index);
        let region = match self.region {
            Some(region) if fits => region,
            _ => self.begin_region()?,
        };
        let offset = self.batch.push(bytes) as u32;
        self.index += index;
        let row =
            Row { region, offset, length: length as u32, integrity: Integrity::of(name.as_name(), chunk) };
        self.rows.push((name.clone(), row, chunk.clone()));
        Ok(())
    }

    fn begin_region(&mut self) -> io::Result<RegionId> {
        let Disk { regions, tuning, health, .. } = self.disk;
        self.flush()?;
        self.seal()?;
        self.batch.restart_at(0);
        self.index = 0;
        self.allocated = tuning.region;
        let region =
            *self.region.insert(regions.open().ok_or_else(|| io::Error::other("the store is closed"))?);
        // Fills the hole that small chunks may have left.
        let (_operation, slot) = (health.start("allocating", tuning.write_limit), u64::from(region.slot));
        space::allocate(&self.disk.storage()?.file, file::START, tuning.region, slot..slot + 1)?;
        Ok(region)
    }

    /// Writes what was appended, and then its rows.
    fn flush(&mut self) -> io::Result<()> {
        let Disk { index, regions, counting, tuning, .. } = self.disk;
        let Some(region) = self.region.filter(|_| !self.rows.is_empty()) else { return Ok(()) };
        let _operation = self.disk.health.start("writing", self.disk.tuning.write_limit);
        let (storage, start) = (self.disk.storage()?, self.disk.offset(region.slot, 0));
        storage.device.write_at(&mut self.batch.blocks(), start + self.batch.start() as u64)?;
        self.batch.advance();
        let limit = file::chunk_limit(tuning.region, self.index);
        if limit < self.allocated {
            space::release(&storage.file, start + limit..start + self.allocated)?;
            self.allocated = limit;
        }
        for old in index.add(&self.rows, |region| regions.stays(region))? {
            regions.subtract(old.region, old.length.into());
        }
        let chunks = self.rows.len() as u64;
        regions.add(region, chunks, self.rows.iter().map(|(_, row, _)| u64::from(row.length)).sum());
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
        self.disk.storage()?.device.sync()?;
        self.disk.index.sync()
    }
}
