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

use crate::cache::Looked;
use crate::client_request::{ClientRequest, Dispatch};
use crate::clients::client::{ClientId, InputState, Transmit, Wait};
use crate::clients::lookahead::take_permit;
use crate::clients::sasl::AuthCheck;
use crate::failure::Failure;
use crate::in_flight::Owner;
use crate::limits::Progress;
use crate::quiet::Quiet;
use crate::route::Target;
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
            let input_state = client.input_state;
            if client.wait != Wait::No || at == input.len() || self.clients.leaves_requests(input_state) {
                return at;
            }
            let Some(client) = self.clients.get_mut(id) else { return input.len() };
            let rest = &input[at..];
            let done = match input_state {
                InputState::Discard(left) => {
                    let done = left.min(rest.len());
                    client.input_state = match left - done {
                        0 => InputState::Requests,
                        left => InputState::Discard(left),
                    };
                    done
                }
                InputState::Value { backend, left } => self.continue_upload(id, backend, left, rest),
                InputState::Keys => self.continue_long_get(id, rest, sink),
                InputState::Requests if client.waits_at_barrier() => 0,
                InputState::Requests => {
                    let done = self.read_request(id, rest, sink);
                    if done > 0 {
                        self.clients.finish_request(id);
                    }
                    done
                }
            };
            if done == 0 {
                return at;
            }
            at += done;
            if let Some(client) = self.clients.get_mut(id) {
                client.write_timer.advance(done);
                client.lookahead.iter_mut().for_each(|ahead| ahead.advance(done));
            }
        }
    }

    /// Goes on with what was kept of the client's bytes.
    pub(crate) fn read_buffered(&mut self, id: ClientId, sink: &mut dyn Transmit) {
        let Some(client) = self.clients.table.get_mut(id) else { return };
        let mut input = std::mem::take(&mut client.input);
        let start = std::mem::take(&mut client.input_start);
        let buffered = input.len() - start;
        client.write_timer.expire(buffered, self.servers.now);
        let done = start + self.read_requests(id, &input[start..], sink);
        let Some(client) = self.clients.table.get_mut(id) else {
            return self.clients.context.spares.put(input);
        };
        if done > start && buffered >= READ_BYTES {
            // The buffer may have been full, so an end of the stream that the shell finds now may be much older.
            client.write_timer.note_input(self.servers.now);
        }
        // Moving a long remainder after each request would take quadratic time.
        if done >= input.len() / 2 {
            input.drain(..done);
        } else {
            client.input_start = done;
        }
        self.clients.context.spares.collect(&mut input);
        client.input = input;
    }

    /// The client need not wait any longer.
    pub(crate) fn resume_client(&mut self, id: ClientId, sink: &mut dyn Transmit) {
        if let Some(client) = self.clients.get_mut(id) {
            client.progress = Progress::new(self.servers.now);
        }
        self.read_buffered(id, sink);
        let Some(client) = self.clients.get_mut(id) else { return };
        if matches!(client.wait, Wait::No | Wait::Leases) && !client.ending {
            self.clients.context.actions.push_back(Action::ReadClient(id));
        }
    }

    /// Reads one request from the front of `rest`. Returns its length, 0 if it cannot be dealt with yet.
    fn read_request(&mut self, id: ClientId, rest: &[u8], sink: &mut dyn Transmit) -> usize {
        let client = &mut self.clients[id];
        if rest.len() < client.needed_len {
            return 0;
        }
        let protocol = *client.protocol.get_or_insert_with(|| Protocol::detect(rest[0]));
        if client.frontend.credentials.is_some()
            && let AuthCheck::Done(done) = self.clients.check_authentication(id, rest, sink)
        {
            return done;
        }
        if rest.len() > MAX_HELD_GAT
            && protocol == Protocol::Text
            && let Some(done) = self.begin_long_get(id, rest)
        {
            return done;
        }
        let (parsed, head, block) = match protocol.parse_head(rest) {
            Head::Complete { request: parsed, consumed, block } => (parsed, consumed, block),
            Head::Incomplete => return 0,
            Head::Invalid(invalid) => match dump_request(rest, &invalid) {
                Some(parsed) => (parsed, invalid.consumed, None),
                None => return self.refuse_invalid(id, protocol, rest, invalid, sink),
            },
        };
        if block.is_some()
            && let Some(key) = parsed.key()
        {
            self.servers.prefetch_write(self.clients[id].pool, &key);
        }
        let value = block.map_or(0, |block| block.wire_len());
        let request = ClientRequest { client: id, parsed, head: &rest[..head], block: &rest[head..] };
        self.sample(&request, value);
        if let Some(failure) = self.clients[id].check_limits(
            &mut self.servers,
            &parsed,
            block.map_or(0, |block| block.value_len),
        ) {
            if failure == Failure::TooLarge
                && let Some(delete) = substitute::for_oversized(&parsed)
            {
                return self.delete_and_refuse(&request, value, &delete, failure, sink);
            }
            return self.clients.refuse_value(&request, value, failure, sink);
        }
        if let Some(failure) = self.clients[id].write_timer.refusal(&parsed)
            && let Some(delete) = substitute::for_overdue(&parsed)
        {
            let pool = usize::from(self.clients[id].pool);
            self.clients[id].needed_len = 0;
            let done = self.delete_and_refuse(&request, value, &delete, failure, sink);
            self.servers.pools[pool].counters.refused_late_writes += u64::from(done > 0);
            return done;
        }
        let respelled = respelled(&parsed, request.head, block);
        let request = match respelled.as_deref().map(|line| (line, protocol.parse_head(line))) {
            Some((line, Head::Complete { request: parsed, .. })) => {
                ClientRequest { parsed, head: line, ..request }
            }
            _ => request,
        };
        let lowered = self.clients[id].lower_ttl(self.servers.now, &request.parsed, request.head);
        let request = match lowered.as_deref().map(|lowered| (lowered, protocol.parse_head(lowered))) {
            None => request,
            Some((lowered, Head::Complete { request: parsed, .. })) => {
                ClientRequest { parsed, head: lowered, ..request }
            }
            // An `ms` has so many flags that there is no room for one more.
            Some(_) => return self.clients.refuse_value(&request, value, Failure::TooManyFlags, sink),
        };
        let is_whole = request.block.len() >= value;
        if !is_whole && (value <= MAX_HELD_VALUE || self.holds_large_value(&request, value)) {
            self.clients[id].needed_len = head + value;
            return 0;
        }
        match self.announced.announce(&self.routes, &mut self.servers, &mut self.clients, &request) {
            Ok(()) => {}
            Err(announced::WriteBlock::Waits) => {
                self.reserve_waiting(&request, head + value);
                return 0;
            }
            Err(announced::WriteBlock::Refused(failure)) => {
                self.clients[id].needed_len = 0;
                self.clients.refuse_value(&request, value, failure, sink);
                return head;
            }
        }
        let done = if is_whole {
            self.clients[id].needed_len = 0;
            match self.carry_out(ClientRequest { block: &request.block[..value], ..request }, sink) {
                Dispatch::Blocked => 0,
                Dispatch::Consumed => head + value,
            }
        } else {
            // Not the length of a head that was lowered.
            if self.begin_upload(request, value, sink) == 0 { 0 } else { head }
        };
        self.announced.retract(&self.servers, done > 0);
        done
    }

    /// Executes `delete` in place of a refused request with a data block of `len` bytes. The client gets the refusal in place of the
    /// delete's reply. Returns the length of the request's head, 0 if the delete has to wait.
    #[cold]
    fn delete_and_refuse(
        &mut self,
        request: &ClientRequest<'_>,
        len: usize,
        delete: &[u8],
        failure: Failure,
        sink: &mut dyn Transmit,
    ) -> usize {
        let id = request.client;
        let slot = self.clients[id].next_slot();
        let is_silent = Quiet::of(&request.parsed) == Quiet::Always;
        let refusal = if is_silent { Vec::new() } else { failure.reply(request.tag()) };
        self.clients[id].substitute = Some(Box::new((slot, refusal)));
        if self.read_request(id, delete, sink) == 0 {
            self.clients[id].substitute = None;
            if self.clients[id].wait == Wait::Leases {
                // The search for later writes must begin behind the value.
                self.reserve_waiting(request, request.head.len() + len);
            }
            return 0;
        }
        self.clients.count_failed(request, slot, failure.outcome());
        // A client has room for only one error that replaces a delete's reply, so its next request waits for that reply.
        self.clients[id].needs_barrier = true;
        self.clients[id].discard_input(len);
        request.head.len()
    }

    /// Returns whether a large value is held for further replicas. If no permit is free, it is streamed, and they get a delete.
    fn holds_large_value(&mut self, request: &ClientRequest<'_>, len: usize) -> bool {
        let id = request.client;
        if !self.routes.holds_for_followers(&self.servers, &self.clients[id], &request.parsed, len) {
            return false;
        }
        if self.clients[id].value_permit.is_none() {
            self.clients[id].value_permit = take_permit(&self.clients.context.read_ahead_permits);
        }
        self.clients[id].value_permit.is_some()
    }

    fn carry_out(&mut self, request: ClientRequest<'_>, sink: &mut dyn Transmit) -> Dispatch {
        if self.must_wait_for_memory(&request) {
            return Dispatch::Blocked;
        }
        let mut router = self.router(sink);
        if router.must_wait_for_copies(&request) || router.must_wait_for_followers(&request) {
            return Dispatch::Blocked;
        }
        self.servers.keep_order(request.client, &request.parsed);
        match request.parsed.verb {
            Verb::Get | Verb::Gets | Verb::Gat | Verb::Gats => self.retrieve(request, sink),
            Verb::FlushAll => {
                if self.router(sink).must_wait_for_older_flush(&request) {
                    return Dispatch::Blocked;
                }
                let client = request.client;
                let taken = self.broadcast().send_to_all(request, sink);
                self.router(sink).flush_has_begun(client);
                taken
            }
            Verb::Verbosity => self.broadcast().send_to_all(request, sink),
            Verb::Stats => self.broadcast().send_statistics(request, sink),
            Verb::Version | Verb::Noop | Verb::Quit | Verb::Sasl => self.clients.answer(request, sink),
            _ => self.ask_one(request, sink),
        }
    }

    /// Lets the client of a get wait if the thread has no [memory](crate::clients::memory) for the reply. Returns `true` if it waits.
    #[inline]
    fn must_wait_for_memory(&mut self, request: &ClientRequest<'_>) -> bool {
        if !self.clients.is_short_of_memory(request.client) || !request.parsed.returns_values() {
            return false;
        }
        let client = &self.clients[request.client];
        let large_bytes = self.servers.large_bytes(&request.parsed);
        let is_multi_get = request.parsed.keys().nth(1).is_some();
        let must_wait =
            large_bytes > 0 || client.has_backlog() || is_multi_get && self.clients.context.is_nearly_full();
        if must_wait {
            self.servers.pools[usize::from(client.pool)].counters.waits_for_memory += 1;
            self.clients.wait_for_memory(request.client, large_bytes);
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
        client.discard_input(invalid.swallow);
        let http = protocol == Protocol::Text
            && invalid.error == ProtocolError::UnknownCommand
            && is_http(ascii::line_of(rest));
        let last = http || invalid.is_fatal();
        let counters = &mut self.servers.pools[usize::from(client.pool)].counters;
        counters.refused_invalid += 1;
        counters.cut_invalid += u64::from(last);
        let mut reply = self.clients.context.spares.take();
        match protocol {
            _ if invalid.quiet || http => {}
            Protocol::Text => render::error(&mut reply, invalid.error),
            Protocol::Binary => binary::push_error(&mut reply, rest, invalid.error),
        }
        self.clients.reply(id, &reply, sink);
        self.clients.context.spares.put(reply);
        if last {
            self.clients.end(id);
        }
        invalid.consumed
    }

    fn retrieve(&mut self, request: ClientRequest<'_>, sink: &mut dyn Transmit) -> Dispatch {
        let mut keys = request.parsed.keys();
        let is_part = self.clients[request.client].long_get.is_some();
        // What is forwarded as it stands must be a line that a server takes.
        let is_plain = !is_part && request.head.len() <= MAX_LINE_LEN;
        match (keys.next(), keys.next()) {
            (Some(_), None) if is_plain => self.ask_one(request, sink),
            (Some(first), _) => {
                let pool_lane = match self.routes.target_for(
                    &self.servers,
                    &self.clients[request.client],
                    &request.parsed,
                    &first,
                ) {
                    Target::Pool(pool_lane) => pool_lane,
                    Target::Destination(destination) => self.routes.first_lane_up(
                        &self.servers,
                        &self.clients[request.client],
                        destination,
                        &first,
                    ),
                };
                match self.servers.connection_for(pool_lane, &first, request.protocol()) {
                    Ok(backend) if !self.servers.has_room(backend, request.client) => {
                        self.clients.wait_for_room(request.client)
                    }
                    _ => self.retrieve_many(request, sink),
                }
            }
            // `gat` without a key.
            (None, _) => self.retrieve_many(request, sink),
        }
    }

    fn ask_one(&mut self, request: ClientRequest<'_>, sink: &mut dyn Transmit) -> Dispatch {
        let Some(key) = request.parsed.key() else { return Dispatch::Consumed };
        let pool_lane =
            match self.routes.target_for(&self.servers, &self.clients[request.client], &request.parsed, &key)
            {
                Target::Pool(pool_lane) => pool_lane,
                Target::Destination(destination) => {
                    return self.router(sink).ask_several(request, &key, destination);
                }
            };
        let pool = pool_lane.pool_index();
        let missed = match self.caches.look(&mut self.servers, &request, pool_lane, &key, true) {
            Looked::Hit(reply) => {
                self.clients.reply_cached(request.client, reply, sink);
                self.servers.send_overtaken_read(request.client, &key);
                self.caches.fill_wanted(&mut self.servers);
                return Dispatch::Consumed;
            }
            Looked::Missed(hash) => Some(hash),
            Looked::NotCacheable => None,
        };
        let backend = match self.servers.connection_for(pool_lane, &key, request.protocol()) {
            Ok(backend) => backend,
            Err(failure) => return self.clients.refuse(&request, failure, sink),
        };
        if !self.servers.has_room(backend, request.client) {
            return self.clients.wait_for_room(request.client);
        }
        self.servers.pools[pool].count_server_read(request.parsed.verb, &key);
        let writes = match self.servers.begin_write(pool, &request.parsed, &key) {
            Ok(writes) => writes,
            Err(failure) => return self.clients.refuse(&request, failure, sink),
        };
        let client = &mut self.clients[request.client];
        let slot = client.reserve_slot();
        client.add_pending_keys(u32::from(request.parsed.verb.fetches()));
        let owner = Owner::Client { client: request.client, slot };
        if is_shareable(&request.parsed) {
            let hash = missed.unwrap_or_else(|| self.servers.pools[pool].shared.hash(&key));
            let read = Read::new(&request.parsed, hash);
            let in_flight = request.in_flight(owner, self.servers.now);
            let get = Get { client: request.client, key: &key, read, in_flight };
            self.servers.send_or_queue_get(backend, get, |out| request.push(out));
        } else {
            self.servers.post_request(backend, &request, owner, writes);
        }
        if let Some(hash) = missed {
            self.caches.observe(&self.servers, pool_lane, &key, hash);
            self.caches.fill_wanted(&mut self.servers);
        }
        Dispatch::Consumed
    }
}
