//! Requests that servers have not answered yet.

use fabric_dataplane::time::Nanos;
use memcached_bridge::protocol::Verb;
use memcached_bridge::protocol::binary::HEADER_LEN;
use memcached_bridge::protocol::delimit::Shape;

use crate::clients::client::ClientId;
use crate::clients::gather::PartId;
use crate::quiet::{Quiet, loud_opcode};
use crate::route::AttemptId;

/// How often a request is asked again.
pub(crate) const MAX_REPEATS: u8 = 2;

/// Whom the reply is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    /// The reply at this place of a client's queue.
    Client { client: ClientId, slot: ReplySlot },
    /// One part of a reply that several servers give.
    Part(PartId),
    /// Whoever made a request that may be asked elsewhere.
    Attempt(AttemptId),
    /// The node's cache; what for is at the front of the connection's fills.
    Fill,
    /// The node, which wants to know whether the server answers.
    Probe,
    /// The node, which stores the [marker](memcached_bridge::coherence::marker) or looks for it.
    Marker,
    /// The node itself sent this request, to return a recache [token](crate::token) to memcached.
    Token,
    /// Nobody any more.
    Nobody,
}

/// A place in a client's queue of replies: a count of its requests, which wraps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplySlot(pub(crate) u32);

impl ReplySlot {
    pub(crate) fn next(self) -> ReplySlot {
        ReplySlot(self.0.wrapping_add(1))
    }

    /// How far behind `front` it is.
    pub(crate) fn behind(self, front: ReplySlot) -> usize {
        self.0.wrapping_sub(front.0) as usize
    }

    pub(crate) fn is_before(self, other: ReplySlot) -> bool {
        (self.0.wrapping_sub(other.0) as i32) < 0
    }
}

/// What tells a binary reply from others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BinaryTag {
    /// As the client sent it.
    pub(crate) opcode: u8,
    pub(crate) opaque: u32,
}

/// The writes that a request stands for: so many in a row, by the thread's count of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WriteRange {
    pub(crate) first: u64,
    pub(crate) count: u32,
    /// The key's hash if it is one write of one key.
    pub(crate) hash: Option<u64>,
}

/// A request on its way.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InFlight {
    pub(crate) owner: Owner,
    pub(crate) verb: Verb,
    pub(crate) shape: Shape,
    pub(crate) quiet: Quiet,
    pub(crate) tag: Option<BinaryTag>,
    pub(crate) writes: Option<WriteRange>,
    /// It changes nothing: it may be asked again if the connection breaks before any of its reply has come.
    pub(crate) repeatable: bool,
    /// How many keys it asks for; 0 if they are not counted.
    pub(crate) keys: u32,
    /// A line of gets of a route, some of whose keys other pools may have.
    pub(crate) may_fail_over: bool,
    /// It is not sent, and gets the same reply as the request before it: see [`sharing`](crate::servers::sharing).
    pub(crate) is_joined: bool,
    /// How often it was asked again.
    pub(crate) repeats: u8,
    pub(crate) sent: Nanos,
    /// Where the request ends in the stream to the server.
    pub(crate) end: u64,
    /// Its reply has begun.
    pub(crate) begun: bool,
    /// Bytes that were passed on of an item that has not ended.
    pub(crate) item_len: u32,
    /// The rest of its reply is not passed on.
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

/// The header of a binary reply with the opcode that the client sent, if it is not the one that the server got, and what
/// is behind it.
pub(crate) fn restore_opcode<'b>(front: &InFlight, bytes: &'b [u8]) -> Option<([u8; HEADER_LEN], &'b [u8])> {
    let tag = front.tag.filter(|tag| loud_opcode(tag.opcode) != tag.opcode)?;
    let (header, rest) = bytes.split_first_chunk::<HEADER_LEN>()?;
    let mut header = *header;
    header[1] = tag.opcode;
    Some((header, rest))
}
