//! Sends `flush_all` to a server that has missed writes, before it is used again. The server counts as down until then.
//!
//! With `flush_on_return`, each server that was down is flushed. A server of a route with several pools is also flushed if it has missed
//! a `flush_all`, or [more writes than the node can list](crate::servers::missed).
//!
//! 1. A server that is down gets no requests of clients.
//! 2. All threads close their connections to it. One with unanswered writes stays open until the server answers or closes it. After that,
//!    no earlier write can be executed.
//! 3. When the server has answered a probe and no connection is left, the next probe is `flush_all`.
//! 4. The reply `OK` brings the server back.
//!
//! The flush counts as a write of all keys, so it also invalidates the caches of this node and of other nodes of the pool.

use memcached_bridge::protocol::Verb;
use memcached_bridge::protocol::binary::{Header, MAGIC_RESPONSE};

use super::probe_request;
use super::shared::ConnectionState;
use crate::Action;
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner};
use crate::servers::Servers;
use crate::servers::backend::{BackendId, ServerId};

/// The reason that is shown for a server that answers probes but refuses the flush.
const REFUSES: &str = "does not execute `flush_all`, which `flush_on_return` needs";
/// The reason that is shown for such a server if its list of missed writes has overflowed.
const REFUSES_AFTER_OVERFLOW: &str = "has missed too many writes, and does not execute `flush_all`";

impl Servers {
    /// Sends `flush_all` on the probe connection if the server must be flushed before it is used again. The server must have answered a
    /// probe, and all other connections to it must be closed. Returns `true` if the flush was sent.
    pub(super) fn send_flush(&mut self, server: ServerId, probe: BackendId) -> bool {
        let (local_pool, index) = (&self.pools[usize::from(server.pool)], usize::from(server.server));
        let health = local_pool.shared.health();
        let answers = local_pool.servers[index].answers_since.is_some();
        let is_left =
            !health.has(index, ConnectionState::Open) && !health.has(index, ConnectionState::GivenUp);
        if !answers || !is_left || !health.awaits_flush(index) {
            return false;
        }
        let (in_use, shared) =
            (health.count_connection(index, ConnectionState::GivenUp), local_pool.shared.clone());
        if shared.coherence().announce(None, self.now).is_err() {
            shared.coherence().hurry();
            return false;
        }
        let begun = self.begin_flush(probe, true);
        if let (Ok(writes), Some(backend)) = (&begun, self.backends.get_mut(probe)) {
            let (probe_request, shape) = probe_request(backend.protocol, Verb::FlushAll);
            backend.outgoing.tail().extend_from_slice(&probe_request);
            backend.in_use = Some(in_use);
            let mut sent_probe = InFlight::new(Owner::Probe, Verb::FlushAll, shape, self.now);
            sent_probe.writes = *writes;
            self.post(probe, sent_probe);
            self.missed_list(server).flush_sent();
        }
        shared.coherence().retract(None);
        begun.is_ok()
    }

    /// Handles a server's reply to the node's flush. Returns `true` if the server may be used again.
    pub(super) fn flush_answered(&mut self, probe: BackendId, server: ServerId, reply: &[u8]) -> bool {
        if let Some(backend) = self.backends.get_mut(probe) {
            backend.in_use = None;
        }
        self.server_mut(server).answers_since = None;
        let is_done = |reply: Header| reply.magic == MAGIC_RESPONSE && reply.status == 0;
        let is_flushed = reply == b"OK\r\n" || Header::parse(reply).is_some_and(is_done);
        if is_flushed {
            self.missed_list(server).flushed();
        }
        let has_overflowed = self.missed_list(server).has_overflowed();
        let local_pool = &mut self.pools[usize::from(server.pool)];
        if !has_overflowed {
            local_pool.shared.health().flushed(usize::from(server.server));
        }
        if is_flushed {
            local_pool.counters.servers_emptied += 1;
            return !has_overflowed;
        }
        if !has_overflowed && !local_pool.shared.pool().probing.flush_on_return {
            // This flush only made up for a client's `flush_all` that the server missed. The server would have refused that one too.
            return true;
        }
        let why = if has_overflowed { REFUSES_AFTER_OVERFLOW } else { REFUSES };
        let before = local_pool.shared.health().set_down(usize::from(server.server), why.into());
        if before.as_deref() != Some(why) {
            self.actions.push_back(Action::Health(server, Some(why.into())));
        }
        false
    }

    /// Called when a server has too many timed-out connections that stay open for unanswered writes. Returns `true` if none may be closed,
    /// because `flush_on_return` must wait for those writes. The server is then marked as down, so that no more pile up.
    pub(crate) fn keeps_unanswered(&mut self, server: ServerId, failure: Failure) -> bool {
        let empties = self.pools[usize::from(server.pool)].shared.pool().probing.flush_on_return;
        if empties {
            self.server_down(server, failure.of_server());
        }
        empties
    }
}
