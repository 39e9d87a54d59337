//! Files over HTTP, from the nearest copy.
//!
//! ```text
//!  curl ──► http ──► files ──► fabric-content ──► store (memory, disk)
//!                      │             ├──► neighbours ──► other nodes with a copy
//!                      └─────────────┴──► origin: a folder, or the node that has it
//! ```
//!
//! | module | contents |
//! |---|---|
//! | [`kind`] | how the program makes this part |
//! | [`config`] | `[content]` and `[[origin]]` |
//! | `footprint` | the most memory that the part can take |
//! | `tables` | the memory of tables that grow with use |
//! | `listeners` | the addresses for clients |
//! | `intercept` | requests that clients have sent to an origin's own server |
//! | `http` | the HTTP server: ranges, conditions, listings |
//! | `files` | which origin has a file, and its current version |
//! | `origin` | folders as origins of the read engine |
//! | `web` | the cache for HTTP origins |
//! | `neighbours` | other nodes and the directory |
//! | `republish` | publishes the disk again if the directory has lost this node's copies |
//! | `pools` | the nodes that pool their disks for an origin, and the shares of origins |
//! | `serve` | answers to other nodes |
//! | `compat` | the protocols and names of earlier releases |
//! | `reply` | headers and texts that all replies share |
//! | `orders` | prefetches, pins or purges a file on many nodes |
//! | `purge_barrier` | holds requests back until the node has executed the purges that it missed |
//! | `describe` | tells commands what a path stands for |
//! | `bandwidth` | limits toward origins and peers |
//! | `census` | asks all nodes how much of an object they have |
//! | `wire` | messages between nodes |
//! | [`interests`] | Interests of NDN clients on the packet path |
//! | `trace` | one trace for each read, over all nodes |
//! | `status` | status, metrics and routes of the admin server |
//! | `report` | traffic and transfers for the view of the fleet |
//! | [`cli`] | `smartswitch get`, `ls`, `where` and `forget` |

mod bandwidth;
mod census;
pub mod cli;
mod compat;
pub mod config;
mod describe;
mod files;
mod footprint;
mod http;
mod intercept;
pub mod interests;
pub mod kind;
mod listeners;
mod neighbours;
mod orders;
mod origin;
mod pools;
mod purge_barrier;
mod reply;
mod report;
mod republish;
mod serve;
mod status;
mod tables;
mod trace;
mod web;
mod wire;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Router;
use fabric_content::Content;
use fabric_store::Store;
use fabric_switch::intercept::Interceptor;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use naming::{Name, NodeId, Rack};
use naming_directory_part::Directory;
use node_part::config::Document;
use node_part::http::{Limits, Server, Versions};
use node_part::kind::Wiring;
use node_part::metrics::Metrics;
use node_part::report::{Report, Setting};
use node_part::status::Status;
use node_part::{BoxError, Draining, Part};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC};

pub use config::Config;
pub use serve::Channels;

