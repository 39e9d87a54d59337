//! Serves a response from the cache, and notes the permission for it.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use fabric_content::FetchedFrom;
use fabric_content::read::ReadError;
use fabric_content::sources::{AttemptError, Remedy};
use fabric_web::body::Validator;
use fabric_web::decision::{Cached, Coverage, Selection};
use fabric_web::{Freshness, Outcome, Reason, Record, fields, folder, outcome};

use super::{public, running_time};
use crate::http::body::reader::BodyReader;
use crate::http::cache::{Cache, Located};
use crate::http::caller::Role;
use crate::http::message::error::UpstreamError;
use crate::http::message::fetched::{Fetched, PeerFacts};
use crate::http::message::response::{buffer, discard, respond};
use crate::http::request::ClientRequest;
use crate::http::retry_policy::remedy_of_status;
use crate::http::sites::permits::{Permit, Stamp};
use crate::reply::from_copy;

/// Maximum length of an uncacheable body that is taken from a peer.
const MAX_RELAYED: usize = 128 << 10;
/// Maximum time for such a body.
const RELAY_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum wait for the origin while a peer's response is open. Some servers answer one request at a time.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(4);

pub(crate) type Answer = Result<Served, UpstreamError>;

/// The response to a request, and how it came about.
pub(crate) struct Served {
    pub(crate) outcome: Outcome,
    pub(crate) response: Response,
    pub(crate) facts: PeerFacts,
}

impl Served {
    pub(crate) fn new(outcome: Outcome, response: Response) -> Self {
        Self { outcome, response, facts: PeerFacts::default() }
    }
}

/// The result of a lookup.
pub(crate) struct Found {
    pub(crate) cached: Cached,
    /// Present if the origin has allowed this client the same version within `remember_s`.
    pub(crate) permit: Option<Arc<Permit>>,
    pub(crate) located: Located,
    /// Whether the record comes from another URL with the same digest, and is not stored for this one.
    pub(crate) is_borrowed: bool,
}

/// A cached response that a request may get, still without its body.
pub(crate) struct Allowed {
    pub(crate) selection: Selection,
    pub(crate) headers: HeaderMap,
    pub(crate) outcome: Outcome,
    pub(crate) facts: PeerFacts,
}

/// One request on its way through the cache.
#[derive(Clone, Copy)]
pub(crate) struct Get<'a> {
    pub(crate) cache: &'a Arc<Cache>,
    pub(crate) request: &'a Arc<ClientRequest>,
    pub(crate) stamp: Stamp,
}

