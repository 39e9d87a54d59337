//! Remembers that an origin has limited the rate of requests.

use fabric_web::rate_limit::RateLimit;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The last rate limit that this node has met at one origin.
#[derive(Default)]
pub(crate) struct LastRateLimit(Mutex<Option<(Instant, RateLimit)>>);

impl LastRateLimit {
    pub(crate) fn note(&self, limit: RateLimit) {
        *self.0.lock() = Some((Instant::now(), limit));
    }

    /// Returns the last rate limit, if it was noted at or after `start`.
    pub(crate) fn since(&self, start: Instant) -> Option<RateLimit> {
        let (met, limit) = (*self.0.lock())?;
        (met >= start).then_some(limit)
    }
}
