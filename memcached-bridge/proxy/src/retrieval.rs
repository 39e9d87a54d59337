//! `get`, `gets`, `gat`, `gats`: what the node has, and one line to each server for the rest.

use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::{Class, Key, Keys, MAX_LINE_LEN, Protocol, Request, Verb, render};

use super::backend::BackendId;
use super::cache::{Form, Items, Wanted};
use super::client::{ClientId, Transmit};
use super::failure::Failure;
use super::gather::{GatherId, KEPT, Merge, Ordered, PartId};
use super::in_flight::{InFlight, Owner, Place, Writes};
use super::request::{Asked, Taken};
use super::route::{AttemptId, Home, Lead};
use super::{MAX_UNSENT, Proxy};

/// The lines of a request, one for each server, and keys worth caching. Kept from request to request for its memory.
#[derive(Debug, Default)]
pub(super) struct Lines {
    lines: Vec<Line>,
    /// Keys of several pools, and their parts of the reply: each is asked for by itself.
    attempts: Vec<(AttemptId, u16)>,
    /// Parts of the reply so far.
    parts: u16,
    /// Where all keys are, unless a route says it.
    home: Option<Home>,
    /// Between the numbers of the first writes of two lines; 0 if nothing is written.
    stride: u64,
    failure: Option<Failure>,
    wanted: Vec<Wanted>,
    /// Values that are passed on before any server is asked.
    hits: Items,
    /// Which part of the reply has each key, from the first one on that a server is asked for.
    ordered: Ordered,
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

impl Proxy {
    pub(super) fn retrieve(&mut self, asked: Asked<'_>, sink: &mut dyn Transmit) -> Taken {
        let mut keys = asked.request.keys();
        let is_part = self.clients[asked.client].long_get.is_some();
        // What is forwarded as it stands must be a line that a server takes.
        let is_plain = !is_part && asked.head.len() <= MAX_LINE_LEN;
        match (keys.next(), keys.next()) {
            (Some(_), None) if is_plain => self.ask_one(asked, sink),
            (Some(first), _) => {
                let home = match self.lead_of(&self.clients[asked.client], &first) {
                    Lead::One(home) => home,
                    Lead::Several(destination) => self.home_up(asked.client, destination, &first),
                };
                let server = self.pools[home.index()].ring.locate(&first);
                match self.lane(home, server, asked.protocol()) {
                    Ok(backend) if !self.has_room(backend, asked.client) => Taken::NotYet,
                    _ => self.retrieve_many(asked, sink),
                }
            }
            // `gat` without a key.
            (None, _) => self.retrieve_many(asked, sink),
        }
    }

    fn retrieve_many(&mut self, asked: Asked<'_>, sink: &mut dyn Transmit) -> Taken {
        let request = &asked.request;
        let client = &mut self.clients[asked.client];
        let place = client.ask();
        let (route, pool) = (client.route, usize::from(client.pool));
        let home = Home { pool: client.pool, lane: client.lane };
        let mut to = std::mem::take(&mut self.lines);
        to.home = route.is_none().then_some(home);
        // Each line's writes are numbered in a row.
        let numbered =
            request.class() == Class::Write && (route.is_some() || self.pools[pool].cache.is_some());
        to.stride = if numbered { request.keys().count() as u64 } else { 0 };
        let (mut keys, mut asked_for) = (request.keys(), Keys::None);
        loop {
            let rest = keys;
            let Some(key) = keys.next() else { break };
            let was_empty = to.ordered.is_empty();
            self.retrieve_key(&asked, place, &key, &mut to, sink);
            if was_empty && !to.ordered.is_empty() {
                asked_for = rest;
            }
        }
        for line in &mut to.lines {
            self.pools[usize::from(line.pool)].servers[usize::from(line.server)].part = None;
            self.end_line(line);
        }
        let is_answered = to.lines.is_empty() && to.attempts.is_empty() && to.failure.is_none();
        let end = is_answered.then(|| self.clients[asked.client].end_of_items(b"END\r\n"[..].into()));
        self.pass_items(asked.client, place, &mut to.hits, end.as_deref(), sink);
        if !is_answered {
            self.post_lines(&asked, place, asked_for, &mut to, sink);
        }
        self.writes += to.stride * to.lines.len() as u64;
        self.fill_wanted(&mut to.wanted);
        to.lines.clear();
        to.attempts.clear();
        _ = to.ordered.clear().count();
        self.lines = Lines { failure: None, parts: 0, ..to };
        Taken::Yes
    }

