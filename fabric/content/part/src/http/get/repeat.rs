//! Repeats a failed request before the cache serves stale content in its place.
//!
//! Object stores send occasional errors in normal operation, and their clients retry. A client that gets a stale 200 does not know to retry.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::response::Response;
use fabric_content::sources::{AttemptError, Remedy, Retries};
use fabric_web::rate_limit::retry_after;

use crate::http::message::error::UpstreamError;
use crate::http::request::ClientRequest;

/// Maximum total time for retries. The default backoff allows four of them, within 1.5 seconds.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Calls `attempt` until the origin gives a response other than an outage error, and returns the last result.
/// Gives up after [`TIMEOUT`], after an attempt that timed out, or if the origin is already known to fail for this URL.
///
/// `error_response` returns `Some` with the HTTP response of a successful attempt if that response reports an outage, such as a 503.
pub(in crate::http) async fn until_answered<T, F>(
    request: &ClientRequest,
    attempt: impl Fn() -> F,
    error_response: fn(&T) -> Option<&Response>,
) -> Result<T, UpstreamError>
where
    F: Future<Output = Result<T, UpstreamError>>,
{
    let state = &request.origin.state;
    let key = &request.http.key;
    let attempt = &attempt;
    let has_failed = &AtomicBool::new(false);
    let attempt = || async move {
        let result = attempt().await;
        let remedy = match result.as_ref().map(error_response) {
            Ok(None) => return Ok(result),
            _ if state.outage.covers(key) => Remedy::GiveUp,
            // Do not retry after a timeout. The client has waited long enough, and the request continues in the background.
            Err(UpstreamError::Timeout(_)) => Remedy::GiveUp,
            Err(_) => Remedy::Retry(None),
            Ok(Some(response)) => {
                let is_first = !has_failed.swap(true, Ordering::Relaxed);
                match retry_after(response.headers(), request.origin.clock.now()) {
                    // `Retry-After` is too long to wait for. Retry once anyway, so that a single error does not cause a stale response.
                    Some(pause) if pause > TIMEOUT && is_first => Remedy::Retry(None),
                    pause => Remedy::Retry(pause),
                }
            }
        };
        Err(AttemptError { error: Box::new(result), remedy })
    };
    Retries::new(TIMEOUT, Some(&state.budget)).run(attempt).await.unwrap_or_else(|last| {
        state.outage.note_failure(key);
        *last
    })
}
