//! Replicates an `ms` with the flags `I` and `C`, which may store a stale item.
//!
//! Such a write stores a fresh item if its CAS value matches the item's, and a stale item if its CAS value is older. The reply is `HD` in
//! both cases, but the proxy must know which happened to make the other replicas store the same. So it sends the write to the first replica
//! without `I`. Only if the reply is `EX` (CAS mismatch) does it resend the write with `I`, and a success then means a stale item.

use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::{Dialect, Request, Verb};

use super::attempt::AttemptId;
use super::{Router, commands};
use crate::client_request::ClientRequest;
use crate::in_flight::{InFlight, Owner};
use crate::servers::Servers;
use crate::servers::backend::BackendId;

/// Whether an `ms` stores an item that is marked stale, as it does with the flag `I` and an outdated CAS value.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Stale {
    #[default]
    No,
    /// Not known yet: the write was sent without the flag `I`, to test its CAS value. Holds the original request, to send after a mismatch.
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
    /// Removes the flag `I` from a replicated `ms` that has a CAS value, and saves the original request. The reply then shows whether the
    /// CAS value matches. With `I`, it would be `HD` for both a fresh and a stale item.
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
        // The write may be resent with `I`, and the client's next request must not overtake it.
        self.clients[request.client].needs_barrier = true;
    }

    /// Resends an `ms` with its original flag `I`, after the try without `I` got a CAS mismatch. If it succeeds now, the item is stored as
    /// stale.
    pub(super) fn store_stale(&mut self, id: AttemptId) {
        let Some(attempt) = self.routes.attempts.get_mut(id) else { return };
        if let Stale::Unknown(bytes) = std::mem::replace(&mut attempt.stale, Stale::Yes) {
            attempt.bytes = bytes;
        }
        attempt.reply.clear();
        self.resend(id);
    }
}

/// Sends `md` with the flag `I` to a replica, which marks the key's item stale and gives it a new CAS value. The caller then sends an `ms`
/// with `I` and `C1`. CAS value 1 is now older than the item's, so the replica stores the new value as stale.
pub(super) fn mark_before(servers: &mut Servers, backend: BackendId, request: &Request<'_>) {
    let Some(key) = request.key() else { return };
    let in_flight = InFlight::new(Owner::Nobody, Verb::MetaDelete, Shape::Meta, servers.now);
    servers.send(backend, in_flight, |out| commands::push_invalidate(out, &key));
}
