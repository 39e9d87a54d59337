//! Empties the regions that the [policy](crate::policy) chooses, so that the writer finds free ones.

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use naming::Name;

use super::row::{Content, RegionId, index_bytes};
use super::{Change, Disk, Why, file};
use crate::policy::{History, Item, Key, Rotation};

/// The pause between two looks at a hot chunk that waits for the writer.
const POLL: Duration = Duration::from_millis(1);
/// A region stays if pinned chunks take more than this share of it. So emptying a region always gains space.
const HELD_PERCENT: u64 = 75;

/// Regions that stay because they are mostly pinned, by their sequence. Each has one of its pinned chunks, and is looked at again when
/// that pin has ended.
type Held = HashMap<u64, Name>;

/// Keeps regions free until the store is closed.
pub(super) fn run(disk: &Disk, history: &History) {
    let (mut rotation, mut held) = (Rotation::new(disk.tuning.region), Held::new());
    while let Some(missing) = disk.regions.missing() {
        let (mut regions, mut is_rescued) = (Vec::new(), true);
        let chosen = (0..missing).try_for_each(|_| {
            let Some(region) = choose(disk, &mut rotation, &mut held, history)? else { return Ok(()) };
            regions.push(region);
            rescue_region(disk, region, &rotation, history).map(|is_done| is_rescued &= is_done)
        });
        if !is_rescued {
            disk.regions.stay(&regions);
            break;
        }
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

/// Chooses a region that is not mostly pinned.
fn choose(
    disk: &Disk,
    rotation: &mut Rotation,
    held: &mut Held,
    history: &History,
) -> io::Result<Option<RegionId>> {
    let full = disk.regions.full();
    held.retain(|_, name| disk.pinned_until(name.as_name()).is_some());
    let mut is_fresh = held.is_empty();
    loop {
        let sequences = full.iter().map(|region| region.sequence).filter(|region| !held.contains_key(region));
        let items_of = |region| contents(disk, region).map(|chunks| items(disk, &chunks));
        let Some(chosen) = rotation.choose(&sequences.collect::<Vec<_>>(), history, items_of)? else {
            if is_fresh {
                // Pins take more than their share, as after the capacity was lowered. The writer must not wait for ever.
                let Some(&oldest) = full.first() else { return Ok(None) };
                let lost = pinned(disk, oldest.sequence)?;
                tracing::warn!(
                    chunks = lost.len(),
                    "the disk is too small for its pins: some have ended early"
                );
                let is_lost = |prefix: &Name| {
                    lost.iter().any(|chunk| chunk.name.as_name().starts_with(prefix.as_name()))
                };
                return disk.unpin(is_lost).map(|()| Some(oldest));
            }
            // Other pins of a held region may have ended.
            held.clear();
            is_fresh = true;
            continue;
        };
        let pinned = pinned(disk, chosen)?;
        let bytes: u64 = items(disk, &pinned).iter().map(|item| item.bytes).sum();
        match pinned.into_iter().min_by_key(|chunk| disk.pinned_until(chunk.name.as_name())) {
            Some(first) if bytes * 100 > disk.tuning.region * HELD_PERCENT => held.insert(chosen, first.name),
            _ => return Ok(full.into_iter().find(|region| region.sequence == chosen)),
        };
    }
}

/// Rescues the hot and the pinned chunks of a region, and marks it as leaving. Returns what [`rescue`] does.
fn rescue_region(disk: &Disk, region: RegionId, rotation: &Rotation, history: &History) -> io::Result<bool> {
    let mut chunks = contents(disk, region.sequence)?;
    let survivors = rotation.survivors(items(disk, &chunks), history);
    chunks.retain(|chunk| {
        survivors.contains(&Key::of(chunk.name.as_name()))
            || disk.pinned_until(chunk.name.as_name()).is_some()
    });
    rescue(disk, &chunks)?;
    disk.regions.leave(region);
    // Whoever has pinned a chunk meanwhile has seen it in a region that stays.
    rescue(disk, &pinned(disk, region.sequence)?)
}

fn contents(disk: &Disk, sequence: u64) -> io::Result<Vec<Content>> {
    let _operation = disk.health.start("reading the index", disk.tuning.write_limit);
    disk.index.region(sequence)
}

fn pinned(disk: &Disk, sequence: u64) -> io::Result<Vec<Content>> {
    let mut chunks = contents(disk, sequence)?;
    chunks.retain(|chunk| disk.pinned_until(chunk.name.as_name()).is_some());
    Ok(chunks)
}

/// Describes chunks for the policy. A small chunk takes a greater part of its region's index than of the region.
fn items(disk: &Disk, chunks: &[Content]) -> Vec<Item> {
    let scale = file::index_scale(disk.tuning.region);
    let item = |Content { name, length, .. }: &Content| Item {
        key: Key::of(name.as_name()),
        bytes: u64::from(*length).max(index_bytes(name) * scale),
    };
    chunks.iter().map(item).collect()
}

/// Has chunks written again, and waits for that. If the writer itself waits for this eviction, hot chunks are given up, and pinned
/// ones wait in its queue. Returns `false` if the store is closing, and takes a pinned chunk no more.
fn rescue(disk: &Disk, chunks: &[Content]) -> io::Result<bool> {
    let can_write = || disk.health.is_well() && !disk.regions.are_exhausted();
    for Content { name, .. } in chunks {
        let why = if disk.pinned_until(name.as_name()).is_some() { Why::Pinned } else { Why::Hot };
        let _operation = disk.health.start("reading a hot chunk", disk.tuning.write_limit);
        if (why == Why::Pinned || can_write())
            && let Some(chunk) = disk.read(name.as_name())?
            && !disk.queue.put(name.clone(), chunk, why)
            && why == Why::Pinned
        {
            return Ok(false);
        }
    }
    for Content { name, .. } in chunks {
        let waits = || matches!(disk.queue.get(name.as_name()), Some(Change::Put(_, why)) if why.is_rescue());
        while waits() && can_write() && disk.health.pause(POLL) {}
    }
    Ok(true)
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
