//! The memcached proxy: it accepts TCP clients, and spreads their requests over pools of memcached servers.
//!
//! Each thread has one [`Proxy`], and threads share only [`SharedPool`] and [`SharedRoute`]. The proxy has no sockets and no clock. Its
//! caller, the *shell*, passes in bytes, events and the time, and carries out its [`Action`]s.
//!
//! Four types own the state. Routes call servers and clients, and caches call servers. Nothing calls back.
//!
//! | type | owns |
//! |---|---|
//! | `route::Routes` | routes, and *attempts*: requests that may be retried in another pool |
//! | `cache::Caches` | the values of hot keys |
//! | `servers::Servers` | connections to servers (*backends*), their health, and writes in flight |
//! | `clients::Clients` | clients, and their replies in order |
//!
//! The module `request` moves requests toward servers, and `reply` moves replies back. A request takes two steps: `Proxy::decide` says what
//! happens to each key, and then the decision is carried out. The README follows a multi-get through the code.
//!
//! *The node* is the process that runs the proxy. Several nodes may serve one pool, each with its own cache of hot keys.
//!
//! ```text
//!  Proxy::client_received       lib.rs
//!    Proxy::read_request        request/admit.rs       parses a request, and checks the login and the limits
//!      Proxy::decide            request/decide.rs      picks a cache hit, a shared get, a route's attempt, a server, or an error
//!      Proxy::send_single_key   request/single_key.rs  carries the decision out; `multi_get.rs` does so for several keys
//!  Proxy::backend_received      reply/mod.rs           a reply belongs to the oldest request of its connection
//!    Clients::pass_piece        clients/mod.rs         to the client, or to the merged reply of a multi-get
//!      Client::deliver          clients/client.rs      in the order of the client's requests
//! ```
//!
//! # Calls and actions
//!
//! | the shell | calls |
//! |---|---|
//! | accepted a client | [`client_opened`](Proxy::client_opened) |
//! | may read from a client | [`client_wants`](Proxy::client_wants) for the maximum size, then [`client_received`](Proxy::client_received); at the end of the stream [`postpone_end`](Proxy::postpone_end), and if that returns `false`, [`client_ended`](Proxy::client_ended) |
//! | lost a client | [`client_closed`](Proxy::client_closed) |
//! | begins a step of a connection to a server | [`backend_connecting`](Proxy::backend_connecting) |
//! | connected to a server, or did not | [`backend_connected`](Proxy::backend_connected), [`backend_closed`](Proxy::backend_closed) |
//! | may read from a server | if [`backend_wants`](Proxy::backend_wants): [`backend_received`](Proxy::backend_received), [`backend_closed`](Proxy::backend_closed) |
//! | has handled all that was ready | [`next_action`](Proxy::next_action) until there is none |
//! | has waited for one [`TICK`], or is about to send to a server while [`is_tick_overdue`](Proxy::is_tick_overdue) | [`tick`](Proxy::tick) |
//! | heard that other nodes have dropped keys from their caches | [`leases_returned`](Proxy::leases_returned) |
//! | wants traces of a sample of requests | [`trace`](Proxy::trace) once, then [`next_trace`](Proxy::next_trace) after each run of actions |
//!
//! Because actions run last, the requests of all clients that were ready together reach a server in one write.
//!
//! # Order
//!
//! A client gets its replies in the order of its requests. Each request has a slot in the client's queue. The oldest reply is sent as it
//! arrives, and later ones are buffered. A thread has a few shared connections to each server, its *lanes*. A client always uses the same
//! lane, so a server also executes its requests in order. Quiet requests are sent in their *loud* form, which always gets a reply, and the
//! node hides that reply from the client. So the node learns when each write is done. Concurrent gets of one key may wait and share one
//! request: `servers::sharing` explains how they stay in order.
//!
//! # Bounds
//!
//! | what | bound | beyond it |
//! |---|---|---|
//! | requests of a client without a reply | [`MAX_PIPELINE`] | its next requests are not read |
//! | keys whose values a client waits for | [`FIRST_KEYS`] to [`MAX_KEYS`], or those of one request | its next requests are not read |
//! | unsent output of a client | [`MAX_UNSENT`] | its next requests are not read, and the server's connection is detached (`reply::flow_control`) |
//! | buffered and expected replies of a thread | half of [`MAX_HELD_REPLIES`] | gets with large replies wait, and clients that read nothing are closed (`clients::memory`): `cut_slow` |
//! | buffered replies of a thread | three quarters of [`MAX_HELD_REPLIES`] | servers are read only as fast as clients can take their replies (`reply::early`) |
//! | buffered replies of a thread, if waiting does not help | [`MAX_HELD_REPLIES`] | the client with the most bytes for the longest time is closed: `cut_slow` |
//! | total size of the replies to one shared request | [`MAX_HELD_REPLIES`] | further gets wait for the next request |
//! | keys whose gets are shared, by connection | 1,024 | gets of others are sent one by one |
//! | detached connections, by server | 128 | the client that has read nothing for longest is closed, after a second: `cut_slow` |
//! | unanswered request bytes on a server connection | [`MAX_ON_THE_WAY`] | clients that need the connection are not read |
//! | a value that is held until it has arrived | [`MAX_HELD_VALUE`]; 1 MiB for a conditional write to replicas | a larger one is streamed over a connection of its own |
//! | a get's line that is held until it has arrived | [`MAX_HELD_LINE`] | the keys of a longer one are sent in batches |
//! | requests behind a write that waits for other nodes | 1,024 keys; 1 MiB for 64 clients, 16 KiB for others | later writes wait separately |
//! | uploads of large values, by server | [`MAX_UPLOADS`] | clients with a further upload are not read |
//! | keys fetched from an older pool to fill a newer one | 256, of up to 1 MiB | further keys are misses |
//! | keys fetched from one replica to refill another | 256, of up to 1 MiB | further keys wait until the reply timeout, and are then misses |
//! | keys whose writes the servers of a pool have missed | 65,536 | the server with the most is flushed before it is used again (`servers::missed`) |
//! | unanswered request bytes for a server of a shadow pool | 256 KiB | further requests are not mirrored: `shadow_dropped` |
//!
//! The limits that operators configure for each pool are in [`limits`].
//!
//! While the thread has memory, a slow client delays no other. A client that does not read its replies gets a server connection to itself:
//! see `reply::flow_control`. So does a client that sends a large value: see `request::upload`.
//!
//! # Failures
//!
//! A server has failed if it is unreachable, times out, sends a malformed reply, or closes a connection with requests on it. Those requests
//! get `SERVER_ERROR` (binary: status 0x86). After a close, unsent requests and unanswered reads are retried on a new connection instead.
//! One thread probes each server at jittered intervals, over a separate connection. A server that refuses connections is down at once, and
//! any other after the configured number of consecutive failures. That number also ejects it, if `auto_eject` is set. A successful probe
//! brings it back, after a flush if the pool has `flush_on_return`. While a server accepts connections but answers no probe, its requests
//! fail at once. A multi-get still returns the values of the other servers, and [`MissOnError`](limits::MissOnError) says whether the
//! failed keys are reported as missing.
//!
//! A delay of the thread itself does not count against a server. The reply timeout starts when the request has been sent, and excludes
//! stalls of the thread: see `servers::stall`.
//!
//! If a [`route`] has several pools for a key, a failed request is tried in the next pool before its client gets an error.
//!
//! A write that has waited in the node is refused if its client may have timed out: see `clients::late_writes`.
//!
//! A timed-out connection with writes on it *lingers*: it stays open, unused, until the server answers them or closes it. The key of a write
//! is not cached as long as the server may still execute that write. A write that the server has not received dies with its request: see
//! `servers::reset`.

