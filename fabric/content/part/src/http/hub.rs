//! Keeps the public models of a Hugging Face hub available during an outage, even to clients that send a token or name a branch.
//!
//! To learn what is public, the node repeats a client's request without its token. It checks each URL separately, because a gated repository has a
//! public listing and private files.
//!
//! In an outage, the node serves the cached response of a *substitute* request: the same request without the token, or the request for the commit
//! that the branch last pointed to.

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use fabric_content::Object;
use fabric_web::decision::{is_refusal, is_unavailable};
use fabric_web::hub::{self, Kind, Resource};
use fabric_web::{Access, Outcome, Reason, body, collection, fields};
use futures_util::StreamExt as _;
use tokio::time::{Instant, timeout};

use super::cache::Cache;
use super::cache::lock::CLIENT_TIMEOUT;
use super::get::{self, repeat};
use super::message::answer::{Answer, CacheResponse};
use super::message::error::UpstreamError;
use super::origin_client::client::STALL;
use super::public_check::{RECHECK, has_expired};
use super::request::ClientRequest;

/// Maximum length of a revision's JSON description that is parsed for its commit. The limit is high because the JSON lists all files.
const MAX_REVISION_BYTES: u64 = 16 << 20;

/// Answers a `GET` or `HEAD` for a hub.
pub(super) async fn answer(
    cache: &Arc<Cache>,
    request: &Arc<ClientRequest>,
    resource: Resource<'_>,
) -> Answer {
    let served = match substitute(cache, request, resource).await {
        Some(substitute) => answer_or_substitute(cache, request, &Arc::new(substitute)).await?,
        None => get::answer(cache, request).await?,
    };
    if !request.http.is_anonymous()
        && !matches!(served.outcome, Outcome::Hit | Outcome::Stale(_))
        && let Some(check) =
            needed_check(cache, request, resource, served.response.status(), served.response.headers()).await
    {
        let checking = tokio::spawn(timeout(STALL, run_check(Arc::clone(cache), Arc::new(check))));
        // A prefetch waits for the check, so that public files are marked as public by the time it ends. Clients do not wait.
        if request.caller.is_this_node() {
            _ = checking.await;
        }
    }
    Ok(served)
}

async fn answer_or_substitute(
    cache: &Arc<Cache>,
    request: &Arc<ClientRequest>,
    substitute: &Arc<ClientRequest>,
) -> Answer {
    let attempt =
        || request.origin.state.health.guard(answer_with_origin(Arc::clone(cache), Arc::clone(request)));
    let answer = repeat::until_answered(request, attempt, |served| {
        (served.outcome == Outcome::Bypass(Reason::OriginError)).then_some(&served.response)
    })
    .await;
    let reason = match &answer {
        Ok(CacheResponse { outcome: Outcome::Bypass(Reason::OriginError), .. }) => Reason::OriginError,
        Ok(CacheResponse { response, .. }) => {
            // Mark the substitute's record private if an anonymous client is denied, because the repository may have become private or gated. The
            // requested URL has no record of its own that could be marked.
            if request.http.is_anonymous()
                && is_denied(response.status())
                && let Some(record) = cache.records.lookup(&substitute.http).await
            {
                cache.records.set_access(&substitute.http, &record, Access::Private, request.began).await;
            }
            return answer;
        }
        Err(error) => error.reason(),
    };
    match get::answer_stale(cache, substitute, reason).await {
        Some(stale) => stale,
        None if matches!(answer, Err(UpstreamError::Timeout(_))) => get::answer(cache, request).await,
        None => answer,
    }
}

/// Answers a request through the cache. If a peer wants only a cached response and there is none, sends a `HEAD` to the origin.
/// That reveals an outage, in which the caller may serve the substitute.
async fn answer_with_origin(cache: Arc<Cache>, request: Arc<ClientRequest>) -> Answer {
    let mut served = get::answer(&cache, &request).await?;
    if served.outcome == Outcome::Bypass(Reason::NotCached) {
        let head = cache.upstream.send(&request, Method::HEAD, request.http.headers.clone());
        if is_unavailable(head.await?.status()) {
            served.outcome = Outcome::Bypass(Reason::OriginError);
        }
    }
    Ok(served)
}

/// Returns the substitute for `request`: another request whose public record can answer it in an outage.
/// Returns `None` if there is none, or if `request` has a public record of its own.
async fn substitute(cache: &Cache, request: &ClientRequest, resource: Resource<'_>) -> Option<ClientRequest> {
    let http = &request.http;
    if cache.records.lookup(http).await.is_some_and(|own| own.is_public) {
        return None;
    }
    let mut substitute = request.anonymous(&http.path, http.query.as_deref())?;
    // Fall back to the branch's commit only if the URL has no anonymous record of its own, public or not.
    if cache.records.lookup(&substitute.http).await.is_none() {
        let revision = match (resource.kind, resource.has_commit()) {
            (Kind::Revision, false) => resource.revision.to_owned(),
            (_, false) => commit(cache, request, &resource.revision_path(resource.revision)).await?,
            (Kind::Revision, true)
                if commit(cache, request, &resource.revision_path("main")).await? == resource.revision =>
            {
                "main".to_owned()
            }
            (_, true) => return None,
        };
        substitute = request.anonymous(&resource.path_at(&revision), http.query.as_deref())?;
    }
    let record = cache.records.lookup(&substitute.http).await?;
    (hub::holds_for_all(&record) && !cache.records.is_superseded(http, &record).await).then_some(substitute)
}

