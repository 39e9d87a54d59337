//! The part in a running node. On every node it renews the certificate. On the issuer it also answers the other nodes.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use axum::Router;
use fabric_quic::pki::Facts;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use ipnet::IpNet;
use naming::HostPort;
use naming_directory_part::{Directory, Fabric};
use node_join::ledger::{Refusal, id_of};
use node_join::message::{Reply, Request, Welcome};
use node_join::release::Release;
use node_join::{Id, origins};
use node_part::config::Document;
use node_part::limits::{Admission, Connections};
use node_part::listen::{self, ListenError};
use node_part::metrics::Metrics;
use node_part::status::Status;
use node_part::{BoxError, Draining, Part};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::spawn_blocking;
use tokio_rustls::rustls::pki_types::CertificateDer;
use toml::Table;

use super::issuer::Issuer;
use super::kind::{Config, Role, folder_of};
use super::renewal::Renewal;
use super::{published, sections, tls, tokens, unix};
use crate::sharing;

/// The limits for clients, none of which is trusted before its request. Further connections are closed.
const LIMITS: Connections = Connections { all: 256, per_client: 8, stall: tls::TIMEOUT };

pub(super) struct Join {
    /// `None` on all nodes but the issuer.
    server: Option<Arc<Server>>,
    /// Taken when the part runs.
    listener: Mutex<Option<TcpListener>>,
    renewal: Arc<Renewal>,
}

/// The issuer, as other nodes and the command `token` reach it.
pub(super) struct Server {
    pub(super) issuer: Arc<Issuer>,
    /// The address in new tokens.
    pub(super) address: HostPort,
    /// Whether other nodes may have another address in their configuration.
    has_moved: bool,
    pub(super) directory: Arc<Directory>,
    settings: Mutex<Settings>,
    joined: AtomicU64,
    renewed: AtomicU64,
    refused: AtomicU64,
}

/// The part of the configuration that goes into replies.
#[derive(Clone)]
struct Settings {
    life: Duration,
    origins: Arc<[Table]>,
}

impl Settings {
    fn new(config: &Config, document: &Document<'_>) -> Self {
        Self { life: config.life, origins: sections::origins(&document.values()).cloned().collect() }
    }
}

impl Join {
    pub(super) fn open(
        config: Config,
        document: &Document<'_>,
        fabric: Fabric,
        directory: Arc<Directory>,
    ) -> Result<Self, BoxError> {
        let files = fabric.place.files;
        let Role::Issuer(address) = config.role else {
            let renewal = Renewal::new(config, files, directory, None);
            return Ok(Self { server: None, listener: Mutex::default(), renewal });
        };
        let issuer = Arc::new(Issuer::open(&folder_of(&files.ca))?);
        let failed = |source| ListenError::new("joining nodes", address, "tcp", "`listen` in [join]", source);
        let listener = listen::open(address).map_err(failed)?;
        let address = match listener.local_addr()? {
            local if local.ip().is_unspecified() || fabric.address.socket_address().is_none() => {
                fabric.address.host().with_port(local.port())
            }
            local => local.into(),
        };
        let has_moved = issuer.note_address(directory.node(), &address);
        let settings = Mutex::new(Settings::new(&config, document));
        let renewal = Renewal::new(config, files, Arc::clone(&directory), Some(Arc::clone(&issuer)));
        let (joined, renewed, refused) = Default::default();
        let server = Server { issuer, address, has_moved, directory, settings, joined, renewed, refused };
        Ok(Self { server: Some(Arc::new(server)), listener: Mutex::new(Some(listener)), renewal })
    }

    /// Returns the new `[join]` if a reload can apply it. Another `listen` needs a restart.
    fn reloadable(&self, new: &Document<'_>) -> Option<Config> {
        let old = self.renewal.config().role;
        Config::read(new)
            .filter(|new| new.role == old || matches!((&old, &new.role), (Role::Member(_), Role::Member(_))))
    }
}

impl Server {
    async fn accept(self: Arc<Self>, listener: TcpListener) {
        let everybody = [IpNet::V4(ipnet::Ipv4Net::default()), IpNet::V6(ipnet::Ipv6Net::default())];
        let admission = Admission::new(everybody.into(), LIMITS);
        loop {
            let (tcp, client) = listen::accept(&listener).await;
            let Some(place) = admission.admit(&tcp, client.ip()) else { continue };
            let server = Arc::clone(&self);
            tokio::spawn(async move {
                let _place = place;
                if let Err(error) = tls::in_time(server.serve(tcp, client)).await {
                    tracing::debug!(%client, %error, "a connection to [join] failed");
                }
            });
        }
    }

    async fn serve(self: Arc<Self>, tcp: TcpStream, client: SocketAddr) -> io::Result<()> {
        let mut tls = self.issuer.ca().acceptor.accept(tcp).await?;
        let shown = tls.get_ref().1.peer_certificates().and_then(|chain| chain.first()).cloned();
        let shown = shown.ok_or(io::ErrorKind::InvalidData)?;
        let request = tls::receive::<Request>(&mut tls).await?;
        let answer = move || {
            let reply =
                request.map_err(BoxError::from).and_then(|request| self.answer(&request, &shown, client));
            reply.unwrap_or_else(|error| {
                // Anybody can cause a refusal, so it must not fill the log.
                tracing::debug!(%client, %error, "a request for a certificate was refused");
                self.refused.fetch_add(1, Relaxed);
                Reply::Refused(error.to_string())
            })
        };
        let reply = spawn_blocking(answer).await?;
        tls::send(&mut tls, &reply).await
    }

