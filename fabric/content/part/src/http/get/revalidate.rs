//! Gets the permission for a cached entry: by a proof, or from the origin.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, header};
use fabric_web::decision::{self, Cached, Coverage, Probe, Verdict};
use fabric_web::evidence::Occasion;
use fabric_web::proof::{self, Proof};
use fabric_web::{Freshness, Outcome, Part, Reason, permit};

use super::background::Pending;
use super::lookup::Miss;
use super::respond::{ArrivingBody, Serve, Source};
use super::{Phase, background, repeat};
use crate::http::access::{CacheEntry, Permission};
use crate::http::cache::Cache;
use crate::http::message::error::UpstreamError;
use crate::http::message::fetched::Fetched;
use crate::http::message::response::discard;
use crate::http::request::ClientRequest;
use crate::http::slices;

/// Maximum time that a range request waits for the same client's concurrent revalidation of the same URL, in order to use its permit.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// An entry for which a request has no permission yet.
pub(super) struct Candidate {
    pub(super) entry: CacheEntry,
    /// The bytes that are arriving for this request, if any, and the outcome that is reported: a body by name, or the first gap.
    pub(super) arriving: Option<(Box<ArrivingBody>, Outcome)>,
}

impl From<CacheEntry> for Candidate {
    fn from(entry: CacheEntry) -> Self {
        Self { entry, arriving: None }
    }
}

impl Candidate {
    /// Returns [`Phase::Check`], unless too few of the bytes are cached. A miss that may be widened goes to [`Phase::FetchGap`].
    pub(super) fn check_or_miss(self, request: &ClientRequest) -> Phase {
        if decision::is_usable(&request.http, &self.entry.cached) {
            Phase::Check(self)
        } else if self.may_widen(request) {
            Phase::FetchGap(self)
        } else {
            Phase::Lock(Miss::NotCached)
        }
    }

    /// Whether the request goes on to the peers if its revalidation fails. It does if only other nodes have the origin in their
    /// configuration, or if a peer is already sending the body. A peer may reach the origin, or be allowed to serve stale content.
    fn may_ask_peers(&self, request: &ClientRequest) -> bool {
        !request.origin.is_own() || self.arriving.is_some()
    }

    fn may_fetch_gap(&self, request: &ClientRequest) -> bool {
        self.arriving.is_none()
            && !request.caller.is_only_if_cached()
            && decision::may_probe_gap(&request.http, &self.entry.cached)
    }

    /// Whether the request for the first gap may fetch ahead. In a pool only the owner does so, because other nodes keep no bytes.
    pub(super) fn may_widen(&self, request: &ClientRequest) -> bool {
        decision::may_widen(&request.http, &self.entry.cached)
            && self.may_fetch_gap(request)
            && !slices::is_owned_elsewhere(request)
    }

    /// Prepares a response that the origin has not just confirmed. It has the record's headers, those saved in the client's permit, and `Age`.
    pub(super) fn serve_by_proof(
        self,
        request: &ClientRequest,
        permission: Permission,
        outcome: Outcome,
    ) -> Serve {
        let CacheEntry { cached, permit, .. } = &self.entry;
        let mut headers =
            cached.selection.headers(permit.as_ref().map_or(&HeaderMap::new(), |permit| &permit.headers));
        let age = cached.freshness.map(Freshness::age).or(cached.confirmed);
        headers.extend(age.map(|age| (header::AGE, age.as_secs().into())));
        self.serve(request, permission, headers, outcome)
    }

    fn serve(
        self,
        request: &ClientRequest,
        permission: Permission,
        headers: HeaderMap,
        outcome: Outcome,
    ) -> Serve {
        let (source, outcome) = match self.arriving {
            Some((body, _)) if matches!(outcome, Outcome::Stale(_)) => (Source::Arriving(body), outcome),
            Some((body, outcome)) => (Source::Arriving(body), outcome),
            // Evaluate the client's conditional headers against the cached validators, because those are the ones that the response carries.
            None if permission.selection().record.is_known_to(&request.http.headers) => {
                (Source::Client, outcome)
            }
            None => (Source::Cache(self.entry.ranges), outcome),
        };
        Serve { permission, headers, source, outcome }
    }
}

/// The response that has decided a revalidation. A revalidation may send several requests, called probes, to the origin.
pub(super) struct Probed {
    pub(super) probe: Probe,
    pub(super) verdict: Verdict,
    pub(super) fetched: Fetched,
}

/// The result of a revalidation.
pub(super) enum Revalidation {
    /// The client may have the cached bytes, with these headers.
    Confirmed(Permission, HeaderMap),
    /// The response to the probe is also a valid response to the client's own request, and is forwarded to the client.
    Forward(Fetched),
    /// The entry is no longer valid for this client, and the origin's response cannot be forwarded to it.
    Outdated(Fetched),
    /// The origin is failing, or limits its rate.
    Unavailable(Fetched),
}

