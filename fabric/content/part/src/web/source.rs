//! Opens runs for the read engine, with the client's own request.

use std::mem::take;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::Response;
use fabric_content::parallel::ConnectionLimit;
use fabric_content::pool::Placement;
use fabric_content::read::{self, PartError, Parts, ReadError, Routed, Run, Upstream};
use fabric_content::{Fault, FetchedFrom, OriginError, Route, Stripe};
use fabric_web::body::Validator;
use fabric_web::decision::Selection;
use fabric_web::{Part, fields};
use futures_util::future::BoxFuture;
use headers::HeaderMapExt as _;
use naming::NodeId;
use tokio::time::sleep;

use super::cache::Cache;
use super::feed::Feed;
use super::request::{ByName, Request, Role};
use super::tunnel::Tunneled;
use super::upstream::Wanted;

/// Maximum number of retries of a request.
const ATTEMPTS: usize = 3;
/// The longest `Retry-After` that a transfer waits for, in seconds. Readers would not wait longer.
const MAX_RETRY_S: u64 = 30;
/// The first pause after a 429 or a 503 without `Retry-After`. It doubles.
const BACKOFF: Duration = Duration::from_millis(500);

/// The bytes that a client reads, with the request by which the missing ones are fetched.
pub(super) struct Source {
    pub(super) cache: Arc<Cache>,
    pub(super) request: Arc<Request>,
    pub(super) selection: Selection,
    /// Whether the client may get the bytes. Until then they may be outdated, and are not worth fetching without a reader.
    pub(super) is_authorized: AtomicBool,
    /// The route of this version, once the request has one for its URL.
    pub(super) route: OnceLock<Route>,
}

impl Upstream for Source {
    fn open(
        &self,
        range: Range<u64>,
        stripe: Option<Stripe>,
        first_peer: Option<NodeId>,
    ) -> BoxFuture<'_, Result<Run, ReadError>> {
        Box::pin(async move {
            if self.selection.record.body.validator == Validator::Weak {
                return Err(ReadError::NotCached);
            }
            let error = match self.request_routed(&range, stripe).await {
                Ok(run) => return Ok(run),
                Err(error) => error,
            };
            self.cache.records.expire(&self.request.http.key, &self.selection.record).await;
            Box::pin(self.request_first_peer(first_peer, &range, stripe)).await.ok_or(error.into())
        })
    }

    fn route(&self) -> Option<&Route> {
        let (route, Selection { record, range, .. }) = (self.request.route.get()?, &self.selection);
        Some(self.route.get_or_init(|| route.for_version(record.body.version(), range.start).clone()))
    }

    fn placement(&self) -> Option<&Placement> {
        self.request.placement.as_ref()
    }

    fn segment_end(&self, position: u64) -> u64 {
        self.request.segment_end(&self.selection, position)
    }

    fn outlives_readers(&self) -> bool {
        !self.selection.is_range
            && !self.request.is_owned_elsewhere()
            && self.selection.range.end <= self.cache.max_unattended
            && self.is_authorized.load(Ordering::Relaxed)
    }

    fn parallel(&self) -> Option<(&ConnectionLimit, &dyn Parts)> {
        Some((&self.request.site.server.as_ref()?.parallel, self))
    }
}

impl Parts for Source {
    fn are_useful(&self) -> bool {
        // The client of a range may leave at any byte. But a blob is of use only as a whole, even if it is requested as a range.
        let may_leave = self.selection.is_range && self.request.http.digest().is_none();
        !may_leave
            && self.request.placement.is_none()
            && self.cache.store.status().disk.is_none_or(|disk| disk.bypassed.is_none())
    }

    fn open_part(&self, range: Range<u64>) -> BoxFuture<'_, Result<Run, PartError>> {
        Box::pin(async move {
            let sent = self.cache.upstream.send(
                &self.request,
                Method::GET,
                self.headers(&range, true),
                Body::empty(),
            );
            let response = sent.await.or(Err(PartError::Refused))?;
            if matches!(response.status().as_u16(), 429 | 503) {
                return Err(PartError::Throttled);
            }
            self.accept(response, FetchedFrom::Origin, range.start)
                .filter(|run| run.skip == 0)
                .ok_or(PartError::Refused)
        })
    }
}

impl Source {
    async fn request_first_peer(
        &self,
        node: Option<NodeId>,
        range: &Range<u64>,
        stripe: Option<Stripe>,
    ) -> Option<Run> {
        let node =
            node.filter(|node| !self.request.hops.contains(node) && self.request.placement.is_none())?;
        let headers = self.headers(range, !self.request.http.fixes_range());
        let response = self
            .cache
            .upstream
            .ask_peer(node, Tunneled { stripe, ..self.tunneled(&headers, Role::Parent) })
            .await
            .ok()?;
        self.accept(response, FetchedFrom::Node(node), range.start)
    }