impl Get<'_> {
    /// Notes and returns the permission for a record that the origin has just confirmed.
    pub(crate) async fn allow_confirmed(
        self,
        found: &Found,
        mut headers: HeaderMap,
        renews: bool,
        fetched: Fetched,
    ) -> Allowed {
        let Self { cache, request, .. } = self;
        let mut selection = found.cached.selection.clone();
        let status = fetched.response.status();
        let fresh = fetched.response.headers();
        if (renews || found.is_borrowed)
            && let Ok(record) = Record::new(&request.http, selection.record.body.clone(), status, fresh)
        {
            let object = selection.record.object.clone();
            let previous = if found.is_borrowed { None } else { Some(&selection.record) };
            let mut record = record.succeeding(previous);
            if record.object != object {
                Arc::make_mut(&mut record).object = object;
            }
            let record = request.with_lifetime(record, &fetched);
            cache.records.insert(&request.http, &record, request.began).await;
            selection.record = record;
            headers = selection.headers(fresh);
        }
        let fresh = discard(fetched.response).await;
        // A client with credentials may get stricter headers than the anonymous clients of a public record.
        if (request.http.is_anonymous() || !selection.record.is_public)
            && selection.record.with_cache_control(&fresh).is_some()
        {
            Box::pin(cache.records.update_cache_control(
                &request.http,
                &selection.record,
                &fresh,
                request.began,
            ))
            .await;
        }
        if folder::confirm(&request.http, &selection.record, request.arrival()).is_some()
            && !outcome::is_unconfirmed(&fresh)
        {
            Box::pin(cache.records.confirm(
                &request.http,
                &selection.record,
                request.arrival(),
                request.began,
            ))
            .await;
        }
        self.confirm(&selection.record, FetchedFrom::Origin, status, &fresh).await;
        self.remember(&selection, &fresh);
        let outcome =
            if found.cached.coverage == Coverage::Complete { Outcome::Revalidated } else { Outcome::Partial };
        Allowed { selection, headers, outcome, facts: PeerFacts::default() }
    }

    /// Notes the origin's permission for later requests and for an outage.
    pub(crate) async fn confirm(
        self,
        record: &Arc<Record>,
        from: FetchedFrom,
        status: StatusCode,
        response: &HeaderMap,
    ) {
        let Self { cache, request, stamp } = self;
        // A peer may have answered without the origin.
        if from == FetchedFrom::Origin {
            request.note_permission(record, status, response, stamp);
        }
        // A peer's hit does not show that the registry still has a blob, and so must not renew its lifetime.
        if request.http.rules.is_registry && (from == FetchedFrom::Origin || !record.is_public) {
            Box::pin(public::check(cache, request, record)).await;
        }
    }

    pub(crate) fn remember(self, selection: &Selection, fresh: &HeaderMap) {
        let request = self.request;
        // A peer's hit must not begin a new period.
        if request.caller.role() == Role::Client && !outcome::is_unconfirmed(fresh) {
            request.site.permits.remember(&request.http, request.client, selection, fresh, self.stamp);
        }
    }

    /// Returns the permission for a record without a response of the origin.
    pub(crate) fn allow_alone(self, found: &Found, outcome: Outcome) -> Allowed {
        let Cached { selection, confirmed, freshness, .. } = &found.cached;
        let mut headers = match &found.permit {
            Some(permit) => selection.headers(&permit.headers),
            None => selection.headers(&HeaderMap::new()),
        };
        headers.extend(
            freshness.map(Freshness::age).or(*confirmed).map(|age| (header::AGE, age.as_secs().into())),
        );
        let facts = PeerFacts { freshness: *freshness, ..PeerFacts::default() };
        Allowed { selection: selection.clone(), headers, outcome, facts }
    }

    /// Serves an allowed response from the cache. The client's conditions apply to the cached validators, which it would get.
    pub(crate) async fn serve_allowed(self, found: &Found, allowed: Allowed) -> Answer {
        let Allowed { selection, headers, outcome, facts } = allowed;
        let Self { cache, request, .. } = self;
        if selection.record.is_known_to(&request.http.headers) {
            let mut headers = fields::only(&headers, |name, _| !name.as_str().starts_with("content-"));
            request.http.rules.drop_fields(&mut headers);
            return Ok(Served::new(outcome, respond(StatusCode::NOT_MODIFIED, headers, Body::empty())));
        }
        let mut served = self.serve(&selection, &found.located, headers, outcome).await?;
        if request.caller.is_peer() && served.outcome == outcome {
            if request.http.method == Method::GET {
                cache.grants.insert(&request.http, &selection.record);
            }
            served.facts = PeerFacts { stripe: served.facts.stripe, ..facts };
            if request.caller.role() == Role::Holder && found.cached.coverage == Coverage::Start {
                let object = found.located.verified.as_ref().unwrap_or(&selection.record.object);
                let end = cache.content.objects().cached_until(object, selection.range.clone()).await;
                served.facts.cached_end = (end < selection.range.end).then_some(end);
            }
        }
        served.facts.may_be_rewritten =
            served.outcome == outcome && selection.record.is_rewritten(&request.http);
        Ok(served)
    }

    /// Serves cached bytes. If they cannot be read, the client gets the origin's response.
    pub(crate) async fn serve(
        self,
        selection: &Selection,
        located: &Located,
        mut headers: HeaderMap,
        outcome: Outcome,
    ) -> Answer {
        let Self { cache, request, .. } = self;
        // The record may be older than a rule of `drop_headers`.
        request.http.rules.drop_fields(&mut headers);
        if selection.range.is_empty() {
            return Ok(Served::new(outcome, request.respond(selection.status(), headers, Body::empty())));
        }
        if request.caller.is_peer() && selection.record.body.validator == Validator::Weak {
            // With a length, the peer might take an index for an object whose ranges can be fetched.
            headers.remove(header::CONTENT_LENGTH);
        }
        match BodyReader::read(cache, request, selection, located).await {
            Ok((from, body)) => {
                Ok(self.respond(selection, selection.status(), headers, (from, body), outcome))
            }
            Err(error) => self.serve_unreadable(error).await,
        }
    }

    /// Answers a request whose bytes cannot be read or completed. Its status line has not been sent.
    pub(crate) async fn serve_unreadable(self, error: ReadError) -> Answer {
        let request = self.request;
        match error {
            _ if request.caller.role() == Role::Holder => Ok(not_cached()),
            ReadError::WrongDigest => Ok(Served::new(
                Outcome::Bypass(Reason::Inconsistent),
                (StatusCode::BAD_GATEWAY, format!("{error}\n")).into_response(),
            )),
            _ => {
                tracing::debug!(path = request.http.path, %error, "cached bytes cannot be read; the request is relayed");
                Box::pin(self.relay_unreadable()).await
            }
        }
    }

    async fn relay_unreadable(self) -> Answer {
        let Self { cache, request, .. } = self;
        let mut fetched = cache.upstream.relay(request, Body::empty()).await?;
        self.note_response(&mut fetched).await;
        Ok(Served::new(Outcome::Bypass(Reason::Unreadable), request.pass(fetched.response, fetched.from)))
    }

    /// Returns a response whose body a [`BodyReader`] sends.
    pub(crate) fn respond(
        self,
        selection: &Selection,
        status: StatusCode,
        headers: HeaderMap,
        (from, body): (FetchedFrom, Body),
        outcome: Outcome,
    ) -> Served {
        let response = from_copy(self.request.respond(status, headers, body), from);
        let facts = PeerFacts { stripe: self.request.stripe_of(selection), ..PeerFacts::default() };
        Served { outcome, response, facts }
    }

    /// Passes a response on without caching it. One stripe or slice is no body for a client, so the request is then relayed anew.
    pub(crate) async fn pass(self, mut fetched: Fetched, reason: Reason) -> Answer {
        if self.request.is_incomplete(&fetched) {
            drop(fetched);
            return Box::pin(bypass(self.cache, self.request, reason, Body::empty())).await;
        }
        if matches!(fetched.from, FetchedFrom::Node(_)) && reason != Reason::NoMemory {
            fetched = Box::pin(self.leave_peer(fetched)).await;
        }
        Ok(Served::new(Outcome::Bypass(reason), self.request.pass(fetched.response, fetched.from)))
    }

    /// Makes an uncacheable response independent of its peer, because nothing could resume it. A short body is read at once, and a
    /// long one is requested from the origin. The peer's response stays if that fails, as it does for a URL that works only once.
    async fn leave_peer(self, mut relayed: Fetched) -> Fetched {
        let Self { cache, request, .. } = self;
        let status = relayed.response.status();
        // The last node with the origin on the way to the client does this.
        let is_last = request.site.server.is_some() && !request.caller.can_fetch_alone();
        if !is_last
            || !status.is_success()
            || buffer(&mut relayed.response, MAX_RELAYED, RELAY_TIMEOUT).await.is_some()
        {
            return relayed;
        }
        let repeat = || async {
            // The peer may have given up its response while this node was frozen, so a freeze must not end the wait.
            let direct = running_time::timeout(DIRECT_TIMEOUT, cache.upstream.relay(request, Body::empty()));
            let remedy = match direct.await {
                Some(Ok(direct)) if direct.response.status() == status => return Ok(direct),
                Some(Ok(direct)) => remedy_of_status(&direct.response, request.site.clock),
                Some(Err(_)) | None => Remedy::GiveUp,
            };
            Err(AttemptError { error: (), remedy })
        };
        request.retries().run(repeat).await.unwrap_or(relayed)
    }
}

/// Relays a request that must not use the cache.
pub(crate) async fn bypass(
    cache: &Cache,
    request: &Arc<ClientRequest>,
    reason: Reason,
    body: Body,
) -> Answer {
    if reason == Reason::VendorHeader {
        // Loading the records removes a decrypted object that an earlier release has cached.
        _ = cache.records.all(request.former_key.as_ref().unwrap_or(&request.http.key)).await;
    }
    let Fetched { response, from, .. } = cache.upstream.relay(request, body).await?;
    Ok(Served::new(Outcome::Bypass(reason), request.pass(response, from)))
}

/// Tells a peer to ask elsewhere, with the status that `only-if-cached` has for it (RFC 9111, section 5.2.1.7).
pub(crate) fn not_cached() -> Served {
    Served::new(Outcome::Bypass(Reason::NotCached), StatusCode::GATEWAY_TIMEOUT.into_response())
}
