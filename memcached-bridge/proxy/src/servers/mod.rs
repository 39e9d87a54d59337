//! The servers of a thread's pools, and its connections to them.
//!
//! [`Servers`] calls no other part of the proxy. It knows clients only by their ids, and lists those that may resume.

pub(crate) mod backend;
pub(crate) mod ending;
pub(crate) mod health;
mod large_keys;
mod marker;
pub(crate) mod missed;
pub(crate) mod reset;
pub(crate) mod server;
pub(crate) mod sharing;
pub(crate) mod stall;
mod uploads;
mod writes;

use std::collections::VecDeque;
use std::sync::Arc;

use fabric_dataplane::time::Nanos;
use memcached_bridge::hashing::MemberIndex;
use memcached_bridge::members::Transport;
use memcached_bridge::protocol::Protocol;
use memcached_bridge::random::Random;
use slotmap::SlotMap;

use crate::clients::client::ClientId;
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner};
use crate::pool::SharedPool;
use crate::{Action, MAX_ON_THE_WAY};
use backend::{Backend, BackendId, Phase, Role, ServerId};
use health::ConnectionState;
use large_keys::LargeKeys;
use server::{FEW_KEYS, LocalPool, Server};
use sharing::Waiters;

/// The servers of all pools, as one thread uses them.
#[derive(Debug)]
pub(crate) struct Servers {
    pub(crate) thread: u16,
    pub(crate) now: Nanos,
    pub(crate) pools: Vec<LocalPool>,
    pub(crate) backends: SlotMap<BackendId, Backend>,
    /// The number of unanswered requests on all connections.
    pub(crate) in_flight: usize,
    /// The sequence number of the thread's next write. The hot-key cache tracks each unanswered write under this number.
    pub(crate) next_write: u64,
    /// Clients that were blocked because a server connection was full or none was free, and that may now resume.
    pub(crate) woken: VecDeque<ClientId>,
    pub(crate) waiters: Waiters,
    pub(crate) large_keys: LargeKeys,
    /// Connections with bytes to send.
    to_backends: VecDeque<BackendId>,
    actions: VecDeque<Action>,
    jitter: Random,
}

/// A pool and a *lane*. A thread has several shared connections to each server, and the lane is the index of the one that a client uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PoolLane {
    pub(crate) pool: u16,
    pub(crate) lane: u8,
}

impl PoolLane {
    #[inline]
    pub(crate) fn pool_index(self) -> usize {
        usize::from(self.pool)
    }
}

impl Servers {
    pub(crate) fn new(pools: Vec<Arc<SharedPool>>, thread: u16, seed: u64) -> Self {
        Self {
            thread,
            now: Nanos(0),
            pools: pools.into_iter().map(|pool| LocalPool::new(pool, thread)).collect(),
            backends: SlotMap::with_key(),
            in_flight: 0,
            next_write: first_write_number(seed),
            woken: VecDeque::new(),
            waiters: Waiters::default(),
            large_keys: LargeKeys::default(),
            to_backends: VecDeque::new(),
            actions: VecDeque::new(),
            jitter: Random(seed),
        }
    }

    /// Returns the next I/O task. Sends come first, so that the servers can work while the other tasks are carried out.
    pub(crate) fn next_action(&mut self) -> Option<Action> {
        let Some(id) = self.to_backends.pop_front() else { return self.actions.pop_front() };
        self.complete_batch(id);
        if let Some(backend) = self.backends.get_mut(id) {
            backend.is_send_queued = false;
        }
        Some(Action::SendToBackend(id))
    }

    /// Returns which of the shared connections (lanes) in `pool` a route's client uses: its `lane` modulo the pool's number of lanes.
    pub(crate) fn pool_lane(&self, pool: u16, lane: u8) -> PoolLane {
        PoolLane { pool, lane: lane % self.pools[usize::from(pool)].shared.pool().lanes }
    }

    /// Returns the servers of `pool` that are not ejected for their failures over TCP.
    pub(crate) fn members_of(&self, pool: u16) -> Vec<ServerId> {
        let shared = &self.pools[usize::from(pool)].shared;
        let is_there = |server: &usize| {
            !shared.pool().probing.auto_eject || shared.members().answers(*server, Transport::Tcp)
        };
        let there = (0..shared.pool().servers.len()).filter(is_there);
        there.map(|server| ServerId { pool, server: server as u16 }).collect()
    }

