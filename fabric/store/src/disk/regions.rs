//! The regions of the disk: which one is written, which are free, who reads. In memory only.
//!
//! A region is free, then open to the writer, then full. Full regions leave in steps: first their names are told,
//! then they are closed to readers, then they are free again.

use std::collections::BTreeSet;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::row::RegionId;

pub(crate) struct Regions {
    table: Mutex<Table>,
    changed: Condvar,
}

#[derive(Default)]
struct Table {
    /// Only [`Table::set_state`] changes their states, so that the summary stays right.
    slots: Vec<Slot>,
    summary: Summary,
    /// The number of slots that the capacity allows. Further ones are *surplus*: they are emptied, and not used again.
    limit: usize,
    /// The sequence of the next region.
    next: u64,
    /// Nobody waits any more.
    stopped: bool,
}

/// Facts about all slots. A drive of 15 TB has 220,000 of them, which are too many to look at for each write.
#[derive(Default)]
struct Summary {
    /// The free slots that are not surplus.
    free: BTreeSet<u32>,
    /// The sequence and the slot of each region that is not free.
    used: BTreeSet<(u64, u32)>,
    /// The number of open regions.
    open: usize,
    /// The number of full regions that are not surplus.
    full: usize,
    chunks: u64,
    bytes: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    state: State,
    sequence: u64,
    readers: u32,
    chunks: u64,
    bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Free,
    Open,
    Full,
    /// Its names are being told. It is still read.
    Leaving,
    /// No new readers.
    Closed,
}

/// Numbers for the status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) regions: u64,
    pub(crate) free: u64,
    pub(crate) chunks: u64,
    pub(crate) bytes: u64,
}

/// Keeps a region from being used again.
pub(crate) struct Reader<'a> {
    regions: &'a Regions,
    slot: u32,
}

impl Regions {
    pub(crate) fn new(count: u32) -> Self {
        let mut table = Table { limit: count as usize, next: 1, ..Table::default() };
        table.reset(count as usize);
        Self { table: Mutex::new(table), changed: Condvar::new() }
    }

    /// Replaces all regions by `count` free ones. Nobody may use a region yet.
    pub(crate) fn reset(&self, count: u64) {
        self.table().reset(count as usize);
    }

    /// Drops free regions from the end while there are more than `count`. Returns how many are left.
    pub(crate) fn trim(&self, count: u64) -> u64 {
        let Table { slots, summary, .. } = &mut *self.table();
        while slots.len() as u64 > count && slots.pop_if(|slot| slot.state == State::Free).is_some() {
            summary.free.remove(&(slots.len() as u32));
        }
        slots.len() as u64
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    /// Adds a region that was filled before the start. Returns the region that must be forgotten instead, if its slot does
    /// not exist, or if two regions claim it.
    pub(crate) fn restore(&self, region: RegionId) -> Option<RegionId> {
        let mut table = self.table();
        table.next = table.next.max(region.sequence.saturating_add(1));
        let Some(slot) = table.slots.get(region.slot as usize).copied() else { return Some(region) };
        let former = RegionId { slot: region.slot, sequence: slot.sequence };
        match slot.state {
            State::Full if former == region => None,
            state => {
                table.set_state(former, State::Free);
                table.set_state(region, State::Full);
                (state == State::Full).then_some(former)
            }
        }
    }

    /// Notes that chunks were added to a region.
    pub(crate) fn add(&self, region: RegionId, chunks: u64, bytes: u64) {
        let mut table = self.table();
        let Some(slot) = table.of(region) else { return };
        slot.chunks += chunks;
        slot.bytes += bytes;
        table.summary.chunks += chunks;
        table.summary.bytes += bytes;
    }

    /// Notes that a chunk of a region is gone.
    pub(crate) fn subtract(&self, region: RegionId, bytes: u64) {
        let mut table = self.table();
        let Some(slot) = table.of(region) else { return };
        let chunks = slot.chunks.min(1);
        let bytes = slot.bytes.min(bytes);
        slot.chunks -= chunks;
        slot.bytes -= bytes;
        table.summary.chunks -= chunks;
        table.summary.bytes -= bytes;
    }

    /// Opens a free region for the writer. Waits for one, or returns `None` if the store is closed.
    pub(crate) fn open(&self) -> Option<RegionId> {
        let no_region = |table: &mut Table| !table.stopped && table.free() == 0;
        let mut table = self.wait_while(no_region);
        let region = RegionId { slot: *table.summary.free.first()?, sequence: table.next };
        table.set_state(region, State::Open);
        table.next += 1;
        drop(table);
        self.changed.notify_all();
        Some(region)
    }

    /// Notes that the writer is done with a region.
    pub(crate) fn seal(&self, region: RegionId) {
        self.set(&[region], State::Full);
    }

    /// Keeps a region for a reader. Returns `None` if the region is gone.
    pub(crate) fn read(&self, region: RegionId) -> Option<Reader<'_>> {
        let mut table = self.table();
        let slot = table.of(region).filter(|slot| slot.state != State::Closed)?;
        slot.readers += 1;
        Some(Reader { regions: self, slot: region.slot })
    }

