//! HDFS for a rack.
//!
//! ```text
//!  client ──► calls ──────────────────────────────────► NameNode
//!    │          └─ locations of blocks, with the bridge first
//!    │                     │
//!    │                   blocks
//!    │                     │
//!    └──────► reads ──► fabric-content ──► store, other nodes
//!                          └─► origin ─────────────────► DataNodes
//! ```
//!
//! | module | contents |
//! |---|---|
//! | [`kind`] | how the program makes this part |
//! | [`config`] | `[hdfs]` |
//! | `admission` | which connections are accepted |
//! | `ahead` | fetches the next block of a file that is read in order |
//! | `blocks` | blocks that clients may read here, as the NameNode told them |
//! | `calls` | the proxy for NameNodes |
//! | `faults` | NameNodes that do not answer, or restart |
//! | `versions` | the version in a block's name, which depends on its content |
//! | `damage` | reports damaged replicas to the NameNode |
//! | `web` | WebHDFS |
//! | `demand` | when small reads are worth a whole chunk |
//! | `reads` | serves blocks like a DataNode |
//! | `record` | counts and traces a read |
//! | `departure` | notices that a client has left in the middle of a reply |
//! | `reading` | loads a range of a block, frame by frame |
//! | `early` | the first bytes of a block, while its digest is under way |
//! | `origin` | reads blocks from the real DataNodes |
//! | `login` | logins of clients, and at DataNodes |
//! | `prefetch` | fetches whole files that nobody has read yet |
//! | `whereabouts` | the nodes that have the blocks of a path |
//! | `walk` | lists the files below a path |
//! | `namenode` | the node's own calls to NameNodes |
//! | `footprint` | the most memory that the bridge can take |
//! | `wire` | connections, and messages on them |
//! | `status` | status and metrics |
//! | [`cli`] | `smartswitch hdfs` |

mod admission;
mod ahead;
mod blocks;
mod calls;
pub mod cli;
pub mod config;
mod damage;
mod demand;
mod departure;
mod early;
mod faults;
mod footprint;
pub mod kind;
mod login;
mod namenode;
mod origin;
mod prefetch;
mod reading;
mod reads;
mod record;
mod status;
mod versions;
mod walk;
mod web;
mod whereabouts;
mod wire;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use content_part::ContentPart;
use fabric_content::Content;
use fabric_store::Store;
use fabric_switch::intercept::{Interceptor, Service};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use hdfs_bridge::placement::Placement;
use naming::Rack;
use node_budget::limit;
use node_part::http::Server;
use node_part::limits::Admission;
use node_part::listen::{self, ListenError, Listener};
use node_part::metrics::Metrics;
use node_part::report::Report;
use node_part::status::Status;
use node_part::{BoxError, Draining, Part};
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

pub use config::Config;

use admission::{CONNECTIONS, accept};
use ahead::ReadAhead;
use blocks::Blocks;
use calls::Entry;
use damage::Reports;
use demand::Demand;
use early::EarlyFrames;
use faults::Faults;
use node_part::sampling::Sampling;
use origin::DataNodes;
use status::Counts;
use versions::Versions;

/// Files with an unusual placement that are remembered while they are written.
const MAX_PLACEMENTS: usize = 100_000;

/// The open addresses of the bridge.
pub struct Opened {
    config: Config,
    listeners: Listeners,
}

struct Listeners {
    /// One for each NameNode.
    calls: Vec<TcpListener>,
    reads: TcpListener,
    web: Option<TcpListener>,
}

impl Opened {
    /// Opens the addresses.
    ///
    /// # Errors
    /// If one of them cannot be opened. The message says what to do.
    pub fn open(mut config: Config) -> Result<Self, ListenError> {
        let open = |address: &mut SocketAddr, option| {
            let failed = |source| ListenError::new("HDFS", *address, "tcp", option, source);
            let listener = listen::open(*address).map_err(failed)?;
            // Port 0 has become a free one.
            *address = listener.local_addr().map_err(failed)?;
            Ok(listener)
        };
        let calls = config.namenodes.iter_mut();
        let calls = calls.map(|namenode| open(&mut namenode.listen, "`listen` in [hdfs]"));
        let calls = calls.collect::<Result<_, _>>()?;
        let reads = open(&mut config.data, "`data` in [hdfs]")?;
        let web = config.web.as_mut().map(|web| open(web, "`web` in [hdfs]")).transpose()?;
        Ok(Self { config, listeners: Listeners { calls, reads, web } })
    }
}

/// The bridge for an HDFS cluster.
pub struct HdfsPart {
    config: Config,
    content: Content,
    store: Store,
    /// The part that asks all nodes for their cached chunks.
    census: Option<Arc<ContentPart>>,
    interceptor: Interceptor,
    admission: Admission,
    web: Arc<Server>,
    faults: Faults,
    blocks: Blocks,
    versions: Versions,
    early: EarlyFrames,
    data_nodes: Arc<DataNodes>,
    reports: Arc<Reports>,
    ahead: ReadAhead,
    demand: Demand,
    /// Files whose new blocks are not placed as usual, by their id.
    placements: Cache<u64, Placement>,
    counts: Counts,
    /// Which reads are traced.
    sampling: Sampling,
    /// Taken when the part begins to serve.
    begins: Mutex<Option<Listeners>>,
}

