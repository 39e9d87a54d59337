//! Decides whether a key's reads pay for the messages that its leases cause between nodes.
//!
//! Each bucket has a balance. A read adds one, and a renewal or a revocation subtracts its cost. A bucket that runs into debt is
//! *suspended*: the node requests no lease for it, so it causes no messages. After [`SUSPENSION_READS`] reads the node tries again.
//!
//! Trying a lease on an often written key wastes dozens of messages. A node sees its own clients' writes without any message, so it
//! subtracts those from the balance too. That delays the key's first lease, and each later attempt.
//!
//! Threads that race may lose an update, which only delays a decision.

use std::sync::atomic::{AtomicI16, AtomicU16, Ordering};
use std::time::Duration;

use crate::hot::Wanted;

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
    /// The account of each bucket.
    accounts: Box<[Account]>,
}

#[derive(Debug)]
struct Account {
    /// The balance is negative during a suspension.
    balance: AtomicI16,
    /// The fingerprint of the first key with a hit since the bucket's latest lease, or 0: over TCP, and on the packet path.
    first_hit: [AtomicU16; 2],
}

impl Payoff {
    pub(super) fn new(buckets: usize) -> Self {
        let account = |_| Account { balance: AtomicI16::new(FIRST_BALANCE), first_hit: Default::default() };
        Self { accounts: (0..buckets).map(account).collect() }
    }

    /// Credits hits of a key, and notes that the key is still read.
    #[inline]
    pub(super) fn add_hits(&self, bucket: usize, key_hash: u64, is_on_path: bool, hits: u64) {
        self.add_reads(bucket, hits);
        let first_hit = self.first_hit(bucket, is_on_path);
        if hits > 0 && first_hit.load(Ordering::Relaxed) == 0 {
            first_hit.store(fingerprint(key_hash), Ordering::Relaxed);
        }
    }

    /// Notes that a key has got a lease. Only later hits show that the key is still read.
    pub(super) fn forget_hits(&self, bucket: usize, wanted: &Wanted) {
        self.first_hit(bucket, wanted.source.is_on_path).store(0, Ordering::Relaxed);
    }

    /// Whether a key may be renewed although no thread has asked for that: it is still read, and the cost cannot suspend it.
    /// Of several keys in one bucket, only one is known to be read. Threads ask for the others when they are due.
    pub(super) fn may_renew_early(&self, bucket: usize, wanted: &Wanted) -> bool {
        let first_hit = self.first_hit(bucket, wanted.source.is_on_path).load(Ordering::Relaxed);
        first_hit == fingerprint(wanted.hash) && self.balance(bucket) >= FIRST_BALANCE
    }

    /// Credits reads. A very hot key mostly stays at the maximum, so threads only read its cache line.
    #[inline]
    pub(super) fn add_reads(&self, bucket: usize, reads: u64) {
        let balance = self.balance(bucket);
        if balance < MAX_BALANCE {
            self.set(bucket, balance.saturating_add(reads.try_into().unwrap_or(i16::MAX)).min(MAX_BALANCE));
        }
    }

    /// Charges a renewal that has extended the bucket's lease by `extension`. If this node or another one has renewed early, the extension is
    /// shorter than the usual three quarters of a lease, and costs that much less.
    pub(super) fn add_renewal(&self, bucket: usize, extension: Duration, lease: Duration) {
        // A request that hardly extends the lease had another cause, such as a short TTL.
        let is_extended = extension >= lease / 16;
        let share = if is_extended { extension.div_duration_f32(lease * 3 / 4).min(1.0) } else { 1.0 };
        self.charge(bucket, (share * f32::from(RENEWAL_COST)).round() as i16);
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
        self.accounts[bucket].balance.load(Ordering::Relaxed)
    }

    #[inline]
    fn set(&self, bucket: usize, balance: i16) {
        self.accounts[bucket].balance.store(balance, Ordering::Relaxed);
    }

    #[inline]
    fn first_hit(&self, bucket: usize, is_on_path: bool) -> &AtomicU16 {
        &self.accounts[bucket].first_hit[usize::from(is_on_path)]
    }
}

/// Returns bits of a key's hash that do not select its bucket. The result is never 0.
#[inline]
fn fingerprint(key_hash: u64) -> u16 {
    ((key_hash >> 48) as u16).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hot::{KeyBytes, Source};

    const LEASE: Duration = Duration::from_secs(1);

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
        assert_eq!(
            [8, 6].map(|reads| stays_leased(reads, |payoff| payoff.add_renewal(0, LEASE, LEASE))),
            [true, false]
        );
    }

    #[test]
    fn a_renewal_pays_only_for_the_time_that_it_adds() {
        for (extension, cost) in [(LEASE * 3 / 8, 4), (Duration::ZERO, 8)] {
            let renew = |payoff: &Payoff| payoff.add_renewal(0, extension, LEASE);
            assert_eq!([cost, cost - 1].map(|reads| stays_leased(reads, renew)), [true, false]);
        }
    }

    #[test]
    fn only_a_key_with_a_hit_since_its_lease_is_renewed_early() {
        let wanted = |hash, source| Wanted { key: KeyBytes::new(), hash, source };
        let read = wanted(7 << 48, Source::of_address("mc:11211"));
        let unread = [wanted(8 << 48, read.source), wanted(read.hash, Source::of_mac([2; 6], 11_211))];
        let payoff = Payoff::new(1);
        payoff.add_hits(0, read.hash, false, 0);
        assert!(!payoff.may_renew_early(0, &read));
        payoff.add_hits(0, read.hash, false, 1);
        assert!(payoff.may_renew_early(0, &read));
        assert!(!unread.iter().any(|key| payoff.may_renew_early(0, key)));
        payoff.add_renewal(0, LEASE, LEASE);
        assert!(!payoff.may_renew_early(0, &read), "its reads do not pay");
        payoff.add_reads(0, 100);
        payoff.forget_hits(0, &read);
        assert!(!payoff.may_renew_early(0, &read));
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
