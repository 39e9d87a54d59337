//! Decides whether a key's reads pay for the messages that its leases cause between nodes.
//!
//! Each bucket has a balance. A read adds one, and a renewal or a revocation subtracts its cost. A bucket that runs into debt is
//! *suspended*: the node requests no lease for it, so it causes no messages. After [`SUSPENSION_READS`] reads the node tries again.
//! Threads that race may lose an update, which only delays a decision.

use std::sync::atomic::{AtomicI16, Ordering};
use std::time::Duration;

/// Cost of a revocation, in hits. It takes about four messages for each node, and each message wakes three threads on both sides.
const REVOCATION_COST: i16 = 20;
/// Cost of a renewal, in hits. The renewals of one poll share their messages.
const RENEWAL_COST: i16 = 8;
/// Read rate from which a key stays leased to protect its server. It caps the cost of a key's revocations, in hits per second.
const PROTECTED_READS_PER_S: f32 = 5000.0;
/// Minimum cost of a revocation. With fewer reads for each write, a lease does not even relieve the server.
const MIN_REVOCATION_COST: i16 = 2;
/// Maximum balance. It carries a hot key through a burst of writes.
const MAX_BALANCE: i16 = 8 * REVOCATION_COST;
/// Number of reads after which a suspension ends.
const SUSPENSION_READS: i16 = 1000;

/// The balance of each bucket. It is negative during a suspension.
#[derive(Debug)]
pub(super) struct Payoff(Box<[AtomicI16]>);

impl Payoff {
    /// Returns balances that each pay for one revocation.
    pub(super) fn new(buckets: usize) -> Self {
        Self((0..buckets).map(|_| AtomicI16::new(REVOCATION_COST)).collect())
    }

    /// Credits reads. A very hot key mostly stays at the maximum, so threads only read its cache line.
    #[inline]
    pub(super) fn add_reads(&self, bucket: usize, reads: u64) {
        let balance = self.balance(bucket);
        if balance < MAX_BALANCE {
            self.set(bucket, balance.saturating_add(reads.try_into().unwrap_or(i16::MAX)).min(MAX_BALANCE));
        }
    }

    pub(super) fn add_renewal(&self, bucket: usize) {
        self.charge(bucket, RENEWAL_COST);
    }

    /// Charges the revocation of a lease that was requested `age` ago.
    pub(super) fn add_revocation(&self, bucket: usize, age: Duration) {
        let cost = (age.as_secs_f32() * PROTECTED_READS_PER_S) as i16;
        self.charge(bucket, cost.clamp(MIN_REVOCATION_COST, REVOCATION_COST));
    }

    pub(super) fn is_suspended(&self, bucket: usize) -> bool {
        self.balance(bucket) < 0
    }

    fn charge(&self, bucket: usize, cost: i16) {
        let balance = self.balance(bucket) - cost;
        self.set(bucket, if balance < 0 { -SUSPENSION_READS } else { balance });
    }

    #[inline]
    fn balance(&self, bucket: usize) -> i16 {
        self.0[bucket].load(Ordering::Relaxed)
    }

    #[inline]
    fn set(&self, bucket: usize, balance: i16) {
        self.0[bucket].store(balance, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a key stays leased through 100 periods, each with `reads` reads and one charge.
    fn stays_leased(reads: u64, charge: impl Fn(&Payoff)) -> bool {
        let payoff = Payoff::new(1);
        (0..100).all(|_| {
            payoff.add_reads(0, reads);
            charge(&payoff);
            !payoff.is_suspended(0)
        })
    }

    #[test]
    fn a_key_is_leased_if_it_pays_or_is_among_the_hottest() {
        for (reads, write_pause_us, is_leased) in
            [(20, 100_000, true), (15, 100_000, false), (5, 8000, false), (5, 1000, true), (1, 100, false)]
        {
            let revoke = |payoff: &Payoff| payoff.add_revocation(0, Duration::from_micros(write_pause_us));
            assert_eq!(stays_leased(reads, revoke), is_leased, "{reads} reads in {write_pause_us} us");
        }
        assert_eq!([8, 6].map(|reads| stays_leased(reads, |payoff| payoff.add_renewal(0))), [true, false]);
    }
}
