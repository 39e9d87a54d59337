//! Authenticates clients: binary ones by SASL PLAIN, as `memcached -S` does, and others by the text protocol's [`login`]. Before its login,
//! a client gets a reply only to the binary `version`.

use memcached_bridge::login;
use memcached_bridge::login::credentials::Credentials;
use memcached_bridge::login::{Attempt, sasl};
use memcached_bridge::protocol::binary::{HEADER_LEN, Header, MAGIC_REQUEST, Reply, Status};
use memcached_bridge::protocol::{Head, Protocol, Verb};

use super::Clients;
use super::client::{ClientId, Transmit};

/// The result of checking a request against the client's login.
pub(crate) enum AuthCheck {
    /// The request may be executed.
    Pass,
    /// The login check has handled the request, and consumed this many bytes. 0 means that the request is still incomplete.
    Done(usize),
}

impl Clients {
    /// Answers login requests, and refuses other requests until the client has logged in.
    pub(crate) fn check_authentication(
        &mut self,
        id: ClientId,
        rest: &[u8],
        sink: &mut dyn Transmit,
    ) -> AuthCheck {
        let credentials = self.table[id].frontend.credentials.clone();
        let Some(credentials) = credentials.as_deref() else { return AuthCheck::Pass };
        let client = &mut self.table[id];
        if client.protocol == Some(Protocol::Text) {
            return self.check_text_login(id, rest, credentials, sink);
        }
        if rest[0] != MAGIC_REQUEST {
            return AuthCheck::Pass;
        }
        let Some(header) = Header::parse(rest) else { return AuthCheck::Done(0) };
        if rest.len() < HEADER_LEN + header.prefix_len() {
            return AuthCheck::Done(0);
        }
        let reply = Reply::to(header.opcode, header.opaque);
        let mut out = Vec::new();
        if !client.sasl.admits(&header, Some(credentials)) {
            reply.failed(Status::AuthFailure).render(&mut out);
            self.reply(id, &out, sink);
            self.end(id);
            return AuthCheck::Done(rest.len());
        }
        let Head::Complete { request, consumed: head, block } = Protocol::Binary.parse_head(rest) else {
            return AuthCheck::Pass;
        };
        if request.verb != Verb::Sasl {
            return AuthCheck::Pass;
        }
        let len = block.map_or(0, |block| block.wire_len());
        if let Some(status) = block.and_then(|_| sasl::refuse(&header, len, Some(credentials))) {
            client.discard_input(len);
            reply.failed(status).render(&mut out);
            self.reply(id, &out, sink);
            return AuthCheck::Done(head);
        }
        let Some(message) = rest[head..].get(..len) else {
            client.needed_len = head + len;
            return AuthCheck::Done(0);
        };
        client.needed_len = 0;
        client.sasl.answer(reply, &rest[HEADER_LEN..head], message, Some(credentials), &mut out);
        self.reply(id, &out, sink);
        AuthCheck::Done(head + len)
    }

    fn check_text_login(
        &mut self,
        id: ClientId,
        rest: &[u8],
        credentials: &Credentials,
        sink: &mut dyn Transmit,
    ) -> AuthCheck {
        let client = &mut self.table[id];
        if client.sasl.is_authenticated() {
            return AuthCheck::Pass;
        }
        let mut out = Vec::new();
        match login::answer(rest, credentials, &mut out) {
            Attempt::Incomplete { least } => {
                client.needed_len = least;
                AuthCheck::Done(0)
            }
            Attempt::Answered { len, accepted } => {
                client.needed_len = 0;
                client.sasl.logged_in(accepted);
                self.reply(id, &out, sink);
                AuthCheck::Done(len)
            }
            Attempt::Garbage => {
                self.end(id);
                AuthCheck::Done(rest.len())
            }
        }
    }
}
