//! The entry for registries of images, which stands in for their login during an outage.

use std::sync::Arc;

use axum::response::Response;
use fabric_web::{Outcome, Reason, registry};

use super::cache::Cache;
use super::get;
use super::message::answer::{Answer, CacheResponse};
use super::message::response::respond;
use super::request::ClientRequest;

/// Answers a `GET` or `HEAD` for a registry.
pub(super) async fn answer(cache: &Arc<Cache>, request: &Arc<ClientRequest>) -> Answer {
    let Some(stand_in) = login_during_outage(request) else { return get::answer(cache, request).await };
    let attempt = get::answer_without_lock(Arc::clone(cache), Arc::clone(request));
    // The revalidation of a cached response has a timeout of its own.
    let is_cached = cache.records.lookup(&request.http).await.is_some();
    let answer = if is_cached { attempt.await } else { request.origin.state.health.guard(attempt).await };
    let reason = match answer {
        Ok(CacheResponse { outcome: Outcome::Bypass(Reason::OriginError), .. }) => Reason::OriginError,
        Ok(answer) => return Ok(answer),
        Err(error) => error.reason(),
    };
    Ok(CacheResponse::new(Outcome::Stale(reason), stand_in))
}

/// Returns the node's own response, if a request belongs to a client's login.
fn login_during_outage(request: &ClientRequest) -> Option<Response> {
    let basic = request.origin.server.as_ref()?.basic_challenge.get();
    let (status, headers, body) = registry::login_during_outage(&request.http, basic)?;
    Some(respond(status, headers, body.into()))
}
