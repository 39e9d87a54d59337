//! Tells a lasting failure of an origin from a single error.

use std::time::Duration;

use naming::Name;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a failure is remembered. It must expire, because the origin may recover while no request is sent to it.
const FAILURE_TTL: Duration = Duration::from_secs(10);

/// Tracks which URLs of an origin keep failing despite retries. It is reset when the origin serves a request.
#[derive(Default)]
pub(crate) struct Outage(Mutex<Option<Failure>>);

struct Failure {
    time: Instant,
    /// The cache key of the only URL that has failed. `None` if several have.
    only_key: Option<Name>,
}

impl Failure {
    fn is_recent(&self) -> bool {
        self.time.elapsed() < FAILURE_TTL
    }
}

impl Outage {
    /// Whether a request for the URL with this cache key is expected to fail.
    /// That is so if this URL has failed within [`FAILURE_TTL`], or if several URLs have, which suggests that the whole origin is down.
    pub(crate) fn covers(&self, key: &Name) -> bool {
        let is_covered = |failure: &Failure| {
            failure.is_recent() && failure.only_key.as_ref().is_none_or(|only| only == key)
        };
        self.0.lock().as_ref().is_some_and(is_covered)
    }

    /// Notes that the URL with this cache key keeps failing.
    pub(crate) fn note_failure(&self, key: &Name) {
        let mut last = self.0.lock();
        let has_other =
            last.as_ref().is_some_and(|last| last.is_recent() && last.only_key.as_ref() != Some(key));
        *last = Some(Failure { time: Instant::now(), only_key: (!has_other).then(|| key.clone()) });
    }

    /// Forgets all failures. Call it when the origin has served a request.
    pub(crate) fn end(&self) {
        *self.0.lock() = None;
    }
}