    /// Answers for one key, or adds it to what servers are asked for.
    fn retrieve_key(
        &mut self,
        asked: &Asked<'_>,
        place: Place,
        key: &Key<'_>,
        to: &mut Lines,
        sink: &mut dyn Transmit,
    ) {
        let request = &asked.request;
        let writes = request.class() == Class::Write;
        let lead = to.home.map_or_else(|| self.lead_of(&self.clients[asked.client], key), Lead::One);
        let (home, several) = match lead {
            Lead::One(home) => (home, None),
            Lead::Several(id) => (self.home_up(asked.client, id, key), Some(id)),
        };
        if let Some(destination) = several {
            self.shadow_key(asked, destination, key);
        }
        let part = &self.pools[home.index()];
        let hash = part.cache.is_some().then(|| part.shared.hash(key));
        if let Some(hash) = hash.filter(|_| !writes) {
            if self.retrieve_hit(asked, place, home, key, hash, to, sink) {
                return;
            }
            self.observe(home, key, hash, &mut to.wanted);
        }
        if let Some(destination) = several.filter(|id| writes || !self.destination(*id).reads_in_lines()) {
            to.attempts.push((self.attempt_key(asked, destination, key), to.parts));
            to.ordered.order.push(to.parts);
            to.parts += 1;
            return;
        }
        let line = self.line_for(home, key, request, to).and_then(|line| {
            let Some(hash) = hash.filter(|_| writes) else { return Ok(line) };
            let number = self.writes + line as u64 * to.stride + u64::from(to.lines[line].keys);
            self.begin_numbered_write(home.index(), number, hash).map(|()| line)
        });
        match line {
            Ok(line) => {
                let line = &mut to.lines[line];
                line.keys += 1;
                line.splits |= several.is_some();
                line.len += 1 + key.len();
                to.ordered.order.push(line.part);
                if let Some(backend) = self.backends.get_mut(line.backend) {
                    let out = backend.outgoing.tail();
                    out.push(b' ');
                    out.extend_from_slice(key);
                }
            }
            Err(failure) => {
                to.failure = Some(failure);
                // Nobody answers for it.
                to.ordered.order.push(KEPT);
            }
        }
    }

    /// Answers for one key from the cache. Behind a key that a server is asked for, its value is kept until its turn; if much is kept
    /// already, it comes from its server, too.
    #[expect(clippy::too_many_arguments, reason = "whose key it is, and where its value goes")]
    fn retrieve_hit(
        &mut self,
        asked: &Asked<'_>,
        place: Place,
        home: Home,
        key: &[u8],
        hash: u64,
        to: &mut Lines,
        sink: &mut dyn Transmit,
    ) -> bool {
        let (id, verb, cas) = (asked.client, asked.request.verb, asked.request.with_cas());
        // A client with too much to take waits for servers, which wait for it in turn.
        if self.clients[id].is_full() || to.ordered.kept() >= MAX_UNSENT {
            return false;
        }
        if !to.ordered.is_empty() {
            let kept = self.keep_hit(home, verb, key, hash, cas, &mut to.ordered, &mut to.wanted);
            self.commons.tracer.hits(id, place, usize::from(kept));
            return kept;
        }
        if to.hits.are_of_another(home) {
            self.pass_items(id, place, &mut to.hits, None, sink);
        }
        let wanted = &mut to.wanted;
        let is_hit = match cas {
            false => self.note_hit(home, verb, key, hash, &mut to.hits, wanted),
            true => self.pass_hit(id, Some(place), home, verb, key, hash, Form::Item { cas }, wanted, sink),
        };
        if to.hits.is_full() {
            self.pass_items(id, place, &mut to.hits, None, sink);
        }
        is_hit
    }

