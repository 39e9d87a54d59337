//! Kafka as a part of a node: the address that the clients of a rack have as `bootstrap.servers`.
//!
//! ```text
//!  client ──► relay ──────────────────────────────► broker     everything but fetch requests
//!               └──► reads ──► fetches ──► cache
//!                                 ├──────────────► broker      each range once for all consumers
//!                                 └──► neighbours               filter for views in the leader's rack
//! ```
//!
//! | module | contents |
//! |---|---|
//! | [`kind`] | how the program makes this part |
//! | [`config`] | `[kafka]` and `[[kafka.view]]` |
//! | `address`, `ports` | the node's address, and a port for each broker |
//! | `connection`, `access`, `codes` | messages, connections with TLS and logins, error codes |
//! | `relay` | passes messages between a client and a broker |
//! | `produce`, `rewrite`, `versions`, `commits`, `admin` | requests and replies that the node changes |
//! | `rights` | access rules for hosts |
//! | `reads` | the topics and views that consumers read |
//! | `fetches` | runs [`stream::fetch`], which decides how fetch requests are answered |
//! | `buffers` | counts the responses of brokers and peers, and the sources of filter jobs, in the node's budget |
//! | `filter_threads` | runs predicates and modules within the CPUs and the memory of the node |
//! | `neighbours`, `peers` | nodes in other racks, and nodes for the same clients |
//! | `cluster`, `offsets`, `health`, `hedge` | brokers, topics, and requests of the node itself |
//! | `view`, `topics`, `registry` | views, the topics behind them, the settings of topics, and the schemas of values |
//! | `trial` | tries a predicate |
//! | [`filters`], `records` | filters of datagrams, and topics that get what matches |
//! | `counts`, `responses`, `status` | counters, status, metrics |
//! | [`cli`] | `smartswitch stream` |

mod access;
mod address;
mod admin;
mod buffers;
pub mod cli;
mod cluster;
mod codes;
mod commits;
pub mod config;
mod connection;
mod counts;
mod fetches;
mod filter_threads;
pub mod filters;
mod footprint;
mod health;
mod hedge;
pub mod kind;
mod neighbours;
mod offsets;
mod peers;
mod ports;
mod produce;
mod reads;
mod records;
mod registry;
mod relay;
mod responses;
mod rewrite;
mod rights;
mod status;
mod topics;
mod trial;
mod versions;
mod view;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kafka_protocol::messages::GroupId;
use naming::Digest;
use naming_directory_part::Directory;
use node_budget::Budget;
use node_part::config::Document;
use node_part::limits::{Admission, Connections};
use node_part::metrics::Metrics;
use node_part::node::Node;
use node_part::report::Report;
use node_part::retries::Retries;
use node_part::status::Status;
use node_part::tls::Acceptor;
use node_part::{BoxError, Draining, GRACE, Part};
use parking_lot::Mutex;
use stream::view_topics::Lifetime;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{sleep, timeout};

pub use config::Config;
pub use neighbours::Channels;

use access::Access;
use cluster::Cluster;
use config::ViewConfig;
use fetches::Fetches;
use neighbours::Neighbours;
use peers::Peers;
use ports::Ports;
use reads::Reads;
use registry::Registry;
use relay::Relay;
use rights::Rules;
use topics::settings::Compaction;
use view::{Options, View};

/// How often the node asks for brokers and topics.
const REFRESH: Duration = Duration::from_secs(5);
/// How long a start or a reload waits for the brokers.
const FIRST_LOOK: Duration = Duration::from_secs(2);
/// How long a client may take nothing of a reply, or be unreachable.
const STALL: Duration = Duration::from_secs(60);

/// What can fail to open: the address, and files with certificates and a password.
pub struct Opened {
    config: Config,
    ports: Ports,
    registry: Option<Registry>,
    tls: Option<Arc<Acceptor>>,
    access: Access,
    views: Vec<Arc<View>>,
}

