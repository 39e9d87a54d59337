//! The messages between a node and the issuer. A TLS connection carries one request and one reply. Each is JSON, and ends with its
//! direction of the connection. Unknown fields are ignored, so a later release can add some.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{Id, Token};

/// The protocol inside TLS, with its version.
pub const ALPN: &[u8] = b"smartswitch-join/1";
/// The limit of `name` in `[node]`.
const MAX_NAME_BYTES: usize = 64;

/// A request for a certificate. It is for the key with which the client has signed the TLS handshake.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// The client has a token, and any certificate.
    Join {
        /// The token.
        token: Token,
        /// The node's name, for `token list`. The certificate does not have it.
        name: String,
        /// The node's release, such as `0.8.0`. A request without one is refused.
        release: Option<String>,
    },
    /// The client has a valid certificate of the CA.
    Renew {},
}

/// The issuer's reply.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// The node has joined.
    Welcome(Box<Welcome>),
    /// The renewed certificate, in PEM.
    Renewed(String),
    /// The reason for a refusal, with a remedy.
    Refused(String),
}

/// Everything that a new node needs.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct Welcome {
    /// Its id.
    pub node: Id,
    /// The CA's certificate, in PEM.
    pub ca: String,
    /// Its certificate, in PEM.
    pub certificate: String,
    /// The issuer's id, and its address for other nodes.
    pub issuer: (Id, SocketAddr),
    /// A few further nodes: their addresses by id.
    pub peers: BTreeMap<String, SocketAddr>,
    /// The `[[origin]]` sections that are [shareable](crate::origins::shareable).
    pub origins: Vec<toml::Table>,
    /// The names of the issuer's other origins. The node reads them through the issuer.
    pub relayed: Vec<String>,
}

/// A request or a reply.
pub trait Message: Serialize + DeserializeOwned {
    /// The largest size. A reader takes one byte more, so that [`decode`] can refuse it.
    const MAX_BYTES: usize;

    /// Returns whether its fields are within their limits.
    fn is_within_limits(&self) -> bool {
        true
    }
}

impl Message for Request {
    const MAX_BYTES: usize = 4 << 10;

    fn is_within_limits(&self) -> bool {
        !matches!(self, Self::Join { name, .. } if name.len() > MAX_NAME_BYTES)
    }
}

impl Message for Reply {
    /// The limit of a configuration.
    const MAX_BYTES: usize = 4 << 20;
}

/// The bytes are not a message of this release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the message is too long or malformed; check that both nodes run the same release")]
pub struct Malformed;

/// Returns the bytes of a message.
pub fn encode(message: &impl Message) -> Vec<u8> {
    serde_json::to_vec(message).expect("all maps have strings as keys")
}

/// Reads a message.
///
/// # Errors
/// [`Malformed`]
pub fn decode<M: Message>(bytes: &[u8]) -> Result<M, Malformed> {
    let message = (bytes.len() <= M::MAX_BYTES).then(|| serde_json::from_slice(bytes).ok());
    message.flatten().filter(M::is_within_limits).ok_or(Malformed)
}