    /// The line of the server of `key`, begun if it is not there.
    fn line_for(
        &mut self,
        home: Home,
        key: &[u8],
        request: &Request<'_>,
        to: &mut Lines,
    ) -> Result<usize, Failure> {
        let pool = home.index();
        let server = self.pools[pool].ring.locate(key);
        let touches = matches!(request.verb, Verb::Gat | Verb::Gats);
        let (backend, part) = match self.pools[pool].servers[usize::from(server.0)].part {
            Some(index) => {
                let line = &mut to.lines[usize::from(index)];
                // memcached takes long lines of `get` and `gets` alone.
                if !touches || line.len + key.len() < MAX_LINE_LEN - 1 {
                    return Ok(usize::from(index));
                }
                self.end_line(line);
                (line.backend, line.part)
            }
            None => {
                let backend = self.lane(home, server, Protocol::Text)?;
                to.parts += 1;
                (backend, to.parts - 1)
            }
        };
        self.pools[pool].servers[usize::from(server.0)].part = Some(to.lines.len() as u16);
        let mut len = 0;
        if let Some(backend) = self.backends.get_mut(backend) {
            let out = backend.outgoing.tail();
            let start = out.len();
            out.extend_from_slice(request.verb.name().as_bytes());
            if touches {
                render::signed(out, request.exptime);
            }
            len = out.len() - start;
        }
        let server = server.0;
        to.lines.push(Line {
            pool: home.pool,
            server,
            backend,
            part,
            keys: 0,
            len,
            end: None,
            splits: false,
        });
        Ok(to.lines.len() - 1)
    }

    fn end_line(&mut self, line: &mut Line) {
        if let Some(backend) = self.backends.get_mut(line.backend).filter(|_| line.end.is_none()) {
            backend.outgoing.tail().extend_from_slice(b"\r\n");
            line.end = Some(backend.outgoing.end());
        }
    }

    /// A reply of several parts, for the keys from the first one on that a server is asked for.
    fn begin_ordered(&mut self, client: ClientId, place: Place, keys: Keys<'_>, to: &mut Lines) -> GatherId {
        let mut ordered = std::mem::replace(&mut to.ordered, self.gathers.ordered());
        ordered.order.set_keys(keys);
        let parts = to.lines.iter().map(|line| line.part).chain(to.attempts.iter().map(|(_, part)| *part));
        let mut count = parts.map(|part| ordered.expect(part)).count();
        if count == 0 {
            // One that fails.
            ordered.expect(0);
            count = 1;
        }
        self.clients[client].owe(ordered.kept(), &mut self.commons);
        self.gathers.begin(client, place, Merge::Items(ordered), count, to.failure.map(Failure::line))
    }

    /// Files what servers are asked for. `keys` are those from the first one on that a server is asked for.
    fn post_lines(
        &mut self,
        asked: &Asked<'_>,
        place: Place,
        keys: Keys<'_>,
        to: &mut Lines,
        sink: &mut dyn Transmit,
    ) {
        let count = to.lines.iter().map(|line| line.keys).sum::<u32>() + to.attempts.len() as u32;
        self.clients[asked.client].fetches(count);
        let is_one = to.lines.len() == 1 && to.attempts.is_empty() && to.failure.is_none();
        let is_alone = is_one && to.ordered.kept() == 0 && self.clients[asked.client].long_get.is_none();
        let gather = (!is_alone).then(|| self.begin_ordered(asked.client, place, keys, to));
        let owner = |part| match gather {
            None => Owner::Client { client: asked.client, place },
            Some(gather) => Owner::Part(PartId { gather, part }),
        };
        for (index, line) in to.lines.iter().enumerate() {
            let mut in_flight = InFlight::new(owner(line.part), asked.request.verb, Shape::Items, self.now);
            (in_flight.splits, in_flight.keys) = (line.splits, line.keys);
            in_flight.repeatable = to.stride == 0 && asked.request.class() == Class::Read;
            if to.stride > 0 && self.pools[usize::from(line.pool)].cache.is_some() {
                let first = self.writes + index as u64 * to.stride;
                in_flight.writes = Some(Writes { first, count: line.keys, hash: None });
            }
            self.post(line.backend, in_flight);
            let entry = self.backends.get_mut(line.backend).and_then(|to| to.in_flight.back_mut());
            if let (Some(entry), Some(end)) = (entry, line.end) {
                entry.end = end;
            }
            self.set_apart_if_long(line.backend, line.keys);
        }
        for (attempt, part) in &to.attempts {
            self.begin_attempt(*attempt, owner(*part), sink);
        }
        if let Some(failure) = to.failure {
            self.commons.tracer.failed(asked.client, place, super::Outcome::Unavailable);
            let pool = usize::from(self.clients[asked.client].pool);
            self.pools[pool].view.requests.count(asked.request.verb, super::Outcome::Unavailable);
            if to.lines.is_empty() && to.attempts.is_empty() {
                let like = InFlight::new(owner(0), asked.request.verb, Shape::Items, self.now);
                self.tell_failure(&like, failure, sink);
            }
        }
    }
}
