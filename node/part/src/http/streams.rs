//! Serves a connection of HTTP/2. Each stream counts as one more connection of its client, and the service sees it as HTTP/1.1.

use std::io::Cursor;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures_util::future::select;
use futures_util::{StreamExt as _, stream};
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use node_budget::guarded;
use tokio::io::{AsyncReadExt as _, join, split};
use tokio::time::sleep;
use tokio_util::either::Either;

use super::blocked::WatchedWriter;
use super::{BUFFER_BYTES, Limits};
use crate::Draining;
use crate::limits::Admission;
use crate::listen::Linger;
use crate::tls::Stream;

/// Maximum number of streams of a connection. Clients assume so many until they have the server's settings.
const MAX_STREAMS: usize = 100;
/// Maximum bytes of a request's body that a stream buffers.
const WINDOW: u32 = 128 << 10;

/// How long a connection stays after `GOAWAY`, once its streams are done. An idle client may never answer that frame.
const FAREWELL: Duration = Duration::from_secs(1);
/// How long a client must be silent before its socket is closed. It sends `WINDOW_UPDATE` while it empties its receive buffer, and may
/// fail its streams if that write fails.
const QUIET_PERIOD: Duration = Duration::from_secs(2);

/// Tells whether a connection is in use. The kernel cannot see a client that reads its socket, but opens no window for a stream.
#[derive(Default)]
struct Activity {
    /// Streams that wait for the service.
    waiting: AtomicUsize,
    has_progressed: AtomicBool,
    /// Each open stream has a clone.
    streams: Arc<()>,
    /// Whether output waits for the socket. The last frames of a stream may do so after the stream has ended.
    is_blocked: AtomicBool,
}

/// A stream that waits for the service, until it is dropped.
struct Waiting<'a>(&'a Activity);

impl Activity {
    fn wait(&self) -> Waiting<'_> {
        self.waiting.fetch_add(1, Relaxed);
        Waiting(self)
    }

    /// Waits for a `period` in which nothing happens, although the service is not the cause.
    async fn idle(&self, period: Duration) {
        sleep(period).await;
        while self.waiting.load(Relaxed) > 0 || self.has_progressed.swap(false, Relaxed) {
            sleep(period).await;
        }
    }

    fn is_busy(&self) -> bool {
        Arc::strong_count(&self.streams) > 1 || self.is_blocked.load(Relaxed)
    }

    /// Waits until the connection has no open stream and no unsent output. It checks twice, [`FAREWELL`] apart, because a request
    /// that the client sent before `GOAWAY` may still arrive.
    async fn finished(&self) {
        let mut was_busy = true;
        loop {
            sleep(FAREWELL).await;
            let is_busy = self.is_busy();
            if !was_busy && !is_busy {
                return;
            }
            was_busy = is_busy;
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.has_progressed.store(true, Relaxed);
        self.0.waiting.fetch_sub(1, Relaxed);
    }
}

/// The client of a connection, and the limits for its streams or pipelined requests.
pub(super) struct Streams {
    pub(super) client: IpAddr,
    pub(super) admission: Arc<Admission>,
    pub(super) limits: Limits,
}

impl Streams {
    /// Serves a connection, and closes it. The bytes `start` precede those of `stream`.
    pub(super) async fn serve<S>(
        self,
        start: Vec<u8>,
        mut stream: Stream,
        service: S,
        draining: Draining,
    ) -> hyper::Result<()>
    where
        S: Service<Request<Incoming>, Response = Response, Error = !, Future: Send + 'static>,
    {
        let timeout = self.limits.stall;
        let result = self.serve_streams(start, &mut stream, service, draining).await;
        let quiet_period = if result.is_ok() { QUIET_PERIOD } else { Duration::ZERO };
        let linger = Linger { timeout, quiet_period };
        linger.close(stream.tcp()).await;
        result
    }

