//! Records traces for a sample of requests. The I/O layer collects them with [`Proxy::next_trace`](super::Proxy::next_trace), and exports
//! them.
//!
//! A request is sampled when its command line or binary header is parsed. Later events find its trace by the client and the request's
//! position in that client's reply order (its reply slot). A request that is not sampled costs only a decrement and a few checks of an
//! empty list.
//!
//! A trace ends when the node has the whole reply. The time that the client needs to read the reply is not included.
//!
//! | module | what it is |
//! |---|---|
//! | `sample` | chooses the requests to trace |
//! | `record` | adds events to their traces |

mod record;
mod sample;

use std::collections::VecDeque;

use fabric_dataplane::time::Nanos;
use memcached_bridge::protocol::Verb;

use crate::clients::client::ClientId;
use crate::counters::Outcome;
use crate::in_flight::ReplySlot;
use crate::servers::backend::ServerId;
use sample::Sample;

/// Maximum number of traces that a thread holds: those in progress, and finished ones that have not been collected. At this limit, no
/// further request is traced.
pub const MAX_TRACES: usize = 64;
/// Maximum number of server requests that a trace describes. Further ones are only counted.
pub const MAX_SHARES: usize = 64;

/// The record of one sampled request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trace {
    /// The client that sent the request.
    pub client: ClientId,
    /// The index of the pool to which the client is connected. For a client of a route, it is the route's default pool.
    pub pool: u16,
    /// The request's command.
    pub verb: Verb,
    /// The request's first key, decoded if it was in Base64. It is empty if the request has no key.
    pub key: Vec<u8>,
    /// A hash of `key`. Equal keys have equal hashes within one pool, but the hash may change when that pool is replaced.
    pub key_hash: u64,
    /// The number of keys in the request.
    pub keys: usize,
    /// Bytes of the request, its value included.
    pub request_bytes: usize,
    /// Bytes of the reply.
    pub reply_bytes: usize,
    /// The number of keys that were answered from the proxy's own cache.
    pub hits: usize,
    /// The time at which the request's command line or binary header was parsed.
    pub began: Nanos,
    /// The time at which the proxy had the whole reply, or the client disconnected.
    pub ended: Nanos,
    /// The result of the request, or `None` if the client disconnected first.
    pub outcome: Option<Outcome>,
    /// The number of requests that were sent to servers for this request.
    pub servers: usize,
    /// The details of the first [`MAX_SHARES`] server requests.
    pub shares: Vec<Share>,
}

/// One request to a server within a trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// The server to which the request was sent.
    pub server: ServerId,
    /// The time at which the request was sent, or last retried.
    pub sent: Nanos,
    /// The time at which the reply was complete or the server failed. It is `None` if the trace ended first.
    pub ended: Option<Nanos>,
    /// The result that the server reported, or `Unavailable` if it failed to answer.
    pub outcome: Outcome,
    /// The number of times that the request was retried.
    pub repeats: u8,
}

/// The traces of a thread.
#[derive(Debug, Default)]
pub(crate) struct Tracer {
    sample: Sample,
    open: Vec<OpenTrace>,
    ended: VecDeque<Trace>,
}

/// The trace of a request that has not been answered yet.
#[derive(Debug)]
struct OpenTrace {
    slot: ReplySlot,
    /// A failure that the node itself detected, such as an unreachable server or a refused request.
    failure: Option<Outcome>,
    /// Whether the reply is complete.
    done: bool,
    /// The servers that failed while a replica or a failover pool could still answer. Their failures do not count in the request's outcome.
    failed_over: Vec<ServerId>,
    trace: Trace,
}

impl Tracer {
    /// Whether no traced request is in progress.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.open.is_empty()
    }

    fn is_full(&self) -> bool {
        self.open.len() + self.ended.len() >= MAX_TRACES
    }

    fn open(&mut self, client: ClientId, slot: ReplySlot) -> Option<&mut OpenTrace> {
        self.open.iter_mut().find(|open| open.trace.client == client && open.slot == slot)
    }

    /// Adds the length of `slices` to the reply size in the trace of the client's request in `slot`. `done` marks the reply as complete.
    #[inline]
    pub(crate) fn delivered(&mut self, client: ClientId, slot: ReplySlot, slices: &[&[u8]], done: bool) {
        if !self.is_idle()
            && let Some(open) = self.open(client, slot)
        {
            open.trace.reply_bytes += slices.iter().map(|slice| slice.len()).sum::<usize>();
            open.done |= done;
        }
    }

    /// Subtracts `len` from the reply size in the trace of the request in `slot`, because the proxy has discarded that many buffered bytes.
    pub(crate) fn took_back(&mut self, client: ClientId, slot: ReplySlot, len: usize) {
        if let Some(open) = self.open(client, slot) {
            open.trace.reply_bytes = open.trace.reply_bytes.saturating_sub(len);
        }
    }

    /// Records that the proxy's own cache has answered one key of the request in `slot`.
    #[inline]
    pub(crate) fn count_hit(&mut self, client: ClientId, slot: ReplySlot) {
        if !self.is_idle()
            && let Some(open) = self.open(client, slot)
        {
            open.trace.hits += 1;
        }
    }

    /// Records that the request in `slot` has failed without a server's reply.
    pub(crate) fn failed(&mut self, client: ClientId, slot: ReplySlot, outcome: Outcome) {
        if let Some(open) = self.open(client, slot) {
            open.failure.get_or_insert(outcome);
        }
    }

    /// Discards the unfinished traces of a client whose connection is handed over to another `Proxy` instance.
    pub(crate) fn forget(&mut self, client: ClientId) {
        self.open.retain(|open| open.trace.client != client);
    }

    /// Finishes the traces in progress of a client that has disconnected, so that they can be collected.
    pub(crate) fn left(&mut self, client: ClientId, now: Nanos) {
        let (open, ended) = (&mut self.open, &mut self.ended);
        ended.extend(open.extract_if(.., |open| open.trace.client == client).map(|open| open.end(now)));
    }

    /// Finishes the traces whose replies are complete, so that they can be collected.
    pub(crate) fn settle(&mut self, now: Nanos) {
        let (open, ended) = (&mut self.open, &mut self.ended);
        ended.extend(open.extract_if(.., |open| open.done).map(|open| open.end(now)));
    }
}

impl OpenTrace {
    fn end(self, now: Nanos) -> Trace {
        let outcome = self.done.then(|| self.outcome());
        Trace { ended: now, outcome, ..self.trace }
    }

    /// Returns the request's overall outcome. That is the failure that the proxy detected, or else the worst error of any server. Without
    /// an error it is `Cached` (a hit in the proxy's cache), `Done` (success) or `Unmet` (a miss or a failed condition).
    fn outcome(&self) -> Outcome {
        const WORST_FIRST: [Outcome; 4] =
            [Outcome::Unavailable, Outcome::ServerError, Outcome::ClientError, Outcome::Done];
        let counts = |share: &&Share| {
            share.outcome != Outcome::Unavailable || !self.failed_over.contains(&share.server)
        };
        let said = |outcome| self.trace.shares.iter().filter(counts).any(|share| share.outcome == outcome);
        match self.failure.or_else(|| WORST_FIRST.into_iter().find(|outcome| said(*outcome))) {
            Some(outcome) => outcome,
            None if self.trace.hits > 0 && self.trace.shares.is_empty() => Outcome::Cached,
            None if self.trace.hits > 0 || self.trace.shares.is_empty() => Outcome::Done,
            None => Outcome::Unmet,
        }
    }
}
