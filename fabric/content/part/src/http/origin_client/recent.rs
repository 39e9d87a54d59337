//! The most recent problem with clients' requests, which `smartswitch status` shows for a while.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a problem is shown after it has last occurred.
const SHOWN: Duration = Duration::from_secs(15 * 60);

#[derive(Default)]
pub(crate) struct Recent(Mutex<Option<(Instant, String)>>);

impl Recent {
    /// Notes a text of the form `problem; remedy`. It is also logged, unless an earlier problem is still shown, so that repeats do not flood the log.
    pub(crate) fn note(&self, problem: String) {
        self.note_lasting(problem, Duration::ZERO);
    }

    /// Like [`Self::note`], but shows the problem for `duration` if that is longer than [`SHOWN`].
    pub(crate) fn note_lasting(&self, problem: String, duration: Duration) {
        if self.last().is_none() {
            tracing::warn!("{problem}");
        }
        *self.0.lock() = Some((Instant::now() + duration.max(SHOWN), problem));
    }

    /// Returns the last problem, or `None` if the time for showing it has passed.
    pub(crate) fn last(&self) -> Option<String> {
        let last = self.0.lock().clone();
        last.filter(|(shown_until, _)| Instant::now() < *shown_until).map(|(_, problem)| problem)
    }
}
