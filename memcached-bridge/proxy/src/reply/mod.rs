//! Reads the servers' replies, and passes each to whoever sent the request: a client, a route, the cache or a probe. A reply is handled in
//! *pieces*: lines, items, or sections of a large item.

pub(crate) mod early;
pub(crate) mod flow_control;
mod lost;
mod shared;

use memcached_bridge::protocol::binary::{HEADER_LEN, Header};
use memcached_bridge::protocol::delimit::{Garbled, Kind, Piece, Shape, is_asked_for};
use memcached_bridge::protocol::{Protocol, Verb};

use crate::clients::Clients;
use crate::clients::client::{ClientId, Flow, Transmit};
use crate::clients::misses::is_failed_read;
use crate::counters::Outcome;
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner, ReplySlot, restore_opcode};
use crate::quiet::Quiet;
use crate::route::{PieceAction, Routes};
use crate::servers::backend::{Backend, BackendId};
use crate::{Action, LARGE_REPLY, Proxy, token};

/// The line that memcached sends before it closes a connection that exceeds its connection limit.
const TOO_MANY_CONNECTIONS: &[u8] = b"ERROR Too many open connections\r\n";
/// Maximum size in bytes of a multi-get's item that is buffered until it is complete. It is memcached's default item size limit.
///
/// If a server dies in the middle of such an item, the client has received none of it, and can still get the other values.
pub(crate) const MAX_WHOLE_ITEM: usize = 1 << 20;

/// The result of reading one piece of a reply: a line, an item, or a section of a large item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PieceResult {
    /// A piece of this many bytes was read.
    Piece(usize),
    /// More bytes must arrive before anything can be returned.
    Incomplete,
    /// The connection has been closed.
    Closed,
}

impl Proxy {
    /// Whether the caller should read from a server connection. If not, it must wait for [`Action::ReadBackend`].
    pub fn backend_wants(&self, id: BackendId) -> bool {
        self.servers.backends.get(id).is_some_and(|backend| backend.paused_for.is_none())
    }

    /// Handles `bytes` that were read from a server connection.
    pub fn backend_received(
        &mut self,
        id: BackendId,
        bytes: &[u8],
        now: fabric_dataplane::time::Nanos,
        sink: &mut dyn Transmit,
    ) {
        self.set_time(now);
        self.routes.check_flushes(&self.servers);
        let Some(backend) = self.servers.backends.get_mut(id) else { return };
        backend.progress = now;
        let pool = usize::from(backend.server.pool);
        self.servers.pools[pool].counters.bytes_from_servers += bytes.len() as u64;
        if !self.servers.pools[pool].shared.coherence().may_acknowledge(now) && backend.may_write_later() {
            // This node has lost contact with the other nodes, which may now cache the old values of the keys that it is writing. So it must
            // not acknowledge those writes. The server is not at fault.
            backend.is_blameless = true;
            self.fail_connection(id, Failure::CutOff, sink);
        }
        self.read_replies(id, bytes, sink);
        self.settle(sink);
    }

    /// Resumes reading from a paused server connection.
    pub(crate) fn resume_backend(&mut self, id: BackendId, sink: &mut dyn Transmit) {
        let Some(backend) = self.servers.backends.get_mut(id) else { return };
        if backend.paused_for.take().is_none() {
            return;
        }
        backend.progress = self.servers.now;
        self.flow_control().close_if_unused(id);
        self.read_replies(id, &[], sink);
        if self.backend_wants(id) {
            self.clients.context.actions.push_back(Action::ReadBackend(id));
        }
    }

    /// Reads the replies in a connection's buffered input and in `bytes`, and buffers an incomplete remainder.
    fn read_replies(&mut self, id: BackendId, bytes: &[u8], sink: &mut dyn Transmit) {
        let Some(backend) = self.servers.backends.get_mut(id) else { return };
        let mut at = 0;
        if !backend.input.is_empty() {
            let protocol = backend.protocol;
            let mut kept = std::mem::take(&mut backend.input);
            loop {
                let done = self.read_pieces(id, &kept, sink);
                kept.drain(..done);
                if kept.is_empty() || at == bytes.len() || !self.backend_wants(id) {
                    break;
                }
                // The buffer has the beginning of a line, header or item. Copy only the bytes that complete it, and read the rest in place.
                let rest = &bytes[at..];
                let of_item = self.servers.backends.get_mut(id).and_then(|backend| backend.missing.take());
                let missing = of_item.or_else(|| match protocol {
                    Protocol::Text => rest.iter().position(|&byte| byte == b'\n').map(|end| end + 1),
                    Protocol::Binary => HEADER_LEN.checked_sub(kept.len()),
                });
                let missing = missing.unwrap_or(rest.len()).clamp(1, rest.len());
                kept.extend_from_slice(&rest[..missing]);
                at += missing;
            }
            let Some(backend) = self.servers.backends.get_mut(id) else { return };
            backend.input = kept;
            if !backend.input.is_empty() {
                backend.input.extend_from_slice(&bytes[at..]);
                return;
            }
            self.clients.context.spares.collect(&mut backend.input);
        }
        at += self.read_pieces(id, &bytes[at..], sink);
        if let Some(backend) = self.servers.backends.get_mut(id) {
            self.clients.context.spares.append(&mut backend.input, &bytes[at..]);
        }
    }

