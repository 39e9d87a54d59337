//! Requests that servers have not answered yet.

use fabric_dataplane::time::Nanos;
use memcached_bridge::protocol::Verb;
use memcached_bridge::protocol::binary::HEADER_LEN;
use memcached_bridge::protocol::delimit::Shape;

use crate::clients::client::ClientId;
use crate::clients::gather::PartId;
use crate::quiet::{Quiet, loud_opcode};
use crate::route::AttemptId;
use crate::servers::missed::MissId;

/// Maximum number of retries of a request on another connection.
pub(crate) const MAX_REPEATS: u8 = 2;

/// The receiver of a server's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    /// A client. The server's reply goes to position `slot` in the client's queue of replies.
    Client { client: ClientId, slot: ReplySlot },
    /// A client request that was split over several servers, such as a multi-get. This reply is one part of the merged reply.
    Part(PartId),
    /// A route, which may retry the request in another pool before it passes a reply to the client.
    Attempt(AttemptId),
    /// The hot-key cache, which sent this get to fetch a value. The key is at the front of the connection's `fills`.
    Fill,
    /// The node's health check of the server.
    Probe,
    /// The node, which stores or looks for the [marker](memcached_bridge::coherence::marker): an item that tells other nodes not to cache.
    Marker,
    /// The node, which marks an item stale again because its own read won the item's recache [token](crate::token) (`W`).
    Token,
    /// The node, which deletes a key whose write the server has [missed](crate::servers::missed).
    Repair(MissId),
    /// Nobody: the reply is read and discarded.
    Nobody,
}

/// The position of a reply in its client's queue. It is the sequence number of the request, and wraps around.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplySlot(pub(crate) u32);

impl ReplySlot {
    pub(crate) fn next(self) -> ReplySlot {
        ReplySlot(self.0.wrapping_add(1))
    }

    /// Returns the number of slots between `front` and this one.
    pub(crate) fn behind(self, front: ReplySlot) -> usize {
        self.0.wrapping_sub(front.0) as usize
    }

    pub(crate) fn is_before(self, other: ReplySlot) -> bool {
        (self.0.wrapping_sub(other.0) as i32) < 0
    }
}

/// The fields of a binary request that its reply must echo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BinaryTag {
    /// The opcode that the client sent, which may be a quiet one.
    pub(crate) opcode: u8,
    pub(crate) opaque: u32,
}

/// The ids under which the hot-key cache tracks a request's writes until the reply: `count` consecutive numbers, beginning at `first`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WriteRange {
    pub(crate) first: u64,
    pub(crate) count: u32,
    /// The hash of the key, if the request writes a single key.
    pub(crate) hash: Option<u64>,
}

/// A request in a server connection's queue, which waits for its reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InFlight {
    pub(crate) owner: Owner,
    pub(crate) verb: Verb,
    pub(crate) shape: Shape,
    pub(crate) quiet: Quiet,
    pub(crate) tag: Option<BinaryTag>,
    pub(crate) writes: Option<WriteRange>,
    /// Whether the request is idempotent, so that it may be retried if the connection breaks before its reply begins.
    pub(crate) repeatable: bool,
    /// The number of keys in this request, if it carries some or all keys of a client's multi-get. Otherwise 0.
    pub(crate) keys: u32,
    /// Whether a route may retry some of this multi-get's keys in another pool.
    pub(crate) may_fail_over: bool,
    /// Whether the request is not sent, and gets a copy of the previous request's reply: see [`sharing`](crate::servers::sharing).
    pub(crate) is_joined: bool,
    /// The number of times that the request has been retried.
    pub(crate) repeats: u8,
    pub(crate) sent: Nanos,
    /// The offset of the request's end in the stream to the server.
    pub(crate) end: u64,
    /// Whether the server's reply has begun to arrive.
    pub(crate) begun: bool,
    /// The number of bytes of the reply's current item that have been passed on. It is 0 between items.
    pub(crate) item_len: u32,
    /// Whether the reply is withheld from the client, because the request was quiet.
    pub(crate) hidden: bool,
}

impl InFlight {
    pub(crate) fn new(owner: Owner, verb: Verb, shape: Shape, sent: Nanos) -> Self {
        Self {
            owner,
            verb,
            shape,
            quiet: Quiet::No,
            tag: None,
            writes: None,
            repeatable: false,
            keys: 0,
            may_fail_over: false,
            is_joined: false,
            repeats: 0,
            sent,
            end: 0,
            begun: false,
            item_len: 0,
            hidden: false,
        }
    }

    /// Whether the client expects no reply to a miss.
    pub(crate) fn is_quiet(&self) -> bool {
        self.quiet != Quiet::No || self.shape == Shape::MetaThenNoop
    }
}

/// Quiet binary requests are sent with a non-quiet opcode. For the reply to one, returns its header with the client's original opcode, and
/// the bytes after the header. Returns `None` for any other reply.
pub(crate) fn restore_opcode<'b>(front: &InFlight, bytes: &'b [u8]) -> Option<([u8; HEADER_LEN], &'b [u8])> {
    let tag = front.tag.filter(|tag| loud_opcode(tag.opcode) != tag.opcode)?;
    let (header, rest) = bytes.split_first_chunk::<HEADER_LEN>()?;
    let mut header = *header;
    header[1] = tag.opcode;
    Some((header, rest))
}
