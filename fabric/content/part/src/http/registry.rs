//! The entry point for requests to container registries. During an outage, the node answers a client's login requests itself.

use std::sync::Arc;

use fabric_web::{Outcome, Reason};

use super::cache::Cache;
use super::get;
use super::message::answer::{Answer, CacheResponse};
use super::message::response::respond;
use super::request::ClientRequest;

/// Answers a `GET` or `HEAD` for a registry.
pub(super) async fn answer(cache: &Arc<Cache>, request: &Arc<ClientRequest>) -> Answer {
    let answer = get::answer(cache, request).await;
    let reason = match &answer {
        Ok(CacheResponse { outcome: Outcome::Bypass(Reason::OriginError), .. }) => Reason::OriginError,
        Ok(_) => return answer,
        Err(error) => error.reason(),
    };
    let Some((status, headers, body)) = request.login_stand_in() else { return answer };
    Ok(CacheResponse::new(Outcome::Stale(reason), respond(status, headers, body.into())))
}