    /// Returns the client's headers, with `range` in place of its own if the request `narrows`.
    fn headers(&self, range: &Range<u64>, narrows: bool) -> HeaderMap {
        let mut headers = self.request.http.headers.clone();
        if let Some(range) = headers::Range::bytes(range.clone()).ok().filter(|_| narrows) {
            headers.typed_insert(range);
        }
        headers
    }

    /// Returns a request for more bytes of this version. They need no new permission.
    fn tunneled<'a>(&'a self, headers: &'a HeaderMap, role: Role) -> Tunneled<'a> {
        let by_name = ByName::Version(self.selection.record.body.version());
        Tunneled { headers, by_name, ..Tunneled::unchanged(&self.request, role) }
    }

    /// Takes the body of a response from the byte `start` on, if it has that byte of this version.
    fn accept(&self, response: Response, from: FetchedFrom, start: u64) -> Option<Run> {
        let part = Part::of(response.status(), response.headers()).ok()?;
        if part.body != self.selection.record.body || !part.range.contains(&start) {
            return None;
        }
        let mut run = self.run(response, from, part.range);
        run.seek(start);
        Some(run)
    }

    /// Requests a range with the client's own request. That stays as it is if the origin accepts no other range.
    async fn request_routed(&self, range: &Range<u64>, stripe: Option<Stripe>) -> Result<Run, OriginError> {
        let request = &*self.request;
        let wanted = stripe.map_or(Wanted::All(Stripe::at(range.start)), Wanted::Only);
        // A parent may still wait for its own response. Only an equal request waits with it.
        let is_whole_stripe = stripe
            .is_some_and(|stripe| *range == (stripe.next(0)..self.selection.record.object.length))
            && fields::range(&request.http.headers).is_none();
        let (mut narrows, mut may_pause, mut status) =
            (!request.http.fixes_range() && !is_whole_stripe, true, StatusCode::OK);
        for attempt in 0..=ATTEMPTS {
            let headers = self.headers(range, narrows);
            // An owner would send only the first segment of the client's own range.
            let role =
                if narrows || self.segment_end(range.start) == u64::MAX { Role::Client } else { Role::Relay };
            let sent = self.cache.upstream.send_routed(self.tunneled(&headers, role), wanted).await;
            let (response, from) = sent.map_err(|error| OriginError::Unavailable(error.to_string()))?;
            status = response.status();
            let pause = response
                .headers()
                .get(header::RETRY_AFTER)
                .and_then(|pause| pause.to_str().ok()?.parse().ok());
            if let Some(mut run) = self.accept(response, from, range.start) {
                run.can_seek &= is_whole_stripe || narrows && status == StatusCode::PARTIAL_CONTENT;
                return Ok(run);
            }
            match (status.as_u16(), pause) {
                (429 | 503, Some(pause @ ..=MAX_RETRY_S)) if take(&mut may_pause) => {
                    sleep(Duration::from_secs(pause)).await
                }
                // The node's own further connections may be the cause.
                (429 | 503, None) if attempt < ATTEMPTS => sleep(BACKOFF * (1 << attempt)).await,
                (400 | 403 | 416 | 501, _) if take(&mut narrows) => {}
                // A peer may have another version than the origin.
                (200..300, _) => {
                    let FetchedFrom::Node(node) = from else { break };
                    self.route().inspect(|route| route.report(node, Fault::Lacking));
                }
                _ => break,
            }
        }
        Err(OriginError::Unavailable(format!(
            "the origin does not send the rest of this version: it answers {status}"
        )))
    }

    /// Takes the body of a response with the bytes `rest`.
    pub(super) fn run(&self, response: Response, from: FetchedFrom, rest: Range<u64>) -> Run {
        let has_ranges = response.status() == StatusCode::PARTIAL_CONTENT
            || response.headers().get(header::ACCEPT_RANGES).is_some_and(|unit| unit == "bytes");
        let can_seek = has_ranges && !self.request.http.fixes_range();
        let (stripe, routed) = (response.extensions().get().copied(), response.extensions().get().copied());
        // The request may have followed the route of another version.
        if let Some((route, Routed(node))) = self.route().zip(routed) {
            route.begin_at(node);
        }
        Run {
            body: read::Body::Bytes(Box::new(Feed::of(response))),
            from,
            stripe,
            rest,
            skip: 0,
            can_seek,
            routed,
        }
    }
}
