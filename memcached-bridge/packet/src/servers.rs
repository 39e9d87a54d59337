//! The servers of a pool between two reloads.
//!
//! A reload or a new MAC address makes a new list, which shares two things with the list before it. A server with the same name keeps its
//! counters, because metrics are labelled by name. A server with the same MAC address keeps its probes, because they go to that address.
//! A server that was down stays down at a new MAC address, until it answers there.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fabric_dataplane::packet::ethernet::MacAddr;
use fabric_dataplane::time::Nanos;
use memcached_bridge::hashing::MemberIndex;
use memcached_bridge::members::{Members, Probing, Transport};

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
    /// The proxy has the same ones, if the pool is served over TCP too.
    members: Arc<Members>,
    has_unidentified: bool,
    /// Removed servers, each with the end of its [`DRAIN_TIME`].
    draining: Vec<(MacAddr, Nanos)>,
}

/// A counter with one writer, on a cache line of its own.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Counter(AtomicU64);

impl ServerList {
    /// Returns a list whose servers have had no requests. `members` must have the same servers in the same order.
    pub(super) fn new(pool: &Pool, configured: Vec<Server>, members: Arc<Members>, workers: u16) -> Self {
        let macs: Vec<MacAddr> = configured.iter().map(|server| server.mac).collect();
        let mut sorted_macs: Vec<u64> =
            configured.iter().filter_map(Server::known_mac).map(MacAddr::to_u64).collect();
        sorted_macs.sort_unstable();
        Self {
            members,
            has_unidentified: configured.iter().any(|server| !server.is_identified),
            mac_filter: macs.iter().fold(0, |filter, mac| filter | filter_bit(&mac.0)),
            requests: macs.iter().map(|_| (0..=workers).map(|_| Counter::default()).collect()).collect(),
            probes: macs.iter().map(|_| Arc::default()).collect(),
            probing: pool.probing,
            draining: Vec::new(),
            macs,
            sorted_macs,
            configured,
        }
    }

    /// Takes over the counters and the health of the servers that stay, and lets the other servers of `old` drain.
    pub(super) fn inherit(&mut self, old: &Self, now: Nanos) {
        for (index, server) in self.configured.iter().enumerate() {
            if let Some(same) = old.configured.iter().position(|old| old.name == server.name) {
                self.requests[index] = Arc::clone(&old.requests[same]);
                self.probes[index] = Arc::new(ProbeState::with_failures(old.probes[same].failures()));
            } else if !self.members.answers(index, Transport::Udp) {
                self.probes[index] = Arc::new(ProbeState::with_failures(self.probing.failures));
            }
            if let Some(same) = server.known_mac().and_then(|mac| old.index_of(mac)) {
                self.probes[index] = Arc::clone(&old.probes[same]);
            }
        }
        self.mark_members();
        let known = old.configured.iter().filter_map(Server::known_mac).map(|mac| (mac, now + DRAIN_TIME));
        let known = known.chain(old.draining.iter().copied());
        self.draining = known.filter(|(mac, until)| now < *until && !self.contains(&mac.0)).collect();
    }

    /// Marks each server as alive or dead, according to its probes.
    pub(super) fn mark_members(&self) {
        for (index, probes) in self.probes.iter().enumerate() {
            self.members.mark(index, Transport::Udp, probes.failures() < self.probing.failures);
        }
    }

    /// Returns the servers in the order of the configuration.
    pub fn configured(&self) -> &[Server] {
        &self.configured
    }

    /// Returns the liveness of the servers, and the ring.
    pub fn members(&self) -> &Arc<Members> {
        &self.members
    }

    /// Whether server `index` is identified, and answers its probes over UDP.
    pub fn is_up(&self, index: usize) -> bool {
        self.configured[index].is_identified && self.members.answers(index, Transport::Udp)
    }

    pub(super) fn is_identified(&self, server: MemberIndex) -> bool {
        self.configured[usize::from(server.0)].is_identified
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

    /// Whether some servers may get no requests: those that are not identified, and dead ones that are to be emptied first.
    #[inline]
    pub(super) fn spares_dead_servers(&self) -> bool {
        self.has_unidentified || self.probing.flush_on_return && !self.members.all_alive()
    }

    /// Whether requests may go to this server now.
    #[inline]
    pub(super) fn may_ask(&self, server: MemberIndex) -> bool {
        if !self.spares_dead_servers() {
            return true;
        }
        if self.probing.flush_on_return { self.is_up(server.0.into()) } else { self.is_identified(server) }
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
        let index = (0..self.macs.len()).find(|index| self.is_up(*index)).unwrap_or(0);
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
