//! Kafka as a part of a node: the address that the clients of a rack have as `bootstrap.servers`.
//!
//! ```text
//!  client ──► relay ──────────────────────────────► broker     everything but reads
//!               └──► reads ──► fetches ──► memory
//!                                 ├──────────────► leader      one read of each range for all consumers
//!                                 └──► neighbours               filter for views in the leader's rack
//! ```
//!
//! | module | contents |
//! |---|---|
//! | [`config`] | `[kafka]` and `[[kafka.view]]` |
//! | `connection` | connections with TLS and logins, and the messages on them |
//! | `relay` | passes messages between a client and a broker |
//! | `produce`, `rewrite` | requests of producers, and replies that name brokers |
//! | `reads` | answers consumers |
//! | `fetches`, `expiry` | what is read of partitions, and how long it is kept |
//! | `neighbours` | nodes in other racks |
//! | `cluster` | brokers, topics, and requests of the node itself |
//! | `topics` | the topics behind views |
//! | `trial` | tries a predicate |
//! | [`filters`], `records` | filters of datagrams, and topics that get what matches |
//! | `counts`, `status` | counters, status, metrics |
//! | [`cli`] | `smartswitch stream` |

pub mod cli;
mod cluster;
pub mod config;
mod connection;
mod counts;
mod expiry;
mod fetches;
pub mod filters;
mod neighbours;
mod produce;
mod reads;
mod records;
mod relay;
mod rewrite;
mod status;
mod topics;
mod trial;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Router;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use naming_directory_part::Directory;
use node_part::config::Document;
use node_part::limits::{Admission, Connections};
use node_part::listen::{self, ListenError};
use node_part::metrics::Metrics;
use node_part::node::Node;
use node_part::status::Status;
use node_part::tls::{Acceptor, Connector, Stream};
use node_part::{BoxError, Draining, GRACE, Part};
use stream::datagram::Mailbox;
use stream::login::Login;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;

pub use config::Config;
pub use neighbours::Channels;

use cluster::Cluster;
use config::{View, ViewConfig};
use connection::Access;
use counts::Counts;
use fetches::Fetches;
use neighbours::Neighbours;
use reads::Reads;
use relay::Relay;

/// How often the node asks for brokers and topics.
const REFRESH: Duration = Duration::from_secs(5);
/// Connections at a time. A client has some to each broker.
const CONNECTIONS: Connections = Connections { all: 4096, per_client: 1024, stall: Duration::from_secs(60) };

/// What can fail to open: the address, and files with certificates and a password.
pub struct Opened {
    config: Config,
    listener: TcpListener,
    tls: Option<Acceptor>,
    access: Access,
    views: Vec<Arc<View>>,
}

/// Kafka in a node.
pub struct KafkaPart {
    config: Config,
    tls: Option<Acceptor>,
    relay: Arc<Relay>,
    admission: Admission,
    /// Tells that there are other views.
    reloaded: Notify,
    /// Topics that get datagrams, with what waits for them.
    datagrams: Vec<(String, Arc<Mailbox>)>,
    /// Taken when the part begins to serve.
    begins: Mutex<Option<(TcpListener, Channels)>>,
}

impl Opened {
    /// Opens the address for clients. Must be called on a tokio runtime.
    ///
    /// # Errors
    /// If the address is taken, or a file cannot be read.
    pub fn open(config: Config) -> Result<Self, BoxError> {
        let tls = config.tls.as_ref().map(|tls| Acceptor::open(tls, "[kafka.tls]")).transpose()?;
        let server_tls = config.server_tls.as_ref();
        let server_tls = server_tls.map(|tls| Connector::open(tls, "[kafka.server_tls]")).transpose()?;
        let login = config.user.as_ref().map(|user| {
            let path = &user.password_file;
            let password = std::fs::read_to_string(path).map_err(|error| {
                format!("cannot read {}, the `password_file` in [kafka.sasl]: {error}", path.display())
            })?;
            let password = password.trim_end_matches(['\r', '\n']).to_owned();
            Ok::<_, String>(Login { mechanism: user.mechanism, user: user.user.clone(), password })
        });
        let access = Access { tls: server_tls, login: login.transpose()? };
        let views = config.views.iter().map(ViewConfig::open).collect::<Result<_, _>>()?;
        Ok(Self { listener: open(config.listen)?, config, tls, access, views })
    }
}

