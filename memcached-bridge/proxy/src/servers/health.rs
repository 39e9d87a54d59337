//! Monitors the health of servers with probes, failure counts and timeouts.
//!
//! [`Health`] says whether a server is up or down. [`members`](memcached_bridge::members) decides whether a server that is down is also
//! ejected from the ring: that needs `auto_eject`, and the last server always stays. With `flush_on_return`, a server is flushed before it
//! counts as up again: see `emptying`.

mod emptying;
mod shared;

use std::sync::Arc;
use std::time::Duration;

use memcached_bridge::members::Transport;
use memcached_bridge::protocol::binary::{HEADER_LEN, MAGIC_REQUEST};
use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::{Protocol, Verb};
use memcached_bridge::random::Random;

use super::Servers;
use super::backend::{Backend, BackendId, Phase, Role, ServerId};
use super::stall::Stall;
use crate::Action;
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner};

pub use shared::Health;
pub(crate) use shared::{ConnectionState, InUse};

/// Returns the bytes of the node's own `version` or `flush_all` request, and the format of its reply.
fn probe_request(protocol: Protocol, verb: Verb) -> (Vec<u8>, Shape) {
    let (line, opcode) = match verb {
        Verb::FlushAll => ("flush_all\r\n", 0x08),
        _ => ("version\r\n", 0x0b),
    };
    match protocol {
        Protocol::Text => (line.into(), Shape::Line),
        Protocol::Binary => {
            let mut request = vec![0; HEADER_LEN];
            (request[0], request[1]) = (MAGIC_REQUEST, opcode);
            (request, Shape::Binary)
        }
    }
}

/// Returns a random time between 0.5 and 1.5 times `pause`, so that many nodes do not probe at the same moment.
fn jittered(pause: Duration, jitter: &mut Random) -> Duration {
    pause.mul_f64(0.5 + jitter.unit())
}

/// The timeout that has expired on a connection, if any.
pub(crate) enum Timeout {
    None,
    Unreachable,
    TimedOut,
}

impl Servers {
    /// Counts a failed request or connection against a server, and pauses new connections to it if necessary.
    pub(crate) fn server_failed(&mut self, server: ServerId, failure: Failure) {
        let fails_often = self.count_failure(server, failure);
        let probing = self.pools[usize::from(server.pool)].shared.pool().probing;
        // A server that merely closed a connection gets no pause, so that its requests are retried at once.
        if failure == Failure::Unreachable || fails_often && probing.auto_eject {
            let (now, retry_at) = (self.now, self.now + jittered(probing.interval, &mut self.jitter));
            let state = self.server_mut(server);
            (state.paused_at, state.retry_at) = (now, retry_at);
        }
    }

    /// Counts a consecutive failure of a server. At the pool's configured number of failures, marks the server as down and returns `true`.
    fn count_failure(&mut self, server: ServerId, failure: Failure) -> bool {
        let local_pool = &mut self.pools[usize::from(server.pool)];
        let index = usize::from(server.server);
        let (state, returns) = (&mut local_pool.servers[index], local_pool.shared.health().returns(index));
        if std::mem::replace(&mut state.returns, returns) != returns {
            // The server has come back since this thread's last failure, so the count starts again.
            state.failures = 0;
        }
        state.failures = state.failures.saturating_add(1);
        if state.failures < local_pool.shared.pool().probing.failures {
            return false;
        }
        local_pool.shared.members().mark(index, Transport::Tcp, false);
        if local_pool.shared.health().is_up(index) {
            self.server_down(server, failure.of_server());
        }
        self.apply_marks(server.pool);
        true
    }

    /// Marks a server as down, and logs the reason if it was up.
    pub(crate) fn server_down(&mut self, server: ServerId, why: &str) {
        let health = self.pools[usize::from(server.pool)].shared.health();
        let why = Arc::from(why);
        if health.set_down(usize::from(server.server), Arc::clone(&why)).is_none() {
            self.actions.push_back(Action::Health(server, Some(why)));
        }
    }

    fn apply_marks(&mut self, pool: u16) {
        let local_pool = &mut self.pools[usize::from(pool)];
        let shared = &local_pool.shared;
        if shared.is_on_path() {
            return;
        }
        for change in shared.members().apply(shared.coherence(), self.now, || ()) {
            self.actions.push_back(Action::Changed { pool, change });
        }
        local_pool.adopt_ring();
    }

    /// Sends the health probes that are due in a pool. Each server is probed by only one thread.
    pub(crate) fn watch(&mut self, pool: usize) {
        let threads = self.pools[pool].shared.threads().len();
        for index in (usize::from(self.thread)..self.pools[pool].servers.len()).step_by(threads) {
            let health = self.pools[pool].shared.health();
            if health.is_up(index) && health.needs_flush(index) {
                self.server_down(
                    ServerId { pool: pool as u16, server: index as u16 },
                    "has missed writes, and is being emptied",
                );
            }
            let local_pool = &mut self.pools[pool];
            let state = &mut local_pool.servers[index];
            let sent_probe =
                |probe| self.backends.get(probe).is_some_and(|probe| !probe.in_flight.is_empty());
            if self.now < state.probe_at || state.probe.is_some_and(sent_probe) {
                continue;
            }
            state.probe_at = self.now + jittered(local_pool.shared.pool().probing.interval, &mut self.jitter);
            local_pool.counters.probes_sent += 1;
            let keeps = state.answers_since.is_some() || local_pool.shared.health().is_up(index);
            let kept = state.probe.filter(|_| keeps);
            self.probe(ServerId { pool: pool as u16, server: index as u16 }, kept);
        }
    }

