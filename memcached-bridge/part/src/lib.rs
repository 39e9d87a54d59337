//! memcached as a part of a node: the shells around the cores in `memcached-bridge`.
//!
//! | module | what it has |
//! |---|---|
//! | [`kind`] | how the program makes this part |
//! | [`config`] | `[embedded]`, `[proxy]`, `[[pool]]`, `[[route]]` |
//! | `footprint` | the most memory that the part can take |
//! | [`proxy`] | pools of servers over TCP, and routes over them |
//! | [`embedded`] | the embedded memcached over TCP and UDP |
//! | [`path`] | pools on the packet path |
//! | `kernel` | hot keys over TCP in the kernel |
//! | `keepalive` | TCP keep-alive for clients |
//! | `discovery` | lists of servers from DNS and managed services |
//! | `neighbours` | other nodes that serve the same pools |
//! | [`passwords`] | files with the passwords of clients |
//! | `advice` | the note that a pool's cache would pay |
//! | [`status`] | what `/api/status` shows |

mod advice;
pub mod config;
mod discovery;
pub mod embedded;
mod exchange;
mod footprint;
mod keepalive;
mod kernel;
pub mod kind;
mod neighbours;
pub mod passwords;
pub mod path;
pub mod proxy;
pub mod status;

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Json, Response};
use axum::routing::get;
use fabric_switch::Clock;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use memcached_kernel::KernelPath;
use naming::Name;
use node_part::config::Document;
use node_part::kind::Wiring;
use node_part::listen::Linger;
use node_part::metrics::Metrics;
use node_part::report::{Report, Setting};
use node_part::status::Status;
use node_part::{BoxError, Draining, GRACE, Part};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::task::JoinSet;

use config::Config;
use config::placement::SERVER_ASPECTS;
use discovery::Discovery;
use embedded::{Backing, Opened};
pub use neighbours::Channels;
use neighbours::Neighbours;
use path::PathPools;
use proxy::{Proxies, Shared, Spans};
use status::PoolStatus;

/// The lingering close of a draining node, whose clients may still pipeline requests. It is short, because new clients wait for it
/// during an upgrade.
const DRAIN_LINGER: Linger = Linger::until_acknowledged(Duration::from_secs(1));

/// memcached in a node: pools of servers, and the embedded server.
pub struct Memcached {
    /// The configuration at the start.
    started: Config,
    config: Mutex<Config>,
    /// The digests of `config`. A report must not wait for the lock that a reload holds.
    digests: watch::Sender<Vec<Setting>>,
    /// The sockets of the embedded server, until it serves.
    opened: Mutex<Option<Opened>>,
    embedded: Option<Arc<embedded::Shared>>,
    /// The reason why the embedded server could not begin to serve. The pools serve without it.
    embedded_failure: OnceLock<String>,
    /// The threads for pools over TCP. They start with the first such pool, which a reload may add.
    proxies: OnceLock<Proxies>,
    /// The resources with which those threads start.
    shared: Shared,
    path: Option<Arc<PathPools>>,
    neighbours: Arc<Neighbours>,
    /// The pools that the health check may still wait for. A pool leaves this set for good once it takes writes.
    starting_pools: Mutex<BTreeSet<String>>,
    /// The pools that would cache if they had `coherence`.
    pools_without_coherence: Mutex<BTreeSet<String>>,
    discovery: Discovery,
    kernel: Arc<KernelPath>,
    kernel_share: Mutex<kernel::HitShare>,
    clock: Clock,
}

