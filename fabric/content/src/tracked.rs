//! Lets tables drop their idle entries.

use std::sync::atomic::{AtomicBool, Ordering};

/// A value that notes whether it is used between two sweeps.
pub struct Tracked<V> {
    /// The value.
    pub value: V,
    is_used: AtomicBool,
}

impl<V> Tracked<V> {
    /// Wraps a value that counts as used.
    pub fn new(value: V) -> Self {
        Self { value, is_used: AtomicBool::new(true) }
    }

    /// Notes a use.
    pub fn note_use(&self) {
        // A store would take the cache line of a hot value from all other cores.
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether the value was used since the last call.
    pub fn take_use(&self) -> bool {
        self.is_used.swap(false, Ordering::Relaxed)
    }
}
