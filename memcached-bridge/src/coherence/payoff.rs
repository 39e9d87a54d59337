//! Decides whether a key's reads pay for the messages that its leases cause between nodes.
//!
//! Each bucket has a balance. A read adds one, and a renewal or a revocation subtracts its cost. A bucket that runs into debt is
//! *suspended*: the node requests no lease for it, so it causes no messages. After [`SUSPENSION_READS`] reads the node tries again.
//!
//! Trying a lease on an often written key wastes dozens of messages. A node sees its own clients' writes without any message, so it
//! subtracts those from the balance too. That delays the key's first lease, and each later attempt.
//!
//! Threads that race may lose an update, which only delays a decision.

use std::sync::atomic::{AtomicI16, AtomicU32, Ordering};
use std::time::Duration;

use fabric_dataplane::time::Nanos;

/// Cost of a revocation, in hits. It takes about four messages for each node, and each message wakes three threads on both sides.
const REVOCATION_COST: i16 = 20;
/// Cost of a write through this node, in hits. It is doubled, because other nodes probably write the key too.
const OWN_WRITE_COST: i16 = 2 * REVOCATION_COST;
/// Cost of a renewal, in hits. The renewals of one poll share their messages.
const RENEWAL_COST: i16 = 8;
/// Read rate from which a key stays leased to protect its server. It caps the cost of a key's revocations, in hits per second.
const PROTECTED_READS_PER_S: f32 = 5000.0;
/// Minimum cost of a revocation. With fewer reads for each write, a lease does not even relieve the server.
const MIN_REVOCATION_COST: i16 = 2;
/// Balance of a bucket that was never leased. It pays for one revocation.
const FIRST_BALANCE: i16 = REVOCATION_COST;
/// Maximum balance. It carries a hot key through a burst of writes.
const MAX_BALANCE: i16 = 8 * REVOCATION_COST;
/// Number of reads after which a suspension ends.
const SUSPENSION_READS: i16 = 1000;
/// Maximum number of reads between a write through this node and the next request for a lease. It can be lower than
/// [`SUSPENSION_READS`], because each further write delays that request again.
const MAX_OWN_DEBT: i16 = 4 * OWN_WRITE_COST;

#[derive(Debug)]
pub(super) struct Payoff {
    /// The balance of each bucket. It is negative during a suspension.
    balances: Box<[AtomicI16]>,
    /// For each bucket, the time at which a write through this node last changed its balance. In microseconds, modulo 2^32.
    written_us: Box<[AtomicU32]>,
}

impl Payoff {
    pub(super) fn new(buckets: usize) -> Self {
        Self {
            balances: (0..buckets).map(|_| AtomicI16::new(FIRST_BALANCE)).collect(),
            written_us: (0..buckets).map(|_| AtomicU32::new(0)).collect(),
        }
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
        self.charge(bucket, capped(REVOCATION_COST, age));
    }

    /// Subtracts the cost of a write through this node. Does nothing if the balance is above [`FIRST_BALANCE`]: such a bucket is
    /// probably leased, so [`Self::add_revocation`] counts the write.
    pub(super) fn add_own_write(&self, bucket: usize, now: Nanos) {
        let balance = self.balance(bucket);
        if balance > FIRST_BALANCE {
            return;
        }
        let now_us = (now.0 / 1000) as u32;
        let last_us = self.written_us[bucket].swap(now_us, Ordering::Relaxed);
        // Another thread may have stored a slightly later time.
        let pause_us = now_us.wrapping_sub(last_us).cast_signed().unsigned_abs();
        let cost = capped(OWN_WRITE_COST, Duration::from_micros(pause_us.into()));
        self.set(bucket, (balance - cost).max(-MAX_OWN_DEBT));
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
        self.balances[bucket].load(Ordering::Relaxed)
    }

    #[inline]
    fn set(&self, bucket: usize, balance: i16) {
        self.balances[bucket].store(balance, Ordering::Relaxed);
    }
}

/// Lowers a write's cost so that a key with [`PROTECTED_READS_PER_S`] can pay it. `pause` is the time since the previous write.
fn capped(cost: i16, pause: Duration) -> i16 {
    let protected_reads = (pause.as_secs_f32() * PROTECTED_READS_PER_S) as i16;
    protected_reads.clamp(MIN_REVOCATION_COST, cost)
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

    #[test]
    fn a_suspension_lasts_while_the_node_writes_the_key_often() {
        for (reads, write_pause_us, is_tried) in [(19, 100_000, false), (50, 100_000, true), (19, 3000, true)]
        {
            let payoff = Payoff::new(1);
            payoff.charge(0, MAX_BALANCE);
            let ends = (1..1000).any(|period| {
                payoff.add_own_write(0, Nanos(period * write_pause_us * 1000));
                payoff.add_reads(0, reads);
                !payoff.is_suspended(0)
            });
            assert_eq!(ends, is_tried, "{reads} reads in {write_pause_us} us");
        }
    }

    #[test]
    fn own_writes_delay_the_first_lease_by_a_bounded_number_of_reads() {
        for (writes, expected) in [(0, 0), (1, 20), (1000, 160)] {
            let payoff = Payoff::new(1);
            (1..=writes).for_each(|second| payoff.add_own_write(0, Nanos(second * 1_000_000_000)));
            let mut reads = 0;
            while payoff.is_suspended(0) {
                payoff.add_reads(0, 1);
                reads += 1;
            }
            assert_eq!(reads, expected, "{writes} writes");
        }
    }

    #[test]
    fn a_thread_whose_clock_lags_makes_no_long_pause() {
        let payoff = Payoff::new(1);
        payoff.add_own_write(0, Nanos(1_000_000_000));
        let before = payoff.balance(0);
        payoff.add_own_write(0, Nanos(999_990_000));
        assert_eq!(before - payoff.balance(0), MIN_REVOCATION_COST);
    }
}
