//! Requests out of a client's bytes, and what becomes of each.

pub(crate) mod announced;
mod broadcast;
mod local;
pub(crate) mod long_get;
pub(crate) mod lookahead;
pub(crate) mod retrieval;
mod spelling;
mod stats;
mod substitute;
mod upload;

use memcached_bridge::protocol::ascii::is_http;
use memcached_bridge::protocol::{Head, Invalid, MAX_LINE_LEN, Protocol, ProtocolError, Verb, ascii, render};

use crate::asked::{Asked, Taken};
use crate::cache::Looked;
use crate::clients::client::{ClientId, Reading, Transmit, Wait};
use crate::clients::lookahead::take_permit;
use crate::clients::sasl::Checked;
use crate::failure::Failure;
use crate::in_flight::Owner;
use crate::limits::Progress;
use crate::quiet::Quiet;
use crate::route::Lead;
use crate::servers::sharing::{Get, Read, is_shareable};
use crate::{Action, MAX_HELD_VALUE, Proxy, READ_BYTES, binary};
use broadcast::Broadcast;
use long_get::MAX_HELD_GAT;
use spelling::respelled;
use stats::dump_request;

impl Proxy {
    /// Reads what the client has sent from `input`. Returns how many of its bytes are done with.
    pub(crate) fn read_requests(&mut self, id: ClientId, input: &[u8], sink: &mut dyn Transmit) -> usize {
        let done = self.execute_requests(id, input, sink);
        self.look_ahead(id, &input[done..]);
        done
    }

    /// Executes requests until one has to wait or is incomplete. Returns their length.
    fn execute_requests(&mut self, id: ClientId, input: &[u8], sink: &mut dyn Transmit) -> usize {
        let mut at = 0;
        loop {
            let Some(client) = self.clients.get_mut(id) else { return input.len() };
            if client.ending {
                return input.len();
            }
            let reading = client.reading;
            if client.wait != Wait::No || at == input.len() || self.clients.leaves_requests(reading) {
                return at;
            }
            let Some(client) = self.clients.get_mut(id) else { return input.len() };
            let rest = &input[at..];
            let done = match reading {
                Reading::Swallow(left) => {
                    let done = left.min(rest.len());
                    client.reading = match left - done {
                        0 => Reading::Requests,
                        left => Reading::Swallow(left),
                    };
                    done
                }
                Reading::Value { backend, left } => self.go_on_with_value(id, backend, left, rest),
                Reading::Keys => self.go_on_with_keys(id, rest, sink),
                Reading::Requests if client.waits_its_turn() => 0,
                Reading::Requests => {
                    let done = self.read_request(id, rest, sink);
                    if done > 0 {
                        self.clients.is_through_with_request(id);
                    }
                    done
                }
            };
            if done == 0 {
                return at;
            }
            at += done;
            if let Some(client) = self.clients.get_mut(id) {
                client.hold.advance(done);
                client.lookahead.iter_mut().for_each(|ahead| ahead.advance(done));
            }
        }
    }

    /// Goes on with what was kept of the client's bytes.
    pub(crate) fn read_kept(&mut self, id: ClientId, sink: &mut dyn Transmit) {
        let Some(client) = self.clients.table.get_mut(id) else { return };
        let mut input = std::mem::take(&mut client.input);
        let start = std::mem::take(&mut client.input_start);
        let buffered = input.len() - start;
        client.hold.expire(buffered, self.servers.now);
        let done = start + self.read_requests(id, &input[start..], sink);
        let Some(client) = self.clients.table.get_mut(id) else {
            return self.clients.commons.spares.put(input);
        };
        if done > start && buffered >= READ_BYTES {
            // The buffer may have been full, so an end of the stream that the shell finds now may be much older.
            client.hold.note_input(self.servers.now);
        }
        // Moving a long remainder after each request would take quadratic time.
        if done >= input.len() / 2 {
            input.drain(..done);
        } else {
            client.input_start = done;
        }
        self.clients.commons.spares.collect(&mut input);
        client.input = input;
    }

    /// The client need not wait any longer.
    pub(crate) fn resume_client(&mut self, id: ClientId, sink: &mut dyn Transmit) {
        if let Some(client) = self.clients.get_mut(id) {
            client.progress = Progress::new(self.servers.now);
        }
        self.read_kept(id, sink);
        let Some(client) = self.clients.get_mut(id) else { return };
        if matches!(client.wait, Wait::No | Wait::Leases) && !client.ending {
            self.clients.commons.actions.push_back(Action::ReadClient(id));
        }
    }

