//! Empties the regions that the [policy](crate::policy) chooses, so that the writer finds free ones.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use naming::component::ComponentType;
use naming::{Name, NameRef};

use super::index::PAGE_ROWS;
use super::row::{Content, RegionId, Row};
use super::shares::Usage;
use super::{Change, Disk, Why, queue};
use crate::policy::{History, Item, Key, Rotation};

/// The policy's description of a region of the smallest chunks, and some pages of the index.
pub(super) const MAX_MEMORY: u64 = 10 << 20;
/// Eviction copies the chunks that stay cached out of their region. At most so many bytes of them are queued for writing.
const RESCUE_BYTES: u64 = 4 << 20;
/// The pause between two looks at a hot chunk that waits for the writer.
const POLL: Duration = Duration::from_millis(1);
/// A region stays if pinned chunks take more than this share of it. So emptying a region always gains space.
const HELD_PERCENT: u64 = 75;
/// [Epochs](crate::Store::epoch) that pass while eviction empties as many regions as the disk has.
const EPOCHS_PER_TURN: u64 = 16;
/// Maximum number of held regions whose pins are checked for each eviction. They take turns.
const MAX_HELD_CHECKS: usize = 256;

/// Regions that stay because they are mostly pinned, by their sequence. Each has one of its pinned chunks, and is looked at again when
/// that pin has ended.
type Held = BTreeMap<u64, Name>;

/// The state of the thread that evicts.
struct Eviction<'a> {
    disk: &'a Disk,
    history: &'a History,
    rotation: Rotation,
    /// Chooses among the regions of the origins that exceed their shares.
    excess: Rotation,
    usage: Usage,
    held: Held,
    /// The held region that is checked next.
    next_held: u64,
    /// The sequence after the newest region that `rotation` has got.
    next_full: u64,
}

/// Keeps regions free until the store is closed.
pub(super) fn run(disk: &Disk, history: &History) {
    let [rotation, excess] = [disk.tuning.region; 2].map(Rotation::new);
    let mut eviction = Eviction {
        disk,
        history,
        rotation,
        excess,
        usage: Usage::default(),
        held: Held::new(),
        next_held: 0,
        next_full: 0,
    };
    let mut evicted = 0;
    while disk.health.wait()
        && let Some(missing) = disk.regions.missing()
    {
        let (mut regions, mut is_rescued, mut has_survivors) = (Vec::new(), true, false);
        disk.queue.set_rescuing(true);
        let chosen = (0..missing.max(1)).try_for_each(|_| {
            // A writer that has no region gets one at once, so that the pinned chunks of only one region wait for it.
            if !regions.is_empty() && disk.regions.are_exhausted() {
                return Ok(());
            }
            // Without a free region, the hot chunks of a further region may not fit. So the regions chosen so far are freed first.
            if has_survivors && !disk.regions.has_free() {
                return Ok(());
            }
            let chosen = match missing {
                0 => disk.regions.surplus().pop().map(|region| (region, HashSet::new())),
                _ => eviction.choose()?,
            };
            let Some((region, mut survivors)) = chosen else { return Ok(()) };
            regions.push(region);
            survivors.extend(eviction.rotation.survivors(items(disk, region.sequence)?, history));
            has_survivors |= !survivors.is_empty();
            rescue_region(disk, region, &survivors).map(|is_done| is_rescued &= is_done)
        });
        disk.queue.set_rescuing(false);
        if !is_rescued {
            disk.regions.stay(&regions);
            break;
        }
        let emptied = chosen.and_then(|()| evict(disk, &regions, history));
        if let Err(problem) = emptied.and_then(|()| if missing == 0 { truncate(disk) } else { Ok(()) }) {
            disk.regions.stay(&regions);
            disk.fail(&problem);
        }
        evicted += regions.len() as u64;
        disk.epoch.store(evicted * EPOCHS_PER_TURN / disk.regions.count().max(1), Ordering::Relaxed);
    }
    disk.regions.stop();
}

/// Gives the empty surplus regions at the end of the file back to the filesystem.
fn truncate(disk: &Disk) -> io::Result<()> {
    let _operation = disk.health.start("truncating", disk.tuning.sync_limit);
    let count = disk.regions.trim(disk.wanted_regions());
    disk.storage()?.file.set_len(disk.offset(count as u32, 0))
}

