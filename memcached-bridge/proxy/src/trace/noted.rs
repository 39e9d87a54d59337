//! What is added to traces, where it is known.

use super::sample::Sample;
use super::{MAX_SHARES, Open, Share, Trace};
use crate::Proxy;
use crate::asked::Asked;
use crate::counters::Outcome;
use crate::in_flight::{InFlight, Owner};
use crate::reply::asker;
use crate::servers::backend::{BackendId, ServerId};

impl Proxy {
    /// Traces this `share` of the requests from now on, from 0 (none) to 1 (all). `seed` chooses them.
    pub fn trace(&mut self, share: f64, seed: u64) {
        self.clients.commons.tracer.sample = Sample::new(share, seed);
    }

    /// The next trace that has ended.
    pub fn next_trace(&mut self) -> Option<Trace> {
        self.clients.commons.tracer.ended.pop_front()
    }

    /// Begins a trace of `asked`, with a data block of `value_len` bytes, if it is read for the first time and in the sample.
    #[inline]
    pub(crate) fn sample(&mut self, asked: &Asked<'_>, value_len: usize) {
        if !self.clients[asked.client].is_counted && self.clients.commons.tracer.sample.picks() {
            self.begin_trace(asked, value_len);
        }
    }

    #[cold]
    fn begin_trace(&mut self, asked: &Asked<'_>, value_len: usize) {
        let (id, now) = (asked.client, self.servers.now);
        let (client, tracer) = (&self.clients.table[id], &mut self.clients.commons.tracer);
        let (pool, place) = (client.pool, client.next_place());
        let part = &mut self.servers.pools[usize::from(pool)];
        if tracer.is_full() {
            part.counters.traces_skipped += 1;
            return;
        }
        // There may be one of a request that had no reply.
        tracer.open.retain(|open| open.trace.client != id || open.place != place);
        let key = asked.request.key().map(|key| key.to_vec()).unwrap_or_default();
        let trace = Trace {
            client: id,
            pool,
            verb: asked.request.verb,
            key_hash: part.shared.hash(&key),
            key,
            keys: asked.request.keys().count(),
            request_bytes: asked.head.len() + value_len,
            reply_bytes: 0,
            hits: 0,
            began: now,
            ended: now,
            outcome: None,
            servers: 0,
            shares: Vec::new(),
        };
        tracer.open.push(Open { place, failure: None, done: false, stood_in_for: Vec::new(), trace });
    }

    /// The trace of the request that `owner` waits for.
    #[inline]
    fn traced(&mut self, owner: Owner) -> Option<&mut Open> {
        if self.clients.commons.tracer.is_idle() {
            return None;
        }
        let (client, place) = asker(&self.routes, &self.clients, owner)?;
        self.clients.commons.tracer.open(client, place)
    }

    /// The reply of `server` to `entry` begins, and says this.
    #[inline]
    pub(crate) fn trace_reply(&mut self, server: ServerId, entry: &InFlight, outcome: Outcome) {
        if let Some(open) = self.traced(entry.owner) {
            open.answered_by(server, entry, outcome);
        }
    }

    /// It is complete.
    #[inline]
    pub(crate) fn trace_reply_end(&mut self, id: BackendId, entry: &InFlight) {
        if self.clients.commons.tracer.is_idle() {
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

    /// `server` will not answer `entry`.
    pub(crate) fn trace_loss(&mut self, server: ServerId, entry: &InFlight) {
        let now = self.servers.now;
        // Whether nobody stands in is told when that is known.
        let others_may = match entry.owner {
            Owner::Attempt(_) => true,
            Owner::Part(part) => {
                self.clients.gathers.get(part.gather).is_some_and(|gather| gather.needs_acks())
            }
            _ => entry.splits,
        };
        if let Some(open) = self.traced(entry.owner) {
            open.answered_by(server, entry, Outcome::Unavailable);
            open.done_by(server, now);
            match others_may {
                true => open.stood_in_for.push(server),
                false => _ = open.failure.get_or_insert(Outcome::Unavailable),
            }
        }
    }
}

impl Open {
    fn answered_by(&mut self, server: ServerId, entry: &InFlight, outcome: Outcome) {
        let share = Share { server, sent: entry.sent, ended: None, outcome, repeats: entry.repeats };
        match self.share_of(server) {
            // It had begun to answer, and then failed.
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

    /// The share of a server that has begun to answer.
    fn share_of(&mut self, server: ServerId) -> Option<&mut Share> {
        self.trace.shares.iter_mut().find(|share| share.server == server && share.ended.is_none())
    }
}
