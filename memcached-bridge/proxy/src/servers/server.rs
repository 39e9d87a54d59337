//! One thread's state for a pool and for each of its servers: their connections and their recent failures.

use std::sync::Arc;

use fabric_dataplane::time::Nanos;
use memcached_bridge::hashing::Ring;
use memcached_bridge::hot::{CacheLimits, TopKeys};
use memcached_bridge::protocol::Protocol;

use super::backend::BackendId;
use crate::clients::client::ClientId;
use crate::counters::ProxyCounters;
use crate::pool::{SharedPool, ThreadView};

#[derive(Debug, Default)]
pub(crate) struct Server {
    text: Vec<Option<BackendId>>,
    binary: Vec<Option<BackendId>>,
    /// The idle connections for streaming large values (uploads). They can be reused.
    pub(crate) idle_uploads: Vec<BackendId>,
    /// The number of connections for streaming large values (uploads), both busy and idle.
    pub(crate) uploads: usize,
    /// The clients that wait for a free connection over which to stream a large value.
    pub(crate) upload_waiters: Vec<ClientId>,
    /// The formerly shared connections that get no new requests, because a slow client or a long reply occupies them.
    pub(crate) detached: Vec<BackendId>,
    /// The average reply size for one key, in bytes, in the last multi-get of more than [`FEW_KEYS`] keys.
    pub(crate) item_len: Option<usize>,
    /// The timed-out connections that stay open for their unanswered writes, the oldest first.
    pub(crate) lingering: Vec<BackendId>,
    /// The connection over which this thread probes the server.
    pub(crate) probe: Option<BackendId>,
    /// The time of the next probe.
    pub(crate) probe_at: Nanos,
    /// Whether the server has refused a probe's login because of its protocol (text or binary). The next probe tries the other protocol
    /// before the server counts as down.
    pub(crate) tries_other_protocol: bool,
    /// Whether the server has closed a connection, and no new one has been established. It may have restarted and lost its items.
    pub(crate) lost: bool,
    /// The time at which the server began to answer probes again. It is set only until the server is marked as up.
    pub(crate) answers_since: Option<Nanos>,
    /// The number of failures since the server's last reply.
    pub(crate) failures: u32,
    /// How often the server had come back up, as of this thread's last failure. If it has come back again since, `failures` restarts at 0.
    pub(crate) returns: u32,
    /// The time at which this thread paused its connection attempts. The pause ends at `retry_at`, or with a successful probe.
    pub(crate) paused_at: Nanos,
    pub(crate) retry_at: Nanos,
}

impl Server {
    pub(crate) fn new(lanes: usize) -> Self {
        Self { text: vec![None; lanes], binary: vec![None; lanes], ..Self::default() }
    }

    /// Returns the slot for the shared connection with index `lane`. It holds `None` if that connection is not open.
    pub(crate) fn lane_mut(&mut self, protocol: Protocol, lane: u8) -> &mut Option<BackendId> {
        match protocol {
            Protocol::Text => &mut self.text[usize::from(lane)],
            Protocol::Binary => &mut self.binary[usize::from(lane)],
        }
    }

    /// Returns the shared connection with index `lane`, if it is open.
    pub(crate) fn lane(&self, protocol: Protocol, lane: u8) -> Option<BackendId> {
        match protocol {
            Protocol::Text => self.text[usize::from(lane)],
            Protocol::Binary => self.binary[usize::from(lane)],
        }
    }

    /// Removes all references to a connection, so that no new request is sent on it.
    pub(crate) fn forget(&mut self, backend: BackendId) {
        for lane in self.text.iter_mut().chain(&mut self.binary) {
            if *lane == Some(backend) {
                *lane = None;
            }
        }
        if self.probe == Some(backend) {
            self.probe = None;
        }
        self.idle_uploads.retain(|other| *other != backend);
        self.detached.retain(|other| *other != backend);
        self.lingering.retain(|other| *other != backend);
    }
}

/// One thread's state for a pool.
#[derive(Debug)]
pub(crate) struct LocalPool {
    pub(crate) shared: Arc<SharedPool>,
    pub(crate) ring: Arc<Ring>,
    ring_generation: u64,
    pub(crate) servers: Vec<Server>,
    pub(crate) cache: Option<CacheLimits>,
    pub(crate) clients: u32,
    pub(crate) counters: ProxyCounters,
    pub(crate) view: ThreadView,
    /// The keys that this thread's clients read most.
    pub(crate) top: TopKeys,
}

impl LocalPool {
    pub(crate) fn new(shared: Arc<SharedPool>, thread: u16) -> Self {
        let pool = shared.pool();
        let view = shared.threads()[usize::from(thread)].clone();
        Self {
            ring: shared.members().ring(),
            ring_generation: shared.members().generation(),
            servers: pool.servers.iter().map(|_| Server::new(usize::from(pool.lanes))).collect(),
            cache: pool.cache,
            clients: 0,
            counters: ProxyCounters::default(),
            view,
            top: TopKeys::new(thread.into()),
            shared,
        }
    }

    /// Whether new connections to a server are suspended, because it has just failed or its probes time out.
    pub(crate) fn is_paused(&self, server: usize, now: Nanos) -> bool {
        let state = &self.servers[server];
        let health = self.shared.health();
        health.hangs(server) || now < state.retry_at && health.answered_at(server) <= state.paused_at
    }

    /// Updates the thread's copy of the hash ring if a server has been ejected or has returned.
    pub(crate) fn adopt_ring(&mut self) {
        let generation = self.shared.members().generation();
        if generation != self.ring_generation {
            self.ring_generation = generation;
            self.ring = self.shared.members().ring();
            let probing = self.shared.pool().probing;
            for (index, server) in self.servers.iter_mut().enumerate() {
                // A server that has returned starts without failures and without a pause.
                if self.shared.members().is_alive(index) && server.failures >= probing.failures {
                    (server.failures, server.retry_at) = (0, Nanos(0));
                }
            }
        }
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.shared.coherence().is_shared()
    }
}

/// A multi-get with at most this many keys is too small a sample to estimate the size of a server's values.
pub(crate) const FEW_KEYS: u32 = 8;
