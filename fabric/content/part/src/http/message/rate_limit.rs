//! Remembers that an origin has limited the rate of requests.

use fabric_web::rate_limit::RateLimit;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The most recent rate limit that one origin has imposed, with the time at which this node saw it.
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