mod binary;
mod buffer;
mod cache;
mod client_request;
mod clients;
mod counters;
mod failure;
mod frontend;
pub mod handover;
mod in_flight;
mod latency;
pub mod limits;
mod offers;
pub mod pool;
mod quiet;
mod reply;
mod request;
pub mod route;
mod servers;
mod token;
pub mod trace;

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use memcached_bridge::members::Change;
use memcached_bridge::protocol::Protocol;
use node_part::limits::TokenBucket;

use cache::Caches;
use clients::client::{Client, InputState, Wait};
use clients::{Clients, CloseReason, ClosedClient};
use reply::flow_control::FlowControl;
use request::announced::Announcements;
use request::multi_get::MultiGet;
use route::{LocalRoute, Router, Routes};
use servers::Servers;
use servers::backend::Phase;

pub use clients::client::{ClientId, MAX_SLICES, Transmit};
pub use clients::late_writes::Arrival;
pub use counters::{Outcome, ProxyCounters, RequestCounts};
pub use frontend::FrontendId;
pub use latency::{Latencies, Latency};
pub use pool::{Pool, SharedPool, ThreadView};
pub use route::SharedRoute;
pub use servers::backend::{BackendId, ServerId};
pub use servers::ending::LoginRefusal;
pub use servers::health::Health;

