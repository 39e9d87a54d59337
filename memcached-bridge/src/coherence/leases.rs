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
use super::marker::{Marker, RENEWAL_AFTER_WRITE};
use super::payoff::Payoff;
use crate::hot::{Filled, Wanted};

/// Most entries of each queue. If there are more, threads ask again later.
const MAX_QUEUED: usize = 2048;
/// Most addresses of other nodes that are kept.
const MAX_ADDRESSES: usize = 64;

pub(super) const NEVER: Nanos = Nanos(u64::MAX);

/// A write has to wait until other nodes have dropped the key from their caches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("other nodes may still answer for the key from their caches")]
pub struct NotYet;

/// A time that one thread sets and others read.
#[derive(Debug, Default)]
pub(super) struct Time(AtomicU64);

impl Time {
    pub(super) fn get(&self) -> Nanos {
        Nanos(self.0.load(Ordering::Acquire))
    }

    pub(super) fn set(&self, time: Nanos) {
        self.0.store(time.0, Ordering::Release);
    }
}

#[derive(Debug)]
pub(super) struct Leases {
    /// End of this node's lease, by bucket.
    held: Box<[Time]>,
    /// End of this node's last promise to recall before it writes, by bucket.
    granted: Box<[AtomicU64]>,
    /// The latest time in `granted`.
    last_granted: AtomicU64,
    /// The interval in which writes may go to servers.
    pub(super) writes_from: Time,
    pub(super) writes_until: Time,
    /// End of the time in which writes may be acknowledged. 0 until the node has joined the pool: then the marker decides.
    pub(super) acknowledges_until: Time,
    /// Time from which writes are refused rather than held.
    pub(super) refuses_from: Time,
    /// End of the time in which no other node serves the pool. 0 if one does.
    pub(super) alone_until: Time,
    /// No value that is fetched now may be used beyond this time.
    pub(super) caches_until: Time,
    /// Until this time, the end of a write wakes the agreement, because a home waits for a promise.
    pub(super) watches_writes_until: Time,
    pub(super) payoff: Payoff,
    pub(super) marker: Marker,
    lease_ns: AtomicU64,
    /// Whether this node caches only under leases.
    is_coherent: AtomicBool,
    /// Keys that threads want to cache.
    pub(super) wanted: ArrayQueue<Wanted>,
    /// Keys that threads are to fetch: those with connections, and the workers of the packet path.
    pub(super) orders: [ArrayQueue<Wanted>; 2],
    /// The outcomes of these fills, by the id of the key.
    pub(super) filled: ArrayQueue<(u64, Filled)>,
    /// Buckets that threads want to write, or the whole pool.
    pub(super) recalls: ArrayQueue<Target>,
    waker: OnceLock<Waker>,
    /// Whether a thread has woken the agreement since it last reacted.
    is_woken: AtomicBool,
    /// IPv4 addresses of the other nodes, 0 behind the last.
    addresses: [AtomicU32; MAX_ADDRESSES],
}

impl Leases {
    /// Returns the state of a node that may neither write nor cache.
    pub(super) fn new(buckets: usize, lease: Duration) -> Self {
        let queued = (8 * buckets).min(MAX_QUEUED);
        let never = || Time(AtomicU64::new(NEVER.0));
        Self {
            held: (0..buckets).map(|_| Time::default()).collect(),
            granted: (0..buckets).map(|_| AtomicU64::new(0)).collect(),
            last_granted: AtomicU64::new(0),
            writes_from: Time::default(),
            writes_until: Time::default(),
            acknowledges_until: Time::default(),
            refuses_from: never(),
            alone_until: Time::default(),
            caches_until: never(),
            watches_writes_until: Time::default(),
            payoff: Payoff::new(buckets),
            marker: Marker::new(),
            lease_ns: AtomicU64::new(lease.as_nanos() as u64),
            is_coherent: AtomicBool::new(true),
            wanted: ArrayQueue::new(queued),
            orders: [ArrayQueue::new(queued), ArrayQueue::new(queued)],
            filled: ArrayQueue::new(queued),
            recalls: ArrayQueue::new(2 * queued),
            waker: OnceLock::new(),
            is_woken: AtomicBool::new(false),
            addresses: [const { AtomicU32::new(0) }; MAX_ADDRESSES],
        }
    }

    pub(super) fn lease(&self) -> Duration {
        Duration::from_nanos(self.lease_ns.load(Ordering::Relaxed))
    }

    pub(super) fn is_coherent(&self) -> bool {
        self.is_coherent.load(Ordering::Acquire)
    }

    /// Sets the duration of leases, and whether caching needs one. The caller must then invalidate the pool's cached values.
    pub(super) fn configure(&self, lease: Duration, is_coherent: bool) {
        self.lease_ns.store(lease.as_nanos() as u64, Ordering::Relaxed);
        self.is_coherent.store(is_coherent, Ordering::Release);
    }

    /// Returns whether the node caches without leases.
    pub(super) fn is_alone(&self, now: Nanos) -> bool {
        !self.is_coherent() || now < self.alone_until.get()
    }

    /// Whether a value of this bucket may be fetched and cached.
    pub(super) fn may_fill(&self, bucket: usize, now: Nanos) -> bool {
        self.is_alone(now) || now < self.held[bucket].get()
    }

    pub(super) fn held_until(&self, bucket: usize) -> Nanos {
        if !self.is_coherent() {
            return NEVER;
        }
        let until = if self.alone_until.get() > Nanos(0) { NEVER } else { self.held[bucket].get() };
        until.min(self.caches_until.get())
    }

    /// Whether a write of `target` may go to its server. The caller has raised the target, so that no lease is granted after this look.
    /// If not, the leases are recalled.
    pub(super) fn may_write(&self, target: Target, now: Nanos) -> Result<(), NotYet> {
        self.marker.want_until(now + RENEWAL_AFTER_WRITE);
        // Pairs with the fences in `grant` and `stop_writes`: one of the two sees what the other has done.
        fence(Ordering::SeqCst);
        if !self.allows_writes(now) {
            return Err(NotYet);
        }
        if !self.is_granted(target, now) {
            return Ok(());
        }
        _ = self.recalls.push(target);
        Err(NotYet)
    }

    pub(super) fn allows_writes(&self, now: Nanos) -> bool {
        now < self.writes_until.get() && now >= self.writes_from.get() && self.marker.allows_writes(now)
    }

    /// Lets no further write begin. After this call, each write that has begun shows in the epochs.
    pub(super) fn stop_writes(&self) {
        self.writes_until.set(Nanos(0));
        fence(Ordering::SeqCst);
    }

    pub(super) fn wake(&self) {
        if !self.is_woken.swap(true, Ordering::AcqRel) {
            self.waker.get().into_iter().for_each(Waker::wake_by_ref);
        }
    }

    pub(super) fn is_woken(&self) -> bool {
        self.is_woken.load(Ordering::Acquire)
    }

    pub(super) fn clear_woken(&self) {
        self.is_woken.swap(false, Ordering::AcqRel);
    }

    /// Returns whether a write of the target needs a recall.
    pub(super) fn is_granted(&self, target: Target, now: Nanos) -> bool {
        now.0 < self.granted(target).load(Ordering::Relaxed)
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

    /// Sets the end of this node's lease. If that shortens it, the bucket's epoch must be raised afterwards.
    pub(super) fn hold(&self, bucket: u32, until: Nanos) {
        self.held[bucket as usize].set(until);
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
