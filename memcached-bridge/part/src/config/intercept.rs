//! `intercept` in `[[pool]]`.
//!
//! The clients of such a pool spread the keys themselves, by any rule. So each server becomes a pool of its own, whose clients are
//! those that connect to that server.

use node_part::config::{ByteSize, Document, Reader, Span};
use node_part::listen::Address;

use super::types::{Frontend, Pool, Server};

/// Keys that an intercepted pool cannot have. The first two would bring writes that its caches do not see.
const EXCLUDED: [&str; 5] = ["listen", "vip", "servers", "tls", "server_tls"];
/// The least share of a pool's cache that a server gets.
const LEAST_CACHE_BYTES: u64 = 1 << 20;

impl Pool {
    /// Whether clients reach the pool at the addresses of its servers.
    pub(super) fn is_intercepted(&self) -> bool {
        self.tcp
            .as_ref()
            .and_then(|tcp| tcp.frontend.as_ref())
            .is_some_and(|front| front.intercepts().is_some())
    }

    /// Returns a pool `NAME@ADDRESS` for each server of an intercepted pool. Any other pool stays as it is.
    pub(super) fn by_server(self) -> Vec<Self> {
        if !self.is_intercepted() {
            return vec![self];
        }
        let share =
            |cache: ByteSize| (cache.0 / self.servers.len() as u64).max(LEAST_CACHE_BYTES).min(cache.0);
        let pool = |server: &Server| {
            let address = server.address.clone()?;
            let (name, cache) = (format!("{}@{address}", self.name), self.cache.map(share).map(ByteSize));
            let mut tcp = self.tcp.clone()?;
            tcp.frontend.as_mut()?.listen = Address::Intercepted(address);
            Some(Self { name, cache, tcp: Some(tcp), servers: vec![server.clone()], ..self.clone() })
        };
        self.servers.iter().filter_map(pool).collect()
    }
}

impl Frontend {
    /// Returns the server whose connections the frontend gets, if it is intercepted.
    pub(crate) fn intercepts(&self) -> Option<&str> {
        if let Address::Intercepted(server) = &self.listen { Some(server) } else { None }
    }
}

/// Refuses the keys that do not go with `intercept`, which stands at `span`.
pub(super) fn exclude_keys(table: &Reader<'_, '_>, span: &Span) {
    for key in EXCLUDED.iter().filter(|key| table.has(key)) {
        let remedy = format!(
            "remove `{key}`: an intercepted pool lists plain servers, and clients use their addresses"
        );
        table.error(span, format!("`intercept` and `{key}` are mutually exclusive"), remedy);
    }
}

pub(super) fn check(pool: &Pool, span: &Span, document: &Document<'_>) {
    let servers = pool.servers.iter().filter_map(|server| server.address.as_deref());
    let mut seen = std::collections::BTreeSet::new();
    for twice in servers.clone().filter(|server| !seen.insert(*server)) {
        document.error(
            span,
            format!("pool `{}` has the address {twice} twice", pool.name),
            "list each server once",
        );
    }
    fabric_switch::intercept::config::check(
        document,
        span,
        &format!("pool `{}`", pool.name),
        servers,
        &pool.clients,
    );
}
