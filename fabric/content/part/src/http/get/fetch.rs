//! Sends the client's own request upstream, and answers with the result.

use std::sync::Arc;

use axum::body::Body;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use fabric_web::decision::{self, Verdict};
use fabric_web::{Outcome, Reason, folder, registry};

use super::authorize::observe;
use super::serve::{Answer, Get, Served};
use crate::http::caller::ByName;
use crate::http::message::error::UpstreamError;
use crate::http::message::fetched::Fetched;
use crate::http::message::response::respond;

pub(super) type FetchResult = Result<Fetched, UpstreamError>;

impl Get<'_> {
    /// Goes straight to the origin, or tells the asking peer to do so.
    pub(super) async fn fetch_alone(self, miss: Reason) -> Answer {
        if self.request.caller.can_fetch_alone() {
            let mut served =
                Served::new(Outcome::Bypass(Reason::Status), StatusCode::NO_CONTENT.into_response());
            served.facts.fetch_alone = true;
            return Ok(served);
        }
        let fetched = self.cache.upstream.relay(self.request, Body::empty()).await;
        self.handle_fetched(fetched, miss).await
    }

    /// Notes what a new response tells about the cached one, and answers with it.
    pub(super) async fn handle_fetched(self, mut fetched: FetchResult, miss: Reason) -> Answer {
        if let Ok(fetched) = &mut fetched {
            self.note_response(fetched).await;
        }
        self.handle_response(fetched, miss).await
    }

    /// Notes what the response to the client's own request tells about the cached one. That may be on a drive that is out of use.
    ///
    /// The response is borrowed mutably only because its body is not `Sync`.
    pub(super) async fn note_response(self, fetched: &mut Fetched) {
        let Self { cache, request, .. } = self;
        let http = &request.http;
        let drives = cache.store.drive_state();
        if let Some(record) = cache.records.lookup(http).await {
            return observe(cache, request, &record, &Verdict::Forward, fetched).await;
        }
        let status = fetched.response.status();
        if decision::is_denial(status) {
            request.revoke_permissions();
        }
        if !cache.records.may_have_missed_drive(drives) {
            return;
        }
        let headers = fetched.response.headers();
        if !(status.is_success() || status == StatusCode::NOT_MODIFIED || decision::is_unavailable(status)) {
            request.revoke_permissions();
        }
        if decision::may_end_public(http, status, headers)
            || folder::may_end_confirmations(http, status, headers)
        {
            let spared = decision::offered_version(status, headers);
            for key in request.former_key.iter().chain([&http.key]) {
                cache.records.note_missed(key, spared);
            }
        }
    }

    /// Sends the client's request upstream. It has a timeout if there is a stand-in: the node for a login, or a peer with a copy.
    pub(super) async fn fetch(self, by_name: ByName) -> FetchResult {
        let is_login = self.login_during_outage().is_some();
        let Self { cache, request, .. } = self;
        let fetch = || {
            let cache = Arc::clone(cache);
            let request = Arc::clone(request);
            async move { cache.upstream.fetch(&request, by_name).await }
        };
        let is_head = request.http.method == Method::HEAD;
        // Other requests find the holders through their distribution tree.
        let has_no_tree = is_head || request.http.is_index() && !cache.records.may_collapse(&request.http);
        let holders = if has_no_tree { cache.upstream.holders(request).await } else { Vec::new() };
        if is_head
            && by_name == ByName::Any
            && folder::has_file(&request.http)
            && request.scope().is_some_and(|scope| request.site.permits.has_any(scope))
            && let Some(described) = Box::pin(cache.upstream.ask_for_record(request, &holders)).await
        {
            return Ok(described);
        }
        if !is_login && holders.is_empty() {
            return fetch().await;
        }
        if is_head
            && decision::may_have_lifetime(&request.http)
            && let Some(cached) = cache.upstream.ask_holders(request, &holders).await
        {
            return Ok(cached);
        }
        let fetched = request.site.state.health.guard(fetch()).await;
        if is_login
            || fetched.as_ref().is_ok_and(|fetched| !decision::is_unavailable(fetched.response.status()))
        {
            return fetched;
        }
        match cache.upstream.ask_holders(request, &holders).await {
            Some(stale) => Ok(stale),
            None if matches!(fetched, Err(UpstreamError::Timeout(_))) => fetch().await,
            None => fetched,
        }
    }

    /// Answers with the result of the client's own request. During an outage, the node stands in for the login of a registry.
    pub(super) async fn handle_response(self, fetched: FetchResult, miss: Reason) -> Answer {
        let outage = match &fetched {
            Ok(fetched) => decision::is_unavailable(fetched.response.status()).then_some(Reason::OriginError),
            Err(error) => Some(error.reason()),
        };
        if let Some((reason, response)) =
            outage.and_then(|reason| Some((reason, self.login_during_outage()?)))
        {
            return Ok(Served::new(Outcome::Stale(reason), response));
        }
        self.admit(fetched?, miss).await
    }

    pub(super) fn login_during_outage(self) -> Option<Response> {
        let basic = self.request.site.server.as_ref()?.basic_challenge.get();
        let (status, headers, body) = registry::login_during_outage(&self.request.http, basic)?;
        Some(respond(status, headers, body.into()))
    }
}
