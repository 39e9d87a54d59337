//! Fetches missing ranges for the read engine, using the client's own request. Each response becomes a [`Run`].

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use axum::http::{HeaderMap, Method, StatusCode, header};
use fabric_content::parallel::ConnectionLimit;
use fabric_content::read::{self, PartError, Parts, ReadError, Retention, Run, Upstream};
use fabric_content::sources::{Attempt, AttemptError, Need, OriginBudget, Remedy, Retries, Sources};
use fabric_content::{Fault, OriginError};
use fabric_web::decision::{self, Selection};
use fabric_web::evidence::Occasion;
use fabric_web::rate_limit::RateLimit;
use fabric_web::{Part, fields};
use futures_util::future::BoxFuture;
use headers::HeaderMapExt as _;

use crate::http::cache::Cache;
use crate::http::caller::{ByName, Role};
use crate::http::message::error::UpstreamError;
use crate::http::message::feed::Feed;
use crate::http::message::fetched::Fetched;
use crate::http::request::ClientRequest;
use crate::http::slices;
use crate::http::upstream::tunnel::OutgoingRequest;

/// The read engine's [`Upstream`] for one client request. It fetches the missing parts of `selection` by resending `request`.
pub(super) struct RangeFetcher {
    pub(super) cache: Arc<Cache>,
    pub(super) request: Arc<ClientRequest>,
    pub(super) selection: Selection,
    /// Set once the client has permission to read the body. Until then the version may be outdated, so its download stops with the last reader.
    pub(super) is_authorized: AtomicBool,
    /// The sources of this version of the body, set at the first miss.
    pub(super) sources: OnceLock<Sources>,
}

impl Upstream for RangeFetcher {
    fn sources(&self, _: u64) -> &Sources {
        let Selection { record, range, .. } = &self.selection;
        let of_url = self.cache.upstream.sources(&self.request);
        self.sources.get_or_init(|| of_url.of_version(Some(record.body.version()), range.start))
    }

    fn open(
        &self,
        range: Range<u64>,
        attempt: Attempt,
    ) -> BoxFuture<'_, Result<Run, AttemptError<ReadError>>> {
        Box::pin(self.request_range(range, attempt))
    }

    fn retention(&self) -> Retention {
        if self.request.placement.is_some() { Retention::Owned } else { Retention::All }
    }

    fn slice_end(&self, position: u64) -> u64 {
        slices::end(&self.request, &self.selection, position)
    }

    fn outlives_readers(&self) -> bool {
        !self.selection.is_range
            && !slices::is_owned_elsewhere(&self.request)
            && self.selection.range.end <= self.cache.max_unattended
            && self.is_authorized.load(Ordering::Relaxed)
    }

    fn may_expire(&self) -> bool {
        !self.request.http.is_anonymous()
    }

    fn is_throttled(&self) -> bool {
        self.request.origin.state.limiter.is_saturated()
    }

    fn is_paused(&self) -> bool {
        self.request.retry_policy.is_paused()
    }

    fn budget(&self) -> Option<&OriginBudget> {
        Some(&self.request.origin.state.budget)
    }

    fn parallel(&self) -> Option<(&ConnectionLimit, &dyn Parts)> {
        Some((&self.request.origin.server.as_ref()?.parallel, self))
    }
}

impl Parts for RangeFetcher {
    fn are_useful(&self) -> bool {
        // Do not split a range request into parallel parts, because the client may disconnect early and the parts would be wasted.
        // A blob (a URL with a digest in its path) is split anyway, because clients need all of a blob.
        let may_leave = self.selection.is_range && self.request.http.digest().is_none();
        !may_leave
            && !self.request.retry_policy.is_paused()
            && self.request.placement.is_none()
            && !self.cache.store.has_bypassed_drive()
    }

    fn open_part(&self, range: Range<u64>) -> BoxFuture<'_, Result<Run, PartError>> {
        Box::pin(async move {
            let sent = self.cache.upstream.send(&self.request, Method::GET, self.headers(&range, true));
            let response = sent.await.or(Err(PartError::Refused))?;
            if matches!(response.status().as_u16(), 429 | 503) {
                return Err(PartError::Throttled);
            }
            let fetched = Fetched::from_origin(response);
            let sent = self.bytes_in(&fetched).filter(|sent| sent.start == range.start);
            Ok(self.run(fetched, sent.ok_or(PartError::Refused)?))
        })
    }
}

