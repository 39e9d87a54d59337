//! `get`, `gets`, `gat`, `gats`: what the node has, and one line to each server for the rest.

use memcached_bridge::hashing::MemberIndex;
use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::{Class, Key, Keys, MAX_LINE_LEN, Protocol, Request, Verb, render};

use crate::cache::{Form, Items, Lookup};
use crate::client_request::{ClientRequest, Dispatch};
use crate::clients::Clients;
use crate::clients::client::{ClientId, Transmit};
use crate::clients::gather::{CACHED_PART, GatherId, Merge, OrderedItems, PartId};
use crate::counters::Outcome;
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner, ReplySlot, WriteRange};
use crate::route::{AttemptId, Target};
use crate::servers::backend::BackendId;
use crate::servers::sharing::{Get, Read};
use crate::servers::{PoolLane, Servers};
use crate::{MAX_UNSENT, Proxy};

/// The lines of a request, one for each server. Kept from request to request for its memory.
#[derive(Debug, Default)]
pub(crate) struct Lines {
    lines: Vec<Line>,
    /// Keys of several pools, and their parts of the reply: each is asked for by itself.
    attempts: Vec<(AttemptId, u16)>,
    /// Hot keys that wait for a shared request.
    shared: Vec<SharedKey>,
    /// Keys that the cache has answered while an earlier get of the client waits for them.
    overtaken: Vec<Vec<u8>>,
    /// Parts of the reply so far.
    parts: u16,
    /// Where all keys are, unless a route says it.
    pool_lane: Option<PoolLane>,
    /// Between the numbers of the first writes of two lines; 0 if nothing is written.
    stride: u64,
    failure: Option<Failure>,
    /// Values that are passed on before any server is asked.
    hits: Items,
    /// Which part of the reply has each key, from the first one on that a server is asked for.
    ordered: OrderedItems,
}

/// The line of one server.
#[derive(Debug)]
struct Line {
    pool: u16,
    server: u16,
    backend: BackendId,
    part: u16,
    keys: u32,
    /// Bytes so far.
    len: usize,
    /// Where it ends in the stream to the server, once it does.
    end: Option<u64>,
    /// Some of its keys may be asked for elsewhere.
    splits: bool,
}

/// A key that leaves the line of its server, because another get of it is under way.
#[derive(Debug)]
struct SharedKey {
    backend: BackendId,
    part: u16,
    key: Vec<u8>,
    read: Read,
    /// It may be asked for elsewhere.
    splits: bool,
}

impl Proxy {
    pub(super) fn retrieve_many(&mut self, request: ClientRequest<'_>, sink: &mut dyn Transmit) -> Dispatch {
        let parsed = &request.parsed;
        let client = &mut self.clients[request.client];
        let slot = client.reserve_slot();
        let route = client.route;
        let pool = usize::from(client.pool);
        let pool_lane = PoolLane { pool: client.pool, lane: client.lane };
        let mut to = std::mem::take(&mut self.lines);
        to.pool_lane = route.is_none().then_some(pool_lane);
        // Each line's writes are numbered in a row.
        let numbered =
            parsed.class() == Class::Write && (route.is_some() || self.servers.pools[pool].cache.is_some());
        to.stride = if numbered { parsed.keys().count() as u64 } else { 0 };
        let mut keys = parsed.keys();
        let mut asked_for = Keys::None;
        loop {
            let rest = keys;
            let Some(key) = keys.next() else { break };
            let was_empty = to.ordered.is_empty();
            self.retrieve_key(&request, slot, &key, &mut to, sink);
            if was_empty && !to.ordered.is_empty() {
                asked_for = rest;
            }
        }
        for line in &mut to.lines {
            self.servers.pools[usize::from(line.pool)].servers[usize::from(line.server)].part = None;
            line.end(&mut self.servers);
        }
        let is_answered = to.awaited_parts().next().is_none() && to.failure.is_none();
        let end = is_answered.then(|| self.clients.end_of_items(request.client));
        self.pass_items(request.client, slot, &mut to.hits, end.as_deref(), sink);
        if !is_answered {
            self.post_lines(&request, slot, asked_for, &mut to, sink);
        }
        self.servers.writes += to.stride * to.lines.len() as u64;
        for key in to.overtaken.drain(..) {
            self.servers.send_overtaken_read(request.client, &key);
        }
        self.caches.fill_wanted(&mut self.servers);
        to.lines.clear();
        to.attempts.clear();
        _ = to.ordered.clear().count();
        self.lines = Lines { failure: None, parts: 0, ..to };
        Dispatch::Consumed
    }

