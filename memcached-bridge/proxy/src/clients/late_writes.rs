//! Refuses writes that have waited in the node for so long that they could overwrite a newer value.
//!
//! A client that times out may then store a newer value, or delete the key, through another connection. The abandoned write must not undo
//! that. So the node refuses a write in three cases:
//!
//! - The write has waited beyond a [deadline](memcached_bridge::coherence::Coherence::max_hold) for other nodes to drop its key from their caches.
//! - The write expects a reply, and its client has timed out and closed the connection.
//! - The write has waited for [`MAX_STALLED`] while the node did not run. Its client's close may then have gone to a standby, with the address.
//!
//! TCP does not distinguish a closed connection from a half-closed one, but the timing does. A client half-closes right after its last
//! request, whereas a client that times out closes later. Both get a reply that says whether the write was executed.

use std::time::Duration;

use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::MAX_STALLED;
use memcached_bridge::protocol::{Class, Request, Verb};

use super::Clients;
use super::client::{Client, ClientId, InputState, Transmit};
use crate::TICK;
use crate::failure::Failure;
use crate::in_flight::InFlight;

/// A client is assumed to have timed out if it closes its connection at least this long after its last request.
pub(crate) const MIN_CLIENT_TIMEOUT: Duration = Duration::from_millis(50);

/// The kernel's knowledge of a client's last bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Arrival {
    /// The time since they arrived.
    pub age: Duration,
    /// How long after them the client has closed its connection, if it has.
    pub closed_after: Option<Duration>,
}

/// The recent periods in which the proxy's thread did not run, as in a freeze.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ThreadStalls {
    /// The length of the stall that has just ended, until the clients have been checked.
    unchecked: Duration,
    /// Requests that were read before this time have waited through a stall of at least [`MAX_STALLED`].
    late_before: Nanos,
}

/// Tracks how long a client's requests have waited in the node, and whether the client has given up on them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteTimer {
    /// An upper bound on the time at which the client sent its most recent bytes.
    last_input: Nanos,
    /// The time after which the next write is refused. `None` unless that write has had to wait for other nodes to drop its key.
    deadline: Option<Nanos>,
    /// The number of bytes at the front of the input that had already arrived when the deadline passed. Writes in them are refused.
    overdue_bytes: usize,
    /// The number of bytes at the front of the input that have waited for [`MAX_STALLED`] while the node did not run.
    stalled_bytes: usize,
    /// The total time for which the node did not run since the last read. It is unlimited for a new client, who may come from the backlog.
    stalled_for: Duration,
    /// Whether the I/O loop has read EOF from the client.
    pub(crate) is_at_end: bool,
    has_given_up: bool,
}

impl Default for WriteTimer {
    fn default() -> Self {
        Self {
            last_input: Nanos(0),
            deadline: None,
            overdue_bytes: 0,
            stalled_bytes: 0,
            stalled_for: Duration::MAX,
            is_at_end: false,
            has_given_up: false,
        }
    }
}

/// Returns `false` for the commands that leave no wrong value if they are executed late.
fn must_be_timely(verb: Verb) -> bool {
    !matches!(verb, Verb::Delete | Verb::MetaDelete | Verb::FlushAll | Verb::Verbosity | Verb::Stats)
}

/// Returns `false` for a quiet `delete` or `flush_all`. Its client relies on it, and would not learn of a refusal.
fn dies_in_stall(verb: Verb, is_quiet: bool) -> bool {
    must_be_timely(verb) || !is_quiet && matches!(verb, Verb::Delete | Verb::MetaDelete | Verb::FlushAll)
}

impl Clients {
    /// Sets the time. Ticks come regularly, so a long gap between two calls is a stall.
    #[inline]
    pub(crate) fn set_time(&mut self, now: Nanos) {
        let before = std::mem::replace(&mut self.now, now);
        let gap = now.since(before);
        if gap >= TICK + MIN_CLIENT_TIMEOUT && before != Nanos(0) {
            self.thread_stalls.unchecked += gap;
            if gap >= MAX_STALLED {
                self.thread_stalls.late_before = now;
            }
        }
    }