/// Kafka in a node.
pub struct KafkaPart {
    config: Config,
    ports: Mutex<Ports>,
    /// A fault for each broker that has no port. `ports` may be locked for long.
    port_faults: Mutex<Vec<String>>,
    /// The background tasks that fail.
    retries: Arc<Retries>,
    tls: Mutex<Option<Arc<Acceptor>>>,
    relay: Arc<Relay>,
    compaction: Compaction,
    admission: Admission,
    /// Tells that a reload has changed views, credentials or `ignore_host_acls`.
    reloaded: Notify,
    /// The datagrams that wait for their topics. `None` without a packet path.
    datagrams: Option<watch::Receiver<filters::Mailboxes>>,
    /// Taken when the part begins to serve.
    channels: Mutex<Option<Channels>>,
}

impl Opened {
    /// Opens the address for clients. Must be called on a tokio runtime.
    ///
    /// # Errors
    /// If the address is taken, or a file cannot be read.
    pub fn open(config: Config) -> Result<Self, BoxError> {
        let (tls, access) = (acceptor(&config)?, Access::open(&config)?);
        let registry = config.schema_registry.clone().map(Registry::open).transpose()?;
        let views = config.views.iter().map(ViewConfig::open).collect::<Result<_, _>>()?;
        Ok(Self { ports: Ports::open(config.listen)?, registry, config, tls, access, views })
    }
}

impl KafkaPart {
    /// Connects Kafka with other nodes. `directory` tells where they are, and `datagrams` names topics that get datagrams.
    ///
    /// Waits a moment for the brokers, so that their ports are open when the node is ready. Needs a tokio runtime with several threads.
    pub fn new(
        opened: Opened,
        identity: &Node,
        budget: &Budget,
        directory: Option<Arc<Directory>>,
        channels: Channels,
        datagrams: Option<watch::Receiver<filters::Mailboxes>>,
    ) -> Self {
        let Opened { config, ports, registry, tls, access, views } = opened;
        let cluster = Arc::new(Cluster::new(config.brokers.clone(), access));
        wait_briefly(async { _ = cluster.refresh().await });
        let neighbours = Neighbours::new(directory, identity.rack.clone(), registry.is_some());
        let reads = Reads::new(
            Fetches::new(Arc::clone(&cluster), neighbours, config.memory, registry, budget),
            budget,
        );
        reads.views.configure(views);
        let listen = Some(config.listen).filter(|listen| !listen.ip().is_unspecified());
        let peers = Peers::new(config.advertised.clone().or(listen.map(Into::into)), config.peers.clone());
        let relay = Arc::new(Relay {
            cluster,
            reads,
            rules: Rules::new(config.ignore_host_acls),
            peers,
            packs_commits: config.zero_lag_at_brokers,
            unknown: versions::Unknown::default(),
            share_groups: relay::share::ShareGroups::new(budget),
            responses: Arc::default(),
        });
        let limits = Connections {
            all: config.max_connections,
            per_client: config.max_connections_per_client,
            stall: STALL,
        };
        let admission = Admission::new(config.clients.clone(), limits);
        let part = Self {
            config,
            ports: Mutex::new(ports),
            port_faults: Mutex::default(),
            retries: Arc::default(),
            tls: Mutex::new(tls),
            relay,
            compaction: Compaction::default(),
            admission,
            reloaded: Notify::new(),
            datagrams,
            channels: Mutex::new(Some(channels)),
        };
        part.open_ports();
        part
    }

