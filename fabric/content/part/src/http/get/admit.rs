//! Caches a new response while it passes to its client.

use std::sync::Arc;

use axum::http::Method;
use fabric_content::FetchedFrom;
use fabric_content::read::reserve_transfer;
use fabric_web::decision::{self, Admission, Coverage, Selection};
use fabric_web::{Outcome, Reason, Sha256, head};

use super::index::{INDEX_BYTES, Index};
use super::serve::{Answer, Get, Served};
use crate::http::body::reader::BodyReader;
use crate::http::cache::lookahead;
use crate::http::message::fetched::Fetched;
use crate::http::message::response::discard;
use crate::http::origin::client::EndsWithConnection;
use crate::reply::{CACHE, from_copy};

impl Get<'_> {
    /// Passes a response on, and caches it if it may be cached.
    pub(super) async fn admit(self, fetched: Fetched, miss: Reason) -> Answer {
        let Self { cache, request, stamp } = self;
        let http = &request.http;
        let is_head = request.http.method == Method::HEAD;
        let mut known = cache.records.lookup(http).await;
        if let Some(old) = &known
            && let Some(new) =
                head::complete(http, old, fetched.response.status(), fetched.response.headers())
        {
            let new = Arc::new(new);
            Box::pin(cache.records.insert(http, &new, request.began)).await;
            known = Some(new);
        }
        let Fetched { ref response, from, .. } = fetched;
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
                selection.record = request.with_lifetime(selection.record, &fetched);
                return self.admit_bytes(selection, fetched, miss).await;
            }
            Ok(Admission::Index(_)) if request.is_incomplete(&fetched) => Reason::Inconsistent,
            Ok(Admission::Index(_)) if may_end_early(&fetched) => Reason::NoLength,
            Ok(Admission::Index(record)) => match cache.reserve(INDEX_BYTES) {
                Some(memory) => {
                    let record = request.with_lifetime(record.into(), &fetched);
                    let response = Index::new(cache, request, record, from, stamp, memory)
                        .follow(fetched.response)
                        .await;
                    return Ok(Served::new(
                        Outcome::Miss(miss),
                        from_copy(request.pass(response, from), from),
                    ));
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
                let record = request.with_lifetime(record, &fetched);
                cache.records.insert(http, &record, request.began).await;
                let headers = fetched.response.headers().clone();
                self.confirm(&record, from, fetched.response.status(), &headers).await;
                if is_head { Reason::Method } else { Reason::Status }
            }
            Err(reason) => reason,
        };
        self.pass(fetched, reason).await
    }

    /// Lets a response fill its range of an object, while the client reads it.
    async fn admit_bytes(self, selection: Selection, fetched: Fetched, miss: Reason) -> Answer {
        let Self { cache, request, .. } = self;
        let record = Arc::clone(&selection.record);
        let from = fetched.from;
        let status = fetched.response.status();
        cache.sites.note(&request.site);
        if cache.records.is_new(&request.http.key) {
            cache.content.objects().note_empty(&record.object);
        }
        let located = cache.locate(request, &selection, lookahead(&selection)).await;
        if located.coverage == Coverage::Complete {
            // Another reader or another URL has brought these bytes.
            let headers = discard(fetched.response).await;
            cache.records.insert(&request.http, &record, request.began).await;
            self.confirm(&record, from, status, &headers).await;
            return self.serve(&selection, &located, headers, Outcome::Revalidated).await;
        }
        let Some(memory) = reserve_transfer(cache.content.budget(), &selection.range) else {
            return self.pass(fetched, Reason::NoMemory).await;
        };
        if from == FetchedFrom::Origin
            && request.placement.is_none()
            && let Some(digest) = record.body.digest()
        {
            let cache = Arc::clone(cache);
            let request = Arc::clone(request);
            tokio::spawn(async move { cache.upstream.claim_both(&request, digest).await });
        }
        let headers = fetched.response.headers().clone();
        self.remember(&selection, &headers);
        let is_incomplete = request.is_incomplete(&fetched);
        let mut reader = BodyReader::follow(cache, request, &selection, fetched, memory);
        // The record comes second, so that a reader who finds it also finds the transfer.
        cache
            .records
            .insert_in(Some(request.keep(&record, from)), &request.http, &record, request.began)
            .await;
        self.confirm(&record, from, status, &headers).await;
        if let Err(error) = reader.secure(is_incomplete).await {
            drop(reader);
            return self.serve_unreadable(error).await;
        }
        Ok(self.respond(&selection, status, headers, (from, reader.body(None)), Outcome::Miss(miss)))
    }
}

/// Whether a body could be truncated without an error. A peer sends `X-Cache` only for a body that it has found safe to cache.
fn may_end_early(Fetched { response, from, .. }: &Fetched) -> bool {
    match from {
        FetchedFrom::Node(_) => !response.headers().contains_key(CACHE),
        _ => response.extensions().get::<EndsWithConnection>().is_some(),
    }
}
