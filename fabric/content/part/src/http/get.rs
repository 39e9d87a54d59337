//! `GET` and `HEAD`: carries out the [decisions](fabric_web::decision) for one request.
//!
//! | module | contents |
//! |---|---|
//! | `miss` | the states of a request whose bytes must be fetched |
//! | `fetch` | sends the client's own request upstream |
//! | `adopt` | takes a body that a peer sends by name |
//! | `authorize` | lookup and revalidation |
//! | `refresh` | revalidation in the background |
//! | `repeat` | repeats a failed request before stale content stands in |
//! | `admit` | caches a new response while it passes |
//! | `serve` | serves a response from the cache |
//! | `index` | caches a body without a strong validator |
//! | `public` | asks a registry whether an image is public |
//! | `earlier` | objects that version 0.1.0 has stored |
//! | `running_time` | a timeout that a freeze of the node does not use up |

mod admit;
mod adopt;
mod authorize;
mod earlier;
mod fetch;
mod index;
mod miss;
pub(super) mod public;
mod refresh;
pub(super) mod repeat;
mod running_time;
pub(super) mod serve;

use std::sync::Arc;
use std::time::Duration;

use axum::http::{Method, StatusCode, header};
use axum::response::Response;
use fabric_content::sources::{AttemptError, Remedy};
use fabric_web::registry::CONTENT_DIGEST;
use fabric_web::{Outcome, Reason, Sha256, decision};
use tokio::time::timeout;

use super::cache::Cache;
use super::caller::ByName;
use super::message::error::UpstreamError;
use super::request::ClientRequest;
use super::retry_policy::remedy_of_status;
use authorize::Authorization;
use miss::{Miss, State};
use serve::{Allowed, Answer, Found, Get, Served};

/// Maximum wait for the first bytes of a body that may be another user's. The origin is then asked, because this client's credentials
/// could not hedge the transfer of such a body.
const BY_NAME_TIMEOUT: Duration = Duration::from_secs(8);

/// Answers a request that may use the cache.
pub(super) async fn answer(cache: &Arc<Cache>, request: &Arc<ClientRequest>) -> Answer {
    let get = Get { cache, request, stamp: request.site.permits.now() };
    let attempt = || async move {
        // This future is large. Without the box, each of its callers would copy it.
        let answer = Box::pin(get.run()).await;
        match remedy(request, &answer) {
            Remedy::GiveUp => Ok(answer),
            remedy => Err(AttemptError { error: Box::new(answer), remedy }),
        }
    };
    request.retries().run(attempt).await.unwrap_or_else(|last| *last)
}

/// Returns whether a further try may give a better answer, and when.
fn remedy(request: &ClientRequest, answer: &Answer) -> Remedy {
    if !request.retry_policy.is_answered() {
        return Remedy::GiveUp;
    }
    match answer {
        Err(UpstreamError::Transport(_)) => Remedy::Retry(None),
        Ok(Served {
            outcome: Outcome::Bypass(Reason::OriginError | Reason::Unreadable), response, ..
        }) => remedy_of_status(response, request.site.clock),
        _ => Remedy::GiveUp,
    }
}

/// Answers a request from the cache alone, because the origin is unavailable. Returns `None` if the cache may not.
pub(super) async fn answer_stale(
    cache: &Arc<Cache>,
    request: &Arc<ClientRequest>,
    reason: Reason,
) -> Option<Answer> {
    let get = Get { cache, request, stamp: request.site.permits.now() };
    let found = get.lookup().await?;
    let allowed = get.allow_stale(&found, reason).await?;
    if reason == Reason::Timeout {
        get.revalidate_later(&found.cached);
    }
    Some(get.serve_allowed(&found, allowed).await)
}

/// Adds the headers that clients need in the response for a blob of a registry.
pub(super) fn describe_blob(request: &ClientRequest, response: &mut Response) {
    let http = &request.http;
    if response.status() != StatusCode::OK || !http.rules.is_blob(&http.path) {
        return;
    }
    let headers = response.headers_mut();
    // ollama reads a blob only from its `Location`.
    if let Ok(location) = [http.front.as_str(), &http.path].concat().try_into() {
        headers.entry(header::LOCATION).or_insert(location);
    }
    // A registry answers a `HEAD` itself, but a record may have the headers of the store to which it has redirected a `GET`.
    if http.method == Method::HEAD
        && !headers.contains_key(CONTENT_DIGEST)
        && let Some(digest) = Sha256::of(headers)
        && let Ok(digest) = format!("sha256:{digest}").try_into()
    {
        headers.insert(CONTENT_DIGEST, digest);
    }
}

impl Get<'_> {
    async fn run(self) -> Answer {
        let state = match self.lookup().await {
            Some(found) => self.handle_cached(&found).await,
            None => State::Missed(Miss::NotCached),
        };
        match state {
            State::Answered(answer) => answer,
            state => Box::pin(self.handle_miss(state)).await,
        }
    }

    /// Answers a request for which the cache has a record.
    async fn handle_cached(self, found: &Found) -> State {
        let authorization = match self.authorize(found).await {
            Authorization::Allowed(allowed) if self.may_be_of_other_user(&allowed) => {
                match Box::pin(timeout(BY_NAME_TIMEOUT, self.serve_allowed(found, allowed))).await {
                    Ok(answer) => return State::Answered(answer),
                    Err(_) => {
                        let probe = decision::probe(&self.request.http, &found.cached.selection);
                        Box::pin(self.ask_origin(found, probe)).await
                    }
                }
            }
            authorization => authorization,
        };
        match authorization {
            Authorization::Allowed(allowed) => State::Answered(self.serve_allowed(found, allowed).await),
            Authorization::Unavailable(failure, reason) if self.request.site.server.is_some() => {
                State::Answered(Box::pin(self.handle_response(failure, reason)).await)
            }
            other => Box::pin(self.handle_unconfirmed(found, other)).await,
        }
    }

    /// Whether a peer gets a private body by name that the origin may not have for its client.
    fn may_be_of_other_user(self, allowed: &Allowed) -> bool {
        self.request.caller.by_name() == ByName::Any
            && allowed.facts.record.as_ref().is_some_and(|record| !record.is_public)
    }
}
