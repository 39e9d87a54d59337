//! Finds the [`Right`] of a client. Root and the node's own user on this machine, and whoever has the token, may change the node and read
//! its data. All others may only monitor it.

use std::path::Path;

use axum::http::{HeaderMap, header};
use node_part::config::machine::own_address;
use node_part::http::Peer;
use node_part::listen::local_user;
use node_part::right::Right;
use parking_lot::RwLock;
use subtle::ConstantTimeEq as _;

use super::socket_user::socket_user;

/// The least length of a token. Nothing limits how often a client guesses.
const MIN_TOKEN_BYTES: usize = 16;
/// Headers by which a proxy tells that it asks for somebody else. The proxy's user says nothing about that client. The
/// node's own HTTP cache sends `Via`, so neither its clients nor a redirect get the node's right.
const FORWARDED: [&str; 4] = ["forwarded", "via", "x-forwarded-for", "x-real-ip"];

/// The secret in `token_file`.
pub(crate) struct Token(String);

impl Token {
    pub(crate) fn read(path: &Path) -> Result<Self, String> {
        let unfit = |why: String| {
            format!(
                "{}, the `token_file` in [admin], {why}; `openssl rand -hex 32` makes a token",
                path.display()
            )
        };
        let text = node_budget::small_file::read_to_string(path)
            .map_err(|error| unfit(format!("cannot be read: {error}")))?;
        let token = text.trim();
        if token.len() < MIN_TOKEN_BYTES || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(unfit(format!("must hold one word of at least {MIN_TOKEN_BYTES} ASCII characters")));
        }
        Ok(Self(token.to_owned()))
    }
}

#[derive(Default)]
pub(crate) struct Rights {
    token: RwLock<Option<Token>>,
}

impl Rights {
    /// Takes on the token in a file. Without a usable file no token is accepted.
    pub(crate) fn read_token(&self, path: Option<&Path>) {
        let read =
            |path| Token::read(path).inspect_err(|error| tracing::warn!(error, "no token is accepted")).ok();
        *self.token.write() = path.and_then(read);
    }

    pub(super) async fn of(&self, peer: Peer, headers: &HeaderMap) -> Right {
        let is_trusted = |user| user == 0 || user == nix::unistd::geteuid().as_raw();
        if self.has_token(headers) || user_of(peer, headers).await.is_some_and(is_trusted) {
            Right::Change
        } else {
            Right::Monitor
        }
    }

    fn has_token(&self, headers: &HeaderMap) -> bool {
        let shown = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
        let token = self.token.read();
        shown.zip(token.as_ref()).is_some_and(|((scheme, shown), Token(token))| {
            scheme.eq_ignore_ascii_case("bearer") && bool::from(shown.as_bytes().ct_eq(token.as_bytes()))
        })
    }
}

/// Returns the user of a client that is a process of this machine, and asks for itself.
async fn user_of(peer: Peer, headers: &HeaderMap) -> Option<u32> {
    let (client, server) = peer.ends.filter(|_| !FORWARDED.iter().any(|name| headers.contains_key(*name)))?;
    if let Some(user) = socket_user(client, server) {
        return Some(user);
    }
    own_address(client).ok()?;
    // The kernel may lack the module `tcp_diag`. Its tables in `/proc` have all sockets of the machine, so they take far longer.
    tokio::task::spawn_blocking(move || local_user(client, server)).await.ok()?
}
