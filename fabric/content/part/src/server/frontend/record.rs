//! The record of one request, from its arrival to its last byte. It feeds the counters, the span and the log of requests.
//!
//! Queries are left out everywhere, because they may have secrets.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::{Duration, Instant};

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use fabric_web::{Outcome, Reason, decision};
use hyper::body::{Frame, SizeHint};
use node_part::ending::{Ending, GIVE_UP_WAIT};
use node_part::http::Peer;
use opentelemetry::trace::TraceContextExt as _;
use opentelemetry::{Context, KeyValue};

use super::upload::Upload;
use crate::http::origins::Target;
use crate::http::origins::metrics::OriginMetrics;
use crate::reply::CACHE;
use crate::responses::Responses;
use crate::trace;

/// The status in the log for a client that has left before the headers, as in nginx's log.
const CLIENT_LEFT: u16 = 499;

/// A request under way. It is counted when it is dropped.
pub(super) struct Record {
    began: Instant,
    /// Whether a client waits for the response, and not the node itself.
    has_client: bool,
    /// Present if the request has a body. The response of an upload waits for its client.
    pub(super) upload: Option<Upload>,
    is_head: bool,
    /// Present once the origin is known.
    responses: Option<Arc<Responses>>,
    /// Present for an HTTP origin, until the headers are ready.
    metrics: Option<Arc<OriginMetrics>>,
    /// Present once the headers are ready.
    status: Option<StatusCode>,
    outcome: Option<Outcome>,
    /// Whether the response is a hit, here or at a peer, and so shows nothing about the origin's health.
    is_unconfirmed: bool,
    bytes: u64,
    body: BodyState,
    /// Present if the request is logged or traced.
    details: Option<Box<Details>>,
}

/// The facts that only the log and the span need.
struct Details {
    is_logged: bool,
    context: Context,
    client: IpAddr,
    method: Method,
    path: String,
    /// The value of `X-Cache`.
    from: Option<String>,
}

#[derive(Clone, Copy)]
enum BodyState {
    /// The client's connection takes the next bytes when it has room for them.
    Flowing,
    /// The client has been waiting for the next bytes since this time.
    Waiting(Instant),
    Whole,
    Cut,
}

impl Record {
    /// `origin` is the origin that has the address for itself. `context` has the request's span, if it is traced.
    pub(super) fn begin(
        origin: Option<&str>,
        peer: Peer,
        request: &Request,
        is_logged: bool,
        context: &Context,
    ) -> Self {
        let details = (is_logged || context.has_active_span()).then(|| {
            let uri = request.uri();
            let front = origin.map(|name| format!("/{name}")).or_else(|| uri.host().map(str::to_owned));
            Box::new(Details {
                is_logged,
                context: context.clone(),
                client: peer.address,
                method: request.method().clone(),
                path: front.unwrap_or_default() + uri.path(),
                from: None,
            })
        });
        Self {
            began: Instant::now(),
            has_client: peer.ends.is_some(),
            upload: None,
            is_head: request.method() == Method::HEAD,
            responses: None,
            metrics: None,
            status: None,
            outcome: None,
            is_unconfirmed: false,
            bytes: 0,
            body: BodyState::Flowing,
            details,
        }
    }

    /// Notes the HTTP origin of the request.
    pub(super) fn set_target(&mut self, target: &Target) {
        self.responses = Some(target.responses());
        self.metrics = Some(target.metrics());
    }

    /// Notes the counters of a request that is for no HTTP origin.
    pub(super) fn set_responses(&mut self, responses: Arc<Responses>) {
        self.responses = Some(responses);
    }

    /// Notes that the headers are ready. Returns the response with a body that completes the record.
    pub(super) fn follow(mut self, response: Response) -> Response {
        let wait = self.began.elapsed();
        let status = response.status();
        self.status = Some(status);
        self.outcome = response.extensions().get().copied();
        self.is_unconfirmed = match self.outcome {
            Some(Outcome::Hit) => true,
            Some(Outcome::Miss(_) | Outcome::Partial) => {
                fabric_web::outcome::is_unconfirmed(response.headers())
            }
            _ => false,
        };
        self.count_wait(wait);
        if let Some((metrics, outcome)) = self.metrics.take().zip(self.outcome) {
            metrics.count_request(outcome);
        }
        if let Some(details) = &mut self.details {
            details.from =
                response.headers().get(CACHE).and_then(|from| from.to_str().ok()).map(str::to_owned);
        }
        let length = response
            .headers()
            .get(header::CONTENT_LENGTH)
            .and_then(|length| length.to_str().ok()?.parse().ok());
        let has_no_body = self.is_head || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
        if has_no_body || length == Some(0) || response.body().is_end_stream() {
            self.body = BodyState::Whole;
            return response;
        }
        response.map(|body| Body::new(RecordedBody { body, length, record: self }))
    }

    /// Returns the counters of the origin, unless the node has made the request itself.
    fn counters(&self) -> Option<&Responses> {
        self.responses.as_deref().filter(|_| self.has_client)
    }

    fn count_wait(&self, wait: Duration) {
        if let Some(responses) = self.counters().filter(|_| self.upload.is_none()) {
            responses.count_wait(self.outcome, wait);
        }
    }

