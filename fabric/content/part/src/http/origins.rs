//! The HTTP origins of this node and of other nodes, and which of them a request is for.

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
use node_part::report::Traffic;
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

/// An HTTP origin.
pub(crate) struct HttpOrigin {
    /// The origin's name, as in `/NAME/PATH`.
    pub(super) name: String,
    /// Identifies the origin in cache keys and between nodes. It is the same at all nodes that have the origin.
    pub(super) identity: Digest,
    /// The identity in the cache keys of [earlier releases](super::earlier). It differs if the `url` has credentials.
    pub(super) former_identity: Digest,
    /// Identifies the group of origins that share cached bodies with equal digests.
    group: Digest,
    pub(super) rules: Arc<Rules>,
    /// The CA that must have issued each client's certificate, if the origin demands one.
    pub(super) client_ca: Option<ClientCa>,
    /// `None` if only other nodes have the origin.
    pub(super) server: Option<Server>,
    /// The rack of the server, if the operator has named it.
    pub(super) rack: Option<Rack>,
    pub(super) permits: Arc<Permits>,
    pub(super) state: Arc<State>,
    pub(super) clock: WallClock,
}

/// The state of an origin that outlasts a reload.
#[derive(Default)]
pub(super) struct State {
    pub(super) metrics: Arc<OriginMetrics>,
    responses: Arc<Responses>,
    pub(super) health: Health,
    pub(super) outage: Outage,
    pub(super) budget: Arc<OriginBudget>,
    pub(super) refreshes: Arc<Refreshes>,
    /// The note for `smartswitch status` that responses were served stale.
    stale: Arc<Recent>,
    /// The note for `smartswitch status` that the origin limits the node's rate.
    rate_limit: Arc<Recent>,
    /// The origin's last rate limit. A prefetch reads it to learn why a download has broken off, or why a response is stale.
    pub(super) last_rate_limit: Arc<LastRateLimit>,
    pub(super) limiter: Arc<Limiter>,
    /// Whether the disk has objects that release 0.1.0 has stored for this origin.
    pub(super) has_earlier_objects: OnceCell<bool>,
    /// The last note that this process has written to disk for another node's origin. An equal one is not written at the next lookup.
    last_note: Mutex<Option<OriginNote>>,
}

/// The origin that a request is for.
#[derive(Clone)]
pub(crate) struct Target {
    pub(super) origin: Arc<HttpOrigin>,
    /// The path prefix under which this node serves the origin, such as `/NAME`.
    pub(super) front: String,
    /// The path below the origin. Empty, or begins with a slash.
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
                ("is slow or hangs", "check its load, and repeat a job that has missed a new release")
            }
            Reason::OriginError => ("answers with errors", "check its health and its rate limit"),
            _ => ("is unreachable", "check it, and this node's route to it"),
        };
        self.state.stale.note(format!(
            "origin {} {cause}, so cached pages and files were served stale; {remedy}",
            self.name
        ));
    }

    /// Whether `host`, in a request that uses the node as a proxy, names this origin's server.
    fn has_host(&self, host: &str) -> bool {
        let Some(Server { place, .. }) = &self.server else { return false };
        place.has_host(host) || self.rules.host_of_client && place.bucket(host).is_some()
    }

    /// Like [`Self::has_host`], for one of the `node_names`. The port must be that in `url`, because another may belong to another service.
    fn has_alias(&self, host: &str) -> bool {
        self.server.as_ref().is_some_and(|server| server.place.has_port_of(host))
            && (self.rules.is_node_name(host) || self.bucket(host).is_some())
    }

    /// Returns the bucket that a `Host` names.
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
    /// Whether this node reaches the origin itself.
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

    /// Returns the counters of the cache's outcomes for the origin.
    pub(crate) fn metrics(&self) -> Arc<OriginMetrics> {
        Arc::clone(&self.origin.state.metrics)
    }

    /// Whether [`HttpOrigins::by_tarball`] has found this target for a URL.
    pub(crate) fn is_bare_tarball(&self, uri: &Uri) -> bool {
        self.front.strip_prefix('/') == Some(npm::PUBLIC_REGISTRY) && self.path == uri.path()
    }

    /// Returns the target of a URL whose path is that at the origin's server. `None` if the path is outside the origin.
    fn at_server(origin: &Arc<HttpOrigin>, uri: &Uri) -> Option<Self> {
        let place = &origin.server.as_ref()?.place;
        let path = place.below(place.host(), uri.path())?;
        Some(Self::new(Arc::clone(origin), place.path().to_owned(), path, uri))
    }

    fn new(origin: Arc<HttpOrigin>, front: String, path: &str, uri: &Uri) -> Self {
        Self { origin, front, path: path.to_owned(), query: uri.query().map(str::to_owned) }
    }
}

