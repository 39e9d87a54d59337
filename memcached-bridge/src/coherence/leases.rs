//! Leases of buckets between the nodes that serve a pool, as the threads of one node see them. [`Agreement`](super::Agreement) keeps them
//! up to date. All atomics, so that no thread waits.

use std::net::Ipv4Addr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering, fence};
use std::task::Waker;
use std::time::Duration;

use crossbeam_queue::ArrayQueue;
use fabric_dataplane::time::Nanos;

use super::cells::Target;

/// Most buckets that can wait to be leased or recalled. If there are more, threads ask again later.
const MAX_WISHES: usize = 4096;
/// Most addresses of other nodes that are kept.
const MAX_ADDRESSES: usize = 64;

/// A write has to wait until other nodes have dropped the key from their caches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("other nodes may still answer for the key from their caches")]
pub struct NotYet;

#[derive(Debug)]
pub(super) struct Leases {
    /// End of this node's lease, by bucket.
    held: Box<[AtomicU64]>,
    /// End of the last lease of other nodes, by bucket.
    granted: Box<[AtomicU64]>,
    /// The latest time in `granted`.
    last_granted: AtomicU64,
    /// Time from which writes may go to servers.
    writes_from: AtomicU64,
    /// Whether no other node serves the pool.
    is_alone: AtomicBool,
    lease: Duration,
    /// Buckets that threads want to cache.
    pub(super) wanted: ArrayQueue<usize>,
    /// Buckets that threads want to write, or the whole pool.
    pub(super) recalls: ArrayQueue<Target>,
    waker: OnceLock<Waker>,
    /// IPv4 addresses of the other nodes, 0 behind the last.
    addresses: [AtomicU32; MAX_ADDRESSES],
}

impl Leases {
    pub(super) fn new(buckets: usize, lease: Duration) -> Self {
        let times = || (0..buckets).map(|_| AtomicU64::new(0)).collect();
        Self {
            held: times(),
            granted: times(),
            last_granted: AtomicU64::new(0),
            writes_from: AtomicU64::new(u64::MAX),
            is_alone: AtomicBool::new(false),
            lease,
            wanted: ArrayQueue::new(MAX_WISHES),
            recalls: ArrayQueue::new(MAX_WISHES),
            waker: OnceLock::new(),
            addresses: [const { AtomicU32::new(0) }; MAX_ADDRESSES],
        }
    }

    pub(super) fn lease(&self) -> Duration {
        self.lease
    }

    /// Whether a value of this bucket may be cached for most of a lease. If not, the bucket is asked for.
    pub(super) fn may_fill(&self, bucket: usize, now: Nanos) -> bool {
        if self.is_alone.load(Ordering::Acquire) || self.held_until(bucket) >= now + self.lease / 4 * 3 {
            return true;
        }
        // If the queue is full, the next request for the bucket tries again.
        _ = self.wanted.push(bucket);
        false
    }

    pub(super) fn held_until(&self, bucket: usize) -> Nanos {
        match self.is_alone.load(Ordering::Acquire) {
            true => Nanos(u64::MAX),
            false => Nanos(self.held[bucket].load(Ordering::Acquire)),
        }
    }

    /// Whether a write of `target` may go to its server. The caller has raised the target, so that no lease is granted after this look.
    /// If not, the leases are recalled.
    pub(super) fn may_write(&self, target: Target, now: Nanos) -> Result<(), NotYet> {
        // Pairs with the fence in `grant`: one of the two sees what the other has done.
        fence(Ordering::SeqCst);
        if now.0 < self.writes_from.load(Ordering::Relaxed) {
            return Err(NotYet);
        }
        if now.0 >= self.granted(target).load(Ordering::Relaxed) {
            return Ok(());
        }
        _ = self.recalls.push(target);
        Err(NotYet)
    }

    pub(super) fn wake(&self) {
        self.waker.get().into_iter().for_each(Waker::wake_by_ref);
    }

    /// Until when other nodes have a lease of the target.
    fn granted(&self, target: Target) -> &AtomicU64 {
        target.index().map_or(&self.last_granted, |bucket| &self.granted[bucket])
    }

    /// Lets another node cache a bucket, provided that it is not written, which is asked before and after.
    pub(super) fn grant(&self, bucket: usize, until: Nanos, is_written: impl Fn() -> bool) -> bool {
        if is_written() {
            return false;
        }
        let before = self.granted[bucket].fetch_max(until.0, Ordering::Relaxed);
        let last = self.last_granted.fetch_max(until.0, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        if is_written() {
            // Only one thread grants.
            self.granted[bucket].store(before, Ordering::Relaxed);
            self.last_granted.store(last, Ordering::Relaxed);
            return false;
        }
        true
    }

    /// All leases of the target that other nodes had are over.
    pub(super) fn end_granted(&self, target: Target) {
        self.granted(target).store(0, Ordering::Relaxed);
    }

    pub(super) fn hold(&self, bucket: usize, until: Nanos) {
        self.held[bucket].store(until.0, Ordering::Release);
    }

    /// Gives up the leases of a target. Its epoch must be raised after this.
    pub(super) fn give_up(&self, target: Target) {
        match target.index() {
            Some(bucket) => self.held[bucket].store(0, Ordering::Release),
            None => self.held.iter().for_each(|held| held.store(0, Ordering::Release)),
        }
    }

    pub(super) fn allow_writes(&self, from: Nanos) {
        self.writes_from.store(from.0, Ordering::Relaxed);
    }

    pub(super) fn set_alone(&self, is_alone: bool) {
        self.is_alone.store(is_alone, Ordering::Release);
    }

    pub(super) fn set_addresses(&self, addresses: impl Iterator<Item = Ipv4Addr>) {
        let addresses = addresses.map(u32::from).chain(std::iter::repeat(0));
        self.addresses
            .iter()
            .zip(addresses)
            .for_each(|(place, address)| place.store(address, Ordering::Relaxed));
    }

    pub(super) fn has_node_at(&self, address: u32) -> bool {
        let known =
            self.addresses.iter().map(|known| known.load(Ordering::Relaxed)).take_while(|known| *known != 0);
        known.into_iter().any(|known| known == address)
    }

    pub(super) fn set_waker(&self, waker: &Waker) {
        _ = self.waker.set(waker.clone());
    }
}
