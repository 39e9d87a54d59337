//! The addresses at which clients read: the shared one, and those for one origin alone. A reload opens and closes them.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;

use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use hyper::body::Incoming;
use hyper::service::service_fn;
use node_part::BoxError;
use node_part::http::{Peer, Pipelining, Protocols, Server, Versions};
use node_part::listen::{self, ListenError};
use node_part::tls::Acceptor;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::connect::Connected;
use super::frontend::Frontend;
use super::frontend::zero_copy::ZeroCopy;
use super::pipelining::max_wait;
use crate::config::{Config, Place};

/// The configured address. Several origins may ask for a free port, so port 0 has the origin's name beside it.
type Key = (SocketAddr, Option<Arc<str>>);

/// The settings of an address.
#[derive(Clone)]
struct Settings {
    /// `None` for the shared address.
    origin: Option<Arc<str>>,
    tls: Option<Arc<Acceptor>>,
}

struct Listener {
    address: SocketAddr,
    settings: watch::Sender<Settings>,
    /// A duplicate of the socket, which stays open during a [pause](Listeners::pause).
    spare: Option<OwnedFd>,
    /// Dropping it ends the accepting. Requests under way are answered.
    accepting: Option<watch::Sender<bool>>,
}

fn duplicate(socket: &OwnedFd) -> io::Result<TcpListener> {
    TcpListener::from_std(socket.try_clone()?.into())
}

/// The addresses of a configuration, each with its socket if it is new.
pub(crate) struct Bound(BTreeMap<Key, (Settings, Option<TcpListener>)>);

#[derive(Default)]
pub(crate) struct Listeners {
    open: BTreeMap<Key, Listener>,
    tasks: JoinSet<()>,
}

impl Listeners {
    /// Opens the new addresses of a configuration, and reads all certificates. Changes nothing yet.
    pub(crate) fn bind(&self, config: &Config) -> Result<Bound, BoxError> {
        let mut wanted = vec![(
            config.listen,
            None,
            &config.tls,
            "`listen` in [content] (--listen for --mirror)",
            "[content.tls]",
        )];
        for (name, place) in &config.origins {
            if let Place::Web(web) = place
                && let Some(address) = web.listen
            {
                wanted.push((
                    address,
                    Some(Arc::from(name.as_str())),
                    &web.tls,
                    "`listen` in [[origin]]",
                    "[origin.tls]",
                ));
            }
        }
        let mut bound = BTreeMap::new();
        for (address, origin, tls, listen_key, tls_section) in wanted {
            let key = (address, if address.port() == 0 { origin.clone() } else { None });
            let tls = tls.as_ref().map(|tls| Acceptor::open(tls, tls_section).map(Arc::new)).transpose()?;
            let socket = (!self.open.contains_key(&key)).then(|| listen::open(address)).transpose();
            let socket =
                socket.map_err(|source| ListenError::new("files", address, "tcp", listen_key, source))?;
            bound.insert(key, (Settings { origin, tls }, socket));
        }
        Ok(Bound(bound))
    }

    /// Serves these addresses, and closes all others.
    pub(crate) fn serve(
        &mut self,
        bound: Bound,
        versions: Versions,
        server: &Arc<Server>,
        frontend: &Arc<Frontend>,
    ) {
        self.open.retain(|key, _| bound.0.contains_key(key));
        for (key, (settings, socket)) in bound.0 {
            let Some(socket) = socket else {
                self.open.entry(key).and_modify(|open| _ = open.settings.send_replace(settings));
                continue;
            };
            let settings = watch::Sender::new(settings);
            let open = watch::Sender::new(false);
            let address = socket.local_addr().unwrap_or(key.0);
            let spare = socket.as_fd().try_clone_to_owned().ok();
            self.tasks.spawn(serve(
                Arc::clone(server),
                socket,
                versions,
                settings.subscribe(),
                Arc::clone(frontend),
                open.subscribe(),
            ));
            self.open.insert(key, Listener { address, settings, spare, accepting: Some(open) });
        }
    }

    /// Returns the shared address.
    pub(crate) fn shared(&self) -> Option<SocketAddr> {
        self.open.values().find(|open| open.settings.borrow().origin.is_none()).map(|open| open.address)
    }

