//! Writes of whole values: set, add, replace, append, prepend, cas.

use super::table::Slot;
use super::{Entry, Expiry, Item};

/// On which condition a value is stored, and how.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// In any case.
    #[default]
    Set,
    /// If the key is not there.
    Add,
    /// If the key is there.
    Replace,
    /// Behind the value that is there; its flags and end stay.
    Append,
    /// Before the value that is there; its flags and end stay.
    Prepend,
    /// If the item that is there has the CAS asked for.
    Cas,
}

/// A value to be stored.
#[derive(Clone, Copy, Debug, Default)]
pub struct Write<'a> {
    /// On which condition.
    pub mode: Mode,
    /// The value.
    pub value: &'a [u8],
    /// The client's flags.
    pub flags: u32,
    /// When it ends.
    pub expiry: Expiry,
    /// The CAS asked for; 0 is none. [`Mode::Append`] and [`Mode::Prepend`] heed it, too.
    pub cas: u64,
    /// The CAS that the item gets.
    pub new_cas: Option<u64>,
    /// [`Mode::Append`] and [`Mode::Prepend`] store the value if the key is missing, and it ends so (`ms ... N`).
    pub vivify: Option<Expiry>,
    /// [`Mode::Cas`] with too old a CAS stores all the same and marks the item stale (`ms ... I`).
    pub accept_stale: bool,
    /// The key came in base64.
    pub binary_key: bool,
}

/// What became of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stored {
    /// Stored.
    Stored {
        /// The CAS.
        cas: u64,
        /// The length of the whole value.
        value_len: usize,
    },
    /// The condition was not met.
    NotStored,
    /// The item has another CAS.
    Exists,
    /// There is no item whose CAS could be compared.
    NotFound,
}

impl Entry<'_> {
    /// Stores a value. The caller has asked [`Store::is_too_large`](super::Store::is_too_large) before it took the
    /// value in.
    pub fn write(&mut self, write: Write<'_>) -> Stored {
        self.shard.counters.cmd_set += 1;
        match self.find() {
            Some(slot) => self.write_over(&write, slot),
            None => self.write_new(&write),
        }
    }

    /// Notes that a value was too large to be taken in. What it was to replace must not be served any more, so it
    /// goes, unless the write would only have changed it (`drop_old`: `set`, and every `ms`).
    pub fn refuse_too_large(&mut self, drop_old: bool) {
        self.shard.counters.store_too_large += 1;
        if drop_old {
            self.changed();
        }
        if let Some(slot) = self.find().filter(|_| drop_old) {
            self.remove(slot);
        }
    }

    fn write_new(&mut self, write: &Write<'_>) -> Stored {
        let mut item = write.item(self.key);
        match (write.mode, write.vivify) {
            (Mode::Set | Mode::Add, _) => {}
            (Mode::Append | Mode::Prepend, Some(expiry)) => item.expiry = expiry,
            (Mode::Replace | Mode::Append | Mode::Prepend, _) => return Stored::NotStored,
            (Mode::Cas, _) => {
                self.shard.counters.cas_misses += 1;
                return Stored::NotFound;
            }
        }
        self.store_item(None, item, write.new_cas)
    }

    fn write_over(&mut self, write: &Write<'_>, slot: Slot) -> Stored {
        let old = self.shard.table.item(slot);
        let mut item = write.item(self.key);
        match write.mode {
            Mode::Set | Mode::Replace => {}
            Mode::Add => {
                self.shard.table.visit(slot);
                return Stored::NotStored;
            }
            Mode::Append | Mode::Prepend => {
                if write.cas != 0 && write.cas != old.cas() {
                    return Stored::Exists;
                }
                if self.store.is_too_large(self.key, old.value().len() + write.value.len(), old.flags) {
                    return Stored::NotStored;
                }
                let value = match write.mode {
                    Mode::Append => [old.value(), write.value],
                    _ => [write.value, old.value()],
                };
                item = Item::new(self.key, value, old.flags, old.expiry);
            }
            Mode::Cas if write.cas != 0 && write.cas == old.cas() => self.shard.counters.cas_hits += 1,
            Mode::Cas if write.accept_stale && write.cas != 0 && write.cas < old.cas() => {
                (item.expiry, item.stale, item.token_sent) = (old.expiry, true, old.token_sent);
            }
            Mode::Cas => {
                self.shard.counters.cas_badval += 1;
                return Stored::Exists;
            }
        }
        self.store_item(Some(slot), item, write.new_cas)
    }

    fn store_item(&mut self, old: Option<Slot>, mut item: Item, new_cas: Option<u64>) -> Stored {
        item.choose_cas(new_cas);
        let value_len = item.value().len();
        Stored::Stored { cas: self.link(old, item).1, value_len }
    }
}

impl Write<'_> {
    fn item(&self, key: &[u8]) -> Item {
        let mut item = Item::new(key, [self.value, b""], self.flags, self.expiry);
        item.binary_key = self.binary_key;
        item
    }
}
