//! The origin: a web server behind one uplink, with the faults that a test chooses for each request.

use std::collections::HashMap;
use std::future::pending;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use content_simulation::network::{Link, PIECE_LEN, carry_piece};
use content_simulation::world::World;
use fabric_content::chunk::CHUNK_LEN;
use futures_util::future::BoxFuture;
use node_budget::Budget;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::file::{File, Reply};
use super::object_store::ObjectStore;
use super::peers::socket;
use crate::bandwidth::Limiter;
use crate::config::WebOrigin;
use crate::http::message::error::UpstreamError;
use crate::http::message::response::respond;
use crate::http::origin_client::client::{Dialer, Outgoing, Transport};

/// The header that links a request at the origin to a client's request.
pub(super) const REQUEST_ID: &str = "x-request-id";
/// The time until the server begins to answer.
const LATENCY: Duration = Duration::from_millis(100);
/// The length of the pieces in which transfers take turns on a limited uplink.
const SHORT_PIECE_LEN: u64 = 32 << 10;

/// The server's reaction to one request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Behavior {
    Send,
    /// Sends the headers after this time.
    Delay(Duration),
    /// Sends with this pause before each piece, as a CDN that limits each connection does.
    Throttle(Duration),
    /// Slows down to 2 KB/s after this number of bytes.
    TrickleAfter(u64),
    /// Resets the connection after this number of bytes.
    ResetAfter(u64),
    /// Never sends the headers.
    Hang,
    /// Refuses the connection.
    Refuse,
    /// Answers with status 500.
    Fail,
    /// Answers with status 429, and with this `Retry-After`.
    Limit(Option<&'static str>),
    /// Answers with status 503, and with this `Retry-After`.
    Unavailable(Option<&'static str>),
    /// Answers from a replica that has its own validator.
    OtherValidator,
}

/// A request, as a script sees it.
pub(super) struct Arrival<'a> {
    /// The number of earlier requests since the script was set.
    pub(super) number: u64,
    /// The number of earlier requests for the same request of a client. Direct access sends only the first.
    pub(super) repetition: u64,
    pub(super) path: &'a str,
    /// The value of `Authorization`.
    pub(super) user: Option<&'a str>,
}

