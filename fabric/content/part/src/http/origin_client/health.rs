//! A circuit breaker for an origin that hangs. It applies only to requests that the cache can answer without the origin.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::http::message::error::UpstreamError;

/// How long a request waits for the origin if the cache could answer in its place.
const TIMEOUT: Duration = Duration::from_secs(5);
/// While the origin hangs, only one request in each such interval is sent to it, as a probe. The others fail at once.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a probe waits for an origin that hangs.
const PROBE_TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum duration of a background request, for which no client waits. It includes reading the response body.
pub(crate) const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(120);

/// The reason why [`Health::watch`] has returned without a result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Silence {
    /// The request was sent, and the timeout has passed.
    Overdue,
    /// The origin hangs, so the request was not sent.
    NotSent,
}

impl From<Silence> for UpstreamError {
    fn from(_: Silence) -> Self {
        Self::Timeout(TIMEOUT)
    }
}

#[derive(Default)]
pub(crate) struct Health {
    responses: AtomicU64,
    /// One more than the value of `responses` at the start of the latest request that timed out or failed slowly.
    /// The origin counts as hanging until `responses` reaches this value, that is, until any response arrives.
    overdue: AtomicU64,
    last_probe: Mutex<Option<Instant>>,
}

impl Health {
    /// Counts a response of the origin, whatever its status. This closes the breaker.
    pub(crate) fn responded(&self) {
        self.responses.fetch_add(1, Ordering::Relaxed);
    }

    /// Runs a request to the origin with a timeout, or fails at once if the origin hangs and no probe is due.
    /// After a timeout the request continues in the background, so that the cache still learns if the origin denies access.
    pub(crate) async fn guard<T: Send + 'static>(
        &self,
        request: impl Future<Output = Result<T, UpstreamError>> + Send + 'static,
    ) -> Result<T, UpstreamError> {
        let mut request = Box::pin(request);
        self.watch(&mut request).await.unwrap_or_else(|silence| {
            if silence == Silence::Overdue {
                tokio::spawn(timeout(BACKGROUND_TIMEOUT, request));
            }
            Err(silence.into())
        })
    }

    /// Like [`Self::guard`], but only borrows the request. After a timeout the caller decides whether to complete it in the background.
    pub(crate) async fn watch<T>(
        &self,
        request: &mut (impl Future<Output = Result<T, UpstreamError>> + Unpin),
    ) -> Result<Result<T, UpstreamError>, Silence> {
        let began = Instant::now();
        let next = self.responses.load(Ordering::Relaxed) + 1;
        let hangs = self.overdue.load(Ordering::Relaxed) == next;
        if hangs && !self.may_probe(began) {
            return Err(Silence::NotSent);
        }
        let result = timeout(if hangs { PROBE_TIMEOUT } else { TIMEOUT }, request).await;
        // Open the breaker only after a timeout or a slow failure. A connection that is refused at once delays no client.
        if !matches!(result, Ok(Ok(_))) && began.elapsed() >= PROBE_TIMEOUT {
            self.overdue.fetch_max(next, Ordering::Relaxed);
        }
        result.or(Err(Silence::Overdue))
    }

    fn may_probe(&self, now: Instant) -> bool {
        let mut last = self.last_probe.lock();
        let is_due = last.is_none_or(|last| now >= last + PROBE_INTERVAL);
        if is_due {
            *last = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    async fn wait_for_hanging_origin(health: &Health) -> Duration {
        let began = Instant::now();
        assert!(health.guard(pending::<Result<(), _>>()).await.is_err());
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_hanging_origin_costs_one_timeout_until_it_responds() {
        let health = Health::default();
        for expected in [TIMEOUT, PROBE_TIMEOUT, Duration::ZERO, Duration::ZERO] {
            assert_eq!(wait_for_hanging_origin(&health).await, expected);
        }
        health.responded();
        assert!(health.guard(ready(Ok(()))).await.is_ok());
        assert_eq!(wait_for_hanging_origin(&health).await, TIMEOUT);
    }
}
