//! A node's part in the name directory: its replicas, its client, its routes of the admin server and its commands.
//!
//! A node without other nodes is a directory of one member, and nothing listens for it. With `[fabric]` it talks with others
//! over QUIC, and may become a member of their directory, or they of its.
//!
//! | module | what it is |
//! |---|---|
//! | [`kind`] | how the program makes this part |
//! | `beginning` | with a new store: what others know of this node |
//! | `identity` | finds the successor of a lost directory, and reports conflicts between directories |
//! | `connection` | the way to other nodes, tried again until it opens |
//! | `fan_out` | sends one request to many nodes |
//! | `signer` | renews a certificate that the node signs for itself |
//! | `addresses` | resolves the DNS names in `[fabric]` |
//! | [`revocation`] | locks revoked nodes out |
//! | `nodes` | which nodes live and where they are, as the directory says |
//! | `peers_file` | a few other nodes, remembered for the next start |
//! | `liveness` | the node's own registration, kept alive |
//! | `health` | why the directory does not work for this node: blocked UDP, no quorum, a clone |
//! | [`members`] | adding and removing members |
//! | `leave` | this node's departure from the fleet |
//! | `expiry` | removing nodes that have been down for long |
//! | [`registry`], `node_names` | all nodes with their names, and how long the dead ones have been down |
//! | [`split`] | splitting a shard by hand |
//! | `balance` | moving replicas and leaders to where they should be |
//! | [`records`] | the fleet's records, and their mirror on this node's disk |
//! | [`view`] | how the directory looks from here, for people and scripts |
//! | `config`, `shards` | `[fabric]` and `[directory]` |
//! | `status` | status and metrics |
//! | `http` | routes of the admin server |
//! | [`cli`] | `smartswitch directory` |

mod addresses;
mod balance;
mod beginning;
pub mod cli;
mod config;
mod connection;
mod expiry;
mod fan_out;
mod health;
mod http;
mod identity;
pub mod kind;
mod leave;
mod liveness;
pub mod members;
mod node_names;
mod nodes;
mod peers_file;
pub mod records;
pub mod registry;
pub mod revocation;
mod shards;
mod signer;
pub mod split;
mod status;
pub mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use fabric_quic::{BindError, Services, Thread};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use naming::{NodeId, Rack};
use naming_directory_client::balance::Counters;
use naming_directory_client::{Client, client};
use naming_directory_server::store::StoreError;
use naming_directory_server::{Server, Settings, Waiting};
use naming_directory_transport::quic::{Link, LinkError, Place};
use naming_directory_transport::{Both, Transport, wire};
use node_part::config::Document;
use node_part::listen::ListenError;
use node_part::metrics::Metrics;
use node_part::node::Node;
use node_part::retries::Retries;
use node_part::status::Status;
use node_part::watchdog::Heartbeat;
use node_part::{BoxError, Draining, GRACE, Part};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;

pub use config::{Config, FABRIC_PORT, Fabric, JoinedFiles};
pub use fan_out::NoReply;
pub use leave::left_marker;
pub use liveness::Registration;
pub use naming_directory::DirectoryId;
pub use nodes::{Neighbour, Nodes};
pub use peers_file::MAX_REMEMBERED_PEERS;
pub use records::{Record, RecordError, Records};
pub use shards::Shards;

/// How long peers may take to hear that the node goes.
const FAREWELL: Duration = Duration::from_millis(500);

/// Why the node cannot have its part in the directory.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum OpenError {
    #[error("the directory has no data folder: give `data` in [node], or --data")]
    NoPlace,
    #[error("this node has left its fleet by `smartswitch leave`; to let it rejoin, run `smartswitch join` or delete {}", .0.display())]
    Left(PathBuf),
    #[error(transparent)]
    Listen(ListenError),
    #[error(transparent)]
    Link(LinkError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("no thread for the network of the directory: {0}")]
    Thread(std::io::Error),
    #[error("opening the directory panicked")]
    Panicked,
}