impl Memcached {
    /// Opens the sockets that `config` asks for. `embedded` has the embedded server's store, `path` has the pools on the packet
    /// path.
    ///
    /// # Errors
    /// If an address is taken, or a file cannot be used.
    pub(crate) async fn open(
        config: Config,
        embedded: Option<Backing>,
        path: Option<Arc<PathPools>>,
        neighbours: Arc<Neighbours>,
        wiring: &mut Wiring,
    ) -> Result<Self, BoxError> {
        let clock = fabric_switch::kind::clock(wiring);
        let interceptor = fabric_switch::intercept::kind::interceptor(wiring);
        let Wiring { node, budget, barrier, draining, .. } = &*wiring;
        let sampling = wiring.sampling;
        let tracking = path.as_ref().map_or_else(HashMap::new, |path| path.tracking());
        let kernel = KernelPath::new();
        let shared = Shared {
            clock,
            kernel: Arc::clone(&kernel),
            interceptor,
            on_path: path.as_ref().map_or_else(HashMap::new, |path| path.shared_state()),
            returned: neighbours.returned(),
            spans: wiring.tracer.clone().map(|tracer| Spans::new(tracer, sampling, wiring.traced_keys)),
            barrier: barrier.for_lists(&["pool", "route"]),
            draining: draining.clone(),
        };
        let opened = match config.embedded.clone().zip(embedded) {
            Some((embedded, backing)) => Some(
                Opened::open(embedded, backing, clock, sampling, Arc::clone(&kernel), budget.clone()).await?,
            ),
            None => None,
        };
        // The last step that can fail, because its threads serve at once.
        let proxies = Proxies::start(&config, &shared)?;
        neighbours.add(proxies.iter().flat_map(|proxies| proxies.tracking()).chain(tracking), &config);
        let embedded = opened.as_ref().map(Opened::shared);
        let discovery = Discovery::new();
        discovery.follow(&config);
        kernel.start(config.kernel_settings(), node.data().as_deref());
        let digests = watch::Sender::new(config.placement_digests());
        let proxies = proxies.map_or_else(OnceLock::new, OnceLock::from);
        Ok(Self {
            started: config.clone(),
            starting_pools: Mutex::new(pool_names(&config)),
            pools_without_coherence: Mutex::new(pools_without_coherence(&config)),
            config: Mutex::new(config),
            digests,
            opened: Mutex::new(opened),
            embedded,
            embedded_failure: OnceLock::new(),
            proxies,
            shared,
            path,
            neighbours,
            discovery,
            kernel,
            kernel_share: Mutex::default(),
            clock,
        })
    }

    /// Says why the kernel answers no hot keys over TCP, if it is configured to.
    fn idle_kernel_note(&self) -> Option<String> {
        if !self.started.uses_kernel_path() {
            return None;
        }
        let mut share = self.kernel_share.lock();
        let pools = self.proxies.get().map(Proxies::pools).unwrap_or_default();
        let pool_hits: u64 = pools.iter().filter_map(|pool| pool.counters.get("hits")).sum();
        let embedded_hits = self.embedded.as_ref().map_or(0, |embedded| embedded.describe().hits);
        kernel::idle_note(&self.kernel, &mut share, pool_hits + embedded_hits)
    }

    /// Returns the state of each pool, however it is served.
    fn pools(&self) -> Vec<PoolStatus> {
        let over_tcp = self.proxies.get().into_iter().flat_map(|proxies| proxies.pools());
        let mut pools = status::whole(over_tcp.chain(self.path.iter().flat_map(|path| path.describe())));
        pools.iter_mut().for_each(|pool| self.discovery.describe(pool));
        pools
    }

    /// Returns what a pool waits for before it takes its first write.
    fn awaited_by(&self, pool: &PoolStatus) -> Option<&'static str> {
        if self.neighbours.is_starting(&pool.name) {
            return Some("the directory and the pool's other nodes");
        }
        pool.awaits_first_list().then_some("its list of servers")
    }
}

fn pool_names(config: &Config) -> BTreeSet<String> {
    config.pools.iter().map(|pool| pool.name.clone()).collect()
}

fn pools_without_coherence(config: &Config) -> BTreeSet<String> {
    config.pools.iter().filter(|pool| pool.needs_coherence).map(|pool| pool.name.clone()).collect()
}

#[derive(Deserialize)]
struct Asked {
    /// `/mc/POOL/KEY`
    name: String,
}

