//! Refuses writes that have waited in the node for so long that they could overwrite a newer value.
//!
//! A client that times out may then store a newer value, or delete the key, through another connection. The abandoned write must not undo
//! that. So the node refuses a write in two cases:
//!
//! - The write has waited beyond a [deadline](memcached_bridge::coherence::Coherence::max_hold) for other nodes to drop its key from their caches.
//! - The write expects a reply, and its client has timed out and closed the connection.
//!
//! TCP does not distinguish a closed connection from a half-closed one, but the timing does. A client half-closes right after its last
//! request, whereas a client that times out closes later. Both get a reply that says whether the write was executed.

use std::time::Duration;

use fabric_dataplane::time::Nanos;
use memcached_bridge::protocol::{Class, Request, Verb};

use super::Clients;
use super::client::ClientId;
use crate::failure::Failure;
use crate::in_flight::InFlight;

/// A client is assumed to have timed out if it closes its connection at least this long after its last request.
pub const MIN_CLIENT_TIMEOUT: Duration = Duration::from_millis(50);

/// Tracks how long a client's requests have waited in the node, and whether the client has given up on them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteTimer {
    /// An upper bound on the time at which the client sent its most recent bytes.
    last_input: Nanos,
    /// The time after which the next write is refused. `None` unless that write has had to wait for other nodes to drop its key.
    deadline: Option<Nanos>,
    /// The number of bytes at the front of the input that had already arrived when the deadline passed. Writes in them are refused.
    overdue_bytes: usize,
    /// Whether the I/O loop has read EOF from the client.
    pub(crate) is_at_end: bool,
    pub(crate) has_given_up: bool,
}

/// Returns `false` for the commands that leave no wrong value if they are executed late.
fn must_be_timely(verb: Verb) -> bool {
    !matches!(verb, Verb::Delete | Verb::MetaDelete | Verb::FlushAll | Verb::Verbosity | Verb::Stats)
}

impl Clients {
    /// Whether `write` should be dropped because its client has timed out. Quiet writes, and writes that are harmless when late, are never dropped.
    pub(crate) fn has_abandoned(&self, id: ClientId, write: &InFlight) -> bool {
        let has_given_up = match self.get(id) {
            Some(client) => client.write_timer.has_given_up,
            // The client has reset its connection.
            None => self.now.since(write.sent) >= MIN_CLIENT_TIMEOUT,
        };
        has_given_up && !write.is_quiet() && must_be_timely(write.verb)
    }
}

impl WriteTimer {
    pub(crate) fn note_input(&mut self, now: Nanos) {
        self.last_input = now;
    }

    pub(crate) fn note_end(&mut self, now: Nanos) {
        if !std::mem::replace(&mut self.is_at_end, true) {
            self.has_given_up |= now.since(self.last_input) >= MIN_CLIENT_TIMEOUT;
        }
    }

    /// Sets the deadline of the next request, unless it has one.
    pub(crate) fn limit(&mut self, deadline: Nanos) {
        self.deadline.get_or_insert(deadline);
    }

    /// If the deadline has passed, marks all `buffered` input bytes as overdue, so that the writes in them are refused. Later input gets a
    /// new deadline.
    pub(crate) fn expire(&mut self, buffered: usize, now: Nanos) {
        if self.deadline.is_some_and(|deadline| now >= deadline) {
            self.overdue_bytes = buffered;
        }
        if self.overdue_bytes == buffered {
            self.deadline = None;
        }
    }

    /// Notes that the next `len` bytes have been executed or refused.
    #[inline]
    pub(crate) fn advance(&mut self, len: usize) {
        self.deadline = None;
        self.overdue_bytes = self.overdue_bytes.saturating_sub(len);
    }

    /// Returns the error for a write that has missed its deadline or whose client has timed out. Returns `None` if the request may be executed.
    #[inline]
    pub(crate) fn refusal(&self, request: &Request<'_>) -> Option<Failure> {
        let failure = if self.overdue_bytes > 0 {
            Failure::CutOff
        } else if self.has_given_up && !request.quiet {
            Failure::Abandoned
        } else {
            return None;
        };
        (request.class() == Class::Write && must_be_timely(request.verb)).then_some(failure)
    }
}
