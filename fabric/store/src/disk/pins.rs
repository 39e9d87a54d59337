//! Pins: prefixes of names whose chunks stay on disk until a time.
//!
//! The table is in memory, and each kept pin has a row in the index. Times are seconds since 1970, so that they outlast a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use naming::{Name, NameRef};
use node_budget::{limit, unix_time};
use parking_lot::{Mutex, MutexGuard};

use super::Disk;
use super::row::index_bytes;
use crate::ordered::{SharedName, from, to_name};

/// The share of the disk that pins may take. The regions that are kept free or open do not count as a part of the disk.
const PINNED_PERCENT: u64 = 50;
/// The memory that the table needs for a pin, beside its prefix.
const OVERHEAD: u64 = 128;
/// The space that a pin takes beside its length and its rows: the longer names of its chunks, or an HTTP record.
const EXTRA_BYTES: u64 = 1024;

/// Returns the memory for the table of a disk with this capacity.
pub(super) fn max_memory(capacity: u64) -> u64 {
    limit::capped((capacity / 512).clamp(4 << 20, 64 << 20), 128)
}

fn memory(prefix: &[u8]) -> u64 {
    prefix.len() as u64 + OVERHEAD
}

/// A pin is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum PinError {
    #[error("only a disk holds pins: set `disk` and `capacity`")]
    NoDisk,
    #[error("the disk does not answer; try again")]
    Unavailable,
    #[error("pins may take {} MiB of the disk, and this one does not fit: raise `capacity`, or forget pinned files", limit >> 20)]
    TooLarge { limit: u64 },
    #[error("the table of pins is full: forget pinned files, or raise `capacity` if it is below 32GiB")]
    TooMany,
}

/// A pin that holds until it is dropped, or longer if it is [kept](crate::Store::keep_pin).
#[must_use]
pub struct Pin {
    pub(crate) prefix: Name,
    /// One for each drive.
    pub(crate) holders: Vec<Arc<()>>,
}

#[derive(Default)]
struct Entry {
    /// The space that its chunks take.
    bytes: u64,
    until: u64,
    /// Each [`Pin`] has a clone.
    holders: Arc<()>,
}

impl Entry {
    fn holds(&self, now: u64) -> bool {
        self.until > now || Arc::strong_count(&self.holders) > 1
    }
}

#[derive(Default)]
pub(super) struct Pins {
    /// Never held during I/O, so that the status answers while the disk hangs.
    table: Mutex<Table>,
    /// Held while the table and its rows change, so that the rows change in the same order.
    writing: Mutex<()>,
}

#[derive(Default)]
struct Table {
    entries: BTreeMap<SharedName, Entry>,
    /// The entries whose end has not been noticed, by their `until`.
    running: BTreeSet<(u64, SharedName)>,
    /// The other entries. They stay until their space is needed, so a clock that is wrong for a while ends no pin for good.
    ended: BTreeSet<SharedName>,
    /// The sum over all entries, also those that have ended.
    bytes: u64,
    /// The sum over the `running` entries.
    running_bytes: u64,
    /// The memory of all entries.
    memory: u64,
    /// The time of the last call of [`Table::note_ends`].
    noted_at: u64,
}

impl Table {
    /// Adds the entry of a prefix that has none.
    fn insert(&mut self, prefix: &[u8], entry: Entry) {
        let prefix: SharedName = Arc::from(prefix);
        self.bytes = self.bytes.saturating_add(entry.bytes);
        self.running_bytes = self.running_bytes.saturating_add(entry.bytes);
        self.memory += memory(&prefix);
        self.running.insert((entry.until, Arc::clone(&prefix)));
        self.entries.insert(prefix, entry);
    }

    fn remove(&mut self, prefix: &[u8]) -> Option<Entry> {
        let (prefix, entry) = self.entries.remove_entry(prefix)?;
        self.bytes = self.bytes.saturating_sub(entry.bytes);
        self.memory -= memory(&prefix);
        self.ended.remove(&prefix);
        if self.running.remove(&(entry.until, prefix)) {
            self.running_bytes = self.running_bytes.saturating_sub(entry.bytes);
        }
        Some(entry)
    }

    /// Moves the entries that hold no more to `ended`.
    fn note_ends(&mut self, now: u64) {
        if now < std::mem::replace(&mut self.noted_at, now) {
            // The clock was set back, so any of them may hold again.
            for prefix in std::mem::take(&mut self.ended) {
                if let Some(entry) = self.remove(&prefix) {
                    self.insert(&prefix, entry);
                }
            }
        }
        let due = ..(now.saturating_add(1), SharedName::default());
        for (_, prefix) in self.running.extract_if(due, |(_, prefix)| !self.entries[prefix].holds(now)) {
            self.running_bytes = self.running_bytes.saturating_sub(self.entries[&prefix].bytes);
            self.ended.insert(prefix);
        }
    }

    /// Returns the prefixes of the entries that begin with `prefix`.
    fn below<'a>(&'a self, prefix: &'a Name) -> impl Iterator<Item = Name> + 'a {
        let prefixes = self.entries.range::<[u8], _>(from(prefix.as_bytes())).map(|(found, _)| found);
        prefixes.take_while(|found| found.starts_with(prefix.as_bytes())).map(|found| to_name(found))
    }
}

