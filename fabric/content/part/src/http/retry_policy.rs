//! Decides whether the upstream requests made for one client request are retried and hedged.
//!
//! Until the origin has answered once, they are neither: the client would see the same failure without the cache, and the URL may be single-use.
//! Later requests exist only because of the cache, so they are both retried and hedged.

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

/// Maximum time for retrying transient errors while the client has not yet received a status line.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct RetryPolicy {
    /// The number of responses from the origin for this client request, not counting those that signal an outage.
    /// A request to a peer counts as one until the peer reports that the origin did not answer.
    answers: AtomicU32,
    /// Whether this request comes from a peer for which the origin has already answered it once.
    /// This node may then hedge, but leaves retries to that peer.
    pub(super) is_answered_elsewhere: bool,
    /// The time at which the origin's last `Retry-After` for this client request expires.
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

    /// Whether the origin has answered this client request at least once.
    /// Later transient errors are then retried, because a client that went to the origin directly would not have seen them.
    pub(super) fn is_answered(&self) -> bool {
        self.answers.load(Ordering::Relaxed) > 0
    }

    /// Starts a pause of the length that the origin gave in `Retry-After`.
    pub(super) fn note_pause(&self, pause: Duration) {
        *self.paused_until.lock() = Some(Instant::now() + pause);
    }

    /// Whether the pause from the origin's `Retry-After` still lasts. The download is then neither hedged nor split into parallel parts.
    pub(super) fn is_paused(&self) -> bool {
        self.paused_until.lock().is_some_and(|until| Instant::now() < until)
    }

    /// Whether a request may be hedged: sent a second time while the first one has no response yet.
    pub(super) fn may_hedge(&self) -> bool {
        self.is_answered() || self.is_answered_elsewhere
    }
}

/// Returns whether to retry after `response`, and the delay from its `Retry-After` header, if any.
pub(super) fn remedy_of_status(response: &Response, clock: WallClock) -> Remedy {
    match (response.status(), retry_after(response.headers(), clock.now())) {
        // Do not retry a 429 without `Retry-After`, because the limit may last for hours.
        // For example, Docker Hub keeps answering `HEAD` during its rate limit, but rejects every `GET`.
        (StatusCode::TOO_MANY_REQUESTS, None) => Remedy::GiveUp,
        (status, pause) if decision::is_unavailable(status) => Remedy::Retry(pause),
        _ => Remedy::GiveUp,
    }
}