/// The result of [`ask_origin_in_time`]: the origin's answer, or the revalidation that still waits for one.
#[expect(clippy::large_enum_variant, reason = "a box would cost each revalidation an allocation")]
pub(super) enum Attempt {
    Answered(Revalidation),
    Pending(Pending),
}

/// Returns [`Phase::Serve`] if a [`Proof`] allows a hit, and otherwise [`Phase::FetchGap`] or [`Phase::Revalidate`].
/// An immutable URL whose TTL has passed is a hit only if it can be revalidated in the background.
pub(super) async fn check(cache: &Arc<Cache>, request: &Arc<ClientRequest>, candidate: Candidate) -> Phase {
    let Some(permission) = cache.access.check(request, &candidate.entry.cached).await else {
        let may_fetch_gap = candidate.may_fetch_gap(request);
        return if may_fetch_gap { Phase::FetchGap(candidate) } else { Phase::Revalidate(candidate) };
    };
    if permission.proof() == Some(Proof::Immutable)
        && !background::refresh(cache, request, &permission.selection().record)
    {
        return Phase::Revalidate(candidate);
    }
    Phase::Serve(candidate.serve_by_proof(request, permission, Outcome::Hit))
}

/// Revalidates an entry: asks the origin whether the cached version is current and this client may read it. Returns the next phase.
pub(super) async fn revalidate(
    cache: &Arc<Cache>,
    request: &Arc<ClientRequest>,
    mut candidate: Candidate,
) -> Phase {
    let http = &request.http;
    let cached = &candidate.entry.cached;
    // Take a lock, so that only the first of a client's concurrent range requests revalidates. The others use its permit, if it gets one.
    let mut _turn = None;
    if cached.coverage == Coverage::Complete
        && request.origin.permits.would_share(http, request.reader(), cached)
    {
        let reader = HeaderValue::try_from(format!("permit {} {}", request.client, permit::key(http))).ok();
        _turn = Some(cache.locks.acquire(&http.key, reader.as_ref(), PERMIT_TIMEOUT).await);
        let later = cache.access.entry(request, cached.selection.clone(), candidate.entry.ranges.clone());
        if later.permit.is_some()
            && let Some(permission) = cache.access.check(request, &later.cached).await
            && permission.proof() != Some(Proof::Immutable)
        {
            candidate.entry = later;
            return Phase::Serve(candidate.serve_by_proof(request, permission, Outcome::Hit));
        }
    }
    let result = if may_be_stale(request, cached) {
        let attempt = || ask_origin_in_time(cache, request, cached);
        let repeated = repeat::until_answered(request, attempt, |attempt| match attempt {
            Attempt::Answered(Revalidation::Unavailable(fetched)) => Some(&fetched.response),
            _ => None,
        });
        match Box::pin(repeated).await {
            Ok(Attempt::Answered(revalidation)) => Ok(revalidation),
            Ok(Attempt::Pending(pending)) => return after_timeout(cache, request, candidate, pending).await,
            Err(error) => Err(error),
        }
    } else {
        ask_origin(cache, request, cached, decision::probe(http, &cached.selection)).await
    };
    conclude(cache, request, candidate, result).await
}

/// Whether the configuration and the entry's `Cache-Control` allow this request to get the entry while the origin fails.
fn may_be_stale(request: &ClientRequest, cached: &Cached) -> bool {
    proof::for_outage(&request.http, cached, request.origin.clock.now()).is_some()
}

/// Returns the next phase for a request whose revalidation the origin has not answered in time.
///
/// The node serves the entry stale, or asks a peer that may do so. If neither is possible, for example because the entry's `max-age` has
/// passed during the wait, the node keeps waiting for the origin.
async fn after_timeout(
    cache: &Arc<Cache>,
    request: &Arc<ClientRequest>,
    candidate: Candidate,
    pending: Pending,
) -> Phase {
    let cached = &candidate.entry.cached;
    let record = &cached.selection.record;
    let permission = cache.access.check_outage(request, cached).await;
    let may_peer_serve = candidate.may_ask_peers(request) && may_be_stale(request, cached);
    if permission.is_none() && !may_peer_serve {
        let result = match pending.probes.await {
            Ok(probed) => Ok(settle(cache, request, cached, probed).await),
            Err(error) => Err(error),
        };
        return conclude(cache, request, candidate, result).await;
    }
    request.origin.state.outage.note_failure(&request.http.key);
    background::finish(cache, request, record, pending);
    match permission {
        Some(permission) => {
            Phase::Serve(candidate.serve_by_proof(request, permission, Outcome::Stale(Reason::Timeout)))
        }
        None => Phase::Lock(Miss::Unconfirmed { old: record.object.clone() }),
    }
}

