//! The memory that a node's buffers may take, for all parts together.
//!
//! Each connection has a few small buffers of its own. For anything larger it needs a [`Reservation`] from the node's [`Budget`].
//! Without one it goes on with its small buffers, or waits in a [`Lane`]. So slow clients make others slower, but do not stop them.
//!
//! | module | contents |
//! |---|---|
//! | this one | the budget, its priorities and its reservations |
//! | [`atomic_file`] | replaces a file atomically and durably |
//! | `bandwidth` | [`ByteLimiter`]: a limit of bytes per second, without I/O |
//! | [`cgroup`] | finds the memory limit of a container or service |
//! | `counters` | [`Counter`] and [`atomic_counters!`]: counters that threads share |
//! | `lane` | backpressure for work that cannot do without a large buffer |
//! | [`limit`] | the memory limit of the process, and the capacities that follow it |
//! | [`machine`] | the part of the machine's memory that the file cache takes by default |
//! | `pins` | counts the cached chunks that wait for slow clients |
//! | [`private_file`] | closes a stored file to other users |
//! | [`small_file`] | reads a whole file, up to a limit |
//! | `striped` | [`Striped`]: state that each thread changes in a cache line of its own |
//! | [`threads`] | the number of threads of the main runtime |
//! | `time` | [`unix_time`]: converts a time, without reading the clock |
//!
//! Caches are not counted here: each has a `memory` of its own.
//!
//! The byte limiter, the counters and Unix time are here because cores can use this crate, while `node-part` is too heavy for them.

pub mod atomic_file;
mod bandwidth;
pub mod cgroup;
mod counters;
mod lane;
pub mod limit;
pub mod machine;
mod pins;
pub mod private_file;
pub mod small_file;
mod striped;
pub mod threads;
mod time;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

pub use bandwidth::ByteLimiter;
pub use counters::Counter;
pub use lane::{Lane, Permit};
pub use pins::PIECE_BYTES;
pub use striped::Striped;
pub use time::unix_time;

/// The purpose of a reservation. A lower priority leaves more of the budget to the higher ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// The work is only slower without it, as without read-ahead. Leaves half of the budget.
    Speed,
    /// The work waits or bypasses the cache without it. Leaves a quarter.
    Transfer,
    /// A request fails without it. May take all.
    Request,
}

/// The bytes that buffers may take. Clones share them.
#[derive(Clone)]
pub struct Budget(Arc<Inner>);

struct Inner {
    capacity: u64,
    used: AtomicU64,
    refusals: AtomicU64,
    pins: pins::Pins,
}

impl Budget {
    /// Creates a budget of `capacity` bytes.
    pub fn new(capacity: u64) -> Self {
        let (used, refusals, pins) = Default::default();
        Self(Arc::new(Inner { capacity, used, refusals, pins }))
    }

    /// Reserves bytes until the result is dropped. `None` if too few are left for this priority.
    pub fn try_reserve(&self, bytes: u64, priority: Priority) -> Option<Reservation> {
        let add = |used: u64| used.checked_add(bytes).filter(|sum| *sum <= self.limit(priority));
        if bytes > 0 && self.0.used.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_err() {
            self.0.refusals.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        Some(Reservation { budget: self.clone(), bytes })
    }

    /// Returns the bytes that are left for a priority.
    pub fn available(&self, priority: Priority) -> u64 {
        self.limit(priority).saturating_sub(self.used())
    }

    /// Returns the bytes of the whole budget.
    pub fn capacity(&self) -> u64 {
        self.0.capacity
    }

    /// Returns the bytes that are reserved now.
    pub fn used(&self) -> u64 {
        self.0.used.load(Ordering::Relaxed)
    }

    /// Returns how many reservations were refused so far.
    pub fn refusals(&self) -> u64 {
        self.0.refusals.load(Ordering::Relaxed)
    }

    fn limit(&self, priority: Priority) -> u64 {
        match priority {
            Priority::Speed => self.0.capacity / 2,
            Priority::Transfer => self.0.capacity / 4 * 3,
            Priority::Request => self.0.capacity,
        }
    }
}

/// Bytes of the budget. Dropping it returns them.
#[must_use]
pub struct Reservation {
    budget: Budget,
    bytes: u64,
}

impl Reservation {
    /// Returns its size.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the bytes beyond `bytes` to the budget.
    pub fn shrink_to(&mut self, bytes: u64) {
        let surplus = self.bytes.saturating_sub(bytes);
        self.budget.0.used.fetch_sub(surplus, Ordering::Relaxed);
        self.bytes -= surplus;
    }

    /// Takes over another reservation of the same budget.
    pub fn merge(&mut self, mut other: Self) {
        self.bytes += std::mem::take(&mut other.bytes);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

/// Returns the same bytes, which hold `guard` until their last slice is dropped. Copies nothing.
pub fn guarded(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    struct Guarded<G> {
        bytes: Bytes,
        _guard: G,
    }

    impl<G> AsRef<[u8]> for Guarded<G> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }

    Bytes::from_owner(Guarded { bytes, _guard: guard })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lower_priority_leaves_bytes_for_the_higher_ones() {
        let budget = Budget::new(100);
        let mut held = Vec::new();
        for (priority, limit) in [(Priority::Speed, 50), (Priority::Transfer, 75), (Priority::Request, 100)] {
            held.extend(std::iter::from_fn(|| budget.try_reserve(5, priority)));
            assert_eq!((budget.used(), budget.available(priority)), (limit, 0));
        }
        assert!(budget.try_reserve(0, Priority::Speed).is_some());
        assert!(budget.try_reserve(u64::MAX, Priority::Request).is_none());
        drop(held);
        assert_eq!((budget.used(), budget.refusals()), (0, 4));
    }

    #[test]
    fn a_reservation_lasts_as_long_as_any_slice_of_its_bytes() {
        let budget = Budget::new(100);
        let mut reservation = budget.try_reserve(30, Priority::Request).unwrap();
        reservation.merge(budget.try_reserve(30, Priority::Request).unwrap());
        reservation.shrink_to(40);
        let slice = guarded(Bytes::from_static(b"abc"), reservation).slice(1..);
        assert_eq!((&slice[..], budget.used()), (&b"bc"[..], 40));
        drop(slice);
        assert_eq!(budget.used(), 0);
    }
}
