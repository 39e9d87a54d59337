//! The HTTP origins that this node or other nodes have configured, and the lookups that find the origin for a request.

mod elsewhere;
pub(crate) mod metrics;
mod registries;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::http::Uri;
use fabric_content::sources::OriginBudget;
use fabric_web::permit::Permits;
use fabric_web::{Reason, Rules, Sha256, name, npm};
use naming::{Digest, Name, Rack};
use node_budget::Budget;
use node_part::http::Peer;
use node_part::metrics::Metrics;
use node_part::tls::ClientCa;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use percent_encoding::percent_decode_str;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::clock::WallClock;
use super::members::Members;
use super::message::rate_limit::LastRateLimit;
use super::origin_client::client::{Client, Dialer};
use super::origin_client::exchange::Server;
use super::origin_client::hang::{CHECK_INTERVAL, HangWatch};
use super::origin_client::health::Health;
use super::origin_client::outage::Outage;
use super::origin_client::recent::Recent;
use super::origin_client::refreshes::Refreshes;
use crate::bandwidth::Limiter;
use crate::config::WebOrigin;
use crate::folder::descriptions::Descriptions;
use crate::responses::{ResponseTable, Responses};
use elsewhere::OriginNote;
use metrics::OriginMetrics;
use registries::Patterns;

/// An upstream HTTP server whose responses the node caches. It is in this node's configuration, or another node has published it.
pub(crate) struct HttpOrigin {
    /// The origin's name, as in `/NAME/PATH`.
    pub(super) name: String,
    /// Identifies the origin in cache keys and between nodes. It is the same at all nodes that have the origin.
    pub(super) identity: Digest,
    /// The `identity` that [earlier releases](super::earlier) put in cache keys. It differs from today's if the `url` has credentials.
    pub(super) former_identity: Digest,
    /// Identifies the group of origins that share cached bodies with equal digests.
    group: Digest,
    pub(super) rules: Arc<Rules>,
    /// The CA that must have issued each client's certificate, if the origin demands one.
    pub(super) client_ca: Option<ClientCa>,
    /// The upstream server and the client for it. `None` if only other nodes have the origin in their configuration.
    pub(super) server: Option<Server>,
    /// The rack of the server, if the operator has named it.
    pub(super) rack: Option<Rack>,
    pub(super) permits: Arc<Permits>,
    pub(super) state: Arc<State>,
    pub(super) clock: WallClock,
}

/// The state of an origin that outlasts a reload of the configuration.
#[derive(Default)]
pub(super) struct State {
    pub(super) metrics: Arc<OriginMetrics>,
    responses: Arc<Responses>,
    pub(super) health: Health,
    hang_watch: Arc<HangWatch>,
    pub(super) outage: Outage,
    pub(super) budget: Arc<OriginBudget>,
    pub(super) refreshes: Arc<Refreshes>,
    /// The note for `smartswitch status` that responses were served stale.
    stale: Arc<Recent>,
    /// The note for `smartswitch status` that the origin is rate-limiting this node's requests.
    rate_limit: Arc<Recent>,
    /// The last rate limit that the origin has reported. A prefetch job reads it to learn why a download has failed, or why a response is stale.
    pub(super) last_rate_limit: Arc<LastRateLimit>,
    pub(super) limiter: Arc<Limiter>,
    /// Whether the disk has objects that release 0.1.0 has stored for this origin.
    pub(super) has_earlier_objects: OnceCell<bool>,
    /// The last [`OriginNote`] that this process has written to disk. It keeps each lookup of the origin from writing the same note again.
    /// `None` if there was none, as for an origin in this node's configuration.
    last_note: Mutex<Option<OriginNote>>,
}

/// The origin that a request is for, with the path and query to request from it.
#[derive(Clone)]
pub(crate) struct Target {
    pub(super) origin: Arc<HttpOrigin>,
    /// The path prefix under which this node serves the origin, such as `/NAME`.
    pub(super) front: String,
    /// The request's path after `front`, relative to the origin's `url`. It is empty, or begins with a slash.
    pub(crate) path: String,
    pub(super) query: Option<String>,
}