    /// Reads one request from the front of `rest`. Returns its length, 0 if it cannot be dealt with yet.
    fn read_request(&mut self, id: ClientId, rest: &[u8], sink: &mut dyn Transmit) -> usize {
        let client = &mut self.clients[id];
        if rest.len() < client.awaited {
            return 0;
        }
        let protocol = *client.protocol.get_or_insert_with(|| Protocol::detect(rest[0]));
        if client.frontend.credentials.is_some()
            && let Checked::Done(done) = self.clients.check_authentication(id, rest, sink)
        {
            return done;
        }
        if rest.len() > MAX_HELD_GAT
            && protocol == Protocol::Text
            && let Some(done) = self.begin_long_get(id, rest)
        {
            return done;
        }
        let (request, head, block) = match protocol.parse_head(rest) {
            Head::Complete { request, consumed, block } => (request, consumed, block),
            Head::Incomplete => return 0,
            Head::Invalid(invalid) => match dump_request(rest, &invalid) {
                Some(request) => (request, invalid.consumed, None),
                None => return self.refuse_invalid(id, protocol, rest, invalid, sink),
            },
        };
        if block.is_some()
            && let Some(key) = request.key()
        {
            self.servers.prefetch_write(self.clients[id].pool, &key);
        }
        let value = block.map_or(0, |block| block.wire_len());
        let asked = Asked { client: id, request, head: &rest[..head], block: &rest[head..] };
        self.sample(&asked, value);
        if let Some(failure) = self.clients[id].beyond_limit(
            &mut self.servers,
            &request,
            block.map_or(0, |block| block.value_len),
        ) {
            if failure == Failure::TooLarge
                && let Some(delete) = substitute::for_oversized(&request)
            {
                return self.delete_and_refuse(&asked, value, &delete, failure, sink);
            }
            return self.clients.refuse_value(&asked, value, failure, sink);
        }
        if let Some(failure) = self.clients[id].hold.refusal(&request)
            && let Some(delete) = substitute::for_overdue(&request)
        {
            let pool = usize::from(self.clients[id].pool);
            self.clients[id].awaited = 0;
            let done = self.delete_and_refuse(&asked, value, &delete, failure, sink);
            self.servers.pools[pool].counters.refused_late_writes += u64::from(done > 0);
            return done;
        }
        let respelled = respelled(&request, asked.head, block);
        let asked = match respelled.as_deref().map(|line| (line, protocol.parse_head(line))) {
            Some((line, Head::Complete { request, .. })) => Asked { request, head: line, ..asked },
            _ => asked,
        };
        let lowered = self.clients[id].lower_ttl(self.servers.now, &asked.request, asked.head);
        let asked = match lowered.as_deref().map(|lowered| (lowered, protocol.parse_head(lowered))) {
            None => asked,
            Some((lowered, Head::Complete { request, .. })) => Asked { request, head: lowered, ..asked },
            // An `ms` has so many flags that there is no room for one more.
            Some(_) => return self.clients.refuse_value(&asked, value, Failure::TooManyFlags, sink),
        };
        let is_whole = asked.block.len() >= value;
        if !is_whole && (value <= MAX_HELD_VALUE || self.holds_large_value(&asked, value)) {
            self.clients[id].awaited = head + value;
            return 0;
        }
        match self.announced.announce(&self.routes, &mut self.servers, &mut self.clients, &asked) {
            Ok(()) => {}
            Err(announced::Held::Waits) => {
                self.reserve_waiting(&asked, head + value);
                return 0;
            }
            Err(announced::Held::Refused(failure)) => {
                self.clients[id].awaited = 0;
                self.clients.refuse_value(&asked, value, failure, sink);
                return head;
            }
        }
        let done = if is_whole {
            self.clients[id].awaited = 0;
            match self.carry_out(Asked { block: &asked.block[..value], ..asked }, sink) {
                Taken::NotYet => 0,
                Taken::Yes => head + value,
            }
        } else {
            // Not the length of a head that was lowered.
            if self.begin_upload(asked, value, sink) == 0 { 0 } else { head }
        };
        self.announced.retract(&self.servers, done > 0);
        done
    }