    /// Parses and passes on as many lines and items of replies as `input` holds. Returns the number of bytes consumed.
    fn read_pieces(&mut self, id: BackendId, input: &[u8], sink: &mut dyn Transmit) -> usize {
        let mut at = 0;
        loop {
            let rest = &input[at..];
            let Some(backend) = self.servers.backends.get(id) else { return input.len() };
            if backend.paused_for.is_some() {
                return at;
            }
            match backend.in_flight.front().copied() {
                Some(front)
                    if self.clients.context.is_nearly_full()
                        && (front.is_joined || !rest.is_empty())
                        && self.flow_control().pause_if_early(id, &front) =>
                {
                    return at;
                }
                Some(front) if front.is_joined => self.repeat_reply(id, front, sink),
                _ if rest.is_empty() => return at,
                None => self.garbled(id, sink),
                Some(front) => match self.read_piece(id, front, rest, sink) {
                    PieceResult::Piece(len) => at += len,
                    PieceResult::Incomplete => return at,
                    PieceResult::Closed => return input.len(),
                },
            }
        }
    }

    /// Reads the next piece (a line, an item, or a section of one) from `input`. It belongs to the reply to `front`, the oldest request.
    #[inline]
    fn read_piece(
        &mut self,
        id: BackendId,
        front: InFlight,
        input: &[u8],
        sink: &mut dyn Transmit,
    ) -> PieceResult {
        let Some(backend) = self.servers.backends.get_mut(id) else { return PieceResult::Closed };
        let piece = match backend.delimiter.next(front.shape, front.verb, input) {
            Ok(None) => return PieceResult::Incomplete,
            Ok(Some(piece)) if front.begun || matches_request(backend, &front, input) => piece,
            Ok(Some(_)) | Err(Garbled) => {
                self.garbled(id, sink);
                return PieceResult::Closed;
            }
        };
        if piece.within_item
            && front.item_len == 0
            && piece.len + backend.delimiter.missing() <= MAX_WHOLE_ITEM
            && needs_whole_items(&self.routes, &front, input)
        {
            backend.missing = Some(std::mem::take(&mut backend.delimiter).missing());
            return PieceResult::Incomplete;
        }
        let piece = with_end(piece, &front, input);
        let bytes = &input[..piece.len];
        if let Some(entry) = backend.in_flight.front_mut() {
            let len = front.item_len.saturating_add(piece.len as u32);
            entry.item_len = if piece.within_item { len } else { 0 };
        }
        if !front.is_joined && backend.in_flight.get(1).is_some_and(|next| next.is_joined) {
            backend.shared_reply.extend_from_slice(bytes);
        }
        backend.reply_len += piece.len;
        let item_len = piece.len + backend.delimiter.missing();
        if item_len >= LARGE_REPLY && front.item_len == 0 && front.verb.fetches() {
            self.servers.note_large_item(id, bytes, item_len);
        }
        self.arrived(id, front, &piece, bytes, sink);
        if may_execute_value(&front, &piece, input) {
            self.close_out_of_sync(id, sink);
            return PieceResult::Closed;
        }
        PieceResult::Piece(piece.len)
    }

    /// Closes a connection whose server may execute a refused value as commands, and so send extra replies. Its reads are retried.
    fn close_out_of_sync(&mut self, id: BackendId, sink: &mut dyn Transmit) {
        let Some(backend) = self.servers.backends.get(id) else { return };
        if !backend.in_flight.is_empty() || backend.uploader.is_some() {
            self.fail_connection(id, Failure::Closed, sink);
        } else {
            self.servers.abandon(id);
        }
    }

    fn garbled(&mut self, id: BackendId, sink: &mut dyn Transmit) {
        if let Some(backend) = self.servers.backends.get(id) {
            self.servers.pools[usize::from(backend.server.pool)].counters.replies_garbled += 1;
        }
        self.fail_connection(id, Failure::Garbled, sink);
    }

