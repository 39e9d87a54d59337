//! The decisions behind `smartswitch init`, `join` and the renewal of certificates, without I/O.
//!
//! The node with the CA's key is the *issuer*. It gives a certificate to whoever has a valid token, and renews the certificates that it
//! has given. TLS, files and commands are in the binary's module `join`. `docs/joining.md` has the security design.
//!
//! | module | contents |
//! |---|---|
//! | `token` | [`Token`]: the issuer's address, the pin of its CA, and a secret |
//! | [`ledger`] | the issuer's list of tokens and nodes, which decides who gets a certificate |
//! | [`message`] | requests and replies |
//! | [`origins`] | which `[[origin]]` sections a new node gets |
//! | [`release`] | the keys and values that older nodes reject |

pub mod ledger;
pub mod message;
pub mod origins;
pub mod release;
mod token;

use std::fmt;

use naming::NodeId;
use serde::{Deserialize, Serialize};

pub use token::{BadToken, Token};

/// A SHA-256 digest.
pub type Sha256 = [u8; 32];

/// Returns the SHA-256 of `bytes`. That of a CA's certificate in DER is its pin.
pub fn sha256(bytes: &[u8]) -> Sha256 {
    let mut digest = Sha256::default();
    digest.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref());
    digest
}

/// A node id in JSON: a string of hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct Id(pub NodeId);

impl TryFrom<String> for Id {
    type Error = <NodeId as std::str::FromStr>::Err;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

impl From<Id> for String {
    fn from(id: Id) -> Self {
        id.to_string()
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests;
