//! HTTP servers: a router behind an allowlist and limits.
//!
//! A connection from an address off the allowlist, or beyond a limit, is counted and closed before anything is read from it.

mod blocked;
mod header_timer;
mod pipeline;
mod streams;
mod unsent;
mod upgrade;
mod version_1;

use std::borrow::Borrow;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::response::Response;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::Service;
use hyper_util::rt::TokioTimer;
use hyper_util::server::graceful::GracefulShutdown;
use ipnet::IpNet;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

pub use pipeline::{Pipelining, Repeated};
use streams::Streams;
pub use unsent::OnDemand;
use unsent::{Limited, Remaining};
pub use upgrade::upgrade_frame;
pub use version_1::AcceptedConnect;

use crate::limits::{Admission, Connections};
use crate::metrics::Metrics;
use crate::tls::{Acceptor, ClientCa, Stream};
use crate::{BoxError, Draining, listen};

/// The first byte that a client of TLS sends.
const HANDSHAKE: u8 = 22;
/// The name of HTTP/2 in ALPN.
const H2: &[u8] = b"h2";
/// A connection's buffer for each direction. It limits the headers of a request, too. A response's next frame is only polled once
/// fewer bytes are unsent.
const BUFFER_BYTES: usize = 64 << 10;
/// How long a draining server waits for the first request of a connection. Clients do not retry on a connection that they have just opened.
const FIRST_REQUEST: Duration = Duration::from_secs(1);
/// The memory of a connection without TLS: its two buffers, pipelined requests, a small frame, its task, and a small buffer toward an origin.
pub const CONNECTION_BYTES: u64 = 256 << 10;

/// The client of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Peer {
    /// Its address.
    pub address: IpAddr,
    /// Whether it uses TLS.
    pub is_encrypted: bool,
    /// The CA that has signed its certificate, if the port has demanded one.
    pub client_ca: Option<ClientCa>,
    /// The ends of the connection: the client's and the server's. `None` for a request that another node passes on.
    pub ends: Option<(SocketAddr, SocketAddr)>,
    /// The [number](next_connection) of the connection. Unlike its `ends`, no later connection has the same one.
    pub connection: Option<u64>,
}

/// Returns a number that no other connection of this process has.
pub fn next_connection() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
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
    /// How long a client may take nothing of a reply, or be unreachable, in whole seconds. It also limits the lingering close.
    pub stall: Duration,
}

/// The versions of HTTP that a listener offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Versions {
    /// Only HTTP/1.
    Http1,
    /// HTTP/2 too, with TLS and without.
    All,
}

/// The features of HTTP that a listener offers.
#[derive(Clone, Copy, Debug)]
pub struct Protocols {
    /// The versions of HTTP.
    pub versions: Versions,
    /// The treatment of pipelined requests.
    pub pipelining: Pipelining,
}

impl Protocols {
    /// Only HTTP/1, with one request of a connection at a time.
    pub const SEQUENTIAL: Self = Self { versions: Versions::Http1, pipelining: Pipelining::Sequential };
}

/// A server, and what it counts.
pub struct Server {
    /// The label of its metrics.
    name: &'static str,
    limits: Limits,
    admission: Arc<Admission>,
}

