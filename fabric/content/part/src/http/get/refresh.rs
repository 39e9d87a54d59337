//! Revalidations that no client waits for.
//!
//! An immutable URL is revalidated while its readers get hits. That request is anonymous, because the lifetime says that anybody may read
//! the content. And a client's own revalidation goes on after the client has got a stale response, so that the next one gets the new version.

use std::sync::Arc;

use axum::http::{Method, StatusCode};
use fabric_web::body::Validator;
use fabric_web::decision::{self, Cached, Coverage, Verdict};
use fabric_web::{Access, Freshness, Outcome, Reason, Record};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use tokio::time::timeout;

use super::authorize::{Authorization, Revalidation, revalidate};
use super::public;
use super::serve::Get;
use crate::http::cache::Cache;
use crate::http::message::fetched::Fetched;
use crate::http::origin::health::{BACKGROUND_TIMEOUT, Silence};
use crate::http::request::ClientRequest;

impl Get<'_> {
    /// Starts one revalidation for all readers of a record. Returns `false` if this request must revalidate for itself.
    pub(super) fn refresh(self, record: &Record) -> bool {
        let site = &self.request.site;
        if site.server.is_none() {
            return false;
        }
        let method = if record.status.is_success() { Method::GET } else { self.request.http.method.clone() };
        let Some(request) = self.request.for_refresh(method) else { return false };
        if !record.is_variant_for(&request.http) {
            return false;
        }
        let cache = Arc::clone(self.cache);
        // The large future is allocated only when its turn has come.
        let revalidation = async { Box::pin(run(cache, Arc::new(request))).await };
        site.state.refreshes.start(&site.state.budget, &record.object.name, revalidation)
    }

    /// Queues the revalidation of a record that was served stale without one.
    pub(super) fn revalidate_later(self, cached: &Cached) {
        let probe = decision::probe(&self.request.http, &cached.selection);
        let revalidation =
            revalidate(Arc::clone(self.cache), Arc::clone(self.request), cached.clone(), probe);
        self.finish_in_background(&cached.selection.record, Box::pin(revalidation), Silence::NotSent);
    }

    /// Completes a revalidation that its client no longer waits for.
    pub(super) fn finish_in_background(
        self,
        record: &Arc<Record>,
        revalidation: BoxFuture<'static, Revalidation>,
        silence: Silence,
    ) {
        let cache = Arc::clone(self.cache);
        let request = Arc::clone(self.request);
        let old = Arc::clone(record);
        let stamp = self.stamp;
        let finish = async move {
            let Ok((verdict, fetched)) = revalidation.await else { return false };
            if matches!(verdict, Verdict::Forward | Verdict::Refetch) {
                let get = Get { cache: &cache, request: &Arc::new(request.detached()), stamp };
                Box::pin(get.replace_index(&old, fetched)).await;
            }
            verdict != Verdict::Unavailable
        };
        let state = &self.request.site.state;
        match silence {
            Silence::Overdue => drop(tokio::spawn(timeout(BACKGROUND_TIMEOUT, finish))),
            Silence::NotSent => _ = state.refreshes.start(&state.budget, &record.object.name, finish),
        }
    }

    /// Reads the response to the revalidation of an index into the cache. Any other outdated record has stopped being public already.
    async fn replace_index(self, old: &Record, fetched: Fetched) {
        let Self { cache, request, .. } = self;
        if old.body.validator != Validator::Weak {
            return;
        }
        let has_body = fetched.response.status() == StatusCode::OK && request.http.method == Method::GET;
        let Ok(served) = self.admit(fetched, Reason::Changed).await else { return };
        let is_cacheable = !matches!(served.outcome, Outcome::Bypass(_));
        let mut body = served.response.into_body().into_data_stream();
        let mut length = 0;
        while is_cacheable && length <= cache.max_unattended {
            let Some(Ok(bytes)) = body.next().await else { return };
            length += bytes.len() as u64;
        }
        // The new body cannot be cached, so later clients must wait for the origin.
        if has_body && request.http.is_anonymous() {
            cache.records.set_access(&request.http, old, Access::Private, request.began).await;
        }
    }

    /// Returns the record of this request, if its revalidation is due.
    async fn due_record(self) -> Option<Arc<Record>> {
        let record = self.cache.records.lookup(&self.request.http).await?;
        record.freshness?.at(self.request.site.clock.now()).is_some_and(Freshness::is_due).then_some(record)
    }

    /// Renews the lifetime of a record if the origin confirms it, and ends it after any other response but an outage.
    async fn renew(self, record: &Arc<Record>) {
        let Self { cache, request, .. } = self;
        let Some(selection) = decision::select(&request.http, record) else { return };
        let probe = decision::probe(&request.http, &selection);
        let found = self.found(selection, Coverage::Complete.into());
        // No client waits, so an error is not worth a further request.
        let result = self.revalidate_in_time(&found.cached, probe).await;
        match self.conclude(&found, probe, result).await {
            Authorization::Allowed(_) | Authorization::Unavailable(..) => return,
            Authorization::Forward(fetched, _) => self.replace_index(record, fetched).await,
            _ => {}
        }
        if let Some(unconfirmed) = self.due_record().await {
            cache.records.expire(&request.http.key, &unconfirmed).await;
        }
    }
}

/// Revalidates the record of a request. Returns whether its lifetime is renewed or has ended.
async fn run(cache: Arc<Cache>, request: Arc<ClientRequest>) -> bool {
    let get = Get { cache: &cache, request: &request, stamp: request.site.permits.now() };
    let Some(record) = get.due_record().await else { return true };
    if request.http.rules.is_registry {
        public::renew(&cache, &request, &record).await;
    } else {
        get.renew(&record).await;
    }
    get.due_record().await.is_none()
}
