//! Sends single requests to an origin, over real connections or over those of the simulation.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderMap, Method, Uri};
use axum::response::Response;
use fabric_content::sources::OriginBudget;
use fabric_web::rate_limit::RateLimit;
use futures_util::future::BoxFuture;
use node_budget::Budget;

use super::hang::HangWatch;
use super::recent::Recent;
use crate::bandwidth::Limiter;
use crate::config::WebOrigin;
use crate::http::clock::WallClock;
use crate::http::message::error::UpstreamError;
use crate::http::message::rate_limit::LastRateLimit;
use crate::http::message::spelling::Spelling;
use crate::trace;

/// Maximum time for which an upload or a download may make no progress.
pub(crate) const STALL: Duration = fabric_content::read::STALL;

/// Marks a response whose body is delimited by the end of its connection, so that truncation cannot be detected.
#[derive(Clone, Copy)]
pub(crate) struct EndsWithConnection;

/// A request on its way to a server, without its body.
pub(crate) struct Outgoing {
    pub(crate) method: Method,
    pub(crate) uri: Uri,
    pub(crate) headers: HeaderMap,
    pub(crate) spelling: Spelling,
    /// Whether the request is for metadata, such as an index page or a manifest, and not for a file or blob.
    /// Such responses are short, so they may share an HTTP/2 connection.
    pub(crate) is_metadata: bool,
}

impl Outgoing {
    pub(crate) fn new(method: Method, uri: Uri, headers: HeaderMap) -> Self {
        Self { method, uri, headers, spelling: Spelling::default(), is_metadata: false }
    }
}

/// Creates the transports to origins. The simulation has its own implementation.
pub(crate) trait Dialer: Send + Sync {
    /// Returns the transport for one origin. `limiter` limits the bandwidth of its response bodies, and its buffers count against the memory
    /// `budget`.
    fn transport(&self, origin: &WebOrigin, limiter: Arc<Limiter>, budget: Budget) -> Box<dyn Transport>;
    /// Returns the bytes that all origins have sent, headers included.
    fn received(&self) -> u64;
    /// Returns the note for `smartswitch status` about the last host to which connections have timed out, if that was recent.
    fn silent_host(&self) -> Option<String>;
}

/// The connections of one origin.
pub(crate) trait Transport: Send + Sync {
    /// Sends a request as it is, and returns the response before its body has come. Follows no redirects.
    fn send<'a>(
        &'a self,
        outgoing: &'a Outgoing,
        body: Body,
    ) -> BoxFuture<'a, Result<Response, UpstreamError>>;
}

/// The client of one origin. All its requests pass here, also those for tokens and for the targets of redirects.
pub(crate) struct Client {
    pub(crate) transport: Box<dyn Transport>,
    pub(crate) budget: Arc<OriginBudget>,
    /// The note for `smartswitch status` that the origin is rate-limiting this node's requests.
    pub(crate) rate_limit: Arc<Recent>,
    pub(crate) last_rate_limit: Arc<LastRateLimit>,
    pub(crate) hang_watch: Arc<HangWatch>,
    pub(crate) clock: WallClock,
}

impl Client {
    /// Sends a request unchanged. After a 429 or 503 it notes that the origin is overloaded, which pauses background revalidations.
    pub(crate) async fn send(&self, outgoing: &Outgoing, body: Body) -> Result<Response, UpstreamError> {
        let context = trace::origin_request(&outgoing.method, &outgoing.uri);
        let note_failure = |error: &UpstreamError| trace::note_error(&context, error.reason().name(), "");
        // The response to an upload waits for its client.
        let _waiting = body.is_end_stream().then(|| self.hang_watch.wait());
        let response = self.transport.send(outgoing, body).await.inspect_err(note_failure)?;
        self.hang_watch.note_response();
        let status = response.status();
        trace::note_status(&context, status, status.is_client_error() || status.is_server_error());
        if matches!(status.as_u16(), 429 | 503) {
            self.note_overload(outgoing.uri.host().unwrap_or_default(), &response);
        }
        Ok(trace::until_last_byte(response, context))
    }

    fn note_overload(&self, host: &str, response: &Response) {
        let status = response.status().as_u16();
        let limit = RateLimit::of(response.status(), response.headers(), self.clock.now());
        let pause = limit.and_then(|limit| limit.pause);
        self.budget.note_overload(pause);
        // Report only a rate limit. `limit` is `None` for a 503 that asks for no pause, which is an ordinary outage.
        if let Some(limit) = limit {
            self.last_rate_limit.note(limit);
            let problem = format!(
                "{host} limits the rate of this node with status {status}, so background revalidations pause while it \
                 serves no request; raise the node's quota there, or save requests with `honor_max_age`"
            );
            self.rate_limit.note_lasting(problem, pause.unwrap_or_default());
        }
    }
}
