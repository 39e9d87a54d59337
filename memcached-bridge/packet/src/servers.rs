//! The servers of a pool between two reloads.
//!
//! A reload makes a new list, which shares two things with the list before it. A server with the same name keeps its counters, because
//! metrics are labelled by name. A server with the same MAC address keeps its health, because probes go to that address.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fabric_dataplane::packet::ethernet::MacAddr;
use fabric_dataplane::time::Nanos;
use memcached_bridge::hashing::{MemberIndex, RingError};
use memcached_bridge::members::{Members, Probing};

use super::pool::{Pool, Server};
use super::probe::ProbeState;

/// How long a removed server may still reply. Later replies are dropped as forged.
pub(super) const DRAIN_TIME: Duration = Duration::from_secs(5);

/// The servers of a pool, with their health, their counters and the ring. A [`MemberIndex`] is valid for one list only.
#[derive(Debug)]
pub struct ServerList {
    configured: Vec<Server>,
    macs: Vec<MacAddr>,
    /// `macs` as numbers, in ascending order. Unlike a scan, a binary search has no branch that depends on the server.
    sorted_macs: Vec<u64>,
    /// One bit for each value of the last six bits of the servers' MACs: most frames are told apart by it.
    mac_filter: u64,
    /// `requests[server][worker]`. The XDP program counts as one more worker.
    requests: Vec<Arc<[Counter]>>,
    probes: Vec<Arc<ProbeState>>,
    probing: Probing,
    members: Arc<Members>,
    /// Removed servers, each with the end of its [`DRAIN_TIME`].
    draining: Vec<(MacAddr, Nanos)>,
}

/// A counter with one writer, on a cache line of its own.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Counter(AtomicU64);

impl ServerList {
    /// Returns a list in which all servers are alive and have had no requests.
    pub(super) fn new(pool: &Pool, configured: Vec<Server>, workers: u16) -> Result<Self, RingError> {
        let weights = configured.iter().map(|server| (&server.name, server.weight));
        let macs: Vec<MacAddr> = configured.iter().map(|server| server.mac).collect();
        let mut sorted_macs: Vec<u64> = macs.iter().map(|mac| mac.to_u64()).collect();
        sorted_macs.sort_unstable();
        Ok(Self {
            members: Members::new(&pool.placement, weights, pool.probing, pool.cache)?,
            mac_filter: macs.iter().fold(0, |filter, mac| filter | filter_bit(&mac.0)),
            requests: macs.iter().map(|_| (0..=workers).map(|_| Counter::default()).collect()).collect(),
            probes: macs.iter().map(|_| Arc::default()).collect(),
            probing: pool.probing,
            draining: Vec::new(),
            macs,
            sorted_macs,
            configured,
        })
    }

    /// Takes over the counters and the health of the servers that stay, and lets the other servers of `old` drain.
    pub(super) fn inherit(&mut self, old: &Self, now: Nanos) {
        for (index, server) in self.configured.iter().enumerate() {
            if let Some(same) = old.configured.iter().position(|old| old.name == server.name) {
                self.requests[index] = Arc::clone(&old.requests[same]);
            }
            if let Some(same) = old.index_of(server.mac) {
                self.probes[index] = Arc::clone(&old.probes[same]);
            }
        }
        self.mark_members();
        let known = old.macs.iter().map(|mac| (*mac, now + DRAIN_TIME)).chain(old.draining.iter().copied());
        self.draining = known.filter(|(mac, until)| now < *until && !self.contains(&mac.0)).collect();
    }

    /// Marks each server as alive or dead, according to its probes.
    pub(super) fn mark_members(&self) {
        for (index, probes) in self.probes.iter().enumerate() {
            self.members.mark(index, probes.failures() < self.probing.failures);
        }
    }

    /// Returns the servers in the order of the configuration.
    pub fn configured(&self) -> &[Server] {
        &self.configured
    }

    /// Returns the liveness of the servers, and the ring.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Returns how many requests a worker has sent to each server. `worker` is an index into [`published`](crate::PoolState::published).
    pub fn requests(&self, worker: usize) -> impl Iterator<Item = u64> {
        self.requests.iter().map(move |counters| counters[worker].0.load(Ordering::Relaxed))
    }

    #[inline]
    pub(super) fn count_requests(&self, server: MemberIndex, worker: u16, requests: u64) {
        let Counter(counter) = &self.requests[usize::from(server.0)][usize::from(worker)];
        counter.store(counter.load(Ordering::Relaxed) + requests, Ordering::Relaxed);
    }

    pub(super) fn probes(&self) -> &[Arc<ProbeState>] {
        &self.probes
    }

    /// Whether no requests may go to dead servers, because these are to be emptied first, and there are some.
    #[inline]
    pub(super) fn spares_dead_servers(&self) -> bool {
        self.probing.flush_on_return && !self.members.all_alive()
    }

    /// Whether requests may go to this server now.
    #[inline]
    pub(super) fn may_ask(&self, server: MemberIndex) -> bool {
        !self.spares_dead_servers() || self.members.is_alive(usize::from(server.0))
    }

    #[inline]
    pub(super) fn mac(&self, server: MemberIndex) -> MacAddr {
        self.macs[usize::from(server.0)]
    }

    pub(super) fn index_of(&self, mac: MacAddr) -> Option<usize> {
        self.macs.iter().position(|server| *server == mac)
    }

    /// The first server that lives: for requests that any server can answer.
    pub(super) fn any_server(&self) -> MemberIndex {
        let index = (0..self.macs.len()).find(|index| self.members.is_alive(*index)).unwrap_or(0);
        MemberIndex(index as u16)
    }

    pub(super) fn indexes(&self) -> impl Iterator<Item = MemberIndex> + use<> {
        (0..self.macs.len() as u16).map(MemberIndex)
    }

    pub(super) fn contains(&self, mac: &[u8; 6]) -> bool {
        self.mac_filter & filter_bit(mac) != 0
            && self.sorted_macs.binary_search(&MacAddr(*mac).to_u64()).is_ok()
    }

    /// Whether a station may reply from the virtual address: it is a server, or was one until a recent reload.
    pub(super) fn may_reply(&self, mac: &[u8; 6], now: Nanos) -> bool {
        self.contains(mac) || self.draining.iter().any(|(server, until)| server.0 == *mac && now < *until)
    }
}

fn filter_bit(mac: &[u8; 6]) -> u64 {
    1 << (mac[5] & 63)
}