    /// Answers for one key, or adds it to what servers are asked for.
    fn retrieve_key(
        &mut self,
        request: &ClientRequest<'_>,
        slot: ReplySlot,
        key: &Key<'_>,
        to: &mut Lines,
        sink: &mut dyn Transmit,
    ) {
        let parsed = &request.parsed;
        let writes = parsed.class() == Class::Write;
        let target = to.pool_lane.map_or_else(
            || self.routes.target_for(&self.servers, &self.clients[request.client], parsed, key),
            Target::Pool,
        );
        let (pool_lane, several) = match target {
            Target::Pool(pool_lane) => (pool_lane, None),
            Target::Destination(id) => {
                (self.routes.first_lane_up(&self.servers, &self.clients[request.client], id, key), Some(id))
            }
        };
        if let Some(destination) = several {
            self.router(sink).shadow_key(request, destination, key);
        }
        let part = &self.servers.pools[pool_lane.pool_index()];
        let hash = part.cache.is_some().then(|| part.shared.hash(key));
        let is_barred =
            several.is_some_and(|id| self.routes.is_barred(&self.servers, id, key, pool_lane.pool));
        if !writes
            && !is_barred
            && let Some(hash) = hash
        {
            let is_miss_final = several.is_none_or(|id| self.routes.destination(id).is_miss_final());
            let lookup = Lookup { pool_lane, verb: parsed.verb, key, hash, is_miss_final };
            if self.retrieve_hit(request, slot, lookup, to, sink) {
                if self.servers.has_waiting_read(request.client, key) {
                    to.overtaken.push(key.to_vec());
                }
                return;
            }
            self.caches.observe(&self.servers, pool_lane, key, hash);
        }
        self.servers.pools[pool_lane.pool_index()].count_server_read(parsed.verb, key);
        if let Some(destination) =
            several.filter(|id| writes || !self.routes.destination(*id).is_miss_final())
        {
            let part = to.add_part();
            to.attempts.push((self.router(sink).attempt_key(request, destination, key), part));
            return;
        }
        let part = &self.servers.pools[pool_lane.pool_index()];
        let server = part.ring.locate(key);
        let read = Read::new(parsed, hash.unwrap_or_else(|| part.shared.hash(key)));
        if !writes
            && let Ok(backend) = self.servers.connection(pool_lane, server, Protocol::Text)
            && !self.servers.admit_key(backend, read)
        {
            let part = to.add_part();
            to.shared.push(SharedKey { backend, part, key: key.to_vec(), read, splits: several.is_some() });
            return;
        }
        let line = to.line_for(&mut self.servers, pool_lane, server, key, parsed).and_then(|line| {
            if !writes {
                return Ok(line);
            }
            let Some(hash) = hash else { return Ok(line) };
            let number = self.servers.writes + line as u64 * to.stride + u64::from(to.lines[line].keys);
            self.servers.begin_numbered_write(pool_lane.pool_index(), number, hash).map(|()| line)
        });
        match line {
            Ok(line) => {
                let line = &mut to.lines[line];
                line.keys += 1;
                line.splits |= several.is_some();
                line.len += 1 + key.len();
                to.ordered.order.push(line.part);
                if let Some(backend) = self.servers.backends.get_mut(line.backend) {
                    let out = backend.outgoing.tail();
                    out.push(b' ');
                    out.extend_from_slice(key);
                }
            }
            Err(failure) => {
                to.failure = Some(failure);
                // Nobody answers for it.
                to.ordered.order.push(CACHED_PART);
            }
        }
    }

