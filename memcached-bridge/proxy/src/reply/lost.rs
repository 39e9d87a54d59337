//! Requests whose connection ends or whose server does not answer in time: they are asked again, or fail.

use fabric_dataplane::time::Nanos;

use crate::clients::client::Transmit;
use crate::counters::Outcome;
use crate::failure::Failure;
use crate::in_flight::{InFlight, MAX_REPEATS, Owner};
use crate::servers::backend::{Backend, BackendId, Phase, Role};
use crate::servers::ending::LoginRefusal;
use crate::servers::health::Timeout;
use crate::servers::stall::Stall;
use crate::{Proxy, TICK};

impl Proxy {
    /// The connection could not be made. `why` is for people, such as "connection refused".
    pub fn backend_unreachable(&mut self, id: BackendId, why: &str, now: Nanos, sink: &mut dyn Transmit) {
        self.servers.probe_refused(id, why);
        self.backend_closed(id, now, sink);
    }

    /// The server does not let the node in over this connection. Requests of clients on it fail, but do not count against the server: it may
    /// serve clients of the other protocol. A probe takes the server for down, unless the other protocol is still to be tried.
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

    /// The connection could not be made, or is gone.
    pub fn backend_closed(&mut self, id: BackendId, now: Nanos, sink: &mut dyn Transmit) {
        self.set_time(now);
        let Some(backend) = self.servers.backends.get(id) else { return };
        let server = backend.server;
        let failure = match backend.phase {
            Phase::Connecting(_) => Failure::Unreachable,
            Phase::Up => Failure::Closed,
        };
        self.servers.server_mut(server).lost |= failure == Failure::Closed;
        self.lose(id, failure, sink);
        if self.servers.awaits_servers(server) {
            // There is nobody to be spared, and the next request is told the same reason.
            self.servers.server_mut(server).retry_at = Nanos(0);
        }
        self.settle(sink);
    }

    /// A connection ended, or is of no more use: its requests are asked again or fail.
    pub(super) fn lose(&mut self, id: BackendId, failure: Failure, sink: &mut dyn Transmit) {
        if let Some(backend) = self.servers.close_failed(id, failure) {
            self.settle_requests(id, backend, failure, sink);
        }
    }

    /// Asks what may be asked again on another connection, and lets the others fail.
    fn settle_requests(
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
        let in_flight = std::mem::take(&mut backend.in_flight);
        let may_repeat = |entry: &InFlight| {
            let unsent = !backend.outgoing.is_sent(entry.end);
            is_closed && !entry.begun && (unsent || entry.repeatable) && entry.repeats < MAX_REPEATS
        };
        // What may be asked elsewhere goes together, so that it is carried out in the order in which it was asked.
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
                self.routes.doubt_lost(&self.servers, &backend, entry, begins);
                self.fail(&mut backend, entry, begins, failure, sink);
            }
        }
    }

    /// Asks for the keys of a line elsewhere.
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

    /// A request will not be answered.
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
                // Like a request whose reply has begun, an abandoned write does not fail over.
                let failed = InFlight { begun: entry.begun || self.is_abandoned(entry), ..*entry };
                if let Err(owner) = self.router(sink).attempt_failed(attempt, &failed, failure) {
                    self.clients.report_failure(&InFlight { owner, ..*entry }, head, told, sink);
                }
            }
            Owner::Fill => {
                backend.fills.pop_front();
                self.servers.pools[pool].counters.fills_lost += 1;
            }
            Owner::Probe | Owner::Marker | Owner::Token | Owner::Nobody => {}
        }
    }

    /// Whether a request is a write that expects a reply, and whose client has [given up](crate::clients::late_writes).
    fn is_abandoned(&self, entry: &InFlight) -> bool {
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

    /// Fails the abandoned writes that wait for a connection to be made.
    fn withdraw_abandoned(&mut self, id: BackendId, sink: &mut dyn Transmit) {
        let Some(backend) = self.servers.backends.get(id) else { return };
        if backend.phase == Phase::Up || backend.uploader.is_some() {
            return;
        }
        let is_abandoned = Vec::from_iter(backend.in_flight.iter().map(|entry| self.is_abandoned(entry)));
        if is_abandoned.contains(&true)
            && let Some(withdrawn) = self.servers.withdraw(id, &is_abandoned)
        {
            self.settle_requests(id, withdrawn, Failure::Abandoned, sink);
        }
    }

    /// Gives a connection up whose server does not answer: its requests fail. It stays open while writes are on it.
    fn give_up(&mut self, id: BackendId, failure: Failure, sink: &mut dyn Transmit) {
        if let Some(backend) = self.servers.linger(id, failure) {
            self.settle_requests(id, backend, failure, sink);
        }
    }

    /// Looks at every connection to a server.
    pub(crate) fn check_backends(&mut self, sink: &mut dyn Transmit) {
        let now = self.servers.now;
        let stall = Stall { from: std::mem::replace(&mut self.next_tick, now + TICK), until: now };
        let ids: Vec<BackendId> = self.servers.backends.keys().collect();
        for id in ids {
            self.leave_if_emptied(id, sink);
            self.withdraw_abandoned(id, sink);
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
                    self.servers.probe_refused(id, "takes no connection in time");
                    self.lose(id, Failure::Unreachable, sink);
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

    /// Leaves a connection to a server that is to be emptied, unless it has requests that may be answered.
    fn leave_if_emptied(&mut self, id: BackendId, sink: &mut dyn Transmit) {
        let Some(backend) = self.servers.backends.get(id) else { return };
        let health = self.servers.pools[usize::from(backend.server.pool)].shared.health();
        let serves_clients =
            !matches!(backend.role, Role::Probe | Role::Lingering) && backend.phase == Phase::Up;
        if !serves_clients || !health.awaits_flush(usize::from(backend.server.server)) {
            return;
        }
        if backend.in_flight.is_empty() || backend.uploader.is_some() {
            // The server does not store a value that has not come to its end.
            self.lose(id, Failure::Closed, sink);
        } else if backend.paused_for.is_some() {
            // A slow client does not hold the server up.
            self.give_up(id, Failure::Closed, sink);
            self.resume_backend(id, sink);
        }
    }
}
