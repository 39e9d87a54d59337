//! The connections to an origin. Short responses share an HTTP/2 connection, if the server offers that with TLS.
//!
//! Each other request gets an HTTP/1.1 connection to itself, because CDNs and object stores limit the throughput of a connection.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::http::uri::{Authority, Scheme};
use axum::http::{Method, Request, StatusCode, Uri, Version, header};
use axum::response::Response;
use fabric_web::seek;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use node_budget::{Budget, PIECE_BYTES, Priority, limit};
use node_part::BoxError;
use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;

use super::client::{Dialer, EndsWithConnection, Outgoing, STALL, Transport};
use super::connector::{Connector, KEEP_ALIVE, Route};
use crate::bandwidth::Limiter;
use crate::config::{Proxy, WebOrigin};
use crate::http::message::error::UpstreamError;
use crate::http::message::response::{counted, holding, respond};
use crate::http::message::spelling::Spelling;

/// Maximum time to wait for the response headers if the request has no body. The request is cancelled earlier if its client disconnects.
const ANSWER: Duration = Duration::from_secs(600);
/// How long an upload waits for `100 Continue`. Some servers never send it.
const CONTINUE: Duration = Duration::from_secs(3);
/// How long a connection without requests is kept.
const IDLE: Duration = Duration::from_secs(60);
/// Maximum number of concurrent HTTP/2 requests. hyper opens one connection to a host, and queues requests behind the server's limit of
/// streams. So further requests get HTTP/1.1 connections of their own.
const MAX_STREAMS: u32 = 16;
/// Bytes that one HTTP/2 stream may have in flight. The connection has capacity for all streams, so that slow readers stop no others.
const WINDOW: u32 = 8 << 20;
/// Minimum free memory in the budget for a request to get large buffers. With less, requests use small buffers, so that those waiting for a hanging
/// origin cannot take the memory that the node needs to serve other clients.
const MIN_AVAILABLE: u64 = 64 << 20;
/// The memory of an HTTP/1.1 exchange with hyper's default buffers of 408 KiB: one in the connection, and two on the way to the client.
const LARGE_BUFFERS: u64 = 3 * (408 << 10);
/// Maximum number of headers in a response. An S3 object has one for each key of its metadata.
const MAX_HEADERS: usize = 256;

type Pool = legacy::Client<HttpsConnector<Route>, Body>;

/// The connections of one origin.
struct Connections {
    any_version: Pool,
    version_1: Pool,
    /// The pool of HTTP/1.1 connections with small buffers. It is used when memory is short, because it reserves none from `budget`.
    small: Pool,
    budget: Budget,
    streams: Arc<Semaphore>,
    proxies: Arc<Matcher>,
    limiter: Arc<Limiter>,
}

impl Dialer for Connector {
    fn transport(&self, origin: &WebOrigin, limiter: Arc<Limiter>, budget: Budget) -> Box<dyn Transport> {
        Box::new(Connections::new(&self.for_origin(origin.rules.is_registry), &origin.proxy, limiter, budget))
    }

    fn received(&self) -> u64 {
        self.received()
    }

    fn silent_host(&self) -> Option<String> {
        self.silent_host.last()
    }
}

impl Transport for Connections {
    fn send<'a>(
        &'a self,
        outgoing: &'a Outgoing,
        body: Body,
    ) -> BoxFuture<'a, Result<Response, UpstreamError>> {
        Box::pin(self.request(outgoing, body))
    }
}

