//! Files over HTTP, from the nearest copy.
//!
//! ```text
//!  curl ──► server ──┬──► http ────┬──► fabric-content ──► store (memory, disk)
//!                    └──► folder ──┘          └──► peer ──► other nodes with a copy
//! ```
//!
//! Each of these folders uses only those below it:
//!
//! | module | contents |
//! |---|---|
//! | [`cli`] | `smartswitch get`, `ls`, `where` and `forget` |
//! | `jobs` | prefetches, pins, purges or counts a file on many nodes |
//! | [`interests`] | Interests of NDN clients on the packet path |
//! | `server` | the HTTP server for clients |
//! | `http` | the cache for HTTP origins |
//! | `folder` | folders as origins |
//! | `peer` | other nodes and the directory |
//!
//! These modules make them a part of a node, or serve all of them:
//!
//! | module | contents |
//! |---|---|
//! | [`kind`] | how the binary makes this part |
//! | [`config`] | `[content]` and `[[origin]]` |
//! | `channels` | each channel on which the part answers other nodes |
//! | `pools` | the nodes that pool their disks for an origin, and the shares of origins |
//! | `status`, `report` | status, metrics and routes of the admin server, and the view of the fleet |
//! | `footprint`, `tables` | the maximum memory of the part, and that of tables that grow with use |
//! | `bandwidth` | limits toward origins and peers |
//! | `reply` | headers and texts that all replies share |
//! | `trace` | one trace for each read, over all nodes |

mod bandwidth;
mod channels;
pub mod cli;
pub mod config;
mod folder;
mod footprint;
mod http;
pub mod interests;
mod jobs;
pub mod kind;
mod peer;
mod pools;
mod reply;
mod report;
mod responses;
mod server;
mod status;
mod tables;
pub mod trace;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use fabric_content::Content;
use fabric_store::Store;
use fabric_switch::intercept::Interceptor;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use naming::{Name, NodeId};
use naming_directory_part::Directory;
use node_part::config::Document;
use node_part::http::{Limits, Server, Versions};
use node_part::kind::Wiring;
use node_part::metrics::Metrics;
use node_part::report::{Report, Setting};
use node_part::status::Status;
use node_part::{BoxError, Draining, Part};
use parking_lot::{Mutex, MutexGuard};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC};

pub use channels::Channels;
pub use config::Config;
pub use server::frontend::zero_copy::ZeroCopy;
pub use status::Holders;

use config::{DiskPolicy, Place};
use folder::files::{Files, OwnOrigins, open_origins};
use http::origin_client::loops::LoopWatch;
use http::{Outside, Web};
use interests::Interests;
use jobs::census::Census;
use jobs::locate::Locator;
use jobs::{Dispatcher, Jobs, Prefetcher};
use peer::neighbours::Neighbours;
use pools::Pools;
use server::frontend::Frontend;
use server::intercept::Intercepted;
use server::listeners::{Bound, Listeners};

/// Characters that stay as they are in a part of a URL: RFC 3986, "unreserved".
const UNRESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// How long a client may take for its headers, and how long it may read nothing.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
/// Connections of one client, at most.
const MAX_PER_CLIENT: usize = 1024;

/// What can fail to open: the address, the origins and the store.
pub struct Opened {
    config: Config,
    bound: Bound,
    own: OwnOrigins,
    store: Store,
}

impl Opened {
    /// Opens the store, the origins and the address.
    ///
    /// # Errors
    /// If one of them cannot be opened. The message says what to do.
    pub async fn open(config: Config) -> Result<Self, BoxError> {
        let bound = Listeners::default().bind(&config)?;
        let own = open_origins(&config.origins, &OwnOrigins::new());
        let store = Store::open(config.store()).await?;
        Ok(Self { config, bound, own, store })
    }
}

