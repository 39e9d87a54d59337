//! A pool and its servers as one thread sees them: their connections, and whether they are worth asking.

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
    /// Connections for large values that have none under way.
    pub(crate) idle_uploads: Vec<BackendId>,
    /// Connections for large values, those that have one included.
    pub(crate) uploads: usize,
    /// Clients that wait for one.
    pub(crate) upload_waiters: Vec<ClientId>,
    /// Shared connections that have left their lanes.
    pub(crate) detached: Vec<BackendId>,
    /// Bytes for each key in the last reply to more than [`FEW_KEYS`] keys.
    pub(crate) item_len: Option<usize>,
    /// Connections that were given up, the oldest first.
    pub(crate) lingering: Vec<BackendId>,
    /// The connection over which this thread watches it.
    pub(crate) probe: Option<BackendId>,
    /// When it is asked next whether it answers.
    pub(crate) probe_at: Nanos,
    /// It did not answer the login of a probe, and is probed by the other protocol before it counts as down.
    pub(crate) tries_other_protocol: bool,
    /// It ended a connection, and there has been no new one: it may have lost what it held.
    pub(crate) lost: bool,
    /// Since when it answers probes again, though it still counts as down.
    pub(crate) answers_since: Option<Nanos>,
    /// Failures since it last answered.
    pub(crate) failures: u32,
    /// How often it had come back when it last failed.
    pub(crate) returns: u32,
    /// When this thread last paused its attempts to connect, and when that pause ends. A probe that the server answers ends it
    /// earlier.
    pub(crate) paused_at: Nanos,
    pub(crate) retry_at: Nanos,
}

impl Server {
    pub(crate) fn new(lanes: usize) -> Self {
        Self { text: vec![None; lanes], binary: vec![None; lanes], ..Self::default() }
    }

    /// The shared connection of a lane, if there is one.
    pub(crate) fn lane_mut(&mut self, protocol: Protocol, lane: u8) -> &mut Option<BackendId> {
        match protocol {
            Protocol::Text => &mut self.text[usize::from(lane)],
            Protocol::Binary => &mut self.binary[usize::from(lane)],
        }
    }

    /// The same for a look at it.
    pub(crate) fn lane(&self, protocol: Protocol, lane: u8) -> Option<BackendId> {
        match protocol {
            Protocol::Text => self.text[usize::from(lane)],
            Protocol::Binary => self.binary[usize::from(lane)],
        }
    }

    /// Forgets a connection, whatever it was used for.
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

/// A thread's part of a pool.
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

    /// Whether no connection to a server is to be tried yet, because the last one failed or the server hangs.
    pub(crate) fn is_paused(&self, server: usize, now: Nanos) -> bool {
        let state = &self.servers[server];
        let health = self.shared.health();
        health.hangs(server) || now < state.retry_at && health.answered_at(server) <= state.paused_at
    }

    /// Adopts the ring in force.
    pub(crate) fn adopt_ring(&mut self) {
        let generation = self.shared.members().generation();
        if generation != self.ring_generation {
            self.ring_generation = generation;
            self.ring = self.shared.members().ring();
            let probing = self.shared.pool().probing;
            for (index, server) in self.servers.iter_mut().enumerate() {
                // A server that is back begins anew.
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

/// Keys of a line that are too few to tell how long the values of a server are.
pub(crate) const FEW_KEYS: u32 = 8;