impl Eviction<'_> {
    /// Chooses the next region. If it leaves because an origin exceeds its share, also returns the chunks of other origins in it.
    fn choose(&mut self) -> io::Result<Option<(RegionId, HashSet<Key>)>> {
        self.update_line();
        let Self { disk, history, rotation, excess, usage, held, .. } = self;
        excess.line.replace(without_held(&usage.excess(disk)?, held));
        if let Some(region) = choose_from(disk, excess, held, history)? {
            return Ok(Some((region, usage.bystanders(disk, region)?)));
        }
        if let Some(region) = choose_from(disk, rotation, held, history)? {
            return Ok(Some((region, HashSet::new())));
        }
        // Other pins of a held region may have ended.
        held.clear();
        let full = disk.regions.full();
        rotation.line.replace(without_held(&full, held));
        let mut chosen = choose_from(disk, rotation, held, history)?;
        if let (None, Some(oldest)) = (chosen, full.first()) {
            // Pins take more than their share, as after the capacity was lowered. The writer must not wait for ever.
            unpin(disk, oldest.sequence)?;
            chosen = Some(*oldest);
        }
        Ok(chosen.map(|region| (region, HashSet::new())))
    }

    /// Gives the rotation the regions that have become full, and the held ones whose pins have ended.
    fn update_line(&mut self) {
        let Self { disk, rotation, held, next_held, next_full, .. } = self;
        let in_turn = held.range(*next_held..).chain(held.range(..*next_held));
        let checked: Vec<u64> = in_turn.take(MAX_HELD_CHECKS).map(|(sequence, _)| *sequence).collect();
        for sequence in checked {
            *next_held = sequence.saturating_add(1);
            if disk.pinned_until(held[&sequence].as_name()).is_none() {
                held.remove(&sequence);
                rotation.line.add(sequence);
            }
        }
        let (new, count) = disk.regions.full_from(*next_full);
        for RegionId { sequence, .. } in new {
            *next_full = sequence.saturating_add(1);
            rotation.line.add(sequence);
        }
        if rotation.line.regions().len() + held.len() != count {
            // An eviction has failed, the index was thrown away, or a region has left out of turn.
            held.retain(|sequence, _| disk.regions.find_full(*sequence).is_some());
            rotation.line.replace(without_held(&disk.regions.full(), held));
        }
    }
}

/// Returns the sequences of the regions that are not held.
fn without_held(regions: &[RegionId], held: &Held) -> Vec<u64> {
    regions.iter().map(|region| region.sequence).filter(|sequence| !held.contains_key(sequence)).collect()
}

/// Takes a region that is not mostly pinned out of the line of a rotation.
fn choose_from(
    disk: &Disk,
    rotation: &mut Rotation,
    held: &mut Held,
    history: &History,
) -> io::Result<Option<RegionId>> {
    while let Some(chosen) = rotation.choose(history, |region| items(disk, region))? {
        rotation.line.remove(chosen);
        let Some(region) = disk.regions.find_full(chosen) else { continue };
        match pinned(disk, chosen)? {
            (bytes, Some(first)) if bytes * 100 > disk.tuning.region * HELD_PERCENT => {
                held.insert(chosen, first)
            }
            _ => return Ok(Some(region)),
        };
    }
    Ok(None)
}

/// Returns the space that the pinned chunks of a region take, and the chunk whose pin ends first.
fn pinned(disk: &Disk, sequence: u64) -> io::Result<(u64, Option<Name>)> {
    let (mut bytes, mut first) = (0, None);
    for page in disk.pages(sequence) {
        for chunk in page? {
            if let Some(until) = disk.pinned_until(chunk.name.as_name()) {
                bytes += chunk.space();
                first = first.into_iter().chain([(until, chunk.name)]).min();
            }
        }
    }
    Ok((bytes, first.map(|(_, name)| name)))
}

/// Ends the pins of the chunks in a region.
fn unpin(disk: &Disk, sequence: u64) -> io::Result<()> {
    tracing::warn!("the disk is too small for its pins: some have ended early");
    disk.counting.unpinned_regions.add(1);
    disk.pages(sequence).try_for_each(|page| {
        let page = page?;
        let names = page.iter().map(|chunk| chunk.name.as_name());
        let prefixes: HashSet<_> =
            names.flat_map(|name| (0..=name.len()).map(move |len| name.prefix(len))).collect();
        let lost = disk.unpin(prefixes.into_iter())?;
        disk.lost_pins.lock().extend(lost);
        Ok(())
    })
}

/// Describes the chunks of a region for the policy.
fn items(disk: &Disk, sequence: u64) -> io::Result<Vec<Item>> {
    let mut items = Vec::new();
    for page in disk.pages(sequence) {
        items.extend(
            page?.iter().map(|chunk| Item { key: Key::of(chunk.name.as_name()), bytes: chunk.space() }),
        );
    }
    Ok(items)
}