    /// Handles a line or item of the reply to `front`, the oldest request of a connection, and passes it to whoever sent that request.
    fn arrived(
        &mut self,
        id: BackendId,
        front: InFlight,
        piece: &Piece,
        bytes: &[u8],
        sink: &mut dyn Transmit,
    ) {
        let mut front = front;
        let begins = !front.begun;
        if begins && bytes == TOO_MANY_CONNECTIONS {
            return self.fail_connection(id, Failure::Unreachable, sink);
        }
        let failed = self.request_if_failed(id, &front, piece, bytes);
        let with_token = if begins { self.pass_token(id, &front, bytes) } else { None };
        let bytes = with_token.as_deref().unwrap_or(bytes);
        if begins {
            self.reply_begins(id, &mut front, piece, bytes);
        }
        if piece.last {
            self.trace_reply_end(id, &front);
            self.servers.reply_ends(id, &front);
        }
        if let Owner::Attempt(attempt) = front.owner {
            match self.routes.attempt_arrived(&mut self.servers, attempt, &front, begins, piece, bytes) {
                PieceAction::Forward(owner) => front.owner = owner,
                PieceAction::Buffered if piece.last => return self.router(sink).advance_attempt(attempt),
                PieceAction::Buffered => return,
            }
        }
        if let Some(miss) = failed.and_then(|head| self.clients.miss_for_error(&front, &head)) {
            self.pass_on(id, &front, piece, &miss, sink);
            return;
        }
        let mut bytes = bytes;
        if begins && let Some((header, rest)) = restore_opcode(&front, bytes) {
            let head = Piece { len: header.len(), last: piece.last && rest.is_empty(), ..*piece };
            self.pass_on(id, &front, &head, &header, sink);
            bytes = rest;
            if rest.is_empty() {
                return;
            }
        }
        let flow = self.pass_on(id, &front, piece, bytes, sink);
        if flow != Flow::Continue {
            self.flow_control().apply(id, &front, piece.len, flow);
        }
        // Never pause in the middle of a reply that is copied from an equal get: [`Clients::defer`] needs its pieces without interruption.
        if self.clients.must_pause_servers() && (piece.last || !front.is_joined) {
            self.flow_control().pause_for_memory(id, &front);
        }
    }

    /// Returns a copy of the oldest request if it is a read and `piece` is a server error. The copy is needed to turn the error into a miss.
    #[inline]
    fn request_if_failed(
        &self,
        id: BackendId,
        front: &InFlight,
        piece: &Piece,
        bytes: &[u8],
    ) -> Option<Vec<u8>> {
        let is_whole = piece.kind == Kind::Status && !piece.within_item && front.item_len == 0;
        let request = || self.servers.backends.get(id)?.outgoing.range(0, front.end);
        (is_whole && is_failed_read(front, bytes)).then(|| request().unwrap_or_default().to_vec())
    }

    /// Handles memcached's recache [tokens](crate::token) (`W`) that the node's own reads have won. Keeps one that the server refuses to take
    /// back. If the node has the token for a client's `mg`, returns the start of the reply with `W` in place of `Z`.
    #[inline]
    fn pass_token(&mut self, id: BackendId, front: &InFlight, bytes: &[u8]) -> Option<Vec<u8>> {
        if front.owner == Owner::Token {
            token::keep_if_refused(&mut self.servers, id, front, bytes);
        }
        let is_of_client = match front.owner {
            _ if front.verb != Verb::MetaGet => false,
            Owner::Attempt(attempt) => self.routes.answers_client(attempt),
            Owner::Client { client, .. } => self.clients.table.contains_key(client),
            _ => false,
        };
        if is_of_client { token::hand_over(&self.servers, id, front, bytes) } else { None }
    }

    /// Handles the start of a reply, which proves that the server has executed the request. Tells the hot-key cache that the request's writes
    /// are done, and counts the outcome.
    fn reply_begins(&mut self, id: BackendId, front: &mut InFlight, piece: &Piece, bytes: &[u8]) {
        let Some(backend) = self.servers.backends.get_mut(id) else { return };
        front.begun = true;
        front.hidden = front.quiet != Quiet::No && front.quiet.hides(bytes);
        if let Some(entry) = backend.in_flight.front_mut() {
            entry.begun = true;
            entry.hidden = front.hidden;
        }
        let server = backend.server;
        let pool = usize::from(backend.server.pool);
        if let Some(writes) = front.writes {
            self.servers.end_writes(pool, writes);
        }
        if matches!(front.owner, Owner::Client { .. } | Owner::Part(_) | Owner::Attempt(_)) {
            let outcome = outcome(front, piece, bytes);
            self.servers.pools[pool].view.requests.count(front.verb, outcome);
            self.trace_reply(server, front, outcome);
            if outcome == Outcome::ServerError {
                self.clients.count_failure(self.routes.receiver_of(front.owner));
            }
            if outcome == Outcome::ServerError && matches!(front.owner, Owner::Part(_)) {
                self.routes.part_refused(&self.servers, id, front);
            }
        }
    }