/// Returns the commit hash from the cached JSON description of a revision at `path`. Returns `None` unless that JSON is cached and public.
async fn commit(cache: &Cache, request: &ClientRequest, path: &str) -> Option<String> {
    let record = cache.records.lookup(&request.anonymous(path, None)?.http).await?;
    let object = &record.object;
    if !record.is_public || object.length > MAX_REVISION_BYTES {
        return None;
    }
    let read = async {
        let (_memory, mut json) = (cache.reserve(object.length).ok_or(())?, Vec::new());
        while (json.len() as u64) < object.length {
            let rest = json.len() as u64..object.length;
            json.extend_from_slice(
                &cache.content.objects().read(object, rest.start).await.ok_or(())?.slice(&rest),
            );
        }
        Ok::<_, ()>(collection::commit(&json).ok())
    };
    cache.commits.get_or_insert_async(&object.name, read).await.ok()?
}

/// Returns the anonymous request that checks whether the response to a request with a token is public.
/// Returns `None` if no check is needed, for example because the public record is up to date or the hub has recently refused such a check.
async fn needed_check(
    cache: &Cache,
    request: &ClientRequest,
    resource: Resource<'_>,
    status: StatusCode,
    response: &HeaderMap,
) -> Option<ClientRequest> {
    let mut check = request.anonymous(&request.http.path, request.http.query.as_deref())?;
    let known = cache.records.lookup(&check.http).await;
    // Use `GET` for a listing, which differs by user, and for an empty file, which costs no more than a `HEAD`. For other files `HEAD` is enough,
    // because all users share a file's bytes.
    let needs_body = status == StatusCode::OK && (resource.kind != Kind::File || body::is_empty(response));
    let refused = request.origin.server.as_ref()?.private.get(&scope(resource));
    let is_needed = match &known {
        _ if is_unavailable(status) || !check.http.is_anonymous() => false,
        Some(known) if known.is_public => {
            !hub::agrees(known, status, response)
                || has_expired(request, known)
                || needs_body && !keep_body(cache, &known.object).await
        }
        _ if refused.is_some_and(|at| at.elapsed() < RECHECK) => false,
        _ if status.is_success() => needs_body || known.is_some(),
        _ => status == StatusCode::NOT_FOUND || response.contains_key(header::LOCATION),
    };
    check.http.method = if needs_body { Method::GET } else { Method::HEAD };
    check.http.headers =
        fields::only(&check.http.headers, |name, _| matches!(*name, header::HOST | header::USER_AGENT));
    is_needed.then(|| check.into_background())
}

/// Marks the anonymous version of a listing as hot in the store. Clients with a token never read it, so it would otherwise be evicted.
/// Returns whether all of it is cached.
async fn keep_body(cache: &Cache, object: &Object) -> bool {
    for name in (0..object.chunks()).filter_map(|index| object.chunk(index).ok()) {
        cache.store.make_hot(name.as_name());
    }
    cache.content.objects().cached_until(object, 0..object.length).await == object.length
}

/// Sends the request from [`needed_check`] through the cache, which stores the response as it does for any anonymous client.
/// Does nothing if another check of the same URL is running.
async fn run_check(cache: Arc<Cache>, check: Arc<ClientRequest>) -> Option<()> {
    let _first = cache
        .locks
        .acquire(&check.http.key, Some(&HeaderValue::from_static("public")), CLIENT_TIMEOUT)
        .await
        .into_lock()?;
    let CacheResponse { response, .. } = get::answer(&cache, &check).await.ok()?;
    // Pause the checks of this scope after a denial. Do so after a 429 too, because checks count against the hub's rate limit for anonymous clients.
    if is_denied(response.status()) || response.status() == StatusCode::TOO_MANY_REQUESTS {
        check.origin.server.as_ref()?.private.insert(scope(Resource::of(&check.http)?), Instant::now());
    }
    let mut body = response.into_body().into_data_stream();
    while let Some(Ok(_)) = body.next().await {}
    Some(())
}

/// Whether a status denies access to a repository. A 404 does not count, because it is usually about one missing file.
fn is_denied(status: StatusCode) -> bool {
    is_refusal(status) && status != StatusCode::NOT_FOUND
}

/// Returns the key for all resources of one kind in one repository. After a refused check, they count as private for [`RECHECK`].
fn scope(resource: Resource<'_>) -> String {
    format!("{:?} {}", resource.kind, resource.repository)
}
