//! Finds the origin for the registry that containerd names in the `ns` query parameter. If a registry matches a `registries` pattern, its first
//! request creates an origin that is named after the registry's host.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::http::Uri;
use fabric_web::namespace;
use quick_cache::sync::Cache;

use super::{HttpOrigin, HttpOrigins, Permits, State, Target};
use crate::config::Registries;
use crate::peer::wire;

/// Maximum number of origins in memory for one `[[origin]]` section with `registries`.
/// An evicted origin loses its connections and tokens, but not its cached content.
const MAX_REGISTRIES: usize = 256;

/// An `[[origin]]` section with `registries` patterns, and the origins that were created for the matching registries.
pub(super) struct Patterns {
    config: Registries,
    state: Arc<State>,
    permits: Arc<Permits>,
    origins: Cache<String, Arc<HttpOrigin>>,
}

impl HttpOrigins {
    /// Replaces all `registries` patterns. `sections` are the `[[origin]]` sections of the new configuration that have this key.
    pub(crate) fn set_registries<'a>(&self, sections: impl Iterator<Item = (&'a String, &'a Registries)>) {
        let patterns = sections.map(|(name, config)| Patterns {
            config: config.clone(),
            state: self.state(name),
            permits: Arc::new(Permits::new(config.template.remember, &config.template.rules)),
            origins: Cache::new(MAX_REGISTRIES),
        });
        *self.patterns.write() = patterns.collect();
    }

    /// Returns the origin for the host `registry`, and creates it at the first call. `None` if no `registries` pattern matches the host.
    pub(super) fn matching(&self, registry: &str) -> Option<Arc<HttpOrigin>> {
        self.patterns.read().iter().find_map(|patterns| {
            let create = || {
                let config = patterns.config.origin(registry).ok_or(())?;
                // Share the section's counters, status notes and bandwidth limit among its registries.
                // Give each registry its own circuit breaker and the other state, so that one failing registry stops no other.
                let State {
                    metrics, responses, limiter, stale, rate_limit, last_rate_limit, hang_watch, ..
                } = &*patterns.state;
                let state = State {
                    metrics: Arc::clone(metrics),
                    responses: Arc::clone(responses),
                    limiter: Arc::clone(limiter),
                    stale: Arc::clone(stale),
                    rate_limit: Arc::clone(rate_limit),
                    last_rate_limit: Arc::clone(last_rate_limit),
                    hang_watch: Arc::clone(hang_watch),
                    ..State::default()
                };
                Ok::<_, ()>(self.configured(
                    registry,
                    &config,
                    Arc::new(state),
                    Arc::clone(&patterns.permits),
                ))
            };
            patterns.origins.get_or_insert_with(registry, create).ok()
        })
    }

    /// Returns the kind and URL of `registry` for CLI commands. `None` if no `registries` pattern matches it.
    pub(crate) fn describe_registry(&self, registry: &str) -> Option<wire::Server> {
        Some(wire::Server {
            kind: "registry".to_owned(),
            url: self.matching(registry)?.server.as_ref()?.place.root(),
        })
    }

    /// Finds the target of containerd's request to a mirror: `/v2/...?ns=REGISTRY`.
    pub(crate) fn by_namespace(&self, uri: &Uri) -> Option<Target> {
        let (registry, query) = namespace::of(uri)?;
        let (origin, path) = match self.by_host(namespace::server(&registry), uri) {
            Some(Target { origin, path, .. }) => (origin, path),
            // Ignore the patterns if a configured origin has the registry's name. Links in the response, such as the one to the token server, begin
            // with `/NAME`, so they would lead to that other origin.
            None if self.own().contains_key(&registry) => return None,
            None => (self.matching(&registry)?, uri.path().to_owned()),
        };
        // Prefix the links in the response with `/NAME`, because a request for such a link has no `ns` parameter to identify the registry.
        Some(Target { front: format!("/{}", origin.name), origin, path, query })
    }

    /// Counts a request whose `ns` parameter names a registry that no origin mirrors, and returns the error text for the client.
    /// After that error, containerd pulls from the registry directly. Returns `None` if `uri` is not such a mirror request.
    pub(crate) fn refuse_unlisted(&self, uri: &Uri) -> Option<String> {
        let (registry, _) = namespace::of(uri)?;
        let registry = if namespace::is_host(&registry) { &registry } else { "a registry" };
        let text = format!("pulls from {registry} bypass the cache; add it to `registries` of an [[origin]]");
        self.unlisted_requests.fetch_add(1, Ordering::Relaxed);
        self.unlisted.note(text.clone());
        Some(text)
    }
}
