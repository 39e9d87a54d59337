//! A problem of clients' requests, which the status shows for a while.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a problem is shown after it has last occurred.
const SHOWN: Duration = Duration::from_secs(15 * 60);

#[derive(Default)]
pub(crate) struct Recent(Mutex<Option<(Instant, String)>>);

impl Recent {
    /// Notes a text of the form `problem; remedy`. The log gets the first one of a series.
    pub(crate) fn note(&self, problem: String) {
        if self.last().is_none() {
            tracing::warn!("{problem}");
        }
        *self.0.lock() = Some((Instant::now(), problem));
    }

    /// Returns the last problem, unless it is old.
    pub(crate) fn last(&self) -> Option<String> {
        let last = self.0.lock().clone();
        last.filter(|(at, _)| at.elapsed() < SHOWN).map(|(_, problem)| problem)
    }
}