impl KafkaPart {
    /// Connects Kafka with other nodes. `directory` tells where they are, and `datagrams` names topics that get datagrams.
    pub fn new(
        opened: Opened,
        identity: &Node,
        directory: Option<Arc<Directory>>,
        channels: Channels,
        datagrams: Vec<(String, Arc<Mailbox>)>,
    ) -> Self {
        let Opened { config, listener, tls, access, views } = opened;
        let cluster = Arc::new(Cluster::new(config.brokers.clone(), access));
        let neighbours = Neighbours::new(directory, identity.rack.clone());
        let counts = Arc::new(Counts::default());
        let fetches = Fetches::new(Arc::clone(&cluster), neighbours, config.memory, counts);
        let reads = Reads::new(fetches, &views, config.memory);
        let relay = Arc::new(Relay { cluster, reads, first_port: config.listen.port() });
        let admission = Admission::new(config.clients.clone(), CONNECTIONS);
        let begins = Mutex::new(Some((listener, channels)));
        Self { config, tls, relay, admission, reloaded: Notify::new(), datagrams, begins }
    }

    async fn serve(self: Arc<Self>, mut draining: Draining) -> Result<(), BoxError> {
        let begins = self.begins.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some((listener, channels)) = begins else { return Ok(()) };
        let mut neighbours = JoinSet::new();
        neighbours.spawn(channels.serve(Arc::clone(&self.relay.reads)));
        let mut writers = JoinSet::new();
        for (topic, mailbox) in self.datagrams.clone() {
            writers.spawn(records::write(Arc::clone(&self.relay.cluster), topic, mailbox, draining.clone()));
        }
        let (mut listeners, mut open_for) = (JoinSet::new(), BTreeSet::new());
        // Clients wait until the views exist. Some of them ask for an unknown topic only once in five minutes.
        let mut first = Some(listener);
        while !*draining.borrow() {
            if let Err(error) = self.relay.cluster.refresh().await {
                tracing::warn!(%error, "no Kafka broker answers; trying again");
            }
            for view in self.relay.reads.views().values() {
                topics::make(&self.relay.cluster, view).await;
            }
            for broker in self.relay.cluster.brokers() {
                if let Some(listener) = self.listen_for(broker, &mut open_for) {
                    listeners.spawn(Arc::clone(&self).accept(listener, Some(broker), draining.clone()));
                }
            }
            if let Some(listener) = first.take() {
                listeners.spawn(Arc::clone(&self).accept(listener, None, draining.clone()));
            }
            self.relay.reads.fetches.expire().await;
            tokio::select! {
                _ = tokio::time::sleep(REFRESH) => {}
                () = self.reloaded.notified() => {}
                _ = draining.wait_for(|draining| *draining) => {}
            }
        }
        let end = async {
            while listeners.join_next().await.is_some() {}
            while writers.join_next().await.is_some() {}
        };
        _ = tokio::time::timeout(GRACE, end).await;
        Ok(())
    }

    /// Opens the port of a broker, unless it is open.
    fn listen_for(&self, broker: i32, open_for: &mut BTreeSet<i32>) -> Option<TcpListener> {
        if open_for.contains(&broker) {
            return None;
        }
        let Some(port) = self.relay.port(broker) else {
            tracing::error!(broker, "the id of this broker is too high for a port");
            return None;
        };
        match open(SocketAddr::new(self.config.listen.ip(), port)) {
            Ok(listener) => {
                open_for.insert(broker);
                Some(listener)
            }
            Err(error) => {
                tracing::error!(%error, broker, "clients cannot reach a broker");
                None
            }
        }
    }

