//! A proxy, servers that are the embedded one, and clients; bytes move when the rig says so.

use std::collections::BTreeMap;
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use memcached_bridge::hashing::{Distribution, KeyHash, Placement};
use memcached_bridge::hot::CacheLimits;
use memcached_bridge::members::{Change, Probing};
use memcached_bridge::protocol::binary::Header;
use memcached_server::session::stats::ServerFacts;
use memcached_server::session::{Needs, Server, Session};
use memcached_server::store::{Limits, Now, Store};

use crate::limits::ClientLimits;
use crate::pool::{Deadlines, Pool, Server as PoolServer};
use crate::route::{Route, RouteCounters, canonical_address};
use crate::servers::backend::Role;
use crate::{
    Action, Arrival, BackendId, ClientId, FrontendId, Proxy, ServerId, SharedPool, SharedRoute, Transmit,
};

pub(crate) const UNREACHABLE: &str = "SERVER_ERROR the server of this key cannot be reached\r\n";
pub(crate) const TIMED_OUT: &str = "SERVER_ERROR the server of this key did not answer in time\r\n";
/// The opaque field of all requests that [`binary`] makes.
pub(crate) const OPAQUE: u32 = 77;

/// What clients have taken, and whether they take more.
#[derive(Default)]
pub(crate) struct Taken {
    bytes: BTreeMap<ClientId, Vec<u8>>,
    /// Clients that take nothing.
    deaf: Vec<ClientId>,
    /// What was sent to each without a copy.
    pub(crate) direct: usize,
    /// What the kernel knows of each client's last bytes. Those of other clients have just arrived.
    pub(crate) arrivals: BTreeMap<ClientId, Arrival>,
    /// The connections whose packets are lost, and the bytes that wait there for a retransmission.
    pub(crate) undelivered: BTreeMap<BackendId, u64>,
}

impl Taken {
    fn take(&mut self, client: ClientId, bytes: &[u8]) -> usize {
        if self.deaf.contains(&client) {
            return 0;
        }
        self.bytes.entry(client).or_default().extend_from_slice(bytes);
        bytes.len()
    }
}

impl Transmit for Taken {
    fn transmit(&mut self, client: ClientId, parts: &[&[u8]]) -> usize {
        let sent: usize = parts.iter().map(|part| self.take(client, part)).sum();
        self.direct += sent;
        sent
    }

    fn arrival(&mut self, client: ClientId) -> Arrival {
        self.arrivals.get(&client).copied().unwrap_or_default()
    }

    fn undelivered_bytes(&mut self, backend: BackendId) -> u64 {
        self.undelivered.get(&backend).copied().unwrap_or(0)
    }
}

/// One connection at its server.
struct Connection {
    at: usize,
    session: Session,
    /// Sent by the proxy, and not read by the server.
    arriving: Vec<u8>,
    /// Read by the server, and not carried out.
    held: Vec<u8>,
    replies: Vec<u8>,
}

/// Answers the command at the front of what came, if it is all there: its length, and the reply.
pub(crate) type Answer = fn(&[u8]) -> Option<(usize, Vec<u8>)>;

pub(crate) struct Rig {
    pub(crate) proxy: Proxy,
    /// The first pool.
    pub(crate) shared: std::sync::Arc<SharedPool>,
    /// Where clients come in.
    pub(crate) frontend: FrontendId,
    /// By pool and server: its place in `servers`. Servers with the same address are one.
    places: Vec<Vec<usize>>,
    pub(crate) servers: Vec<Server>,
    connections: BTreeMap<BackendId, Connection>,
    pub(crate) taken: Taken,
    pub(crate) closed: Vec<ClientId>,
    /// Clients that a retired proxy offered.
    pub(crate) leaving: Vec<ClientId>,
    pub(crate) changes: Vec<Change>,
    /// Servers that went down, and why, or came back.
    pub(crate) health: Vec<(ServerId, Option<String>)>,
    /// Servers that refuse connections.
    pub(crate) refusing: Vec<usize>,
    /// While this is `Some`, new connections wait in it for [`finish_connects`](Rig::finish_connects).
    pub(crate) connecting: Option<Vec<(BackendId, ServerId)>>,
    /// Servers that read, and answer nothing.
    pub(crate) silent: Vec<usize>,
    /// Connections that their servers do not read.
    pub(crate) deaf_connections: Vec<BackendId>,
    /// Bytes that move at a time.
    pub(crate) step: usize,
    pub(crate) now: Nanos,
    /// Connections made so far, by server.
    pub(crate) connected: Vec<usize>,
    /// Whether servers refuse the flag `E`, as memcached 1.6.18 does.
    pub(crate) refuses_new_cas: bool,
    /// What all servers are in place of the built-in one.
    pub(crate) answer: Option<Answer>,
}

