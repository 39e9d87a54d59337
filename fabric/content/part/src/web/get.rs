//! `GET` and `HEAD`: carries out the [decisions](fabric_web::decision) for one request.

use std::sync::Arc;
use std::time::SystemTime;

use axum::body::Body;
use axum::http::{Method, StatusCode, header};
use axum::response::Response;
use fabric_content::FetchedFrom;
use fabric_web::decision::{self, Cached, Coverage, Plan, Probe, Verdict};
use fabric_web::{Access, Outcome, Reason, Record, fields, registry};

use super::cache::{Cache, LOOKAHEAD};
use super::error::UpstreamError;
use super::request::{Request, Role};
use super::response::{discard, holding, respond};
use super::serve::{Answer, Found, Get, not_cached};
use super::{earlier, gate, public};

/// Answers a request that may use the cache.
pub(super) async fn answer(cache: &Arc<Cache>, request: &Arc<Request>) -> Answer {
    let get = Get { cache, request, stamp: request.site.permits.now() };
    match request
        .site
        .permits
        .permit(&request.http, request.client, get.stamp)
        .filter(|_| request.role == Role::Client)
    {
        Some(permit) => {
            get.serve(&permit.selection, &permit.verified, permit.headers.clone(), Outcome::Hit).await
        }
        // This future is large. Without the box, each request would allocate and copy it.
        None => Box::pin(get.run()).await,
    }
}

/// Answers a request from the cache alone, because the origin is unavailable. Returns `None` if the cache may not.
pub(super) async fn answer_stale(
    cache: &Arc<Cache>,
    request: &Arc<Request>,
    reason: Reason,
) -> Option<Answer> {
    let get = Get { cache, request, stamp: request.site.permits.now() };
    get.serve_stale(&get.lookup().await?, reason).await
}

/// Gives the response with a blob of a registry its own URL as `Location`. ollama reads a blob only from there.
pub(super) fn point_at_blob(request: &Request, response: &mut Response) {
    let http = &request.http;
    if response.status() == StatusCode::OK
        && http.rules.is_blob(&http.path)
        && let Ok(location) = [http.front.as_str(), &http.path].concat().try_into()
    {
        response.headers_mut().entry(header::LOCATION).or_insert(location);
    }
}

