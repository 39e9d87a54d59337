//! Empties the regions that the [policy](crate::policy) chooses, so that the writer finds free ones.

use std::io;
use std::time::Duration;

use super::row::{Content, RegionId, index_bytes};
use super::{Change, Disk, Why, file};
use crate::policy::{History, Item, Key, Rotation};

/// The pause between two looks at a hot chunk that waits for the writer.
const POLL: Duration = Duration::from_millis(1);

/// Keeps regions free until the store is closed.
pub(super) fn run(disk: &Disk, history: &History) {
    let mut rotation = Rotation::new(disk.tuning.region);
    while let Some(missing) = disk.regions.missing() {
        let mut regions = Vec::new();
        let chosen = (0..missing)
            .try_for_each(|_| choose(disk, &mut rotation, history).map(|region| regions.extend(region)));
        if let Err(problem) = chosen.and_then(|()| evict(disk, &regions)) {
            disk.regions.stay(&regions);
            disk.fail(&problem);
        }
        if !disk.health.wait() {
            break;
        }
    }
    disk.regions.stop();
}

/// Chooses a region, rescues its hot chunks, and marks it as leaving.
fn choose(disk: &Disk, rotation: &mut Rotation, history: &History) -> io::Result<Option<RegionId>> {
    let full = disk.regions.full();
    let sequences: Vec<u64> = full.iter().map(|region| region.sequence).collect();
    let chosen = rotation
        .choose(&sequences, history, |region| contents(disk, region).map(|chunks| items(disk, &chunks)))?;
    let Some(region) = full.into_iter().find(|region| Some(region.sequence) == chosen) else {
        return Ok(None);
    };
    let mut chunks = contents(disk, region.sequence)?;
    let survivors = rotation.survivors(items(disk, &chunks), history);
    chunks.retain(|chunk| survivors.contains(&Key::of(chunk.name.as_name())));
    rescue(disk, &chunks)?;
    disk.regions.leave(region);
    Ok(Some(region))
}

fn contents(disk: &Disk, sequence: u64) -> io::Result<Vec<Content>> {
    let _operation = disk.health.start("reading the index", disk.tuning.write_limit);
    disk.index.region(sequence)
}

/// Describes chunks for the policy. A small chunk takes a greater part of its region's index than of the region.
fn items(disk: &Disk, chunks: &[Content]) -> Vec<Item> {
    let scale = disk.tuning.region / file::index_budget(disk.tuning.region);
    let item = |Content { name, length, .. }: &Content| Item {
        key: Key::of(name.as_name()),
        bytes: u64::from(*length).max(index_bytes(name) * scale),
    };
    chunks.iter().map(item).collect()
}

/// Has chunks written again, and waits for that. Gives up if the writer itself waits for this eviction.
fn rescue(disk: &Disk, chunks: &[Content]) -> io::Result<()> {
    let can_write = || disk.health.is_well() && !disk.regions.are_exhausted();
    for Content { name, .. } in chunks.iter().take_while(|_| can_write()) {
        let _operation = disk.health.start("reading a hot chunk", disk.tuning.write_limit);
        if let Some(chunk) = disk.read(name.as_name())? {
            disk.queue.put(name.clone(), chunk, Why::Hot);
        }
    }
    for Content { name, .. } in chunks {
        let waits = || matches!(disk.queue.get(name.as_name()), Some(Change::Put(_, Why::Hot)));
        while waits() && can_write() && disk.health.pause(POLL) {}
    }
    Ok(())
}

/// The order matters: other nodes first stop asking, then readers finish, then no row leads there, then the regions are
/// written again.
fn evict(disk: &Disk, regions: &[RegionId]) -> io::Result<()> {
    let working = || disk.health.start("emptying a region", disk.tuning.write_limit);
    let operation = working();
    let names = disk.index.leave(regions)?;
    drop(operation);
    disk.counting.evicted.add(names.len() as u64);
    disk.leaving.tell_and_wait(names, disk.tuning.leaving_limit);
    if disk.regions.close(regions) {
        let _operation = working();
        disk.index.forget(regions)?;
        disk.regions.free(regions);
    }
    Ok(())
}