/// The content of a node.
pub struct ContentPart {
    /// The configuration at the start. A reload changes origins, TLS and the log elsewhere.
    config: Config,
    server: Arc<Server>,
    store: Store,
    content: Content,
    files: Arc<Files>,
    web: Arc<Web>,
    neighbours: Arc<Neighbours>,
    pools: Arc<Pools>,
    dispatcher: Arc<Dispatcher>,
    census: Arc<Census>,
    frontend: Arc<Frontend>,
    listeners: Arc<Mutex<Listeners>>,
    /// The time that downloads have when the node stops.
    drain: Duration,
    origin_digests: Mutex<Vec<Setting>>,
    loops: LoopWatch,
    intercepted: Mutex<Intercepted>,
    node: NodeId,
    directory: Option<Arc<Directory>>,
    /// What workers of the packet path answer, if there are any.
    interests: Option<Arc<Interests>>,
    /// The reason why the part no longer answers these workers.
    interests_fault: OnceLock<String>,
    /// Taken when the part begins to run.
    channels: Mutex<Option<Channels>>,
}

impl ContentPart {
    /// Connects the content of a node with other nodes. `directory` tells which of them have copies. Must be called on a tokio
    /// runtime.
    ///
    /// # Errors
    /// If the machine's certificates of authorities cannot be read.
    pub fn new(
        opened: Opened,
        wiring: &Wiring,
        directory: Option<Arc<Directory>>,
        channels: Channels,
        interests: Option<Arc<Interests>>,
        interceptor: Interceptor,
    ) -> Result<Self, BoxError> {
        let (identity, sampling) = (&wiring.node, wiring.sampling);
        let Opened { config, bound, own, store } = opened;
        let neighbours = Neighbours::new(directory.clone(), identity.rack.clone());
        fabric_store::share_budget(&wiring.budget);
        let content = Content::new(Arc::new(store.clone()), neighbours.fabric(), wiring.budget.clone());
        let files = Arc::new(Files::new(Arc::clone(&neighbours), content.clone(), store.clone())?);
        content.accept_tickets("files", Arc::downgrade(&files) as _);
        let outside = Outside::of_node(store.clone(), &neighbours, content.budget())?;
        let web = Web::new(content.clone(), outside, &config);
        let frontend = Arc::new(Frontend {
            files: Arc::clone(&files),
            web: Arc::clone(&web),
            sampling,
            logs_requests: AtomicBool::default(),
            demands_certificates: AtomicBool::default(),
            port: config.listen.port(),
        });
        let outside =
            jobs::Outside::of_node(store.clone(), Arc::clone(&frontend), directory.clone(), identity.data());
        let pools = Arc::new(Pools::new(content.clone(), store.clone(), Arc::clone(&neighbours)));
        let has_disks = !config.disks.is_empty();
        let dispatcher = Arc::new(Dispatcher {
            node: identity.id,
            rack: identity.rack.clone(),
            has_disks,
            directory: directory.clone(),
            neighbours: Arc::clone(&neighbours),
            pools: Arc::clone(&pools),
            frontend: Arc::clone(&frontend),
            prefetcher: Prefetcher {
                frontend: Arc::clone(&frontend),
                content: content.clone(),
                store: store.clone(),
                capacity: config.capacity(),
            },
            jobs: Jobs::new(identity.id, Arc::clone(&web), outside, wiring.barrier.clone()),
        });
        let census = Arc::new(Census {
            node: identity.id,
            has_disks,
            neighbours: Arc::clone(&neighbours),
            frontend: Arc::clone(&frontend),
            store: store.clone(),
        });
        let limits = Limits {
            connections: config.max_connections,
            connections_per_client: MAX_PER_CLIENT.min(config.max_connections.div_ceil(2)),
            headers: CLIENT_TIMEOUT,
            stall: CLIENT_TIMEOUT,
        };
        let part = Self {
            server: Server::new("content", config.clients.clone(), limits),
            pools,
            config,
            store,
            content,
            files,
            web,
            intercepted: Mutex::new(Intercepted::new(interceptor, Arc::clone(&neighbours))),
            neighbours,
            frontend,
            dispatcher,
            census,
            listeners: Arc::default(),
            drain: identity.drain,
            origin_digests: Mutex::default(),
            loops: LoopWatch::default(),
            node: identity.id,
            directory,
            interests,
            interests_fault: OnceLock::new(),
            channels: Mutex::new(Some(channels)),
        };
        part.apply(&part.config, own, bound);
        Ok(part)
    }