/// The interval at which to call [`Proxy::tick`]. If a call comes late, the proxy assumes that its own thread was stalled.
pub const TICK: Duration = Duration::from_millis(20);
/// Maximum number of a client's requests that wait for their replies.
pub const MAX_PIPELINE: usize = 1024;
/// Maximum number of keys that a client may have in unanswered gets. At this limit, its next requests are not read.
pub const MAX_KEYS: u32 = 64;
/// The number of keys that a new or slow client may have in unanswered gets. Each reply raises this limit by one, up to [`MAX_KEYS`].
pub const FIRST_KEYS: u32 = 8;
/// Maximum size of a client's unsent output, in bytes. It is smaller in tests, so that the simulation reaches it.
pub const MAX_UNSENT: usize = if cfg!(test) { 64 << 10 } else { 1 << 20 };
/// Maximum size of the unsent and unanswered requests on one server connection, in bytes.
pub const MAX_ON_THE_WAY: usize = 4 << 20;
/// Maximum size in bytes of a value that is buffered until it is complete, including its line end. A larger value is streamed.
pub const MAX_HELD_VALUE: usize = 64 << 10;
/// Maximum size in bytes of a get's line that is buffered until it is complete. The keys of a longer line are sent in batches.
pub const MAX_HELD_LINE: usize = 64 << 10;
/// Maximum number of large values that a thread streams to one server at a time. Each of these uploads has a connection to itself.
pub const MAX_UPLOADS: usize = 16;
/// Maximum total size of the replies that a thread buffers for its clients, in bytes.
pub const MAX_HELD_REPLIES: usize = if cfg!(test) { 32 << 20 } else { 256 << 20 };
/// Maximum total bytes that a thread reads ahead from clients whose requests have to wait. Each client's normal input buffer is extra.
pub const MAX_HELD_REQUESTS: usize =
    clients::lookahead::MAX_LONG_READERS * clients::lookahead::MAX_READ_AHEAD;
/// The default for how long a client may leave a reply unread or a request unfinished.
pub const MAX_STALL: Duration = Duration::from_secs(60);

/// Returns the maximum bytes of replies that a thread buffers: [`MAX_HELD_REPLIES`], or less if the process has a memory limit.
pub fn max_held_replies() -> usize {
    node_budget::limit::capped(MAX_HELD_REPLIES as u64, 16) as usize
}
/// The size in bytes from which a value counts as large. Gets of large values are delayed while the thread is short of memory.
const LARGE_REPLY: usize = 16 << 10;
/// How long a client may leave its replies unread before it is disconnected, if other clients need its memory or its server connection.
const MAX_UNREAD: Duration = Duration::from_secs(1);
/// Maximum number of shared connections from a thread to one server of a pool.
pub const MAX_LANES: u8 = 64;
/// Maximum number of bytes in one read from a client.
const READ_BYTES: usize = 16 << 10;
/// Maximum number of bytes in one read from a client that is sending a large value.
const READ_VALUE_BYTES: usize = 128 << 10;