/// Rescues the `survivors` and the pinned chunks of a region and the metadata of chunks that stay, and marks it as leaving.
/// Returns what [`rescue`] does.
fn rescue_region(disk: &Disk, region: RegionId, survivors: &HashSet<Key>) -> io::Result<bool> {
    rescue(disk, region, survivors)?;
    rescue(disk, region, &live_metadata(disk, region)?)?;
    disk.regions.leave(region);
    // Whoever has pinned a chunk meanwhile has seen it in a region that stays.
    rescue(disk, region, &HashSet::new())
}

/// Returns the metadata in a region that describe chunks in other regions.
fn live_metadata(disk: &Disk, region: RegionId) -> io::Result<HashSet<Key>> {
    let stays = |name: NameRef<'_>, row: &Row| {
        row.region != region && described_by(name).is_none() && disk.regions.stays(row.region)
    };
    let mut live = HashSet::new();
    for page in disk.pages(region.sequence) {
        let _operation = disk.health.start("reading the index", disk.tuning.write_limit);
        for Content { name, .. } in page? {
            if let Some(prefix) = described_by(name.as_name())
                && disk.index.any_below(prefix, stays)?
            {
                live.insert(Key::of(name.as_name()));
            }
        }
    }
    Ok(live)
}

/// Returns `PREFIX` for the name of metadata, which is `PREFIX/32=KEYWORD/ANY`.
fn described_by(name: NameRef<'_>) -> Option<NameRef<'_>> {
    let keyword = name.parent()?;
    keyword
        .parent()
        .filter(|_| keyword.components().last().is_some_and(|last| last.kind() == ComponentType::KEYWORD))
}

/// Has the `hot` and the pinned chunks of a region written again, and waits for that. If the writer itself waits for this eviction, hot
/// chunks are given up, and pinned ones wait in its queue. Returns `false` if the store is closing, and takes a pinned chunk no more.
fn rescue(disk: &Disk, region: RegionId, hot: &HashSet<Key>) -> io::Result<bool> {
    let can_write = || disk.health.is_well() && !disk.regions.are_exhausted();
    let wait_for = |name: Name| {
        let waits = || matches!(disk.queue.get(name.as_name()), Some(Change::Put(_, why)) if why.is_rescue());
        while waits() && can_write() && disk.health.pause(POLL) {}
    };
    let (mut queued, mut bytes) = (Vec::new(), 0);
    for page in disk.pages(region.sequence) {
        for Content { name, length, .. } in page? {
            let why = match disk.pinned_until(name.as_name()) {
                Some(_) => Why::Pinned,
                None if hot.contains(&Key::of(name.as_name())) && can_write() => Why::Hot,
                None => continue,
            };
            let operation = disk.health.start("reading a hot chunk", disk.tuning.write_limit);
            let Some(chunk) = disk.read(name.as_name())? else { continue };
            drop(operation);
            if !disk.queue.put(name.clone(), chunk, why) && why == Why::Pinned {
                return Ok(false);
            }
            disk.counting.not_kept.add(disk.queue.shed());
            bytes += u64::from(length) + queue::entry_bytes(&name);
            queued.push(name);
            if bytes >= RESCUE_BYTES {
                queued.drain(..).for_each(wait_for);
                bytes = 0;
            }
        }
    }
    queued.into_iter().for_each(wait_for);
    Ok(true)
}

/// The order matters: other nodes first stop asking, then readers finish, then no row leads there, then the regions are
/// written again.
fn evict(disk: &Disk, regions: &[RegionId], history: &History) -> io::Result<()> {
    let working = || disk.health.start("emptying a region", disk.tuning.write_limit);
    let pages = || regions.iter().flat_map(|region| disk.pages(region.sequence));
    let mut names = Vec::new();
    for page in pages() {
        let page = page?;
        if names.len() + page.len() > PAGE_ROWS {
            disk.leaving.tell_and_wait(std::mem::take(&mut names), disk.tuning.leaving_limit);
        }
        let _operation = working();
        let leaving = disk.index.leave(page)?;
        disk.counting.evicted.add(leaving.len() as u64);
        leaving.iter().for_each(|name| history.evict(Key::of(name.as_name())));
        names.extend(leaving);
    }
    disk.leaving.tell_and_wait(names, disk.tuning.leaving_limit);
    if disk.regions.close(regions) {
        for page in pages() {
            let _operation = working();
            disk.index.forget(&page?)?;
        }
        let _operation = working();
        // No row may lead to content of a later time.
        disk.index.sync()?;
        disk.regions.free(regions);
    }
    Ok(())
}
