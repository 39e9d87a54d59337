//! Decides whether a key's hits pay for the messages that its writes cause between nodes.
//!
//! Each bucket has a balance. A hit adds one, and a revoked lease subtracts [`REVOCATION_COST`]. A bucket that runs too far into debt is
//! *suspended*: the node requests no lease for it, so its writes need no messages. After about 120 misses the node tries again.
//! Threads that race may lose an update, which only delays a decision.

use std::sync::atomic::{AtomicI8, Ordering};

/// A write costs each reader four messages, and a hit saves two.
const REVOCATION_COST: i8 = 2;
/// Maximum balance. It carries a hot key through a burst of writes.
const MAX_BALANCE: i8 = 32;
/// Minimum balance of a bucket that is leased.
const MIN_BALANCE: i8 = -3 * REVOCATION_COST;

/// The balance of each bucket. Below [`MIN_BALANCE`], it counts the misses of a suspension upward from `i8::MIN`.
#[derive(Debug)]
pub(super) struct Payoff(Box<[AtomicI8]>);

impl Payoff {
    pub(super) fn new(buckets: usize) -> Self {
        Self((0..buckets).map(|_| AtomicI8::new(0)).collect())
    }

    /// Credits hits. A key that nobody writes stays at the maximum, so threads only read its cache line.
    #[inline]
    pub(super) fn add_hits(&self, bucket: usize, hits: u64) {
        let balance = self.balance(bucket);
        if (MIN_BALANCE..MAX_BALANCE).contains(&balance) {
            self.set(bucket, balance.saturating_add(hits.try_into().unwrap_or(i8::MAX)).min(MAX_BALANCE));
        }
    }

    pub(super) fn add_revocation(&self, bucket: usize) {
        let balance = self.balance(bucket).saturating_sub(REVOCATION_COST);
        self.set(bucket, if balance < MIN_BALANCE { i8::MIN } else { balance });
    }

    /// Counts a miss towards the end of a suspension.
    pub(super) fn add_miss(&self, bucket: usize) {
        let balance = self.balance(bucket);
        if balance < MIN_BALANCE {
            self.set(bucket, if balance + 1 == MIN_BALANCE { 0 } else { balance + 1 });
        }
    }

    pub(super) fn is_suspended(&self, bucket: usize) -> bool {
        self.balance(bucket) < MIN_BALANCE
    }

    #[inline]
    fn balance(&self, bucket: usize) -> i8 {
        self.0[bucket].load(Ordering::Relaxed)
    }

    #[inline]
    fn set(&self, bucket: usize, balance: i8) {
        self.0[bucket].store(balance, Ordering::Relaxed);
    }
}