    /// Answers for one key from the cache. Behind a key that a server is asked for, its value is kept until its turn; if much is kept
    /// already, it comes from its server, too.
    fn retrieve_hit(
        &mut self,
        request: &ClientRequest<'_>,
        slot: ReplySlot,
        lookup: Lookup<'_>,
        to: &mut Lines,
        sink: &mut dyn Transmit,
    ) -> bool {
        let id = request.client;
        let cas = request.parsed.with_cas();
        // A client with too much unsent output gets no hits. Its keys go to the servers, whose replies have backpressure.
        if self.clients[id].is_full() || to.ordered.cached_len() >= MAX_UNSENT {
            return false;
        }
        if cas || !to.ordered.is_empty() {
            let Some(item) = self.caches.value(&mut self.servers, lookup, Form::Item { cas }) else {
                return false;
            };
            self.clients.context.tracer.hits(id, slot, 1);
            match to.ordered.is_empty() {
                true => _ = self.clients.deliver(id, slot, &[item], false, sink),
                false => to.ordered.push_cached(item),
            }
            return true;
        }
        if to.hits.are_of_another(lookup.pool_lane) {
            self.pass_items(id, slot, &mut to.hits, None, sink);
        }
        let mut is_hit = self.caches.note_hit(&mut self.servers, lookup, &mut to.hits);
        if !is_hit && self.caches.is_on_node(&self.servers, lookup) {
            if !to.hits.is_empty() {
                self.pass_items(id, slot, &mut to.hits, None, sink);
            }
            is_hit = self.caches.adopt(&self.servers, lookup)
                && self.caches.note_hit(&mut self.servers, lookup, &mut to.hits);
        }
        if to.hits.is_full() {
            self.pass_items(id, slot, &mut to.hits, None, sink);
        }
        is_hit
    }

    /// Files what servers are asked for. `keys` are those from the first one on that a server is asked for.
    fn post_lines(
        &mut self,
        request: &ClientRequest<'_>,
        slot: ReplySlot,
        keys: Keys<'_>,
        to: &mut Lines,
        sink: &mut dyn Transmit,
    ) {
        let single_keys = to.attempts.len() + to.shared.len();
        let count = to.lines.iter().map(|line| line.keys).sum::<u32>() + single_keys as u32;
        self.clients[request.client].add_pending_keys(count);
        let is_one = to.lines.len() == 1 && single_keys == 0 && to.failure.is_none();
        let is_alone =
            is_one && to.ordered.cached_len() == 0 && self.clients[request.client].long_get.is_none();
        let gather = (!is_alone).then(|| to.begin_ordered(&mut self.clients, request.client, slot, keys));
        let owner = |part| match gather {
            None => Owner::Client { client: request.client, slot },
            Some(gather) => Owner::Part(PartId { gather, part }),
        };
        for (index, line) in to.lines.iter().enumerate() {
            let mut in_flight =
                InFlight::new(owner(line.part), request.parsed.verb, Shape::Items, self.servers.now);
            (in_flight.splits, in_flight.keys) = (line.splits, line.keys);
            in_flight.repeatable = to.stride == 0 && request.parsed.class() == Class::Read;
            if to.stride > 0 && self.servers.pools[usize::from(line.pool)].cache.is_some() {
                let first = self.servers.writes + index as u64 * to.stride;
                in_flight.writes = Some(WriteRange { first, count: line.keys, hash: None });
            }
            self.servers.post(line.backend, in_flight);
            let entry = self.servers.backends.get_mut(line.backend).and_then(|to| to.in_flight.back_mut());
            if let (Some(entry), Some(end)) = (entry, line.end) {
                entry.end = end;
            }
        }
        for shared in to.shared.drain(..) {
            self.queue_shared_key(request, &shared, owner(shared.part));
        }
        // This may put waiting gets on a connection, so all lines must have been filed before.
        for line in &to.lines {
            self.flow_control().detach_if_long(line.backend, line.keys);
        }
        for (attempt, part) in &to.attempts {
            self.router(sink).begin_attempt(*attempt, owner(*part));
        }
        if let Some(failure) = to.failure {
            self.clients.count_failed(request, slot, Outcome::Unavailable);
            if to.lines.is_empty() && single_keys == 0 {
                let template = InFlight::new(owner(0), request.parsed.verb, Shape::Items, self.servers.now);
                self.clients.report_failure(&template, &[], failure, sink);
            }
        }
    }