/// Answers which server has a key.
async fn server_of(State(memcached): State<Arc<Memcached>>, Query(asked): Query<Asked>) -> Response {
    let name: Name = match asked.name.parse() {
        Ok(name) => name,
        Err(error) => return (StatusCode::BAD_REQUEST, format!("{error}\n")).into_response(),
    };
    let parts: Vec<&[u8]> = name.as_name().components().map(|part| part.value()).collect();
    let [b"mc", pool, key] = parts[..] else {
        return (StatusCode::BAD_REQUEST, "names of keys are /mc/POOL/KEY\n").into_response();
    };
    let pool = String::from_utf8_lossy(pool);
    let on_path = || memcached.path.as_ref()?.server_of(&pool, key);
    let server = memcached.proxies.get().and_then(|proxies| proxies.server_of(&pool, key)).or_else(on_path);
    match server {
        Some(server) => Json(server).into_response(),
        None => (StatusCode::NOT_FOUND, format!("this node has no pool `{pool}`\n")).into_response(),
    }
}

impl Part for Memcached {
    fn serves(&self) -> Vec<String> {
        let embedded = self.embedded.iter().map(|embedded| embedded.serves());
        let pools = self.proxies.get().into_iter().flat_map(|proxies| proxies.listens());
        let pools = pools.map(|(owner, address)| format!("{owner} {address}"));
        let on_path = self.path.iter().flat_map(|path| path.serves());
        embedded.chain(pools).chain(on_path).chain(kernel::serves(&self.kernel)).collect()
    }

    fn starting(&self) -> Option<String> {
        if !self.shared.barrier.is_open() {
            return Some("the node waits for the shared configuration".to_owned());
        }
        let mut starting = self.starting_pools.lock();
        if starting.is_empty() {
            return None;
        }
        let pools = self.pools();
        let waiting = pools.iter().filter(|pool| starting.contains(&pool.name));
        let waiting = Vec::from_iter(waiting.filter_map(|pool| Some((&pool.name, self.awaited_by(pool)?))));
        starting.retain(|name| waiting.iter().any(|(pool, _)| *pool == name));
        waiting
            .first()
            .map(|(pool, awaited)| format!("pool {pool} does not accept writes yet, and waits for {awaited}"))
    }

    fn troubles(&self) -> Vec<String> {
        let over_tcp = || self.proxies.get().into_iter().flat_map(Proxies::pools);
        let works_over_tcp = |name: &str| over_tcp().any(|pool| pool.name == name && pool.outage().is_none());
        let on_path = self.path.iter().flat_map(|path| path.describe());
        let outages = on_path.filter_map(|pool| pool.outage().filter(|_| !works_over_tcp(&pool.name)));
        outages.chain(self.embedded_failure.get().cloned()).collect()
    }

    fn faults(&self) -> Vec<String> {
        self.embedded
            .iter()
            .filter_map(|embedded| embedded.disk_fault())
            .chain(self.neighbours.faults())
            .chain(self.discovery.faults())
            .chain(self.path.iter().flat_map(|path| path.faults()))
            .chain(self.proxies.get().and_then(Proxies::fault))
            .collect()
    }

    fn notes(&self) -> Vec<String> {
        let pools = self.pools();
        let servers = pools.iter().filter_map(PoolStatus::note);
        let servers = servers.chain(self.path.iter().flat_map(|path| path.notes()));
        let kernel = [self.kernel.fault(), self.kernel.note(), self.idle_kernel_note()];
        let uncached = self.pools_without_coherence.lock();
        let advice = pools.iter().filter(|pool| uncached.contains(&pool.name)).filter_map(advice::cache_note);
        servers.chain(self.neighbours.note()).chain(kernel.into_iter().flatten()).chain(advice).collect()
    }

    fn details(&self) -> Vec<String> {
        let disk = self.embedded.iter().filter_map(|embedded| embedded.disk_detail());
        disk.chain(self.proxies.get().into_iter().flat_map(|proxies| proxies.deciding_replicas())).collect()
    }

    fn status(&self, status: &mut Status) {
        let mut pools = self.pools();
        for hot in pools.iter_mut().flat_map(|pool| &mut pool.hot_keys) {
            status.right().redact_name(&mut hot.key);
        }
        status.set("pools", &pools);
        kernel::describe(&self.kernel, status);
        status.set("routes", &self.proxies.get().map(|proxies| proxies.routes()).unwrap_or_default());
        status.set("embedded", &self.embedded.as_ref().map(|embedded| embedded.describe()));
    }