/// An I/O task that the proxy asks of its caller (the *shell*), which owns the sockets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send [`client_output`](Proxy::client_output), and call [`client_sent`](Proxy::client_sent). If the socket blocks, send the rest when
    /// it is writable again.
    SendToClient(ClientId),
    /// Send [`backend_output`](Proxy::backend_output) to a server, and call [`backend_sent`](Proxy::backend_sent).
    SendToBackend(BackendId),
    /// Resume reading from a client that had to wait.
    ReadClient(ClientId),
    /// Resume reading from a server connection that was paused.
    ReadBackend(BackendId),
    /// Close the client's connection; the proxy has forgotten it.
    CloseClient(ClientId),
    /// Move an idle client to the proxy that replaces this one in a reload, by calling [`hand_over`](Proxy::hand_over).
    HandOver(ClientId),
    /// Reset a server connection, so that the kernel discards what it has not delivered, or cancel the attempt to open it. It may be gone already.
    CloseBackend(BackendId),
    /// Connect to a server.
    Connect(BackendId, ServerId),
    /// Log that a server is down for this reason, or up again (`None`). Only one thread reports each change.
    Health(ServerId, Option<Arc<str>>),
    /// Log that a server was ejected from its pool's ring, or has rejoined it. The change applies to all threads.
    Changed {
        /// The pool's index.
        pool: u16,
        /// The server, and whether it was ejected or has returned.
        change: Change,
    },
}

/// One thread's proxy. It serves the clients of a set of pools and routes, and does no I/O itself.
#[derive(Debug)]
pub struct Proxy {
    clients: Clients,
    servers: Servers,
    caches: Caches,
    routes: Routes,
    announcements: Announcements,
    /// The state of the multi-get that is being sent. It is stored here so that its allocations are reused.
    multi_get: MultiGet,
    /// When the next tick is due. The first is due at once.
    next_tick: Nanos,
}

impl Proxy {
    /// Creates the proxy for the thread with index `thread`. `seed` determines the jitter of probes and the ids under which writes are
    /// tracked, so it must differ between all proxies of a pool.
    ///
    /// # Panics
    /// If a pool was made for fewer threads.
    pub fn new(pools: Vec<Arc<SharedPool>>, thread: u16, seed: u64) -> Self {
        let servers = Servers::new(pools, thread, seed);
        Self {
            clients: Clients::new(servers.pools.iter().map(|pool| Arc::clone(&pool.view.requests)).collect()),
            caches: Caches::new(&servers.pools),
            routes: Routes::default(),
            announcements: Announcements::new(&servers),
            multi_get: MultiGet::default(),
            next_tick: Nanos(0),
            servers,
        }
    }

    /// Registers a client that has connected to a pool or a route, and returns its id.
    pub fn client_opened(&mut self, frontend: impl Into<FrontendId>, now: Nanos) -> ClientId {
        self.set_time(now);
        let (pool, route, frontend) = match frontend.into() {
            FrontendId::Pool(pool) => (pool, None, self.servers.pools[usize::from(pool)].shared.frontend()),
            FrontendId::Route(route) => {
                let shared = &self.routes.table[usize::from(route)].shared;
                (shared.default_pool(), Some(route), shared.frontend())
            }
        };
        let frontend = Arc::clone(frontend);
        let local_pool = &mut self.servers.pools[usize::from(pool)];
        local_pool.counters.clients_opened += 1;
        // A lane selects one of the shared connections to each server. A route's pools may have different numbers of lanes, so each pool
        // takes the client's lane modulo its own number.
        let lanes = if route.is_some() { MAX_LANES } else { local_pool.shared.pool().lanes };
        let lane = (local_pool.clients % u32::from(lanes)) as u8;
        local_pool.clients = local_pool.clients.wrapping_add(1);
        self.clients.table.insert(Client::new(pool, route, frontend, lane, now))
    }