impl RangeFetcher {
    /// Sends the client's request with `range` in its `Range` header.
    /// Sends it unchanged instead if the header cannot be changed (it may be signed), or if the origin rejects the changed request.
    async fn request_range(
        &self,
        range: Range<u64>,
        attempt: Attempt,
    ) -> Result<Run, AttemptError<ReadError>> {
        let http = &self.request.http;
        // Add no `Range` header when requesting a whole stripe. The parent in the distribution tree may still be waiting for its own upstream
        // response, and can collapse this request into that one only if their ranges are equal.
        let is_whole_stripe = fields::range(&http.headers).is_none()
            && attempt.stripe.is_some_and(|stripe| range == (stripe.next(0)..self.selection.range.end));
        let mut narrows = !http.fixes_range() && !is_whole_stripe;
        let mut fetched = self.send(&self.headers(&range, narrows), &attempt).await?;
        if narrows && matches!(fetched.response.status().as_u16(), 400 | 403 | 416 | 501) {
            // Fail over instead of sending the unchanged request to the slice's owner. It would return only the first slice of the client's original
            // range, which may not contain `range`.
            if attempt.owner().is_some() {
                return Err(refusal(fetched.response.status(), Remedy::FailOver(Fault::Lacking)));
            }
            narrows = false;
            fetched = self.send(&http.headers, &attempt).await?;
        }
        let Some(sent) = self.bytes_around(&fetched, range.start) else {
            return Err(self.reject(fetched, &attempt).await);
        };
        let honors_range = narrows && fetched.response.status() == StatusCode::PARTIAL_CONTENT;
        Ok(self.run_from(fetched, sent, range.start, is_whole_stripe || honors_range))
    }

    /// Sends the `headers` of a probe for `gap` to the nearest source. The origin's response or error is final, as it is with direct access.
    ///
    /// The request names no version, because the selected one may be outdated. A peer then asks the origin before it promises bytes that it lacks.
    pub(super) async fn probe(&self, gap: Range<u64>, headers: &HeaderMap) -> Result<Fetched, UpstreamError> {
        let unchanged = OutgoingRequest::unchanged(&self.request, Role::Client);
        let outgoing = OutgoingRequest { headers, by_name: ByName::Any, ..unchanged };
        let start = gap.start;
        let send = |attempt: Attempt| async move {
            let peer = attempt.node();
            let fetched = self.cache.upstream.send_attempt(outgoing, attempt).await?;
            if let Some(node) = peer
                && fetched.response.status().is_success()
                && !fetched.evidence(self.request.arrival()).is_confirmed()
                && self.bytes_around(&fetched, start).is_none()
            {
                let error = UpstreamError::Peer { node, error: "it does not have the gap".into() };
                return Err(AttemptError { error, remedy: Remedy::FailOver(Fault::Lacking) });
            }
            Ok(fetched)
        };
        let may_be_seek = self.selection.may_be_seek() && self.request.caller.stripe().is_none();
        let need = Need::for_gap(gap, &self.selection.range, may_be_seek);
        self.sources(start).open(need, &mut Retries::only_failover(), None, send).await
    }

    /// Requests more bytes of the selected version. The request names that version, so that a peer can serve it without revalidating.
    async fn send(&self, headers: &HeaderMap, attempt: &Attempt) -> Result<Fetched, AttemptError<ReadError>> {
        let by_name = ByName::Version(self.selection.record.body.version());
        let outgoing = OutgoingRequest {
            headers,
            by_name,
            is_continuation: true,
            ..OutgoingRequest::unchanged(&self.request, Role::Client)
        };
        let sent = self.cache.upstream.send_attempt(outgoing, attempt.clone()).await;
        sent.map_err(|AttemptError { error, remedy }| AttemptError {
            error: OriginError::Unavailable(error.to_string()).into(),
            remedy,
        })
    }