    /// Serves the origins and addresses of a configuration, at the start and after a reload.
    fn apply(&self, config: &Config, own: OwnOrigins, bound: Bound) {
        self.web.origins.set(config.origins.iter().filter_map(|(name, place)| match place {
            Place::Web(web) => Some((name, &**web)),
            Place::Folder(_) => None,
        }));
        self.web.origins.set_registries(config.registries.iter());
        self.files.set_own(own);
        self.loops.configure(config);
        *self.origin_digests.lock() = report::origin_digests(config);
        self.pools.configure(config);
        self.web.peer_limiter.set(config.peer_bandwidth);
        self.frontend.logs_requests.store(config.log_requests, Ordering::Relaxed);
        let demands_certificates = config.tls.as_ref().is_some_and(|tls| tls.client_ca.is_some());
        self.frontend.demands_certificates.store(demands_certificates, Ordering::Relaxed);
        self.listeners().serve(bound, self.versions(), &self.server, &self.frontend);
        self.intercepted().serve(config, &self.server, &self.frontend);
    }

    fn versions(&self) -> Versions {
        if self.config.http2 { Versions::All } else { Versions::Http1 }
    }

    fn intercepted(&self) -> MutexGuard<'_, Intercepted> {
        self.intercepted.lock()
    }

    fn listeners(&self) -> MutexGuard<'_, Listeners> {
        self.listeners.lock()
    }

    /// Returns the access to content, for parts that fetch objects of their own.
    pub fn content(&self) -> Content {
        self.content.clone()
    }

    /// Returns the store behind [`content`](Self::content).
    pub fn store(&self) -> Store {
        self.store.clone()
    }

    /// Sets the policy for the objects of another part. `prefix` has the first two components of their names.
    pub fn set_policy(&self, prefix: Name, policy: DiskPolicy) {
        self.pools.add(prefix, policy);
    }

    async fn serve(self: Arc<Self>, mut draining: Draining) -> Result<(), BoxError> {
        let Some(channels) = self.channels.lock().take() else {
            return Ok(());
        };
        channels.serve(&self);
        let mut tasks = tokio::task::JoinSet::new();
        let follower = Arc::clone(&self);
        tasks.spawn(async move { follower.neighbours.follow(follower.files.published()).await });
        let prober = Arc::clone(&self);
        tasks.spawn(async move { prober.neighbours.watch_outages(prober.files.published()).await });
        if let Some(directory) = self.neighbours.directory().filter(|_| !self.config.disks.is_empty()) {
            tasks.spawn(peer::republish::keep(
                Arc::clone(directory),
                self.content.clone(),
                self.store.clone(),
            ));
        }
        let member = Arc::clone(&self);
        tasks.spawn(async move { member.pools.run().await });
        let answerer = Arc::clone(&self);
        tasks.spawn(async move { answerer.answer_interests().await });
        let announcer = Arc::clone(&self);
        tasks.spawn(async move { announcer.files.announce(announcer.node).await });
        tasks.spawn(folder::probe::probe_forever(self.files.watch_own()));
        let resolver = Arc::clone(&self);
        tasks.spawn(async move { resolver.loops.probe_forever().await });
        tasks.spawn(Arc::clone(&self.dispatcher).follow_log());
        tasks.spawn(Arc::clone(&self).sweep_tables());
        tasks.spawn(Arc::clone(&self.web.origins).watch_hangs());
        if !self.config.disks.is_empty() {
            tasks.spawn(Arc::clone(&self.web).watch_drives(self.config.disks.len()));
        }
        if let Some(routes) = self.content.routes().filter(|_| self.config.disks.is_empty()) {
            tasks.spawn(Arc::clone(routes).hand_over());
        }
        _ = draining.wait_for(|draining| *draining).await;
        let intercepted = self.intercepted().close();
        let answering = self.close_listeners().await;
        if node_part::listen::handover::has_begun() {
            // The new process runs these background tasks from now on.
            tasks.shutdown().await;
            // No replay will release the requests that still wait for one.
            self.web.purges.open();
        }
        for connections in answering {
            connections.join_all().await;
        }
        intercepted.join_all().await;
        tasks.shutdown().await;
        // After a handover the store is read-only. It stays open then, because HDFS may still read from it.
        if !node_part::listen::handover::has_begun() {
            self.web.save_invalidations().await;
            self.store.close().await;
        } else if let Ok(endpoint) = self.neighbours.endpoint() {
            endpoint.finish_replies().await;
        }
        Ok(())
    }

    async fn sweep_tables(self: Arc<Self>) {
        loop {
            let since = tokio::time::Instant::now();
            tokio::time::sleep(tables::SWEEP).await;
            self.web.sweep();
            if let Some(routes) = self.content.routes() {
                routes.drop_idle_trees(since);
            }
        }
    }

    async fn answer_interests(&self) {
        let Some(interests) = &self.interests else { return };
        if let Err(error) = interests.serve(Arc::clone(&self.frontend), Arc::clone(&self.neighbours)).await {
            let fault = format!("NDN Interests are no longer answered: {error}; restart the node");
            tracing::error!("{}", self.interests_fault.get_or_init(|| fault));
        }
    }
}

