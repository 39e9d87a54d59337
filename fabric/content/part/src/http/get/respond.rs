//! The last phases: answers with bytes of the cache, or passes a response on that cannot be cached.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::IntoResponse as _;
use fabric_content::FetchedFrom;
use fabric_content::read::ReadError;
use fabric_content::sources::{AttemptError, Remedy};
use fabric_web::decision::Selection;
use fabric_web::outcome::CACHE_STATUS;
use fabric_web::{Outcome, Reason, fields};
use node_budget::Reservation;

use super::{Phase, fetch, running_time};
use crate::http::access::Permission;
use crate::http::body::reader::BodyReader;
use crate::http::cache::Cache;
use crate::http::locator::CachedRanges;
use crate::http::message::answer::{Answer, CacheResponse};
use crate::http::message::fetched::Fetched;
use crate::http::message::response::{buffer, respond};
use crate::http::request::ClientRequest;
use crate::http::retry_policy::remedy_of_status;
use crate::http::{delivery, slices};
use crate::reply::from_copy;

/// Maximum length of an uncacheable body that is buffered from a peer. A longer one is requested from the origin; see [`leave_peer`].
const MAX_RELAYED: usize = 128 << 10;
/// Maximum time to buffer an uncacheable body from a peer, before it is requested from the origin instead.
const RELAY_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum wait for the origin's response in [`leave_peer`].
/// An origin that handles one request at a time would never answer, because it is still sending the same body to the peer.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(4);

/// A response from the cache, still without its body.
pub(super) struct Serve {
    pub(super) permission: Permission,
    pub(super) headers: HeaderMap,
    pub(super) source: Source,
    pub(super) outcome: Outcome,
}

/// The source of a response's body.
pub(super) enum Source {
    /// The client's own cache has this version, so the client gets a 304.
    Client,
    /// The body is read from the store. The read engine fetches any gaps.
    Cache(CachedRanges),
    Arriving(Box<ArrivingBody>),
}

/// A response body that is still arriving from a peer or the origin, and is cached as it arrives.
pub(super) struct ArrivingBody {
    pub(super) reader: BodyReader,
    /// The sender, or `None` if it sends a gap, so that the first bytes may come from the cache.
    pub(super) from: Option<FetchedFrom>,
    /// Whether only a part of the selected bytes arrives, such as a stripe, a slice or a gap. The rest must come from other sources.
    pub(super) is_incomplete: bool,
    /// The `Cache-Status` values from the peer, if it sends the body by name. They are added to this node's response.
    pub(super) cache_status: Vec<HeaderValue>,
}

impl ArrivingBody {
    /// Starts to cache a response that has exactly the selected bytes.
    pub(super) fn follow(
        cache: &Arc<Cache>,
        request: &Arc<ClientRequest>,
        selection: &Selection,
        fetched: Fetched,
        memory: Reservation,
    ) -> Self {
        cache.access.note_download(request, &selection.record);
        Self {
            from: Some(fetched.from),
            is_incomplete: slices::is_incomplete(request, &fetched),
            cache_status: Vec::new(),
            reader: BodyReader::follow(cache, request, selection, fetched, memory),
        }
    }
}

/// Answers with the bytes that a permission covers.
pub(super) async fn serve(cache: &Arc<Cache>, request: &Arc<ClientRequest>, serve: Serve) -> Phase {
    let Serve { permission, mut headers, source, outcome } = serve;
    let selection = permission.selection();
    // Apply `drop_headers` again, because the record may have been stored before a rule was added.
    request.http.rules.drop_fields(&mut headers);
    let read = match source {
        Source::Client => {
            let headers = fields::only(&headers, |name, _| !name.as_str().starts_with("content-"));
            return Phase::Done(Ok(CacheResponse::new(
                outcome,
                respond(StatusCode::NOT_MODIFIED, headers, Body::empty()),
            )));
        }
        Source::Cache(_) if selection.range.is_empty() => Ok((None, Body::empty())),
        Source::Cache(ranges) => BodyReader::read(cache, request, &permission, &ranges)
            .await
            .map(|(from, body)| (Some(from), body)),
        Source::Arriving(body) => {
            let ArrivingBody { reader, from, is_incomplete, cache_status } = *body;
            cache_status.into_iter().for_each(|member| _ = headers.append(CACHE_STATUS, member));
            let released = Box::pin(reader.release(&permission, is_incomplete, from)).await;
            released.map(|(from, body)| (Some(from), body))
        }
    };
    let (from, body) = match read {
        Ok(read) => read,
        Err(error) => return Phase::Recover(error),
    };
    let mut response = delivery::respond(request, selection.status(), headers, body);
    if let Some(from) = from {
        response = from_copy(response, from);
    }
    let mut answer = CacheResponse::new(outcome, response);
    answer.facts.may_be_rewritten = selection.record.is_rewritten(&request.http);
    Phase::Done(Ok(answer))
}

/// Answers a request whose body failed to be read before the status line was sent, by relaying it to the origin.
/// A digest mismatch gets a 502 instead, so that the client does not receive the wrong bytes unverified.
pub(super) async fn recover(cache: &Cache, request: &Arc<ClientRequest>, error: ReadError) -> Answer {
    if matches!(error, ReadError::WrongDigest) {
        let response = (StatusCode::BAD_GATEWAY, format!("{error}\n")).into_response();
        return Ok(CacheResponse::new(Outcome::Bypass(Reason::Inconsistent), response));
    }
    tracing::debug!(path = request.http.path, %error, "cached bytes cannot be read; the request is relayed");
    let fetched = cache.upstream.relay(request, Body::empty()).await?;
    Ok(delivery::bypass(request, fetch::learn(cache, request, fetched).await, Reason::Unreadable))
}

/// Passes a response on without caching it.
pub(super) async fn pass(
    cache: &Cache,
    request: &Arc<ClientRequest>,
    mut fetched: Fetched,
    reason: Reason,
) -> Answer {
    // The peer has sent only a stripe or a slice. The client needs the whole body, so request it from the origin.
    if slices::is_incomplete(request, &fetched) {
        drop(fetched);
        fetched = cache.upstream.relay(request, Body::empty()).await?;
    } else if matches!(fetched.from, FetchedFrom::Node(_))
        && reason != Reason::NoMemory
        && request.origin.is_own()
    {
        fetched = leave_peer(cache, request, fetched).await;
    }
    Ok(delivery::bypass(request, fetched, reason))
}

/// Makes an uncacheable response independent of the peer that relays it, because it could not be resumed if that peer failed.
/// A short body is buffered, and a long one is requested again from the origin. If that request fails, as it does for a single-use URL, the peer's
/// response is returned.
async fn leave_peer(cache: &Cache, request: &ClientRequest, mut relayed: Fetched) -> Fetched {
    let status = relayed.response.status();
    if !status.is_success() || buffer(&mut relayed.response, MAX_RELAYED, RELAY_TIMEOUT).await.is_some() {
        return relayed;
    }
    let repeat = || async {
        // Do not count a freeze of this process toward the timeout. Expiry falls back to the peer's response, which may have been closed by then.
        let direct = running_time::timeout(DIRECT_TIMEOUT, cache.upstream.relay(request, Body::empty()));
        let remedy = match direct.await {
            Some(Ok(direct)) if direct.response.status() == status => return Ok(direct),
            Some(Ok(direct)) => remedy_of_status(&direct.response, request.origin.clock),
            Some(Err(_)) | None => Remedy::GiveUp,
        };
        Err(AttemptError { error: (), remedy })
    };
    request.retries().run(repeat).await.unwrap_or(relayed)
}