    /// Serves until the client leaves, is idle or stalls, or until the server has drained.
    async fn serve_streams<S>(
        self,
        start: Vec<u8>,
        stream: &mut Stream,
        service: S,
        mut draining: Draining,
    ) -> hyper::Result<()>
    where
        S: Service<Request<Incoming>, Response = Response, Error = !, Future: Send + 'static>,
    {
        let (Self { client, admission, limits }, activity) = (self, Arc::<Activity>::default());
        let shared = Arc::clone(&activity);
        let service = service_fn(move |request: Request<Incoming>| {
            let (activity, is_head) = (Arc::clone(&shared), request.method() == Method::HEAD);
            let admitted =
                admission.admit_stream(client).map(|place| (place, service.call(as_version_1(request))));
            async move {
                let Some((place, response)) = admitted else {
                    return Ok(
                        (StatusCode::SERVICE_UNAVAILABLE, [(header::RETRY_AFTER, "1")]).into_response()
                    );
                };
                let (_waiting, place) = (activity.wait(), (place, Arc::clone(&activity.streams)));
                Ok::<_, !>(as_version_2(response.await?, is_head, place, Arc::clone(&activity)))
            }
        });
        let streams = (limits.connections_per_client / 4).clamp(1, MAX_STREAMS) as u32;
        let mut http = http2::Builder::new(TokioExecutor::new());
        http.max_concurrent_streams(streams)
            // A client may cancel all of its streams before hyper has accepted any.
            .max_pending_accept_reset_streams(MAX_STREAMS)
            .max_send_buf_size(BUFFER_BYTES)
            .max_header_list_size(BUFFER_BYTES as u32);
        http.initial_stream_window_size(WINDOW).initial_connection_window_size(streams * WINDOW);
        let (reader, writer) = split(match stream {
            Stream::Plain(tcp) => Either::Left(tcp),
            Stream::Tls(tls) => Either::Right(tls),
        });
        let writer = WatchedWriter { writer, is_blocked: &activity.is_blocked };
        let io = join(Cursor::new(start).chain(reader), writer);
        let mut connection = pin!(http.serve_connection(TokioIo::new(io), service));
        let mut idle = pin!(activity.idle(limits.stall));
        let is_idle = tokio::select! {
            result = &mut connection => return result,
            () = &mut idle => true,
            _ = draining.wait_for(|draining| *draining) => false,
        };
        connection.as_mut().graceful_shutdown();
        let farewell = async {
            if is_idle {
                sleep(FAREWELL).await;
            } else {
                select(idle, pin!(activity.finished())).await;
            }
        };
        tokio::select! {
            result = connection => result,
            () = farewell => Ok(()),
        }
    }
}

/// Moves the authority into `Host`, and joins the cookies (RFC 9113, sections 8.2.3 and 8.3.1).
fn as_version_1(request: Request<Incoming>) -> Request<Incoming> {
    let (mut head, body) = request.into_parts();
    if let Some(host) = head.uri.authority().and_then(|host| host.as_str().try_into().ok()) {
        head.headers.insert(header::HOST, host);
    }
    if let Some(path) = head.uri.path_and_query() {
        head.uri = path.clone().into();
    }
    let cookies = Vec::from_iter(head.headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes));
    if cookies.len() > 1
        && let Ok(joined) = cookies.join(&b"; "[..]).try_into()
    {
        head.headers.insert(header::COOKIE, joined);
    }
    Request::from_parts(head, body)
}

/// Gives a response a body that holds the stream's `place` until its last byte is sent, and that reports its progress.
fn as_version_2(
    response: Response,
    is_head: bool,
    place: impl Send + Sync + 'static,
    activity: Arc<Activity>,
) -> Response {
    let (mut head, body) = response.into_parts();
    if let Some(length @ 1..) = body.size_hint().exact() {
        head.headers.entry(header::CONTENT_LENGTH).or_insert(length.into());
    }
    if is_head || body.is_end_stream() {
        return Response::from_parts(head, Body::empty());
    }
    let state = (body.into_data_stream(), Bytes::new(), Arc::new(place), activity);
    let pieces = stream::try_unfold(state, async |(mut body, mut rest, place, activity)| {
        let waiting = activity.wait();
        while rest.is_empty() {
            let Some(data) = body.next().await else { return Ok(None) };
            rest = guarded(data?, Arc::clone(&place));
        }
        drop(waiting);
        Ok::<_, axum::Error>(Some((
            rest.split_to(rest.len().min(BUFFER_BYTES)),
            (body, rest, place, activity),
        )))
    });
    Response::from_parts(head, Body::from_stream(pieces))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufWriter, duplex};

    use super::{Activity, WatchedWriter};

    #[tokio::test]
    async fn a_connection_without_streams_is_busy_until_its_output_is_flushed() {
        let activity = Activity::default();
        let (mut client, server) = duplex(1);
        let mut writer = WatchedWriter { writer: BufWriter::new(server), is_blocked: &activity.is_blocked };
        writer.write_all(b"ab").await.unwrap();
        assert!(writer.flush().now_or_never().is_none());
        assert!(activity.is_busy());
        client.read_u8().await.unwrap();
        writer.flush().await.unwrap();
        assert!(!activity.is_busy());
    }
}