    fn report(&self, report: &mut Report) {
        let digests = self.digests.borrow().clone();
        report.settings.extend(digests.into_iter().filter(|setting| {
            !(setting.aspect.starts_with(SERVER_ASPECTS) && self.discovery.is_spreading(&setting.name))
        }));
        let embedded = self.embedded.as_ref().map(|embedded| embedded.describe());
        status::report(self.pools(), embedded, report);
    }

    fn is_outage(&self, problem: &str) -> bool {
        problem.contains(status::OUTAGE)
    }

    fn metrics(&self, metrics: &mut Metrics) {
        self.pools().iter().for_each(|pool| pool.collect_servers(metrics));
        self.neighbours.collect(metrics);
        kernel::collect(&self.kernel, metrics);
        if let Some(embedded) = &self.embedded {
            embedded.collect(metrics);
        }
        if let Some(proxies) = self.proxies.get() {
            proxies.collect(metrics);
        }
        if let Some(path) = &self.path {
            path.collect(metrics);
        }
    }

    fn routes(self: Arc<Self>) -> Router {
        Router::new().route("/api/memcached/where", get(server_of)).with_state(self)
    }

    /// Pools and routes over TCP change with a reload, and so do the servers of pools on the packet path.
    fn reloads(&self, path: &str, new: &Document<'_>) -> bool {
        let config = self.config.lock();
        let new = Config::read(new, fabric_switch::Config::read(new).as_ref());
        config.reloads(path, &new)
    }

    fn reload_notes(&self, new: &Document<'_>) -> Vec<String> {
        self.started.restart_notes(&Config::read(new, fabric_switch::Config::read(new).as_ref()))
    }

    fn reload(&self, new: &Document<'_>) -> Result<(), BoxError> {
        let new = Config::read(new, fabric_switch::Config::read(new).as_ref());
        if let Some((embedded, new)) = self.embedded.as_ref().zip(new.embedded.as_ref()) {
            embedded.reload(new)?;
        }
        let mut config = self.config.lock();
        let merged = config.reloaded(new);
        // Only a starting node waits for a new pool before it reports healthy. Otherwise a reload of all nodes would fail all health checks at once.
        let is_starting = self.starting().is_some() || self.serves().is_empty();
        if let Some(path) = &self.path {
            path.await_servers(&merged);
        }
        if let Some(proxies) = self.proxies.get() {
            proxies.reload(&merged)?;
        } else if let Some(proxies) = Proxies::start(&merged, &self.shared)? {
            self.proxies.get_or_init(|| proxies);
        }
        if let Some(path) = &self.path {
            let members = self.proxies.get().map(Proxies::members).unwrap_or_default();
            path.reload(&merged, &members, self.clock)?;
        }
        if let Some(proxies) = self.proxies.get() {
            self.neighbours.add(proxies.tracking(), &merged);
            self.discovery.follow(&merged);
        }
        if is_starting {
            *self.starting_pools.lock() = pool_names(&merged);
        }
        self.digests.send_replace(merged.placement_digests());
        *self.pools_without_coherence.lock() = pools_without_coherence(&merged);
        *config = merged;
        Ok(())
    }

    fn grace(&self) -> Duration {
        self.embedded.as_ref().map_or(GRACE, |embedded| embedded.grace())
    }

    fn run(self: Arc<Self>, draining: Draining) -> BoxFuture<'static, Result<(), BoxError>> {
        async move {
            let mut tasks = JoinSet::new();
            let opened = self.opened.lock().take();
            // Not earlier: a start that fails leaves the items on disk to the next one.
            if let Err(error) = self.embedded.iter().try_for_each(|embedded| embedded.begin()) {
                drop(opened);
                self.embedded_failure.get_or_init(|| {
                    format!("the built-in server has not started: {error}; fix that, and restart the node")
                });
            } else if let Some(opened) = opened {
                tasks.spawn(opened.serve(draining.clone(), GRACE));
            }
            tasks.spawn(Discovery::run(Arc::clone(&self), draining.clone()));
            _ = draining.clone().wait_for(|draining| *draining).await;
            let part = Arc::clone(&self);
            tasks.spawn_blocking(move || part.proxies.get().into_iter().for_each(Proxies::join));
            tasks.join_all().await;
            self.neighbours.stop().await;
            tokio::task::spawn_blocking(move || self.kernel.stop()).await?;
            Ok(())
        }
        .boxed()
    }
}