    /// Returns the maximum number of bytes to read from a client. If it is 0, wait for [`Action::ReadClient`].
    pub fn client_wants(&self, id: ClientId) -> usize {
        match self.clients.get(id) {
            Some(client) if client.ending || self.clients.leaves_requests(client.input_state) => 0,
            Some(client) if client.wait != Wait::No => client.read_ahead().min(READ_VALUE_BYTES),
            Some(client) => match client.input_state {
                InputState::Requests if client.needed_len == 0 => READ_BYTES,
                _ => READ_VALUE_BYTES,
            },
            None => 0,
        }
    }

    /// Executes the requests in `bytes`, which were read from a client. Incomplete or blocked requests are buffered.
    pub fn client_received(&mut self, id: ClientId, bytes: &[u8], now: Nanos, sink: &mut dyn Transmit) {
        self.set_time(now);
        if !self.clients.check_arrival(id, bytes.len(), sink) {
            self.clients.disconnect(id, None);
            return self.settle(sink);
        }
        let Some(client) = self.clients.get_mut(id) else { return };
        client.received(bytes.len(), now);
        let local_pool = &mut self.servers.pools[usize::from(client.pool)];
        local_pool.counters.bytes_from_clients += bytes.len() as u64;
        match client.route {
            None => local_pool.adopt_ring(),
            Some(route) => self.routes.table[usize::from(route)].adopt_rings(&mut self.servers.pools),
        }
        if client.input.is_empty() {
            let done = self.read_requests(id, bytes, sink);
            self.clients.buffer_input(id, &bytes[done..]);
        } else {
            client.input.extend_from_slice(bytes);
            self.read_buffered(id, sink);
        }
        if self.clients.context.retired {
            self.clients.context.finished.push(id);
        }
        self.settle(sink);
    }

    /// Call this when a read from the client fails or finds the end of the stream. Returns `true` if requests that were read earlier still
    /// wait to be executed. The caller must then ignore the error or the end, and read again after [`Action::ReadClient`].
    pub fn postpone_end(&mut self, id: ClientId, now: Nanos) -> bool {
        let Some(client) = self.clients.get_mut(id) else { return false };
        client.write_timer.note_end(now);
        client.wait != Wait::No
    }

    /// Notes that a client has sent its last byte. Its pending requests are answered, and then its connection is closed.
    pub fn client_ended(&mut self, id: ClientId, now: Nanos) {
        self.set_time(now);
        match self.clients.get(id).map(|client| client.input_state) {
            // The value that the client was uploading will never be complete.
            Some(InputState::Value { .. }) => self.clients.disconnect(id, None),
            _ => self.clients.end(id),
        }
        self.clients.close_finished();
        self.count_closed();
    }

    /// Forgets a client whose connection has been closed or reset.
    pub fn client_closed(&mut self, id: ClientId, now: Nanos) {
        self.set_time(now);
        self.clients.remove(id, None);
        self.count_closed();
    }

    /// Returns the bytes that are ready to be sent to a client.
    pub fn client_output(&self, id: ClientId) -> &[u8] {
        self.clients.get(id).map_or(&[], Client::unsent)
    }

    /// Notes that the first `len` bytes of [`client_output`](Self::client_output) have been sent.
    pub fn client_sent(&mut self, id: ClientId, len: usize, now: Nanos, sink: &mut dyn Transmit) {
        self.set_time(now);
        let Some(client) = self.clients.table.get_mut(id) else { return };
        client.sent(id, len, now, &mut self.clients.context);
        self.settle(sink);
    }