impl HdfsPart {
    /// A bridge in `rack` that serves blocks from `content`, which keeps them in `store`.
    pub fn new(opened: Opened, rack: Rack, content: Content, store: Store, interceptor: Interceptor) -> Self {
        let Opened { config, listeners } = opened;
        let room = if config.policy.pool.is_some() { store.room_in_memory() } else { store.room_ahead() };
        Self {
            admission: Admission::new(config.clients.clone(), CONNECTIONS),
            web: Server::new("webhdfs", config.clients.clone(), web::LIMITS),
            faults: Faults::default(),
            ahead: ReadAhead::new(config.read_ahead, room),
            demand: Demand::default(),
            placements: Cache::new(limit::scaled_len(MAX_PLACEMENTS)),
            reports: Arc::new(Reports::new(config.namenode_addresses(), content.budget().clone())),
            config,
            content,
            store,
            census: None,
            interceptor,
            blocks: Blocks::default(),
            versions: Versions::default(),
            early: EarlyFrames::default(),
            data_nodes: Arc::new(DataNodes::new(rack)),
            counts: Counts::default(),
            sampling: Sampling::default(),
            begins: Mutex::new(Some(listeners)),
        }
    }

    fn intercept(&self, namenode: usize) -> Listener {
        let (server, clients) =
            (self.config.namenodes[namenode].address.clone(), self.config.clients.clone());
        let service = Service { owner: "hdfs".to_owned(), server, clients, ..Service::default() };
        Listener::Intercepted(self.interceptor.listen(service))
    }

    async fn serve(self: Arc<Self>, mut draining: Draining) -> Result<(), BoxError> {
        let begins = self.begins.lock().take();
        let Some(Listeners { calls, reads, web }) = begins else { return Ok(()) };
        let (mut listeners, mut probes) = (JoinSet::new(), JoinSet::new());
        let mut entries = Vec::new();
        for (namenode, listener) in calls.into_iter().enumerate() {
            entries.push((Entry::Listener(namenode), listener.into()));
            entries.extend(self.config.intercept.then(|| (Entry::Intercepted, self.intercept(namenode))));
            probes.spawn(Arc::clone(&self).probe(namenode));
        }
        for (entry, listener) in entries {
            let proxy = move |part, client, address, draining| {
                calls::proxy(part, entry, client, address, draining).boxed()
            };
            listeners.spawn(accept(Arc::clone(&self), listener, draining.clone(), proxy));
        }
        let serve = |part, client, _, draining| reads::serve(part, client, draining).boxed();
        listeners.spawn(accept(Arc::clone(&self), reads.into(), draining.clone(), serve));
        if let Some(listener) = web {
            listeners.spawn(web::serve(Arc::clone(&self), listener, draining.clone()));
        }
        // The sender lives as long as the node.
        _ = draining.wait_for(|draining| *draining).await;
        // There is no timeout here, because the node stops waiting for this part after its drain time.
        while listeners.join_next().await.is_some() {}
        Ok(())
    }
}

/// The beginning of the trouble while all NameNodes are down.
const NO_NAMENODE: &str = "no NameNode answers";

impl Part for HdfsPart {
    fn serves(&self) -> Vec<String> {
        let hdfs = format!("HDFS {} (blocks on {})", self.listen().join(" and "), self.config.data);
        [hdfs].into_iter().chain(self.config.web.map(|web| format!("WebHDFS http://{web}"))).collect()
    }

    fn status(&self, status: &mut Status) {
        let mut hdfs = self.describe();
        hdfs.files.iter_mut().for_each(|file| status.right().redact_name(&mut file.path));
        status.set("hdfs", &hdfs);
    }

    fn report(&self, report: &mut Report) {
        let cluster = self.upstream();
        report.traffic.insert("hdfs".to_owned(), cluster.traffic.clone());
        report.upstreams.push(cluster);
    }

    fn is_outage(&self, problem: &str) -> bool {
        problem.starts_with(NO_NAMENODE)
    }

    fn metrics(&self, metrics: &mut Metrics) {
        self.collect(metrics);
    }

    fn troubles(&self) -> Vec<String> {
        let away = listen::none_accepts(self.config.namenodes.iter().map(|namenode| &*namenode.address));
        Vec::from_iter(away.map(|why| format!("{NO_NAMENODE}: {why}; check `namenodes` in [hdfs]")))
    }

    fn routes(self: Arc<Self>) -> Router {
        prefetch::routes(Arc::clone(&self)).merge(whereabouts::routes(self))
    }

    /// The part owns no files, so its requests finish beside the new process.
    fn hand_over(self: Arc<Self>) -> Option<BoxFuture<'static, ()>> {
        Some(async {}.boxed())
    }

    /// Downloads have only the drain time of the node.
    fn grace(&self) -> Duration {
        Duration::ZERO
    }

    fn run(self: Arc<Self>, draining: Draining) -> BoxFuture<'static, Result<(), BoxError>> {
        self.serve(draining).boxed()
    }
}
