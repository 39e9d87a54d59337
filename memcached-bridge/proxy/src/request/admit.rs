//! Parses one request, and checks it against the client's login and limits before it is executed.

use memcached_bridge::protocol::ascii::{self, is_http};
use memcached_bridge::protocol::{DataBlock, Head, Invalid, Protocol, ProtocolError, render};

use super::announced::WriteBlock;
use super::long_get::MAX_HELD_GAT;
use super::spelling::respelled;
use super::stats::dump_request;
use super::substitute;
use crate::client_request::{ClientRequest, Dispatch};
use crate::clients::client::{ClientId, Transmit, Wait};
use crate::clients::lookahead::take_permit;
use crate::clients::sasl::AuthCheck;
use crate::failure::Failure;
use crate::quiet::Quiet;
use crate::{MAX_HELD_VALUE, Proxy, binary};

impl Proxy {
    /// Parses and executes the request at the front of `input`. Returns the number of bytes consumed, or 0 if it has to wait.
    pub(super) fn read_request(&mut self, id: ClientId, input: &[u8], sink: &mut dyn Transmit) -> usize {
        let client = &mut self.clients[id];
        if input.len() < client.needed_len {
            return 0;
        }
        let protocol = *client.protocol.get_or_insert_with(|| Protocol::detect(input[0]));
        if client.frontend.credentials.is_some()
            && let AuthCheck::Done(consumed) = self.clients.check_authentication(id, input, sink)
        {
            return consumed;
        }
        if input.len() > MAX_HELD_GAT
            && protocol == Protocol::Text
            && let Some(consumed) = self.begin_long_get(id, input)
        {
            return consumed;
        }
        let (parsed, head_len, block) = match protocol.parse_head(input) {
            Head::Complete { request, consumed, block } => (request, consumed, block),
            Head::Incomplete => return 0,
            Head::Invalid(invalid) => match dump_request(input, &invalid) {
                Some(request) => (request, invalid.consumed, None),
                None => return self.refuse_invalid(id, protocol, input, invalid, sink),
            },
        };
        if block.is_some()
            && let Some(key) = parsed.key()
        {
            self.servers.prefetch_write(self.clients[id].pool, &key);
        }
        let block_len = block.map_or(0, DataBlock::wire_len);
        let (head, rest) = input.split_at(head_len);
        let request = ClientRequest { client: id, parsed, head, block: &rest[..block_len.min(rest.len())] };
        self.sample(&request, block_len);
        if let Some(consumed) = self.refuse_if_not_allowed(&request, block, sink) {
            return consumed;
        }

        let respelled = respelled(&request.parsed, head, block);
        let rewritten = respelled.as_deref().and_then(|head| request.with_head(head));
        let request = rewritten.as_ref().unwrap_or(&request);
        let Some(head) = self.clients[id].lower_ttl(self.servers.now, &request.parsed, request.head) else {
            return self.announce_and_execute(request, head_len, block_len, sink);
        };
        match request.with_head(&head) {
            Some(request) => self.announce_and_execute(&request, head_len, block_len, sink),
            // An `ms` with the maximum number of flags cannot take the added TTL flag.
            None => {
                self.clients.refuse_value(request, block_len, Failure::TooManyFlags, sink);
                head_len
            }
        }
    }

    /// Refuses a request that exceeds a limit, or a quiet write that has waited so long that it could overwrite a newer value. Returns the
    /// number of bytes consumed, or `None` if the request is not refused here.
    #[inline]
    fn refuse_if_not_allowed(
        &mut self,
        request: &ClientRequest<'_>,
        block: Option<DataBlock>,
        sink: &mut dyn Transmit,
    ) -> Option<usize> {
        let client = &mut self.clients[request.client];
        let value_len = block.map_or(0, |block| block.value_len);
        let block_len = block.map_or(0, DataBlock::wire_len);
        if let Some(failure) = client.check_limits(&mut self.servers, &request.parsed, value_len) {
            if failure == Failure::TooLarge
                && let Some(delete) = substitute::for_oversized(&request.parsed)
            {
                return Some(self.delete_and_refuse(request, block_len, &delete, failure, sink));
            }
            self.clients.refuse_value(request, block_len, failure, sink);
            return Some(request.head.len());
        }
        let failure = client.write_timer.refusal(&request.parsed)?;
        let delete = substitute::for_overdue(&request.parsed)?;
        let pool = usize::from(client.pool);
        client.needed_len = 0;
        let consumed = self.delete_and_refuse(request, block_len, &delete, failure, sink);
        self.servers.pools[pool].counters.refused_late_writes += u64::from(consumed > 0);
        Some(consumed)
    }

    /// Executes a request once no other node caches a key that it writes. A small value must have arrived completely; a large one is
    /// streamed. Returns the number of bytes consumed, or 0 if the request has to wait. `head_len` is the length of the command line or
    /// binary header as the client sent it, before any rewriting.
    fn announce_and_execute(
        &mut self,
        request: &ClientRequest<'_>,
        head_len: usize,
        block_len: usize,
        sink: &mut dyn Transmit,
    ) -> usize {
        let is_complete = request.block.len() == block_len;
        if !is_complete && (block_len <= MAX_HELD_VALUE || self.holds_large_value(request, block_len)) {
            self.clients[request.client].needed_len = head_len + block_len;
            return 0;
        }
        match self.announcements.announce(&self.routes, &mut self.servers, &mut self.clients, request) {
            Ok(()) => {}
            Err(WriteBlock::Waits) => {
                self.reserve_waiting(request, head_len + block_len);
                return 0;
            }
            Err(WriteBlock::Refused(failure)) => {
                self.clients.refuse_value(request, block_len, failure, sink);
                return head_len;
            }
        }
        let (dispatch, len) = if is_complete {
            self.clients[request.client].needed_len = 0;
            (self.execute(request, sink), head_len + block_len)
        } else {
            (self.begin_upload(request, block_len, sink), head_len)
        };
        self.announcements.retract(&self.servers, dispatch == Dispatch::Consumed);
        if dispatch == Dispatch::Consumed { len } else { 0 }
    }

    /// Refuses a write whose data block has `len` bytes, and executes `delete` instead, so that nobody reads the old value. The client gets
    /// the error, not the delete's reply. Returns the length of the request without its data block, or 0 if the delete has to wait.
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
                // The scan for later pipelined writes must resume after the original request and its value, which are longer than the delete.
                self.reserve_waiting(request, request.head.len() + len);
            }
            return 0;
        }
        self.clients.count_failed(request, slot, failure.outcome());
        // Only one reply of a client can be replaced by an error at a time, so the next request waits for this reply.
        self.clients[id].needs_barrier = true;
        self.clients[id].discard_input(len);
        request.head.len()
    }

    /// Whether the large value of a conditional write, such as `cas`, is buffered so that the other replicas can get it once the first has
    /// accepted it. Buffering needs a permit. Without one, the value is streamed to the first replica, and the others get a delete.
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
}