    fn ending(&self) -> Ending {
        if self.upload.as_ref().is_some_and(Upload::is_broken) {
            return Ending::Left;
        }
        let Some(status) = self.status else { return Ending::GaveUp };
        match self.body {
            _ if is_failure(status) => Ending::ServerError,
            _ if status.is_client_error() => Ending::ClientError,
            BodyState::Whole => Ending::Complete,
            BodyState::Cut => Ending::Cut,
            BodyState::Waiting(since) if since.elapsed() >= GIVE_UP_WAIT => Ending::GaveUp,
            BodyState::Waiting(_) | BodyState::Flowing => Ending::Left,
        }
    }

    fn count(&self, responses: &Responses, ending: Ending, duration: Duration) {
        responses.endings.add(ending);
        responses.durations.observe(duration);
        let reason = || {
            let reason = self.outcome.and_then(Outcome::reason);
            reason.map(|reason| format!(" ({})", reason.name())).unwrap_or_default()
        };
        match ending {
            Ending::ServerError => responses
                .note_failure(|| format!("the last one got {}{}", self.status.unwrap_or_default(), reason())),
            _ if matches!(self.outcome, Some(Outcome::Stale(_))) => {
                responses.note_failure(|| format!("the last one was served stale{}", reason()));
            }
            Ending::Cut => responses.note_failure(|| "the body of the last one was truncated".to_owned()),
            Ending::GaveUp if duration >= GIVE_UP_WAIT && self.upload.is_none() => {
                responses.note_failure(|| {
                    format!("the client of the last one gave up after {} s", duration.as_secs())
                });
            }
            Ending::Complete if !self.is_unconfirmed => {
                responses
                    .failures
                    .note_response(self.bytes > 0 && self.outcome != Some(Outcome::Revalidated));
            }
            _ => {}
        }
    }

    fn log(&self, Details { client, method, path, from, .. }: &Details, ending: Ending, duration: Duration) {
        let status = self.status.map_or(CLIENT_LEFT, |status| status.as_u16());
        let outcome = self.outcome.map(Outcome::name);
        let reason = self.outcome.and_then(Outcome::reason).map(Reason::name);
        let bytes = self.bytes;
        let ms = duration.as_millis();
        let result = ending.name();
        tracing::info!(%client, %method, path, status, bytes, from, ms, outcome, reason, result, "request");
    }

    fn end_span(&self, details: &Details, ending: Ending) {
        let span = details.context.span();
        let origin = self
            .responses
            .as_ref()
            .map(|responses| responses.origin.as_str())
            .filter(|name| !name.is_empty());
        if let Some(origin) = origin {
            let route = format!("/{origin}/*");
            span.update_name(format!("{} {route}", trace::span_name(&details.method)));
            span.set_attribute(KeyValue::new("http.route", route));
        }
        let texts = [
            ("smartswitch.origin", origin),
            ("smartswitch.outcome", self.outcome.map(Outcome::name)),
            ("smartswitch.reason", self.outcome.and_then(Outcome::reason).map(Reason::name)),
            ("smartswitch.source", details.from.as_deref()),
        ];
        span.set_attributes(
            texts.into_iter().filter_map(|(key, text)| Some(KeyValue::new(key, text?.to_owned()))),
        );
        if let Some(status) = self.status {
            trace::note_status(&details.context, status, status.is_server_error());
            span.set_attribute(KeyValue::new("http.response.body.size", self.bytes as i64));
        }
        if ending == Ending::Cut {
            trace::note_error(&details.context, ending.name(), "the body was truncated");
        }
        trace::end(&details.context, ending);
    }
}

/// Whether a status reports a failure that the client cannot mend. A 407 comes from the proxy between the node and its origin.
fn is_failure(status: StatusCode) -> bool {
    status.is_server_error()
        || decision::is_unavailable(status)
        || status == StatusCode::PROXY_AUTHENTICATION_REQUIRED
}

impl Drop for Record {
    fn drop(&mut self) {
        let duration = self.began.elapsed();
        let ending = self.ending();
        if self.status.is_none() {
            self.count_wait(duration);
        }
        if let Some(responses) = self.counters() {
            self.count(responses, ending, duration);
        }
        let Some(details) = &self.details else { return };
        if details.is_logged {
            self.log(details, ending, duration);
        }
        if details.context.has_active_span() {
            self.end_span(details, ending);
        }
    }
}

/// A body that tells its record how far it has come.
struct RecordedBody {
    body: Body,
    /// The value of `Content-Length`. hyper does not poll for the end of a body that has reached it.
    length: Option<u64>,
    record: Record,
}

impl HttpBody for RecordedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        task: &mut task::Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Self { body, length, record } = &mut *self;
        // The requests for later gaps belong to the same trace.
        let _attached = record.details.as_ref().map(|details| details.context.clone().attach());
        let polled = Pin::new(&mut *body).poll_frame(task);
        record.body = match &polled {
            Poll::Pending if matches!(record.body, BodyState::Flowing) => BodyState::Waiting(Instant::now()),
            Poll::Pending => record.body,
            Poll::Ready(Some(Ok(frame))) => {
                record.bytes += frame.data_ref().map_or(0, |data| data.len() as u64);
                let is_whole = body.is_end_stream() || length.is_some_and(|length| record.bytes >= length);
                if is_whole { BodyState::Whole } else { BodyState::Flowing }
            }
            Poll::Ready(None) if length.is_none_or(|length| record.bytes >= length) => BodyState::Whole,
            Poll::Ready(_) => BodyState::Cut,
        };
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
