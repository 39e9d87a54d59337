//! Retries or fails the requests of a server connection that has been lost or has timed out.

use fabric_dataplane::time::Nanos;
use memcached_bridge::protocol::Verb;

use crate::clients::client::Transmit;
use crate::counters::Outcome;
use crate::failure::Failure;
use crate::in_flight::{InFlight, MAX_REPEATS, Owner};
use crate::servers::backend::{Backend, BackendId, Phase, Role};
use crate::servers::ending::LoginRefusal;
use crate::servers::health::Timeout;
use crate::servers::reset::MAX_UNDELIVERED;
use crate::servers::stall::Stall;
use crate::{Proxy, TICK};

/// Whether a request is a quiet `set` or `delete`. Its client would not learn that it is lost, and executing it twice does no harm.
fn is_quiet_overwrite(entry: &InFlight) -> bool {
    entry.is_quiet() && matches!(entry.verb, Verb::Set | Verb::Delete | Verb::MetaDelete)
}

impl Proxy {
    /// Notes that a connection could not be established. `why` is a message for the log, such as "connection refused".
    pub fn backend_unreachable(&mut self, id: BackendId, why: &str, now: Nanos, sink: &mut dyn Transmit) {
        self.servers.probe_refused(id, why);
        self.backend_closed(id, now, sink);
    }

    /// Notes that a server has refused the node's login. The connection's requests fail, but that does not count against the server, which
    /// may accept the other protocol. A refused probe marks the server as down once both protocols have been tried.
    pub fn backend_refused(
        &mut self,
        id: BackendId,
        refusal: &LoginRefusal,
        now: Nanos,
        sink: &mut dyn Transmit,
    ) {
        self.set_time(now);
        self.servers.login_refused(id, refusal);
        self.backend_closed(id, now, sink);
    }

    /// Notes that a server connection has been closed, or could not be established.
    pub fn backend_closed(&mut self, id: BackendId, now: Nanos, sink: &mut dyn Transmit) {
        self.set_time(now);
        let Some(backend) = self.servers.backends.get(id) else { return };
        let server = backend.server;
        let failure = match backend.phase {
            Phase::Connecting(_) => Failure::Unreachable,
            Phase::Up => Failure::Closed,
        };
        self.servers.server_mut(server).lost |= failure == Failure::Closed;
        self.fail_connection(id, failure, sink);
        if self.servers.awaits_servers(server) {
            // The pool's servers have not been resolved yet, so do not pause connection attempts. During a pause, requests would get "cannot
            // be reached" instead of the more exact error about the missing server list.
            self.servers.server_mut(server).retry_at = Nanos(0);
        }
        self.settle(sink);
    }

    /// Closes a failed connection, and retries or fails its requests.
    pub(super) fn fail_connection(&mut self, id: BackendId, failure: Failure, sink: &mut dyn Transmit) {
        if let Some(backend) = self.servers.close_failed(id, failure) {
            self.retry_or_fail(id, backend, failure, sink);
        }
    }

    /// Retries the requests of a closed connection that are safe to retry, and fails the others.
    fn retry_or_fail(
        &mut self,
        id: BackendId,
        mut backend: Backend,
        failure: Failure,
        sink: &mut dyn Transmit,
    ) {
        if let Some(client) = backend.uploader.take() {
            self.clients.leave_upload(client, id);
        }
        let is_closed = backend.phase == Phase::Up
            && failure == Failure::Closed
            && matches!(backend.role, Role::Shared { .. });
        let is_reset = backend.reset.is_some();
        let in_flight = std::mem::take(&mut backend.in_flight);
        let may_repeat = |entry: &InFlight| {
            let unsent = !backend.outgoing.is_sent(entry.end);
            let is_idempotent = entry.repeatable || is_reset && is_quiet_overwrite(entry);
            let is_safe = (is_idempotent || unsent) && !self.is_abandoned(entry);
            is_closed && !entry.begun && is_safe && entry.repeats < MAX_REPEATS
        };
        // If one routed request has to fail over, all of them do, so that the next pool executes them in their original order.
        let is_attempt = |entry: &InFlight| entry.may_fail_over || matches!(entry.owner, Owner::Attempt(_));
        let attempts_move = in_flight.iter().any(|entry| is_attempt(entry) && !may_repeat(entry));
        let stays = |entry: &InFlight| may_repeat(entry) && !(attempts_move && is_attempt(entry));
        let again: Vec<bool> = in_flight.iter().map(stays).collect();
        let mut start = 0;
        for (entry, again) in in_flight.iter().zip(again) {
            let begins = std::mem::replace(&mut start, entry.end);
            let is_asked = again && self.servers.retry(&backend, entry, begins)
                || entry.may_fail_over && !entry.begun && self.split(&backend, entry, begins, failure, sink);
            if !is_asked {
                self.routes.request_lost(&self.servers, &backend, entry, begins);
                self.fail(&mut backend, entry, begins, failure, sink);
            }
        }
    }

