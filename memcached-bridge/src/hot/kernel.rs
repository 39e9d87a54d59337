//! Values that the kernel answers: one worker writes them, the program reads them on any processor at any time.
//!
//! A slot has a version, which is odd while the slot is written. The program reads the version before and after the slot. If it has changed
//! while the reply was copied, the program drops the packet, and the client asks again. This takes a valid value that is replaced at that moment.
//!
//! A value is answered only while its [`Stamp`] holds. Its epochs are in memory that the program reads, too, so a write ends it at once, on all
//! processors.

use std::sync::atomic::{AtomicU64, Ordering, fence};

use fabric_dataplane::time::Nanos;

use super::KeyBytes;
use crate::coherence::Stamp;

/// The longest key that the program reads.
pub const MAX_KEY: usize = 128;
/// Minimum number of values of one worker. The number is a power of two.
pub const MIN_SLOTS: usize = 1024;
/// Maximum number of values of one worker. They take 100 MiB.
pub const MAX_SLOTS: usize = 1 << 16;
/// Words of one slot.
pub const SLOT: usize = 200;
/// A pool has this many cells for each slot of a worker. A cell tells until when the keys that hash to it may be cached. The program looks
/// for no other keys in the slots.
pub const CELLS_PER_SLOT: usize = 16;

/// Words of a slot before its reply.
const HEADER: usize = 8;
const KEY: usize = MAX_KEY / 8;
/// The longest reply in bytes.
const MAX_REPLY: usize = (SLOT - HEADER - KEY) * 8;

/// The index of a word in the memory of all pools.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place(pub u32);

/// A value for the kernel.
#[derive(Clone, Copy, Debug)]
pub struct Value<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The hash of the key on the ring.
    pub hash: u32,
    /// The reply to a `get` of the key.
    pub reply: &'a [u8],
    /// The Internet checksum of the reply.
    pub sum: u16,
    /// The epochs under which the value was fetched.
    pub stamp: Stamp,
    /// The word with the epoch of the key's bucket.
    pub bucket: Place,
    /// Time from which a worker answers, so that it asks for the value again.
    pub refresh: Nanos,
    /// Time from which nobody answers with the value.
    pub expires: Nanos,
}

/// The values of one worker.
#[derive(Debug)]
pub struct Values {
    slots: &'static [AtomicU64],
    cells: &'static [AtomicU64],
    /// For each slot, the hits of its value that were reported.
    reported: Box<[u64]>,
}

/// A place for a value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Slot<'a>(&'a [AtomicU64]);

impl Values {
    /// Returns the values in these words of the program's memory.
    pub fn new(slots: &'static [AtomicU64], cells: &'static [AtomicU64]) -> Self {
        Self { slots, cells, reported: vec![0; slots.len() / SLOT].into() }
    }

    /// Lets the kernel answer with a value. If it is too long, the kernel leaves its key to the worker. Returns the hits of the key's previous
    /// value that were not reported yet.
    pub fn put(&mut self, value: &Value<'_>, now: Nanos) -> u64 {
        self.cells[value.hash as usize % self.cells.len()].fetch_max(value.expires.0, Ordering::Relaxed);
        if value.key.len() > MAX_KEY || value.reply.len() > MAX_REPLY {
            return 0;
        }
        let index = self.index_for(value, now);
        let reported = std::mem::take(&mut self.reported[index]);
        let slot = self.slot(index);
        let hits = if slot.has(value.key) { slot.hits().saturating_sub(reported) } else { 0 };
        slot.begin(value);
        slot.end(value);
        hits
    }

    /// Returns the number of slots.
    pub fn capacity(&self) -> usize {
        self.reported.len()
    }

    /// Returns the key in the slot at `index`, and its hits that were not reported yet. `None` if there are no such hits.
    pub fn take_hits(&mut self, index: usize) -> Option<(KeyBytes, u64)> {
        let hits = self.slot(index).hits();
        let new = hits.saturating_sub(std::mem::replace(&mut self.reported[index], hits));
        (new > 0).then(|| (self.slot(index).key(), new))
    }

    /// Returns the index of the slot for a value: the one that has its key already, or else an expired one, or the one with fewer hits.
    fn index_for(&self, value: &Value<'_>, now: Nanos) -> usize {
        let [one, other] = self.indexes_of(value.hash);
        let worth = |slot: Slot<'_>| match slot.expires() <= now {
            _ if slot.has(value.key) => None,
            true => Some(0),
            false => Some(slot.hits() + 1),
        };
        if worth(self.slot(other)) < worth(self.slot(one)) { other } else { one }
    }

    /// Returns the indexes of the two slots in which a key can be.
    fn indexes_of(&self, hash: u32) -> [usize; 2] {
        let first = ((hash ^ hash >> 16) as usize % (self.slots.len() / SLOT)) & !1;
        [first, first + 1]
    }

    fn slot(&self, index: usize) -> Slot<'_> {
        Slot(&self.slots[index * SLOT..(index + 1) * SLOT])
    }
}

