//! Where on disk the items of a shard are: 13 to 25 bytes of memory for each.
//!
//! An item is known by 40 bits of its key's hash. Two keys that share them push each other out, which costs a hit. A record names its
//! key, so a value is never given out for another key.

use std::ops::Range;

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

/// Where a record begins: the number of `UNIT`s before it in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place(u64);

/// Records begin at multiples of so many bytes.
pub(super) const UNIT: u64 = 32;
/// The largest log in bytes: 39 bits of units.
pub(super) const MAX_LOG_BYTES: u64 = UNIT << 39;
/// The bit beside a place that says that the item was read from there.
const READ: u64 = 1 << 39;
/// Bytes of a saved slot.
pub(super) const SLOT_BYTES: usize = 10;

impl Place {
    pub(super) fn at(offset: u64) -> Self {
        debug_assert!(offset.is_multiple_of(UNIT) && offset < MAX_LOG_BYTES);
        Self(offset / UNIT)
    }

    pub(super) fn offset(self) -> u64 {
        self.0 * UNIT
    }
}

/// 40 bits of a key's hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) struct KeyId(u64);

impl KeyId {
    pub(in crate::store) fn of(key_hash: u64) -> Self {
        Self(key_hash >> 24)
    }

    /// The bits that choose the key's shard.
    pub(super) fn shard_bits(self) -> u64 {
        self.0 >> 8
    }

    fn spread(self) -> u64 {
        // The table takes the low bits, which the multiplication mixes least.
        self.0.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_right(32)
    }
}

#[derive(Clone, Copy)]
struct Slot {
    key: [u8; 5],
    place: [u8; 5],
}

impl Slot {
    fn new(key: KeyId, place: u64) -> Self {
        let five = |number: u64| {
            let [a, b, c, d, e, ..] = number.to_le_bytes();
            [a, b, c, d, e]
        };
        Self { key: five(key.0), place: five(place) }
    }

    fn key(&self) -> KeyId {
        KeyId(whole(self.key))
    }

    fn place(&self) -> Place {
        Place(whole(self.place) & !READ)
    }

    fn was_read(&self) -> bool {
        whole(self.place) & READ != 0
    }
}

fn whole([a, b, c, d, e]: [u8; 5]) -> u64 {
    u64::from_le_bytes([a, b, c, d, e, 0, 0, 0])
}

#[derive(Default)]
pub(in crate::store) struct Places(HashTable<Slot>);

impl Places {
    pub(in crate::store) fn len(&self) -> usize {
        self.0.len()
    }

    pub(in crate::store) fn bytes(&self) -> usize {
        self.0.allocation_size()
    }

    /// Whether one more item fits into `limit` bytes.
    pub(super) fn has_room(&self, limit: usize) -> bool {
        self.0.len() < self.0.capacity() || self.0.allocation_size() * 2 <= limit
    }

    pub(in crate::store) fn find(&self, key: KeyId) -> Option<Place> {
        self.0.find(key.spread(), |slot| slot.key() == key).map(Slot::place)
    }

    pub(super) fn put(&mut self, key: KeyId, place: Place) {
        let slot = Slot::new(key, place.0);
        match self.0.entry(key.spread(), |slot| slot.key() == key, |slot| slot.key().spread()) {
            Entry::Occupied(mut entry) => *entry.get_mut() = slot,
            Entry::Vacant(entry) => _ = entry.insert(slot),
        }
    }

    /// Notes that the item was read from disk. Returns whether it had been before.
    pub(super) fn note_read(&mut self, key: KeyId) -> bool {
        let Some(slot) = self.0.find_mut(key.spread(), |slot| slot.key() == key) else { return false };
        let before = slot.was_read();
        *slot = Slot::new(key, slot.place().0 | READ);
        before
    }

    pub(in crate::store) fn remove(&mut self, key: KeyId) {
        if let Ok(entry) = self.0.find_entry(key.spread(), |slot| slot.key() == key) {
            entry.remove();
        }
    }

    /// Returns whether an item was read since it is at `place`. `None` if it is not there.
    pub(super) fn was_read(&self, key: KeyId, place: Place) -> Option<bool> {
        let slot = self.0.find(key.spread(), |slot| slot.key() == key)?;
        (slot.place() == place).then(|| slot.was_read())
    }

    /// Notes the new place of an item that is here.
    pub(super) fn set(&mut self, key: KeyId, place: Place) {
        if let Some(slot) = self.0.find_mut(key.spread(), |slot| slot.key() == key) {
            *slot = Slot::new(key, place.0);
        }
    }

    /// Removes all items within these bytes of the log.
    pub(super) fn remove_all(&mut self, bytes: &Range<u64>) {
        self.0.retain(|slot| !bytes.contains(&slot.place().offset()));
    }

    /// All items, each as [`SLOT_BYTES`] bytes.
    pub(super) fn saved(&self) -> impl Iterator<Item = [u8; SLOT_BYTES]> + '_ {
        self.0.iter().map(|Slot { key, place }| {
            let mut bytes = [0; SLOT_BYTES];
            bytes[..5].copy_from_slice(key);
            bytes[5..].copy_from_slice(place);
            bytes
        })
    }

    /// The item in bytes that [`saved`](Self::saved) made.
    pub(super) fn read_saved([a, b, c, d, e, place @ ..]: [u8; SLOT_BYTES]) -> (KeyId, Place) {
        let slot = Slot { key: [a, b, c, d, e], place };
        (slot.key(), slot.place())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn places_are_those_that_were_put(steps in prop::collection::vec((0..40_u64, 0..1000_u64, 0..4_u8), 0..400)) {
            let (mut places, mut model) = (Places::default(), HashMap::new());
            for (key, number, step) in steps {
                let (id, place) = (KeyId::of((key << 57) | (key << 24)), Place::at(number * UNIT));
                match step {
                    0 | 1 => {
                        places.put(id, place);
                        model.insert(key, (place, false));
                    }
                    2 => {
                        _ = places.note_read(id);
                        if let Some((_, read)) = model.get_mut(&key) {
                            *read = true;
                        }
                    }
                    _ => {
                        let expected = model.get(&key).filter(|(known, _)| *known == place).map(|(_, read)| *read);
                        prop_assert_eq!(places.was_read(id, place), expected);
                        if expected.is_some() {
                            places.remove(id);
                            model.remove(&key);
                        }
                    }
                }
                prop_assert_eq!(places.find(id), model.get(&key).map(|(place, _)| *place));
                prop_assert_eq!(places.len(), model.len());
            }
            for slot in places.saved() {
                let (id, place) = Places::read_saved(slot);
                prop_assert_eq!(places.find(id), Some(place));
            }
            places.remove_all(&(0..500 * UNIT));
            model.retain(|_, (place, _)| place.offset() >= 500 * UNIT);
            prop_assert_eq!(places.len(), model.len());
        }
    }
}
