//! Opens connections to origins, directly or through a proxy, and counts the bytes that they receive.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::http::Uri;
use axum::http::uri::Scheme;
use futures_util::future::{BoxFuture, FutureExt as _, TryFutureExt as _};
use hyper_rustls::builderstates::WantsProtocols1;
use hyper_rustls::{HttpsConnectorBuilder, MaybeHttpsStream};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use nix::sys::socket::{setsockopt, sockopt};
use node_part::BoxError;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, lookup_host};
use tower::util::{BoxCloneSyncService, ServiceExt as _, service_fn};

use super::breaker::Breaker;
use super::recent::Recent;
use super::{dial, trust};

/// Timeout for connecting to one address of an origin or a proxy. It is long, because a server's full listen backlog delays a connection by seconds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Like [`CONNECT_TIMEOUT`], for a registry. It is short, because containerd falls back to a direct pull once the node has failed.
const REGISTRY_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Idle time before a keep-alive probe, for TCP and for HTTP/2.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(30);

/// A service that opens a TCP connection to an origin, directly or through a proxy.
/// It adds TLS only for an `https` proxy. The caller adds the TLS session with the origin on top.
pub(crate) type Route = BoxCloneSyncService<Uri, Stream, BoxError>;
type Stream = MaybeHttpsStream<TokioIo<Counted>>;

/// The settings that the connections of all origins share.
#[derive(Clone)]
pub(crate) struct Connector {
    tls: Arc<ClientConfig>,
    received: Arc<AtomicU64>,
    breaker: Option<Arc<Breaker>>,
    /// The note for `smartswitch status` about the last host to which connections have timed out. All breakers share it.
    pub(crate) silent_host: Arc<Recent>,
}

impl Connector {
    /// Reads the machine's CA certificates.
    pub(crate) fn new() -> Result<Self, rustls::Error> {
        Ok(Self {
            tls: Arc::new(trust::client_config()?),
            received: Arc::default(),
            breaker: None,
            silent_host: Arc::default(),
        })
    }

    /// Returns the connector for one origin. A registry gets a [`Breaker`] of its own.
    pub(crate) fn for_origin(&self, is_registry: bool) -> Self {
        let breaker = is_registry.then(|| Arc::new(Breaker::new(Arc::clone(&self.silent_host))));
        Self { breaker, ..self.clone() }
    }

    /// Returns the bytes that all origins have sent, headers included.
    pub(crate) fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Returns a builder for a connector that adds TLS for `https` URLs, with the machine's CA certificates.
    pub(crate) fn tls(&self) -> HttpsConnectorBuilder<WantsProtocols1> {
        HttpsConnectorBuilder::new().with_tls_config((*self.tls).clone()).https_or_http()
    }

    /// Returns a [`Route`] that connects through the proxy that `proxies` selects for a URL, or directly if there is none.
    /// For an `https` URL it opens a `CONNECT` tunnel. For an `http` URL the proxy gets requests with absolute URLs.
    pub(crate) fn route(&self, proxies: Arc<Matcher>) -> Route {
        let connector = self.clone();
        BoxCloneSyncService::new(service_fn(move |origin: Uri| {
            connector.connect(proxies.intercept(&origin), origin)
        }))
    }

    fn connect(&self, proxy: Option<Intercept>, origin: Uri) -> BoxFuture<'static, Result<Stream, BoxError>> {
        let Some(proxy) = proxy else {
            return self.tcp(false).oneshot(origin).map_ok(MaybeHttpsStream::Http).boxed();
        };
        let is_tunnel = origin.scheme() == Some(&Scheme::HTTPS);
        let url = proxy.uri().clone();
        let to_proxy = self.tls().enable_http1().wrap_connector(self.tcp(!is_tunnel));
        let connected = if is_tunnel {
            let tunnel = proxy
                .basic_auth()
                .into_iter()
                .cloned()
                .fold(Tunnel::new(url.clone(), to_proxy), Tunnel::with_auth);
            tunnel.oneshot(origin).err_into().boxed()
        } else {
            to_proxy.oneshot(url.clone()).boxed()
        };
        connected.map_err(|source| ProxyError { proxy: url, source }).err_into().boxed()
    }

    fn tcp(&self, takes_whole_urls: bool) -> BoxCloneSyncService<Uri, TokioIo<Counted>, BoxError> {
        let received = Arc::clone(&self.received);
        let counted = move |stream| TokioIo::new(Counted { stream, received, takes_whole_urls });
        let breaker = self.breaker.clone();
        BoxCloneSyncService::new(service_fn(move |uri| open(uri, breaker.clone())).map_response(counted))
    }
}

/// Connects to the host of a URL.
async fn open(uri: Uri, breaker: Option<Arc<Breaker>>) -> Result<TcpStream, BoxError> {
    let host = uri.host().unwrap_or_default();
    let port = uri.port_u16().unwrap_or(if uri.scheme() == Some(&Scheme::HTTPS) { 443 } else { 80 });
    let within = if breaker.is_some() { REGISTRY_CONNECT_TIMEOUT } else { CONNECT_TIMEOUT };
    let attempt = resolve_and_connect(host.trim_matches(['[', ']']).to_owned(), port, within);
    let tcp = match breaker {
        Some(breaker) => breaker.guard(&format!("{host}:{port}"), attempt).await?,
        None => attempt.await?,
    };
    tcp.set_nodelay(true)?;
    setsockopt(&tcp, sockopt::KeepAlive, &true)?;
    setsockopt(&tcp, sockopt::TcpKeepIdle, &(KEEP_ALIVE.as_secs() as u32))?;
    Ok(tcp)
}

async fn resolve_and_connect(host: String, port: u16, within: Duration) -> io::Result<TcpStream> {
    let addresses = lookup_host((host.as_str(), port)).await;
    dial::connect(addresses.map_err(|error| io::Error::other(format!("{host}: {error}")))?, within).await
}

/// A proxy that cannot be reached, or that refuses a tunnel.
#[derive(Debug, thiserror::Error)]
#[error("proxy {proxy}")]
struct ProxyError {
    /// The proxy's URL, without the password.
    proxy: Uri,
    source: BoxError,
}

/// A connection to an origin or a proxy that counts the bytes it receives.
pub(crate) struct Counted {
    stream: TcpStream,
    received: Arc<AtomicU64>,
    takes_whole_urls: bool,
}

impl Connection for Counted {
    fn connected(&self) -> Connected {
        self.stream.connected().proxy(self.takes_whole_urls)
    }
}

impl AsyncRead for Counted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        self.received.fetch_add((buf.filled().len() - before) as u64, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Counted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match bytes {
            // A request without a body is one slice, and `send` is a cheaper system call than `writev`.
            [only] => self.poll_write(cx, only),
            _ => Pin::new(&mut self.stream).poll_write_vectored(cx, bytes),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_registry_is_given_up_soon_if_its_backlog_is_full() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(0).unwrap();
        let address = listener.local_addr().unwrap();
        let _queued = std::net::TcpStream::connect(address).unwrap();
        for (breaker, seconds) in [(None, 30), (Some(Arc::new(Breaker::new(Arc::default()))), 3)] {
            let began = Instant::now();
            assert!(open(format!("http://{address}/").parse().unwrap(), breaker).await.is_err());
            assert_eq!(began.elapsed().as_secs(), seconds);
        }
    }
}