    /// Returns the origin that has an address with this port for itself.
    pub(crate) fn origin_at(&self, port: u16) -> Option<Arc<str>> {
        self.open.values().find(|open| open.address.port() == port)?.settings.borrow().origin.clone()
    }

    /// Whether the address for all origins has TLS.
    pub(crate) fn shared_has_tls(&self) -> bool {
        self.open
            .values()
            .any(|open| matches!(*open.settings.borrow(), Settings { origin: None, tls: Some(_) }))
    }

    /// Names each address with its URL, the shared one first.
    pub(crate) fn describe(&self) -> Vec<String> {
        let describe = |open: &Listener| {
            let Settings { origin, tls } = open.settings.borrow().clone();
            let scheme = if tls.is_some() { "https" } else { "http" };
            let text = format!("{} {scheme}://{}/", origin.as_deref().unwrap_or("files"), open.address);
            (origin, text)
        };
        self.open.values().map(describe).collect::<BTreeMap<_, _>>().into_values().collect()
    }

    /// Stops accepting, and keeps the addresses open. The returned tasks end when their requests are answered.
    pub(crate) fn pause(&mut self) -> JoinSet<()> {
        for open in self.open.values_mut() {
            open.accepting = None;
        }
        std::mem::take(&mut self.tasks)
    }

    /// Accepts again after a [pause](Self::pause).
    pub(crate) fn resume(&mut self, versions: Versions, server: &Arc<Server>, frontend: &Arc<Frontend>) {
        for open in self.open.values_mut() {
            // Without a free descriptor, the clients of this address wait.
            let Some(Ok(socket)) = open.spare.as_ref().map(duplicate) else { continue };
            let closed = open.accepting.insert(watch::Sender::new(false)).subscribe();
            let settings = open.settings.subscribe();
            self.tasks.spawn(serve(
                Arc::clone(server),
                socket,
                versions,
                settings,
                Arc::clone(frontend),
                closed,
            ));
        }
    }

    /// Closes all addresses. The returned tasks end when their requests are answered.
    pub(crate) fn close(&mut self) -> JoinSet<()> {
        self.open.clear();
        std::mem::take(&mut self.tasks)
    }
}

/// The connection of a client.
struct Connection {
    frontend: Arc<Frontend>,
    settings: watch::Receiver<Settings>,
    peer: Peer,
    connected: Connected,
}

impl Connection {
    async fn answer(self: Arc<Self>, request: hyper::Request<Incoming>) -> Result<Response, !> {
        self.frontend.web.purges.opened().await;
        // A reload may give the address to another origin while the connection is open.
        let origin = self.settings.borrow().origin.clone();
        let origin = origin.as_deref();
        let mut request = request.map(Body::new);
        let response = self.refuse_unverified();
        let response =
            response.or_else(|| self.connected.handle(&self.frontend.web.origins, origin, &mut request));
        if let Some(response) = response {
            return Ok(self.frontend.record(origin, self.peer, &request, response));
        }
        Ok(self.frontend.answer(origin, self.peer, request).await)
    }

    /// Returns a refusal if a reload has given the address a `client_ca` that this connection has not passed.
    fn refuse_unverified(&self) -> Option<Response> {
        let demanded = self.settings.borrow().tls.as_ref()?.client_ca?;
        if self.peer.client_ca == Some(demanded) {
            return None;
        }
        let text = "this port has a new `client_ca`: open a new connection, with a certificate of that CA\n";
        Some((StatusCode::FORBIDDEN, [(header::CONNECTION, "close")], text).into_response())
    }
}

async fn serve(
    server: Arc<Server>,
    socket: TcpListener,
    versions: Versions,
    settings: watch::Receiver<Settings>,
    frontend: Arc<Frontend>,
    closed: watch::Receiver<bool>,
) {
    let current = settings.clone();
    let service = move |peer| {
        // Each request clones this `Arc`. All threads would contend for the reference count of the frontend.
        let connection =
            Arc::new(Connection { frontend, settings: current, peer, connected: Connected::default() });
        service_fn(move |request| Arc::clone(&connection).answer(request))
    };
    let protocols = Protocols { versions, pipelining: Pipelining::Concurrent { max_wait } };
    server
        .serve_over(socket, || settings.borrow().tls.clone(), ZeroCopy::new, protocols, service, closed)
        .await;
}