    /// Returns the server of `key` in `pool`.
    pub(crate) fn server_of(&self, pool: u16, key: &[u8]) -> ServerId {
        ServerId { pool, server: self.pools[usize::from(pool)].ring.locate(key).0 }
    }

    /// Whether the server of `key` in `pool` is known to be down.
    pub(crate) fn is_down(&self, pool: u16, key: &[u8]) -> bool {
        let local_pool = &self.pools[usize::from(pool)];
        let server = usize::from(local_pool.ring.locate(key).0);
        !local_pool.shared.health().is_up(server) || local_pool.is_paused(server, self.now)
    }

    /// Returns the connection to the server of `key`.
    #[inline]
    pub(crate) fn connection_for(
        &mut self,
        pool_lane: PoolLane,
        key: &[u8],
        protocol: Protocol,
    ) -> Result<BackendId, Failure> {
        self.connection(pool_lane, self.pools[pool_lane.pool_index()].ring.locate(key), protocol)
    }

    /// Returns the shared connection to `server` with the index `lane`, and opens it if necessary. Fails if the server is known to be unreachable.
    pub(crate) fn connection(
        &mut self,
        PoolLane { pool, lane }: PoolLane,
        server: MemberIndex,
        protocol: Protocol,
    ) -> Result<BackendId, Failure> {
        let pool = usize::from(pool);
        if self.pools[pool].shared.health().awaits_flush(usize::from(server.0)) {
            return Err(Failure::Unreachable);
        }
        let state = &mut self.pools[pool].servers[usize::from(server.0)];
        if let Some(backend) = *state.lane_mut(protocol, lane) {
            return Ok(backend);
        }
        let id = ServerId { pool: pool as u16, server: server.0 };
        if let Some(backend) = self.idle_connection(id, protocol) {
            self.enter_lane(backend, lane);
            return Ok(backend);
        }
        if self.pools[pool].is_paused(usize::from(server.0), self.now) {
            return Err(Failure::Unreachable);
        }
        let backend = self.connect(id, protocol, Role::Shared { lane });
        *self.server_mut(id).lane_mut(protocol, lane) = Some(backend);
        Ok(backend)
    }

    /// Creates the state of a new connection to a server, and queues the `Connect` action that opens its socket.
    fn connect(&mut self, server: ServerId, protocol: Protocol, role: Role) -> BackendId {
        let mut backend = Backend::new(server, protocol, role, self.now);
        if role != Role::Probe {
            let health = self.pools[usize::from(server.pool)].shared.health();
            backend.in_use = Some(health.count_connection(usize::from(server.server), ConnectionState::Open));
        }
        let id = self.backends.insert(backend);
        self.pools[usize::from(server.pool)].counters.connects += 1;
        self.actions.push_back(Action::Connect(id, server));
        id
    }

    /// Notes that a connection has been established, and queues its buffered requests for sending.
    pub(crate) fn connected(&mut self, id: BackendId) {
        let Some(backend) = self.backends.get_mut(id) else { return };
        backend.phase = Phase::Up;
        backend.progress = self.now;
        let server = backend.server;
        let is_probe = backend.role == Role::Probe;
        self.server_mut(server).tries_other_protocol &= !is_probe;
        if std::mem::take(&mut self.server_mut(server).lost) {
            // The server may have restarted empty. Invalidate the hot-key cache, so that it does not serve a key that the server has lost.
            self.pools[usize::from(server.pool)].shared.coherence().bump_pool();
        }
        let Some(backend) = self.backends.get_mut(id) else { return };
        if !backend.outgoing.unsent().is_empty() {
            backend.queue_send(id, &mut self.to_backends);
        }
    }

    /// Whether a connection's output buffer can take another request. If not, `client` is woken once the buffer has drained.
    pub(crate) fn has_room(&mut self, backend: BackendId, client: ClientId) -> bool {
        let Some(connection) = self.backends.get_mut(backend) else { return true };
        if connection.outgoing.len() < MAX_ON_THE_WAY {
            return true;
        }
        connection.waiting.push(client);
        self.pools[usize::from(connection.server.pool)].counters.waits_for_room += 1;
        false
    }

    /// Wakes the clients that were blocked by a connection's full output buffer, once that buffer is less than half full.
    fn wake_room_waiters(&mut self, backend: BackendId) {
        let Some(connection) = self.backends.get_mut(backend) else { return };
        if connection.waiting.is_empty() || connection.outgoing.len() >= MAX_ON_THE_WAY / 2 {
            return;
        }
        self.woken.extend(connection.waiting.drain(..));
    }