impl Connections {
    fn new(connector: &Connector, proxy: &Proxy, limiter: Arc<Limiter>, budget: Budget) -> Self {
        let proxies = Arc::new(proxy.matcher());
        let mut pool = legacy::Client::builder(TokioExecutor::new());
        pool.timer(TokioTimer::new()).pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE);
        pool.http2_initial_stream_window_size(WINDOW)
            .http2_initial_connection_window_size(2 * MAX_STREAMS * WINDOW);
        pool.http2_keep_alive_interval(KEEP_ALIVE);
        // Skip invalid headers instead of failing the response, because metadata keys may have characters that header names forbid.
        pool.http1_max_headers(MAX_HEADERS).http1_ignore_invalid_headers_in_responses(true);
        // Accept folded lines and a space before the colon, because such headers would otherwise count as invalid and be skipped silently.
        pool.http1_allow_spaces_after_header_name_in_responses(true);
        pool.http1_allow_obsolete_multiline_headers_in_responses(true);
        pool.http1_preserve_header_case(true);
        let route = connector.route(Arc::clone(&proxies));
        Self {
            any_version: pool.build(connector.tls().enable_all_versions().wrap_connector(route.clone())),
            version_1: pool.build(connector.tls().enable_http1().wrap_connector(route.clone())),
            small: pool
                .http1_max_buf_size(PIECE_BYTES)
                .build(connector.tls().enable_http1().wrap_connector(route)),
            budget,
            streams: Arc::new(Semaphore::new(MAX_STREAMS as usize)),
            proxies,
            limiter,
        }
    }

    async fn request(&self, outgoing: &Outgoing, body: Body) -> Result<Response, UpstreamError> {
        let Outgoing { method, uri, headers, spelling, is_metadata } = outgoing;
        let has_tls = uri.scheme() == Some(&Scheme::HTTPS);
        let expects = headers.contains_key(header::EXPECT);
        // Avoid HTTP/2 if the request has `Host` or `Expect`: hyper would send the URL's host instead, and report no `100 Continue`.
        let may_multiplex = has_tls && !expects && !headers.contains_key(header::HOST);
        let is_short = *is_metadata || method == Method::HEAD || seek::is_short_range(headers);
        let has_room = self.budget.available(Priority::Speed) >= limit::capped(MIN_AVAILABLE, 16);
        let stream = (may_multiplex && is_short && has_room)
            .then(|| Arc::clone(&self.streams).try_acquire_owned().ok())
            .flatten();
        let wanted = if stream.is_some() { WINDOW.into() } else { LARGE_BUFFERS };
        let memory = has_room.then(|| self.budget.try_reserve(wanted, Priority::Speed)).flatten();
        let pool = match (&memory, &stream) {
            (Some(_), Some(_)) => &self.any_version,
            (Some(_), None) => &self.version_1,
            (None, _) => &self.small,
        };
        let build = |body| {
            let mut request = Request::new(body);
            (*request.method_mut(), *request.uri_mut(), *request.headers_mut()) =
                (method.clone(), uri.clone(), headers.clone());
            *request.extensions_mut() = spelling.0.clone();
            if !has_tls {
                self.address_proxy(&mut request);
            }
            request
        };
        let response = if body.is_end_stream() {
            let twice = async {
                match pool.request(build(body)).await {
                    // Retry a safe request once, because the origin may just have closed the idle connection that it was sent on.
                    Err(error) if method.is_safe() && !error.is_connect() => {
                        pool.request(build(Body::empty())).await
                    }
                    response => response,
                }
            };
            timeout(ANSWER, twice).await.map_err(|_| UpstreamError::Timeout(ANSWER))?
        } else {
            let (body, go_on) = after_continue(limit_stall(body), expects);
            let mut request = build(body);
            hyper::ext::on_informational(&mut request, move |response| {
                if response.status() == StatusCode::CONTINUE {
                    go_on.notify_one();
                }
            });
            pool.request(request).await
        };
        let (head, body) = response.map_err(|error| UpstreamError::Transport(error.into()))?.into_parts();
        let is_framed = head.version >= Version::HTTP_2
            || body.size_hint().exact().is_some()
            || head.headers.contains_key(header::TRANSFER_ENCODING);
        let length = body.size_hint().upper().unwrap_or(u64::MAX);
        let mut body = self.limiter.limit(Body::new(body));
        if let Some(mut memory) = memory
            && length > PIECE_BYTES as u64
        {
            memory.shrink_to(if head.version >= Version::HTTP_2 { length } else { LARGE_BUFFERS });
            body = counted(body, memory);
        }
        let body = match stream {
            Some(stream) => holding(body, stream),
            None => body,
        };
        let mut response = respond(head.status, head.headers, body);
        if head.version < Version::HTTP_2 {
            response.extensions_mut().insert(Spelling(head.extensions));
        }
        if !is_framed {
            response.extensions_mut().insert(EndsWithConnection);
        }
        Ok(response)
    }

    /// Adapts a plain `http` request for the proxy that it goes through, if any: adds the proxy's credentials, and keeps the bucket in the host name.
    fn address_proxy(&self, request: &mut Request<Body>) -> Option<()> {
        let proxy = self.proxies.intercept(request.uri())?;
        if let Some(login) = proxy.basic_auth() {
            request.headers_mut().insert(header::PROXY_AUTHORIZATION, login.clone());
        }
        // Put a `Host` of the form `BUCKET.HOST` into the URL, because a proxy replaces `Host` with the URL's host and would drop the bucket.
        let host = Authority::try_from(request.headers().get(header::HOST)?.as_bytes()).ok()?;
        host.as_str().strip_suffix(request.uri().authority()?.as_str())?.strip_suffix('.')?;
        let mut parts = request.uri().clone().into_parts();
        parts.authority = Some(host);
        *request.uri_mut() = Uri::from_parts(parts).ok()?;
        Some(())
    }
}

/// If `expects` (the request has an `Expect` header), delays reading `body` until the returned [`Notify`] fires or [`CONTINUE`] has passed.
/// hyper sends `100 Continue` to the client at the first read, so the delay makes the client wait for the upstream's `100 Continue`.
pub(crate) fn after_continue(body: Body, expects: bool) -> (Body, Arc<Notify>) {
    let go_on = Arc::new(Notify::new());
    let signal = Arc::clone(&go_on);
    let body = if expects {
        before_reading(body, async move { _ = timeout(CONTINUE, signal.notified()).await })
    } else {
        body
    };
    (body, go_on)
}

/// Returns a body that runs `first` when it is first read.
pub(crate) fn before_reading(body: Body, first: impl Future<Output = ()> + Send + 'static) -> Body {
    Body::from_stream(stream::once(first).filter_map(|()| ready(None)).chain(body.into_data_stream()))
}

/// Returns a body that fails if the client sends nothing for [`STALL`].
fn limit_stall(body: Body) -> Body {
    Body::from_stream(stream::try_unfold(body.into_data_stream(), async |mut body| {
        Ok::<_, BoxError>(timeout(STALL, body.next()).await?.transpose()?.map(|data| (data, body)))
    }))
}
