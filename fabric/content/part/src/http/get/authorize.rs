//! Finds the record for a request, and decides whether the request may have its body: by its lifetime, or by a revalidation.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderValue, Method, header};
use fabric_web::decision::{self, Cached, Coverage, Plan, Probe, Selection, Verdict};
use fabric_web::{Access, Outcome, Part, Reason, Record, permit};

use super::serve::{Allowed, Found, Get};
use super::{public, repeat};
use crate::http::cache::{Cache, Located, lookahead};
use crate::http::caller::{ByName, Role};
use crate::http::message::error::UpstreamError;
use crate::http::message::fetched::Fetched;
use crate::http::message::response::discard;
use crate::http::request::ClientRequest;

/// Maximum wait for the revalidation of another range of the same client.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// The last response to the probes of a revalidation, with its meaning.
pub(super) type Revalidation = Result<(Verdict, Fetched), UpstreamError>;

/// The result for a request that has a record.
pub(super) enum Authorization {
    /// The request gets the cached body.
    Allowed(Allowed),
    /// The request gets this response of the origin, which is a miss for this reason.
    Forward(Fetched, Reason),
    /// The origin is unavailable, and the cache may not stand in.
    Unavailable(Result<Fetched, UpstreamError>, Reason),
    /// The wanted bytes are not cached.
    Missing,
    /// The origin has answered a probe with nothing that peers could share, such as a refusal or a login page.
    Withdrawn,
    /// The origin has another body for this client. It is described if the response has told it.
    Outdated(Option<fabric_web::Body>),
}