    /// Returns the next bytes to send to a server. More may follow once these are sent.
    pub fn backend_output(&self, id: BackendId) -> Cow<'_, [u8]> {
        match self.servers.backends.get(id) {
            Some(backend) if backend.phase == Phase::Up && backend.reset.is_none() => {
                backend.outgoing.unsent()
            }
            _ => Cow::Borrowed(&[]),
        }
    }

    /// Notes that the first `len` bytes of [`backend_output`](Self::backend_output) have been sent.
    pub fn backend_sent(&mut self, id: BackendId, len: usize, now: Nanos, sink: &mut dyn Transmit) {
        self.set_time(now);
        self.servers.sent(id, len);
        self.settle(sink);
    }

    /// Returns the next I/O task for the caller, or `None` if there is nothing to do.
    pub fn next_action(&mut self) -> Option<Action> {
        self.servers.next_action().or_else(|| self.clients.next_action())
    }

    /// Call this when other nodes have dropped keys from their caches. Retries the writes that waited for that. Also fetches the hot keys
    /// that this node has been asked to fetch for other nodes' caches.
    pub fn leases_returned(&mut self, now: Nanos, sink: &mut dyn Transmit) {
        self.set_time(now);
        self.clients.wake_lease_waiters();
        if !self.clients.context.retired {
            self.caches.fill_ordered(&mut self.servers);
        }
        self.settle(sink);
    }

    /// Begins a graceful shutdown. Idle clients are closed now, and others after their last pending reply.
    pub fn drain(&mut self, now: Nanos) {
        self.set_time(now);
        self.clients.context.draining = true;
        self.clients.close_idle();
        self.count_closed();
    }

    /// Returns the number of requests that servers have not answered yet.
    pub fn in_flight(&self) -> usize {
        self.servers.in_flight
    }

    /// Returns the number of connected clients.
    pub fn clients(&self) -> usize {
        self.clients.table.len()
    }

    /// Returns whether the thread has stalled since the last tick. Call [`tick`](Self::tick) before anything is sent to a server then, so
    /// that no write leaves late.
    pub fn is_tick_overdue(&self, now: Nanos) -> bool {
        now.since(self.next_tick) >= clients::late_writes::MIN_CLIENT_TIMEOUT
    }

    /// Returns the number of bytes on a server connection that are unsent or unanswered.
    pub fn backend_backlog(&self, id: BackendId) -> usize {
        self.servers.backends.get(id).map_or(0, |backend| backend.outgoing.len())
    }

    /// Runs the periodic work: it checks timeouts, sends probes, ages the hot keys and publishes the counters.
    pub fn tick(&mut self, now: Nanos, sink: &mut dyn Transmit) {
        self.set_time(now);
        debug_assert_eq!(
            self.servers.in_flight,
            self.servers.backends.values().map(|connection| connection.in_flight.len()).sum::<usize>()
        );
        // Count at most one tick against clients that do not read. If this tick is late, the thread was stalled, which is not their fault.
        self.clients.disconnect_non_readers(TICK.saturating_sub(self.next_tick.since(now)));
        self.clients.recheck_memory_waiters();
        if self.clients.has_ample_memory() {
            self.servers.large_keys.clear();
        }
        self.clients.check_stall(sink);
        self.check_backends(sink);
        self.clients.disconnect_stalled();
        if self.clients.context.draining {
            self.clients.close_idle();
        }
        self.count_closed();
        self.clients.wake_lease_waiters();
        for pool in 0..self.servers.pools.len() {
            if !self.clients.context.retired {
                self.servers.send_repairs(pool);
                self.servers.watch(pool);
                self.servers.renew_marker(pool);
                token::give_back_unclaimed(&mut self.servers, pool);
            }
            let local_pool = &mut self.servers.pools[pool];
            local_pool.adopt_ring();
            self.caches.tick(pool, local_pool, now);
            local_pool.counters.misses_on_error = self.clients.context.misses_on_error[pool];
            local_pool.counters.client_failures = self.clients.context.failures[pool];
            local_pool.view.counters.publish(&local_pool.counters);
        }
        self.routes.settle_doubts(&mut self.servers);
        self.routes.table.iter().for_each(LocalRoute::publish);
        self.settle(sink);
    }

    /// Resumes all work that no longer has to wait: clients, server connections, and copies of missing keys between replicas (refills). Most
    /// event handlers end with this call.
    fn settle(&mut self, sink: &mut dyn Transmit) {
        self.clients.check_stall(sink);
        self.clients.limit_held();
        loop {
            self.count_closed();
            if let Some(id) = self.servers.woken.pop_front() {
                self.clients.wake(id, Wait::Capacity);
            } else if let Some(id) = self.clients.context.released.pop() {
                self.resume_backend(id, sink);
            } else if let Some(id) = self.clients.context.resumable.pop_front() {
                self.resume_client(id, sink);
            } else if self.routes.refills.is_due(self.servers.now) {
                self.router(sink).begin_refill();
            } else if !self.flow_control().resume_early() && !self.clients.resume_memory_waiter(sink) {
                break;
            }
        }
        if !self.clients.context.tracer.is_idle() {
            self.clients.context.tracer.settle(self.servers.now);
        }
        self.clients.close_finished();
        self.count_closed();
    }

    /// Notes that the next step of connecting to a server begins, such as the TLS handshake. The connect timeout restarts for each step.
    pub fn backend_connecting(&mut self, id: BackendId, now: Nanos) {
        if let Some(backend) = self.servers.backends.get_mut(id) {
            backend.phase = Phase::Connecting(now);
        }
    }

    /// Notes that a server connection has been established.
    pub fn backend_connected(&mut self, id: BackendId, now: Nanos) {
        self.set_time(now);
        self.servers.connected(id);
    }

    /// Drops the state of all server connections. Call this after closing their sockets, when this proxy will not be used again.
    pub fn forget_servers(&mut self) {
        // Other proxies delay the `flush_all` of a recovered server until no connection to it is left, so these must stop counting.
        self.servers.backends.clear();
        self.servers.in_flight = 0;
    }

    /// Returns the protocol of a server connection, or `None` if the proxy has already closed it.
    pub fn backend_protocol(&self, id: BackendId) -> Option<Protocol> {
        self.servers.backends.get(id).map(|backend| backend.protocol)
    }

    /// Adds `routes`, whose destinations are pools of this proxy.
    ///
    /// # Panics
    /// If a route names a pool that this proxy does not have, or if the route was made for fewer threads.
    #[must_use]
    pub fn with_routes(mut self, routes: Vec<Arc<SharedRoute>>) -> Self {
        let pools = self.servers.pools.len();
        let leads_nowhere =
            |route: &Arc<SharedRoute>| route.all().iter().any(|pool| usize::from(*pool) >= pools);
        assert!(!routes.iter().any(leads_nowhere), "a route leads to a pool that is not there");
        let local_route = |shared| LocalRoute::new(shared, self.servers.thread, &self.servers.pools);
        self.routes.table = routes.into_iter().map(local_route).collect();
        self
    }

    /// Sets the rate limiter of a client, or removes it with `None`. Several connections from one address may share a limiter.
    pub fn limit_client(&mut self, id: ClientId, bucket: Option<Arc<TokenBucket>>) {
        if let Some(client) = self.clients.get_mut(id) {
            client.bucket = bucket;
        }
    }

    /// Updates the counters for clients that have been closed, and closes the server connections over which they were streaming a value.
    #[inline]
    fn count_closed(&mut self) {
        while let Some(ClosedClient { pool, reason, uploads }) = self.clients.closed.pop() {
            let counters = &mut self.servers.pools[usize::from(pool)].counters;
            counters.clients_closed += 1;
            match reason {
                Some(CloseReason::Slow) => counters.cut_slow += 1,
                Some(CloseReason::Stalled) => counters.cut_stalled += 1,
                Some(CloseReason::HalfReply) => counters.cut_half_reply += 1,
                None => {}
            }
            uploads.into_iter().for_each(|backend| self.servers.abandon(backend));
        }
    }

    fn set_time(&mut self, now: Nanos) {
        self.servers.now = now;
        self.clients.set_time(now);
    }

    fn flow_control(&mut self) -> FlowControl<'_> {
        FlowControl { routes: &mut self.routes, servers: &mut self.servers, clients: &mut self.clients }
    }

    fn router<'a>(&'a mut self, sink: &'a mut dyn Transmit) -> Router<'a> {
        Router { routes: &mut self.routes, servers: &mut self.servers, clients: &mut self.clients, sink }
    }
}