impl Part for ContentPart {
    fn serves(&self) -> Vec<String> {
        let ndn = self.interests.as_ref().map(|interests| format!("NDN udp://{}", interests.address()));
        self.listeners().describe().into_iter().chain(ndn).collect()
    }

    fn reloads(&self, path: &str, new: &Document<'_>) -> bool {
        new.has("content")
            && ["origin", "content.tls", "content.log_requests", "content.peer_bandwidth"]
                .iter()
                .any(|start| path.starts_with(start))
    }

    fn reload(&self, new: &Document<'_>) -> Result<(), BoxError> {
        let Some(config) = Config::read(new) else { return Ok(()) };
        let config = Config { listen: self.config.listen, clients: self.config.clients.clone(), ..config };
        let own = open_origins(&config.origins, &self.files.own());
        let bound = self.listeners().bind(&config)?;
        self.apply(&config, own, bound);
        Ok(())
    }

    fn status(&self, status: &mut Status) {
        status.set("content", &self.describe());
    }

    fn metrics(&self, metrics: &mut Metrics) {
        self.collect(metrics);
        self.server.metrics(metrics);
    }

    fn report(&self, report: &mut Report) {
        self.report_traffic(report);
        report.transfers.extend(self.transfers());
        report.settings.extend_from_slice(&self.origin_digests.lock());
    }

    fn faults(&self) -> Vec<String> {
        status::disk::faults(&self.store.status())
            .chain(self.files.own().values().filter_map(|own| own.fault.borrow().clone()))
            .chain(self.web.origins.faults())
            .chain(self.loops.faults())
            .chain(self.dispatcher.jobs.faults())
            .chain(self.interests_fault.get().cloned())
            .collect()
    }

    fn details(&self) -> Vec<String> {
        self.origins_detail()
            .into_iter()
            .chain(status::disk::detail(&self.store.status()))
            .chain(self.pools.status().iter().map(status::disk::pool))
            .collect()
    }

    fn notes(&self) -> Vec<String> {
        let store = self.store.status();
        [
            self.transport_notes(),
            self.web.origins.notes(),
            Vec::from_iter(status::disk::loading(&store).chain(status::disk::note(&store))),
        ]
        .concat()
    }

    fn routes(self: Arc<Self>) -> Router {
        let locator = Locator {
            census: Arc::clone(&self.census),
            directory: self.directory.clone(),
            listeners: Arc::clone(&self.listeners),
        };
        jobs::router(Arc::clone(&self.dispatcher), locator).merge(status::router(self))
    }

    fn delays_upgrade(&self) -> bool {
        Arc::strong_count(&self.web.fragile) > 1
    }

    fn hand_over(self: Arc<Self>) -> Option<BoxFuture<'static, ()>> {
        let hand_over = async move {
            self.web.save_invalidations().await;
            self.store.hand_over().await;
        };
        Some(hand_over.boxed())
    }

    /// Downloads have only the drain time of the node.
    fn grace(&self) -> Duration {
        Duration::ZERO
    }

    fn run(self: Arc<Self>, draining: Draining) -> BoxFuture<'static, Result<(), BoxError>> {
        self.serve(draining).boxed()
    }
}