impl Server {
    /// A server that answers the networks in `allow`.
    pub fn new(name: &'static str, allow: Vec<IpNet>, limits: Limits) -> Arc<Self> {
        let Limits { connections, connections_per_client, stall, .. } = limits;
        let connections = Connections { all: connections, per_client: connections_per_client, stall };
        Arc::new(Self { name, limits, admission: Arc::new(Admission::new(allow, connections)) })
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
        S: Service<Request<Incoming>, Response = Response, Error = !, Future: Send + 'static>
            + Send
            + 'static,
    {
        self.serve_over(listener, tls, |tcp| tcp, Protocols::SEQUENTIAL, service, draining).await;
    }

    /// The same, with `plain` wrapping each connection of HTTP/1 that has no TLS.
    pub async fn serve_over<S, Io>(
        &self,
        listener: impl Into<listen::Listener>,
        tls: impl Fn() -> Option<Arc<Acceptor>>,
        plain: fn(TcpStream) -> Io,
        protocols: Protocols,
        service: impl FnOnce(Peer) -> S + Clone + Send + 'static,
        mut draining: Draining,
    ) where
        S: Service<Request<Incoming>, Response = Response, Error = !, Future: Send + 'static>
            + Send
            + 'static,
        Io: Borrow<TcpStream> + AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let Protocols { versions, pipelining } = protocols;
        let listener = listener.into();
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(self.limits.headers);
        // Without vectored writes, hyper would copy each frame into a buffer that never shrinks.
        http.max_buf_size(BUFFER_BYTES).writev(true);
        // Relayed requests keep the case of their header names.
        http.preserve_header_case(true);
        let connections = GracefulShutdown::new();
        loop {
            let (tcp, client, in_use) = tokio::select! {
                accepted = listener.accept() => accepted,
                _ = draining.wait_for(|draining| *draining) => break,
            };
            let Some(place) = self.admission.admit(&tcp, client.ip()) else { continue };
            let http = http.clone();
            let service = service.clone();
            let tls = tls();
            let watcher = connections.watcher();
            let streams =
                Streams { client: client.ip(), admission: Arc::clone(&self.admission), limits: self.limits };
            let mut draining = draining.clone();
            let connection = async move {
                let ends = Some((client, tcp.local_addr()?));
                let client_ca = tls.as_ref().and_then(|tls| tls.client_ca);
                let (stream, http2_start) = tokio::select! {
                    biased;
                    greeted = timeout(streams.limits.headers, greet(tcp, tls, versions)) => greeted??,
                    () = after_draining(&mut draining, || sleep(FIRST_REQUEST)) => return Ok(()),
                };
                let is_encrypted = matches!(stream, Stream::Tls(_));
                let address = client.ip().to_canonical();
                let service = service(Peer {
                    address,
                    is_encrypted,
                    client_ca,
                    ends,
                    connection: Some(next_connection()),
                });
                if let Some(start) = http2_start {
                    return Ok(Box::pin(streams.serve(start, stream, service, draining)).await?);
                }
                match stream {
                    Stream::Plain(tcp) => {
                        let io = Limited::new(plain(tcp), Io::borrow, Remaining::default());
                        version_1::serve(http, io, service, streams, pipelining, draining).await?
                    }
                    Stream::Tls(tls) => {
                        let io = Limited::new(tls, |tls| tls.get_ref().0, Remaining::default());
                        version_1::serve(http, io, service, streams, pipelining, draining).await?
                    }
                }
                Ok::<_, BoxError>(())
            };
            let server = self.name;
            tokio::spawn(async move {
                if let Err(error) = connection.await {
                    tracing::debug!(server, %client, %error, "an HTTP connection is lost");
                }
                // The server waits for `watcher` to be dropped.
                drop((place, in_use, watcher));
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

/// Waits until the server drains, and then for the future that `then` returns.
async fn after_draining<F: Future>(draining: &mut Draining, then: impl FnOnce() -> F) {
    _ = draining.wait_for(|draining| *draining).await;
    then().await;
}

/// Settles TLS and the version of HTTP. For HTTP/2, also returns the bytes that precede the rest of the stream.
async fn greet(
    tcp: TcpStream,
    tls: Option<Arc<Acceptor>>,
    versions: Versions,
) -> io::Result<(Stream, Option<Vec<u8>>)> {
    let mut stream = handshake(tcp, tls, (versions == Versions::All).then_some(H2)).await?;
    let http2_start = match &mut stream {
        _ if versions == Versions::Http1 => None,
        Stream::Plain(tcp) => upgrade::detect(tcp).await?,
        Stream::Tls(tls) => (tls.get_ref().1.alpn_protocol() == Some(H2)).then(Vec::new),
    };
    Ok((stream, http2_start))
}

/// Does the handshake of TLS. Programs on the node's own machine, such as `smartswitch get`, may go without it, unless clients need
/// certificates: their bytes pass no network.
async fn handshake(
    tcp: TcpStream,
    tls: Option<Arc<Acceptor>>,
    protocol: Option<&[u8]>,
) -> io::Result<Stream> {
    // The header of a reply may leave before its body.
    tcp.set_nodelay(true)?;
    let Some(tls) = tls else { return Ok(Stream::Plain(tcp)) };
    let mut first = [HANDSHAKE];
    if tls.client_ca.is_none() && tcp.peer_addr()?.ip() == tcp.local_addr()?.ip() {
        tcp.peek(&mut first).await?;
    }
    if first == [HANDSHAKE] { tls.accept_offering(tcp, protocol).await } else { Ok(Stream::Plain(tcp)) }
}

#[cfg(test)]
mod tests;
