//! Probes a disk that is bypassed. Reads all chunks of one that is well, slowly, to find damage before a reader does.

use std::io;

use super::index::{self, Condition};
use super::{Disk, FILES, file};
use crate::space;

/// The scrubber counts a chunk as at least so many bytes, because each costs a read.
const MIN_READ: u64 = 16 << 10;

/// The region's sequence and the offset where the scrubber goes on.
type Place = (u64, u32);

/// Cares for the disk until the store is closed.
pub(super) fn run(disk: &Disk) {
    let (mut place, mut compacted) = (Place::default(), 0);
    while disk.health.pause(disk.tuning.care_interval) {
        if disk.health.is_well() {
            if let Err(problem) = scrub(disk, &mut place).and_then(|()| trim_index(disk, &mut compacted)) {
                disk.fail(&problem);
            }
            continue;
        }
        let operation = disk.health.start("a probe", disk.tuning.write_limit);
        let result = probe(disk);
        drop(operation);
        if result.is_ok() {
            disk.health.recover();
            disk.news.notify_waiters();
        }
    }
}

/// Checks that file and index can be written. Opens them if the start could not, and replaces a damaged index.
fn probe(disk: &Disk) -> io::Result<()> {
    let Some(storage) = disk.storage.get() else { return disk.attach() };
    let device = &*storage.device;
    file::probe(device)?;
    let condition = *disk.index_condition();
    let checked = match condition {
        Condition::Sound if disk.index.probe().is_ok() => Ok(()),
        Condition::Sound => disk.open_index(device),
        Condition::Suspect => disk.open_index(device).and_then(|()| disk.index.verify()),
        Condition::Damaged => Err(io::Error::other("the index is damaged")),
    };
    match checked {
        Err(problem) if index::is_damage(&problem) => disk.discard(device, &problem)?,
        result => result?,
    }
    *disk.index_condition() = Condition::Sound;
    Ok(())
}

/// Checks the next chunks, and advances `place`.
fn scrub(disk: &Disk, place: &mut Place) -> io::Result<()> {
    let working = || disk.health.start("checking a chunk", disk.tuning.write_limit);
    let Some(sequence) = disk.regions.first_from(place.0).or_else(|| disk.regions.first_from(0)) else {
        // An empty disk can fail too.
        let _operation = working();
        return file::read_id(&*disk.storage()?.device, disk.tuning.region).map(drop);
    };
    let offset = if sequence == place.0 { place.1 } else { 0 };
    let operation = working();
    let page = disk.index.page(sequence, offset, disk.tuning.scrub_step.div_ceil(MIN_READ) as usize)?;
    drop(operation);
    if page.is_empty() {
        *place = (sequence.saturating_add(1), 0);
    }
    let mut bytes = 0;
    for content in page {
        *place = (sequence, content.offset.saturating_add(1));
        let (name, _operation) = (content.name.as_name(), working());
        if let Some(row) = disk.index.get(name)?.filter(|row| content.is_at(row))
            && let Some(_reader) = disk.regions.read(row.region)
        {
            disk.read_checked(name, &row, None)?;
            disk.counting.scrubbed.add(1);
        }
        bytes += u64::from(content.length).max(MIN_READ);
        if bytes >= disk.tuning.scrub_step {
            break;
        }
    }
    Ok(())
}

/// Compacts the index if the folder is about to exceed its capacity. This happens when large chunks replace small ones: they take back
/// the holes, and write too few rows to make RocksDB compact. `compacted` has the evictions at the last time.
fn trim_index(disk: &Disk, compacted: &mut u64) -> io::Result<()> {
    let (evicted, limit) = (disk.counting.read().evicted, disk.settings.capacity - file::INDEX_BASE / 2);
    if evicted != *compacted
        && disk.regions.surplus().is_empty()
        && space::used(&disk.settings.path, &FILES) > limit
    {
        *compacted = evicted;
        disk.index.compact()?;
    }
    Ok(())
}