pub(crate) fn pool(servers: usize, cache: bool) -> Pool {
    let server = |index: usize| {
        let name = format!("10.0.0.{index}:11211");
        PoolServer { address: name.clone(), name, weight: 1 }
    };
    let lease = Duration::from_secs(1);
    Pool {
        name: "test".to_owned(),
        servers: (0..servers).map(server).collect(),
        placement: Placement { distribution: Distribution::Ketama, hash: KeyHash::Md5, part: None },
        cache: cache.then_some(CacheLimits { capacity_bytes: 8 << 20, lease, hot_threshold: 3 }),
        shared: false,
        deadlines: Deadlines { connect: Duration::from_millis(500), reply: Duration::from_secs(1) },
        probing: Probing {
            interval: Duration::from_millis(200),
            failures: 3,
            auto_eject: true,
            flush_on_return: false,
        },
        lanes: 1,
        limits: ClientLimits::default(),
        credentials: None,
    }
}

/// Turns `auto_eject` off, so that failed servers stay in the pool.
pub(crate) fn never_ejecting(mut pool: Pool) -> Pool {
    pool.probing.auto_eject = false;
    pool
}

/// Returns a request of the binary protocol.
pub(crate) fn binary(opcode: u8, extras: &[u8], key: &[u8], value: &[u8]) -> Vec<u8> {
    let body = [extras, key, value].concat();
    let head = [0x80, opcode, 0, key.len() as u8, extras.len() as u8, 0, 0, 0];
    [&head[..], &(body.len() as u32).to_be_bytes(), &OPAQUE.to_be_bytes(), &[0; 8], &body].concat()
}

impl Rig {
    pub(crate) fn new(servers: usize) -> Self {
        Self::with(pool(servers, false))
    }

    pub(crate) fn with(pool: Pool) -> Self {
        Self::of_pools(vec![pool])
    }

    /// A route to `pools`, whose clients [`open`](Rig::open) gives.
    pub(crate) fn routed(pools: Vec<Pool>, route: Route) -> Self {
        let mut rig = Self::of_pools(pools);
        rig.proxy = rig.proxy.with_routes(vec![SharedRoute::new(route, 1)]);
        rig.frontend = FrontendId::Route(0);
        rig
    }

    fn of_pools(pools: Vec<Pool>) -> Self {
        let mut addresses: Vec<String> = Vec::new();
        let mut place = |server: &PoolServer| {
            let address = canonical_address(&server.address);
            let known = addresses.iter().position(|other| *other == address);
            known.unwrap_or_else(|| {
                addresses.push(address);
                addresses.len() - 1
            })
        };
        let places: Vec<Vec<usize>> =
            pools.iter().map(|pool| pool.servers.iter().map(&mut place).collect()).collect();
        let count = addresses.len();
        let limits = Limits { memory_bytes: 256 << 20, item_bytes: 64 << 20 };
        let server =
            |_| Server { store: Store::new(limits), facts: ServerFacts::default(), credentials: None };
        let all: Vec<_> = pools.into_iter().map(|pool| SharedPool::new(pool, 1, 7).unwrap()).collect();
        Self {
            shared: all[0].clone(),
            proxy: Proxy::new(all, 0, 11),
            frontend: FrontendId::Pool(0),
            places,
            servers: (0..count).map(server).collect(),
            connections: BTreeMap::new(),
            taken: Taken::default(),
            closed: Vec::new(),
            leaving: Vec::new(),
            changes: Vec::new(),
            health: Vec::new(),
            refusing: Vec::new(),
            connecting: None,
            silent: Vec::new(),
            deaf_connections: Vec::new(),
            step: usize::MAX,
            now: Nanos(1_000_000_000),
            connected: vec![0; count],
            refuses_new_cas: false,
            answer: None,
        }
    }