    /// Whether the region stays for now: its names have not been told.
    pub(crate) fn stays(&self, region: RegionId) -> bool {
        self.table().of(region).is_some_and(|slot| matches!(slot.state, State::Open | State::Full))
    }

    pub(crate) fn has_free(&self) -> bool {
        self.table().free() > 0
    }

    /// Whether the writer has no region, and finds none until one is emptied.
    pub(crate) fn are_exhausted(&self) -> bool {
        let table = self.table();
        table.free() == 0 && table.summary.open == 0
    }

    /// Waits until fewer than two to four regions are free, or until a slot is surplus. Returns how many free regions are missing, or
    /// `None` if the store is closed.
    pub(crate) fn missing(&self) -> Option<usize> {
        let enough = |table: &mut Table| {
            !table.stopped
                && table.slots.len() <= table.limit
                && (table.free() >= table.reserve() || table.summary.full == 0)
        };
        let table = self.wait_while(enough);
        (!table.stopped).then(|| table.reserve().saturating_sub(table.free()))
    }

    /// Notes that the names of a full region are about to be told.
    pub(crate) fn leave(&self, region: RegionId) {
        let mut table = self.table();
        if table.of(region).is_some_and(|slot| slot.state == State::Full) {
            table.set_state(region, State::Leaving);
        }
    }

    /// Ends a [`leave`](Self::leave) that failed.
    pub(crate) fn stay(&self, regions: &[RegionId]) {
        self.set(regions, State::Full);
    }

    /// Lets no new readers into regions, and waits for the present ones. Returns `false` if the store was closed
    /// meanwhile.
    pub(crate) fn close(&self, regions: &[RegionId]) -> bool {
        self.set(regions, State::Closed);
        let is_read = |table: &mut Table| {
            let mut slots = regions.iter().filter_map(|region| table.of(*region).copied());
            slots.any(|slot| slot.readers > 0)
        };
        !self.wait_while(|table| !table.stopped && is_read(table)).stopped
    }

    /// Gives regions to the writer. The caller has [closed](Self::close) them.
    pub(crate) fn free(&self, regions: &[RegionId]) {
        self.set(regions, State::Free);
    }

    /// Returns the regions in surplus slots, in the order of the file.
    pub(crate) fn surplus(&self) -> Vec<RegionId> {
        let table = self.table();
        let first = table.allowed().len();
        let used =
            table.slots[first..].iter().zip(first as u32..).filter(|(slot, _)| slot.state == State::Full);
        used.map(|(slot, index)| RegionId { slot: index, sequence: slot.sequence }).collect()
    }

    /// Returns the regions that the writer is done with, the oldest first. Surplus ones are left out.
    pub(crate) fn full(&self) -> Vec<RegionId> {
        self.table().full(0)
    }

    /// Returns the [full](Self::full) regions from `sequence` on, and the number of all full regions.
    pub(crate) fn full_from(&self, sequence: u64) -> (Vec<RegionId>, usize) {
        let table = self.table();
        (table.full(sequence), table.summary.full)
    }

