//! Connections to origins: HTTP/2 if a server offers it over TLS, else HTTP/1.1.

use std::error::Error;
use std::time::Duration;
use std::{io, iter};

use axum::body::{Body, HttpBody as _, to_bytes};
use axum::http::{HeaderMap, Method, Request, Uri, header};
use axum::response::Response;
use futures_util::{StreamExt as _, stream};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use node_part::BoxError;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tower::util::{BoxCloneSyncService, ServiceExt as _};

use super::counted::{Counted, Received};
use super::respond;

/// How long an origin may take to accept a connection.
const CONNECT: Duration = Duration::from_secs(3);
/// How long it may take to answer a request without a body. A client that leaves earlier ends the request.
const ANSWER: Duration = Duration::from_secs(600);
/// How long an upload or a transfer may stand still.
pub(super) const STALL: Duration = Duration::from_secs(60);
/// How long a connection without requests is kept.
const IDLE: Duration = Duration::from_secs(60);
/// How often the other end of a silent connection is asked whether it still lives.
const KEEP_ALIVE: Duration = Duration::from_secs(30);
/// Bytes that one HTTP/2 stream may have under way. A connection has room for 255 of them, so that slow readers stop no others.
const WINDOW: u32 = 8 << 20;
/// Header fields of a reply, at most. An object of S3 has one for each key of its metadata.
const MAX_FIELDS: usize = 256;
/// The longest unwanted body that is read to keep its connection, and how long that may take.
const MAX_DISCARDED: usize = 64 << 10;
const DISCARD: Duration = Duration::from_millis(100);

/// An origin that does not answer, with the reason.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the origin does not answer: {0}")]
pub(super) struct Away(pub(super) String);

type Pool = legacy::Client<HttpsConnector<BoxCloneSyncService<Uri, TokioIo<Counted>, BoxError>>, Body>;

pub(super) struct Client {
    any_version: Pool,
    /// For requests with the client's `Host`. HTTP/2 would send the host of the URL.
    version_1: Pool,
    received: Received,
}

impl Client {
    pub(super) fn new() -> io::Result<Self> {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT));
        tcp.set_keepalive(Some(KEEP_ALIVE));
        let received = Received::default();
        let count = received.clone();
        let counted = move |tcp: TokioIo<TcpStream>| TokioIo::new(Counted::new(tcp.into_inner(), count));
        let tcp = BoxCloneSyncService::new(tcp.map_response(counted).map_err(BoxError::from));
        let tls = || {
            let provider = rustls::crypto::ring::default_provider();
            HttpsConnectorBuilder::new()
                .with_provider_and_platform_verifier(provider)
                .map(|tls| tls.https_or_http())
        };
        let mut pool = legacy::Client::builder(TokioExecutor::new());
        pool.timer(TokioTimer::new()).pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE);
        pool.http2_initial_stream_window_size(WINDOW).http2_initial_connection_window_size(255 * WINDOW);
        pool.http2_keep_alive_interval(KEEP_ALIVE);
        // Keys of metadata may have characters that the name of a field must not have.
        pool.http1_max_headers(MAX_FIELDS).http1_ignore_invalid_headers_in_responses(true);
        // Folded lines and a space before the colon are accepted. The setting above would drop such fields.
        pool.http1_allow_spaces_after_header_name_in_responses(true);
        pool.http1_allow_obsolete_multiline_headers_in_responses(true);
        Ok(Self {
            any_version: pool.build(tls()?.enable_all_versions().wrap_connector(tcp.clone())),
            version_1: pool.build(tls()?.enable_http1().wrap_connector(tcp)),
            received,
        })
    }

    /// Returns the bytes that all origins have sent, headers included.
    pub(super) fn received(&self) -> u64 {
        self.received.read()
    }

    /// Sends a request as it is, and returns the reply before its body has come. Follows no redirects.
    pub(super) async fn send(
        &self,
        method: Method,
        uri: &Uri,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<Response, Away> {
        let pool = if headers.contains_key(header::HOST) { &self.version_1 } else { &self.any_version };
        let request = |body| {
            let mut request = Request::new(body);
            (*request.method_mut(), *request.uri_mut(), *request.headers_mut()) =
                (method.clone(), uri.clone(), headers.clone());
            pool.request(request)
        };
        let reply = if body.is_end_stream() {
            let twice = async {
                match request(body).await {
                    // The origin may have closed an idle connection just now.
                    Err(error) if method.is_safe() && !error.is_connect() => request(Body::empty()).await,
                    reply => reply,
                }
            };
            timeout(ANSWER, twice).await.map_err(|_| Away(format!("nothing came within {ANSWER:?}")))?
        } else {
            request(limit_stall(body)).await
        };
        let (head, body) = reply.map_err(|error| Away(with_causes(&error)))?.into_parts();
        Ok(respond(head.status, head.headers, Body::new(body)))
    }
}

/// Ends an upload whose client sends nothing more.
fn limit_stall(body: Body) -> Body {
    Body::from_stream(stream::try_unfold(body.into_data_stream(), async |mut body| {
        Ok::<_, BoxError>(timeout(STALL, body.next()).await?.transpose()?.map(|data| (data, body)))
    }))
}

/// Returns the fields of a reply whose body is not wanted. A short body is read, so that its connection can be used again.
pub(super) async fn discard(reply: Response) -> HeaderMap {
    let (head, body) = reply.into_parts();
    if !body.is_end_stream() && body.size_hint().lower() <= MAX_DISCARDED as u64 {
        _ = timeout(DISCARD, to_bytes(body, MAX_DISCARDED)).await;
    }
    head.headers
}

/// Returns the text of an error with all that caused it.
pub(crate) fn with_causes(error: &dyn Error) -> String {
    iter::successors(Some(error), |&error| error.source())
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(": ")
}
