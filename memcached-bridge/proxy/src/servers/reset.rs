//! Resets a connection whose failed writes have not reached the server.
//!
//! TCP retransmits with growing pauses. After an outage, a new connection works at once, and the old one delivers its write seconds later,
//! over a newer value. A reset makes the kernel discard those bytes.
//!
//! A server that hangs may still have received some writes, and executes them when it resumes. So the connection's state lingers without
//! its socket, and keeps their keys out of the cache, until the server answers probes again.

use std::time::Duration;

use fabric_dataplane::time::Nanos;

use super::Servers;
use super::backend::{Backend, BackendId};
use crate::Action;

/// The time after which undelivered bytes count as lost. Linux retransmits them after 200 ms at the earliest.
pub(crate) const MAX_UNDELIVERED: Duration = Duration::from_millis(150);
/// The time in which a server that answers again executes what it has received on a connection. It stops at its first failed reply.
const DRAIN_TIME: Duration = Duration::from_millis(250);

/// The state of a lingering connection whose socket has been reset.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reset {
    /// The server has not answered a probe since the reset, which was at this time.
    Silent(Nanos),
    /// The server runs, and may execute writes until this time.
    Draining(Nanos),
}

impl Backend {
    /// Returns the index of the oldest request that the server has not received whole, or the number of requests if it has all.
    /// `in_socket` is the number of sent bytes that it has not acknowledged.
    pub(crate) fn first_undelivered(&self, in_socket: u64) -> usize {
        let delivered = self.outgoing.sent().saturating_sub(in_socket);
        // A get that shares a reply takes up offsets, but no bytes in the socket.
        let mut skipped = 0;
        let mut first = self.in_flight.len();
        while first > 0 && self.in_flight[first - 1].end + skipped > delivered {
            first -= 1;
            let entry = &self.in_flight[first];
            if entry.is_joined && first > 0 && self.outgoing.is_sent(entry.end) {
                skipped += entry.end - self.in_flight[first - 1].end;
            }
        }
        first
    }
}

impl Servers {
    /// Resets the socket of a lingering connection, and returns its new state. Returns `None` if the connection is closed already.
    pub(crate) fn reset(&mut self, id: BackendId) -> Option<Reset> {
        let backend = self.backends.get_mut(id)?;
        backend.reset = Some(Reset::Silent(self.now));
        self.actions.push_back(Action::CloseBackend(id));
        backend.reset
    }

    /// Forgets a connection that was reset, once its server can no longer execute its writes.
    pub(crate) fn expire_reset(&mut self, id: BackendId) {
        let Some(backend) = self.backends.get_mut(id) else { return };
        let health = self.pools[usize::from(backend.server.pool)].shared.health();
        match backend.reset {
            Some(Reset::Silent(since)) if health.answered_at(usize::from(backend.server.server)) > since => {
                backend.reset = Some(Reset::Draining(self.now + DRAIN_TIME));
            }
            Some(Reset::Draining(until)) if self.now >= until => _ = self.close(id),
            _ => {}
        }
    }
}