    /// Fails over each key of `entry`, a lost part of a multi-get, to the next pool of its route. Returns `false` if the client has disconnected.
    fn split(
        &mut self,
        from: &Backend,
        entry: &InFlight,
        begins: u64,
        failure: Failure,
        sink: &mut dyn Transmit,
    ) -> bool {
        let Some(line) = from.outgoing.range(begins, entry.end) else { return false };
        self.trace_loss(from.server, entry);
        self.servers.pools[usize::from(from.server.pool)]
            .view
            .requests
            .count(entry.verb, Outcome::Unavailable);
        self.router(sink).split_fragment(entry, line, from.server.pool, failure)
    }

    /// Fails a request that its server will not answer. A request of a route may still fail over to another pool.
    fn fail(
        &mut self,
        backend: &mut Backend,
        entry: &InFlight,
        begins: u64,
        failure: Failure,
        sink: &mut dyn Transmit,
    ) {
        self.trace_loss(backend.server, entry);
        let pool = usize::from(backend.server.pool);
        if matches!(entry.owner, Owner::Client { .. } | Owner::Part(_) | Owner::Attempt(_)) {
            self.servers.pools[pool].view.requests.count(entry.verb, Outcome::Unavailable);
        }
        let told = if self.servers.awaits_servers(backend.server) { Failure::NoServers } else { failure };
        let head = backend.outgoing.range(begins, entry.end).unwrap_or_default();
        match entry.owner {
            Owner::Client { .. } | Owner::Part(_) => self.clients.report_failure(entry, head, told, sink),
            Owner::Attempt(attempt) => {
                // Treat a write whose client has given up as if its reply had begun, because that prevents a failover.
                let failed = InFlight { begun: entry.begun || self.is_abandoned(entry), ..*entry };
                if let Err(owner) = self.router(sink).attempt_failed(attempt, &failed, failure) {
                    self.clients.report_failure(&InFlight { owner, ..*entry }, head, told, sink);
                }
            }
            Owner::Fill => {
                backend.fills.pop_front();
                self.servers.pools[pool].counters.fills_lost += 1;
            }
            Owner::Probe | Owner::Marker | Owner::Token | Owner::Repair(_) | Owner::Nobody => {}
        }
    }

    /// Whether a request is a write that [must not be executed any more](crate::clients::late_writes), as when its client has timed out.
    fn is_abandoned(&self, entry: &InFlight) -> bool {
        if self.clients.is_stalled_write(entry) {
            return true;
        }
        let client = match self.routes.final_owner(entry.owner) {
            Owner::Client { client, .. } if !entry.repeatable => client,
            Owner::Part(part) => match self.clients.gathers.get(part.gather) {
                Some(gather) if gather.is_undecided_loud_write() => gather.client,
                _ => return false,
            },
            _ => return false,
        };
        self.clients.has_abandoned(client, entry)
    }

    /// Fails the writes whose clients have timed out while the server connection is still being established. Sent later, they could overwrite
    /// newer values.
    fn withdraw_abandoned(&mut self, id: BackendId, sink: &mut dyn Transmit) {
        let Some(backend) = self.servers.backends.get(id) else { return };
        if backend.phase == Phase::Up || backend.uploader.is_some() {
            return;
        }
        let is_abandoned = Vec::from_iter(backend.in_flight.iter().map(|entry| self.is_abandoned(entry)));
        if is_abandoned.contains(&true)
            && let Some(withdrawn) = self.servers.withdraw(id, &is_abandoned)
        {
            self.retry_or_fail(id, withdrawn, Failure::Abandoned, sink);
        }
    }

