//! Keys of which a pool may have an old value, while other pools with copies have the right one.
//!
//! Such a key is *in doubt* until it has been deleted in the pool. The marks are by groups of keys, so that a look at them costs one read
//! of memory. The keys themselves wait in a queue for whoever deletes them.

use std::collections::{HashSet, VecDeque};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};

/// Groups of keys. A power of two.
const GROUPS: usize = 1 << 16;
/// Keys that can wait to be deleted. Groups of further keys stay in doubt.
const MAX_KEYS: usize = 1 << 16;

/// Keys of which a pool may have an old value.
#[derive(Debug, Default)]
pub struct Doubts {
    /// By group: how many keys are in doubt. Allocated with the first of them.
    marks: OnceLock<Box<[AtomicU32]>>,
    keys: Mutex<Keys>,
}

#[derive(Debug, Default)]
struct Keys {
    waiting: HashSet<Arc<[u8]>>,
    /// Those that wait in their order, and some that do not wait any more.
    order: VecDeque<Arc<[u8]>>,
}

impl Doubts {
    /// Whether a key with this hash may be in doubt.
    #[inline]
    pub fn has(&self, hash: u64) -> bool {
        self.marks.get().is_some_and(|marks| marks[group(hash)].load(Ordering::Acquire) > 0)
    }

    /// The value of `key` may be old.
    pub fn add(&self, hash: u64, key: &[u8]) {
        let mut keys = self.keys();
        if keys.waiting.contains(key) {
            return;
        }
        self.mark(hash);
        if keys.waiting.len() < MAX_KEYS {
            keys.push(Arc::from(key));
        }
    }

    /// Whether no further key can wait to be deleted.
    pub fn is_full(&self) -> bool {
        self.keys().waiting.len() >= MAX_KEYS
    }

    /// The value of a key with this hash may be old, and nobody knows the key: its group stays in doubt, unless it is [settled](Self::settled).
    pub fn add_unknown(&self, hash: u64) {
        self.mark(hash);
    }

    /// The whole value of `key` is being replaced.
    pub fn overwritten(&self, hash: u64, key: &[u8]) {
        if self.has(hash) && self.keys().waiting.remove(key) {
            self.settled(hash);
        }
    }

    /// Takes up to `most` keys out of the queue. They stay in doubt until they are [settled](Self::settled).
    pub fn take(&self, most: usize) -> Vec<Arc<[u8]>> {
        if self.marks.get().is_none() {
            return Vec::new();
        }
        let mut keys = self.keys();
        let mut taken = Vec::new();
        while taken.len() < most
            && let Some(key) = keys.order.pop_front()
        {
            taken.extend(keys.waiting.take(&key));
        }
        taken
    }

    /// A key that was [taken](Self::take) could not be deleted.
    pub fn put_back(&self, hash: u64, key: Arc<[u8]>) {
        let mut keys = self.keys();
        if keys.waiting.contains(&key) {
            // It came in doubt once more meanwhile.
            drop(keys);
            self.settled(hash);
        } else {
            keys.push(key);
        }
    }

    /// A key that was [taken](Self::take) has been deleted.
    pub fn settled(&self, hash: u64) {
        if let Some(marks) = self.marks.get() {
            marks[group(hash)].fetch_sub(1, Ordering::AcqRel);
        }
    }

    fn mark(&self, hash: u64) {
        let marks = self.marks.get_or_init(|| (0..GROUPS).map(|_| AtomicU32::new(0)).collect());
        marks[group(hash)].fetch_add(1, Ordering::AcqRel);
    }

    fn keys(&self) -> MutexGuard<'_, Keys> {
        self.keys.lock()
    }
}

impl Keys {
    fn push(&mut self, key: Arc<[u8]>) {
        if self.order.len() >= 2 * MAX_KEYS {
            self.order.retain(|key| self.waiting.contains(key));
        }
        self.waiting.insert(Arc::clone(&key));
        self.order.push_back(key);
    }
}

fn group(hash: u64) -> usize {
    (hash >> 20) as usize % GROUPS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_in_doubt_until_it_is_deleted() {
        let doubts = Doubts::default();
        assert!(!doubts.has(1) && doubts.take(9).is_empty());
        doubts.add(1, b"a");
        doubts.add(1, b"a");
        let keys = doubts.take(9);
        assert_eq!(keys, [Arc::from(&b"a"[..])]);
        assert!(doubts.has(1) && doubts.take(9).is_empty());
        // Somebody writes it while it is being deleted.
        doubts.add(1, b"a");
        doubts.settled(1);
        assert!(doubts.has(1));
        let again = doubts.take(9).remove(0);
        doubts.add(1, b"a");
        doubts.put_back(1, again);
        assert_eq!(doubts.take(9).len(), 1);
        doubts.settled(1);
        assert!(!doubts.has(1));
    }

    #[test]
    fn a_key_that_is_overwritten_is_in_doubt_no_longer() {
        let doubts = Doubts::default();
        doubts.add(1, b"a");
        doubts.overwritten(1, b"b");
        assert!(doubts.has(1));
        doubts.overwritten(1, b"a");
        assert!(!doubts.has(1) && doubts.take(9).is_empty());
        doubts.add_unknown(1);
        doubts.overwritten(1, b"a");
        assert!(doubts.has(1));
    }
}