impl HttpOrigin {
    /// Whether this node has the origin in its configuration, and reaches it itself.
    pub(super) fn is_own(&self) -> bool {
        self.server.is_some()
    }

    /// Notes for `smartswitch status` that a response was served stale.
    pub(super) fn note_stale(&self, reason: Reason) {
        let (cause, remedy) = match reason {
            Reason::Timeout => {
                ("was slow or hung", "check its load, and repeat a job that has missed a new release")
            }
            Reason::OriginError => ("answered with errors", "check its health and its rate limit"),
            _ => ("was unreachable", "check it, and this node's route to it"),
        };
        self.state.stale.note(format!(
            "origin {} {cause}, so cached pages and files were served stale; {remedy}",
            self.name
        ));
    }

    /// Whether `host`, from a request that uses the node as a proxy, is the host in this origin's `url`.
    /// `BUCKET.HOST` matches too if the origin has `host_of_client`.
    fn has_host(&self, host: &str) -> bool {
        let Some(Server { place, .. }) = &self.server else { return false };
        place.has_host(host) || self.rules.host_of_client && place.bucket(host).is_some()
    }

    /// Whether `host` is `ALIAS` or `BUCKET.ALIAS`, where `ALIAS` is one of the origin's `node_names`. `BUCKET.HOST` matches too.
    /// The port must be the one in the origin's `url`, because another port may belong to another service.
    fn has_alias(&self, host: &str) -> bool {
        self.server.as_ref().is_some_and(|server| server.place.has_port_of(host))
            && (self.rules.is_node_name(host) || self.bucket(host).is_some())
    }

    /// Returns the S3 bucket in a virtual-hosted `Host` header, such as `BUCKET.HOST`.
    pub(super) fn bucket(&self, host: &str) -> Option<String> {
        self.rules.bucket(&self.server.as_ref()?.place, host)
    }

    /// Returns the text for a client that lacks the certificate which the origin demands.
    pub(super) fn certificate_refusal(&self) -> String {
        format!(
            "origin {} demands a client certificate: read it at its own `listen`, at a node whose [origin.tls] has `client_ca`\n",
            self.name
        )
    }

    /// Returns the key of the record that points to the verified body with this digest.
    pub(super) fn digest_name(&self, digest: Option<Sha256>) -> Option<Name> {
        name::of_digest(&self.group, digest?).ok()
    }
}

impl Target {
    /// Whether the origin is in this node's configuration, so that requests need not go through another node.
    pub(crate) fn is_own(&self) -> bool {
        self.origin.is_own()
    }

    /// Checks that a client has shown the certificate that the origin demands. The error is the text for the client.
    pub(crate) fn check_certificate(&self, client: Peer) -> Result<(), String> {
        if self.origin.client_ca.is_none_or(|demanded| client.client_ca == Some(demanded)) {
            return Ok(());
        }
        Err(self.origin.certificate_refusal())
    }

    /// Returns the counters of the origin's responses.
    pub(crate) fn responses(&self) -> Arc<Responses> {
        Arc::clone(&self.origin.state.responses)
    }

    /// Returns the origin's counters of requests by outcome, such as hit, miss or bypass.
    pub(crate) fn metrics(&self) -> Arc<OriginMetrics> {
        Arc::clone(&self.origin.state.metrics)
    }

    /// Whether `uri`, the URL of this target, is for an npm tarball and lacks the `/NAME` prefix. See [`HttpOrigins::by_tarball`].
    pub(crate) fn is_bare_tarball(&self, uri: &Uri) -> bool {
        self.front.strip_prefix('/') == Some(npm::PUBLIC_REGISTRY) && self.path == uri.path()
    }

