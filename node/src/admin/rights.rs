//! Who may change the node: root and the node's own user on this machine, and whoever has the token.
//!
//! A reload applies only what the owner of the configuration has written. So every user of this machine may ask for one, unless the
//! node has a `token_file`.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use axum::http::{HeaderMap, header};
use node_part::http::Peer;
use node_part::listen::local_user;
use parking_lot::RwLock;
use subtle::ConstantTimeEq as _;

use super::socket_user::socket_user;

/// The least length of a token. Nothing limits how often a client guesses.
const MIN_TOKEN_BYTES: usize = 16;
/// Headers by which a proxy tells that it asks for somebody else. The proxy's user says nothing about that client.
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
    /// Whether the configuration names a `token_file`, usable or not.
    has_token_file: AtomicBool,
}

impl Rights {
    /// Takes on the token in a file. Without a usable file no token is accepted.
    pub(crate) fn read_token(&self, path: Option<&Path>) {
        let read =
            |path| Token::read(path).inspect_err(|error| tracing::warn!(error, "no token is accepted")).ok();
        let token = path.and_then(read);
        self.has_token_file.store(path.is_some(), Relaxed);
        *self.token.write() = token;
    }

    pub(super) async fn may_change(&self, peer: Peer, headers: &HeaderMap, is_reload: bool) -> bool {
        let is_open = is_reload && !self.has_token_file.load(Relaxed);
        let may = |user| is_open || user == 0 || user == nix::unistd::geteuid().as_raw();
        self.has_token(headers) || user_of(peer, headers).await.is_some_and(may)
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
    // The kernel may lack the module `tcp_diag`. Its tables in `/proc` have all sockets of the machine, so they take far longer.
    tokio::task::spawn_blocking(move || local_user(client, server)).await.ok()?
}
