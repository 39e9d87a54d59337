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
//! | [`config`] | `[hdfs]` |
//! | `admission` | which connections are accepted |
//! | `ahead` | fetches the next block of a file that is read in order |
//! | `blocks` | blocks that clients may read here, as the NameNode told them |
//! | `calls` | the proxy for NameNodes |
//! | `reads` | serves blocks like a DataNode |
//! | `reading` | loads a range of a block, chunk by chunk |
//! | `origin` | reads blocks from the real DataNodes |
//! | `login` | logins of clients, and at DataNodes |
//! | `prefetch`, `namenode` | fetch whole files that nobody has read yet |
//! | `wire` | connections, and messages on them |
//! | `status` | status and metrics |
//! | [`cli`] | `smartswitch hdfs` |

mod admission;
mod ahead;
mod blocks;
mod calls;
pub mod cli;
pub mod config;
mod login;
mod namenode;
mod origin;
mod prefetch;
mod reading;
mod reads;
mod status;
mod wire;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use axum::Router;
use fabric_content::Content;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use node_part::limits::Admission;
use node_part::listen::{self, ListenError};
use node_part::metrics::Metrics;
use node_part::status::Status;
use node_part::{BoxError, Draining, GRACE, Part};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

pub use config::Config;

use admission::{CONNECTIONS, accept};
use ahead::ReadAhead;
use blocks::Blocks;
use calls::{MAX_LARGE, NameNode};
use origin::DataNodes;
use status::Counts;

/// The limit for whole chunks that are fetched after small reads, at a time. Other small reads get only the bytes they ask for.
const MAX_FILLS: usize = 64;

/// The open addresses of the bridge.
pub struct Opened {
    config: Config,
    /// One for each NameNode.
    calls: Vec<TcpListener>,
    reads: TcpListener,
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
        Ok(Self { config, calls, reads })
    }
}

/// The bridge for an HDFS cluster.
pub struct HdfsPart {
    config: Config,
    content: Content,
    admission: Arc<Admission>,
    blocks: Blocks,
    data_nodes: Arc<DataNodes>,
    ahead: ReadAhead,
    /// Limits the chunks that are fetched after small reads.
    fills: Arc<Semaphore>,
    /// KiB for large replies of NameNodes that are changed.
    large: Semaphore,
    counts: Counts,
    /// Taken when the part begins to serve.
    begins: Mutex<Option<(Vec<TcpListener>, TcpListener)>>,
}

impl HdfsPart {
    /// A bridge that serves blocks from `content`.
    pub fn new(opened: Opened, content: Content) -> Self {
        let Opened { config, calls, reads } = opened;
        Self {
            admission: Arc::new(Admission::new(config.clients.clone(), CONNECTIONS)),
            ahead: ReadAhead::new(config.read_ahead),
            fills: Arc::new(Semaphore::new(MAX_FILLS)),
            large: Semaphore::new(MAX_LARGE),
            config,
            content,
            blocks: Blocks::default(),
            data_nodes: Arc::default(),
            counts: Counts::default(),
            begins: Mutex::new(Some((calls, reads))),
        }
    }

    async fn serve(self: Arc<Self>, mut draining: Draining) -> Result<(), BoxError> {
        let begins = self.begins.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some((calls, reads)) = begins else { return Ok(()) };
        let mut listeners = JoinSet::new();
        for (listener, namenode) in calls.into_iter().zip(&self.config.namenodes) {
            let (address, is_lost) = (namenode.address.clone(), Arc::default());
            let namenode = NameNode { address, is_lost, part: Arc::clone(&self) };
            let admission = Arc::clone(&self.admission);
            listeners.spawn(accept(
                admission,
                listener,
                draining.clone(),
                move |client, address, draining| namenode.clone().proxy(client, address, draining).boxed(),
            ));
        }
        let (part, admission) = (Arc::clone(&self), Arc::clone(&self.admission));
        listeners.spawn(accept(admission, reads, draining.clone(), move |client, _, draining| {
            reads::serve(Arc::clone(&part), client, draining).boxed()
        }));
        // The sender lives as long as the node.
        _ = draining.wait_for(|draining| *draining).await;
        _ = tokio::time::timeout(GRACE, async { while listeners.join_next().await.is_some() {} }).await;
        Ok(())
    }
}

impl Part for HdfsPart {
    fn serves(&self) -> Vec<String> {
        vec![format!("HDFS {} (blocks on {})", self.listen().join(" and "), self.config.data)]
    }

    fn status(&self, status: &mut Status) {
        status.set("hdfs", &self.describe());
    }

    fn metrics(&self, metrics: &mut Metrics) {
        self.collect(metrics);
    }

    fn troubles(&self) -> Vec<String> {
        let away = listen::none_accepts(self.config.namenodes.iter().map(|namenode| &*namenode.address));
        Vec::from_iter(away.map(|why| format!("no NameNode answers: {why}; check `namenodes` in [hdfs]")))
    }

    fn routes(self: Arc<Self>) -> Router {
        prefetch::routes(self)
    }

    fn run(self: Arc<Self>, draining: Draining) -> BoxFuture<'static, Result<(), BoxError>> {
        self.serve(draining).boxed()
    }
}