use config::{DiskPolicy, Place};
use files::{Files, OwnOrigins, open_origins};
use http::Frontend;
use intercept::Intercepted;
use interests::Interests;
use listeners::{Bound, Listeners};
use neighbours::Neighbours;
use orders::{LogWriter, RecentPurges, Replay};
use pools::Pools;
use web::Web;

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
    pools: Pools,
    log_writer: LogWriter,
    recent_purges: RecentPurges,
    replay: Replay,
    frontend: Arc<Frontend>,
    listeners: Mutex<Listeners>,
    origin_digests: Mutex<Vec<Setting>>,
    intercepted: Mutex<Intercepted>,
    node: NodeId,
    rack: Rack,
    directory: Option<Arc<Directory>>,
    /// What workers of the packet path answer, if there are any.
    interests: Option<Arc<Interests>>,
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
        let content = Content::new(Arc::new(store.clone()), neighbours.fabric(), wiring.budget.clone());
        let files = Arc::new(Files::new(Arc::clone(&neighbours), content.clone(), store.clone())?);
        content.accept_tickets("files", Arc::downgrade(&files) as _);
        let web = Web::new(content.clone(), store.clone(), Arc::clone(&neighbours), &config)?;
        let frontend = Frontend {
            files: Arc::clone(&files),
            web: Arc::clone(&web),
            sampling,
            logs_requests: AtomicBool::default(),
            folder_requests: AtomicU64::default(),
            port: config.listen.port(),
        };
        let limits = Limits {
            connections: config.max_connections,
            connections_per_client: MAX_PER_CLIENT.min(config.max_connections.div_ceil(2)),
            headers: CLIENT_TIMEOUT,
            stall: CLIENT_TIMEOUT,
        };
        let part = Self {
            server: Server::new("content", config.clients.clone(), limits),
            pools: Pools::new(content.clone(), store.clone(), Arc::clone(&neighbours)),
            config,
            store,
            content,
            files,
            web,
            intercepted: Mutex::new(Intercepted::new(interceptor, Arc::clone(&neighbours))),
            neighbours,
            frontend: Arc::new(frontend),
            log_writer: LogWriter::default(),
            recent_purges: RecentPurges::default(),
            replay: Replay::new(identity.data(), wiring.barrier.clone()),
            listeners: Mutex::default(),
            origin_digests: Mutex::default(),
            node: identity.id,
            rack: identity.rack.clone(),
            directory,
            interests,
            channels: Mutex::new(Some(channels)),
        };
        part.apply(&part.config, own, bound);
        Ok(part)
    }

    /// Serves the origins and addresses of a configuration, at the start and after a reload.
    fn apply(&self, config: &Config, own: OwnOrigins, bound: Bound) {
        self.web.sites.set(config.origins.iter().filter_map(|(name, place)| match place {
            Place::Web(web) => Some((name, &**web)),
            Place::Folder(_) => None,
        }));
        self.web.sites.set_registries(config.registries.iter());
        self.files.set_own(own);
        *self.origin_digests.lock().unwrap_or_else(PoisonError::into_inner) = report::origin_digests(config);
        self.pools.configure(config);
        self.web.peer_limiter.set(config.peer_bandwidth);
        self.frontend.logs_requests.store(config.log_requests, Ordering::Relaxed);
        let versions = if self.config.http2 { Versions::All } else { Versions::Http1 };
        self.listeners().serve(bound, versions, &self.server, &self.frontend);
        self.intercepted().serve(config, &self.server, &self.frontend);
    }

    fn intercepted(&self) -> MutexGuard<'_, Intercepted> {
        self.intercepted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn listeners(&self) -> MutexGuard<'_, Listeners> {
        self.listeners.lock().unwrap_or_else(PoisonError::into_inner)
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
        let Some(channels) = self.channels.lock().unwrap_or_else(PoisonError::into_inner).take() else {
            return Ok(());
        };
        channels.serve(&self);
        let mut tasks = tokio::task::JoinSet::new();
        let follower = Arc::clone(&self);
        tasks.spawn(async move { follower.neighbours.follow(follower.files.published()).await });
        let prober = Arc::clone(&self);
        tasks.spawn(async move { prober.neighbours.watch_outages(prober.files.published()).await });
        if let Some(directory) = self.neighbours.directory().filter(|_| !self.config.disks.is_empty()) {
            tasks.spawn(republish::keep(Arc::clone(directory), self.content.clone(), self.store.clone()));
        }
        let member = Arc::clone(&self);
        tasks.spawn(async move { member.pools.run().await });
        let answerer = Arc::clone(&self);
        tasks.spawn(async move { answerer.answer_interests().await });
        let announcer = Arc::clone(&self);
        tasks.spawn(async move { announcer.files.announce(announcer.node).await });
        tasks.spawn(Arc::clone(&self).follow_log());
        tasks.spawn(Arc::clone(&self).sweep_tables());
        if self.config.disks.len() > 1 {
            tasks.spawn(Arc::clone(&self.web).watch_drives());
        }
        if let Some(routes) = self.content.routes().filter(|_| self.config.disks.is_empty()) {
            tasks.spawn(Arc::clone(routes).hand_over());
        }
        _ = draining.wait_for(|draining| *draining).await;
        let (answering, intercepted) = (self.listeners().close(), self.intercepted().close());
        if node_part::listen::handover::has_begun() {
            // The new process runs these background tasks from now on.
            tasks.shutdown().await;
            // No replay will release the requests that still wait for one.
            self.neighbours.purges.open();
        }
        answering.join_all().await;
        intercepted.join_all().await;
        tasks.shutdown().await;
        // After a handover the store is read-only. It stays open then, because HDFS may still read from it.
        if !node_part::listen::handover::has_begun() {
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
            tracing::error!(%error, "Interests are answered no more");
        }
    }
}

impl Part for ContentPart {
    fn serves(&self) -> Vec<String> {
        self.listeners().describe()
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
        report.traffic.insert("files".to_owned(), self.traffic());
        report.transfers.extend(self.transfers());
        report
            .settings
            .extend_from_slice(&self.origin_digests.lock().unwrap_or_else(PoisonError::into_inner));
    }

    fn troubles(&self) -> Vec<String> {
        self.files.own().values().filter_map(|own| own.place.probe().err()).collect()
    }

    fn faults(&self) -> Vec<String> {
        status::disk::faults(&self.store.status())
            .chain(self.web.sites.faults())
            .chain(self.replay.faults())
            .collect()
    }

    fn details(&self) -> Vec<String> {
        status::disk::detail(&self.store.status())
            .into_iter()
            .chain(self.pools.status().iter().map(status::disk::pool))
            .collect()
    }

    fn notes(&self) -> Vec<String> {
        [
            self.transport_notes(),
            self.web.sites.notes(),
            Vec::from_iter(status::disk::note(&self.store.status())),
        ]
        .concat()
    }

    fn routes(self: Arc<Self>) -> Router {
        status::router(self)
    }

    fn delays_upgrade(&self) -> bool {
        Arc::strong_count(&self.web.fragile) > 1
    }

    fn hand_over(self: Arc<Self>) -> Option<BoxFuture<'static, ()>> {
        Some(async move { self.store.hand_over().await }.boxed())
    }

    /// Downloads have only the drain time of the node.
    fn grace(&self) -> Duration {
        Duration::ZERO
    }

    fn run(self: Arc<Self>, draining: Draining) -> BoxFuture<'static, Result<(), BoxError>> {
        self.serve(draining).boxed()
    }
}