    /// The ledger lacks the revocations that other nodes have made, or that are newer than its backup.
    fn check_not_revoked(&self, shown: &CertificateDer<'_>) -> Result<(), Refusal> {
        let Some(facts) = Facts::of(shown) else { return Ok(()) };
        let mut ids = facts.node.into_iter().chain([id_of(&facts.public_key)]);
        ids.find(|node| self.directory.is_revoked(*node))
            .map_or(Ok(()), |node| Err(Refusal::RevokedNode(node)))
    }

    fn answer(
        &self,
        request: &Request,
        shown: &CertificateDer<'_>,
        client: SocketAddr,
    ) -> Result<Reply, BoxError> {
        let Settings { life, origins } = self.settings.lock().clone();
        self.check_not_revoked(shown)?;
        let Request::Join { token, name, release } = request else {
            let (node, certificate) = self.issuer.renew(shown, life)?;
            tracing::info!(%node, %client, "renewed the certificate of a node");
            self.renewed.fetch_add(1, Relaxed);
            return Ok(Reply::Renewed(certificate));
        };
        let peer = self
            .directory
            .address()
            .ok_or("it has no address for other nodes; see its `smartswitch status`")?;
        // Only a client with a valid token may learn about the shared sections.
        self.issuer.ledger().check_token(token, unix(SystemTime::now()))?;
        let release = Release::of_joining_node(release.as_deref())?;
        sharing::check_joining_node(&self.directory, release)?;
        let (node, certificate) = self.issuer.join(token, name, shown, life)?;
        tracing::info!(%node, %client, name, token = token.id(), "a node has joined");
        self.joined.fetch_add(1, Relaxed);
        let copy = |origin: &Table| origins::shareable_with(release, origin);
        let relayed =
            origins.iter().filter(|origin| copy(origin).is_none() && !origins::demands_certificate(origin));
        Ok(Reply::Welcome(Box::new(Welcome {
            node: Id(node),
            ca: self.issuer.ca().pem.clone(),
            certificate,
            issuer: (Id(self.directory.node()), peer),
            peers: self.directory.some_peers(),
            origins: origins.iter().filter_map(copy).collect(),
            relayed: relayed.map(|origin| sections::name_of(origin).to_owned()).collect(),
        })))
    }
}

impl Part for Join {
    fn serves(&self) -> Vec<String> {
        match &self.server {
            Some(server) => vec![format!("join {}", server.address)],
            None => self
                .renewal
                .servers()
                .iter()
                .take(1)
                .map(|issuer| format!("certificates from {issuer}"))
                .collect(),
        }
    }

    fn status(&self, _: &mut Status) {}

    fn metrics(&self, metrics: &mut Metrics) {
        let help =
            "1 on a node that has joined a first node. It serves without a vote in the directory, too.";
        metrics.gauge("smartswitch_join_member", help, &[], f64::from(u8::from(self.server.is_none())));
        let Some(server) = &self.server else { return };
        for (outcome, count) in
            [("joined", &server.joined), ("renewed", &server.renewed), ("refused", &server.refused)]
        {
            let help = "Requests of other nodes for a certificate.";
            metrics.counter(
                "smartswitch_join_requests_total",
                help,
                &[("outcome", outcome)],
                count.load(Relaxed),
            );
        }
    }

    fn details(&self) -> Vec<String> {
        vec![self.renewal.describe()]
    }

    fn notes(&self) -> Vec<String> {
        match self.renewal.failure() {
            Some(failure) if failure.is_urgent => Vec::new(),
            Some(failure) => vec![failure.text],
            None => self.renewal.clock_note().into_iter().collect(),
        }
    }

    fn faults(&self) -> Vec<String> {
        self.renewal
            .failure()
            .into_iter()
            .filter(|failure| failure.is_urgent)
            .map(|failure| failure.text)
            .collect()
    }

    fn routes(self: Arc<Self>) -> Router {
        tokens::router(self.server.clone())
    }

    fn reloads(&self, path: &str, new: &Document<'_>) -> bool {
        path.starts_with("join.") && self.reloadable(new).is_some()
    }

    fn reload(&self, new: &Document<'_>) -> Result<(), BoxError> {
        let config = self.reloadable(new).unwrap_or_else(|| self.renewal.config());
        if let Some(server) = &self.server {
            server.issuer.reload()?;
            *server.settings.lock() = Settings::new(&config, new);
        }
        self.renewal.configure(config);
        Ok(())
    }

    fn run(self: Arc<Self>, mut draining: Draining) -> BoxFuture<'static, Result<(), BoxError>> {
        let listener = self.listener.lock().take();
        async move {
            let mut tasks = tokio::task::JoinSet::new();
            tasks.spawn(Arc::clone(&self.renewal).keep());
            if let Some((server, listener)) = self.server.clone().zip(listener) {
                let directory = Arc::clone(&server.directory);
                tasks.spawn(published::publish(directory, server.address.clone(), server.has_moved));
                tasks.spawn(server.accept(listener));
            }
            _ = draining.wait_for(|draining| *draining).await;
            tasks.shutdown().await;
            Ok(())
        }
        .boxed()
    }
}