impl Pins {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    fn writing(&self) -> MutexGuard<'_, ()> {
        self.writing.lock()
    }

    /// Adds a pin from the index.
    pub(super) fn restore(&self, prefix: &Name, bytes: u64, until: u64) {
        let mut table = self.table();
        table.remove(prefix.as_bytes());
        table.insert(prefix.as_bytes(), Entry { bytes, until, ..Entry::default() });
    }

    /// Returns the time until which a chunk is pinned. `None` if it is not.
    pub(super) fn until(&self, name: NameRef<'_>) -> Option<u64> {
        let (table, now) = (self.table(), now());
        let prefixes = (1..=name.len()).take_while(|_| !table.entries.is_empty());
        let entries = prefixes.filter_map(|len| table.entries.get(name.prefix(len).as_bytes()));
        entries.filter(|entry| entry.holds(now)).map(|entry| entry.until.max(now)).max()
    }

    /// Returns the space that the pins take.
    pub(super) fn bytes(&self) -> u64 {
        let mut table = self.table();
        table.note_ends(now());
        table.running_bytes
    }

    pub(super) fn clear(&self) {
        *self.table() = Table::default();
    }
}

impl Disk {
    /// Returns the space that pins may take.
    pub(crate) fn pin_limit(&self) -> u64 {
        self.regions.usable() * self.tuning.region * PINNED_PERCENT / 100
    }

    /// Pins the chunks below `prefix`, which have `length` bytes. The pin holds while the result lives.
    pub(crate) fn pin(&self, prefix: &Name, length: u64) -> io::Result<Result<Arc<()>, PinError>> {
        let (bytes, limit) = (length.saturating_add(index_bytes(prefix) + EXTRA_BYTES), self.pin_limit());
        let refusal = |table: &Table| {
            let known = table.entries.get(prefix.as_bytes()).map_or(0, |entry| entry.bytes);
            match bytes.saturating_sub(known) {
                0 => None,
                more if table.bytes.saturating_add(more) > limit => Some(PinError::TooLarge { limit }),
                _ => (table.memory >= max_memory(self.settings.capacity)).then_some(PinError::TooMany),
            }
        };
        let is_refused = refusal(&self.pins.table()).is_some();
        if is_refused {
            self.remove_pins(|table| {
                table.note_ends(now());
                table.ended.iter().map(|prefix| to_name(prefix)).collect()
            })?;
        }
        let mut table = self.pins.table();
        if let Some(refusal) = refusal(&table) {
            return Ok(Err(refusal));
        }
        let entry = table.remove(prefix.as_bytes()).unwrap_or_default();
        let holder = Arc::clone(&entry.holders);
        // The bytes of a drive are an estimate until all chunks are written, so they may shrink.
        table.insert(prefix.as_bytes(), Entry { bytes, ..entry });
        Ok(Ok(holder))
    }

    /// Lets a pin hold for at least `seconds` from now. Returns `false` if it has been removed.
    pub(crate) fn keep_pin(&self, prefix: &Name, seconds: u64) -> io::Result<bool> {
        let (_writing, mut table) = (self.pins.writing(), self.pins.table());
        let Some(entry) = table.remove(prefix.as_bytes()) else { return Ok(false) };
        let bytes = entry.bytes;
        let until = entry.until.max(now().saturating_add(seconds));
        table.insert(prefix.as_bytes(), Entry { until, ..entry });
        drop(table);
        self.index.put_pin(prefix, bytes, until).map(|()| true)
    }

    /// Removes the pins that have exactly these prefixes, and returns the prefixes that had one.
    pub(crate) fn unpin<'a>(&self, prefixes: impl Iterator<Item = NameRef<'a>>) -> io::Result<Vec<Name>> {
        self.remove_pins(|table| {
            prefixes
                .filter(|prefix| table.entries.contains_key(prefix.as_bytes()))
                .map(NameRef::to_name)
                .collect()
        })
    }

    /// Removes the pins whose prefixes begin with one of these.
    pub(crate) fn unpin_below(&self, prefixes: &[Name]) -> io::Result<()> {
        self.remove_pins(|table| prefixes.iter().flat_map(|prefix| table.below(prefix)).collect()).map(drop)
    }

    pub(crate) fn pinned_until(&self, name: NameRef<'_>) -> Option<u64> {
        self.pins.until(name)
    }

    /// Whether the disk has a chunk in a region that is not about to leave.
    pub(crate) fn keeps(&self, name: NameRef<'_>) -> io::Result<bool> {
        Ok(self.index.get(name)?.is_some_and(|row| self.regions.stays(row.region)))
    }

    /// Removes the pins that `choose` returns.
    fn remove_pins(&self, choose: impl FnOnce(&mut Table) -> Vec<Name>) -> io::Result<Vec<Name>> {
        let (_writing, mut table) = (self.pins.writing(), self.pins.table());
        let gone = choose(&mut table);
        for prefix in &gone {
            table.remove(prefix.as_bytes());
        }
        drop(table);
        self.index.remove_pins(gone.iter()).map(|()| gone)
    }
}

pub(super) fn now() -> u64 {
    unix_time(SystemTime::now()).as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sum_of_pins_follows_the_clock_in_both_directions() {
        let mut table = Table::default();
        let holder = Arc::new(());
        table.insert(b"a", Entry { bytes: 1, until: 10, ..Entry::default() });
        table.insert(b"b", Entry { bytes: 2, until: 20, ..Entry::default() });
        table.insert(b"c", Entry { bytes: 4, until: 0, holders: Arc::clone(&holder) });
        for (now, bytes) in [(9, 7), (10, 6), (30, 4), (15, 6)] {
            table.note_ends(now);
            assert_eq!(table.running_bytes, bytes, "at {now}");
        }
        drop(holder);
        table.note_ends(15);
        assert_eq!((table.running_bytes, table.running.len(), table.ended.len()), (2, 1, 2));
        for prefix in [b"a", b"b", b"c"] {
            table.remove(prefix);
        }
        assert_eq!((table.bytes, table.running_bytes, table.memory, table.ended.len()), (0, 0, 0, 0));
    }
}