    fn pass_on(
        &mut self,
        id: BackendId,
        front: &InFlight,
        piece: &Piece,
        bytes: &[u8],
        sink: &mut dyn Transmit,
    ) -> Flow {
        match front.owner {
            Owner::Fill => self.caches.fill_arrived(&mut self.servers, id, piece, bytes),
            Owner::Probe => self.servers.probe_answered(id, front, bytes),
            Owner::Marker => self.servers.marker_answered(id, bytes),
            Owner::Repair(miss) => self.servers.repair_answered(id, miss, bytes),
            _ => return self.clients.pass_piece(front, piece, bytes, sink),
        }
        Flow::Continue
    }
}

/// Returns the client that will receive a reply, and the reply's position in that client's queue. Returns `None` for the proxy's own
/// requests, such as probes.
pub(crate) fn client_slot_of(
    routes: &Routes,
    clients: &Clients,
    owner: Owner,
) -> Option<(ClientId, ReplySlot)> {
    match routes.final_owner(owner) {
        Owner::Client { client, slot } => Some((client, slot)),
        Owner::Part(part) => clients.gathers.get(part.gather).map(|gather| (gather.client, gather.slot)),
        _ => None,
    }
}

/// Whether the item at the front of `reply` must be buffered until it is complete: it belongs to a multi-get, or is an error that may
/// become a miss.
fn needs_whole_items(routes: &Routes, front: &InFlight, reply: &[u8]) -> bool {
    let owner = routes.final_owner(front.owner);
    let is_of_several = front.keys > 0 || front.is_quiet() || matches!(owner, Owner::Part(_));
    front.verb.fetches() && is_of_several || is_failed_read(front, reply)
}

/// Extends the `piece` of a complete item to include the `END` line after it, so that the client gets the reply in one step.
#[inline]
fn with_end(piece: Piece, front: &InFlight, input: &[u8]) -> Piece {
    const END: &[u8] = b"END\r\n";
    let whole_item = piece.kind == Kind::Item && front.shape == Shape::Items && !piece.within_item;
    let to_client = matches!(front.owner, Owner::Client { .. });
    if whole_item && to_client && input[piece.len..].starts_with(END) {
        return Piece { len: piece.len + END.len(), last: true, ..piece };
    }
    piece
}

/// Whether `reply` matches the oldest request by its key or opaque. The opcode is not compared, because a replica may have been sent a
/// different command than the client's.
#[inline]
fn matches_request(backend: &Backend, front: &InFlight, reply: &[u8]) -> bool {
    match front.tag {
        Some(tag) => Header::parse(reply).is_some_and(|header| header.opaque == tag.opaque),
        None if front.shape != Shape::Items => true,
        None => {
            let request = backend.outgoing.range(0, front.end);
            request.is_none_or(|request| is_asked_for(front.verb, request, reply))
        }
    }
}

/// Whether the server has rejected a storage command's line, and so may execute its value as commands. memcached does that for commands
/// that its version does not know.
fn may_execute_value(front: &InFlight, piece: &Piece, reply: &[u8]) -> bool {
    const REFUSALS: [&[u8]; 2] = [b"ERROR", b"CLIENT_ERROR bad command line format"];
    piece.kind == Kind::Status
        && front.tag.is_none()
        && front.verb.stores()
        && REFUSALS.iter().any(|refusal| reply.starts_with(refusal))
}

/// Classifies a reply by its first line or header, for the request counters.
fn outcome(front: &InFlight, piece: &Piece, bytes: &[u8]) -> Outcome {
    if front.tag.is_some() {
        let status = Header::parse(bytes).map_or(u16::MAX, |header| header.status);
        return match status {
            0 => Outcome::Done,
            1 | 2 | 5 => Outcome::Unmet,
            3 | 4 | 6 | 0x20 | 0x21 | 0x81 => Outcome::ClientError,
            _ => Outcome::ServerError,
        };
    }
    match bytes {
        _ if piece.kind == Kind::Item && front.shape != Shape::Text => Outcome::Done,
        _ if piece.kind == Kind::End && front.shape == Shape::Items => Outcome::Unmet,
        [b'E', b'N' | b'X', ..] | [b'N', ..] => Outcome::Unmet,
        [b'E', ..] | [b'C', ..] => Outcome::ClientError,
        [b'S', b'E', ..] => Outcome::ServerError,
        _ => Outcome::Done,
    }
}