impl OpenError {
    /// Returns the message, with the remedy that suits the source of the node's certificate.
    fn explain(&self, fabric: &Fabric) -> String {
        match self {
            Self::Link(LinkError::Identity(error)) if fabric.has_issuer => error.for_joined_node(),
            other => other.to_string(),
        }
    }
}

impl From<LinkError> for OpenError {
    fn from(error: LinkError) -> Self {
        match error {
            LinkError::Bind(BindError::Socket { address, source }) => {
                let option = "`listen` in [fabric]";
                Self::Listen(ListenError::new("the directory", address, "udp", option, source))
            }
            other => Self::Link(other),
        }
    }
}

/// The node's part in the directory, open.
pub struct Directory {
    node: NodeId,
    name: String,
    rack: Rack,
    leaving: leave::Leaving,
    /// How it talks with others; may come while it runs.
    fabric: watch::Sender<Option<Fabric>>,
    unconnected: Mutex<connection::Unconnected>,
    /// The reason why the node cannot sign a new certificate for itself.
    signer_fault: watch::Sender<Option<String>>,
    addresses: watch::Sender<addresses::Addresses>,
    revocations: revocation::Revocations,
    link: Link,
    /// Where the link's network and the server run.
    thread: Thread,
    server: Arc<Server>,
    client: Client,
    records: Records,
    /// The replicas as they were half a second ago, so that a request for the status does not wait for the server.
    replicas: watch::Sender<Vec<wire::Shard>>,
    /// Registered nodes, as the directory last told.
    nodes: watch::Sender<Nodes>,
    /// The node's own epoch, once it is registered.
    epoch: watch::Sender<Option<u64>>,
    /// The same with its end, after each renewal.
    registration: watch::Sender<Option<Registration>>,
    /// What it waits for before it takes part; `None`: it does.
    waiting: watch::Sender<Option<Waiting>>,
    shards: Shards,
    health: health::Health,
    /// The background tasks that fail.
    retries: Retries,
    /// What it moved.
    balanced: Arc<Counters>,
    /// Whether this process may be a founder of the directory.
    may_found: bool,
    /// What comes to the node goes to both. Owned here, so that nothing comes any more once this is gone.
    _both: Arc<Both<Server, Client>>,
}

