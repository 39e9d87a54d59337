//! `GET` and `HEAD`: carries out the [decisions](fabric_web::decision) for one request.

use std::sync::Arc;

use axum::body::Body;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use fabric_content::{FetchedFrom, Object};
use fabric_web::body::Validator;
use fabric_web::decision::{self, Admission, Cached, Coverage, Plan, Probe, Selection, Verdict};
use fabric_web::{Outcome, Reason, Record, Sha256, fields, registry};

use super::cache::Cache;
use super::download::TRANSFER_BYTES;
use super::error::UpstreamError;
use super::index::{INDEX_BYTES, Index};
use super::permits::Stamp;
use super::reader::Reader;
use super::request::{Request, Role};
use super::response::{discard, respond};
use super::transfer::ReadError;
use super::{earlier, public};
use crate::http::reader::from_copy;

type Answer = Result<(Outcome, Response), UpstreamError>;

/// The result of a lookup.
struct Found {
    cached: Cached,
    /// The object with the verified bytes of the same digest.
    verified: Option<Object>,
    /// Whether the record comes from another URL with the same digest, and is not stored for this one.
    is_borrowed: bool,
}

/// One request on its way through the cache.
#[derive(Clone, Copy)]
struct Get<'a> {
    cache: &'a Arc<Cache>,
    request: &'a Arc<Request>,
    stamp: Stamp,
}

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