    async fn serve(self: Arc<Self>, mut draining: Draining) -> Result<(), BoxError> {
        let Some(channels) = self.channels.lock().take() else { return Ok(()) };
        let mut background = JoinSet::new();
        background.spawn(channels.serve(Arc::clone(&self.relay.reads)));
        background.spawn(Arc::clone(&self.relay.cluster).probe_forever(Arc::clone(&self.retries)));
        background.spawn(Arc::clone(&self.relay.reads.fetches).clear_cache_at_restarts());
        background.spawn(Arc::clone(&self.relay.reads.fetches).refresh_metadata_on_demand());
        let part = Arc::clone(&self);
        background.spawn(async move { part.compaction.follow(&part.relay.reads.fetches).await });
        let part = Arc::clone(&self);
        background.spawn(async move { part.relay.peers.meet(&part.relay.cluster, || part.group()).await });
        let mut writers = JoinSet::new();
        if let Some(mailboxes) = self.datagrams.clone() {
            let cluster = Arc::clone(&self.relay.cluster);
            writers.spawn(records::write_all(
                cluster,
                mailboxes,
                Arc::clone(&self.retries),
                draining.clone(),
            ));
        }
        let mut listeners = JoinSet::new();
        tokio::select! {
            () = self.follow_cluster(&mut listeners, draining.clone()) => {}
            _ = draining.wait_for(|draining| *draining) => {}
        }
        let end = async {
            while listeners.join_next().await.is_some() {}
            while writers.join_next().await.is_some() {}
        };
        _ = timeout(GRACE, end).await;
        Ok(())
    }

    /// Keeps views, access rules and ports in step with the cluster. Never ends.
    async fn follow_cluster(self: &Arc<Self>, listeners: &mut JoinSet<()>, draining: Draining) {
        loop {
            match self.refresh().await {
                Ok(()) => self.retries.succeed("refresh"),
                Err(error) => {
                    let remedy = "check `brokers` and the node's login in [kafka]";
                    let fault = format!(
                        "no Kafka broker answers the node's requests for topics and access rules: {error}; {remedy}"
                    );
                    self.retries.fail("refresh", fault);
                    self.relay.rules.expire();
                }
            }
            // Clients have waited until the views exist. Some of them ask for an unknown topic only once in five minutes.
            self.open_ports();
            for (listener, broker) in self.ports.lock().waiting.drain(..) {
                listeners.spawn(Arc::clone(self).accept(listener, broker, draining.clone()));
            }
            self.relay.reads.fetches.expire();
            tokio::select! {
                () = sleep(REFRESH) => {}
                () = self.reloaded.notified() => {}
                () = self.wait_for_replaced_topic() => {}
            }
        }
    }

    /// Waits until the metadata has a new topic, and a view cannot be served with it.
    async fn wait_for_replaced_topic(&self) {
        let Relay { cluster, reads, .. } = &*self.relay;
        let mut changes = cluster.topic_changes();
        while changes.changed().await.is_ok() {
            let metadata = cluster.metadata();
            let is_current =
                |view: &Arc<View>| matches!(reads.views.lifetime(view, &metadata), Lifetime::Current(_));
            if !reads.views.served().values().all(is_current) {
                return;
            }
        }
    }

    async fn refresh(&self) -> Result<(), BoxError> {
        let Relay { cluster, reads, rules, .. } = &*self.relay;
        let views = reads.views.configured();
        // The node must recognize the ids of views also after lookups have failed for long.
        cluster.note_use(views.iter().flat_map(|view| [view.topic.as_str(), &view.source]));
        // Clients get the partitions of a view from the node's metadata, so that must be recent.
        if views.is_empty() {
            cluster.refresh_if_due().await?
        } else {
            cluster.refresh().await?
        }
        topics::inspect(cluster, &views, &reads.views).await;
        for view in reads.views.served().values() {
            let task = format!("view {}", view.topic);
            match topics::maintain(cluster, view, &reads.views).await {
                Ok(()) => self.retries.succeed(&task),
                Err(fault) => self.retries.fail(&task, fault),
            }
        }
        rules.refresh(cluster).await
    }

    /// Returns the group in which peers meet. Its name is the same for nodes that show the same records to the same clients.
    fn group(&self) -> GroupId {
        let Reads { views, fetches, .. } = &*self.relay.reads;
        let views = views.configured().into_iter().map(|view| {
            let View { topic, source, text, options, .. } = &*view;
            // Views without options keep the name of earlier releases, so that nodes stay peers during an upgrade.
            if *options == Options::default() {
                return format!("{topic} {source} {text}");
            }
            let Options { on_error, tombstones, schema_context } = options;
            format!("{topic} {source} {text} {on_error:?} {tombstones:?} {schema_context:?}")
        });
        let mut facts: Vec<String> =
            views.chain(self.config.clients.iter().map(ToString::to_string)).collect();
        facts.sort();
        facts.extend([fetches.neighbours.rack.as_str().to_owned(), fetches.registry.is_some().to_string()]);
        GroupId(format!("smartswitch-{:.16}", Digest::of(facts.join("\n").as_bytes()).to_string()).into())
    }
}

