//! Requests by the prefix of their key, for `stats detail`: off until a client switches it on.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::{Busy, Patience};

/// Ends the prefix of a key; a key without it is not counted.
pub const DELIMITER: u8 = b':';
/// Prefixes that are counted. Keys with any further one are not.
const MAX_PREFIXES: usize = 1000;

/// What is counted of one prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrefixCounts {
    /// Keys asked for.
    pub gets: u64,
    /// Keys asked for and found.
    pub hits: u64,
    /// Requests to store a value, refused ones included.
    pub sets: u64,
    /// Requests to delete.
    pub deletes: u64,
}

type CountsByPrefix = BTreeMap<Box<[u8]>, PrefixCounts>;

/// The counts of all prefixes.
#[derive(Debug, Default)]
pub struct Prefixes {
    enabled: AtomicBool,
    counts: Mutex<CountsByPrefix>,
}

impl Prefixes {
    /// Whether requests are counted.
    pub fn is_enabled(&self) -> bool {
        self.enabled.load(Ordering::Relaxed)
    }

    /// Begins or ends counting. What was counted stays.
    pub(super) fn enable(&self, enabled: bool) {
        self.enabled.store(enabled, Ordering::Relaxed);
    }

    /// Counts a request for `key`, if that is enabled. An impatient caller does not count while another thread does.
    pub fn count(&self, key: &[u8], patience: Patience, count: impl FnOnce(&mut PrefixCounts)) {
        if !self.is_enabled() {
            return;
        }
        let Some(end) = key.iter().position(|&byte| byte == DELIMITER) else { return };
        let Ok(mut counts) = self.hold(patience) else { return };
        if let Some(counts) = counts.get_mut(&key[..end]) {
            count(counts);
        } else if counts.len() < MAX_PREFIXES {
            count(counts.entry(key[..end].into()).or_default());
        }
    }

    /// Hands each prefix and its counts to `each`, in order.
    ///
    /// # Errors
    /// [`Busy`] if another thread counts, and the caller may not wait.
    pub fn each(&self, patience: Patience, mut each: impl FnMut(&[u8], PrefixCounts)) -> Result<(), Busy> {
        self.hold(patience)?.iter().for_each(|(prefix, &counts)| each(prefix, counts));
        Ok(())
    }

    /// Forgets all prefixes.
    pub(super) fn reset(&self, patience: Patience) -> Result<(), Busy> {
        self.hold(patience)?.clear();
        Ok(())
    }

    fn hold(&self, patience: Patience) -> Result<MutexGuard<'_, CountsByPrefix>, Busy> {
        match patience {
            Patience::Wait => Ok(self.counts.lock().unwrap_or_else(PoisonError::into_inner)),
            Patience::Look => self.counts.try_lock().map_err(|_| Busy),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn so_many_prefixes_are_counted_and_no_more() {
        let prefixes = Prefixes::default();
        let get = |key: &str| {
            prefixes.count(key.as_bytes(), Patience::Wait, |counts| counts.gets += 1);
        };
        get("off:1");
        prefixes.enable(true);
        get("none");
        for number in 0..MAX_PREFIXES {
            get(&format!("{number:04}:1"));
        }
        get("further:1");
        get("0000:2:3");
        let mut all = Vec::new();
        prefixes.each(Patience::Wait, |prefix, counts| all.push((prefix.to_vec(), counts.gets))).unwrap();
        assert_eq!(
            (all.len(), &all[0], &all[1]),
            (MAX_PREFIXES, &(b"0000".to_vec(), 2), &(b"0001".to_vec(), 1))
        );
    }
}
