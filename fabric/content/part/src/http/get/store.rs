//! Caches a new response while it passes to its client.

use std::sync::Arc;

use axum::http::{Method, header};
use fabric_content::FetchedFrom;
use fabric_content::read::reserve_transfer;
use fabric_web::decision::{self, Admission, Coverage, Selection};
use fabric_web::evidence::Occasion;
use fabric_web::{Outcome, Reason, Sha256, head};

use super::Phase;
use super::index::{INDEX_BYTES, Index};
use super::respond::{ArrivingBody, Serve, Source};
use crate::http::cache::Cache;
use crate::http::cache::lock::CacheLock;
use crate::http::locator::lookahead;
use crate::http::message::answer::CacheResponse;
use crate::http::message::fetched::Fetched;
use crate::http::message::response::{discard, holding};
use crate::http::origin_client::client::EndsWithConnection;
use crate::http::request::ClientRequest;
use crate::http::{delivery, slices};
use crate::reply::{CACHE, from_copy};

/// Caches a response if it is cacheable. `miss` is the reason that is reported for the miss.
pub(super) async fn store(
    cache: &Arc<Cache>,
    request: &Arc<ClientRequest>,
    fetched: Fetched,
    miss: Reason,
    lock: Option<CacheLock>,
) -> Phase {
    let http = &request.http;
    let is_head = http.method == Method::HEAD;
    let evidence = fetched.evidence(request.arrival());
    let mut known = cache.records.lookup(http).await;
    if let Some(completed) =
        known.as_ref().and_then(|old| head::complete(http, old, evidence.status, evidence.headers))
    {
        Box::pin(cache.records.insert(http, known.insert(Arc::new(completed)), request.began)).await;
    }
    let admission = decision::admit(http, known.as_ref(), evidence.status, evidence.headers);
    if is_head || http.digest().is_none() && cache.records.expected(http).is_some() {
        cache.records.expect(&http.key, Sha256::of(evidence.headers));
    }
    if !is_head && evidence.status.is_success() {
        let is_collapsible = match &admission {
            Ok(Admission::Index(record)) => {
                (http.is_page() || http.may_have_links()) && record.has_validator()
            }
            admission => admission.is_ok(),
        };
        cache.records.set_collapsible(http, is_collapsible);
    }
    let reason = match admission {
        Ok(Admission::Bytes(selection)) => {
            return store_bytes(cache, request, &selection, fetched, miss).await;
        }
        Ok(Admission::Index(_)) if slices::is_incomplete(request, &fetched) => Reason::Inconsistent,
        Ok(Admission::Index(_)) if may_end_early(&fetched) => Reason::NoLength,
        Ok(Admission::Index(record)) => {
            let Some(memory) = cache.reserve(INDEX_BYTES) else {
                return Phase::Pass(Box::new(fetched), Reason::NoMemory);
            };
            let from = fetched.from;
            let response = Index::follow(cache, request, *record, fetched, memory).await;
            let mut response = from_copy(delivery::pass(request, response, from), from);
            // Hold the cache lock until the body ends, because an index gets its record only then, and the waiters need that record.
            if lock.is_some() && !response.headers().contains_key(header::CONTENT_LENGTH) {
                response = response.map(|body| holding(body, lock));
            }
            return Phase::Done(Ok(CacheResponse::new(Outcome::Miss(miss), response)));
        }
        // Store no record for a `HEAD` of a hub's file whose bytes are not cached, because peers would assume that this node has the body.
        Ok(Admission::Headers(record))
            if http.rules.is_hub
                && record.body.length > 0
                && cache.locator.verified(request, record.body.digest()).await.is_none() =>
        {
            Reason::Method
        }
        Ok(Admission::Headers(record)) => {
            cache
                .access
                .learn(request, Occasion::Admission(&Selection::without_bytes(record)), evidence, None)
                .await;
            if is_head { Reason::Method } else { Reason::Status }
        }
        Err(reason) => reason,
    };
    Phase::Pass(Box::new(fetched), reason)
}

/// Writes a response's body into its range of the cached object while the client reads it, and stores the record.
async fn store_bytes(
    cache: &Arc<Cache>,
    request: &Arc<ClientRequest>,
    selection: &Selection,
    fetched: Fetched,
    miss: Reason,
) -> Phase {
    let record = &selection.record;
    cache.origins.note(&request.origin);
    if cache.records.is_new(&request.http.key) {
        cache.content.objects().note_empty(&record.object);
    }
    let ranges = cache.locator.locate(request, selection, lookahead(selection)).await;
    let head = fetched.head();
    let (source, keep, outcome) = if ranges.coverage == Coverage::Complete {
        // Drop the response and serve from the cache, because another reader or another URL has already supplied these bytes.
        discard(fetched.response).await;
        (Source::Cache(ranges), None, Outcome::Revalidated)
    } else {
        let Some(memory) = reserve_transfer(cache.content.budget(), &selection.range) else {
            return Phase::Pass(Box::new(fetched), Reason::NoMemory);
        };
        if fetched.from == FetchedFrom::Origin
            && request.placement.is_none()
            && let Some(digest) = record.body.digest()
        {
            let cache = Arc::clone(cache);
            let request = Arc::clone(request);
            tokio::spawn(async move { cache.upstream.claim_both(&request, digest).await });
        }
        let keep = slices::keep(request, record, fetched.from);
        let body = ArrivingBody::follow(cache, request, selection, fetched, memory);
        (Source::Arriving(Box::new(body)), Some(keep), Outcome::Miss(miss))
    };
    // The record is stored after the transfer has started, so that a reader who finds the record also finds the transfer.
    match cache
        .access
        .learn(request, Occasion::Admission(selection), head.evidence(request.arrival()), keep)
        .await
    {
        Some(permission) => Phase::Serve(Serve { permission, headers: head.headers, source, outcome }),
        None => Phase::FetchDirectly(miss),
    }
}

/// Whether a body could be cut short unnoticed, because only the closing of the origin's connection marks its end.
/// A body from a peer is trusted only with `X-Cache`, because the peer sends that header only if it could cache the body itself.
fn may_end_early(Fetched { response, from, .. }: &Fetched) -> bool {
    match from {
        FetchedFrom::Node(_) => !response.headers().contains_key(CACHE),
        _ => response.extensions().get::<EndsWithConnection>().is_some(),
    }
}
