//! Closes server connections, and counts failures against their servers. The caller retries or fails their requests.

use memcached_bridge::hashing::MemberIndex;

use super::backend::{Backend, BackendId, Phase, Role};
use super::health::ConnectionState;
use super::{PoolLane, Servers};
use crate::Action;
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner};

/// Maximum number of timed-out connections to one server that stay open for their unanswered writes.
const MAX_LINGERING: usize = 16;

/// The reason why a server has refused the node's login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoginRefusal {
    /// A message for the log, such as "refuses the user name or password".
    pub why: String,
    /// Whether the server does not support a login in this connection's protocol. It may accept one in the other protocol.
    pub is_of_protocol: bool,
}

impl Servers {
    /// Notes that a server has refused the node's login on this connection.
    pub(crate) fn login_refused(&mut self, id: BackendId, refusal: &LoginRefusal) {
        let Some(backend) = self.backends.get(id) else { return };
        let (server, protocol, is_probe) = (backend.server, backend.protocol, backend.role == Role::Probe);
        let mut is_down = is_probe;
        if refusal.is_of_protocol {
            self.pools[usize::from(server.pool)].shared.probe_without(protocol);
            let (now, state) = (self.now, self.server_mut(server));
            if is_probe && !std::mem::replace(&mut state.tries_other_protocol, true) {
                (state.probe_at, is_down) = (now, false);
            }
        }
        if is_down {
            self.server_mut(server).tries_other_protocol = false;
            return self.probe_refused(id, &refusal.why);
        }
        if let Some(backend) = self.backends.get_mut(id) {
            backend.is_blameless = true;
        }
    }

    /// Closes a failed connection. That counts as a failure of the server, unless the connection was idle or the server is not at fault.
    /// Returns the connection with its unanswered requests.
    pub(crate) fn close_failed(&mut self, id: BackendId, failure: Failure) -> Option<Backend> {
        let mut backend = self.close(id)?;
        self.woken.extend(std::mem::take(&mut backend.waiting));
        self.count_loss(&backend, failure);
        match backend.role {
            Role::Lingering => {}
            _ if backend.is_blameless => {}
            Role::Probe => self.probe_lost(&backend, failure),
            _ if backend.in_flight.is_empty() => {}
            _ => self.server_failed(backend.server, failure),
        }
        Some(backend)
    }

    /// Gives up on a connection, and returns its requests for the caller to retry or fail. If the server may still execute a write on it, the
    /// socket stays open, unused, until the write is answered. Otherwise this is [`close_failed`](Self::close_failed).
    pub(crate) fn linger(&mut self, id: BackendId, failure: Failure) -> Option<Backend> {
        self.send_waiting_reads(id);
        let backend = self.backends.get_mut(id)?;
        if !backend.may_write_later() || backend.phase != Phase::Up {
            return self.close_failed(id, failure);
        }
        let server = backend.server;
        let role = std::mem::replace(&mut backend.role, Role::Lingering);
        let health = self.pools[usize::from(server.pool)].shared.health();
        backend.in_use = Some(health.count_connection(usize::from(server.server), ConnectionState::GivenUp));
        let mut given_up = Backend::new(server, backend.protocol, role, self.now);
        given_up.phase = Phase::Up;
        given_up.uploader = backend.uploader.take();
        given_up.upload_head = std::mem::take(&mut backend.upload_head);
        given_up.in_flight = backend.in_flight.clone();
        given_up.fills = std::mem::take(&mut backend.fills);
        given_up.outgoing = backend.outgoing.clone();
        for entry in &mut backend.in_flight {
            entry.owner = Owner::Nobody;
        }
        self.woken.extend(backend.waiting.drain(..));
        self.count_loss(&given_up, failure);
        let state = self.server_mut(server);
        state.forget(id);
        if role == Role::Upload {
            state.uploads -= 1;
        }
        state.lingering.push(id);
        let oldest = (state.lingering.len() > MAX_LINGERING).then(|| state.lingering[0]);
        if let Some(oldest) = oldest.filter(|_| !self.keeps_unanswered(server, failure)) {
            self.pools[usize::from(server.pool)].counters.lingering_closed += 1;
            self.close(oldest);
        }
        self.server_failed(server, failure);
        Some(given_up)
    }

    /// Removes request `i` from a connection that is not established yet, if `is_withdrawn[i]` is `true`. Returns the removed requests in a
    /// separate `Backend`, for the caller to fail.
    pub(crate) fn withdraw(&mut self, id: BackendId, is_withdrawn: &[bool]) -> Option<Backend> {
        self.send_waiting_reads(id);
        let backend = self.backends.get_mut(id)?;
        let withdrawn = backend.withdraw(is_withdrawn, self.now);
        self.in_flight -= withdrawn.in_flight.len();
        let counters = &mut self.pools[usize::from(backend.server.pool)].counters;
        counters.refused_late_writes += withdrawn.in_flight.len() as u64;
        if backend.role == Role::Upload {
            self.close(id);
        } else {
            self.woken.extend(backend.waiting.drain(..));
        }
        Some(withdrawn)
    }

    /// Removes a connection, and queues the action that closes its socket. Returns the connection with its unanswered requests.
    pub(crate) fn close(&mut self, id: BackendId) -> Option<Backend> {
        self.send_waiting_reads(id);
        let backend = self.backends.remove(id)?;
        self.in_flight -= backend.in_flight.len();
        let server = self.server_mut(backend.server);
        server.forget(id);
        if backend.role == Role::Upload {
            server.uploads -= 1;
            let waiting = std::mem::take(&mut server.upload_waiters);
            self.woken.extend(waiting);
        }
        self.actions.push_back(Action::CloseBackend(id));
        Some(backend)
    }

    /// Closes a connection without counting a failure, for example because its client disconnected during an upload.
    pub(crate) fn abandon(&mut self, backend: BackendId) {
        if let Some(backend) = self.close(backend) {
            self.woken.extend(backend.waiting);
        }
    }

    fn count_loss(&mut self, backend: &Backend, failure: Failure) {
        let counters = &mut self.pools[usize::from(backend.server.pool)].counters;
        match failure {
            Failure::Unreachable => counters.connects_failed += 1,
            _ if backend.role == Role::Lingering => {}
            _ if backend.in_flight.is_empty() => counters.connections_idle_closed += 1,
            _ => counters.connections_lost += 1,
        }
    }

    /// Sends the request `entry` again, on the shared connection that replaces `from`. `begins` is the request's offset in the output of
    /// `from`. Returns `false` if it cannot be sent again.
    pub(crate) fn retry(&mut self, from: &Backend, entry: &InFlight, begins: u64) -> bool {
        self.resend(from, &InFlight { repeats: entry.repeats + 1, ..*entry }, begins)
    }

    /// Like [`Self::retry`], but does not use up one of the request's retries.
    pub(crate) fn resend(&mut self, from: &Backend, entry: &InFlight, begins: u64) -> bool {
        let Role::Shared { lane } = from.role else { return false };
        let pool_lane = PoolLane { pool: from.server.pool, lane };
        if matches!(entry.owner, Owner::Fill | Owner::Repair(_) | Owner::Nobody) {
            return false;
        }
        let Some(bytes) = from.outgoing.range(begins, entry.end) else { return false };
        let Ok(connection) = self.connection(pool_lane, MemberIndex(from.server.server), from.protocol)
        else {
            return false;
        };
        if self.repair_before_retry(connection, bytes).is_err() {
            return false;
        }
        self.pools[pool_lane.pool_index()].counters.requests_repeated += 1;
        self.send_or_join(connection, InFlight { sent: self.now, ..*entry }, bytes);
        true
    }
}