/// All HTTP origins.
pub(crate) struct HttpOrigins {
    own: RwLock<BTreeMap<String, Arc<HttpOrigin>>>,
    patterns: RwLock<Vec<Patterns>>,
    /// Requests of containerd for registries that no origin mirrors, and the last such registry.
    unlisted_requests: AtomicU64,
    unlisted: Recent,
    states: Mutex<BTreeMap<String, Arc<State>>>,
    /// The response counters of all origins, including those that are folders.
    pub(crate) responses: ResponseTable,
    dialer: Box<dyn Dialer>,
    clock: WallClock,
    budget: Budget,
    members: Arc<dyn Members>,
    /// The identities of other nodes' origins, on this node's disk.
    noted: Descriptions,
    /// When the directory was last searched for other HTTP origins than this node's only one, and whether it had any.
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

    /// Adds the traffic of all origins.
    pub(crate) fn add_to(&self, traffic: &mut Traffic) {
        traffic.origin_bytes += self.received();
        let states = self.states.lock();
        states.values().for_each(|state| state.metrics.add_to(traffic));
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

    /// Names the origins whose registries refuse the password in the `url`.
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

    /// Names the recent problems of requests: failures, stale responses, rate limits, and missing origins or routes.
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

    /// Returns the origin with a name, of this node or else of another node.
    pub(super) fn named(&self, name: &str) -> Option<Arc<HttpOrigin>> {
        if let Some(origin) = self.own().get(name) {
            return Some(Arc::clone(origin));
        }
        self.matching(name).or_else(|| self.published(name))
    }

    /// Finds the target of a request to an origin's own address.
    pub(crate) fn alone(&self, name: &str, uri: &Uri) -> Option<Target> {
        Some(Target::new(Arc::clone(self.own().get(name)?), String::new(), uri.path(), uri))
    }

    /// Finds the target of a request that was sent to the server of the origin `name`. `None`: it is for another host or path there.
    pub(crate) fn at_server(&self, name: &str, host: &str, uri: &Uri) -> Option<Target> {
        let origin = Arc::clone(self.own().get(name).filter(|_| uri.authority().is_none())?);
        let place = &origin.server.as_ref()?.place;
        let path = place.below(if origin.rules.host_of_client { place.host() } else { host }, uri.path())?;
        let front = place.path().to_owned();
        (!path.is_empty() && place.url(path, None).is_ok())
            .then(|| Target::new(Arc::clone(&origin), front, path, uri))
    }

    /// Finds the target of `/NAME/PATH`, unless the name `is_folder`.
    pub(crate) fn by_path(&self, uri: &Uri, is_folder: impl Fn(&str) -> bool) -> Option<Target> {
        let (name, path) = split(uri).filter(|(name, _)| !is_folder(name))?;
        Some(Target::new(self.named(&name)?, ["/", &name].concat(), path, uri))
    }

    /// Finds the target of a tarball of npm's public registry, whose path lacks the origin's name.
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

    /// Finds the target of a path at the origin's own `host`, as clients of a proxy ask for it. `BUCKET.HOST` counts as `HOST`
    /// if the origin gets the client's `Host`.
    pub(crate) fn by_host(&self, host: &str, uri: &Uri) -> Option<Target> {
        let own = self.own();
        own.values()
            .filter(|origin| origin.has_host(host))
            .filter_map(|origin| Target::at_server(origin, uri))
            .min_by_key(|target| target.path.len())
    }

    /// Like [`Self::by_host`], for `NAME` and `BUCKET.NAME` with one of the `node_names`. A name that fits several origins chooses none.
    pub(crate) fn by_alias(&self, host: &str, uri: &Uri) -> Option<Target> {
        let own = self.own();
        let origins = own.values().filter(|origin| origin.has_alias(host));
        let mut targets = origins.filter_map(|origin| Target::at_server(origin, uri));
        let first = targets.next()?;
        targets.next().is_none().then_some(first)
    }

    /// Returns the path in the origin `name` for a URL whose host is one of its `node_names`, or has a bucket.
    pub(crate) fn path_at_name(&self, name: &str, host: &str, path: &str) -> Option<String> {
        let origin = Arc::clone(self.own().get(name)?);
        match origin.bucket(host) {
            Some(bucket) => Some(format!("/{bucket}{path}")),
            None => origin.rules.is_node_name(host).then(|| path.to_owned()),
        }
    }

    /// Whether the client of a proxy may mean an origin by `host`. With a `name`, only that origin counts.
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
