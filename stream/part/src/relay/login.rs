//! Passes a client's login to the broker, and notes the name of its user.

use bytes::Bytes;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest, SaslHandshakeResponse};
use kafka_protocol::protocol::{Decodable as _, StrBytes};
use stream::hosts;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{MAX_REQUEST, Reply, Requests};
use crate::connection::read;
use crate::{BoxError, codes};

/// The user of a client that does not log in.
pub(super) const ANONYMOUS: &str = "ANONYMOUS";

/// The state of a client's first login. Brokers close the connection if it fails, and keep its user for later ones.
pub(super) enum Login {
    NotBegun,
    /// The broker has agreed to this mechanism.
    Agreed(StrBytes),
    Named,
}

impl Requests {
    /// Asks the broker for a mechanism, unless it cannot pass the node.
    pub(super) async fn handshake(
        &mut self,
        version: i16,
        body: &mut Bytes,
    ) -> Result<SaslHandshakeResponse, BoxError> {
        if matches!(self.login, Login::Agreed(_)) {
            return Err("a second handshake in one login".into());
        }
        let request = SaslHandshakeRequest::decode(body, version)?;
        let mechanism = request.mechanism.as_str();
        if mechanism == "GSSAPI" || version == 0 && tokens(mechanism) == 0 {
            tracing::warn!(
                "a client's login cannot be relayed by a node; use SCRAM, PLAIN or OAUTHBEARER in place \
                 of Kerberos"
            );
            return Ok(SaslHandshakeResponse::default().with_error_code(codes::UNSUPPORTED_MECHANISM));
        }
        let response = self.ask(version, &request).await?;
        if response.error_code == 0 && matches!(self.login, Login::NotBegun) {
            (self.login, self.identity.user) = (Login::Agreed(request.mechanism), None);
        }
        Ok(response)
    }

    /// Passes the tokens that follow a handshake of version 0. They have a length, but no header.
    pub(super) async fn pass_tokens(&mut self) -> Result<(), BoxError> {
        let Login::Agreed(mechanism) = &self.login else { return Ok(()) };
        for _ in 0..tokens(mechanism) {
            let len = self.client.read_u32().await?;
            let token = read(&mut self.client, len as usize, MAX_REQUEST).await?;
            self.note_token(&token);
            self.in_flight.push(None);
            self.broker.write_u32(len).await?;
            self.broker.write_all(&token).await?;
            self.end(Reply::Passed).await?;
        }
        Ok(())
    }

    /// Looks at a token that comes as a request.
    pub(super) fn note_authenticate(&mut self, version: i16, body: &mut Bytes) -> Result<(), BoxError> {
        self.note_token(&SaslAuthenticateRequest::decode(body, version)?.auth_bytes);
        Ok(())
    }

    fn note_token(&mut self, token: &[u8]) {
        if let Login::Agreed(mechanism) = &self.login {
            (self.identity.user, self.login) = (hosts::user(mechanism, token), Login::Named);
        }
    }
}

/// Returns how many tokens a client sends in a login that succeeds; 0 for an unknown mechanism.
fn tokens(mechanism: &str) -> usize {
    match mechanism {
        "PLAIN" | "OAUTHBEARER" => 1,
        "SCRAM-SHA-256" | "SCRAM-SHA-512" => 2,
        _ => 0,
    }
}