impl Directory {
    /// Opens the part of `identity` in the directory. `services` has the channels of the node's other parts. Has to be
    /// called on a tokio runtime.
    ///
    /// # Errors
    /// If the node has left its fleet. A certificate or an address that fails is tried again while the part runs, and so is a
    /// store that cannot be opened, if `waits_for_disk`.
    pub async fn open(
        config: Config,
        identity: &Node,
        mut services: Services,
        waits_for_disk: bool,
    ) -> Result<Self, OpenError> {
        let node = identity.id;
        let data = identity.data().ok_or(OpenError::NoPlace)?;
        let leaving = leave::Leaving::open(&data)?;
        let path = store(data.clone());
        let begin = beginning::begin(node, &config);
        let is_store_new = !path.read_dir().is_ok_and(|mut files| files.next().is_some());
        let health = health::Health::new(config.found(node).is_some());
        health::clones::serve_as_witness(&mut services);
        let (fabric, shards) = (config.fabric, config.shards);

        let thread = Thread::spawn().map_err(OpenError::Thread)?;
        thread.runtime().spawn(Heartbeat::of_part("directory", "fabric").beat_forever());
        let revocations = revocation::Revocations::open(&data);
        let link = {
            let _on = thread.enter();
            revocations.serve(&mut services);
            Link::open(node, None, services)?
        };
        let unconnected = fabric.clone().and_then(|fabric| {
            let _on = thread.enter();
            let error = OpenError::from(link.connect(&fabric.place, &revocations.nodes()).err()?);
            let reason = error.explain(&fabric);
            Some((fabric, reason))
        });
        let (split_names, accepts) = (shards.split_names, shards.accept);
        let settings = Settings { split_names, accepts, waits_for_disk, ..Settings::new(node, path, begin) };
        let (server, waiting) = start(thread.runtime().clone(), settings, link.transport()).await?;
        // The operator may replace a store that cannot be opened by an empty one.
        let may_found = health.is_founder && (is_store_new || server.disk_failure().is_some());
        let (server, waiting) = (Arc::new(server), watch::Sender::new(waiting));
        let client =
            Client::with_fence(node, Arc::clone(server.fence()), client_settings(node, fabric.as_ref()));
        let (knows, (nodes, known)) = (client.clone(), watch::channel(Nodes::new()));
        server.set_hints(Box::new(move |asked| {
            let hints = knows.hints(asked).into_iter();
            hints.map(|hint| nodes::with_registrations(hint, &known.borrow())).collect()
        }));
        let both = Arc::new(Both { server: Arc::clone(&server), client: Arc::new(client.clone()) });
        link.deliver_to(&both);

        let (rack, fabric) =
            (identity.rack.clone(), watch::Sender::new(fabric.filter(|_| unconnected.is_none())));
        Ok(Self {
            node,
            name: identity.name.clone(),
            rack,
            leaving,
            fabric,
            unconnected: Mutex::new(unconnected),
            signer_fault: watch::Sender::default(),
            addresses: watch::Sender::default(),
            revocations,
            link,
            thread,
            server,
            records: Records::open(client.clone(), &data),
            client,
            replicas: watch::Sender::default(),
            nodes,
            epoch: watch::Sender::default(),
            registration: watch::Sender::default(),
            waiting,
            health,
            retries: Retries::default(),
            shards,
            balanced: Arc::default(),
            may_found,
            _both: both,
        })
    }

    /// This node.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Where other nodes reach this one; none, if it is alone.
    pub fn listen(&self) -> Option<SocketAddr> {
        self.link.endpoint().map(fabric_quic::Endpoint::local_address)
    }

    /// The client with which the node's parts ask the directory.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the fleet's records.
    pub fn records(&self) -> &Records {
        &self.records
    }

    /// The endpoint for messages to other nodes, if the node has one by now.
    pub fn endpoint(&self) -> Option<&fabric_quic::Endpoint> {
        self.link.endpoint()
    }

    /// The registered nodes. Changes with them.
    pub fn nodes(&self) -> watch::Receiver<Nodes> {
        self.nodes.subscribe()
    }

    /// The epoch under which this node publishes copies. `None` until the node is registered.
    pub fn epoch(&self) -> watch::Receiver<Option<u64>> {
        self.epoch.subscribe()
    }

    /// The node's registration. Changes with each renewal, and stays when it has lapsed. `None` until the node is registered.
    pub fn registration(&self) -> watch::Receiver<Option<Registration>> {
        self.registration.subscribe()
    }

    /// What it waits for before it takes part in a directory, if it does, in words. A node takes part without a replica too.
    pub fn waits(&self) -> Option<String> {
        let text = self.waiting.borrow().as_ref().filter(|waiting| !waiting.joins)?.text.clone();
        Some(if text.is_empty() { "it waits for its disk".to_owned() } else { text })
    }

    /// Returns a few other nodes with their addresses, in the form of `peers_file`. Live nodes are preferred.
    pub fn some_peers(&self) -> BTreeMap<String, SocketAddr> {
        peers_file::choose(self.node, &self.nodes.borrow())
    }

    /// Returns the peers that should answer: those that the configuration names, and remembered ones that live.
    fn peers(&self) -> Vec<NodeId> {
        let Some(fabric) = self.fabric.borrow().clone() else { return Vec::new() };
        let lives = |peer: &NodeId| self.nodes.borrow().get(peer).is_some_and(|known| known.lives);
        fabric
            .place
            .peers
            .into_keys()
            .filter(|peer| !fabric.remembered.contains(peer) || lives(peer))
            .collect()
    }

