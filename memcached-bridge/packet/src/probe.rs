//! Probes: whether each server still answers.
//!
//! Worker 0 asks every server for its version, one interval after the other. So many probes without an answer in a
//! row, and the server is marked dead; one answer, and it is alive again. What follows from a mark is decided in
//! [`members`](memcached_bridge::members).
//!
//! With `flush_on_return` a dead server gets no requests of clients. When it has answered a probe, the next one is `flush_all`, and
//! its reply brings the server back. The server's socket is a queue: what clients wrote before the server died is executed before the flush.

use fabric_dataplane::function::Context;
use fabric_dataplane::io::PacketBuf;
use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::{NotYet, WriteId};
use memcached_bridge::hashing::MemberIndex;
use memcached_bridge::members::Probing;

use super::MemcachedSwitch;
use super::pool::Pool;
use super::upstream::{Purpose, RequestId};

#[derive(Debug)]
pub(super) struct Prober {
    probing: Probing,
    servers: Vec<Watched>,
}

#[derive(Clone, Copy, Debug)]
struct Watched {
    next: Nanos,
    failures: u32,
    /// It was dead, and has answered a probe: the next one empties it.
    may_be_emptied: bool,
}

impl Prober {
    pub(super) fn new(pool: &Pool) -> Self {
        let watched = Watched { next: Nanos(0), failures: 0, may_be_emptied: false };
        Self { probing: pool.probing, servers: vec![watched; pool.servers.len()] }
    }

    /// A server that is due for a probe, which it is taken to get, and whether the probe empties it.
    fn due(&mut self, now: Nanos) -> Option<(usize, bool)> {
        let index = self.servers.iter().position(|watched| watched.next <= now)?;
        let watched = &mut self.servers[index];
        watched.next = now + self.probing.interval;
        Some((index, std::mem::take(&mut watched.may_be_emptied)))
    }

    /// Returns whether the server is to be marked dead.
    fn failed(&mut self, server: usize) -> bool {
        let failures = &mut self.servers[server].failures;
        *failures = failures.saturating_add(1);
        *failures >= self.probing.failures
    }
}

impl<P: PacketBuf> MemcachedSwitch<P> {
    pub(super) fn probe(&mut self, context: &mut dyn Context<P>) {
        let now = context.now();
        while let Some((server, empties)) = self.prober.as_mut().and_then(|prober| prober.due(now)) {
            let member = MemberIndex(server as u16);
            let Some(id) = self.upstream.open(now + self.pool().probing.interval, member) else { return };
            // If other nodes have values of the pool in their caches, the server is asked for its version once more.
            let flush = if empties { self.begin_flush(id, now).ok() } else { None };
            let (command, purpose): (&[u8], _) = match flush {
                Some(write) => (b"flush_all\r\n", Purpose::Flush { server, write }),
                None => (b"version\r\n", Purpose::Probe { server }),
            };
            let is_sent = self.send_upstream(member, id, &[command], context);
            if flush.is_some() {
                self.state.coherence().retract(None);
            }
            if !is_sent {
                self.upstream.close(id);
                return;
            }
            self.upstream.assign(id, purpose);
            self.counters.probes_sent += 1;
        }
    }

    /// Counts a flush as a write to all keys, and announces it to other nodes.
    fn begin_flush(&self, id: RequestId, now: Nanos) -> Result<Option<WriteId>, NotYet> {
        let coherence = self.state.coherence();
        coherence.announce(None, now).inspect_err(|NotYet| coherence.hurry())?;
        if self.cache.is_none() {
            return Ok(None);
        }
        let write = self.state.write_id(self.state.address().node, self.own_port(), id.0);
        match coherence.begin_write_all(Some(write), now) {
            Ok(()) => Ok(Some(write)),
            Err(_) => {
                coherence.retract(None);
                Err(NotYet)
            }
        }
    }

    pub(super) fn probe_answered(&mut self, server: usize) {
        let Some(prober) = &mut self.prober else { return };
        let watched = &mut prober.servers[server];
        if prober.probing.flush_on_return && !self.state.members().is_alive(server) {
            watched.may_be_emptied = true;
            return;
        }
        watched.failures = 0;
        self.state.members().mark(server, true);
    }

    /// A dead server has replied to `flush_all`.
    pub(super) fn flush_answered(&mut self, server: usize, reply: &[u8]) {
        let Some(prober) = &mut self.prober else { return };
        if reply == b"OK\r\n" {
            prober.servers[server].failures = 0;
            self.counters.servers_emptied += 1;
            self.state.members().mark(server, true);
        }
    }

    pub(super) fn probe_lost(&mut self, server: usize) {
        self.counters.probes_lost += 1;
        if self.prober.as_mut().is_some_and(|prober| prober.failed(server)) {
            self.state.members().mark(server, false);
        }
    }
}
