//! Serves a connection of HTTP/1, and closes it.

use std::future::poll_fn;
use std::io::Cursor;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use axum::body::{Bytes, HttpBody as _};
use axum::http::{Version, header};
use axum::response::Response;
use futures_util::TryFutureExt as _;
use futures_util::future::Either;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, join, split};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::header_timer::HeaderTimer;
use super::pipeline::{Early, GivenUp, Pipeline, Pipelining, Reader, Repeated};
use super::streams::Streams;
use super::unsent::Limited;
use super::{FIRST_REQUEST, after_draining};
use crate::Draining;
use crate::listen::Linger;

/// An extension of a successful response to `CONNECT`: the connection goes on with HTTP/1 and the same service, and is no tunnel.
#[derive(Clone, Copy, Debug)]
pub struct AcceptedConnect;

/// The state that a connection shares with its requests.
#[derive(Default)]
struct Shared {
    /// Whether the latest response has [`AcceptedConnect`].
    has_accepted_connect: AtomicBool,
    /// Whether only the end of the connection marks the end of the latest response.
    is_close_delimited: AtomicBool,
}

impl Shared {
    fn note_response(&self, request_version: Version, response: &Response) {
        self.has_accepted_connect.store(response.extensions().get::<AcceptedConnect>().is_some(), Relaxed);
        self.is_close_delimited.store(is_close_delimited(request_version, response), Relaxed);
    }
}

/// Serves until the connection ends. Once the server drains, it only finishes the request that is under way.
pub(super) async fn serve<Io, S>(
    http: http1::Builder,
    mut io: Limited<Io>,
    service: S,
    streams: Streams,
    pipelining: Pipelining,
    mut draining: Draining,
) -> hyper::Result<()>
where
    Io: AsyncRead + AsyncWrite + Unpin,
    S: Service<Request<Incoming>, Response = Response, Error = !, Future: Send + 'static>,
{
    let shared = Arc::<Shared>::default();
    let remaining = io.remaining();
    let result = {
        let service = Arc::new(Mutex::new(service));
        let (reader, mut writer) = split(&mut io);
        let pipeline = Mutex::new(Pipeline::new(reader, pipelining, &streams));
        let mut unread = Bytes::new();
        // hyper ends after it has accepted a `CONNECT`, so each pass has a new instance of it.
        loop {
            let has_request = Notify::new();
            let in_order = service_fn(|request: Request<Incoming>| {
                has_request.notify_one();
                let shared = Arc::clone(&shared);
                let remaining = remaining.clone();
                let version = request.version();
                let early = pipeline.lock().advance(&request);
                let response = match early {
                    None => Either::Left(service.lock().call(request)),
                    Some(early) => {
                        Either::Right(Box::pin(finish_or_repeat(early, Arc::clone(&service), request)))
                    }
                };
                response.inspect_ok(move |response: &Response| {
                    remaining.begin(response);
                    shared.note_response(version, response);
                })
            });
            let closing = after_draining(&mut draining, || timeout(FIRST_REQUEST, has_request.notified()));
            let stream = TokioIo::new(join(Cursor::new(unread).chain(Reader(&pipeline)), &mut writer));
            let mut connection = http.clone().timer(HeaderTimer::new()).serve_connection(stream, in_order);
            let serving = poll_fn(|context| {
                let poll = Pin::new(&mut connection).poll(context);
                if poll.is_pending() {
                    pipeline.lock().look_ahead(context, &http, &*service);
                }
                poll
            });
            let result = tokio::select! {
                biased;
                result = serving => result,
                () = closing => {
                    pipeline.lock().stop();
                    Pin::new(&mut connection).graceful_shutdown();
                    (&mut connection).await
                }
            };
            if result.is_err() || !shared.has_accepted_connect.swap(false, Relaxed) {
                break result;
            }
            unread = connection.into_parts().read_buf;
        }
    };
    let tcp = io.tcp();
    if result.is_err() && shared.is_close_delimited.load(Relaxed) {
        // This resets the connection. After an orderly close, the truncated response would look complete.
        _ = rustix::net::connect_unspec(tcp);
    } else {
        Linger::until_acknowledged(streams.limits.stall).close(tcp).await;
    }
    result
}

/// Returns the response of a request that has started early. If that response was given up, runs the request again.
async fn finish_or_repeat<S>(
    early: Early,
    service: Arc<Mutex<S>>,
    mut request: Request<Incoming>,
) -> Result<Response, !>
where
    S: Service<Request<Incoming>, Response = Response, Error = !>,
{
    match early.finish().await {
        Ok(response) => return Ok(response),
        Err(GivenUp::Dropped) => _ = request.extensions_mut().insert(Repeated),
        Err(GivenUp::Unanswered) => {}
    }
    let response = service.lock().call(request);
    response.await
}

/// Returns whether a response has neither a length nor the chunked encoding, which HTTP/1.0 lacks.
fn is_close_delimited(request_version: Version, response: &Response) -> bool {
    if request_version != Version::HTTP_10 && response.version() != Version::HTTP_10 {
        return false;
    }
    !response.headers().contains_key(header::CONTENT_LENGTH) && response.body().size_hint().exact().is_none()
}
