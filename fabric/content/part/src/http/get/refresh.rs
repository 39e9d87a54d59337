//! Revalidates an immutable URL in the background, while its readers get hits.
//!
//! The request is anonymous, because the lifetime says that anybody may read the content.

use std::sync::Arc;

use axum::http::Method;
use fabric_web::body::Validator;
use fabric_web::decision::{self, Coverage};
use fabric_web::{Freshness, Record};
use futures_util::StreamExt as _;

use super::authorize::Authorization;
use super::public;
use super::serve::Get;
use crate::http::cache::Cache;
use crate::http::request::ClientRequest;

impl Get<'_> {
    /// Starts one revalidation for all readers of a record. Returns `false` if this request must revalidate for itself.
    pub(super) fn refresh(self, record: &Record) -> bool {
        let Some(server) = &self.request.site.server else { return false };
        let method = if record.status.is_success() { Method::GET } else { self.request.http.method.clone() };
        let Some(request) = self.request.for_refresh(method) else { return false };
        if !record.is_variant_for(&request.http) {
            return false;
        }
        let cache = Arc::clone(self.cache);
        // The large future is allocated only when its turn has come.
        server.refreshes.start(&record.object.name, async { Box::pin(run(cache, Arc::new(request))).await })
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
        match self.ask_origin(&self.found(selection, Coverage::Complete), probe).await {
            Authorization::Allowed(_) | Authorization::Unavailable(..) => return,
            // Without a strong validator, the response replaces the record.
            Authorization::Forward(fetched, miss) if record.body.validator == Validator::Weak => {
                if let Ok(served) = self.admit(fetched, miss).await {
                    let mut body = served.response.into_body().into_data_stream();
                    while let Some(Ok(_)) = body.next().await {}
                }
            }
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