impl Get<'_> {
    /// Returns the record for this request, with what the cache has of its bytes.
    pub(super) async fn lookup(self) -> Option<Found> {
        let Self { cache, request, .. } = self;
        let mut known = cache.records.lookup(&request.http).await;
        if let (None, Some(former)) = (&known, &request.former_key) {
            Box::pin(cache.records.adopt(former, &request.http.key)).await;
            known = cache.records.lookup(&request.http).await;
        }
        if let ByName::Version(version) = request.caller.by_name()
            && known.as_ref().is_none_or(|known| request.caller.by_name().excludes(known))
        {
            // The download began before the file was replaced.
            known =
                cache.grants.find(&request.http, version).map(|former| former.with_access(Access::Withdrawn));
        }
        let is_borrowed = known.is_none();
        let record = match known {
            Some(record) => record.rebased(&request.http),
            None => {
                let is_get = request.http.method == Method::GET;
                let digest = if is_get { cache.records.expected(&request.http) } else { None };
                let verified = cache.verified(request, digest).await?;
                let mut record = verified.borrowed_by(&request.http)?;
                // Images share layers, and a client pulls each of them from only one repository.
                record.is_public =
                    request.http.rules.is_blob(&request.http.path) && cache.is_public(&verified.object).await;
                Arc::new(record)
            }
        };
        let selection = decision::select(&request.http, &record)?;
        if request.caller.by_name().excludes(&record) {
            return None;
        }
        let located = cache.locate(request, &selection, lookahead(&selection)).await;
        let mut found = Found { is_borrowed, ..self.found(selection, located) };
        // A token for one repository must not open a blob that came from another.
        found.cached.is_permitted &= !is_borrowed;
        Some(found)
    }

    /// Adds the lifetime and the origin's recent permissions to a selection.
    pub(super) fn found(self, selection: Selection, located: Located) -> Found {
        let Self { cache, request, stamp } = self;
        let ClientRequest { http, site, client, .. } = &**request;
        let record = &selection.record;
        let permit = if request.caller.role() == Role::Client {
            site.permits.permit(http, *client, record, stamp)
        } else {
            None
        };
        // A registry may have deleted a blob, and still allow the rest of its repository.
        let may_be_deleted = || http.rules.is_registry && cache.records.was_written(&http.key);
        let is_covered = |scope| site.permits.covers(http, scope, &selection, stamp) && !may_be_deleted();
        let cached = Cached {
            confirmed: site.permits.confirmed(http, record, stamp),
            freshness: record.freshness.and_then(|freshness| freshness.at(site.clock.now())),
            is_permitted: permit.is_some() || request.scope().is_some_and(is_covered),
            selection,
            coverage: located.coverage,
        };
        Found { cached, permit, located, is_borrowed: false }
    }

    /// Decides whether the request gets the body of a record.
    pub(super) async fn authorize(self, found: &Found) -> Authorization {
        let cached = &found.cached;
        let request = self.request;
        let record = &found.cached.selection.record;
        let probe = match decision::plan(&request.http, cached) {
            Plan::Miss => return Authorization::Missing,
            _ if self.serves_by_name(found).await => {
                let mut allowed = self.allow_alone(found, Outcome::Hit);
                let mut sent = Arc::clone(record);
                if !sent.confirmations.is_empty() {
                    Arc::make_mut(&mut sent).confirmations.prepare_for_peer(request.site.clock.now());
                }
                allowed.facts.record = Some(sent);
                // With a lifetime, the peer would promise its client the missing bytes without asking the origin.
                if cached.coverage != Coverage::Complete {
                    allowed.facts.freshness = None;
                }
                return Authorization::Allowed(allowed);
            }
            Plan::Hit if self.needs_no_origin(&cached.selection).await => {
                return Authorization::Allowed(self.allow_alone(found, Outcome::Hit));
            }
            Plan::HitAndRefresh if self.needs_no_origin(&cached.selection).await && self.refresh(record) => {
                return Authorization::Allowed(self.allow_alone(found, Outcome::Hit));
            }
            Plan::Hit | Plan::HitAndRefresh => decision::probe(&request.http, &cached.selection),
            Plan::Revalidate(probe) => probe,
        };
        if request.caller.role() == Role::Client
            && cached.coverage == Coverage::Complete
            && request.site.permits.would_share(&request.http, &cached.selection)
        {
            return Box::pin(self.share_revalidation(found, probe)).await;
        }
        self.ask_origin(found, probe).await
    }

    /// Lets the first of a client's concurrent ranges revalidate. The others then use its permit, if it has got one.
    async fn share_revalidation(self, found: &Found, probe: Probe) -> Authorization {
        let ClientRequest { http, client, .. } = &**self.request;
        let reader = HeaderValue::try_from(format!("permit {client} {}", permit::key(http))).ok();
        let _turn = self.cache.gates.enter(&http.key, reader.as_ref(), PERMIT_TIMEOUT).await;
        let later = self.found(found.cached.selection.clone(), found.cached.coverage.into());
        if later.permit.is_some()
            && decision::plan(http, &later.cached) == Plan::Hit
            && self.needs_no_origin(&later.cached.selection).await
        {
            return Authorization::Allowed(self.allow_alone(&later, Outcome::Hit));
        }
        self.ask_origin(found, probe).await
    }

    /// Lets the origin decide whether the request gets the body of a record.
    pub(super) async fn ask_origin(self, found: &Found, probe: Probe) -> Authorization {
        let Self { cache, request, .. } = self;
        let cached = &found.cached;
        let result = if decision::may_serve_stale(&request.http, cached, request.site.clock.now()) {
            let attempt = || self.revalidate_in_time(cached, probe);
            repeat::until_answered(request, attempt, |(verdict, fetched)| {
                (*verdict == Verdict::Unavailable).then_some(&fetched.response)
            })
            .await
        } else {
            Box::pin(revalidate(Arc::clone(cache), Arc::clone(request), cached.clone(), probe)).await
        };
        self.conclude(found, probe, result).await
    }

    /// Revalidates a record that may be served stale. If the origin hangs, the revalidation goes on in the background.
    pub(super) async fn revalidate_in_time(self, cached: &Cached, probe: Probe) -> Revalidation {
        let Self { cache, request, .. } = self;
        let mut revalidation =
            Box::pin(revalidate(Arc::clone(cache), Arc::clone(request), cached.clone(), probe));
        request.site.state.health.watch(&mut revalidation).await.unwrap_or_else(|silence| {
            self.finish_in_background(&cached.selection.record, revalidation, silence);
            Err(silence.into())
        })
    }

    /// Returns what the result of a revalidation means for the request.
    pub(super) async fn conclude(self, found: &Found, probe: Probe, result: Revalidation) -> Authorization {
        let record = &found.cached.selection.record;
        let (reason, failure) = match result {
            Ok((Verdict::Confirmed { headers, renews }, fetched)) => {
                return Authorization::Allowed(self.allow_confirmed(found, headers, renews, fetched).await);
            }
            Ok((Verdict::Forward, fetched)) => {
                let response = &fetched.response;
                let miss = match record {
                    _ if record.has_body_of(response.status(), response.headers()) => Reason::NotCached,
                    _ if record.has_validator() => Reason::Changed,
                    _ => Reason::NoValidator,
                };
                return Authorization::Forward(fetched, miss);
            }
            Ok((Verdict::Refetch | Verdict::Retry(_), Fetched { response, .. })) => {
                let status = response.status();
                return match Part::of(status, &discard(response).await) {
                    Ok(new) => Authorization::Outdated(Some(new.body).filter(|new| *new != record.body)),
                    // These answer the probe's own condition or range, and show another version.
                    Err(_) if matches!(status.as_u16(), 304 | 416) => Authorization::Outdated(None),
                    Err(_) => Authorization::Withdrawn,
                };
            }
            Ok((Verdict::Unavailable, mut fetched)) => {
                if probe == Probe::Head {
                    fetched.response.headers_mut().remove(header::CONTENT_LENGTH);
                }
                (Reason::OriginError, Ok(fetched))
            }
            Err(error) => (error.reason(), Err(error)),
        };
        match self.allow_stale(found, reason).await {
            Some(allowed) => Authorization::Allowed(allowed),
            None => Authorization::Unavailable(failure, reason),
        }
    }

    /// Whether a selection whose start is cached can be served alone. A later gap would cut the response if the origin refuses it.
    async fn needs_no_origin(self, selection: &Selection) -> bool {
        let Self { cache, request, .. } = self;
        let Selection { record, range, .. } = selection;
        !cache.records.is_superseded(&request.http, record).await
            && (range.end - range.start <= lookahead(selection)
                || cache.locate(request, selection, u64::MAX).await.coverage == Coverage::Complete)
    }

    async fn serves_by_name(self, found: &Found) -> bool {
        let Self { cache, request, .. } = self;
        let record = &found.cached.selection.record;
        if request.caller.by_name() == ByName::Never || found.is_borrowed {
            return false;
        }
        // This node would fetch the gaps of a version that nobody has confirmed.
        if request.caller.by_name() == ByName::Any
            && request.caller.role() != Role::Holder
            && found.cached.coverage != Coverage::Complete
        {
            return false;
        }
        let was_granted = cache.grants.find(&request.http, record.body.version()).is_some();
        decision::may_serve_by_name(&request.http, record, was_granted, request.site.clock.now())
            && (request.caller.by_name() != ByName::Any
                || !cache.records.is_superseded(&request.http, record).await)
    }

    /// Returns the permission for a record while the origin is unavailable.
    pub(super) async fn allow_stale(self, found: &Found, reason: Reason) -> Option<Allowed> {
        if !decision::may_serve_stale(&self.request.http, &found.cached, self.request.site.clock.now())
            || !self.needs_no_origin(&found.cached.selection).await
        {
            return None;
        }
        Some(self.allow_alone(found, Outcome::Stale(reason)))
    }
}