    /// Returns the target of a `uri` that has the path as the upstream server expects it, without a `/NAME` prefix.
    /// `None` if that path is not below the origin's `url`, or if the origin is not in this node's configuration.
    fn at_server(origin: &Arc<HttpOrigin>, uri: &Uri) -> Option<Self> {
        let place = &origin.server.as_ref()?.place;
        let path = place.below(place.host(), uri.path())?;
        Some(Self::new(Arc::clone(origin), place.path().to_owned(), path, uri))
    }

    fn new(origin: Arc<HttpOrigin>, front: String, path: &str, uri: &Uri) -> Self {
        Self { origin, front, path: path.to_owned(), query: uri.query().map(str::to_owned) }
    }
}

/// The table of the HTTP origins in this node's configuration. It also looks up the origins of other nodes in the directory.
pub(crate) struct HttpOrigins {
    own: RwLock<BTreeMap<String, Arc<HttpOrigin>>>,
    patterns: RwLock<Vec<Patterns>>,
    /// The number of containerd's requests for registries that no origin mirrors.
    unlisted_requests: AtomicU64,
    /// The note for `smartswitch status` about the last registry that containerd requested and that no origin mirrors.
    unlisted: Recent,
    states: Mutex<BTreeMap<String, Arc<State>>>,
    /// The response counters of all origins, including those that are folders.
    pub(crate) responses: ResponseTable,
    dialer: Box<dyn Dialer>,
    clock: WallClock,
    budget: Budget,
    members: Arc<dyn Members>,
    /// The [`OriginNote`]s about other nodes' origins, stored on this node's disk.
    noted: Descriptions,
    /// The time and the result of the last directory search by [`Self::may_have_other_than`].
    last_search: Mutex<Option<(Instant, bool)>>,
}

impl HttpOrigins {
    pub(super) fn new(
        members: Arc<dyn Members>,
        dialer: Box<dyn Dialer>,
        noted: Descriptions,
        budget: Budget,
        clock: WallClock,
    ) -> Self {
        Self {
            own: RwLock::default(),
            patterns: RwLock::default(),
            unlisted_requests: AtomicU64::new(0),
            unlisted: Recent::default(),
            states: Mutex::default(),
            responses: ResponseTable::default(),
            dialer,
            clock,
            budget,
            members,
            noted,
            last_search: Mutex::default(),
        }
    }

