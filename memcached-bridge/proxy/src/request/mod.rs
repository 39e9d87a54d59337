//! Executes the requests in a client's input: `admit` parses and checks each one, `decide` routes its keys, and other modules send it.

mod admit;
pub(crate) mod announced;
mod broadcast;
mod decide;
mod fragment;
mod local;
pub(crate) mod long_get;
pub(crate) mod lookahead;
pub(crate) mod multi_get;
mod single_key;
mod spelling;
mod stats;
mod substitute;
mod upload;

use memcached_bridge::protocol::{MAX_LINE_LEN, Verb};

use crate::client_request::{ClientRequest, Dispatch};
use crate::clients::client::{ClientId, InputState, Transmit, Wait};
use crate::limits::Progress;
use crate::{Action, Proxy, READ_BYTES};
use broadcast::Broadcast;

impl Proxy {
    /// Executes the requests in `input` until one has to wait. Returns the number of bytes consumed.
    pub(crate) fn read_requests(&mut self, id: ClientId, input: &[u8], sink: &mut dyn Transmit) -> usize {
        let done = self.execute_requests(id, input, sink);
        self.look_ahead(id, &input[done..]);
        done
    }

    /// Runs the client's input state machine over `input`, until a request has to wait or is incomplete. Returns the bytes consumed.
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
                    let pool = client.pool;
                    self.clients.context.request_pool = Some(pool);
                    let done = self.read_request(id, rest, sink);
                    if done > 0 {
                        if let Some(pool) = self.clients.context.request_pool {
                            self.servers.pools[usize::from(pool)].counters.client_requests += 1;
                        }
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

    /// Executes the requests in a client's buffered input.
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
            // The input buffer may have been full, so a half-close may have gone unread for a long time. Restart the timer, or the late EOF
            // would look like a client that timed out.
            client.write_timer.note_input(self.servers.now);
        }
        // Remove executed bytes only once they fill half of the buffer. Moving the remainder after each request would take quadratic time.
        if done >= input.len() / 2 {
            input.drain(..done);
        } else {
            client.input_start = done;
        }
        self.clients.context.spares.collect(&mut input);
        client.input = input;
    }

    /// Executes the buffered requests of a client that no longer waits, and tells the I/O loop to read from it again.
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

    /// Executes a complete request, unless it has to wait for memory or for an earlier request of its client.
    fn execute(&mut self, request: &ClientRequest<'_>, sink: &mut dyn Transmit) -> Dispatch {
        if self.must_wait_for_memory(request) {
            return Dispatch::Blocked;
        }
        let mut router = self.router(sink);
        if router.must_wait_for_all_keys(request) || router.must_wait_for_followers(request) {
            return Dispatch::Blocked;
        }
        self.servers.keep_order(request.client, &request.parsed);
        match request.parsed.verb {
            Verb::Get | Verb::Gets | Verb::Gat | Verb::Gats => self.send_get(request, sink),
            Verb::FlushAll => {
                if self.router(sink).must_wait_for_older_flush(request) {
                    return Dispatch::Blocked;
                }
                let dispatch = self.broadcast().send_to_all(request, sink);
                self.router(sink).flush_has_begun(request.client);
                dispatch
            }
            Verb::Verbosity => self.broadcast().send_to_all(request, sink),
            Verb::Stats => self.broadcast().send_statistics(request, sink),
            Verb::Version | Verb::Noop | Verb::Quit | Verb::Sasl => {
                self.clients.context.request_pool = None;
                self.clients.answer(request, sink)
            }
            _ => match request.parsed.key() {
                Some(key) => self.send_single_key(request, &key, sink),
                None => Dispatch::Consumed,
            },
        }
    }

    /// Makes a get wait if the thread has no [memory](crate::clients::memory) for its reply. Returns `true` if it waits.
    #[inline]
    fn must_wait_for_memory(&mut self, request: &ClientRequest<'_>) -> bool {
        if !self.clients.is_short_of_memory() || !request.parsed.returns_values() {
            return false;
        }
        let large_bytes = self.servers.large_bytes(&request.parsed);
        let must_wait = self.clients.must_wait(request.client, request.parsed.keys().count(), large_bytes);
        if must_wait {
            let pool = usize::from(self.clients[request.client].pool);
            self.servers.pools[pool].counters.waits_for_memory += 1;
            self.clients.wait_for_memory(request.client, large_bytes);
        }
        must_wait
    }

    fn broadcast(&mut self) -> Broadcast<'_> {
        Broadcast { routes: &self.routes, servers: &mut self.servers, clients: &mut self.clients }
    }

    /// Sends a `get`, `gets`, `gat` or `gats`.
    fn send_get(&mut self, request: &ClientRequest<'_>, sink: &mut dyn Transmit) -> Dispatch {
        let mut keys = request.parsed.keys();

        // A single get is forwarded verbatim, so it must be a complete line that is short enough for a server.
        let is_verbatim =
            self.clients[request.client].long_get.is_none() && request.head.len() <= MAX_LINE_LEN;
        if is_verbatim
            && let Some(key) = keys.next()
            && keys.next().is_none()
        {
            return self.send_single_key(request, &key, sink);
        }
        self.send_multi_get(request, sink)
    }
}
