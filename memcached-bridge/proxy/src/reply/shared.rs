//! Answers the *joined* gets: those that were not sent, because they [share](crate::servers::sharing) the request of an equal get. Each gets
//! a copy of that request's reply, which is handled as if the server had sent it.

use std::borrow::Cow;

use memcached_bridge::protocol::binary::{HEADER_LEN, Header};
use memcached_bridge::protocol::{Dialect, Head, Protocol, Verb, ascii};

use super::PieceResult;
use crate::Proxy;
use crate::clients::client::Transmit;
use crate::in_flight::InFlight;
use crate::servers::backend::BackendId;

impl Proxy {
    /// Passes on the next piece of the reply to `front`, a get that was not sent because it shares the previous request. The piece comes from
    /// the saved copy of that request's reply.
    pub(super) fn repeat_reply(&mut self, id: BackendId, front: InFlight, sink: &mut dyn Transmit) {
        let Some(backend) = self.servers.backends.get_mut(id) else { return };
        let shared = std::mem::take(&mut backend.shared_reply);
        let reply = own_reply(&shared, &front, backend.outgoing.range(0, front.end).unwrap_or_default());
        let rest = reply.get(backend.reply_len..).unwrap_or_default();
        if self.read_piece(id, front, rest, sink) == PieceResult::Incomplete {
            // The shared reply is incomplete, so the server must have answered before it had the whole request.
            return self.garbled(id, sink);
        }
        // A copy may be buffered behind earlier replies of its client without causing backpressure, so enforce the memory limit each time.
        self.clients.limit_held();
        if let Some(backend) = self.servers.backends.get_mut(id)
            && backend.in_flight.front().is_some_and(|next| next.is_joined)
        {
            backend.shared_reply = shared;
        }
    }
}

/// Adapts `shared`, the server's reply to an equal get, to `request`. The result has the opaque of `request`.
fn own_reply<'a>(shared: &'a [u8], front: &InFlight, request: &[u8]) -> Cow<'a, [u8]> {
    if let Some(tag) = front.tag
        && let Some(header) = Header::parse(shared)
    {
        let header = Header { opaque: tag.opaque, ..header }.to_bytes();
        return [&header[..], &shared[HEADER_LEN..]].concat().into();
    }
    let has_flags = [b"VA ", b"HD ", b"EN "].iter().any(|code| shared.starts_with(*code));
    if front.verb == Verb::MetaGet
        && has_flags
        && let Head::Complete { request, .. } = Protocol::Text.parse_head(request)
        && let Dialect::Meta(flags) = request.dialect
    {
        return own_meta_reply(shared, flags.opaque().unwrap_or_default()).into();
    }
    shared.into()
}

/// Returns a copy of the `mg` reply `shared` with `opaque` in its `O` flag. `W` becomes `Z`, because only the first reader of a stale item
/// wins the right to recache it.
fn own_meta_reply(shared: &[u8], opaque: &[u8]) -> Vec<u8> {
    let line = ascii::line_of(shared);
    let mut reply = Vec::with_capacity(shared.len() + opaque.len());
    for (index, word) in line.split(|byte| *byte == b' ').enumerate() {
        if index > 0 {
            reply.push(b' ');
        }
        match word {
            [b'W'] => reply.push(b'Z'),
            [b'O', ..] => {
                reply.push(b'O');
                reply.extend_from_slice(opaque);
            }
            _ => reply.extend_from_slice(word),
        }
    }
    reply.extend_from_slice(&shared[line.len()..]);
    reply
}