    /// Serves until `draining` turns true, then hands leadership to other nodes and ends.
    async fn serve(self: Arc<Self>, mut draining: Draining) -> Result<(), BoxError> {
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(connection::keep(Arc::clone(&self)));
        tasks.spawn(signer::keep(Arc::clone(&self)));
        tasks.spawn(addresses::keep(Arc::clone(&self)));
        tasks.spawn(revocation::keep(Arc::clone(&self)));
        tasks.spawn(beginning::keep(Arc::clone(&self)));
        tasks.spawn(node_names::keep(Arc::clone(&self)));
        tasks.spawn(leave::stay_registered(Arc::clone(&self)));
        tasks.spawn(identity::keep(Arc::clone(&self)));
        tasks.spawn(nodes::watch(Arc::clone(&self)));
        tasks.spawn(nodes::keep_addresses(Arc::clone(&self)));
        tasks.spawn(nodes::report_to_server(Arc::clone(&self)));
        tasks.spawn(peers_file::keep(Arc::clone(&self)));
        tasks.spawn(health::keep(Arc::clone(&self)));
        tasks.spawn(health::replicas::keep(Arc::clone(&self)));
        tasks.spawn(health::clones::keep(Arc::clone(&self)));
        tasks.spawn(status::publish(Arc::clone(&self)));
        tasks.spawn(records::keep(Arc::clone(&self)));
        if let Some(after) = self.shards.forget_after {
            tasks.spawn(expiry::keep(Arc::clone(&self), after));
        }
        if self.shards.rebalance {
            tasks.spawn(balance::keep(Arc::clone(&self)));
        }
        _ = draining.wait_for(|draining| *draining).await;
        let server = Arc::clone(&self.server);
        let drained = tokio::task::spawn_blocking(move || server.drain(GRACE)).await;
        if !drained.is_ok_and(|drained| drained) {
            tracing::warn!("no other node took over the shards that this node leads: they elect new leaders");
        }
        tasks.shutdown().await;
        let server = Arc::clone(&self.server);
        _ = tokio::task::spawn_blocking(move || server.stop()).await;
        if let Some(endpoint) = self.link.endpoint() {
            if node_part::listen::handover::has_begun() {
                return Ok(endpoint.hand_over().await?);
            }
            // Peers that are gone do not answer.
            _ = tokio::time::timeout(FAREWELL, endpoint.close()).await;
        }
        Ok(())
    }

    /// Returns `true` once the node has a replica or has registered. It then learns the members from the directory.
    fn has_found_directory(&self) -> bool {
        self.waiting.borrow().is_none() || self.epoch.borrow().is_some()
    }

    /// Returns whether a reload can apply `fabric`: the node had none, or it differs only in its peers. A node that has found no
    /// directory keeps asking the peers that it was started with.
    fn takes(&self, fabric: &Fabric) -> bool {
        let takes_peers =
            |known: &Fabric| known.place.peers == fabric.place.peers || self.has_found_directory();
        let running = self.fabric.borrow().clone();
        let Some(running) = running else {
            return self.unconnected().as_ref().is_none_or(|(wanted, _)| takes_peers(wanted));
        };
        let same_place = Place { peers: fabric.place.peers.clone(), ..running.place.clone() } == fabric.place;
        same_place && running.address == fabric.address && takes_peers(&running)
    }
}

impl Part for Directory {
    fn serves(&self) -> Vec<String> {
        let listen = self.listen().map(|listen| format!("{listen} ")).unwrap_or_default();
        // A node that joins has had no time to hear from its peers. If they stay silent, that becomes a trouble.
        let waits = self
            .waits()
            .filter(|_| self.health.is_founder)
            .map(|waits| format!(": {waits}"))
            .unwrap_or_default();
        vec![format!("directory {listen}(node {}{waits})", self.node)]
    }

