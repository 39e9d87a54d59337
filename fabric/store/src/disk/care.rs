//! Probes a disk that is bypassed. Scrubs one that is well, and keeps its index small.

use std::io;

use super::index::{self, Condition};
use super::scrubber::Scrubber;
use super::{Disk, FILES, file};
use crate::space;

/// Cares for the disk until the store is closed.
pub(super) fn run(disk: &Disk) {
    let mut scrubber = Scrubber::default();
    let mut compacted = 0;
    while disk.health.pause(disk.tuning.care_interval) {
        if disk.health.is_well() {
            if let Err(problem) = scrubber.step(disk).and_then(|()| trim_index(disk, &mut compacted)) {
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

/// Compacts the index if the folder is about to exceed its capacity. This happens when large chunks replace small ones: they take back
/// the holes, and write too few rows to make RocksDB compact. `compacted` has the evictions at the last time.
fn trim_index(disk: &Disk, compacted: &mut u64) -> io::Result<()> {
    let evicted = disk.counting.evicted.get();
    let limit = disk.settings.capacity - file::INDEX_BASE / 2;
    if evicted != *compacted
        && disk.regions.surplus().is_empty()
        && space::used(&disk.settings.path, &FILES) > limit
    {
        *compacted = evicted;
        disk.index.compact()?;
    }
    Ok(())
}