/// Relays a request that must not use the cache.
pub(super) async fn bypass(cache: &Cache, request: &Arc<Request>, reason: Reason, body: Body) -> Answer {
    if reason == Reason::VendorHeader {
        // Loading the records removes a decrypted object that an earlier release has cached.
        _ = cache.records.all(request.former_key.as_ref().unwrap_or(&request.http.key)).await;
    }
    let (response, from) = cache.upstream.relay(request, body).await?;
    Ok((Outcome::Bypass(reason), request.pass(response, from)))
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
            Some(record) => record,
            None => {
                let digest =
                    cache.records.expected(&request.http).filter(|_| request.http.method == Method::GET);
                Arc::new(cache.verified(request, digest).await?.borrowed_by(&request.http)?)
            }
        };
        let selection = decision::select(&request.http, &record)?;
        let (coverage, verified) = cache.locate(request, &selection).await;
        let confirmation = request.site.permits.confirmation(&request.http, &record, stamp);
        Some(Found { cached: Cached { selection, coverage, confirmation }, verified, is_borrowed })
    }

    /// Answers with the help of a record. `None`: the request is a miss after all.
    async fn handle_cached(self, found: &Found) -> Result<Option<(Outcome, Response)>, UpstreamError> {
        let (cached, request) = (&found.cached, self.request);
        let probe = match decision::plan(&request.http, cached) {
            Plan::Hit => return self.serve_alone(found, Outcome::Hit).await.map(Some),
            Plan::Revalidate(probe) => probe,
            Plan::Miss => return Ok(None),
        };
        let may_serve_stale = decision::may_serve_stale(&request.http, cached);
        let revalidation =
            revalidate(Arc::clone(self.cache), Arc::clone(request), cached.selection.clone(), probe);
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
                let miss = if cached.selection.record.has_validator() {
                    Reason::Changed
                } else {
                    Reason::NoValidator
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
        if may_serve_stale {
            return self.serve_alone(found, Outcome::Stale(reason)).await.map(Some);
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
        let (outcome, response) = Box::pin(self.handle_response(failure, reason)).await?;
        Ok(Some((outcome, response)))
    }

    /// Answers a request whose bytes this node does not have, or has only in the outdated version `first`.
    async fn handle_miss(self, first: Option<Found>) -> Answer {
        let Self { cache, request, .. } = self;
        let http = &request.http;
        let first = first.filter(|first| decision::plan(http, &first.cached) != Plan::Miss);
        let is_login = self.login_during_outage().is_some();
        let mut gate = None;
        if http.method == Method::GET && !is_login && cache.records.is_shareable(http) {
            gate = cache.gates.enter(&http.key, fields::range(&http.headers)).await;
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
        let fetch = {
            let (cache, request) = (Arc::clone(cache), Arc::clone(request));
            async move { cache.upstream.fetch(&request, &request.http.headers).await }
        };
        let fetched = if is_login { request.site.state.health.guard(fetch).await } else { fetch.await };
        if let Ok((status, headers)) =
            fetched.as_ref().map(|(response, _)| (response.status(), response.headers()))
            && let Some(record) = cache.records.lookup(http).await
        {
            observe(cache, request, &record, &Verdict::Forward, status, headers).await;
        }
        let answer = self
            .handle_response(fetched, if first.is_some() { Reason::Changed } else { Reason::NotCached })
            .await;
        drop(gate);
        answer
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

    /// Passes a response on, and caches it if it may be cached.
    async fn admit(self, response: Response, from: FetchedFrom, miss: Reason) -> Answer {
        let Self { cache, request, stamp } = self;
        let (http, is_head) = (&request.http, request.http.method == Method::HEAD);
        let known = cache.records.lookup(http).await;
        let admission = decision::admit(http, known.as_ref(), response.status(), response.headers());
        if is_head {
            cache.records.expect(&http.key, Sha256::of(response.headers()));
        } else if response.status().is_success() {
            cache.records.set_shareable(http, matches!(admission, Ok(Admission::Bytes(_))));
        }
        let reason = match admission {
            Ok(Admission::Bytes(selection)) => {
                return self.admit_bytes(selection, response, from, miss).await;
            }
            Ok(Admission::Index(record)) => match cache.reserve(INDEX_BYTES) {
                Some(memory) => {
                    let response = Index::new(cache, request, *record, from, stamp, memory).follow(response);
                    return Ok((Outcome::Miss(miss), from_copy(request.pass(response, from), from)));
                }
                None => Reason::NoMemory,
            },
            Ok(Admission::Headers(record)) => {
                cache.records.insert(http, &record).await;
                self.confirm(&record, response.headers(), from).await;
                if is_head { Reason::Method } else { Reason::Status }
            }
            Err(reason) => reason,
        };
        Ok((Outcome::Bypass(reason), request.pass(response, from)))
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
        if let (Coverage::Complete, verified) = cache.locate(request, &selection).await {
            // Another reader or another URL has brought these bytes.
            let headers = discard(response).await;
            cache.records.insert(&request.http, &record).await;
            self.confirm(&record, &headers, from).await;
            return self.serve(&selection, &verified, headers, Outcome::Revalidated).await;
        }
        let Some(memory) = cache.reserve(TRANSFER_BYTES.min(selection.range.end - selection.range.start))
        else {
            return Ok((Outcome::Bypass(Reason::NoMemory), request.pass(response, from)));
        };
        if let Some(digest) = record.body.digest().filter(|_| from == FetchedFrom::Origin) {
            let (cache, request) = (Arc::clone(cache), Arc::clone(request));
            tokio::spawn(async move { cache.upstream.claim_both(&request, digest).await });
        }
        let (status, headers) = (response.status(), response.headers().clone());
        self.remember(&selection, &None, &headers);
        let body = Reader::new(cache, request, selection, None).follow(response, from, memory);
        // The record comes second, so that a reader who finds it also finds the transfer.
        cache.records.insert(&request.http, &record).await;
        self.confirm(&record, &headers, from).await;
        Ok((Outcome::Miss(miss), from_copy(request.respond(status, headers, body), from)))
    }

    /// Serves a record that the origin has just confirmed with `response`.
    async fn serve_confirmed(
        self,
        found: &Found,
        mut headers: HeaderMap,
        renews: bool,
        response: Response,
    ) -> Answer {
        let Self { cache, request, .. } = self;
        let (mut selection, status) = (found.cached.selection.clone(), response.status());
        let fresh = discard(response).await;
        if (renews || found.is_borrowed)
            && let Ok(record) = Record::new(&request.http, selection.record.body.clone(), status, &fresh)
        {
            let object = selection.record.object.clone();
            let mut record = record.succeeding(Some(&selection.record).filter(|_| !found.is_borrowed));
            if record.object != object {
                Arc::make_mut(&mut record).object = object;
            }
            cache.records.insert(&request.http, &record).await;
            selection.record = record;
            headers = selection.headers(&fresh);
        }
        self.confirm(&selection.record, &headers, FetchedFrom::Origin).await;
        self.remember(&selection, &found.verified, &fresh);
        let outcome =
            if found.cached.coverage == Coverage::Complete { Outcome::Revalidated } else { Outcome::Partial };
        self.serve(&selection, &found.verified, headers, outcome).await
    }

    /// Notes the origin's permission for later requests and for an outage.
    async fn confirm(self, record: &Arc<Record>, headers: &HeaderMap, from: FetchedFrom) {
        let Self { cache, request, stamp } = self;
        // A peer may have answered without the origin.
        if from == FetchedFrom::Origin {
            request.site.permits.confirm(&request.http, record, headers, stamp);
        }
        if request.http.rules.is_registry {
            Box::pin(public::check(cache, request, record)).await;
        }
    }

    fn remember(self, selection: &Selection, verified: &Option<Object>, fresh: &HeaderMap) {
        let request = self.request;
        if request.role == Role::Client {
            request.site.permits.remember(
                &request.http,
                request.client,
                (selection, verified),
                fresh,
                self.stamp,
            );
        }
    }

    /// Serves a record without a response of the origin.
    async fn serve_alone(self, found: &Found, outcome: Outcome) -> Answer {
        let Cached { selection, confirmation, .. } = &found.cached;
        let mut headers = selection.headers(&HeaderMap::new());
        headers.extend(confirmation.map(|last| (header::AGE, last.age.as_secs().into())));
        if selection.record.is_known_to(&self.request.http.headers) {
            let headers = fields::only(&headers, |name, _| !name.as_str().starts_with("content-"));
            return Ok((outcome, respond(StatusCode::NOT_MODIFIED, headers, Body::empty())));
        }
        self.serve(selection, &found.verified, headers, outcome).await
    }

    /// Serves cached bytes. If they cannot be read, the client gets the origin's response.
    async fn serve(
        self,
        selection: &Selection,
        verified: &Option<Object>,
        mut headers: HeaderMap,
        outcome: Outcome,
    ) -> Answer {
        let Self { cache, request, .. } = self;
        if selection.range.is_empty() {
            return Ok((outcome, request.respond(selection.status(), headers, Body::empty())));
        }
        if request.is_from_peer && selection.record.body.validator == Validator::Weak {
            // With a length, the peer might take an index for an object whose ranges can be fetched.
            headers.remove(header::CONTENT_LENGTH);
        }
        match Reader::read(cache, request, selection, verified).await {
            Ok((from, body)) => {
                Ok((outcome, from_copy(request.respond(selection.status(), headers, body), from)))
            }
            Err(_) if request.role == Role::Holder => Ok(not_cached()),
            Err(error @ ReadError::WrongDigest) => Ok((
                Outcome::Bypass(Reason::Inconsistent),
                (StatusCode::BAD_GATEWAY, format!("{error}\n")).into_response(),
            )),
            Err(error) => {
                tracing::debug!(path = request.http.path, %error, "cached bytes cannot be read; the request is relayed");
                Box::pin(bypass(cache, request, Reason::Unreadable, Body::empty())).await
            }
        }
    }
}

/// Sends probes to the origin until one settles what the client gets.
async fn revalidate(
    cache: Arc<Cache>,
    request: Arc<Request>,
    selection: Selection,
    mut probe: Probe,
) -> Result<(Verdict, Response), UpstreamError> {
    loop {
        let (method, headers) = probe.request(&request.http, &selection.record);
        let response = cache.upstream.send(&request, method, headers, Body::empty()).await?;
        match decision::judge(&request.http, &selection, probe, response.status(), response.headers()) {
            Verdict::Retry(next) => {
                discard(response).await;
                probe = next;
            }
            verdict => {
                observe(&cache, &request, &selection.record, &verdict, response.status(), response.headers())
                    .await;
                return Ok((verdict, response));
            }
        }
    }
}

/// Notes what a response tells about who may get a record during an outage.
async fn observe(
    cache: &Cache,
    request: &Request,
    record: &Record,
    verdict: &Verdict,
    status: StatusCode,
    headers: &HeaderMap,
) {
    if decision::revokes(record, verdict, status, headers) {
        request.site.permits.revoke(&request.http);
    }
    if let Some(is_public) = decision::is_public(&request.http, record, verdict, status, headers)
        .filter(|is| *is != record.is_public)
    {
        Box::pin(cache.records.set_public(&request.http, record, is_public)).await;
    }
}

/// Tells a peer to ask elsewhere, with the status that `only-if-cached` has for it (RFC 9111, section 5.2.1.7).
fn not_cached() -> (Outcome, Response) {
    (Outcome::Bypass(Reason::NotCached), StatusCode::GATEWAY_TIMEOUT.into_response())
}