impl Get<'_> {
    async fn run(self) -> Answer {
        let found = self.lookup().await;
        if let Some(found) = &found
            && let Some(answer) = self.handle_cached(found).await?
        {
            return Ok(answer);
        }
        if self.request.role == Role::Holder {
            return Ok(not_cached());
        }
        Box::pin(self.handle_miss(found)).await
    }

    /// Returns the record for this request, with what the cache has of its bytes.
    async fn lookup(self) -> Option<Found> {
        let Self { cache, request, stamp } = self;
        let mut known = cache.records.lookup(&request.http).await;
        if let (None, Some(former)) = (&known, &request.former_key) {
            Box::pin(cache.records.adopt(former, &request.http.key)).await;
            known = cache.records.lookup(&request.http).await;
        }
        let is_borrowed = known.is_none();
        let record = match known {
            Some(record) => record.rebased(&request.http),
            None => {
                let digest =
                    cache.records.expected(&request.http).filter(|_| request.http.method == Method::GET);
                let verified = cache.verified(request, digest).await?;
                let mut record = verified.borrowed_by(&request.http)?;
                // Images share layers, and a client pulls each of them from only one repository.
                record.is_public =
                    request.http.rules.is_blob(&request.http.path) && cache.is_public(&verified.object).await;
                Arc::new(record)
            }
        };
        let selection = decision::select(&request.http, &record)?;
        let (coverage, verified) = cache.locate(request, &selection, LOOKAHEAD).await;
        let (http, permits) = (&request.http, &request.site.permits);
        let cached = Cached {
            selection,
            coverage,
            confirmed: permits.confirmed(http, &record, stamp),
            freshness: record.freshness.and_then(|freshness| freshness.at(SystemTime::now())),
            is_permitted: !is_borrowed
                && permits.covers(http, request.client, &record, stamp)
                && !cache.records.was_written(&http.key),
        };
        Some(Found { cached, verified, is_borrowed })
    }

    /// Answers with the help of a record. `None`: the request is a miss after all.
    async fn handle_cached(self, found: &Found) -> Result<Option<(Outcome, Response)>, UpstreamError> {
        let (cached, request) = (&found.cached, self.request);
        let probe = match decision::plan(&request.http, cached) {
            Plan::Hit => return self.serve_alone(found, Outcome::Hit).await.map(Some),
            Plan::Revalidate(probe) => probe,
            Plan::Miss => return Ok(None),
        };
        let may_serve_stale = decision::may_serve_stale(&request.http, cached, SystemTime::now());
        let revalidation = revalidate(Arc::clone(self.cache), Arc::clone(request), cached.clone(), probe);
        let result = if may_serve_stale {
            request.site.state.health.guard(revalidation).await
        } else {
            Box::pin(revalidation).await
        };
        let (reason, failure) = match result {
            Ok((Verdict::Confirmed { headers, renews }, response)) => {
                return self.serve_confirmed(found, headers, renews, response).await.map(Some);
            }
            Ok((Verdict::Forward, response)) => {
                let miss = match &cached.selection.record {
                    record if record.has_body_of(response.status(), response.headers()) => Reason::NotCached,
                    record if record.has_validator() => Reason::Changed,
                    _ => Reason::NoValidator,
                };
                return Box::pin(self.admit(response, FetchedFrom::Origin, miss)).await.map(Some);
            }
            Ok((Verdict::Refetch | Verdict::Retry(_), response)) => {
                discard(response).await;
                return Ok(None);
            }
            Ok((Verdict::Unavailable, response)) => (Reason::OriginError, Ok(response)),
            Err(error) => (error.reason(), Err(error)),
        };
        if let Some(answer) = self.serve_stale(found, reason).await {
            return answer.map(Some);
        }
        // The node with the origin knows its rules, and may serve the request after all.
        if request.site.server.is_none() {
            return Ok(None);
        }
        let failure = failure.map(|mut response| {
            if probe == Probe::Head {
                response.headers_mut().remove(header::CONTENT_LENGTH);
            }
            (response, FetchedFrom::Origin)
        });
        Box::pin(self.handle_response(failure, reason)).await.map(Some)
    }

    async fn serve_stale(self, found: &Found, reason: Reason) -> Option<Answer> {
        let Self { cache, request, .. } = self;
        // Without the origin, a gap far into the body would cut the response.
        if !decision::may_serve_stale(&request.http, &found.cached, SystemTime::now())
            || cache.records.is_superseded(&request.http, &found.cached.selection.record).await
            || cache.locate(request, &found.cached.selection, u64::MAX).await.0 != Coverage::Complete
        {
            return None;
        }
        Some(self.serve_alone(found, Outcome::Stale(reason)).await)
    }

    /// Answers a request whose bytes this node does not have, or has only in the outdated version `first`.
    async fn handle_miss(self, first: Option<Found>) -> Answer {
        let Self { cache, request, .. } = self;
        let http = &request.http;
        let first = first.filter(|first| decision::plan(http, &first.cached) != Plan::Miss);
        let is_login = self.login_during_outage().is_some();
        let mut gate = None;
        if http.method == Method::GET && !is_login && cache.records.may_collapse(http) {
            let within = if request.is_from_peer { gate::PEER_TIMEOUT } else { gate::CLIENT_TIMEOUT };
            gate = cache.gates.enter(&http.key, fields::range(&http.headers), within).await;
            earlier::adopt(cache, request).await;
            // Another reader may have had its response meanwhile.
            let object = |found: &Found| found.cached.selection.record.object.clone();
            let is_new = |found: &Found| {
                decision::plan(http, &found.cached) != Plan::Miss
                    && first.as_ref().map(object) != Some(object(found))
            };
            if let Some(found) = self.lookup().await.filter(is_new) {
                gate = None;
                if let Some(answer) = self.handle_cached(&found).await? {
                    return Ok(answer);
                }
            }
        }
        let mut fetched = self.fetch(is_login).await;
        if let Ok((response, from)) = &mut fetched
            && let Some(record) = cache.records.lookup(http).await
        {
            observe(cache, request, &record, &Verdict::Forward, response, *from).await;
        }
        let miss = if first.is_some() { Reason::Changed } else { Reason::NotCached };
        let (outcome, response) = self.handle_response(fetched, miss).await?;
        // An index gets its record only at its end, so the other readers wait for its body.
        let is_index =
            matches!(outcome, Outcome::Miss(_)) && !response.headers().contains_key(header::CONTENT_LENGTH);
        Ok(match gate.filter(|_| is_index) {
            Some(gate) => (outcome, response.map(|body| holding(body, gate))),
            None => (outcome, response),
        })
    }

    /// Sends the client's request upstream. It has a timeout if there is a stand-in: the node for a login, or a peer for a `HEAD`.
    async fn fetch(self, is_login: bool) -> Result<(Response, FetchedFrom), UpstreamError> {
        let Self { cache, request, .. } = self;
        let fetch = || {
            let (cache, request) = (Arc::clone(cache), Arc::clone(request));
            async move { cache.upstream.fetch(&request).await }
        };
        let holders = match request.http.method == Method::HEAD {
            true => cache.upstream.holders(request).await,
            false => Vec::new(),
        };
        if !is_login && holders.is_empty() {
            return fetch().await;
        }
        let fetched = request.site.state.health.guard(fetch()).await;
        if is_login
            || fetched.as_ref().is_ok_and(|(response, _)| !decision::is_unavailable(response.status()))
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
    async fn handle_response(
        self,
        fetched: Result<(Response, FetchedFrom), UpstreamError>,
        miss: Reason,
    ) -> Answer {
        let outage = match &fetched {
            Ok((response, _)) => decision::is_unavailable(response.status()).then_some(Reason::OriginError),
            Err(error) => Some(error.reason()),
        };
        if let Some((reason, response)) =
            outage.and_then(|reason| Some((reason, self.login_during_outage()?)))
        {
            return Ok((Outcome::Stale(reason), response));
        }
        let (response, from) = fetched?;
        self.admit(response, from, miss).await
    }

    fn login_during_outage(self) -> Option<Response> {
        let basic = self.request.site.server.as_ref()?.basic_challenge.get();
        let (status, headers, body) = registry::login_during_outage(&self.request.http, basic)?;
        Some(respond(status, headers, body.into()))
    }
}