/// Returns the phase after a revalidation.
pub(super) async fn conclude(
    cache: &Cache,
    request: &ClientRequest,
    candidate: Candidate,
    result: Result<Revalidation, UpstreamError>,
) -> Phase {
    let cached = &candidate.entry.cached;
    let record = &cached.selection.record;
    let unconfirmed = || Phase::Lock(Miss::Unconfirmed { old: record.object.clone() });
    let (reason, failure) = match result {
        Ok(Revalidation::Confirmed(permission, headers)) => {
            let outcome =
                if cached.coverage == Coverage::Complete { Outcome::Revalidated } else { Outcome::Partial };
            return Phase::Serve(candidate.serve(request, permission, headers, outcome));
        }
        Ok(Revalidation::Forward(fetched)) => {
            let reason = match record {
                _ if record.has_body_of(fetched.response.status(), fetched.response.headers()) => {
                    Reason::NotCached
                }
                _ if record.has_validator() => Reason::Changed,
                _ => Reason::NoValidator,
            };
            return Phase::Store(Box::new(fetched), reason, None);
        }
        Ok(Revalidation::Outdated(Fetched { response, .. })) => {
            let status = response.status();
            return match Part::of(status, &discard(response).await) {
                Ok(new) if new.body != record.body => {
                    Phase::Lock(Miss::Replaced { old: record.object.clone(), new: new.body })
                }
                // After a refusal or a login page, bypass the peers. The origin may not have refused them yet, so they could still serve the body.
                // Exclude 304 and 416, which are no refusals: they answer the probe's own condition or range.
                Err(_) if !matches!(status.as_u16(), 304 | 416) && request.origin.is_own() => {
                    Phase::FetchDirectly(Reason::Changed)
                }
                _ => unconfirmed(),
            };
        }
        Ok(Revalidation::Unavailable(fetched)) => {
            (Reason::OriginError, Phase::Store(Box::new(fetched), Reason::OriginError, None))
        }
        Err(error) => (error.reason(), Phase::Done(Err(error))),
    };
    if let Some(permission) = cache.access.check_outage(request, cached).await {
        return Phase::Serve(candidate.serve_by_proof(request, permission, Outcome::Stale(reason)));
    }
    if candidate.may_ask_peers(request) { unconfirmed() } else { failure }
}

/// Revalidates an entry that may be served stale. Waits for at most five seconds, and less if the origin is known to hang.
pub(super) async fn ask_origin_in_time(
    cache: &Arc<Cache>,
    request: &Arc<ClientRequest>,
    cached: &Cached,
) -> Result<Attempt, UpstreamError> {
    let mut probes = background::detached_probes(cache, request, cached);
    match request.origin.state.health.watch(&mut probes).await {
        Ok(probed) => Ok(Attempt::Answered(settle(cache, request, cached, probed?).await)),
        Err(silence) => Ok(Attempt::Pending(Pending { probes, silence })),
    }
}

/// Revalidates an entry with the origin, beginning with `probe`.
pub(super) async fn ask_origin(
    cache: &Cache,
    request: &Arc<ClientRequest>,
    cached: &Cached,
    probe: Probe,
) -> Result<Revalidation, UpstreamError> {
    let probed = send_probes(cache, request, cached, probe).await?;
    Ok(settle(cache, request, cached, probed).await)
}

/// Sends probes to the origin until a response decides what the client gets.
pub(super) async fn send_probes(
    cache: &Cache,
    request: &ClientRequest,
    cached: &Cached,
    mut probe: Probe,
) -> Result<Probed, UpstreamError> {
    let http = &request.http;
    loop {
        let (method, headers) = probe.request(http, &cached.selection.record);
        let response = cache.upstream.send(request, method, headers).await?;
        match decision::judge(http, cached, probe, response.status(), response.headers()) {
            Verdict::Retry(next) => probe = next,
            verdict => return Ok(Probed { probe, verdict, fetched: Fetched::from_origin(response) }),
        }
        discard(response).await;
    }
}

/// Applies what the last response of a revalidation proves, and returns the result for the waiting client.
pub(super) async fn settle(
    cache: &Cache,
    request: &Arc<ClientRequest>,
    cached: &Cached,
    probed: Probed,
) -> Revalidation {
    let Probed { probe, verdict, mut fetched } = probed;
    let record = &cached.selection.record;
    let evidence = fetched.evidence(request.arrival());
    let permission =
        cache.access.learn(request, Occasion::Revalidation(cached, &verdict), evidence, None).await;
    match (verdict, permission) {
        (Verdict::Confirmed { headers, .. }, Some(permission)) => {
            let fresh = discard(fetched.response).await;
            let selection = permission.selection();
            let headers =
                if Arc::ptr_eq(&selection.record, record) { headers } else { selection.headers(&fresh) };
            Revalidation::Confirmed(permission, headers)
        }
        (Verdict::Forward, _) => Revalidation::Forward(fetched),
        (Verdict::Unavailable, _) => {
            if probe == Probe::Head {
                fetched.response.headers_mut().remove(header::CONTENT_LENGTH);
            }
            Revalidation::Unavailable(fetched)
        }
        _ => Revalidation::Outdated(fetched),
    }
}