    fn status(&self, status: &mut Status) {
        let mut directory = self.describe();
        for replica in &mut directory.replicas {
            view::redact_range(status.right(), &mut replica.from, &mut replica.until);
        }
        status.set("directory", &directory);
    }

    fn metrics(&self, metrics: &mut Metrics) {
        self.collect(metrics);
    }

    fn details(&self) -> Vec<String> {
        // Without a quorum no lease expires, so dead peers would count as up.
        if !self.has_lease() {
            return Vec::new();
        }
        Vec::from_iter(nodes::describe_peers(&self.nodes.borrow(), self.node))
    }

    fn faults(&self) -> Vec<String> {
        let mut faults = self.revocation_faults();
        faults.extend(self.addresses.borrow().fault.clone());
        faults.extend(self.signer_fault.borrow().clone());
        faults.extend(self.identity_fault());
        faults.extend(self.records.faults());
        faults.extend(self.failed_replica_fault());
        faults.extend(self.retries.faults());
        faults
    }

    fn notes(&self) -> Vec<String> {
        let mut notes = self.addresses.borrow().notes.clone();
        notes.extend(self.kept_store_note());
        notes.extend(self.slow_disk_note());
        notes
    }

    fn troubles(&self) -> Vec<String> {
        let unconnected =
            self.unconnected().as_ref().map(|(_, why)| format!("other nodes cannot be reached: {why}"));
        unconnected.into_iter().chain(self.health_troubles()).collect()
    }

    fn routes(self: Arc<Self>) -> Router {
        http::router(self)
    }

    fn reloads(&self, path: &str, new: &Document<'_>) -> bool {
        // Founders matter only until there is a directory.
        if path == "directory.founders" {
            return self.has_found_directory();
        }
        let new = Config::read(new, self.node).and_then(|config| config.fabric);
        path.starts_with("fabric.") && new.is_some_and(|fabric| self.takes(&fabric))
    }

    fn reload(&self, new: &Document<'_>) -> Result<(), BoxError> {
        match Config::read(new, self.node).and_then(|config| config.fabric) {
            Some(fabric) if self.takes(&fabric) => {
                Ok(self.connect(&fabric).map_err(|error| error.explain(&fabric))?)
            }
            // The rest waits for a restart, but a renewed certificate does not.
            Some(fabric) => {
                let running =
                    self.fabric.borrow().clone().filter(|running| running.place.files == fabric.place.files);
                Ok(running.map_or(Ok(()), |running| {
                    self.connect(&running).map_err(|error| error.explain(&running))
                })?)
            }
            None => Ok(()),
        }
    }

    /// Other nodes send files through its endpoint.
    fn outlives_others(&self) -> bool {
        true
    }

    fn run(self: Arc<Self>, draining: Draining) -> BoxFuture<'static, Result<(), BoxError>> {
        self.serve(draining).boxed()
    }
}

/// A server, and what it waits for.
async fn start(
    on: Handle,
    settings: Settings,
    transport: Arc<dyn Transport>,
) -> Result<(Server, Option<Waiting>), OpenError> {
    let start = move || {
        let server = Server::start(&on, settings, transport)?;
        let waiting = server.take_answers(Vec::new());
        Ok((server, waiting))
    };
    tokio::task::spawn_blocking(start).await.map_err(|_| OpenError::Panicked)?
}

/// Whom a client asks first: this node itself, and who is known beforehand.
fn client_settings(node: NodeId, fabric: Option<&Fabric>) -> client::Settings {
    client::Settings::of_node(peers(fabric).into_iter().chain([node]))
}

fn peers(fabric: Option<&Fabric>) -> BTreeSet<NodeId> {
    fabric.into_iter().flat_map(|fabric| fabric.place.peers.keys().copied()).collect()
}

/// Where the node's store is, below the place for its data.
fn store(data: PathBuf) -> PathBuf {
    data.join("directory")
}