    /// Accepts clients that want to talk to a broker, or to any of them, until the node drains.
    async fn accept(self: Arc<Self>, listener: TcpListener, broker: Option<i32>, mut draining: Draining) {
        let mut connections = JoinSet::new();
        loop {
            let (tcp, client) = tokio::select! {
                accepted = listen::accept(&listener) => accepted,
                Some(_) = connections.join_next() => continue,
                _ = draining.wait_for(|draining| *draining) => break,
            };
            let Some(place) = self.admission.admit(&tcp, client.ip()) else { continue };
            let (part, draining) = (Arc::clone(&self), draining.clone());
            connections.spawn(async move {
                if let Err(error) = part.serve_client(tcp, broker, draining).await {
                    tracing::debug!(%client, %error, "a Kafka connection ends");
                }
                drop(place);
            });
        }
        drop(listener);
        while connections.join_next().await.is_some() {}
    }

    async fn serve_client(
        &self,
        tcp: TcpStream,
        broker: Option<i32>,
        draining: Draining,
    ) -> Result<(), BoxError> {
        tcp.set_nodelay(true)?;
        let address = tcp.local_addr()?.ip().to_canonical().to_string();
        let client = match &self.tls {
            Some(tls) => tls.accept(tcp).await?,
            None => Stream::Plain(tcp),
        };
        // Clients check that the certificate has the name by which they connect.
        let host = client.server_name().map_or(address, str::to_owned);
        let cluster = &self.relay.cluster;
        // Brokers that take no logins would take clients for the node, by its certificate.
        if cluster.id().is_empty() {
            return Err("no broker has accepted this node yet".into());
        }
        let brokers = match broker {
            Some(id) => cluster.broker(id).into_iter().collect(),
            None => cluster.any(),
        };
        // A client that wants any broker gets the first that accepts a connection.
        let mut failure = "no broker is known".into();
        for address in brokers {
            match cluster.access.connect(&address).await {
                Ok(broker) => {
                    return Arc::clone(&self.relay)
                        .serve(client.into(), broker, address, host, draining)
                        .await;
                }
                Err(error) => failure = format!("broker {address}: {error}").into(),
            }
        }
        Err(failure)
    }
}

fn open(address: SocketAddr) -> Result<TcpListener, ListenError> {
    let failed = |source| ListenError::new("Kafka", address, "tcp", "`listen` in [kafka]", source);
    listen::open(address).map_err(failed)
}

impl Part for KafkaPart {
    fn serves(&self) -> Vec<String> {
        vec![format!("Kafka {}", self.config.listen)]
    }

    fn status(&self, status: &mut Status) {
        status.set("kafka", &self.describe());
    }

    fn metrics(&self, metrics: &mut Metrics) {
        self.collect(metrics);
    }

    fn troubles(&self) -> Vec<String> {
        let away = node_part::listen::none_accepts(self.config.brokers.iter().map(String::as_str));
        Vec::from_iter(away.map(|why| format!("no broker answers: {why}; check `brokers` in [kafka]")))
    }

    fn routes(self: Arc<Self>) -> Router {
        status::router(self)
    }

    fn reloads(&self, path: &str, _: &Document<'_>) -> bool {
        path.starts_with("kafka.view")
    }

    fn reload(&self, new: &Document<'_>) -> Result<(), BoxError> {
        if let Some(config) = Config::read(new) {
            let views = config.views.iter().map(ViewConfig::open).collect::<Result<Vec<_>, _>>()?;
            self.relay.reads.set_views(&views);
            self.reloaded.notify_one();
        }
        Ok(())
    }

    fn run(self: Arc<Self>, draining: Draining) -> BoxFuture<'static, Result<(), BoxError>> {
        self.serve(draining).boxed()
    }
}
