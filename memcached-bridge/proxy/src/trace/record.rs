//! Starts traces, and adds the servers' replies and failures to them.

use super::sample::Sample;
use super::{MAX_SHARES, OpenTrace, Share, Trace};
use crate::Proxy;
use crate::client_request::ClientRequest;
use crate::counters::Outcome;
use crate::in_flight::{InFlight, Owner};
use crate::reply::client_slot_of;
use crate::servers::backend::{BackendId, ServerId};

impl Proxy {
    /// Sets the fraction of requests to trace from now on, from 0 (none) to 1 (all). `seed` initializes the random choice of requests.
    pub fn trace(&mut self, share: f64, seed: u64) {
        self.clients.context.tracer.sample = Sample::new(share, seed);
    }

    /// Removes and returns the oldest finished trace.
    pub fn next_trace(&mut self) -> Option<Trace> {
        self.clients.context.tracer.ended.pop_front()
    }

    /// Begins a trace if `request` is sampled. `value_len` is the size of its data block. A request that had to wait is parsed again, but
    /// is considered for sampling only the first time.
    #[inline]
    pub(crate) fn sample(&mut self, request: &ClientRequest<'_>, value_len: usize) {
        if !self.clients[request.client].is_counted && self.clients.context.tracer.sample.picks() {
            self.begin_trace(request, value_len);
        }
    }

    #[cold]
    fn begin_trace(&mut self, request: &ClientRequest<'_>, value_len: usize) {
        let (id, now) = (request.client, self.servers.now);
        let (client, tracer) = (&self.clients.table[id], &mut self.clients.context.tracer);
        let (pool, slot) = (client.pool, client.next_slot());
        let local_pool = &mut self.servers.pools[usize::from(pool)];
        if tracer.is_full() {
            local_pool.counters.traces_skipped += 1;
            return;
        }
        // An earlier request that never got a reply may have left a trace at the same position in the client's reply order. Drop that
        // trace.
        tracer.open.retain(|open| open.trace.client != id || open.slot != slot);
        let key = request.parsed.key().map(|key| key.to_vec()).unwrap_or_default();
        let trace = Trace {
            client: id,
            pool,
            verb: request.parsed.verb,
            key_hash: local_pool.shared.hash(&key),
            key,
            keys: request.parsed.keys().count(),
            request_bytes: request.head.len() + value_len,
            reply_bytes: 0,
            hits: 0,
            began: now,
            ended: now,
            outcome: None,
            servers: 0,
            shares: Vec::new(),
        };
        tracer.open.push(OpenTrace { slot, failure: None, done: false, failed_over: Vec::new(), trace });
    }

    /// Returns the trace of the client request to which a server reply for `owner` belongs, or `None` if that request is not traced.
    #[inline]
    fn traced(&mut self, owner: Owner) -> Option<&mut OpenTrace> {
        if self.clients.context.tracer.is_idle() {
            return None;
        }
        let (client, slot) = client_slot_of(&self.routes, &self.clients, owner)?;
        self.clients.context.tracer.open(client, slot)
    }

    /// Records in the request's trace, if it has one, that `server` has begun to reply to `entry` with this `outcome`.
    #[inline]
    pub(crate) fn trace_reply(&mut self, server: ServerId, entry: &InFlight, outcome: Outcome) {
        if let Some(open) = self.traced(entry.owner) {
            open.answered_by(server, entry, outcome);
        }
    }

    /// Records that the reply to `entry` on the connection `id` is complete.
    #[inline]
    pub(crate) fn trace_reply_end(&mut self, id: BackendId, entry: &InFlight) {
        if self.clients.context.tracer.is_idle() {
            return;
        }
        let (now, Some(server)) = (self.servers.now, self.servers.backends.get(id).map(|from| from.server))
        else {
            return;
        };
        if let Some(open) = self.traced(entry.owner) {
            open.done_by(server, now);
        }
    }

    /// Records that `server` has failed to answer `entry`.
    pub(crate) fn trace_loss(&mut self, server: ServerId, entry: &InFlight) {
        let now = self.servers.now;
        // If another pool may still answer, the request has not failed yet. A final failure is recorded later.
        let others_may = match entry.owner {
            Owner::Attempt(_) => true,
            Owner::Part(part) => {
                self.clients.gathers.get(part.gather).is_some_and(|gather| gather.is_replica_write())
            }
            _ => entry.may_fail_over,
        };
        if let Some(open) = self.traced(entry.owner) {
            open.answered_by(server, entry, Outcome::Unavailable);
            open.done_by(server, now);
            match others_may {
                true => open.failed_over.push(server),
                false => _ = open.failure.get_or_insert(Outcome::Unavailable),
            }
        }
    }
}

impl OpenTrace {
    fn answered_by(&mut self, server: ServerId, entry: &InFlight, outcome: Outcome) {
        let share = Share { server, sent: entry.sent, ended: None, outcome, repeats: entry.repeats };
        match self.share_of(server) {
            // The server began to answer and then failed, so the failure replaces its first outcome.
            Some(begun) => *begun = share,
            None => {
                self.trace.servers += 1;
                if self.trace.shares.len() < MAX_SHARES {
                    self.trace.shares.push(share);
                }
            }
        }
    }

    fn done_by(&mut self, server: ServerId, now: fabric_dataplane::time::Nanos) {
        if let Some(share) = self.share_of(server) {
            share.ended = Some(now);
        }
    }

    /// Returns the record of a server whose reply has begun but not ended.
    fn share_of(&mut self, server: ServerId) -> Option<&mut Share> {
        self.trace.shares.iter_mut().find(|share| share.server == server && share.ended.is_none())
    }
}
