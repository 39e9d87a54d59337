//! A parsed request of a client, and the form in which it is sent to a server.

use fabric_dataplane::time::Nanos;
use memcached_bridge::protocol::binary::HEADER_LEN;
use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::{Class, Dialect, Head, Protocol, Request, Verb};

use crate::clients::client::ClientId;
use crate::in_flight::{BinaryTag, InFlight, Owner, WriteRange};
use crate::quiet;
use crate::quiet::{Quiet, needs_noop};

/// A parsed request, with its client and its original bytes.
#[derive(Clone, Copy)]
pub(crate) struct ClientRequest<'a> {
    pub(crate) client: ClientId,
    pub(crate) parsed: Request<'a>,
    /// The request without its value: the text command line, or the binary header, extras and key.
    pub(crate) head: &'a [u8],
    /// The data block (the value and its line end), as far as it has arrived.
    pub(crate) block: &'a [u8],
}

impl<'a> ClientRequest<'a> {
    /// Returns the request with a rewritten head, or `None` if that head is not a valid request.
    pub(crate) fn with_head(&self, head: &'a [u8]) -> Option<Self> {
        let Head::Complete { request: parsed, .. } = self.protocol().parse_head(head) else { return None };
        Some(Self { parsed, head, ..*self })
    }

    pub(crate) fn protocol(&self) -> Protocol {
        match self.parsed.dialect {
            Dialect::Binary { .. } => Protocol::Binary,
            _ => Protocol::Text,
        }
    }

    pub(crate) fn tag(&self) -> Option<BinaryTag> {
        match self.parsed.dialect {
            Dialect::Binary { opcode, opaque } => Some(BinaryTag { opcode, opaque }),
            _ => None,
        }
    }

    /// Returns whether the request changes keys.
    pub(crate) fn writes(&self) -> bool {
        matches!(self.parsed.class(), Class::Write | Class::WriteAll)
    }

    /// Returns the entry for the request in a connection's in-flight queue. Its reply goes to `owner`.
    pub(crate) fn in_flight(&self, owner: Owner, now: Nanos) -> InFlight {
        let request = &self.parsed;
        let (shape, quiet) = match needs_noop(request) {
            true => (Shape::MetaThenNoop, Quiet::No),
            false => (shape(request), Quiet::of(request)),
        };
        let repeatable = request.class() == Class::Read;
        InFlight { quiet, tag: self.tag(), repeatable, ..InFlight::new(owner, request.verb, shape, now) }
    }

    /// Returns an in-flight entry whose reply is never hidden, even if the request is quiet, and that is not retried on a new connection.
    /// Send the request with [`push_head`], which removes its quiet flag.
    pub(crate) fn loud_in_flight(&self, owner: Owner, writes: Option<WriteRange>, now: Nanos) -> InFlight {
        InFlight {
            tag: self.tag(),
            writes,
            ..InFlight::new(owner, self.parsed.verb, shape(&self.parsed), now)
        }
    }

    /// Returns the in-flight entry for some keys of this text get. The caller sets its owner.
    pub(crate) fn multi_get_in_flight(&self, now: Nanos) -> InFlight {
        InFlight {
            repeatable: !self.writes(),
            ..InFlight::new(Owner::Nobody, self.parsed.verb, Shape::Items, now)
        }
    }

    /// Appends the request to `out`. A quiet request is rewritten, so that the server sends exactly one reply.
    pub(crate) fn push(&self, out: &mut Vec<u8>) {
        if needs_noop(&self.parsed) {
            return [self.head, self.block, b"mn\r\n"].iter().for_each(|slice| out.extend_from_slice(slice));
        }
        push_head(out, self);
        out.extend_from_slice(self.block);
    }
}

/// Whether a request was consumed from its client's input, or has to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dispatch {
    Consumed,
    /// The client has to wait. The request stays in its input, and is parsed again later.
    Blocked,
}

/// Returns the format of the reply to a request for one key.
pub(crate) fn shape(request: &Request<'_>) -> Shape {
    match request.dialect {
        Dialect::Binary { .. } => Shape::Binary,
        Dialect::Meta(_) if request.verb == Verb::MetaDebug => Shape::Line,
        Dialect::Meta(_) => Shape::Meta,
        Dialect::Ascii if matches!(request.verb, Verb::Get | Verb::Gets | Verb::Gat | Verb::Gats) => {
            Shape::Items
        }
        Dialect::Ascii => Shape::Line,
    }
}

/// Appends a request without its value, in its non-quiet (*loud*) form: without `noreply`, the flag `q` or a quiet opcode.
pub(crate) fn push_head(out: &mut Vec<u8>, request: &ClientRequest<'_>) {
    match request.parsed.dialect {
        _ if !request.parsed.quiet => out.extend_from_slice(request.head),
        Dialect::Binary { opcode, .. } => {
            let start = out.len();
            out.extend_from_slice(request.head);
            debug_assert!(request.head.len() >= HEADER_LEN);
            out[start + 1] = quiet::loud_opcode(opcode);
        }
        _ => quiet::push_loud(out, &request.parsed, request.head),
    }
}