    /// Queues a request on a connection. `write` appends the request's bytes to the output buffer.
    #[inline]
    pub(crate) fn send(&mut self, backend: BackendId, in_flight: InFlight, write: impl FnOnce(&mut Vec<u8>)) {
        let Some(connection) = self.backends.get_mut(backend) else { return };
        write(connection.outgoing.tail());
        self.post(backend, in_flight);
    }

    /// Adds a request to a connection's in-flight queue. Its bytes must just have been appended to the output buffer.
    pub(crate) fn post(&mut self, backend: BackendId, mut in_flight: InFlight) {
        let Some(connection) = self.backends.get_mut(backend) else { return };
        if !in_flight.is_joined && !matches!(in_flight.owner, Owner::Probe | Owner::Marker) {
            self.pools[usize::from(connection.server.pool)]
                .view
                .status
                .count_request(MemberIndex(connection.server.server));
        }
        in_flight.end = connection.outgoing.end();
        connection.in_flight.push_back(in_flight);
        connection.hot_reads.end_request();
        self.in_flight += 1;
        connection.queue_send(backend, &mut self.to_backends);
    }

    /// Notes that `len` bytes of a connection's output have been written to its socket.
    pub(crate) fn sent(&mut self, id: BackendId, len: usize) {
        let Some(backend) = self.backends.get_mut(id) else { return };
        // Restart the reply timeout while the oldest request is still being sent, because the server cannot answer before it has all of it.
        // Sending later requests does not restart the timeout.
        if len > 0 && backend.in_flight.front().is_some_and(|front| !backend.outgoing.is_sent(front.end)) {
            backend.progress = self.now;
        }
        backend.outgoing.advance(len);
        if backend.role == Role::Upload {
            let sent = backend.outgoing.end() - backend.outgoing.unsent().len() as u64;
            backend.outgoing.answered(sent);
        }
        self.wake_room_waiters(id);
    }

    /// Removes a connection's oldest request, `front`, whose reply is complete. Sends the gets of the same key that were queued behind it.
    pub(crate) fn reply_ends(&mut self, id: BackendId, front: &InFlight) {
        let Some(backend) = self.backends.get_mut(id) else { return };
        self.in_flight -= usize::from(backend.in_flight.pop_front().is_some());
        backend.outgoing.answered(front.end);
        let len = std::mem::take(&mut backend.reply_len);
        let pool = usize::from(backend.server.pool);
        let server = usize::from(backend.server.server);
        let idle = backend.in_flight.is_empty();
        let role = backend.role;
        let uploading = backend.uploader.is_some();
        let is_detached = backend.is_detached;
        let server_id = backend.server;
        let local_pool = &mut self.pools[pool];
        if role != Role::Lingering {
            local_pool.servers[server].failures = 0;
        }
        if front.keys > FEW_KEYS {
            local_pool.servers[server].item_len = Some(len / front.keys as usize);
        }
        if !front.is_joined && !matches!(role, Role::Lingering | Role::Probe) {
            local_pool.view.latencies.took(MemberIndex(server_id.server), self.now.since(front.sent));
        }
        self.send_due_reads(id, front.keys, len);
        match role {
            Role::Upload if idle && !uploading => self.release_upload(id),
            Role::Lingering if idle => _ = self.close(id),
            Role::Shared { .. } if idle && is_detached => self.reuse_detached(id),
            _ => self.wake_room_waiters(id),
        }
    }

    pub(crate) fn server_mut(&mut self, server: ServerId) -> &mut Server {
        &mut self.pools[usize::from(server.pool)].servers[usize::from(server.server)]
    }

    /// Whether `server` is only a placeholder, because the pool's list of servers (for example from DNS) has not been resolved yet.
    pub(crate) fn awaits_servers(&self, server: ServerId) -> bool {
        let servers = &self.pools[usize::from(server.pool)].shared.pool().servers;
        servers[usize::from(server.server)].is_awaited()
    }
}

/// Returns the sequence number of a thread's first write. Fibonacci hashing of `seed` keeps the numbers of different proxies far apart, and
/// the shift keeps the counter from overflowing.
fn first_write_number(seed: u64) -> u64 {
    seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 1
}
