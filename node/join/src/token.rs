//! The join token: `ssw1.ID.PAYLOAD`.
//!
//! The payload is base64url of the secret (16 bytes), the pin (32), the port (2) and the IP address (4 or 16). The id is the start of the
//! payload's SHA-256. It names the token in lists, and is its checksum.
//!
//! A token with a DNS name in place of the IP address begins with `ssw2.`, so that earlier releases cannot misread it.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use data_encoding::HEXLOWER;
use naming::{Host, HostPort};
use serde::{Deserialize, Serialize};

use crate::{Sha256, sha256};

const PREFIX: &str = "ssw1.";
const NAME_PREFIX: &str = "ssw2.";
/// Hexadecimal digits of a token's id.
pub(crate) const ID_LEN: usize = 8;

/// The permission to join a fabric. `Display` shows the secret, and `Debug` only the id.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct Token {
    /// Random bytes.
    pub secret: [u8; 16],
    /// The SHA-256 of the CA's certificate.
    pub pin: Sha256,
    /// The issuer's address.
    pub server: HostPort,
}

/// The text is not a token. The messages do not repeat it, because it may have a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum BadToken {
    #[error(
        "this is not a join token; `smartswitch token create` on the first node prints one, which begins with `{PREFIX}` or `{NAME_PREFIX}`"
    )]
    Other,
    #[error("the token is incomplete or mistyped; copy all of it again")]
    Damaged,
}

impl Token {
    /// Returns the public name of the token.
    pub fn id(&self) -> String {
        self.digest()[..ID_LEN].to_owned()
    }

    /// Returns what the issuer stores in place of the token. Nobody can join with it.
    pub(crate) fn digest(&self) -> String {
        match self.prefix() {
            PREFIX => HEXLOWER.encode(&sha256(&self.payload())),
            // A name of 4 or 16 bytes must not pass for an IP address.
            prefix => HEXLOWER.encode(&sha256(&[prefix.as_bytes(), &self.payload()].concat())),
        }
    }

    fn prefix(&self) -> &'static str {
        if self.server.socket_address().is_some() { PREFIX } else { NAME_PREFIX }
    }

    fn payload(&self) -> Vec<u8> {
        let address = match self.server.host() {
            Host::Name(name) => name.as_str().into(),
            Host::Ip(IpAddr::V4(address)) => address.octets().to_vec(),
            Host::Ip(IpAddr::V6(address)) => address.octets().to_vec(),
        };
        [&self.secret[..], &self.pin, &self.server.port().to_be_bytes(), &address].concat()
    }

    fn from_payload(prefix: &str, payload: &[u8]) -> Option<Self> {
        let (secret, rest) = payload.split_first_chunk()?;
        let (pin, rest) = rest.split_first_chunk()?;
        let (port, rest) = rest.split_first_chunk()?;
        let host = if prefix == NAME_PREFIX {
            Host::Name(str::from_utf8(rest).ok()?.parse().ok()?)
        } else {
            let v4 = <[u8; 4]>::try_from(rest).map(IpAddr::from);
            Host::Ip(v4.or_else(|_| <[u8; 16]>::try_from(rest).map(IpAddr::from)).ok()?)
        };
        let token = Self { secret: *secret, pin: *pin, server: host.with_port(u16::from_be_bytes(*port)) };
        // A name with capitals is a damaged one.
        (token.payload() == payload).then_some(token)
    }
}

impl FromStr for Token {
    type Err = BadToken;

    fn from_str(text: &str) -> Result<Self, BadToken> {
        let split = |prefix| Some((prefix, text.trim().strip_prefix(prefix)?));
        let (prefix, rest) = split(PREFIX).or_else(|| split(NAME_PREFIX)).ok_or(BadToken::Other)?;
        let (id, payload) = rest.split_once('.').ok_or(BadToken::Damaged)?;
        let token =
            URL_SAFE_NO_PAD.decode(payload).ok().and_then(|payload| Self::from_payload(prefix, &payload));
        token.filter(|token| token.id() == id).ok_or(BadToken::Damaged)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}.{}", self.prefix(), self.id(), URL_SAFE_NO_PAD.encode(self.payload()))
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({})", self.id())
    }
}

impl TryFrom<String> for Token {
    type Error = BadToken;

    fn try_from(text: String) -> Result<Self, BadToken> {
        text.parse()
    }
}

impl From<Token> for String {
    fn from(token: Token) -> Self {
        token.to_string()
    }
}
