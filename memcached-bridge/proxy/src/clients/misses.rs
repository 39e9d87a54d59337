//! Failed reads that are reported as misses.
//!
//! Many clients cannot handle an error inside a multi-get. dalli treats the error as the end of a batch of quiet gets, and then mistakes
//! the batch's remaining replies for those to its next requests. pymemcache and libmemcached drop the values that they have received.

use memcached_bridge::protocol::binary::Header;
use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::{Dialect, Head, Keys, Protocol, Request, base64};

use super::Clients;
use super::client::{Client, ClientContext};
use super::long_get::END;
use crate::binary;
use crate::failure::Failure;
use crate::in_flight::{BinaryTag, InFlight, Owner};
use crate::quiet::Quiet;

/// The reads that get a miss instead of an error when they fail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MissOnError {
    /// Each failed read gets an error.
    Never,
    /// Multi-gets and quiet gets get a miss. The meta and binary protocols build their multi-gets from quiet gets.
    #[default]
    MultiGet,
    /// Each failed read gets a miss.
    Always,
}

/// The binary protocol's statuses for a server-side failure: out of memory, internal error, busy and temporary failure.
const SERVER_ERRORS: [u16; 4] = [0x82, 0x84, 0x85, 0x86];

/// Whether `entry` is a read and the server's `reply` to it is a server error.
pub(crate) fn is_failed_read(entry: &InFlight, reply: &[u8]) -> bool {
    entry.verb.fetches()
        && match entry.tag {
            Some(_) => Header::parse(reply).is_some_and(|header| SERVER_ERRORS.contains(&header.status)),
            None => reply.starts_with(b"SERVER_ERROR"),
        }
}

impl Clients {
    /// Returns the miss that replaces a server's [error](is_failed_read), or `None` if the client is to get the error.
    pub(crate) fn miss_for_error(&mut self, entry: &InFlight, head: &[u8]) -> Option<Vec<u8>> {
        let Owner::Client { client, .. } = entry.owner else { return None };
        let client = self.table.get(client).filter(|client| client.gets_miss(entry))?;
        Some(client.count_miss(entry, head, &mut self.context))
    }
}

impl Client {
    /// Returns the reply to a request that has failed. `head` is the beginning of the request, as far as it is known.
    pub(super) fn failure_reply(
        &self,
        entry: &InFlight,
        head: &[u8],
        failure: Failure,
        context: &mut ClientContext,
    ) -> Vec<u8> {
        // `InDoubt` means that the replica may hold an outdated value. That value is about to be deleted, so a miss is the right reply.
        if entry.verb.fetches() && (failure == Failure::InDoubt || self.gets_miss(entry)) {
            return self.count_miss(entry, head, context);
        }
        if entry.quiet == Quiet::Always { Vec::new() } else { failure.reply(entry.tag) }
    }

    /// Whether the client's `miss_on_error` setting turns a failure of this read into a miss.
    fn gets_miss(&self, entry: &InFlight) -> bool {
        match self.frontend.limits.miss_on_error {
            MissOnError::Never => false,
            MissOnError::MultiGet => entry.is_quiet() || entry.keys > 0,
            MissOnError::Always => true,
        }
    }

    /// Counts a failed read as a miss, and returns its reply.
    fn count_miss(&self, entry: &InFlight, head: &[u8], context: &mut ClientContext) -> Vec<u8> {
        context.misses_on_error[usize::from(self.pool)] += 1;
        if entry.is_quiet() { Vec::new() } else { miss(entry, head) }
    }

    /// Returns `true`, and counts a miss, if `line` is a server error that `miss_on_error` replaces with `END`.
    pub(super) fn hides_error(&self, line: &[u8], context: &mut ClientContext) -> bool {
        let hides =
            line.starts_with(b"SERVER_ERROR") && self.frontend.limits.miss_on_error != MissOnError::Never;
        if hides {
            context.misses_on_error[usize::from(self.pool)] += 1;
        }
        hides
    }
}

/// Returns memcached's reply to a get of a missing key.
fn miss(entry: &InFlight, head: &[u8]) -> Vec<u8> {
    let protocol = if entry.tag.is_some() { Protocol::Binary } else { Protocol::Text };
    let request = match protocol.parse_head(head) {
        Head::Complete { request, .. } => Some(request),
        _ => None,
    };
    match entry.tag {
        Some(tag) => binary_miss(tag, request.as_ref()),
        None if entry.shape == Shape::Items => END.to_vec(),
        None => [b"EN", &request.as_ref().map(echoed_flags).unwrap_or_default()[..], b"\r\n"].concat(),
    }
}

fn binary_miss(tag: BinaryTag, request: Option<&Request<'_>>) -> Vec<u8> {
    let returns_key =
        memcached_bridge::protocol::binary::command(tag.opcode).is_some_and(|command| command.returns_key);
    let mut reply = Vec::new();
    let key = if returns_key { request.and_then(Request::key) } else { None };
    binary::push_miss(&mut reply, tag, key.as_deref());
    reply
}

/// Returns the `O` (opaque) and `k` (key) flags that the miss reply to an `mg` must echo. Clients match replies to requests by these flags.
fn echoed_flags(request: &Request<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    let (Dialect::Meta(flags), Some(key)) = (request.dialect, request.key()) else { return out };
    for (flag, argument) in flags.iter() {
        match flag {
            b'O' => out.extend([b" O", argument].concat()),
            b'k' if matches!(request.keys, Keys::Base64(_)) => {
                out.extend_from_slice(b" k");
                base64::encode(&key, |group| out.extend_from_slice(group));
                out.extend_from_slice(b" b");
            }
            b'k' => out.extend([b" k", &key[..]].concat()),
            _ => {}
        }
    }
    out
}
