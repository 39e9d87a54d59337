//! Decides whether the requests for one client are retried and hedged.
//!
//! The first request to the origin is neither, because the client would meet the same fault without the cache. Later requests are both.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::Response;
use fabric_content::sources::Remedy;
use fabric_web::decision;
use fabric_web::rate_limit::retry_after;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::clock::WallClock;

/// How long transient errors are retried before the status line.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct RetryPolicy {
    /// The number of times that the origin has answered the request, or may have answered it at a peer. Outages do not count.
    answers: AtomicU32,
    /// Whether a peer has forwarded the request after the origin had answered it. That peer retries, so this node only hedges.
    pub(super) is_answered_elsewhere: bool,
    /// The end of the pause that the origin has asked of this client.
    paused_until: Mutex<Option<Instant>>,
}

impl RetryPolicy {
    pub(super) fn note_answer(&self) {
        self.answers.fetch_add(1, Ordering::Relaxed);
    }

    /// Undoes the [`Self::note_answer`] for a request to a peer, once that peer reports that the origin has not answered.
    pub(super) fn retract_answer(&self) {
        self.answers.fetch_sub(1, Ordering::Relaxed);
    }

    /// Whether the origin has answered, so that the client would have its response without the cache. Transient errors are then retried.
    pub(super) fn is_answered(&self) -> bool {
        self.answers.load(Ordering::Relaxed) > 0
    }

    /// Notes the `Retry-After` with which the origin has refused a request for this client.
    pub(super) fn note_pause(&self, pause: Duration) {
        *self.paused_until.lock() = Some(Instant::now() + pause);
    }

    /// Whether the pause from the origin's `Retry-After` still lasts. The client's download is then neither hedged nor split.
    pub(super) fn is_paused(&self) -> bool {
        self.paused_until.lock().is_some_and(|until| Instant::now() < until)
    }

    /// Whether a request may be hedged: sent a second time while the first one has no response yet.
    pub(super) fn may_hedge(&self) -> bool {
        self.is_answered() || self.is_answered_elsewhere
    }
}

/// Returns whether a further try may give a better response, and when.
pub(super) fn remedy_of_status(response: &Response, clock: WallClock) -> Remedy {
    match (response.status(), retry_after(response.headers(), clock.now())) {
        // Do not retry a 429 without `Retry-After`, because the limit may last for hours. Docker Hub then answers a `HEAD`, but no `GET`.
        (StatusCode::TOO_MANY_REQUESTS, None) => Remedy::GiveUp,
        (status, pause) if decision::is_unavailable(status) => Remedy::Retry(pause),
        _ => Remedy::GiveUp,
    }
}