    /// Executes `delete` in place of a refused request with a data block of `len` bytes. The client gets the refusal in place of the
    /// delete's reply. Returns the length of the request's head, 0 if the delete has to wait.
    #[cold]
    fn delete_and_refuse(
        &mut self,
        asked: &Asked<'_>,
        len: usize,
        delete: &[u8],
        failure: Failure,
        sink: &mut dyn Transmit,
    ) -> usize {
        let id = asked.client;
        let place = self.clients[id].next_place();
        let is_silent = Quiet::of(&asked.request) == Quiet::Always;
        let refusal = if is_silent { Vec::new() } else { failure.reply(asked.tag()) };
        self.clients[id].substitute = Some(Box::new((place, refusal)));
        if self.read_request(id, delete, sink) == 0 {
            self.clients[id].substitute = None;
            if self.clients[id].wait == Wait::Leases {
                // The search for later writes must begin behind the value.
                self.reserve_waiting(asked, asked.head.len() + len);
            }
            return 0;
        }
        self.clients.count_failed(asked, place, failure.outcome());
        // A client has room for only one error that replaces a delete's reply, so its next request waits for that reply.
        self.clients[id].is_apart = true;
        self.clients[id].swallow(len);
        asked.head.len()
    }

    /// Returns whether a large value is held for further replicas. If no permit is free, it is streamed, and they get a delete.
    fn holds_large_value(&mut self, asked: &Asked<'_>, len: usize) -> bool {
        let id = asked.client;
        if !self.routes.holds_for_followers(&self.servers, &self.clients[id], &asked.request, len) {
            return false;
        }
        if self.clients[id].value_permit.is_none() {
            self.clients[id].value_permit = take_permit(&self.clients.commons.read_ahead_permits);
        }
        self.clients[id].value_permit.is_some()
    }

    fn carry_out(&mut self, asked: Asked<'_>, sink: &mut dyn Transmit) -> Taken {
        if self.must_wait_for_memory(&asked) {
            return Taken::NotYet;
        }
        let mut router = self.router(sink);
        if router.must_wait_for_copies(&asked) || router.must_wait_for_followers(&asked) {
            return Taken::NotYet;
        }
        self.servers.keep_order(asked.client, &asked.request);
        match asked.request.verb {
            Verb::Get | Verb::Gets | Verb::Gat | Verb::Gats => self.retrieve(asked, sink),
            Verb::FlushAll => {
                if self.router(sink).must_wait_for_older_flush(&asked) {
                    return Taken::NotYet;
                }
                let client = asked.client;
                let taken = self.broadcast().ask_all(asked, sink);
                self.router(sink).flush_has_begun(client);
                taken
            }
            Verb::Verbosity => self.broadcast().ask_all(asked, sink),
            Verb::Stats => self.broadcast().ask_statistics(asked, sink),
            Verb::Version | Verb::Noop | Verb::Quit | Verb::Sasl => self.clients.answer(asked, sink),
            _ => self.ask_one(asked, sink),
        }
    }

    /// Lets the client of a get wait if the thread has no [memory](crate::clients::memory) for the reply. Returns `true` if it waits.
    #[inline]
    fn must_wait_for_memory(&mut self, asked: &Asked<'_>) -> bool {
        if !self.clients.is_short_of_memory(asked.client) || !asked.request.returns_values() {
            return false;
        }
        let client = &self.clients[asked.client];
        let large_bytes = self.servers.large_bytes(&asked.request);
        let is_multi_get = asked.request.keys().nth(1).is_some();
        let must_wait =
            large_bytes > 0 || client.has_backlog() || is_multi_get && self.clients.commons.is_nearly_full();
        if must_wait {
            self.servers.pools[usize::from(client.pool)].counters.waits_for_memory += 1;
            self.clients.wait_for_memory(asked.client, large_bytes);
        }
        must_wait
    }