    /// Returns the error for a response that lacks the requested bytes, with its remedy: retry, try another source, or give up.
    async fn reject(&self, fetched: Fetched, attempt: &Attempt) -> AttemptError<ReadError> {
        let copy = fetched.head();
        drop(fetched);
        let head = copy.evidence(self.request.arrival());
        if decision::is_unavailable(head.status) {
            let origin = &self.request.origin;
            let limit = RateLimit::of(head.status, head.headers, origin.clock.now());
            // Record the rate limit here, because a node that reaches the origin only through a peer sees the limit only in that peer's response.
            if let Some(limit) = limit {
                origin.state.last_rate_limit.note(limit);
            }
            return refusal(head.status, Remedy::Retry(limit.and_then(|limit| limit.pause)));
        }
        // Try another source instead of concluding that the file has changed, because a peer may have another version than the origin.
        if head.status.is_success() && attempt.peer.is_some() {
            return refusal(head.status, Remedy::FailOver(Fault::Lacking));
        }
        let record = &self.selection.record;
        self.cache.access.learn(&self.request, Occasion::BrokenDownload(record), head, None).await;
        match Part::of(head.status, head.headers) {
            Ok(part) if part.body.may_be_replica_of(&record.body) => {
                AttemptError { error: OriginError::Changed.into(), remedy: Remedy::OTHER_REPLICA }
            }
            // Try another replica after 412 or 304: the client's `If-Match` or `If-None-Match` may have met one with a different `ETag`.
            _ if matches!(head.status, StatusCode::PRECONDITION_FAILED | StatusCode::NOT_MODIFIED) => {
                refusal(head.status, Remedy::OTHER_REPLICA)
            }
            _ => refusal(head.status, Remedy::GiveUp),
        }
    }

    /// Returns a copy of the client's headers. If `narrows` is `true`, the `Range` header is set to `range`.
    fn headers(&self, range: &Range<u64>, narrows: bool) -> HeaderMap {
        let mut headers = self.request.http.headers.clone();
        if narrows && let Ok(range) = headers::Range::bytes(range.clone()) {
            headers.typed_insert(range);
        }
        headers
    }

    /// Returns the byte range that a response carries, or `None` if it carries no bytes of the selected version.
    fn bytes_in(&self, fetched: &Fetched) -> Option<Range<u64>> {
        let part = Part::of(fetched.response.status(), fetched.response.headers()).ok()?;
        (part.body == self.selection.record.body).then_some(part.range)
    }

    /// Like [`Self::bytes_in`], but returns `None` unless the body has the byte at `position`.
    pub(super) fn bytes_around(&self, fetched: &Fetched, position: u64) -> Option<Range<u64>> {
        let is_cached = fetched.facts.cached_end.is_none_or(|end| position < end);
        self.bytes_in(fetched).filter(|sent| is_cached && sent.contains(&position))
    }

    /// Like [`Self::run`], but skips the bytes before `start`. `can_seek` is `false` if the sender has not taken a changed `Range`.
    pub(super) fn run_from(&self, fetched: Fetched, sent: Range<u64>, start: u64, can_seek: bool) -> Run {
        let mut run = self.run(fetched, sent);
        run.seek(start);
        run.can_seek &= can_seek;
        run
    }

    /// Turns a response whose body has the byte range `rest` into a [`Run`] for the read engine.
    pub(super) fn run(&self, fetched: Fetched, mut rest: Range<u64>) -> Run {
        let Fetched { response, from, facts, attempt } = fetched;
        let has_ranges = response.status() == StatusCode::PARTIAL_CONTENT
            || response.headers().get(header::ACCEPT_RANGES).is_some_and(|unit| unit == "bytes");
        let mut attempt = attempt.unwrap_or_default();
        // Move the attempt to the selected version's sources. The request may have been routed before the version was known, through the distribution
        // tree of another version.
        if self.request.sources.get().is_some() {
            attempt.continue_in(self.sources(rest.start));
        }
        if let Some(end) = facts.cached_end.filter(|end| (rest.start + 1..rest.end).contains(end))
            && facts.stripe.is_none()
            && slices::secures(&self.request, &self.selection)
        {
            rest.end = end;
            attempt.note_partial();
        }
        Run {
            body: read::Body::Bytes(Box::new(Feed::of(response))),
            from,
            stripe: facts.stripe,
            rest,
            skip: 0,
            can_seek: has_ranges && !self.request.http.fixes_range(),
            attempt,
        }
    }
}

fn refusal(status: StatusCode, remedy: Remedy) -> AttemptError<ReadError> {
    let text = format!("the origin does not send the rest of this version: it answers {status}");
    AttemptError { error: OriginError::Unavailable(text).into(), remedy }
}