/// Sends probes to the origin until one settles what the client gets.
async fn revalidate(
    cache: Arc<Cache>,
    request: Arc<Request>,
    cached: Cached,
    mut probe: Probe,
) -> Result<(Verdict, Response), UpstreamError> {
    let record = &cached.selection.record;
    loop {
        let (method, headers) = probe.request(&request.http, record);
        let response = cache.upstream.send(&request, method, headers, Body::empty()).await?;
        match decision::judge(&request.http, &cached, probe, response.status(), response.headers()) {
            Verdict::Retry(next) => {
                discard(response).await;
                probe = next;
            }
            verdict => {
                observe(&cache, &request, record, &verdict, &response, FetchedFrom::Origin).await;
                return Ok((verdict, response));
            }
        }
    }
}

/// Notes what a response tells about who may get a record without the origin.
fn observe<'a>(
    cache: &'a Arc<Cache>,
    request: &'a Arc<Request>,
    record: &'a Record,
    verdict: &Verdict,
    response: &Response,
    from: FetchedFrom,
) -> impl Future<Output = ()> + use<'a> {
    let (http, status, headers) = (&request.http, response.status(), response.headers());
    if decision::revokes(record, verdict, status, headers) {
        request.site.permits.revoke(http, request.client, record);
    }
    let access = decision::is_public(http, record, verdict, status, headers).map(|is_public| {
        if is_public { request.public_access(record, response, from) } else { Access::Private }
    });
    // The future cannot borrow the response, whose body is not `Sync`.
    async move {
        let Some(access) = access.filter(|access| !record.has_access(*access)) else { return };
        Box::pin(cache.records.set_access(http, record, access, request.began)).await;
        // A registry may have refused only this client's token, or only a `HEAD`.
        if !http.is_anonymous()
            && let Some(closed) = cache.records.lookup(http).await
        {
            Box::pin(public::recheck(cache, request, &closed)).await;
        }
    }
}