#[cfg(test)]
impl Values {
    pub(crate) fn slot_for(&self, value: &Value<'_>, now: Nanos) -> Slot<'_> {
        self.slot(self.index_for(value, now))
    }

    pub(crate) fn slots_of(&self, hash: u32) -> [Slot<'_>; 2] {
        self.indexes_of(hash).map(|index| self.slot(index))
    }
}

impl Slot<'_> {
    /// Begins to write a value. Until [`end`](Self::end) the program reads nothing here.
    pub(crate) fn begin(self, value: &Value<'_>) {
        self.0[0].store(self.0[0].load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        fence(Ordering::Release);
        let lengths =
            value.bucket.0 as u64 | (value.key.len() as u64) << 32 | (value.reply.len() as u64) << 48;
        let header = [
            value.stamp.pool_epoch,
            value.stamp.bucket_epoch,
            value.refresh.0,
            value.expires.0,
            lengths,
            value.sum.to_be().into(),
            0,
        ];
        let key = value.key.chunks(8).map(word).chain(std::iter::repeat(0)).take(KEY);
        store(&self.0[1..], header.into_iter().chain(key));
    }

    pub(crate) fn end(self, value: &Value<'_>) {
        store(&self.0[HEADER + KEY..], value.reply.chunks(8).map(word));
        self.0[0].store(self.0[0].load(Ordering::Relaxed) + 1, Ordering::Release);
    }

    fn has(self, key: &[u8]) -> bool {
        let words = key.chunks(8).map(word);
        self.key_len() == key.len()
            && words.zip(&self.0[HEADER..]).all(|(word, place)| place.load(Ordering::Relaxed) == word)
    }

    fn key_len(self) -> usize {
        (self.0[5].load(Ordering::Relaxed) >> 32 & 0xffff) as usize
    }

    fn key(self) -> KeyBytes {
        let words = self.0[HEADER..HEADER + KEY].iter().map(|word| word.load(Ordering::Relaxed));
        words.flat_map(u64::to_ne_bytes).take(self.key_len()).collect()
    }

    fn expires(self) -> Nanos {
        Nanos(self.0[4].load(Ordering::Relaxed))
    }

    fn hits(self) -> u64 {
        self.0[7].load(Ordering::Relaxed)
    }
}

/// Reads a slot as the kernel's program does.
#[cfg(test)]
impl Slot<'_> {
    pub(crate) fn version(self) -> u64 {
        self.0[0].load(Ordering::Acquire)
    }

    pub(crate) fn stamp_of(self, key: &[u8]) -> Option<Stamp> {
        let [pool_epoch, bucket_epoch] = [1, 2].map(|at: usize| self.0[at].load(Ordering::Relaxed));
        self.has(key).then_some(Stamp { pool_epoch, bucket_epoch })
    }

    /// The first eight bytes of the reply.
    pub(crate) fn reply(self) -> [u8; 8] {
        self.0[HEADER + KEY].load(Ordering::Relaxed).to_ne_bytes()
    }
}

fn store(places: &[AtomicU64], words: impl Iterator<Item = u64>) {
    places.iter().zip(words).for_each(|(place, word)| place.store(word, Ordering::Relaxed));
}

/// Packs up to eight bytes into a word, in the order of memory, and fills it up with zeros.
fn word(bytes: &[u8]) -> u64 {
    let mut word = [0; 8];
    word[..bytes.len()].copy_from_slice(bytes);
    u64::from_ne_bytes(word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_hit_of_the_program_is_reported_once() {
        let words = |count| &*Vec::from_iter((0..count).map(|_| AtomicU64::new(0))).leak();
        let slots = words(2 * SLOT);
        let mut values = Values::new(slots, words(1));
        let value = Value {
            key: b"a key of 17 bytes",
            hash: 0,
            reply: b"END\r\n",
            sum: 0,
            stamp: Stamp::default(),
            bucket: Place(0),
            refresh: Nanos(1),
            expires: Nanos(1),
        };
        let answer = |hits| slots[7].fetch_add(hits, Ordering::Relaxed);
        let key = KeyBytes::try_from(value.key).unwrap();
        assert_eq!(values.put(&value, Nanos(0)), 0);
        answer(5);
        assert_eq!([values.take_hits(0), values.take_hits(0)], [Some((key.clone(), 5)), None]);
        answer(2);
        assert_eq!(values.put(&value, Nanos(0)), 2);
        answer(3);
        assert_eq!([values.take_hits(0), values.take_hits(1)], [Some((key, 3)), None]);
    }
}
