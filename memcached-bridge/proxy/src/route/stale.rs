//! Replicates an `ms` with the flags `I` and `C`, which may store a stale item.
//!
//! Such a write stores a fresh item if the CAS value matches, and a stale one if it is older. The reply is `HD` both times, and only the
//! deciding replica knows the CAS value. So the node first sends the write without `I`, and with `I` only after `EX`. Then it knows
//! whether the other replicas must store a stale item.

use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::{Dialect, Request, Verb};

use super::attempt::AttemptId;
use super::{Router, commands};
use crate::client_request::ClientRequest;
use crate::in_flight::{InFlight, Owner};
use crate::servers::Servers;
use crate::servers::backend::BackendId;

/// Whether a write stores a stale item.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Stale {
    #[default]
    No,
    /// The write was sent without `I`. These are its bytes with the flag.
    Unknown(Vec<u8>),
    Yes,
}

impl Stale {
    /// Whether `reply` is the CAS mismatch (`EX`) after which the write must be sent again with the flag `I`.
    pub(super) fn is_mismatch(&self, reply: &[u8]) -> bool {
        matches!(self, Stale::Unknown(_)) && reply.starts_with(b"EX")
    }
}

impl Router<'_> {
    /// Takes the flag `I` out of an attempt that may store a stale item on replicas.
    pub(super) fn compare_first(&mut self, id: AttemptId, request: &ClientRequest<'_>) {
        let parsed = &request.parsed;
        let Dialect::Meta(flags) = parsed.dialect else { return };
        if parsed.verb != Verb::MetaSet || parsed.cas.is_none() || !flags.has(b'I') {
            return;
        }
        let Some(attempt) = self.routes.attempts.get(id) else { return };
        if self.routes.destination(attempt.destination).replicas.is_empty() {
            return;
        }
        let Some(attempt) = self.routes.attempts.get_mut(id) else { return };
        let without = commands::without_flag(&attempt.bytes, b'I');
        attempt.stale = Stale::Unknown(std::mem::replace(&mut attempt.bytes, without));
        // The client's next request must not overtake the second write.
        self.clients[request.client].needs_barrier = true;
    }

    /// Sends the write with `I`, because its CAS value did not match.
    pub(super) fn store_stale(&mut self, id: AttemptId) {
        let Some(attempt) = self.routes.attempts.get_mut(id) else { return };
        if let Stale::Unknown(bytes) = std::mem::replace(&mut attempt.stale, Stale::Yes) {
            attempt.bytes = bytes;
        }
        attempt.reply.clear();
        self.resend(id);
    }
}

/// Marks a replica's item stale before the replica follows `request`. That also renews the item's CAS value, so the `C1` of the write that
/// follows is older.
pub(super) fn mark_before(servers: &mut Servers, backend: BackendId, request: &Request<'_>) {
    let Some(key) = request.key() else { return };
    let in_flight = InFlight::new(Owner::Nobody, Verb::MetaDelete, Shape::Meta, servers.now);
    servers.send(backend, in_flight, |out| commands::push_invalidate(out, &key));
}