    /// Returns the region with this sequence, if it is full.
    pub(crate) fn find_full(&self, sequence: u64) -> Option<RegionId> {
        let table = self.table();
        let &(_, slot) = table.summary.used.range((sequence, 0)..=(sequence, u32::MAX)).next()?;
        table.is_full(slot).then_some(RegionId { slot, sequence })
    }

    /// Returns the sequence of the oldest region from `sequence` on. It may be the open one.
    pub(crate) fn first_from(&self, sequence: u64) -> Option<u64> {
        self.table().summary.used.range((sequence, 0)..).next().map(|(found, _)| *found)
    }

    /// Lets nobody wait any more.
    pub(crate) fn stop(&self) {
        self.table().stopped = true;
        self.changed.notify_all();
    }

    /// Returns the number of regions that can be full at a time. The others are kept free, or are open.
    pub(crate) fn usable(&self) -> u64 {
        let table = self.table();
        table.allowed().len().saturating_sub(table.reserve() + 1) as u64
    }

    pub(crate) fn count(&self) -> u64 {
        self.table().allowed().len() as u64
    }

    pub(crate) fn are_half_free(&self) -> bool {
        let table = self.table();
        2 * table.free() >= table.allowed().len()
    }

    pub(crate) fn totals(&self) -> Totals {
        let table = self.table();
        Totals {
            regions: table.allowed().len() as u64,
            free: table.free() as u64,
            chunks: table.summary.chunks,
            bytes: table.summary.bytes,
        }
    }

    fn set(&self, regions: &[RegionId], state: State) {
        let mut table = self.table();
        for region in regions {
            if table.of(*region).is_some() {
                table.set_state(*region, state);
            }
        }
        drop(table);
        self.changed.notify_all();
    }

    fn wait_while(&self, condition: impl FnMut(&mut Table) -> bool) -> MutexGuard<'_, Table> {
        let mut table = self.table();
        self.changed.wait_while(&mut table, condition);
        table
    }
}

impl Table {
    fn reset(&mut self, count: usize) {
        self.slots = vec![Slot::default(); count];
        self.summary = Summary { free: (0..self.allowed().len() as u32).collect(), ..Summary::default() };
    }

    /// Changes the state of a region, whose slot is its own or free. A region that becomes free loses its chunks.
    fn set_state(&mut self, region: RegionId, state: State) {
        let Self { slots, summary, limit, .. } = self;
        let slot = &mut slots[region.slot as usize];
        let is_allowed = (region.slot as usize) < *limit;
        match slot.state {
            State::Free => {
                summary.free.remove(&region.slot);
                summary.used.insert((region.sequence, region.slot));
                slot.sequence = region.sequence;
            }
            State::Open => summary.open -= 1,
            State::Full if is_allowed => summary.full -= 1,
            State::Full | State::Leaving | State::Closed => {}
        }
        slot.state = state;
        match state {
            State::Free => {
                if is_allowed {
                    summary.free.insert(region.slot);
                }
                summary.used.remove(&(region.sequence, region.slot));
                summary.chunks -= slot.chunks;
                summary.bytes -= slot.bytes;
                *slot = Slot::default();
            }
            State::Open => summary.open += 1,
            State::Full if is_allowed => summary.full += 1,
            State::Full | State::Leaving | State::Closed => {}
        }
    }

    fn of(&mut self, region: RegionId) -> Option<&mut Slot> {
        let slot = self.slots.get_mut(region.slot as usize)?;
        (slot.sequence == region.sequence && slot.state != State::Free).then_some(slot)
    }

    fn allowed(&self) -> &[Slot] {
        &self.slots[..self.limit.min(self.slots.len())]
    }

    fn free(&self) -> usize {
        self.summary.free.len()
    }

    /// The number of regions that should be free.
    fn reserve(&self) -> usize {
        (self.allowed().len() / 8).clamp(2, 4)
    }

    /// Whether a slot is full, and not surplus.
    fn is_full(&self, slot: u32) -> bool {
        self.allowed().get(slot as usize).is_some_and(|slot| slot.state == State::Full)
    }

