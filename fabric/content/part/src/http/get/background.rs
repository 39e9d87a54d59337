//! Revalidations that no client waits for.
//!
//! There are two kinds:
//!
//! - An immutable URL whose TTL has passed is revalidated while its readers get hits. That request is anonymous, because the content is public.
//! - A client's revalidation continues after that client has got a stale response, so that the next client gets the new version.

use std::sync::Arc;

use axum::http::{Method, StatusCode};
use fabric_web::body::Validator;
use fabric_web::decision::{self, Cached, Coverage, Verdict};
use fabric_web::evidence::Occasion;
use fabric_web::{Access, Freshness, Outcome, Reason, Record};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use tokio::time::timeout;

use super::revalidate::{Attempt, Probed, Revalidation, ask_origin_in_time, send_probes};
use super::{Phase, run};
use crate::http::cache::Cache;
use crate::http::message::error::UpstreamError;
use crate::http::message::fetched::Fetched;
use crate::http::message::response::discard;
use crate::http::origin_client::health::{BACKGROUND_TIMEOUT, Silence};
use crate::http::public_check;
use crate::http::request::ClientRequest;

/// The future of a revalidation's requests. It owns its data, so that it can outlive the client's request.
type Detached = BoxFuture<'static, Result<Probed, UpstreamError>>;

/// A revalidation that the origin has not answered yet.
pub(super) struct Pending {
    pub(super) probes: Detached,
    pub(super) silence: Silence,
}

pub(super) fn detached_probes(cache: &Arc<Cache>, request: &Arc<ClientRequest>, cached: &Cached) -> Detached {
    let cache = Arc::clone(cache);
    let request = Arc::clone(request);
    let cached = cached.clone();
    let probe = decision::probe(&request.http, &cached.selection);
    Box::pin(async move { send_probes(&cache, &request, &cached, probe).await })
}

/// Queues a background revalidation for a record that was served stale without asking the origin.
pub(super) fn revalidate_later(cache: &Arc<Cache>, request: &Arc<ClientRequest>, cached: &Cached) {
    let pending = Pending { probes: detached_probes(cache, request, cached), silence: Silence::NotSent };
    finish(cache, request, &cached.selection.record, pending);
}

/// Completes a revalidation in the background, after its client has stopped waiting.
/// If its request to the origin was sent already, a task awaits the response. Otherwise it joins the origin's queue of revalidations.
pub(super) fn finish(
    cache: &Arc<Cache>,
    request: &Arc<ClientRequest>,
    record: &Arc<Record>,
    pending: Pending,
) {
    let Pending { probes, silence } = pending;
    let cache = Arc::clone(cache);
    let client = Arc::clone(request);
    let old = Arc::clone(record);
    let is_settled = async move {
        let Ok(Probed { verdict, fetched, .. }) = probes.await else { return false };
        let evidence = fetched.evidence(client.arrival());
        Box::pin(cache.access.learn(&client, Occasion::LateRevalidation(&old, &verdict), evidence, None))
            .await;
        match verdict {
            Verdict::Unavailable => return false,
            Verdict::Confirmed { .. } => _ = discard(fetched.response).await,
            _ => Box::pin(replace_index(&cache, &Arc::new(client.detached()), &old, fetched)).await,
        }
        true
    };
    let state = &request.origin.state;
    match silence {
        Silence::Overdue => drop(tokio::spawn(timeout(BACKGROUND_TIMEOUT, is_settled))),
        Silence::NotSent => _ = state.refreshes.start(&state.budget, &record.object.name, is_settled),
    }
}

/// Queues one anonymous background revalidation on behalf of all readers of a record.
/// Returns `false` if that is not possible. The caller must then revalidate before it serves the record.
pub(super) fn refresh(cache: &Arc<Cache>, request: &ClientRequest, record: &Record) -> bool {
    let origin = &request.origin;
    let method = if record.status.is_success() { Method::GET } else { request.http.method.clone() };
    let Some(anonymous) = request.for_refresh(method) else { return false };
    if !origin.is_own() || !record.is_variant_for(&anonymous.http) {
        return false;
    }
    let cache = Arc::clone(cache);
    // Box the large future inside this block, so that a queued revalidation does not allocate it until it runs.
    let is_settled = async move { Box::pin(renew(&cache, &Arc::new(anonymous))).await };
    origin.state.refreshes.start(&origin.state.budget, &record.object.name, is_settled)
}

/// Revalidates a request's record. A confirmation renews its TTL, an outage leaves it unchanged, and any other response expires it.
/// Returns `true` if the record is no longer due for revalidation.
async fn renew(cache: &Arc<Cache>, request: &Arc<ClientRequest>) -> bool {
    let Some(record) = due_record(cache, request).await else { return true };
    if request.http.rules.is_registry {
        public_check::renew(&cache.records, request, &record).await;
    } else if let Some(selection) = decision::select(&request.http, &record) {
        let entry = cache.access.entry(request, selection, Coverage::Complete.into());
        // Send one revalidation and do not retry after an error, because no client is waiting.
        let is_outdated = match ask_origin_in_time(cache, request, &entry.cached).await {
            Ok(Attempt::Answered(Revalidation::Forward(fetched))) => {
                replace_index(cache, request, &record, fetched).await;
                true
            }
            Ok(Attempt::Answered(Revalidation::Outdated(_))) => true,
            Ok(Attempt::Answered(Revalidation::Confirmed(..) | Revalidation::Unavailable(_))) | Err(_) => {
                false
            }
            Ok(Attempt::Pending(pending)) => {
                finish(cache, request, &entry.cached.selection.record, pending);
                false
            }
        };
        if is_outdated && let Some(unconfirmed) = due_record(cache, request).await {
            cache.records.expire(&request.http.key, &unconfirmed).await;
        }
    }
    due_record(cache, request).await.is_none()
}

/// Returns the record of a request, if its revalidation is due.
async fn due_record(cache: &Cache, request: &ClientRequest) -> Option<Arc<Record>> {
    let record = cache.records.lookup(&request.http).await?;
    record.freshness?.at(request.origin.clock.now()).is_some_and(Freshness::is_due).then_some(record)
}

/// Caches the response that replaces an outdated [index](super::index). Other records need no replacement:
/// [`AccessCache::learn`](crate::http::access::AccessCache::learn) has already withdrawn their public status, so the next client asks the origin.
async fn replace_index(cache: &Arc<Cache>, request: &Arc<ClientRequest>, old: &Record, fetched: Fetched) {
    if old.body.validator != Validator::Weak {
        return;
    }
    let has_body = fetched.response.status() == StatusCode::OK && request.http.method == Method::GET;
    let Ok(answer) = run(cache, request, Phase::Store(Box::new(fetched), Reason::Changed, None)).await else {
        return;
    };
    let is_cacheable = !matches!(answer.outcome, Outcome::Bypass(_));
    let mut body = answer.response.into_body().into_data_stream();
    let mut length = 0;
    while is_cacheable && length <= cache.max_unattended {
        let Some(Ok(bytes)) = body.next().await else { return };
        length += bytes.len() as u64;
    }
    // The new body cannot be cached. Mark the old record private, so that later clients wait for the origin and do not get the old body.
    if has_body && request.http.is_anonymous() {
        cache.records.set_access(&request.http, old, Access::Private, request.began).await;
    }
}