    pub(crate) fn open(&mut self) -> ClientId {
        self.proxy.client_opened(self.frontend, self.now)
    }

    /// Returns the rig and its first client.
    pub(crate) fn with_client(mut self) -> (Self, ClientId) {
        let client = self.open();
        (self, client)
    }

    /// Another client, of the pool at this index.
    pub(crate) fn open_at(&mut self, pool: u16) -> ClientId {
        self.proxy.client_opened(pool, self.now)
    }

    /// The server that `key` belongs to.
    pub(crate) fn home(&self, key: &str) -> usize {
        usize::from(self.shared.members().ring().locate(key.as_bytes()).0)
    }

    /// A key of the server at `index`.
    pub(crate) fn key_of(&self, index: usize) -> String {
        (0..).map(|number| format!("key{number}")).find(|key| self.home(key) == index).unwrap()
    }

    /// Sends `bytes` as a client in pieces of the rig's step, as far as the proxy wants them. Returns the rest.
    pub(crate) fn send<'b>(&mut self, client: ClientId, mut bytes: &'b [u8]) -> &'b [u8] {
        while !bytes.is_empty() {
            let wants = self.proxy.client_wants(client);
            if wants == 0 {
                return bytes;
            }
            let (piece, rest) = bytes.split_at(bytes.len().min(self.step).min(wants));
            self.proxy.client_received(client, piece, self.now, &mut self.taken);
            bytes = rest;
        }
        bytes
    }

    /// Shuts down the client's sending side. The proxy learns of that only if it reads from the client.
    pub(crate) fn shut_down(&mut self, client: ClientId) {
        if self.proxy.client_wants(client) > 0 && !self.proxy.postpone_end(client, self.now) {
            self.proxy.client_ended(client, self.now);
        }
        self.run();
    }

    /// Makes the connections that wait in [`connecting`](Rig::connecting).
    pub(crate) fn finish_connects(&mut self) {
        for (id, server) in self.connecting.take().into_iter().flatten() {
            if self.proxy.backend_protocol(id).is_some() {
                self.connect(id, server);
            }
        }
        self.run();
    }

    /// Sends `bytes`, lets everything happen, and returns what the client got since it last was asked.
    pub(crate) fn ask(&mut self, client: ClientId, bytes: impl AsRef<[u8]>) -> String {
        let mut bytes = bytes.as_ref();
        while !bytes.is_empty() {
            let rest = self.send(client, bytes);
            self.run();
            assert!(rest.len() < bytes.len(), "the proxy reads no more: {} bytes left", rest.len());
            bytes = rest;
        }
        self.run();
        self.take(client)
    }

    /// Sends binary requests, lets everything happen, and returns the headers of the replies.
    pub(crate) fn ask_binary(&mut self, client: ClientId, requests: &[Vec<u8>]) -> Vec<Header> {
        self.send(client, &requests.concat());
        self.run();
        let (bytes, mut at, mut headers) = (self.take_bytes(client), 0, Vec::new());
        while at != bytes.len() {
            let header = Header::parse(&bytes[at..]).unwrap();
            at += 24 + header.body_len as usize;
            headers.push(header);
        }
        headers
    }

    /// What the client got since it last was asked.
    pub(crate) fn take(&mut self, client: ClientId) -> String {
        String::from_utf8_lossy(&self.take_bytes(client)).into_owned()
    }

    pub(crate) fn take_bytes(&mut self, client: ClientId) -> Vec<u8> {
        self.taken.bytes.remove(&client).unwrap_or_default()
    }

    pub(crate) fn deafen(&mut self, client: ClientId) {
        self.taken.deaf.push(client);
    }

    /// Lets the client take again what it is sent.
    pub(crate) fn hear(&mut self, client: ClientId) {
        self.taken.deaf.retain(|other| *other != client);
        self.send_to_client(client);
    }

    /// Lets all bytes move until nothing happens any more.
    pub(crate) fn run(&mut self) {
        loop {
            let acted = self.act();
            let moved = self.serve_once();
            if !acted && !moved {
                return;
            }
        }
    }

    /// Lets time pass in ticks of 10 ms.
    pub(crate) fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now = self.now + Duration::from_millis(10);
            self.proxy.tick(self.now, &mut self.taken);
            self.run();
        }
    }

    /// Ends all connections to a server, and forgets what was on its way.
    pub(crate) fn reset(&mut self, server: usize) {
        for id in self.connections_of(server) {
            self.connections.remove(&id);
            self.proxy.backend_closed(id, self.now, &mut self.taken);
        }
    }

    /// Ends a server's connections, and makes it the only server that refuses new ones.
    pub(crate) fn kill(&mut self, server: usize) {
        self.refusing = vec![server];
        self.reset(server);
    }

    /// Sends `bytes` as a client, and ends the connections of the first server before it has read them.
    pub(crate) fn reset_during(&mut self, client: ClientId, bytes: &[u8]) {
        self.send(client, bytes);
        self.act();
        self.reset(0);
        self.run();
    }

    /// Returns a counter of the first pool, as it is published after the next tick.
    pub(crate) fn published(&mut self, name: &str) -> u64 {
        self.pass(Duration::from_millis(10));
        self.shared.threads()[0].counters.read().find(|(other, ..)| *other == name).unwrap().2
    }

    pub(crate) fn route_counters(&self) -> &RouteCounters {
        &self.proxy.routes.table[0].counters
    }

    /// Forgets all connections to servers: their proxy is gone.
    pub(crate) fn reset_connections(&mut self) {
        self.connections.clear();
    }

    /// What a server says to `request` without any proxy.
    pub(crate) fn ask_server(&self, server: usize, request: &str) -> String {
        let now = Now { at: self.now, unix: self.now.0 / 1_000_000_000 };
        let mut reply = Vec::new();
        Session::new().receive(request.as_bytes(), &self.servers[server], now, &mut reply);
        String::from_utf8_lossy(&reply).into_owned()
    }

    pub(crate) fn connections_of(&self, server: usize) -> Vec<BackendId> {
        self.connections.iter().filter(|(_, to)| to.at == server).map(|(id, _)| *id).collect()
    }

    /// Connections that are open to a server, but for the one by which it is watched.
    pub(crate) fn open_connections(&self, server: usize) -> usize {
        let is_probe =
            |id: &BackendId| self.proxy.servers.backends.get(*id).is_some_and(|to| to.role == Role::Probe);
        self.connections_of(server).iter().filter(|id| !is_probe(id)).count()
    }

    pub(crate) fn act(&mut self) -> bool {
        let mut acted = false;
        while let Some(action) = self.proxy.next_action() {
            acted = true;
            match action {
                Action::SendToClient(id) => self.send_to_client(id),
                Action::SendToBackend(id) => self.send_to_backend(id),
                Action::CloseClient(id) => self.closed.push(id),
                Action::HandOver(id) => self.leaving.push(id),
                Action::CloseBackend(id) => _ = self.connections.remove(&id),
                Action::Connect(id, server) => match &mut self.connecting {
                    Some(connecting) => connecting.push((id, server)),
                    None => self.connect(id, server),
                },
                Action::Changed { change, .. } => self.changes.push(change),
                Action::Health(server, down) => self.health.push((server, down.map(|why| why.to_string()))),
                Action::ReadClient(_) | Action::ReadBackend(_) => {}
            }
        }
        acted
    }

    fn send_to_client(&mut self, id: ClientId) {
        loop {
            let output = self.proxy.client_output(id);
            let output = output[..output.len().min(self.step)].to_vec();
            let sent = self.taken.take(id, &output);
            if sent == 0 {
                return;
            }
            self.proxy.client_sent(id, sent, self.now, &mut self.taken);
        }
    }

    fn send_to_backend(&mut self, id: BackendId) {
        let mut output = self.proxy.backend_output(id).to_vec();
        if self.refuses_new_cas {
            // No server knows the flag `Y`.
            output = String::from_utf8_lossy(&output).replace(" E", " Y").into_bytes();
        }
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.arriving.extend_from_slice(&output);
        self.taken.undelivered.entry(id).and_modify(|bytes| *bytes += output.len() as u64);
        self.proxy.backend_sent(id, output.len(), self.now, &mut self.taken);
        if !self.proxy.backend_output(id).is_empty() {
            self.send_to_backend(id);
        }
    }

    fn connect(&mut self, id: BackendId, server: ServerId) {
        let at = self.places[usize::from(server.pool)][usize::from(server.server)];
        if self.refusing.contains(&at) {
            return self.proxy.backend_unreachable(id, "connection refused", self.now, &mut self.taken);
        }
        self.connected[at] += 1;
        let (arriving, held, replies) = (Vec::new(), Vec::new(), Vec::new());
        self.connections.insert(id, Connection { at, session: Session::new(), arriving, held, replies });
        self.proxy.backend_connected(id, self.now);
    }

    /// Bytes that a server sends of its own accord on each connection.
    pub(crate) fn inject(&mut self, server: usize, bytes: &[u8]) {
        for connection in self.connections.values_mut().filter(|to| to.at == server) {
            connection.replies.extend_from_slice(bytes);
        }
    }

    /// Lets every server read a step and every reply come a step nearer.
    pub(crate) fn serve_once(&mut self) -> bool {
        self.serve(self.step)
    }

    /// Like [`Self::serve_once`], but all replies share a link that carries `bytes` in this step. Each busy connection gets an equal part.
    pub(crate) fn serve_over_link(&mut self, bytes: usize) {
        self.serve(0);
        let waiting = self.connections.values().map(|connection| connection.replies.len());
        let waiting = Vec::from_iter(waiting);
        let fits = |share: &usize| waiting.iter().map(|len| len.min(share)).sum::<usize>() <= bytes;
        let shares = Vec::from_iter(0..=bytes);
        self.serve(shares.partition_point(fits) - 1);
    }

    /// Lets every server read a step, and moves up to `reply_bytes` on each connection.
    fn serve(&mut self, reply_bytes: usize) -> bool {
        let mut moved = false;
        let ids: Vec<BackendId> = self.connections.keys().copied().collect();
        for id in ids {
            let wants = self.proxy.backend_wants(id);
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            let is_cut = self.taken.undelivered.contains_key(&id);
            if is_cut || self.silent.contains(&connection.at) || self.deaf_connections.contains(&id) {
                continue;
            }
            let len = connection.arriving.len().min(self.step);
            moved |= len > 0;
            connection.held.extend(connection.arriving.drain(..len));
            match self.answer {
                _ if len == 0 => {}
                None => answer(connection, &self.servers[connection.at], self.now),
                Some(answer) => {
                    while let Some((len, mut reply)) = answer(&connection.held) {
                        connection.held.drain(..len);
                        connection.replies.append(&mut reply);
                    }
                }
            }
            let len = if wants { connection.replies.len().min(reply_bytes) } else { 0 };
            let replies: Vec<u8> = connection.replies.drain(..len).collect();
            if len > 0 {
                moved = true;
                self.proxy.backend_received(id, &replies, self.now, &mut self.taken);
            }
        }
        moved
    }
}

fn answer(connection: &mut Connection, server: &Server, now: Nanos) {
    let now = Now { at: now, unix: now.0 / 1_000_000_000 };
    loop {
        let mut out = Vec::new();
        let progress = connection.session.receive(&connection.held, server, now, &mut out);
        connection.held.drain(..progress.consumed);
        connection.replies.append(&mut out);
        if progress.needs != Needs::Output {
            return;
        }
    }
}
