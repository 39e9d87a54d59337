//! The entry point for the requests of other nodes. They go through a client's phases, except for those that [`run`] replaces.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{Method, StatusCode, header};
use axum::response::IntoResponse as _;
use fabric_web::body::Validator;
use fabric_web::decision::{Coverage, Selection};
use fabric_web::proof::{self, Proof};
use fabric_web::{Outcome, Reason, fields};
use naming::Digest;
use tokio::time::timeout;

use super::fetch::Fetch;
use super::lookup::{self, Wait};
use super::respond::{self, Serve, Source};
use super::revalidate::{self, Candidate};
use super::{Phase, step};
use crate::http::access::CacheEntry;
use crate::http::cache::Cache;
use crate::http::cache::lock::Turn;
use crate::http::caller::{ByName, PeerRequest, Role};
use crate::http::message::answer::{Answer, CacheResponse};
use crate::http::message::fetched::ResponseKind;
use crate::http::request::ClientRequest;
use crate::http::{delivery, slices};

/// Maximum additional time that a peer's request waits for the cache lock, after the usual `CLIENT_TIMEOUT` has passed.
/// It applies only if this node fetches from another peer. The response may then pass many levels of a distribution tree, each of which waits for the
/// origin.
const LOCK_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum wait for the first bytes of a private body that is served by name. After it, this node revalidates the request with the origin.
/// The stalled transfer may belong to another user, and this client's credentials cannot be used to hedge it.
const BY_NAME_TIMEOUT: Duration = Duration::from_secs(8);

/// Runs the phases of a peer's request, from `phase` on.
pub(super) async fn run(
    cache: &Arc<Cache>,
    request: &Arc<ClientRequest>,
    peer: &PeerRequest,
    mut phase: Phase,
) -> Answer {
    let mut misses = 0;
    loop {
        phase = match phase {
            Phase::Done(answer) => return answer,
            // The peer wants cached bytes only, so answer 504 as for `only-if-cached` (RFC 9111, section 5.2.1.7). It then tries another source.
            Phase::Lock(_) | Phase::FetchDirectly(_) | Phase::Recover(_) if peer.role == Role::Holder => {
                return Ok(CacheResponse::new(
                    Outcome::Bypass(Reason::NotCached),
                    StatusCode::GATEWAY_TIMEOUT.into_response(),
                ));
            }
            Phase::Lookup(wait) => look_up(cache, request, peer, wait).await,
            Phase::Check(candidate) => check(cache, request, peer, candidate).await,
            // Request only the version that the peer has named, because it is continuing a download and cannot use another.
            Phase::Fetch(fetch)
                if fetch.by_name == ByName::Any && matches!(peer.by_name, ByName::Version(_)) =>
            {
                Phase::Fetch(Fetch { by_name: peer.by_name, is_continuation: true, ..fetch })
            }
            Phase::FetchDirectly(_) if peer.can_fetch_directly => {
                let mut answer = CacheResponse::new(
                    Outcome::Bypass(Reason::Status),
                    StatusCode::NO_CONTENT.into_response(),
                );
                answer.facts.kind = ResponseKind::FetchDirectly;
                return Ok(answer);
            }
            Phase::Serve(response) => serve(cache, request, peer, response).await,
            // Forward the uncacheable response as it is. The requesting peer can reach the origin, so it decides whether to fetch the body from
            // there.
            Phase::Pass(fetched, reason)
                if peer.can_fetch_directly && !slices::is_incomplete(request, &fetched) =>
            {
                return Ok(delivery::bypass(request, *fetched, reason));
            }
            phase => Box::pin(step(cache, request, phase, &mut misses)).await,
        };
    }
}

async fn look_up(
    cache: &Cache,
    request: &ClientRequest,
    peer: &PeerRequest,
    mut wait: Option<Wait>,
) -> Phase {
    let http = &request.http;
    if let Some(Wait { turn: turn @ Turn::TimedOut, .. }) = &mut wait
        && cache.upstream.sources(request).leads_to_peer(request.first_byte())
    {
        *turn = cache.locks.acquire(&http.key, fields::range(&http.headers), LOCK_TIMEOUT).await;
    }
    let entry = match peer.by_name {
        ByName::Version(version) => entry_of_version(cache, request, version).await,
        ByName::Any | ByName::Never => lookup::lookup(cache, request).await,
    };
    // Send the peer to the origin for a cached 404 or redirect that needs revalidation. It has no body, so this cache would save no traffic.
    if let (Some(Wait { miss, turn: Turn::Released }), Some(CacheEntry { cached, .. })) = (&wait, &entry)
        && peer.can_fetch_directly
        && request.origin.is_own()
        && cached.selection.range.is_empty()
        && proof::for_hit(http, cached).is_none()
    {
        return Phase::FetchDirectly(miss.reason());
    }
    lookup::next_phase(cache, request, entry, wait)
}

