//! Serves a connection of HTTP/1, and closes it.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use axum::body::HttpBody as _;
use axum::http::{Version, header};
use axum::response::Response;
use futures_util::TryFutureExt as _;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::unsent::Limited;
use super::{FIRST_REQUEST, Limits, after_draining};
use crate::Draining;
use crate::listen::Linger;

/// The state that a connection shares with its requests.
#[derive(Default)]
struct Shared {
    has_request: Notify,
    /// Whether only the end of the connection marks the end of the latest response.
    is_close_delimited: AtomicBool,
}

/// Serves until the connection ends. Once the server drains, it only finishes the request that is under way.
pub(super) async fn serve<Io, S>(
    http: http1::Builder,
    mut io: Limited<Io>,
    service: S,
    limits: Limits,
    mut draining: Draining,
) -> hyper::Result<()>
where
    Io: AsyncRead + AsyncWrite + Unpin,
    S: Service<Request<Incoming>, Response = Response, Error = Infallible, Future: Send + 'static>,
{
    let shared = Arc::<Shared>::default();
    let service = {
        let shared = Arc::clone(&shared);
        let remaining = io.remaining();
        service_fn(move |request: Request<Incoming>| {
            shared.has_request.notify_one();
            let shared = Arc::clone(&shared);
            let remaining = remaining.clone();
            let version = request.version();
            service.call(request).inspect_ok(move |response: &Response| {
                remaining.begin(response);
                shared.is_close_delimited.store(is_close_delimited(version, response), Relaxed);
            })
        })
    };
    let result = {
        let closing = after_draining(&mut draining, || timeout(FIRST_REQUEST, shared.has_request.notified()));
        let mut connection = pin!(http.serve_connection(TokioIo::new(&mut io), service));
        tokio::select! {
            biased;
            result = &mut connection => result,
            () = closing => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        }
    };
    let tcp = io.tcp();
    if result.is_err() && shared.is_close_delimited.load(Relaxed) {
        // This resets the connection. After an orderly close, the truncated response would look complete.
        _ = rustix::net::connect_unspec(tcp);
    } else {
        Linger::until_acknowledged(limits.stall).close(tcp).await;
    }
    result
}

/// Returns whether a response has neither a length nor the chunked encoding, which HTTP/1.0 lacks.
fn is_close_delimited(request_version: Version, response: &Response) -> bool {
    if request_version != Version::HTTP_10 && response.version() != Version::HTTP_10 {
        return false;
    }
    !response.headers().contains_key(header::CONTENT_LENGTH) && response.body().size_hint().exact().is_none()
}
