//! HTTP/1 servers: a router behind an allowlist and limits.
//!
//! A connection from an address off the allowlist, or beyond a limit, is counted and closed before anything is read from it.

mod unsent;

use std::borrow::Borrow;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use futures_util::TryFutureExt as _;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulShutdown;
use ipnet::IpNet;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

pub use unsent::OnDemand;
use unsent::{Limited, Remaining};

use crate::limits::{Admission, Connections};
use crate::metrics::Metrics;
use crate::tls::{Acceptor, Stream};
use crate::{BoxError, Draining, listen};

/// The first byte that a client of TLS sends.
const HANDSHAKE: u8 = 22;
/// A connection's buffer for each direction. It limits the headers of a request, too. A response's next frame is only polled once
/// fewer bytes are unsent.
const BUFFER_BYTES: usize = 64 << 10;
/// The memory of a connection without TLS: its two buffers, a small frame, its task, and a small buffer toward an origin.
pub const CONNECTION_BYTES: u64 = 256 << 10;

/// The client of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Peer {
    /// Its address.
    pub address: IpAddr,
    /// Whether it uses TLS.
    pub is_encrypted: bool,
    /// The ends of the connection: the client's and the server's. `None` for a request that another node passes on.
    pub ends: Option<(SocketAddr, SocketAddr)>,
}

/// The limits of a server.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Connections at a time.
    pub connections: usize,
    /// Connections of one client at a time. Fewer than `connections`, so that no client can take them all.
    pub connections_per_client: usize,
    /// How long a connection may take for the headers of its next request. An idle connection is closed after it, too.
    pub headers: Duration,
    /// How long a client may take nothing of a reply, or be unreachable, in whole seconds.
    pub stall: Duration,
}

/// A server, and what it counts.
pub struct Server {
    /// The label of its metrics.
    name: &'static str,
    headers: Duration,
    admission: Admission,
}

impl Server {
    /// A server that answers the networks in `allow`.
    pub fn new(name: &'static str, allow: Vec<IpNet>, limits: Limits) -> Arc<Self> {
        let Limits { connections, connections_per_client, headers, stall } = limits;
        let limits = Connections { all: connections, per_client: connections_per_client, stall };
        Arc::new(Self { name, headers, admission: Admission::new(allow, limits) })
    }

    /// Serves on `listener` until `draining` turns true and the open requests are answered: with a `service` for each connection, and
    /// with TLS while `tls` returns an acceptor.
    pub async fn serve_with<S>(
        &self,
        listener: impl Into<listen::Listener>,
        tls: impl Fn() -> Option<Arc<Acceptor>>,
        service: impl FnOnce(Peer) -> S + Clone + Send + 'static,
        draining: Draining,
    ) where
        S: Service<Request<Incoming>, Response = Response, Error = Infallible, Future: Send> + Send + 'static,
    {
        self.serve_over(listener, tls, |tcp| tcp, service, draining).await;
    }

    /// The same, with `plain` wrapping each connection that has no TLS.
    pub async fn serve_over<S, Io>(
        &self,
        listener: impl Into<listen::Listener>,
        tls: impl Fn() -> Option<Arc<Acceptor>>,
        plain: fn(TcpStream) -> Io,
        service: impl FnOnce(Peer) -> S + Clone + Send + 'static,
        mut draining: Draining,
    ) where
        S: Service<Request<Incoming>, Response = Response, Error = Infallible, Future: Send> + Send + 'static,
        Io: Borrow<TcpStream> + AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let listener = listener.into();
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(self.headers);
        // Without vectored writes, hyper would copy each frame into a buffer that never shrinks.
        http.max_buf_size(BUFFER_BYTES).writev(true);
        // Relayed requests keep the case of their header names.
        http.preserve_header_case(true);
        let connections = GracefulShutdown::new();
        loop {
            let (tcp, client) = tokio::select! {
                accepted = listener.accept() => accepted,
                _ = draining.wait_for(|draining| *draining) => break,
            };
            let Some(place) = self.admission.admit(&tcp, client.ip()) else { continue };
            let (http, service, tls, watcher, greeting_timeout) =
                (http.clone(), service.clone(), tls(), connections.watcher(), self.headers);
            let connection = async move {
                let ends = Some((client, tcp.local_addr()?));
                let peer = |is_encrypted| Peer { address: client.ip().to_canonical(), is_encrypted, ends };
                let stream = tokio::time::timeout(greeting_timeout, greet(tcp, tls)).await??;
                let remaining = Remaining::default();
                let (service, shared) = (service(peer(matches!(stream, Stream::Tls(_)))), remaining.clone());
                let service = service_fn(move |request| {
                    let remaining = shared.clone();
                    service.call(request).inspect_ok(move |response| remaining.begin(response))
                });
                match stream {
                    Stream::Plain(tcp) => {
                        let io = Limited::new(plain(tcp), Io::borrow, remaining);
                        watcher.watch(http.serve_connection(TokioIo::new(io), service)).await?
                    }
                    Stream::Tls(tls) => {
                        let io = Limited::new(tls, |tls| tls.get_ref().0, remaining);
                        watcher.watch(http.serve_connection(TokioIo::new(io), service)).await?
                    }
                }
                Ok::<_, BoxError>(())
            };
            let server = self.name;
            tokio::spawn(async move {
                if let Err(error) = connection.await {
                    tracing::debug!(server, %client, %error, "an HTTP connection is lost");
                }
                drop(place);
            });
        }
        drop(listener);
        connections.shutdown().await;
    }

    /// Returns the admission, which counts open and refused connections.
    pub fn admission(&self) -> &Admission {
        &self.admission
    }

    /// Adds the server's counters and gauges, with its name as the label `server`.
    pub fn metrics(&self, metrics: &mut Metrics) {
        self.admission.metrics(metrics, "smartswitch_http", &[("server", self.name)]);
    }
}

/// Does the handshake of TLS. Programs on the node's own machine, such as `smartswitch get`, may go without it, unless clients need
/// certificates: their bytes pass no network.
async fn greet(tcp: TcpStream, tls: Option<Arc<Acceptor>>) -> std::io::Result<Stream> {
    // The header of a reply may leave before its body.
    tcp.set_nodelay(true)?;
    let Some(tls) = tls else { return Ok(Stream::Plain(tcp)) };
    let mut first = [HANDSHAKE];
    if !tls.checks_clients && tcp.peer_addr()?.ip() == tcp.local_addr()?.ip() {
        tcp.peek(&mut first).await?;
    }
    if first == [HANDSHAKE] { tls.accept(tcp).await } else { Ok(Stream::Plain(tcp)) }
}

#[cfg(test)]
mod tests;