    fn broadcast(&mut self) -> Broadcast<'_> {
        Broadcast { routes: &self.routes, servers: &mut self.servers, clients: &mut self.clients }
    }

    fn refuse_invalid(
        &mut self,
        id: ClientId,
        protocol: Protocol,
        rest: &[u8],
        invalid: Invalid,
        sink: &mut dyn Transmit,
    ) -> usize {
        let client = &mut self.clients[id];
        client.swallow(invalid.swallow);
        let http = protocol == Protocol::Text
            && invalid.error == ProtocolError::UnknownCommand
            && is_http(ascii::line_of(rest));
        let last = http || invalid.is_fatal();
        let counters = &mut self.servers.pools[usize::from(client.pool)].counters;
        counters.refused_invalid += 1;
        counters.cut_invalid += u64::from(last);
        let mut reply = self.clients.commons.spares.take();
        match protocol {
            _ if invalid.quiet || http => {}
            Protocol::Text => render::error(&mut reply, invalid.error),
            Protocol::Binary => binary::push_error(&mut reply, rest, invalid.error),
        }
        self.clients.reply(id, &reply, sink);
        self.clients.commons.spares.put(reply);
        if last {
            self.clients.end(id);
        }
        invalid.consumed
    }

    fn retrieve(&mut self, asked: Asked<'_>, sink: &mut dyn Transmit) -> Taken {
        let mut keys = asked.request.keys();
        let is_part = self.clients[asked.client].long_get.is_some();
        // What is forwarded as it stands must be a line that a server takes.
        let is_plain = !is_part && asked.head.len() <= MAX_LINE_LEN;
        match (keys.next(), keys.next()) {
            (Some(_), None) if is_plain => self.ask_one(asked, sink),
            (Some(first), _) => {
                let home = match self.routes.lead_for(
                    &self.servers,
                    &self.clients[asked.client],
                    &asked.request,
                    &first,
                ) {
                    Lead::One(home) => home,
                    Lead::Several(destination) => {
                        self.routes.home_up(&self.servers, &self.clients[asked.client], destination, &first)
                    }
                };
                match self.servers.lane_of(home, &first, asked.protocol()) {
                    Ok(backend) if !self.servers.has_room(backend, asked.client) => {
                        self.clients.wait_for_room(asked.client)
                    }
                    _ => self.retrieve_many(asked, sink),
                }
            }
            // `gat` without a key.
            (None, _) => self.retrieve_many(asked, sink),
        }
    }

    fn ask_one(&mut self, asked: Asked<'_>, sink: &mut dyn Transmit) -> Taken {
        let Some(key) = asked.request.key() else { return Taken::Yes };
        let home =
            match self.routes.lead_for(&self.servers, &self.clients[asked.client], &asked.request, &key) {
                Lead::One(home) => home,
                Lead::Several(destination) => return self.router(sink).ask_several(asked, &key, destination),
            };
        let pool = home.index();
        let missed = match self.caches.look(&mut self.servers, &asked, home, &key, true) {
            Looked::Hit(reply) => {
                self.clients.reply_cached(asked.client, reply, sink);
                self.servers.send_overtaken_read(asked.client, &key);
                self.caches.fill_wanted(&mut self.servers);
                return Taken::Yes;
            }
            Looked::Missed(hash) => Some(hash),
            Looked::NotCacheable => None,
        };
        let backend = match self.servers.lane_of(home, &key, asked.protocol()) {
            Ok(backend) => backend,
            Err(failure) => return self.clients.refuse(&asked, failure, sink),
        };
        if !self.servers.has_room(backend, asked.client) {
            return self.clients.wait_for_room(asked.client);
        }
        self.servers.pools[pool].count_forwarded(asked.request.verb, &key);
        let writes = match self.servers.begin_write(pool, &asked.request, &key) {
            Ok(writes) => writes,
            Err(failure) => return self.clients.refuse(&asked, failure, sink),
        };
        let client = &mut self.clients[asked.client];
        let place = client.ask();
        client.fetches(u32::from(asked.request.verb.fetches()));
        let owner = Owner::Client { client: asked.client, place };
        if is_shareable(&asked.request) {
            let hash = missed.unwrap_or_else(|| self.servers.pools[pool].shared.hash(&key));
            let read = Read::new(&asked.request, hash);
            let in_flight = asked.in_flight(owner, self.servers.now);
            let get = Get { client: asked.client, key: &key, read, in_flight };
            self.servers.send_read(backend, get, |out| asked.push(out));
        } else {
            self.servers.post_request(backend, &asked, owner, writes);
        }
        if let Some(hash) = missed {
            self.caches.observe(&self.servers, home, &key, hash);
            self.caches.fill_wanted(&mut self.servers);
        }
        Taken::Yes
    }
}
