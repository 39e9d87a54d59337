//! Health of servers: probes, failures and deadlines, and what follows from them.
//!
//! A server is up or down; that is its [`Health`]. Whether it is ejected from the ring follows from it, and is decided in
//! [`members`](memcached_bridge::members): `auto_eject` may forbid it, and the last server stays. With `flush_on_return` a server that was down is
//! emptied before it is up again: see `emptying`.

mod emptying;
mod shared;

use std::sync::Arc;
use std::time::Duration;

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

/// A question of the node's own without a key, and the shape of its reply.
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

/// Returns between half of `pause` and one and a half, so that many nodes do not ask at once.
fn around(pause: Duration, jitter: &mut Random) -> Duration {
    pause.mul_f64(0.5 + jitter.unit())
}

/// What is due on a connection.
pub(crate) enum Timeout {
    None,
    Unreachable,
    TimedOut,
}

impl Servers {
    /// A request of a client to a server failed, or a connection for one.
    pub(crate) fn server_failed(&mut self, server: ServerId, failure: Failure) {
        let fails_often = self.count_failure(server, failure);
        let probing = self.pools[usize::from(server.pool)].shared.pool().probing;
        // A server that closed its connection is asked on another one at once.
        if failure == Failure::Unreachable || fails_often && probing.auto_eject {
            let (now, retry_at) = (self.now, self.now + around(probing.interval, &mut self.jitter));
            let state = self.server_mut(server);
            (state.paused_at, state.retry_at) = (now, retry_at);
        }
    }

    /// Returns whether the server has failed so often in a row that it is down.
    fn count_failure(&mut self, server: ServerId, failure: Failure) -> bool {
        let local_pool = &mut self.pools[usize::from(server.pool)];
        let index = usize::from(server.server);
        let (state, returns) = (&mut local_pool.servers[index], local_pool.shared.health().returns(index));
        if std::mem::replace(&mut state.returns, returns) != returns {
            // Another thread has found it up again.
            state.failures = 0;
        }
        state.failures = state.failures.saturating_add(1);
        if state.failures < local_pool.shared.pool().probing.failures {
            return false;
        }
        local_pool.shared.members().mark(index, false);
        if local_pool.shared.health().is_up(index) {
            self.server_down(server, failure.of_server());
        }
        self.apply_marks(server.pool);
        true
    }

    /// A server is known to be down.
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
        for change in shared.members().apply(shared.coherence(), self.now, || ()) {
            self.actions.push_back(Action::Changed { pool, change });
        }
        local_pool.adopt_ring();
    }

    /// Asks each server now and then whether it answers. Each is asked by one thread.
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
            state.probe_at = self.now + around(local_pool.shared.pool().probing.interval, &mut self.jitter);
            local_pool.counters.probes_sent += 1;
            let keeps = state.answers_since.is_some() || local_pool.shared.health().is_up(index);
            let kept = state.probe.filter(|_| keeps);
            self.probe(ServerId { pool: pool as u16, server: index as u16 }, kept);
        }
    }

    /// Asks a server for its version: over the connection that was `kept`, or else over a new one. A server that is down has to
    /// take a new one: it may have too many.
    fn probe(&mut self, server: ServerId, kept: Option<BackendId>) {
        let probe = kept.unwrap_or_else(|| {
            if let Some(old) = self.server_mut(server).probe {
                self.close(old);
            }
            let protocol = self.pools[usize::from(server.pool)].shared.probe_protocol();
            self.connect(server, protocol, Role::Probe)
        });
        self.server_mut(server).probe = Some(probe);
        if self.empty(server, probe) {
            return;
        }
        let Some(backend) = self.backends.get_mut(probe) else { return };
        let (probe_request, shape) = probe_request(backend.protocol, Verb::Version);
        backend.outgoing.tail().extend_from_slice(&probe_request);
        self.post(probe, InFlight::new(Owner::Probe, Verb::Version, shape, self.now));
    }

    /// A server answered the probe `asked` with `reply`.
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
        // During a reload, the pool's predecessor may have been the first to find the server up.
        if !shared.members().is_alive(index) {
            shared.members().mark(index, true);
            self.apply_marks(server.pool);
        }
    }

    /// Whether a server that answers probes may get requests again. One that hung executes the writes first that it had not read, so that they do
    /// not overwrite later ones. If they take longer than a reply may, it is not waited for.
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

    /// A server that takes no connection for a probe is down. One that takes no further connection of a client may be up.
    pub(crate) fn probe_refused(&mut self, id: BackendId, why: &str) {
        if let Some(probe) = self.backends.get(id).filter(|backend| backend.role == Role::Probe) {
            self.server_down(probe.server, why);
        }
    }

    /// The connection ended over which a server is watched.
    pub(super) fn probe_lost(&mut self, probe: &Backend, failure: Failure) {
        self.server_mut(probe.server).answers_since = None;
        if probe.in_flight.is_empty() {
            // The server may have ended, too.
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

    /// Returns whether the server of a connection has missed a deadline. `stall` is the delay of this tick.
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
        let pauses: Vec<Duration> = (0..1000).map(|_| around(pause, &mut jitter)).collect();
        assert!(pauses.iter().all(|other| (pause / 2..=pause * 3 / 2).contains(other)));
        let (least, most) = (pauses.iter().min().unwrap(), pauses.iter().max().unwrap());
        assert!(*least < pause * 6 / 10 && *most > pause * 14 / 10, "{least:?} {most:?}");
    }
}
