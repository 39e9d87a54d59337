//! memcached's address for a fleet: clients' TCP connections on one side, pools of memcached servers on the other.
//!
//! A [`Proxy`] is all of it for one thread; threads share nothing but [`SharedPool`]. It has no sockets and no clock: the
//! shell hands it bytes, events and the time, and carries out its [`Action`]s.
//!
//! Four types own its state. Routes call the other three, and caches call the servers. Nothing calls back.
//!
//! | type | owns |
//! |---|---|
//! | `route::Routes` | routes, and requests that may be asked of another pool |
//! | `cache::Caches` | the values of hot keys |
//! | `servers::Servers` | connections to servers, their health, and writes in flight |
//! | `clients::Clients` | clients, and their replies in order |
//!
//! The proxy carries values between them: `request` toward servers, and `reply` back. For rarer work it lends them to `Router`,
//! `Broadcast` or `Apart`, which cannot call the proxy. This is the way of a get that misses the cache:
//!
//! ```text
//!  Proxy::client_received          lib.rs
//!    read_request, ask_one         request/mod.rs      several keys, large values and whole pools branch off here
//!      Caches::look                cache.rs
//!      Servers::lane_of            servers/mod.rs      the ring names a server
//!      Servers::send_read          servers/sharing.rs  gets of a hot key wait here, and share the next request
//!        Asked::push               asked.rs
//!  Proxy::backend_received         reply/mod.rs        the oldest request of the connection owns the reply
//!    Clients::pass_piece           clients/mod.rs
//!      Client::deliver             clients/client.rs   in the order of the client's requests
//! ```
//!
//! # Calls and actions
//!
//! | the shell | calls |
//! |---|---|
//! | accepted a client | [`client_opened`](Proxy::client_opened) |
//! | may read from a client | [`client_wants`](Proxy::client_wants) bytes at most, then [`client_received`](Proxy::client_received); at the end of the stream [`postpone_end`](Proxy::postpone_end), and if that declines [`client_ended`](Proxy::client_ended) |
//! | lost a client | [`client_closed`](Proxy::client_closed) |
//! | begins a step of a connection to a server | [`backend_connecting`](Proxy::backend_connecting) |
//! | connected to a server, or did not | [`backend_connected`](Proxy::backend_connected), [`backend_closed`](Proxy::backend_closed) |
//! | may read from a server | if [`backend_wants`](Proxy::backend_wants): [`backend_received`](Proxy::backend_received), [`backend_closed`](Proxy::backend_closed) |
//! | has handled all that was ready | [`next_action`](Proxy::next_action) until there is none |
//! | has waited for one [`TICK`] | [`tick`](Proxy::tick) |
//! | heard that other nodes have given keys up | [`leases_returned`](Proxy::leases_returned) |
//! | wants to know what became of a sample of requests | [`trace`](Proxy::trace) before, [`next_trace`](Proxy::next_trace) when it has no more actions |
//!
//! Requests of all clients that were ready together thus leave for a server in one write.
//!
//! # Order
//!
//! A client's replies leave in the order of its requests. Each request has a place in the client's queue; bytes of the
//! foremost reply go out as they come, those of others are held. A client keeps to one connection of each server, so
//! that its requests are also carried out in their order. Every request to a server has exactly one reply: quiet forms
//! are sent as their loud ones, and the node keeps from the client what it did not ask for. So the node also learns when
//! each write is done. Gets of a hot key may wait in the node and share a request; `servers::sharing` says how they keep their order.
//!
//! # Bounds
//!
//! | what | bound | beyond it |
//! |---|---|---|
//! | requests of a client without a reply | [`MAX_PIPELINE`] | its next ones are not read |
//! | keys whose values a client waits for | [`FIRST_KEYS`] to [`MAX_KEYS`], or those of one request | its next requests are not read |
//! | bytes that wait for a client | [`MAX_UNSENT`] | its next requests are not read, and the server's connection is set apart (`apart`) |
//! | bytes that wait for all clients of a thread | half of [`MAX_HELD_REPLIES`] | gets of large values wait, and clients that take nothing are closed (`clients::memory`): `cut_slow` |
//! | the same, if waiting does not help | [`MAX_HELD_REPLIES`] | the client with the most bytes for the longest time is closed: `cut_slow` |
//! | replies to the gets that share one request | [`MAX_HELD_REPLIES`] | the others wait for the next request |
//! | keys whose gets are shared, by connection | 1,024 | gets of others are sent one by one |
//! | connections that are set apart, by server | 128 | the client that has stood still for longest is closed, after a second: `cut_slow` |
//! | bytes on their way to a server on a connection | [`MAX_ON_THE_WAY`] | clients that want it are not read |
//! | a value that is held until it has arrived | [`MAX_HELD_VALUE`]; 1 MiB for a conditional write to replicas | a larger one is streamed over a connection of its own |
//! | a line of gets that is held until it has arrived | [`MAX_HELD_LINE`] | the keys of a longer one are asked for part by part |
//! | requests behind a write that waits for other nodes | 1,024 reserved keys; 1 MiB for 64 clients, 16 KiB for others | later keys are recalled when the next write waits |
//! | connections with a value under way, by server | [`MAX_UPLOADS`] | clients with one more are not read |
//! | keys fetched from an older pool to fill a newer one | 256, of up to 1 MiB | others are missed |
//! | keys fetched from one replica to refill another | 256, of up to 1 MiB | others wait for as long as a reply may take, and are then missed |
//! | bytes on their way to a server of a shadow | 256 KiB | not sent: `shadow_dropped` |
//!
//! What operators limit besides, pool by pool, is in [`limits`].
//!
//! While the thread has memory, no client waits for another one that reads or sends slowly. A client that does not take its replies gets a server's
//! connection to itself: see `apart`. So does a client that sends a large value: see `upload`.
//!
//! # Failures
//!
//! A server that does not answer in time, closes a connection with requests on it, sends what cannot be the reply to a request or
//! cannot be reached has failed.
//! Its requests get `SERVER_ERROR` (binary: status 0x86), but for those that had not been sent and reads that had no part
//! of their reply: these are asked once more on a new connection. So a connection that the server closed while nobody used it fails
//! no request. One thread probes each server, with a jittered pause, over a connection of its own. A server that takes no
//! connection is down at once, any other after so many failures in a row; after so many it is also ejected, if it may be. An
//! answered probe brings it back, or the flush after it if the pool has `flush_on_return`. While a server takes connections but answers no
//! probe, requests for it fail at once. A multi-get has the values of the other servers, and
//! [`MissOnError`](limits::MissOnError) says whether the failed keys are reported as missing.
//!
//! The thread's own delay does not count against a server. The wait for a reply begins when the request has left, and leaves out a stall of
//! the thread: see `servers::stall`.
//!
//! Requests of a [`route`] whose key several pools may have are asked of the next one before their client is told.
//!
//! A write that has waited in the node is refused if its client may have gone on without it: see `clients::hold`.
//!
//! A connection that was given up with writes on it stays open, unused, until they are answered or the server
//! closes it: as long as one of them may still be carried out its key is not cached.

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
pub use clients::late_writes::MIN_CLIENT_TIMEOUT;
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
/// Requests of a client that may wait for their replies.
pub const MAX_PIPELINE: usize = 1024;
/// Keys whose values a client may wait for. With more its next requests are not read.
pub const MAX_KEYS: u32 = 64;
/// The same for a client that has just come or does not take its replies. One more is allowed with each reply.
pub const FIRST_KEYS: u32 = 8;
/// Bytes that may wait for a client to take them. Fewer in tests, so that the simulation gets there.
pub const MAX_UNSENT: usize = if cfg!(test) { 64 << 10 } else { 1 << 20 };
/// Bytes that may be on their way to a server on one connection, those it has not answered included.
pub const MAX_ON_THE_WAY: usize = 4 << 20;
/// Bytes of a value, its line end included, that are held until all of it has come.
pub const MAX_HELD_VALUE: usize = 64 << 10;
/// Bytes of a line with keys that are held until all of it has come.
pub const MAX_HELD_LINE: usize = 64 << 10;
/// Requests on their way to a server over connections of their own.
pub const MAX_UPLOADS: usize = 16;
/// Bytes that are held for all clients of a thread.
pub const MAX_HELD_REPLIES: usize = if cfg!(test) { 32 << 20 } else { 256 << 20 };
/// Maximum bytes of pipelines and large values that a thread buffers for its clients, beyond the usual input of each.
pub const MAX_HELD_REQUESTS: usize =
    clients::lookahead::MAX_LONG_READERS * clients::lookahead::MAX_READ_AHEAD;
