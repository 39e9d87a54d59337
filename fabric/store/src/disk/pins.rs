//! Pins: prefixes of names whose chunks stay on disk until a time.
//!
//! The table is in memory, and each kept pin has a row in the index. Times are seconds since 1970, so that they outlast a restart.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use naming::{Name, NameRef};
use node_budget::limit;

use super::Disk;
use super::row::index_bytes;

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

fn memory(prefix: &Name) -> u64 {
    prefix.as_bytes().len() as u64 + OVERHEAD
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
    entries: HashMap<Name, Entry>,
    /// The sum over all entries, also those that have ended since the last sweep.
    bytes: u64,
    /// The memory of all entries.
    memory: u64,
}

impl Pins {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn writing(&self) -> MutexGuard<'_, ()> {
        self.writing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a pin from the index.
    pub(super) fn restore(&self, prefix: Name, bytes: u64, until: u64) {
        let mut table = self.table();
        table.bytes = table.bytes.saturating_add(bytes);
        table.memory += memory(&prefix);
        table.entries.insert(prefix, Entry { bytes, until, ..Entry::default() });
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
        let (table, now) = (self.table(), now());
        table.entries.values().filter(|entry| entry.holds(now)).map(|entry| entry.bytes).sum()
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
    pub(crate) fn pin(&self, prefix: Name, length: u64) -> io::Result<Result<Arc<()>, PinError>> {
        let (bytes, limit) = (length.saturating_add(index_bytes(&prefix) + EXTRA_BYTES), self.pin_limit());
        let refusal = |table: &Table| {
            let known = table.entries.get(&prefix).map_or(0, |entry| entry.bytes);
            match bytes.saturating_sub(known) {
                0 => None,
                more if table.bytes.saturating_add(more) > limit => Some(PinError::TooLarge { limit }),
                _ => (table.memory >= max_memory(self.settings.capacity)).then_some(PinError::TooMany),
            }
        };
        let (is_refused, now) = (refusal(&self.pins.table()).is_some(), now());
        if is_refused {
            self.remove_pins(|_, entry| !entry.holds(now))?;
        }
        let mut table = self.pins.table();
        if let Some(refusal) = refusal(&table) {
            return Ok(Err(refusal));
        }
        if !table.entries.contains_key(&prefix) {
            table.memory += memory(&prefix);
        }
        let entry = table.entries.entry(prefix).or_default();
        // The bytes of a drive are an estimate until all chunks are written, so they may shrink.
        let (former, holder) = (std::mem::replace(&mut entry.bytes, bytes), Arc::clone(&entry.holders));
        table.bytes = table.bytes.saturating_sub(former) + bytes;
        Ok(Ok(holder))
    }

    /// Lets a pin hold for at least `seconds` from now. Returns `false` if it has been removed.
    pub(crate) fn keep_pin(&self, prefix: &Name, seconds: u64) -> io::Result<bool> {
        let (_writing, mut table) = (self.pins.writing(), self.pins.table());
        let Some(entry) = table.entries.get_mut(prefix) else { return Ok(false) };
        entry.until = entry.until.max(now().saturating_add(seconds));
        let Entry { bytes, until, .. } = *entry;
        drop(table);
        self.index.put_pin(prefix, bytes, until).map(|()| true)
    }

    /// Removes the pins whose prefixes are `chosen`, and returns these prefixes.
    pub(crate) fn unpin(&self, chosen: impl Fn(&Name) -> bool) -> io::Result<Vec<Name>> {
        self.remove_pins(|prefix, _| chosen(prefix))
    }

    pub(crate) fn pinned_until(&self, name: NameRef<'_>) -> Option<u64> {
        self.pins.until(name)
    }

    /// Whether the disk has a chunk in a region that is not about to leave.
    pub(crate) fn keeps(&self, name: NameRef<'_>) -> io::Result<bool> {
        Ok(self.index.get(name)?.is_some_and(|row| self.regions.stays(row.region)))
    }

    fn remove_pins(&self, chosen: impl Fn(&Name, &Entry) -> bool) -> io::Result<Vec<Name>> {
        let (_writing, mut table) = (self.pins.writing(), self.pins.table());
        let gone: Vec<_> = table.entries.extract_if(|prefix, entry| chosen(prefix, entry)).collect();
        table.bytes = gone.iter().fold(table.bytes, |bytes, (_, entry)| bytes.saturating_sub(entry.bytes));
        table.memory -= gone.iter().map(|(prefix, _)| memory(prefix)).sum::<u64>();
        drop(table);
        let gone: Vec<_> = gone.into_iter().map(|(prefix, _)| prefix).collect();
        self.index.remove_pins(gone.iter()).map(|()| gone)
    }
}

pub(super) fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
