//! The marker by which a node announces its writes at the servers, while the caching nodes may not count it as a member.
//!
//! Whoever can write a key reaches its server, and each cached value was read from that server within the last lease. So the marker needs
//! neither the directory nor other nodes:
//!
//! 1. The writer stores the marker on each server again and again, and holds its writes for the first lease.
//! 2. Each fill first looks for the marker. While one is there, no value is cached.
//!
//! A node that stores the marker while it is still counted holds no write, because all earlier values are under its promises.
//!
//! Only a writer stores the marker. A minute after its last write, a node lets the marker expire, and its next write begins again at step 1.
//! The marker's value names the writer, for the operator. No node reads the value.

use std::sync::OnceLock;
use std::time::Duration;

use fabric_dataplane::time::Nanos;

use super::Coherence;
use super::agreement::with_drift;
use super::leases::{NEVER, Time};

/// The request that stores the marker without a signature.
pub const STORE_UNSIGNED: &[u8] = b"set smartswitch:writer 0 4 1\r\n1\r\n";
/// The request that looks for the marker. Unlike a get, it does not change the server's hit ratio.
pub const CHECK: &[u8] = b"me smartswitch:writer\r\n";

/// Time for which a node renews the marker after its last write.
pub(super) const RENEWAL_AFTER_WRITE: Duration = Duration::from_secs(60);
/// Minimum time for which a server keeps the marker, whose TTL is four seconds. memcached's clock counts whole seconds, and may skip one.
const MIN_TTL: Duration = Duration::from_secs(2);
/// Time between two requests that store the marker.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(200);
/// Time within which one of those requests reaches each server that is up.
const DELIVERY_TIME: Duration = Duration::from_millis(300);
/// Minimum time for which a write may wait for other nodes. A node takes no less time to join a pool with a short lease.
const MIN_HOLD: Duration = Duration::from_secs(1);

/// This node's marker, and its last sight of any node's marker.
#[derive(Debug, Default)]
pub(super) struct Marker {
    /// End of the time in which all caching nodes count this one. Until then, writes need no marker.
    pub(super) counted_until: Time,
    /// Time from which threads store the marker.
    pub(super) needed_from: Time,
    /// Time until which the node counts as a writer.
    wanted_until: Time,
    /// The request that stores the signed marker.
    request: OnceLock<Vec<u8>>,
    next_renewal: Time,
    /// Time from which no node has a value from before the marker.
    effective_from: Time,
    /// Time until which the servers keep the marker.
    effective_until: Time,
    /// Time at which this node may cache again after it has found a marker on a server.
    seen_until: Time,
}

impl Marker {
    pub(super) fn new() -> Self {
        let marker = Self::default();
        marker.needed_from.set(NEVER);
        marker
    }

    pub(super) fn is_needed(&self, now: Nanos) -> bool {
        now >= self.needed_from.get()
    }

    /// Makes the node count as a writer until `until`, less up to one renewal. That slack lets most writes only read the cache line.
    #[inline]
    pub(super) fn want_until(&self, until: Nanos) {
        if until > self.wanted_until.get() + RENEWAL_INTERVAL {
            self.wanted_until.set(until);
        }
    }

    /// Returns whether threads store the marker.
    pub(super) fn is_stored(&self, now: Nanos) -> bool {
        self.is_needed(now) && now < self.wanted_until.get()
    }

    /// Returns whether all caching nodes know that this one writes: as a member, or by its marker.
    pub(super) fn allows_writes(&self, now: Nanos) -> bool {
        now < self.counted_until.get() || self.is_effective(now)
    }

    /// Returns whether this node's marker keeps all nodes from caching.
    pub(super) fn is_effective(&self, now: Nanos) -> bool {
        now < self.effective_until.get() && now >= self.effective_from.get()
    }

    /// Returns whether a server has had a marker lately.
    pub(super) fn is_seen(&self, now: Nanos) -> bool {
        now < self.seen_until.get()
    }
}

impl Coherence {
    /// Returns how long a write may wait for other nodes before it is refused. That outlasts a lease, and the beginning of the marker.
    pub fn max_hold(&self) -> Duration {
        with_drift(self.lease().max(MIN_HOLD)) + 2 * DELIVERY_TIME
    }

    /// Sets the marker's value, which tells an operator who stores it. Only the first call has an effect.
    pub fn sign_marker(&self, signature: &str) {
        let request = format!("set smartswitch:writer 0 4 {}\r\n{signature}\r\n", signature.len());
        if let Some(marker) = self.marker() {
            _ = marker.request.set(request.into_bytes());
        }
    }

    /// Returns the request that stores the marker.
    pub fn marker_request(&self) -> &[u8] {
        self.marker().and_then(|marker| marker.request.get()).map_or(STORE_UNSIGNED, Vec::as_slice)
    }

    /// Returns `true` if the caller is to send the [request](Self::marker_request) to all servers now. Each thread and worker calls this in
    /// its tick.
    pub fn take_marker_renewal(&self, now: Nanos) -> bool {
        let Some(marker) = self.marker() else { return false };
        if !marker.is_needed(now) || now < marker.next_renewal.get() {
            return false;
        }
        if !marker.is_stored(now) {
            // The next write must not rely on a marker that may expire while the write is on its way.
            marker.effective_until.set(Nanos(0));
            return false;
        }
        marker.next_renewal.set(now + RENEWAL_INTERVAL);
        if now + DELIVERY_TIME >= marker.effective_until.get() {
            self.restart_marker(now);
        }
        marker.effective_until.set(now + MIN_TTL);
        true
    }

    /// Notes that a server may lack this node's marker, for example because it was down. Call it before that server gets writes.
    pub fn restart_marker(&self, now: Nanos) {
        let Some(marker) = self.marker() else { return };
        let delivered = now + DELIVERY_TIME;
        let is_counted = delivered < marker.counted_until.get();
        marker.effective_from.set(if is_counted { delivered } else { delivered + with_drift(self.lease()) });
    }

    /// Returns whether the server must answer [`CHECK`] before each fill.
    pub fn checks_marker(&self) -> bool {
        self.leases.as_ref().is_some_and(|leases| leases.is_coherent())
    }

    /// Notes a server's reply to [`CHECK`].
    pub fn note_marker_reply(&self, reply: &[u8], now: Nanos) {
        if let Some(marker) = self.marker()
            && reply.starts_with(b"ME ")
        {
            // Turn caching off for longer than one lease. The next check comes after one lease, and finds no marker if a `flush_all`
            // has just deleted it.
            marker.seen_until.set(now + self.lease() + 4 * RENEWAL_INTERVAL);
        }
    }

    /// Returns whether a marker forbids caching the reply to a fill that was sent at `sent`.
    pub(crate) fn is_marked(&self, sent: Nanos) -> bool {
        self.checks_marker() && self.marker().is_some_and(|marker| marker.is_seen(sent))
    }

    fn marker(&self) -> Option<&Marker> {
        self.leases.as_ref().map(|leases| &leases.marker)
    }
}
