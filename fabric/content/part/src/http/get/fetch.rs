//! Sends the client's own request upstream after a miss.

use std::sync::Arc;

use axum::body::Body;
use axum::http::Method;
use fabric_web::evidence::Occasion;
use fabric_web::{Reason, decision, fields, folder};

use super::lookup::Miss;
use super::{Phase, adopt};
use crate::http::cache::Cache;
use crate::http::cache::lock::CacheLock;
use crate::http::caller::ByName;
use crate::http::message::error::UpstreamError;
use crate::http::message::fetched::{Fetched, ResponseKind};
use crate::http::request::ClientRequest;

/// The parameters of [`Phase::Fetch`].
pub(super) struct Fetch {
    /// The reason for the miss.
    pub(super) reason: Reason,
    /// The versions that a peer may send by name.
    pub(super) by_name: ByName,
    /// Whether this fetch continues a peer's download. `by_name` then names that download's version, which the origin may have replaced since.
    pub(super) is_continuation: bool,
    pub(super) lock: Option<CacheLock>,
}

impl Fetch {
    pub(super) fn new(cache: &Cache, request: &ClientRequest, miss: &Miss, lock: Option<CacheLock>) -> Self {
        // Do not request a body by name if the origin is not configured on this node, if the client's conditional headers make a 304 likely, or if
        // peers may have an outdated version.
        let gains_by_name = request.origin.is_own()
            && !fields::revalidates(&request.http.headers)
            && !cache.records.may_be_outdated_at_peers(&request.http.key);
        let by_name = match miss {
            Miss::NotCached if gains_by_name => ByName::Any,
            Miss::Replaced { new, .. } if gains_by_name => ByName::Version(new.version()),
            _ => ByName::Never,
        };
        Self { reason: miss.reason(), by_name, is_continuation: false, lock }
    }

    /// Returns this fetch with [`ByName::Never`], so that a peer must authorize the client before it sends the body.
    pub(super) fn revalidated(self) -> Self {
        Self { by_name: ByName::Never, is_continuation: false, ..self }
    }
}

/// Sends the client's request to the nearest source, a peer or the origin, and returns the phase that handles the response.
pub(super) async fn fetch(cache: &Arc<Cache>, request: &Arc<ClientRequest>, fetch: Fetch) -> Phase {
    let fetched = match send(cache, request, fetch.by_name).await {
        Ok(fetched) => fetched,
        Err(error) => return Phase::Done(Err(error)),
    };
    match fetched.facts.kind.clone() {
        ResponseKind::FetchDirectly => {
            fetch.lock.inspect(CacheLock::release_waiters);
            Phase::FetchDirectly(fetch.reason)
        }
        ResponseKind::ByName(record) => {
            match adopt::candidate(cache, request, fetched, &record, &fetch).await {
                Some(candidate) => candidate.check_or_miss(request),
                None => Phase::Fetch(fetch.revalidated()),
            }
        }
        ResponseKind::Http if adopt::predates_purge(cache, request, &fetched) => {
            drop(fetched);
            Box::pin(fetch_directly(cache, request, fetch.reason, fetch.lock)).await
        }
        ResponseKind::Http => receive(cache, request, fetched, fetch.reason, fetch.lock).await,
    }
}

/// Sends a request straight to the origin.
pub(super) async fn fetch_directly(
    cache: &Cache,
    request: &Arc<ClientRequest>,
    reason: Reason,
    lock: Option<CacheLock>,
) -> Phase {
    match cache.upstream.relay(request, Body::empty()).await {
        Ok(fetched) => receive(cache, request, fetched, reason, lock).await,
        Err(error) => Phase::Done(Err(error)),
    }
}

/// Updates records and permits from a response. Requests that wait for `lock` and cannot use the response normally queue for the lock again.
/// If their own responses would not be shared either, as after a refusal, they go straight to the origin instead.
async fn receive(
    cache: &Cache,
    request: &Arc<ClientRequest>,
    fetched: Fetched,
    reason: Reason,
    lock: Option<CacheLock>,
) -> Phase {
    if let Some(lock) = &lock
        && decision::releases_waiters(&request.http, fetched.response.status(), fetched.response.headers())
    {
        lock.release_waiters();
    }
    Phase::Store(Box::new(learn(cache, request, fetched).await), reason, lock)
}

/// Updates the URL's records and permits from the response to the client's own request. For example, a refusal ends a record's public status.
/// If the record may be on a drive that is out of use, it is invalidated when that drive returns.
pub(super) async fn learn(cache: &Cache, request: &Arc<ClientRequest>, fetched: Fetched) -> Fetched {
    let drives = cache.store.drive_state();
    let record = cache.records.lookup(&request.http).await;
    let occasion = match &record {
        Some(record) => Occasion::Fetch(record),
        None => Occasion::FirstFetch { may_be_hidden: cache.records.may_have_missed_drive(drives) },
    };
    let evidence = fetched.evidence(request.arrival());
    cache.access.learn(request, occasion, evidence, None).await;
    fetched
}

/// Sends the request to a peer or the origin. The wait is cut short by a timeout only if something else can answer during an outage: this node's own
/// response to a registry login, or a peer that has cached the URL.
async fn send(
    cache: &Arc<Cache>,
    request: &Arc<ClientRequest>,
    by_name: ByName,
) -> Result<Fetched, UpstreamError> {
    let http = &request.http;
    let fetch = || {
        let cache = Arc::clone(cache);
        let request = Arc::clone(request);
        async move { cache.upstream.fetch(&request, by_name).await }
    };
    if request.login_stand_in().is_some() {
        return request.origin.state.health.guard(fetch()).await;
    }
    let is_head = http.method == Method::HEAD;
    // Ask the directory for peers that have cached this URL only if the request uses no distribution tree. A tree finds those peers itself.
    let has_no_tree = is_head || http.is_index() && !cache.records.may_collapse(http);
    let holders = if has_no_tree { cache.upstream.holders(request).await } else { Vec::new() };
    if is_head
        && by_name == ByName::Any
        && folder::has_file(http)
        && request.origin.permits.has_had_scope(http, request.reader())
        && let Some(described) = Box::pin(cache.upstream.ask_for_record(request, &holders)).await
    {
        return Ok(described);
    }
    if holders.is_empty() {
        return fetch().await;
    }
    if is_head
        && fabric_web::proof::may_have_lifetime(http)
        && let Some(cached) = cache.upstream.ask_holders(request, &holders).await
    {
        return Ok(cached);
    }
    let fetched = request.origin.state.health.guard(fetch()).await;
    if fetched.as_ref().is_ok_and(|fetched| !decision::is_unavailable(fetched.response.status())) {
        return fetched;
    }
    match cache.upstream.ask_holders(request, &holders).await {
        Some(stale) => Ok(stale),
        None if matches!(fetched, Err(UpstreamError::Timeout(_))) => fetch().await,
        None => fetched,
    }
}