    /// Sends `version` to a server, or `flush_all` if one is due. Uses the connection `kept`, or a new one if that is `None`. A server that
    /// is down is probed over a new connection, because an old one would still work if the server is at its connection limit.
    fn probe(&mut self, server: ServerId, kept: Option<BackendId>) {
        let probe = kept.unwrap_or_else(|| {
            if let Some(old) = self.server_mut(server).probe {
                self.close(old);
            }
            let protocol = self.pools[usize::from(server.pool)].shared.probe_protocol();
            self.connect(server, protocol, Role::Probe)
        });
        self.server_mut(server).probe = Some(probe);
        if self.send_flush(server, probe) {
            return;
        }
        let Some(backend) = self.backends.get_mut(probe) else { return };
        let (probe_request, shape) = probe_request(backend.protocol, Verb::Version);
        backend.outgoing.tail().extend_from_slice(&probe_request);
        self.post(probe, InFlight::new(Owner::Probe, Verb::Version, shape, self.now));
    }

    /// Handles the reply to a probe or to the node's own `flush_all`, and marks the server as up if it is ready.
    pub(crate) fn probe_answered(&mut self, id: BackendId, sent_probe: &InFlight, reply: &[u8]) {
        let Some(server) = self.backends.get(id).map(|probe| probe.server) else { return };
        let index = usize::from(server.server);
        let health = self.pools[usize::from(server.pool)].shared.health();
        health.probe_answered(index, self.now);
        let is_ready = match sent_probe.verb {
            Verb::FlushAll => self.flush_answered(id, server, reply),
            _ => self.may_return(server),
        };
        let shared = &self.pools[usize::from(server.pool)].shared;
        if !is_ready {
            return;
        }
        if !shared.health().is_up(index) {
            shared.coherence().restart_marker(self.now);
        }
        if shared.health().set_up(index) {
            self.actions.push_back(Action::Health(server, None));
        }
        // Check the ring even if the server was already up. During a reload, the old pool may have marked it as up, but only in its own ring.
        if !shared.members().answers(index, Transport::Tcp) {
            shared.members().mark(index, Transport::Tcp, true);
            self.apply_marks(server.pool);
        }
    }

    /// Whether a server that answers probes again may get requests. A server that hung must first answer the writes on its timed-out
    /// connections, so that they cannot overwrite newer values. The node waits at most one reply timeout for that.
    fn may_return(&mut self, server: ServerId) -> bool {
        let (now, index) = (self.now, usize::from(server.server));
        let local_pool = &mut self.pools[usize::from(server.pool)];
        let (health, state) = (local_pool.shared.health(), &mut local_pool.servers[index]);
        let since = *state.answers_since.get_or_insert(now);
        if health.awaits_flush(index) {
            return false;
        }
        let patience = local_pool.shared.pool().deadlines.reply;
        let waits =
            health.hangs(index) && health.has(index, ConnectionState::GivenUp) && now.since(since) < patience;
        if waits {
            state.probe_at = now;
        } else {
            state.answers_since = None;
        }
        !waits
    }

    /// Marks a server as down if the refused connection `id` was for a health probe. Other refused connections do not mark it, because the
    /// server may only be at its connection limit.
    pub(crate) fn probe_refused(&mut self, id: BackendId, why: &str) {
        if let Some(probe) = self.backends.get(id).filter(|backend| backend.role == Role::Probe) {
            self.server_down(probe.server, why);
        }
    }

    /// Handles the loss of a server's probe connection.
    pub(super) fn probe_lost(&mut self, probe: &Backend, failure: Failure) {
        self.server_mut(probe.server).answers_since = None;
        if probe.in_flight.is_empty() {
            // An idle probe connection may have closed because the server stopped, so probe again at once.
            self.server_mut(probe.server).probe_at = self.now;
            return;
        }
        let local_pool = &mut self.pools[usize::from(probe.server.pool)];
        local_pool.counters.probes_lost += 1;
        let index = usize::from(probe.server.server);
        local_pool.shared.health().probe_lost(index, failure == Failure::TimedOut);
        if failure == Failure::Unreachable && local_pool.shared.health().is_up(index) {
            self.server_down(probe.server, failure.of_server());
        }
        self.count_failure(probe.server, failure);
    }

    /// Returns the timeout that has expired on a connection. `stall` is the time for which the thread itself has just not run. The longest
    /// such stall extends the timeout.
    pub(crate) fn due(&mut self, id: BackendId, stall: Stall) -> Timeout {
        let Some(backend) = self.backends.get_mut(id) else { return Timeout::None };
        let deadlines = self.pools[usize::from(backend.server.pool)].shared.pool().deadlines;
        let (since, timeout, due) = match (backend.phase, backend.waits_since()) {
            (Phase::Connecting(since), _) => (since, deadlines.connect, Timeout::Unreachable),
            (Phase::Up, Some(since)) => (since, deadlines.reply, Timeout::TimedOut),
            (Phase::Up, None) => return Timeout::None,
        };
        if stall.after(since) > backend.stall.after(since) {
            backend.stall = stall;
        }
        if self.now.since(since) >= timeout + backend.stall.after(since) { due } else { Timeout::None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_differ_and_stay_around_what_was_asked() {
        let mut jitter = Random(7);
        let pause = Duration::from_millis(200);
        let pauses: Vec<Duration> = (0..1000).map(|_| jittered(pause, &mut jitter)).collect();
        assert!(pauses.iter().all(|other| (pause / 2..=pause * 3 / 2).contains(other)));
        let (least, most) = (pauses.iter().min().unwrap(), pauses.iter().max().unwrap());
        assert!(*least < pause * 6 / 10 && *most > pause * 14 / 10, "{least:?} {most:?}");
    }
}