type Script = Box<dyn FnMut(Arrival<'_>) -> Behavior + Send>;

#[derive(Default)]
pub(crate) struct WebServer(Mutex<State>);

#[derive(Default)]
struct State {
    files: HashMap<String, File>,
    /// If present, it answers in place of the files and the script.
    store: Option<Arc<ObjectStore>>,
    script: Option<Script>,
    uplink: Option<Arc<Link>>,
    /// The only token that is valid.
    token: u64,
    /// The number of requests with each [`REQUEST_ID`].
    repetitions: HashMap<Option<HeaderValue>, u64>,
    requests: u64,
    sent_bytes: u64,
}

impl WebServer {
    pub(crate) fn put(&self, path: &str, file: File) {
        self.0.lock().files.insert(path.to_owned(), file);
    }

    pub(super) fn become_store(&self, store: Arc<ObjectStore>) {
        self.0.lock().store = Some(store);
    }

    pub(super) fn file(&self, path: &str) -> File {
        self.0.lock().files[path]
    }

    /// Replaces a file with its next version.
    pub(crate) fn change(&self, path: &str) {
        self.0.lock().files.get_mut(path).unwrap().version += 1;
    }

    /// Chooses the behavior for each further request, and resets the counters.
    pub(super) fn set_script(&self, script: impl FnMut(Arrival<'_>) -> Behavior + Send + 'static) {
        let mut state = self.0.lock();
        state.script = Some(Box::new(script));
        state.requests = 0;
        state.sent_bytes = 0;
    }

    /// Sends each further response between a tenth of `max` and `max` after it has read the file.
    pub(crate) fn delay_responses(&self, mut random: fastrand::Rng, max: Duration) {
        self.set_script(move |_| Behavior::Delay(max * random.u32(10..=100) / 100));
    }

    /// Lets all further responses share one link.
    pub(super) fn limit_uplink(&self, bytes_per_s: u64) {
        let chunk_time = Duration::from_secs_f64(CHUNK_LEN as f64 / bytes_per_s as f64);
        self.0.lock().uplink = Some(Arc::new(Link::new(chunk_time)));
    }

    pub(super) fn token(&self) -> HeaderValue {
        self.0.lock().token.into()
    }

    /// Refuses further requests with the present token. Responses that have begun go on.
    pub(super) fn expire_token(&self) {
        self.0.lock().token += 1;
    }

    pub(crate) fn requests(&self) -> u64 {
        self.0.lock().requests
    }

    pub(crate) fn sent_bytes(&self) -> u64 {
        self.0.lock().sent_bytes
    }

    /// Counts a request, and asks the script for its behavior.
    fn receive(&self, request: &Outgoing) -> Behavior {
        let State { script, repetitions, requests, .. } = &mut *self.0.lock();
        let repetition = repetitions.entry(request.headers.get(REQUEST_ID).cloned()).or_default();
        let user = request.headers.get(header::AUTHORIZATION).and_then(|user| user.to_str().ok());
        let arrival = Arrival { number: *requests, repetition: *repetition, path: request.uri.path(), user };
        *requests += 1;
        *repetition += 1;
        script.as_mut().map_or(Behavior::Send, |script| script(arrival))
    }
}

/// The path from one node to the server.
#[derive(Clone)]
pub(super) struct ServerPath {
    pub(super) server: Arc<WebServer>,
    pub(super) world: World,
    pub(super) node: usize,
}

impl ServerPath {
    async fn respond(&self, request: &Outgoing) -> Result<Response, UpstreamError> {
        sleep(LATENCY).await;
        let store = self.server.0.lock().store.clone();
        if let Some(store) = store {
            if let Some(copy) = store.copy(request) {
                return Ok(copy);
            }
            if let Some(list) = store.list(request) {
                // Lists overtake each other and writes.
                sleep(LATENCY * fastrand::u32(..8)).await;
                return Ok(list);
            }
            return Ok(match store.answer(request) {
                Ok((file, reply)) => self.send_reply(file, reply, Behavior::Send),
                Err(status) => status.into_response(),
            });
        }
        let mut file = self.server.file(request.uri.path());
        let behavior = self.server.receive(request);
        let Outgoing { method, uri, headers, .. } = request;
        println!(
            "{:?}: node {}: {method} {uri} {:?}: {behavior:?}",
            super::START.get().elapsed(),
            self.node,
            headers.get(header::RANGE)
        );
        if file.is_private && headers.get(header::AUTHORIZATION) != Some(&self.server.token()) {
            return Ok(StatusCode::UNAUTHORIZED.into_response());
        }
        match behavior {
            Behavior::Hang => pending().await,
            Behavior::Delay(delay) => sleep(delay).await,
            Behavior::Refuse => return Err(UpstreamError::Transport("connection refused".into())),
            Behavior::Fail => return Ok(StatusCode::INTERNAL_SERVER_ERROR.into_response()),
            Behavior::Limit(pause) => {
                let headers = pause.map(|pause| [(header::RETRY_AFTER, pause)]);
                return Ok((StatusCode::TOO_MANY_REQUESTS, headers, ()).into_response());
            }
            Behavior::Unavailable(pause) => {
                let headers = pause.map(|pause| [(header::RETRY_AFTER, pause)]);
                return Ok((StatusCode::SERVICE_UNAVAILABLE, headers, ()).into_response());
            }
            // The test itself changes the file.
            _ if !method.is_safe() => return Ok(StatusCode::NO_CONTENT.into_response()),
            // The bytes differ too, so a client notices if a node mixes them in.
            Behavior::OtherValidator => file.version += 1000,
            _ => {}
        }
        Ok(self.send_reply(file, file.reply(method, headers), behavior))
    }

    fn send_reply(&self, file: File, Reply { status, headers, body }: Reply, behavior: Behavior) -> Response {
        if body.is_empty() {
            return respond(status, headers, Body::empty());
        }
        respond(status, headers, socket(|pieces| self.clone().send_body(file, body, behavior, pieces)))
    }

    async fn send_body(
        self,
        file: File,
        range: Range<u64>,
        behavior: Behavior,
        pieces: mpsc::Sender<Bytes>,
    ) -> Option<()> {
        let node = &self.world.nodes()[self.node];
        let uplink = self.server.0.lock().uplink.clone();
        let links = Vec::from_iter(uplink.as_deref().into_iter().chain([&node.down]));
        let mut position = range.start;
        while position < range.end {
            let sent = position - range.start;
            let (len, pause) = match behavior {
                Behavior::ResetAfter(bytes) if sent >= bytes => return None,
                Behavior::TrickleAfter(bytes) if sent >= bytes => (1000, Duration::from_millis(500)),
                Behavior::Throttle(pause) => (PIECE_LEN, pause),
                _ if uplink.is_some() => (SHORT_PIECE_LEN, Duration::ZERO),
                _ => (PIECE_LEN, Duration::ZERO),
            };
            let end = range.end.min(position + len);
            sleep(pause).await;
            self.server.0.lock().sent_bytes += end - position;
            carry_piece(&links, &[node], end - position).await;
            pieces.send(file.bytes(position..end)).await.ok()?;
            position = end;
        }
        Some(())
    }
}

impl Transport for ServerPath {
    fn send<'a>(&'a self, outgoing: &'a Outgoing, _: Body) -> BoxFuture<'a, Result<Response, UpstreamError>> {
        Box::pin(self.respond(outgoing))
    }
}

impl Dialer for ServerPath {
    fn transport(&self, _: &WebOrigin, _: Arc<Limiter>, _: Budget) -> Box<dyn Transport> {
        Box::new(self.clone())
    }

    fn received(&self) -> u64 {
        self.server.sent_bytes()
    }

    fn silent_host(&self) -> Option<String> {
        None
    }
}
