//! Probes: whether each server still answers.
//!
//! Worker 0 asks every server for its version, one interval after the other. So many probes without an answer in a
//! row, and the server is marked dead; one answer, and it is alive again. What follows from a mark is decided in
//! [`members`](memcached_bridge::members). A server that is not identified gets no probes, and each one that is due counts as lost.
//!
//! A worker that stalls may read a reply too late, or lose it in a full queue. So the first probe that is lost after a stall does not count.
//!
//! With `flush_on_return` a dead server gets no requests of clients. When it has answered a probe, the next one is `flush_all`, and
//! its reply brings the server back. The server's socket is a queue: what clients wrote before the server died is executed before the flush.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use fabric_dataplane::function::{Context, WorkerId};
use fabric_dataplane::io::PacketBuf;
use fabric_dataplane::packet::MacAddr;
use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::{NotYet, WriteId};
use memcached_bridge::members::Transport;

use super::MemcachedSwitch;
use super::upstream::{Purpose, RequestId};

/// The worker that sends the probes.
pub(super) const PROBING_WORKER: WorkerId = WorkerId(0);

/// The state of one server's probes. It outlives reloads, and only [`PROBING_WORKER`] writes it.
#[derive(Debug, Default)]
pub(super) struct ProbeState {
    /// The time of the next probe, in nanoseconds.
    next: AtomicU64,
    failures: AtomicU32,
    /// A lost probe was not counted, and none was answered since.
    is_excused: AtomicBool,
    /// The server was dead, and has answered a probe: the next one empties it.
    may_be_emptied: AtomicBool,
}

impl ProbeState {
    pub(super) fn with_failures(failures: u32) -> Self {
        Self { failures: failures.into(), ..Self::default() }
    }

    /// Returns the number of probes that were lost in a row.
    pub(super) fn failures(&self) -> u32 {
        self.failures.load(Relaxed)
    }
}

impl<P: PacketBuf> MemcachedSwitch<P> {
    /// Notes a tick. If it is late by half an interval, the worker has stalled.
    pub(super) fn note_tick(&mut self, now: Nanos) {
        let interval = self.pool().probing.interval;
        if self.last_tick.replace(now).is_some_and(|last| now.since(last) > interval / 2) {
            // By then the probes from before the stall have expired.
            self.excuses_until = now + interval;
        }
    }

    pub(super) fn probe(&mut self, context: &mut dyn Context<P>) {
        if self.worker != PROBING_WORKER {
            return;
        }
        let now = context.now();
        let next = now + self.pool().probing.interval;
        for member in self.servers.indexes() {
            let probes = &self.servers.probes()[usize::from(member.0)];
            if probes.next.load(Relaxed) > now.0 {
                continue;
            }
            probes.next.store(next.0, Relaxed);
            let empties = probes.may_be_emptied.swap(false, Relaxed);
            if !self.servers.is_identified(member) {
                self.set_failures(member.0.into(), probes.failures().saturating_add(1));
                continue;
            }
            let server = self.servers.mac(member);
            let Some(id) = self.upstream.open(next, server) else { return };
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

    pub(super) fn probe_answered(&self, server: MacAddr, now: Nanos) {
        let Some(index) = self.servers.index_of(server) else { return };
        self.servers.probes()[index].is_excused.store(false, Relaxed);
        // A server that is emptied has no old values, and its flush must not wait for the marker again and again.
        if !self.servers.is_up(index) && !self.pool().probing.flush_on_return {
            self.state.coherence().restart_marker(now);
        }
        if self.pool().probing.flush_on_return && !self.servers.is_up(index) {
            self.servers.probes()[index].may_be_emptied.store(true, Relaxed);
        } else {
            self.set_failures(index, 0);
        }
    }

    /// A dead server has replied to `flush_all`.
    pub(super) fn flush_answered(&mut self, server: MacAddr, reply: &[u8]) {
        let Some(index) = self.servers.index_of(server) else { return };
        if reply == b"OK\r\n" {
            self.counters.servers_emptied += 1;
            self.set_failures(index, 0);
        }
    }

    pub(super) fn probe_lost(&mut self, server: MacAddr, now: Nanos) {
        self.counters.probes_lost += 1;
        let Some(index) = self.servers.index_of(server) else { return };
        if now < self.excuses_until && !self.servers.probes()[index].is_excused.swap(true, Relaxed) {
            return;
        }
        self.set_failures(index, self.servers.probes()[index].failures().saturating_add(1));
    }

    fn set_failures(&self, index: usize, failures: u32) {
        self.servers.probes()[index].failures.store(failures, Relaxed);
        self.servers.members().mark(index, Transport::Udp, failures < self.pool().probing.failures);
    }
}
