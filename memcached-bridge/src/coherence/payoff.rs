//! Decides whether a key's reads pay for the messages that its leases cause between nodes.
//!
//! Each bucket has a balance. A read adds one, and a renewal or a revocation subtracts its cost. A bucket that runs into debt is
//! *suspended*: the node requests no lease for it, so it causes no messages. After [`SUSPENSION_READS`] reads the node tries again.
//!
//! Trying a lease on an often written key wastes dozens of messages. A node sees its own clients' writes without any message, so it
//! subtracts those from the balance too. That delays the key's first lease, and each later attempt.
//!
//! Threads that race may lose an update, which only delays a decision.

use std::sync::atomic::{AtomicI16, Ordering};

/// Cost of a revocation, in hits. It takes about four messages for each node, and each message wakes three threads on both sides.
const REVOCATION_COST: i16 = 20;
/// Cost of a write through this node, in hits. It is doubled, because other nodes probably write the key too.
const OWN_WRITE_COST: i16 = 2 * REVOCATION_COST;
/// Cost of a renewal, in hits. The renewals of one poll share their messages.
const RENEWAL_COST: i16 = 8;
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
}

impl Payoff {
    pub(super) fn new(buckets: usize) -> Self {
        Self { balances: (0..buckets).map(|_| AtomicI16::new(FIRST_BALANCE)).collect() }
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

    pub(super) fn add_revocation(&self, bucket: usize) {
        self.charge(bucket, REVOCATION_COST);
    }

    /// Subtracts the cost of a write through this node. Does nothing if the balance is above [`FIRST_BALANCE`]: such a bucket is
    /// probably leased, so [`Self::add_revocation`] counts the write.
    pub(super) fn add_own_write(&self, bucket: usize) {
        let balance = self.balance(bucket);
        if balance <= FIRST_BALANCE {
            self.set(bucket, (balance - OWN_WRITE_COST).max(-MAX_OWN_DEBT));
        }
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
    fn a_key_is_leased_if_it_pays() {
        assert_eq!(
            [20, 15].map(|reads| stays_leased(reads, |payoff| payoff.add_revocation(0))),
            [true, false]
        );
        assert_eq!([8, 6].map(|reads| stays_leased(reads, |payoff| payoff.add_renewal(0))), [true, false]);
    }

    #[test]
    fn a_suspension_lasts_while_the_node_writes_the_key_often() {
        for (reads, is_tried) in [(19, false), (50, true)] {
            let payoff = Payoff::new(1);
            payoff.charge(0, MAX_BALANCE);
            let ends = (1..1000).any(|_| {
                payoff.add_own_write(0);
                payoff.add_reads(0, reads);
                !payoff.is_suspended(0)
            });
            assert_eq!(ends, is_tried, "{reads} reads");
        }
    }

    #[test]
    fn own_writes_delay_the_first_lease_by_a_bounded_number_of_reads() {
        for (writes, expected) in [(0, 0), (1, 20), (1000, 160)] {
            let payoff = Payoff::new(1);
            (1..=writes).for_each(|_| payoff.add_own_write(0));
            let mut reads = 0;
            while payoff.is_suspended(0) {
                payoff.add_reads(0, 1);
                reads += 1;
            }
            assert_eq!(reads, expected, "{writes} writes");
        }
    }
}