    /// Gives up a connection on which an abandoned write has not reached the server, because it would be retransmitted later. Reads,
    /// unsent requests, and quiet sets and deletes move to a new connection.
    fn discard_abandoned(&mut self, id: BackendId, sink: &mut dyn Transmit) {
        let Some(backend) = self.servers.backends.get(id) else { return };
        let is_in_use = backend.phase == Phase::Up && backend.role != Role::Lingering;
        let has_waited = |entry: &InFlight| self.servers.now.since(entry.sent) >= MAX_UNDELIVERED;
        if !is_in_use || !backend.in_flight.front().is_some_and(has_waited) {
            return;
        }
        let first = backend.first_undelivered(sink.undelivered_bytes(id));
        if backend.in_flight.get(first).is_some_and(has_waited)
            && backend.in_flight.range(first..).any(|entry| self.is_abandoned(entry))
        {
            self.give_up(id, Failure::Closed, sink);
        }
    }

    /// Fails the requests of a connection whose server does not answer. The connection lingers while it has unanswered writes. Its socket
    /// stays open only if the server has received all requests.
    fn give_up(&mut self, id: BackendId, failure: Failure, sink: &mut dyn Transmit) {
        let Some(backend) = self.servers.backends.get(id) else { return };
        let is_delivered = backend.first_undelivered(sink.undelivered_bytes(id)) == backend.in_flight.len();
        if let Some(mut backend) = self.servers.linger(id, failure) {
            if !is_delivered {
                backend.reset = self.servers.reset(id);
            }
            self.retry_or_fail(id, backend, failure, sink);
        }
    }

    /// Checks each server connection: handles its timeouts, fails unsent writes whose clients have given up, and closes it if its server must
    /// be flushed.
    pub(crate) fn check_backends(&mut self, sink: &mut dyn Transmit) {
        let now = self.servers.now;
        let stall = Stall { from: std::mem::replace(&mut self.next_tick, now + TICK), until: now };
        let ids: Vec<BackendId> = self.servers.backends.keys().collect();
        for id in ids {
            self.close_for_flush(id, sink);
            self.withdraw_abandoned(id, sink);
            self.discard_abandoned(id, sink);
            self.servers.expire_reset(id);
            let Some(backend) = self.servers.backends.get_mut(id) else { continue };
            backend.wasted = 0;
            backend.hot_reads.expire(self.servers.now);
            let due = self.servers.due(id, stall);
            let Some(backend) = self.servers.backends.get(id) else { continue };
            let pool = usize::from(backend.server.pool);
            match due {
                Timeout::None => self.servers.hold_long_writes(id),
                Timeout::Unreachable => {
                    let (server, probes) = (backend.server, backend.role == Role::Probe);
                    self.servers.probe_refused(id, "does not accept a connection in time");
                    self.fail_connection(id, Failure::Unreachable, sink);
                    if probes {
                        self.servers.pools[pool].shared.health().probe_lost(usize::from(server.server), true);
                    }
                }
                Timeout::TimedOut => {
                    self.servers.pools[pool].counters.replies_timed_out += backend.in_flight.len() as u64;
                    self.give_up(id, Failure::TimedOut, sink);
                }
            }
        }
    }

    /// Closes a connection if its server is down and waits for a `flush_all`, which is sent only once all connections are gone. A connection
    /// whose requests can still be answered stays open for now.
    fn close_for_flush(&mut self, id: BackendId, sink: &mut dyn Transmit) {
        let Some(backend) = self.servers.backends.get(id) else { return };
        let health = self.servers.pools[usize::from(backend.server.pool)].shared.health();
        let serves_clients =
            !matches!(backend.role, Role::Probe | Role::Lingering) && backend.phase == Phase::Up;
        if !serves_clients || !health.awaits_flush(usize::from(backend.server.server)) {
            return;
        }
        if backend.in_flight.is_empty() || backend.uploader.is_some() {
            // Closing is safe during an upload, because the server does not store an incomplete value.
            self.fail_connection(id, Failure::Closed, sink);
        } else if backend.paused_for.is_some() {
            // Reading is paused for a slow client. Do not wait for that client, because that would delay the flush and keep the server down.
            self.give_up(id, Failure::Closed, sink);
            self.resume_backend(id, sink);
        }
    }
}