    /// After a stall, finds the requests that have waited for too long, and the clients that have given up. Call it before any is executed.
    #[inline]
    pub(crate) fn check_stall(&mut self, sink: &mut dyn Transmit) {
        if !self.thread_stalls.unchecked.is_zero() {
            self.check_all_after_stall(sink);
        }
    }

    #[cold]
    fn check_all_after_stall(&mut self, sink: &mut dyn Transmit) {
        let stall = std::mem::take(&mut self.thread_stalls.unchecked);
        for (id, client) in &mut self.table {
            let buffered = client.buffered_bytes();
            let is_waiting = buffered > 0 || client.pending_replies() > 0;
            let timer = &mut client.write_timer;
            timer.stalled_for = timer.stalled_for.saturating_add(stall);
            if is_waiting {
                timer.note_close(sink.arrival(id));
            }
            if stall >= MAX_STALLED {
                timer.stalled_bytes = buffered;
            }
        }
    }

    /// Checks how long the `len` bytes that were just read have waited in the client's socket. Returns `false` if they would complete a
    /// streamed write too late. The caller must then disconnect the client, so that the server discards the incomplete value.
    #[inline]
    pub(crate) fn check_arrival(&mut self, id: ClientId, len: usize, sink: &mut dyn Transmit) -> bool {
        self.check_stall(sink);
        let Some(client) = self.get_mut(id) else { return true };
        if client.write_timer.stalled_for.is_zero() {
            return true;
        }
        let buffered = client.buffered_bytes();
        let timer = &mut client.write_timer;
        let arrival = sink.arrival(id);
        timer.note_close(arrival);
        let is_late = arrival.age.min(timer.stalled_for) >= MAX_STALLED;
        if is_late {
            // The socket may have more of these bytes, so the next read is checked too.
            timer.stalled_bytes = buffered + len;
        } else {
            timer.stalled_for = Duration::ZERO;
        }
        !((is_late || timer.has_given_up) && matches!(client.input_state, InputState::Value { .. }))
    }

    /// Whether `request` is a write that was read before a long stall, and must not be sent after it.
    pub(crate) fn is_stalled_write(&self, request: &InFlight) -> bool {
        let is_read = request.verb.fetches() || matches!(request.verb, Verb::Version | Verb::Noop);
        request.sent < self.thread_stalls.late_before
            && !is_read
            && dies_in_stall(request.verb, request.is_quiet())
    }

    /// Whether `write` should be dropped, because its client has timed out or the node has stalled. A timeout does not drop quiet writes, or
    /// writes that are harmless when late.
    pub(crate) fn has_abandoned(&self, id: ClientId, write: &InFlight) -> bool {
        if self.is_stalled_write(write) {
            return true;
        }
        let has_given_up = match self.get(id) {
            Some(client) => client.write_timer.has_given_up,
            // The client has reset its connection.
            None => self.now.since(write.sent) >= MIN_CLIENT_TIMEOUT,
        };
        has_given_up && !write.is_quiet() && must_be_timely(write.verb)
    }
}

impl Client {
    fn buffered_bytes(&self) -> usize {
        self.input.len() - self.input_start
    }
}

impl WriteTimer {
    fn note_close(&mut self, arrival: Arrival) {
        self.has_given_up |= arrival.closed_after.is_some_and(|waited| waited >= MIN_CLIENT_TIMEOUT);
    }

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
        self.stalled_bytes = self.stalled_bytes.saturating_sub(len);
    }

    /// Returns the error for a write that has missed its deadline or whose client has timed out. Returns `None` if the request may be executed.
    #[inline]
    pub(crate) fn refusal(&self, request: &Request<'_>) -> Option<Failure> {
        if self.stalled_bytes > 0 {
            let is_write = matches!(request.class(), Class::Write | Class::WriteAll);
            return (is_write && dies_in_stall(request.verb, request.quiet)).then_some(Failure::Stalled);
        }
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