    /// Lets one key of a multi-get wait for a shared request. Its reply is for `owner`.
    fn queue_shared_key(&mut self, request: &ClientRequest<'_>, shared: &SharedKey, owner: Owner) {
        let verb = request.parsed.verb;
        let in_flight = InFlight::new(owner, verb, Shape::Items, self.servers.now);
        let in_flight = InFlight { repeatable: true, keys: 1, splits: shared.splits, ..in_flight };
        let get = Get { client: request.client, key: &shared.key, read: shared.read, in_flight };
        let parsed = [verb.name().as_bytes(), b" ", &shared.key, b"\r\n"].concat();
        self.servers.queue_get(shared.backend, get, parsed);
    }

    /// Passes the values in `items` on to the client, as parts of the reply at `place`, and the reply's `end` if that is all.
    fn pass_items(
        &mut self,
        id: ClientId,
        slot: ReplySlot,
        items: &mut Items,
        end: Option<&[u8]>,
        sink: &mut dyn Transmit,
    ) {
        let mut parts = self.caches.values(items);
        self.clients.context.tracer.hits(id, slot, parts.len());
        parts.extend(end);
        self.clients.deliver(id, slot, &parts, end.is_some(), sink);
        *items = Items::default();
    }
}

impl Lines {
    /// Gives the next key a part of the reply for itself, and returns that part.
    fn add_part(&mut self) -> u16 {
        self.ordered.order.push(self.parts);
        self.parts += 1;
        self.parts - 1
    }

    /// Returns the part of the reply that each request to a server belongs to.
    fn awaited_parts(&self) -> impl Iterator<Item = u16> {
        let lines = self.lines.iter().map(|line| line.part);
        let attempts = self.attempts.iter().map(|(_, part)| *part);
        lines.chain(attempts).chain(self.shared.iter().map(|shared| shared.part))
    }

    /// The line of `server`, which has `key`. It is begun if it is not there.
    fn line_for(
        &mut self,
        servers: &mut Servers,
        pool_lane: PoolLane,
        server: MemberIndex,
        key: &[u8],
        request: &Request<'_>,
    ) -> Result<usize, Failure> {
        let pool = pool_lane.pool_index();
        let touches = matches!(request.verb, Verb::Gat | Verb::Gats);
        let (backend, part) = match servers.pools[pool].servers[usize::from(server.0)].part {
            Some(index) => {
                let line = &mut self.lines[usize::from(index)];
                // memcached takes long lines of `get` and `gets` alone.
                if !touches || line.len + key.len() < MAX_LINE_LEN - 1 {
                    return Ok(usize::from(index));
                }
                line.end(servers);
                (line.backend, line.part)
            }
            None => {
                let backend = servers.connection(pool_lane, server, Protocol::Text)?;
                self.parts += 1;
                (backend, self.parts - 1)
            }
        };
        servers.pools[pool].servers[usize::from(server.0)].part = Some(self.lines.len() as u16);
        let mut len = 0;
        if let Some(backend) = servers.backends.get_mut(backend) {
            let out = backend.outgoing.tail();
            let start = out.len();
            out.extend_from_slice(request.verb.name().as_bytes());
            if touches {
                render::signed(out, request.exptime);
            }
            len = out.len() - start;
        }
        let server = server.0;
        self.lines.push(Line {
            pool: pool_lane.pool,
            server,
            backend,
            part,
            keys: 0,
            len,
            end: None,
            splits: false,
        });
        Ok(self.lines.len() - 1)
    }

    /// A reply of several parts, for the keys from the first one on that a server is asked for.
    fn begin_ordered(
        &mut self,
        clients: &mut Clients,
        client: ClientId,
        slot: ReplySlot,
        keys: Keys<'_>,
    ) -> GatherId {
        let mut ordered = std::mem::replace(&mut self.ordered, clients.gathers.ordered());
        ordered.order.set_keys(keys);
        let mut count = self.awaited_parts().map(|part| ordered.expect(part)).count();
        if count == 0 {
            // One that fails.
            ordered.expect(0);
            count = 1;
        }
        clients.table[client].hold_bytes(ordered.cached_len(), &mut clients.context);
        clients.gathers.begin(client, slot, Merge::Items(ordered), count, self.failure.map(Failure::line))
    }
}

impl Line {
    fn end(&mut self, servers: &mut Servers) {
        if self.end.is_none()
            && let Some(backend) = servers.backends.get_mut(self.backend)
        {
            backend.outgoing.tail().extend_from_slice(b"\r\n");
            self.end = Some(backend.outgoing.end());
        }
    }
}