/// Sends probes to the origin until one settles what the client gets.
pub(super) async fn revalidate(
    cache: Arc<Cache>,
    request: Arc<ClientRequest>,
    cached: Cached,
    mut probe: Probe,
) -> Revalidation {
    let record = &cached.selection.record;
    loop {
        let (method, headers) = probe.request(&request.http, record);
        let response = cache.upstream.send(&request, method, headers).await?;
        match decision::judge(&request.http, &cached, probe, response.status(), response.headers()) {
            Verdict::Retry(next) => {
                discard(response).await;
                probe = next;
            }
            verdict => {
                let fetched = Fetched::from_origin(response);
                observe(&cache, &request, record, &verdict, &fetched).await;
                return Ok((verdict, fetched));
            }
        }
    }
}

/// Notes what a response tells about who may get a record without the origin.
pub(super) fn observe<'a>(
    cache: &'a Arc<Cache>,
    request: &'a Arc<ClientRequest>,
    record: &'a Record,
    verdict: &Verdict,
    fetched: &Fetched,
) -> impl Future<Output = ()> + use<'a> {
    let http = &request.http;
    let status = fetched.response.status();
    let headers = fetched.response.headers();
    let revokes = decision::revokes(record, verdict, status, headers);
    if revokes {
        request.revoke_permissions();
    }
    let may_have_changed = revokes && !decision::is_denial(status) && !record.confirmations.is_empty();
    let access = decision::is_public(http, record, verdict, status, headers)
        .map(|is_public| if is_public { request.public_access(record, fetched) } else { Access::Private });
    // The future cannot borrow the response, whose body is not `Sync`.
    async move {
        if may_have_changed {
            Box::pin(cache.records.end_confirmations(&http.key)).await;
        }
        let Some(access) = access else { return };
        let is_known = record.has_access(access);
        // Beside a private record, a drive that is out of use may have a public one.
        if !is_known || access == Access::Private {
            Box::pin(cache.records.set_access(http, record, access, request.began)).await;
        }
        if is_known {
            return;
        }
        if http.is_anonymous() && decision::is_refusal(status) {
            Box::pin(cache.records.expire_all(&http.key)).await;
        }
        // A registry may have refused only this client's token, or only a `HEAD`.
        if !http.is_anonymous()
            && let Some(closed) = cache.records.lookup(http).await
        {
            Box::pin(public::recheck(cache, request, &closed)).await;
        }
    }
}