/// Returns the entry for the `version` that a peer is downloading, even if the URL's record has been replaced since that download began.
async fn entry_of_version(cache: &Cache, request: &ClientRequest, version: Digest) -> Option<CacheEntry> {
    let stored =
        lookup::stored_record(cache, request).await.filter(|record| record.body.version() == version);
    match stored.or_else(|| cache.access.record_of_download(request, version)) {
        Some(record) => lookup::entry(cache, request, record).await,
        None => {
            let borrowed = lookup::borrowed_entry(cache, request).await;
            borrowed.filter(|entry| entry.cached.selection.record.body.version() == version)
        }
    }
}

/// Serves an entry by name, without revalidation, if [`proof::for_peer`] allows that. Otherwise the peer's request is authorized like a client's.
async fn check(
    cache: &Arc<Cache>,
    request: &Arc<ClientRequest>,
    peer: &PeerRequest,
    candidate: Candidate,
) -> Phase {
    let cached = &candidate.entry.cached;
    let record = &cached.selection.record;
    let takes_any_version = peer.by_name == ByName::Any;
    // If the peer takes any version, do not offer an incomplete entry: this node would fetch the gaps of a version that may be outdated.
    let has_gaps_to_fetch = peer.role != Role::Holder && cached.coverage != Coverage::Complete;
    let is_useless =
        takes_any_version && (has_gaps_to_fetch || cache.records.is_superseded(&request.http, record).await);
    let (Some(permission), false) = (cache.access.check_by_name(request, cached), is_useless) else {
        return revalidate::check(cache, request, candidate).await;
    };
    if !takes_any_version || record.is_public || candidate.arriving.is_some() {
        return Phase::Serve(candidate.serve_by_proof(request, permission, Outcome::Hit));
    }
    let entry = candidate.entry.clone();
    let served = serve(cache, request, peer, candidate.serve_by_proof(request, permission, Outcome::Hit));
    Box::pin(timeout(BY_NAME_TIMEOUT, served)).await.unwrap_or(Phase::Revalidate(entry.into()))
}

/// Answers with bytes of the cache, and adds the facts that the peer needs to cache them.
async fn serve(
    cache: &Arc<Cache>,
    request: &Arc<ClientRequest>,
    peer: &PeerRequest,
    mut response: Serve,
) -> Phase {
    let selection = response.permission.selection().clone();
    let Selection { record, range, .. } = &selection;
    let proof = response.permission.proof();
    let freshness = response.permission.freshness();
    let mut partial_object = None;
    match &mut response.source {
        Source::Client => return respond::serve(cache, request, response).await,
        // The origin has confirmed this body, so drop the `Cache-Status` of the peer that supplies it. The requesting peer would take a `hit` in that
        // header to mean that the body is unconfirmed.
        Source::Arriving(body) if proof.is_none() => body.cache_status.clear(),
        Source::Cache(ranges) if peer.role == Role::Holder && ranges.coverage == Coverage::Start => {
            partial_object = Some(ranges.verified.as_ref().unwrap_or(&record.object).clone());
        }
        Source::Arriving(_) | Source::Cache(_) => {}
    }
    // Omit the length of an index (a body without a strong validator), so that the peer does not try to fetch it in ranges.
    if record.body.validator == Validator::Weak && !range.is_empty() {
        response.headers.remove(header::CONTENT_LENGTH);
    }
    let mut answer = match respond::serve(cache, request, response).await {
        Phase::Done(Ok(answer)) => answer,
        failure => return failure,
    };
    if request.http.method == Method::GET {
        cache.access.note_download(request, record);
    }
    answer.facts.stripe = slices::stripe(request, &selection);
    answer.facts.freshness = freshness;
    if proof == Some(Proof::ByName) {
        let mut sent = Arc::clone(record);
        if !sent.confirmations.is_empty() {
            Arc::make_mut(&mut sent).confirmations.prepare_for_peer(request.origin.clock.now());
        }
        answer.facts.kind = ResponseKind::ByName(sent);
    }
    if let Some(object) = partial_object {
        let end = cache.content.objects().cached_until(&object, range.clone()).await;
        answer.facts.cached_end = (end < range.end).then_some(end);
    }
    Phase::Done(Ok(answer))
}
