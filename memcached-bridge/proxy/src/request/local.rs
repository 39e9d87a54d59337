//! Requests that the node answers itself.

use memcached_bridge::protocol::{COMPATIBLE_VERSION, Dialect, ProtocolError, Verb};

use crate::binary;
use crate::client_request::{ClientRequest, Dispatch};
use crate::clients::Clients;
use crate::clients::client::Transmit;

impl Clients {
    /// Answers `version`, `quit`, `mn` and the binary no-op. SASL gets an error, because it arrives here only if no login is configured.
    pub(super) fn answer(&mut self, request: &ClientRequest<'_>, sink: &mut dyn Transmit) -> Dispatch {
        let mut reply = self.context.spares.take();
        push_answer(&mut reply, request);
        self.reply(request.client, &reply, sink);
        self.context.spares.put(reply);
        if request.parsed.verb == Verb::Quit {
            self.end(request.client);
        }
        Dispatch::Consumed
    }
}

fn push_answer(out: &mut Vec<u8>, request: &ClientRequest<'_>) {
    let parsed = &request.parsed;
    if let Some(tag) = request.tag() {
        return match parsed.verb {
            Verb::Quit if parsed.quiet => {}
            Verb::Version => binary::push_reply(out, tag, 0, b"", COMPATIBLE_VERSION.as_bytes()),
            Verb::Sasl => binary::push_error(out, request.head, ProtocolError::BinaryUnknown),
            _ => binary::push_reply(out, tag, 0, b"", b""),
        };
    }
    match (parsed.verb, parsed.dialect) {
        (Verb::Version, _) => {
            out.extend_from_slice(b"VERSION ");
            out.extend_from_slice(COMPATIBLE_VERSION.as_bytes());
            out.extend_from_slice(b"\r\n");
        }
        (_, Dialect::Meta(_)) => out.extend_from_slice(b"MN\r\n"),
        _ => {}
    }
}