    fn full(&self, first: u64) -> Vec<RegionId> {
        let full = self.summary.used.range((first, 0)..).filter(|(_, slot)| self.is_full(*slot));
        full.map(|&(sequence, slot)| RegionId { slot, sequence }).collect()
    }
}

impl Drop for Reader<'_> {
    fn drop(&mut self) {
        let mut table = self.regions.table();
        let slot = &mut table.slots[self.slot as usize];
        slot.readers -= 1;
        let last = slot.readers == 0 && slot.state == State::Closed;
        drop(table);
        if last {
            self.regions.changed.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full(regions: &Regions) -> RegionId {
        let region = regions.open().unwrap();
        regions.seal(region);
        region
    }

    #[test]
    fn regions_leave_when_few_are_free() {
        let regions = Regions::new(8);
        let filled: Vec<RegionId> = (0..7).map(|_| full(&regions)).collect();
        assert_eq!(regions.missing(), Some(1));
        let leaving = [filled[0]];
        regions.leave(filled[0]);
        assert!(!regions.stays(filled[0]) && regions.stays(filled[1]));
        assert!(regions.read(filled[0]).is_some(), "it is read until it is closed");
        assert!(regions.close(&leaving) && regions.read(filled[0]).is_none());
        regions.free(&leaving);
        assert_eq!(regions.totals().free, 2);
        let next = full(&regions);
        assert_eq!((next.slot, next.sequence), (filled[0].slot, 8));
        assert!(regions.read(filled[0]).is_none(), "the slot has another region now");
        regions.stop();
        assert_eq!((regions.missing(), full(&regions).sequence, regions.open()), (None, 9, None));
    }

    #[test]
    fn the_summary_equals_a_count_of_all_slots() {
        for seed in 0..50 {
            let mut random = fastrand::Rng::with_seed(seed);
            let regions = Regions::new(8);
            regions.reset(10);
            for _ in 0..200 {
                let slot = random.u32(..8);
                let region = RegionId { slot, sequence: regions.table().slots[slot as usize].sequence };
                match random.u8(..9) {
                    0 if regions.has_free() => _ = regions.open(),
                    1 => regions.seal(region),
                    2 => regions.leave(region),
                    3 => regions.free(&[region]),
                    4 => regions.add(region, 2, 100),
                    5 => regions.subtract(region, 70),
                    6 => {
                        _ = regions.restore(RegionId { slot: random.u32(..11), sequence: random.u64(1..99) })
                    }
                    7 => _ = regions.trim(8),
                    _ => regions.free(&regions.surplus()),
                }
                let table = regions.table();
                let Table { slots, summary, .. } = &*table;
                let count = |state| table.allowed().iter().filter(|slot| slot.state == state).count();
                let counted = [State::Free, State::Open, State::Full].map(count);
                assert_eq!([summary.free.len(), summary.open, summary.full], counted, "seed {seed}");
                let used = slots.iter().zip(0..).filter(|(slot, _)| slot.state != State::Free);
                assert_eq!(summary.used, used.map(|(slot, at)| (slot.sequence, at)).collect(), "seed {seed}");
                assert_eq!(summary.chunks, slots.iter().map(|slot| slot.chunks).sum::<u64>(), "seed {seed}");
                assert_eq!(summary.bytes, slots.iter().map(|slot| slot.bytes).sum::<u64>(), "seed {seed}");
            }
        }
    }

    #[test]
    fn of_two_regions_in_a_slot_the_newer_counts() {
        let regions = Regions::new(8);
        let at = |slot, sequence| RegionId { slot, sequence };
        assert_eq!(regions.restore(at(1, 5)), None);
        assert_eq!(regions.restore(at(1, 5)), None);
        assert_eq!(regions.restore(at(1, 6)), Some(at(1, 5)));
        assert_eq!(regions.restore(at(8, 7)), Some(at(8, 7)), "there is no such slot");
        assert_eq!(regions.full(), [at(1, 6)]);
        assert_eq!(regions.open(), Some(at(0, 8)));
    }
}