/// Blocks a start or a reload until the brokers have answered, for [`FIRST_LOOK`] at most. The next refresh does the rest.
fn wait_briefly(questions: impl Future<Output = ()>) {
    _ = block_in_place(|| Handle::current().block_on(timeout(FIRST_LOOK, questions)));
}

fn acceptor(config: &Config) -> Result<Option<Arc<Acceptor>>, BoxError> {
    Ok(config.tls.as_ref().map(|tls| Acceptor::open(tls, "[kafka.tls]")).transpose()?.map(Arc::new))
}

impl Part for KafkaPart {
    fn serves(&self) -> Vec<String> {
        vec![format!("Kafka {}", self.config.listen)]
    }

    fn status(&self, status: &mut Status) {
        let mut kafka = self.describe();
        // These reasons may quote a record or a predicate.
        let reasons = kafka.topics.iter_mut().flat_map(|topic| [&mut topic.failure, &mut topic.undecodable]);
        reasons.flatten().for_each(|reason| status.right().redact(reason));
        status.set("kafka", &kafka);
    }

    fn report(&self, report: &mut Report) {
        let cluster = self.upstream();
        report.traffic.insert("kafka".to_owned(), cluster.traffic.clone());
        report.upstreams.push(cluster);
    }

    fn is_outage(&self, problem: &str) -> bool {
        self.is_caused_by_cluster(problem)
    }

    fn metrics(&self, metrics: &mut Metrics) {
        self.collect(metrics);
    }

    fn troubles(&self) -> Vec<String> {
        Vec::from_iter(self.no_broker())
    }

    fn faults(&self) -> Vec<String> {
        let mut faults = self.port_faults.lock().clone();
        faults.extend(self.retries.faults());
        faults.extend(self.relay.rules.fault());
        faults.extend(self.topic_faults());
        faults
    }

    fn routes(self: Arc<Self>) -> Router {
        status::router(self)
    }

    fn reloads(&self, path: &str, new: &Document<'_>) -> bool {
        let is_credential =
            ["kafka.sasl", "kafka.tls", "kafka.server_tls"].iter().any(|table| path.starts_with(table));
        (path.starts_with("kafka.view") || path == "kafka.ignore_host_acls") && new.has("kafka")
            || is_credential && Config::read(new).is_some_and(|new| new.is_secured_like(&self.config))
    }

    fn reload(&self, new: &Document<'_>) -> Result<(), BoxError> {
        let Some(config) = Config::read(new) else { return Ok(()) };
        let Relay { cluster, reads, rules, .. } = &*self.relay;
        let views = config.views.iter().map(ViewConfig::open).collect::<Result<Vec<_>, _>>()?;
        if config.is_secured_like(&self.config) {
            let (tls, access) = (acceptor(&config)?, Access::open(&config)?);
            *self.tls.lock() = tls;
            cluster.set_access(access);
        }
        // A new view must not hide a topic, not even for a moment.
        wait_briefly(topics::inspect(cluster, &views, &reads.views));
        reads.views.configure(views);
        rules.set_ignored(config.ignore_host_acls);
        self.reloaded.notify_one();
        Ok(())
    }

    /// The part owns no files, so its requests finish beside the new process.
    fn hand_over(self: Arc<Self>) -> Option<BoxFuture<'static, ()>> {
        Some(async {}.boxed())
    }

    fn run(self: Arc<Self>, draining: Draining) -> BoxFuture<'static, Result<(), BoxError>> {
        self.serve(draining).boxed()
    }
}
