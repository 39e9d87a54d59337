//! Caches a new response while it passes to its client.

use std::sync::Arc;

use axum::http::Method;
use axum::response::Response;
use fabric_content::FetchedFrom;
use fabric_content::read::TRANSFER_BYTES;
use fabric_web::decision::{self, Admission, Coverage, Selection};
use fabric_web::{Outcome, Reason, Sha256};

use super::cache::LOOKAHEAD;
use super::client::EndsWithConnection;
use super::index::{INDEX_BYTES, Index};
use super::reader::Reader;
use super::response::discard;
use super::serve::{Answer, Get};
use super::tunnel::is_incomplete;
use crate::reply::{CACHE, from_copy};

impl Get<'_> {
    /// Passes a response on, and caches it if it may be cached.
    pub(super) async fn admit(self, response: Response, from: FetchedFrom, miss: Reason) -> Answer {
        let Self { cache, request, stamp } = self;
        let (http, is_head) = (&request.http, request.http.method == Method::HEAD);
        let known = cache.records.lookup(http).await;
        let admission = decision::admit(http, known.as_ref(), response.status(), response.headers());
        if is_head || http.digest().is_none() && cache.records.expected(http).is_some() {
            cache.records.expect(&http.key, Sha256::of(response.headers()));
        }
        if !is_head && response.status().is_success() {
            let is_collapsible = match &admission {
                Ok(Admission::Index(record)) => {
                    (http.is_page() || http.may_have_links()) && record.has_validator()
                }
                admission => admission.is_ok(),
            };
            cache.records.set_collapsible(http, is_collapsible);
        }
        let reason = match admission {
            Ok(Admission::Bytes(mut selection)) => {
                selection.record = request.with_lifetime(selection.record, &response, from);
                return self.admit_bytes(selection, response, from, miss).await;
            }
            Ok(Admission::Index(_)) if is_incomplete(&response) => Reason::Inconsistent,
            Ok(Admission::Index(_)) if may_end_early(&response, from) => Reason::NoLength,
            Ok(Admission::Index(record)) => match cache.reserve(INDEX_BYTES) {
                Some(memory) => {
                    let record = request.with_lifetime(record.into(), &response, from);
                    let response =
                        Index::new(cache, request, record, from, stamp, memory).follow(response).await;
                    return Ok((Outcome::Miss(miss), from_copy(request.pass(response, from), from)));
                }
                None => Reason::NoMemory,
            },
            // A `HEAD` for a file whose bytes are not cached gets no record, because peers would take this node for a holder.
            Ok(Admission::Headers(record))
                if http.rules.is_hub
                    && record.body.length > 0
                    && cache.verified(request, record.body.digest()).await.is_none() =>
            {
                Reason::Method
            }
            Ok(Admission::Headers(record)) => {
                let record = request.with_lifetime(record, &response, from);
                cache.records.insert(http, &record, request.began).await;
                self.confirm(&record, from).await;
                if is_head { Reason::Method } else { Reason::Status }
            }
            Err(reason) => reason,
        };
        self.pass(response, from, reason).await
    }

    /// Lets a response fill its range of an object, while the client reads it.
    async fn admit_bytes(
        self,
        selection: Selection,
        response: Response,
        from: FetchedFrom,
        miss: Reason,
    ) -> Answer {
        let Self { cache, request, .. } = self;
        let record = Arc::clone(&selection.record);
        cache.sites.note(&request.site);
        if let (Coverage::Complete, verified) = cache.locate(request, &selection, LOOKAHEAD).await {
            // Another reader or another URL has brought these bytes.
            let headers = discard(response).await;
            cache.records.insert(&request.http, &record, request.began).await;
            self.confirm(&record, from).await;
            return self.serve(&selection, &verified, headers, Outcome::Revalidated).await;
        }
        let Some(memory) = cache.reserve(TRANSFER_BYTES.min(selection.range.end - selection.range.start))
        else {
            return self.pass(response, from, Reason::NoMemory).await;
        };
        if let Some(digest) =
            record.body.digest().filter(|_| from == FetchedFrom::Origin && request.placement.is_none())
        {
            let (cache, request) = (Arc::clone(cache), Arc::clone(request));
            tokio::spawn(async move { cache.upstream.claim_both(&request, digest).await });
        }
        let (status, headers) = (response.status(), response.headers().clone());
        self.remember(&selection, &None, &headers);
        let body = Reader::follow(cache, request, &selection, (response, from), memory).body(None);
        // The record comes second, so that a reader who finds it also finds the transfer.
        cache
            .records
            .insert_in(Some(request.keep(&record, from)), &request.http, &record, request.began)
            .await;
        self.confirm(&record, from).await;
        Ok(self.respond(&selection, status, headers, (from, body), Outcome::Miss(miss)))
    }
}

/// Whether a body could be truncated without an error. A peer sends `X-Cache` only for a body that it has found safe to cache.
fn may_end_early(response: &Response, from: FetchedFrom) -> bool {
    match from {
        FetchedFrom::Node(_) => !response.headers().contains_key(CACHE),
        _ => response.extensions().get::<EndsWithConnection>().is_some(),
    }
}
