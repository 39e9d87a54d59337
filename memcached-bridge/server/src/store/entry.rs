//! The place of one key, in its holder's hands.
//!
//! All that is done to a key is done by an [`Entry`]: the key's shard is locked while it lives, so that nothing comes
//! between two of its operations. Who may wait for a shard says so by its [`Patience`]. A worker of the packet path may
//! not: it looks a few times, and comes back later if the shard is still in other hands.

use std::sync::{Mutex, MutexGuard, PoisonError, TryLockError};

use super::counters::StoreCounters;
use super::disk::{KeyId, Wanted};
use super::table::Slot;
use super::{Item, Now, Shard, Store};

/// How long a caller waits for a shard that another thread holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Patience {
    /// As long as it takes.
    #[default]
    Wait,
    /// A few looks in a row, never asleep. Letting go of a shard may still wake who sleeps for it, which is a system
    /// call, though not one that blocks.
    Look,
}

/// Looks at a shard before an impatient caller gives up: longer than another worker holds it for a small item, unless
/// the kernel takes its core away.
const LOOKS: u32 = 64;

/// A shard is in another thread's hands, and the caller may not wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("another thread holds this part of the store; try again")]
pub struct Busy;

/// Why a key cannot be had at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotNow {
    /// See [`Busy`].
    Busy,
    /// Its item has to be [read from disk](Store::read_from_disk) first.
    OnDisk(Wanted),
    /// Its value has so many bytes, and the reader has no memory for them.
    NoMemory(usize),
}

impl From<Busy> for NotNow {
    fn from(Busy: Busy) -> Self {
        Self::Busy
    }
}

/// The place of a key, there or not, until it is dropped.
pub struct Entry<'a> {
    pub(super) shard: MutexGuard<'a, Shard>,
    pub(super) store: &'a Store,
    pub(super) key: &'a [u8],
    /// Of the key. The table knows the lower half.
    pub(super) hash: u64,
    pub(super) now: Now,
    pub(super) patience: Patience,
}

impl Entry<'_> {
    /// Checks that the key has no value of more than `max_len` bytes. That does not count as a read.
    ///
    /// # Errors
    /// [`NotNow::NoMemory`] if it has one.
    pub fn check_value_len(&mut self, max_len: usize) -> Result<(), NotNow> {
        let len = self.find().map_or(0, |slot| self.shard.table.item(slot).value().len());
        if len > max_len { Err(NotNow::NoMemory(len)) } else { Ok(()) }
    }

    /// The key's item, if it is there and has not ended. An ended one is removed and counted.
    pub(super) fn find(&mut self) -> Option<Slot> {
        let slot = self.shard.table.find(self.hash as u32, self.key)?;
        let item = self.shard.table.item(slot);
        let flushed = item.version < self.store.flushed_below(self.now);
        if !flushed && !item.expiry.is_past(self.now) {
            return Some(slot);
        }
        let item = self.remove(slot);
        let counters = &mut self.shard.counters;
        if flushed {
            counters.get_flushed += 1;
        } else {
            counters.get_expired += 1;
        }
        counters.count_reclaimed(&item);
        None
    }

    /// Stores `item` under a new version, over what is in `old`. Returns where it is and its CAS.
    pub(super) fn link(&mut self, old: Option<Slot>, mut item: Item) -> (Slot, u64) {
        (item.version, item.accessed) = (self.store.next_version(), self.now.seconds());
        let cas = item.cas();
        self.changed();
        self.shard.counters.total_items += 1;
        (self.store.put(&mut self.shard, self.hash, old, item, self.now, self.patience), cas)
    }

    /// Gives an item that was changed in its place a new CAS: the one that the client has chosen, or its version. Returns where it is then.
    pub(super) fn renew(&mut self, slot: Slot, chosen_cas: Option<u64>) -> Slot {
        let item = self.shard.table.item_mut(slot);
        item.version = self.store.next_version();
        if chosen_cas.is_none() && !item.has_chosen_cas() {
            return slot;
        }
        let mut item = item.clone();
        item.choose_cas(chosen_cas);
        self.store.put(&mut self.shard, self.hash, Some(slot), item, self.now, self.patience)
    }

    /// Removes the item, from disk too.
    pub(super) fn remove(&mut self, slot: Slot) -> Item {
        self.changed();
        self.shard.table.remove(slot)
    }

    /// Says that the key's item is another one now, or will be: what the disk and the kernel have is void. Has to be called before an item changes in
    /// anything but what reads leave on it.
    pub(super) fn changed(&mut self) {
        self.store.offered.void(|| self.hash);
        self.shard.places.remove(KeyId::of(self.hash));
    }
}

impl std::fmt::Debug for Entry<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Entry").field("key", &self.key.escape_ascii()).finish_non_exhaustive()
    }
}

impl StoreCounters {
    pub(super) fn count_reclaimed(&mut self, item: &Item) {
        self.reclaimed += 1;
        self.expired_unfetched += u64::from(!item.fetched);
    }
}

/// Waits for `part`. One that a panic has poisoned is used on: a program that cares ends with the panic.
pub(super) fn lock<T>(part: &Mutex<T>) -> MutexGuard<'_, T> {
    part.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Takes `part`, as patiently as the caller is.
pub(super) fn hold<T>(part: &Mutex<T>, patience: Patience) -> Result<MutexGuard<'_, T>, Busy> {
    if patience == Patience::Wait {
        return Ok(lock(part));
    }
    for _ in 0..LOOKS {
        match part.try_lock() {
            Ok(held) => return Ok(held),
            Err(TryLockError::Poisoned(poisoned)) => return Ok(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => std::hint::spin_loop(),
        }
    }
    Err(Busy)
}