/// How long a client may leave its replies, or a request that it has begun to send, where they are, unless told.
pub const MAX_STALL: Duration = Duration::from_secs(60);

/// Returns [`MAX_HELD_REPLIES`], or less under a memory limit.
pub fn max_held_replies() -> usize {
    node_budget::limit::capped(MAX_HELD_REPLIES as u64, 16) as usize
}
/// Minimum size in bytes of a reply that waits while the thread is short of memory.
const LARGE_REPLY: usize = 16 << 10;
/// How long a client may take nothing while others need its memory or its server connection.
const MAX_STILL: Duration = Duration::from_secs(1);
/// Connections of a thread to a server of a pool, at most.
pub const MAX_LANES: u8 = 64;
/// Bytes that are read from a client at a time.
const READ_BYTES: usize = 16 << 10;
/// The same while a large value comes.
const READ_VALUE_BYTES: usize = 128 << 10;

/// What the shell has to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send [`client_output`](Proxy::client_output) and report it to [`client_sent`](Proxy::client_sent). What does not go at once
    /// is to be sent when it does.
    SendToClient(ClientId),
    /// The same to a server: [`backend_output`](Proxy::backend_output), [`backend_sent`](Proxy::backend_sent).
    SendToBackend(BackendId),
    /// Read from the client again, which had to wait.
    ReadClient(ClientId),
    /// Read from the server again, which had to wait.
    ReadBackend(BackendId),
    /// Close the client's connection; the proxy has forgotten it.
    CloseClient(ClientId),
    /// This proxy has [retired](Proxy::retire), and nothing of the client's is under way: [`hand_over`](Proxy::hand_over).
    HandOver(ClientId),
    /// Close the connection to a server, or stop trying; the proxy has forgotten it.
    CloseBackend(BackendId),
    /// Connect to a server.
    Connect(BackendId, ServerId),
    /// A server is down, and why, or up again (`None`). One thread says so for all. For the log.
    Health(ServerId, Option<Arc<str>>),
    /// A server was ejected, or has its keys again, in all threads. For the log.
    Changed {
        /// The pool's index.
        pool: u16,
        /// What happened.
        change: Change,
    },
}