    /// Replaces the origins of this node. Requests in flight keep the old configuration.
    pub(crate) fn set<'a>(&self, origins: impl Iterator<Item = (&'a String, &'a WebOrigin)>) {
        let origins = origins
            .map(|(name, config)| {
                let permits = Arc::new(Permits::new(config.remember, &config.rules));
                (name.clone(), self.configured(name, config, self.state(name), permits))
            })
            .collect();
        *self.own.write() = origins;
    }

    fn configured(
        &self,
        name: &str,
        config: &WebOrigin,
        state: Arc<State>,
        permits: Arc<Permits>,
    ) -> Arc<HttpOrigin> {
        let identity = config.identity(name);
        state.limiter.set(config.bandwidth);
        let transport = self.dialer.transport(config, Arc::clone(&state.limiter), self.budget.clone());
        let client = Client {
            transport,
            budget: Arc::clone(&state.budget),
            rate_limit: Arc::clone(&state.rate_limit),
            last_rate_limit: Arc::clone(&state.last_rate_limit),
            hang_watch: Arc::clone(&state.hang_watch),
            clock: self.clock,
        };
        Arc::new(HttpOrigin {
            name: name.to_owned(),
            identity,
            former_identity: config.former_identity(),
            group: config.group_identity().unwrap_or(identity),
            client_ca: config.client_ca(),
            rules: Arc::new(config.rules.clone()),
            server: Some(Server::new(config.place.clone(), client, config.parallel_ranges)),
            permits,
            rack: config.rack.clone(),
            state,
            clock: self.clock,
        })
    }

    fn state(&self, name: &str) -> Arc<State> {
        let new = || {
            let responses = self.responses.entry(name);
            let metrics = Arc::new(OriginMetrics::new(Arc::clone(&responses)));
            Arc::new(State { metrics, responses, ..State::default() })
        };
        Arc::clone(self.states.lock().entry(name.to_owned()).or_insert_with(new))
    }

    /// Whether the node has had more than one HTTP origin since its start, or has `registries` patterns, which can create any number.
    pub(super) fn are_several(&self) -> bool {
        let has_patterns = !self.patterns.read().is_empty();
        has_patterns || self.states.lock().len() > 1
    }

    /// Returns the bytes that all origins have sent, headers included.
    pub(crate) fn received(&self) -> u64 {
        self.dialer.received()
    }

    /// Names each origin that hangs in the status, for as long as it does. Never returns.
    pub(crate) async fn watch_hangs(self: Arc<Self>) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            for state in self.states.lock().values() {
                if let Some(silence) = state.hang_watch.check() {
                    state.responses.note_hang(silence);
                }
            }
        }
    }

    /// Returns the number of requests that bypassed the cache, by reason.
    pub(crate) fn bypasses(&self) -> BTreeMap<String, u64> {
        let mut bypasses = BTreeMap::new();
        self.states.lock().values().for_each(|state| state.metrics.add_bypasses(&mut bypasses));
        bypasses
    }

    /// Adds the metrics of each origin.
    pub(crate) fn collect(&self, metrics: &mut Metrics) {
        let help = "Requests of containerd for registries that no origin mirrors.";
        metrics.counter(
            "smartswitch_content_unlisted_registry_requests_total",
            help,
            &[],
            self.unlisted_requests.load(Ordering::Relaxed),
        );
        for (name, state) in &*self.states.lock() {
            state.metrics.collect(name, metrics);
        }
        self.responses.collect(metrics);
    }

    /// Returns a fault message for each configured origin whose registry refuses the password in the origin's `url`.
    pub(crate) fn faults(&self) -> Vec<String> {
        let is_refused = |origin: &&Arc<HttpOrigin>| {
            origin.server.as_ref().is_some_and(|server| server.login.is_refused())
        };
        let fault = |origin: &Arc<HttpOrigin>| {
            format!(
                "the registry of origin {} refuses the node's password; correct it in the origin's `url`",
                origin.name
            )
        };
        self.own().values().filter(is_refused).map(fault).collect()
    }

    /// Returns the recent problems for `smartswitch status`, such as failed requests, stale responses, rate limits and unreachable hosts.
    pub(crate) fn notes(&self) -> Vec<String> {
        let states = Vec::from_iter(self.states.lock().values().cloned());
        self.own()
            .values()
            .filter_map(|origin| origin.server.as_ref())
            .flat_map(|server| [server.wrong_region.last(), server.looping.last()])
            .flatten()
            .chain(states.iter().flat_map(|state| [state.stale.last(), state.rate_limit.last()]).flatten())
            .chain(self.responses.notes())
            .chain(self.unlisted.last())
            .chain(self.dialer.silent_host())
            .collect()
    }

    fn own(&self) -> RwLockReadGuard<'_, BTreeMap<String, Arc<HttpOrigin>>> {
        self.own.read()
    }

    /// Looks up the origin `name`: in this node's configuration, then by its `registries` patterns, then among the origins of other nodes.
    pub(super) fn named(&self, name: &str) -> Option<Arc<HttpOrigin>> {
        if let Some(origin) = self.own().get(name) {
            return Some(Arc::clone(origin));
        }
        self.matching(name).or_else(|| self.published(name))
    }

    /// Finds the target of a request to the `listen` address at which this node serves only the origin `name`. The path has no `/NAME` prefix.
    pub(crate) fn alone(&self, name: &str, uri: &Uri) -> Option<Target> {
        Some(Target::new(Arc::clone(self.own().get(name)?), String::new(), uri.path(), uri))
    }

    /// Finds the target of a request that a client has sent to the upstream server of the origin `name`, and that the switch has intercepted.
    /// `host` is its `Host` header. Returns `None` if the request is for a host or path of that server that is not part of the origin.
    pub(crate) fn at_server(&self, name: &str, host: &str, uri: &Uri) -> Option<Target> {
        let origin = Arc::clone(self.own().get(name).filter(|_| uri.authority().is_none())?);
        let place = &origin.server.as_ref()?.place;
        let path = place.below(if origin.rules.host_of_client { place.host() } else { host }, uri.path())?;
        let front = place.path().to_owned();
        (!path.is_empty() && place.url(path, None).is_ok())
            .then(|| Target::new(Arc::clone(&origin), front, path, uri))
    }

    /// Finds the target of `/NAME/PATH`. Returns `None` if `NAME` is unknown, or if `is_folder` says that it is a folder origin.
    pub(crate) fn by_path(&self, uri: &Uri, is_folder: impl Fn(&str) -> bool) -> Option<Target> {
        let (name, path) = split(uri).filter(|(name, _)| !is_folder(name))?;
        Some(Target::new(self.named(&name)?, ["/", &name].concat(), path, uri))
    }

    /// Finds the target of a request for an npm tarball whose path lacks the `/NAME` prefix. It goes to the origin named [`npm::PUBLIC_REGISTRY`].
    pub(crate) fn by_tarball(&self, uri: &Uri) -> Option<Target> {
        if !npm::is_bare_tarball(uri.path()) {
            return None;
        }
        Some(Target::new(
            self.named(npm::PUBLIC_REGISTRY)?,
            format!("/{}", npm::PUBLIC_REGISTRY),
            uri.path(),
            uri,
        ))
    }

    /// Finds the target of a request that uses the node as a proxy, by matching `host` and the path against each origin's `url`.
    /// The `url` with the longest path wins. `BUCKET.HOST` matches `HOST` if the origin has `host_of_client`.
    pub(crate) fn by_host(&self, host: &str, uri: &Uri) -> Option<Target> {
        let own = self.own();
        own.values()
            .filter(|origin| origin.has_host(host))
            .filter_map(|origin| Target::at_server(origin, uri))
            .min_by_key(|target| target.path.len())
    }

    /// Like [`Self::by_host`], but for a `host` of the form `ALIAS` or `BUCKET.ALIAS`, where `ALIAS` is one of an origin's `node_names`.
    /// Returns `None` if several origins match, because the request is then ambiguous.
    pub(crate) fn by_alias(&self, host: &str, uri: &Uri) -> Option<Target> {
        let own = self.own();
        let origins = own.values().filter(|origin| origin.has_alias(host));
        let mut targets = origins.filter_map(|origin| Target::at_server(origin, uri));
        let first = targets.next()?;
        targets.next().is_none().then_some(first)
    }

    /// Converts the `host` and `path` of a URL to a path within the origin `name`.
    /// Returns `/BUCKET/PATH` if `host` names a bucket, `path` unchanged if `host` is one of the origin's `node_names`, and otherwise `None`.
    pub(crate) fn path_at_name(&self, name: &str, host: &str, path: &str) -> Option<String> {
        let origin = Arc::clone(self.own().get(name)?);
        match origin.bucket(host) {
            Some(bucket) => Some(format!("/{bucket}{path}")),
            None => origin.rules.is_node_name(host).then(|| path.to_owned()),
        }
    }

    /// Whether `host`, from a request that uses the node as a proxy, matches the `url` or the `node_names` of a configured origin.
    /// If `name` is given, only that origin is checked.
    pub(crate) fn has_host(&self, name: Option<&str>, host: &str) -> bool {
        self.own()
            .values()
            .filter(|origin| name.is_none_or(|name| name == origin.name))
            .any(|origin| origin.has_host(host) || origin.has_alias(host))
    }
}

/// Splits `/NAME/PATH` into `NAME` and `/PATH`.
fn split(uri: &Uri) -> Option<(Cow<'_, str>, &str)> {
    let path = uri.path().trim_start_matches('/');
    let (name, path) = path.split_at(path.find('/').unwrap_or(path.len()));
    Some((percent_decode_str(name).decode_utf8().ok()?, path))
}
