//! Requests that clients have sent to an origin's own server, and that the switch has intercepted.
//!
//! The address of the connection selects the origin, and no header does (CVE-2009-0801). The server may have more than that origin:
//! other hosts and paths, WebSockets, other protocols. All of that goes to the same address, from the client's address, uncached.
//! So do the requests of other nodes: one that fetches a body may be this node's source for it, and each would wait for the other.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use fabric_switch::intercept::{Interceptor, Service};
use fabric_web::fields;
use fabric_web::protocol::is_plain_http;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use node_part::BoxError;
use node_part::http::{Peer, Protocols, Server};
use node_part::listen::Listener;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

use super::frontend::Frontend;
use super::frontend::zero_copy::ZeroCopy;
use crate::config::{Config, Place};
use crate::http::message::response::holding;
use crate::peer::neighbours::Neighbours;

/// The intercepted origins.
pub(crate) struct Intercepted {
    interceptor: Interceptor,
    neighbours: Arc<Neighbours>,
    /// By name and server. Dropping a sender ends the interception. Requests under way are answered.
    open: BTreeMap<(String, String), watch::Sender<bool>>,
    tasks: JoinSet<()>,
}

impl Intercepted {
    pub(crate) fn new(interceptor: Interceptor, neighbours: Arc<Neighbours>) -> Self {
        Self { interceptor, neighbours, open: BTreeMap::new(), tasks: JoinSet::new() }
    }

    /// Intercepts the origins of `config` that ask for it, and no others.
    pub(crate) fn serve(&mut self, config: &Config, server: &Arc<Server>, frontend: &Arc<Frontend>) {
        let mut before = std::mem::take(&mut self.open);
        for (name, place) in &config.origins {
            let Place::Web(web) = place else { continue };
            let Some(key) = web.intercept.clone().map(|address| (name.clone(), address)) else { continue };
            let open = before.remove(&key).unwrap_or_else(|| {
                let backlog = self.interceptor.listen(Service {
                    owner: format!("origin {name}"),
                    server: key.1.clone(),
                    clients: config.clients.clone(),
                    understands: Some(is_plain_http),
                    ..Service::default()
                });
                let (origin, interceptor) = (name.clone(), self.interceptor.clone());
                let (server, frontend, (open, closed)) =
                    (Arc::clone(server), Arc::clone(frontend), watch::channel(false));
                let neighbours = Arc::clone(&self.neighbours);
                let service = move |peer: Peer| {
                    let connection = Arc::new(Connection {
                        origin,
                        peer,
                        neighbours,
                        frontend,
                        interceptor,
                        to_server: Mutex::default(),
                    });
                    service_fn(move |request| Arc::clone(&connection).answer(request))
                };
                let listener = Listener::Intercepted(backlog);
                // Relayed requests share one connection to the server, so they must start in order.
                self.tasks.spawn(async move {
                    server
                        .serve_over(listener, || None, ZeroCopy::new, Protocols::SEQUENTIAL, service, closed)
                        .await
                });
                open
            });
            self.open.insert(key, open);
        }
    }

    /// Accepts no more connections. The returned tasks end when their requests are answered.
    pub(crate) fn close(&mut self) -> JoinSet<()> {
        self.open.clear();
        std::mem::take(&mut self.tasks)
    }
}

/// A client's connection.
struct Connection {
    origin: String,
    peer: Peer,
    neighbours: Arc<Neighbours>,
    frontend: Arc<Frontend>,
    interceptor: Interceptor,
    /// The connection for requests that are not for the origin.
    to_server: Mutex<Option<SendRequest<Incoming>>>,
}

impl Connection {
    async fn answer(self: Arc<Self>, mut request: Request<Incoming>) -> Result<Response, !> {
        self.frontend.web.purges.opened().await;
        let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
        let host = host.filter(|_| !self.may_come_from_peer(request.headers()));
        let Some(target) =
            host.and_then(|host| self.frontend.web.origins.at_server(&self.origin, host, request.uri()))
        else {
            let failed = |error| {
                (StatusCode::BAD_GATEWAY, format!("the server does not answer: {error}\n")).into_response()
            };
            return Ok(Box::pin(self.relay(request)).await.unwrap_or_else(failed));
        };
        request.extensions_mut().insert(target);
        let fragile = Arc::clone(&self.frontend.web.fragile);
        let response = self.frontend.answer(Some(&self.origin), self.peer, request.map(Body::new)).await;
        Ok(response.map(|body| holding(body, fragile)))
    }

    /// A peer may reach the server from another address than that of its `[fabric]`, so `Via` counts too.
    fn may_come_from_peer(&self, headers: &HeaderMap) -> bool {
        self.neighbours.has_address(self.peer.address)
            || fields::has_passed_node(headers) && self.neighbours.endpoint().is_ok()
    }

    /// Sends a request to the address that the client has connected to, as it is.
    async fn relay(&self, request: Request<Incoming>) -> Result<Response, BoxError> {
        let mut slot = self.to_server.lock().await;
        let mut sender = slot.take();
        if let Some(open) = &mut sender
            && open.ready().await.is_err()
        {
            sender = None;
        }
        let sender = slot.insert(match sender {
            Some(sender) => sender,
            None => self.connect(self.peer.ends.ok_or("the connection has no address")?).await?,
        });
        Ok(sender.send_request(request).await?.map(Body::new))
    }

    async fn connect(
        &self,
        (client, server): (SocketAddr, SocketAddr),
    ) -> Result<SendRequest<Incoming>, BoxError> {
        let io = TokioIo::new(self.interceptor.connect(client, server).await?);
        let (sender, connection) = http1::Builder::new().preserve_header_case(true).handshake(io).await?;
        tokio::spawn(connection);
        Ok(sender)
    }
}