/// One thread's proxy for some pools.
#[derive(Debug)]
pub struct Proxy {
    clients: Clients,
    servers: Servers,
    caches: Caches,
    routes: Routes,
    announcements: Announcements,
    /// The request that is being read, if it is for several keys.
    multi_get: MultiGet,
    /// When the next tick is due. The first is due at once.
    next_tick: Nanos,
}

impl Proxy {
    /// The proxy of thread `thread` of those that `pools` were made for. `seed` keys its jitter and the ids of its writes: no
    /// two proxies of a pool may have the same.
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

    /// A client has connected at `frontend`: a pool's index, or a route.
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
        // A route's other pools may have more connections, or fewer.
        let lanes = if route.is_some() { MAX_LANES } else { local_pool.shared.pool().lanes };
        let lane = (local_pool.clients % u32::from(lanes)) as u8;
        local_pool.clients = local_pool.clients.wrapping_add(1);
        self.clients.table.insert(Client::new(pool, route, frontend, lane, now))
    }

    /// How many bytes to read from the client at most; 0 if none before [`Action::ReadClient`].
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

    /// `bytes` came from the client.
    pub fn client_received(&mut self, id: ClientId, bytes: &[u8], now: Nanos, sink: &mut dyn Transmit) {
        self.set_time(now);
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

    /// Call this when a read from the client fails or finds the end of the stream. Returns `true` if earlier requests still wait.
    /// The shell must then ignore the result, and read again after [`Action::ReadClient`].
    pub fn postpone_end(&mut self, id: ClientId, now: Nanos) -> bool {
        let Some(client) = self.clients.get_mut(id) else { return false };
        client.write_timer.note_end(now);
        client.wait != Wait::No
    }

    /// Notes that a new client gave up before it was accepted: it closed at least [`MIN_CLIENT_TIMEOUT`] after its last request.
    pub fn client_gave_up(&mut self, id: ClientId) {
        if let Some(client) = self.clients.get_mut(id) {
            client.write_timer.has_given_up = true;
        }
    }

    /// The client will send nothing more. What it asked for is answered, then its connection is closed.
    pub fn client_ended(&mut self, id: ClientId, now: Nanos) {
        self.set_time(now);
        match self.clients.get(id).map(|client| client.input_state) {
            // What it was sending has no end.
            Some(InputState::Value { .. }) => self.clients.disconnect(id, None),
            _ => self.clients.end(id),
        }
        self.clients.close_finished();
        self.count_closed();
    }

    /// The client's connection is gone.
    pub fn client_closed(&mut self, id: ClientId, now: Nanos) {
        self.set_time(now);
        self.clients.remove(id, None);
        self.count_closed();
    }

    /// What is to be sent to the client.
    pub fn client_output(&self, id: ClientId) -> &[u8] {
        self.clients.get(id).map_or(&[], Client::unsent)
    }

    /// The first `len` bytes of it were sent.
    pub fn client_sent(&mut self, id: ClientId, len: usize, now: Nanos, sink: &mut dyn Transmit) {
        self.set_time(now);
        let Some(client) = self.clients.table.get_mut(id) else { return };
        client.sent(id, len, now, &mut self.clients.context);
        self.settle(sink);
    }

    /// The next bytes for the server. More may follow once these are sent.
    pub fn backend_output(&self, id: BackendId) -> &[u8] {
        match self.servers.backends.get(id) {
            Some(backend) if !matches!(backend.phase, Phase::Connecting(_)) => backend.outgoing.unsent(),
            _ => &[],
        }
    }

    /// The first `len` bytes of it were sent.
    pub fn backend_sent(&mut self, id: BackendId, len: usize, now: Nanos, sink: &mut dyn Transmit) {
        self.set_time(now);
        self.servers.sent(id, len);
        self.settle(sink);
    }

    /// What is to be done next.
    pub fn next_action(&mut self) -> Option<Action> {
        self.servers.next_action().or_else(|| self.clients.next_action())
    }

    /// Other nodes have given keys up, or may have: clients that waited for that go on. Also fetches the keys that other nodes wait for.
    pub fn leases_returned(&mut self, now: Nanos, sink: &mut dyn Transmit) {
        self.set_time(now);
        self.clients.wake_lease_waiters();
        if !self.clients.context.retired {
            self.caches.fill_ordered(&mut self.servers);
        }
        self.settle(sink);
    }

    /// No more clients will come: those that are idle are closed, others when what they have begun is done.
    pub fn drain(&mut self, now: Nanos) {
        self.set_time(now);
        self.clients.context.draining = true;
        self.clients.close_idle();
        self.count_closed();
    }

    /// Requests that servers have not answered yet.
    pub fn in_flight(&self) -> usize {
        self.servers.in_flight
    }

    /// Clients that are connected.
    pub fn clients(&self) -> usize {
        self.clients.table.len()
    }

    /// Does what is due at `now`: deadlines, probes, ejections, the hot keys' window; publishes the counters.
    pub fn tick(&mut self, now: Nanos, sink: &mut dyn Transmit) {
        self.set_time(now);
        debug_assert_eq!(
            self.servers.in_flight,
            self.servers.backends.values().map(|connection| connection.in_flight.len()).sum::<usize>()
        );
        // A stall of the thread does not count against its clients, so at most one tick has elapsed.
        self.clients.disconnect_non_readers(TICK.saturating_sub(self.next_tick.since(now)));
        self.clients.recheck_deferred();
        if self.clients.has_ample_memory() {
            self.servers.large_keys.clear();
        }
        self.check_backends(sink);
        self.clients.disconnect_stalled();
        if self.clients.context.draining {
            self.clients.close_idle();
        }
        self.count_closed();
        self.clients.wake_lease_waiters();
        for pool in 0..self.servers.pools.len() {
            if !self.clients.context.retired {
                self.servers.watch(pool);
                self.servers.renew_marker(pool);
                token::give_back_unclaimed(&mut self.servers, pool);
            }
            let local_pool = &mut self.servers.pools[pool];
            local_pool.adopt_ring();
            self.caches.tick(pool, local_pool, now);
            local_pool.counters.misses_on_error = self.clients.context.misses_on_error[pool];
            local_pool.view.counters.publish(&local_pool.counters);
        }
        self.routes.settle_doubts(&mut self.servers);
        self.routes.table.iter().for_each(LocalRoute::publish);
        self.settle(sink);
    }

    /// Lets everything go on that was held up and need not be any longer.
    fn settle(&mut self, sink: &mut dyn Transmit) {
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
            } else if !self.clients.resume_memory_waiter(sink) {
                break;
            }
        }
        if !self.clients.context.tracer.is_idle() {
            self.clients.context.tracer.settle(self.servers.now);
        }
        self.clients.close_finished();
        self.count_closed();
    }

    /// The shell begins a step of a connection, such as the TLS handshake. The server has the whole connect timeout for each step.
    pub fn backend_connecting(&mut self, id: BackendId, now: Nanos) {
        if let Some(backend) = self.servers.backends.get_mut(id) {
            backend.phase = Phase::Connecting(now);
        }
    }

    /// The connection is made.
    pub fn backend_connected(&mut self, id: BackendId, now: Nanos) {
        self.set_time(now);
        self.servers.connected(id);
    }

    /// The shell has closed all connections to servers, and will not use this proxy any more.
    pub fn forget_servers(&mut self) {
        // Other proxies wait for connections that may still have requests.
        self.servers.backends.clear();
        self.servers.in_flight = 0;
    }

    /// The protocol of a connection that is being made. `None` if the proxy has given it up.
    pub fn backend_protocol(&self, id: BackendId) -> Option<Protocol> {
        self.servers.backends.get(id).map(|backend| backend.protocol)
    }

    /// Serves `routes`, too, which lead to its pools.
    ///
    /// # Panics
    /// If a route leads to a pool that is not there, or was made for fewer threads.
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

    /// Has `bucket`, which other connections of the same client may share, limit the client's requests; none does without.
    pub fn limit_client(&mut self, id: ClientId, bucket: Option<Arc<TokenBucket>>) {
        if let Some(client) = self.clients.get_mut(id) {
            client.bucket = bucket;
        }
    }

    /// Counts the clients that are gone, and closes the connections of their unfinished values.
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
        (self.servers.now, self.clients.now) = (now, now);
    }

    fn flow_control(&mut self) -> FlowControl<'_> {
        FlowControl { routes: &mut self.routes, servers: &mut self.servers, clients: &mut self.clients }
    }

    fn router<'a>(&'a mut self, sink: &'a mut dyn Transmit) -> Router<'a> {
        Router { routes: &mut self.routes, servers: &mut self.servers, clients: &mut self.clients, sink }
    }
}
