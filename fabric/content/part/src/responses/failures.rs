//! Tells from the requests of clients whether an origin fails now. The node sends no probes.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// An origin fails after so many failed requests in a row. Hits between them do not count.
const MAX_FAILURES: u32 = 3;
/// An origin that responds again has recovered once no request has failed for this time.
const RECOVERY_TIME: Duration = Duration::from_secs(3);
/// A problem ends this long after the last failure, because the origin may recover while no request reaches it.
const PROBLEM_TTL: Duration = Duration::from_secs(30);

/// The recent failures of one origin.
#[derive(Default)]
pub(crate) struct Failures {
    /// Failed requests since the origin last delivered a body.
    in_a_row: AtomicU32,
    problem: Mutex<Option<Problem>>,
}

struct Problem {
    text: String,
    last_failure: Instant,
    /// Whether the origin has responded well since the last failure.
    has_responded: bool,
}

impl Problem {
    fn lasts(&self) -> bool {
        self.last_failure.elapsed() < if self.has_responded { RECOVERY_TIME } else { PROBLEM_TTL }
    }
}

impl Failures {
    /// Notes a failed request. `problem` returns a text of the form `problem; remedy`.
    pub(super) fn note_failure(&self, problem: impl FnOnce() -> String) {
        if self.in_a_row.fetch_add(1, Ordering::Relaxed) >= MAX_FAILURES - 1 {
            self.note_problem(problem());
        }
    }

    /// Notes that the origin fails now. The log gets one text for each outage.
    pub(super) fn note_problem(&self, text: String) {
        self.in_a_row.fetch_max(MAX_FAILURES, Ordering::Relaxed);
        let mut problem = self.problem.lock();
        if !problem.as_ref().is_some_and(Problem::lasts) {
            tracing::warn!("{text}");
        }
        *problem = Some(Problem { text, last_failure: Instant::now(), has_responded: false });
    }

    /// Notes a good response of the origin. Only one with a body ends a series of failures, because `HEAD` may work while `GET` fails.
    pub(crate) fn note_response(&self, has_body: bool) {
        // All threads would contend for the lock, and for a store.
        let in_a_row = self.in_a_row.load(Ordering::Relaxed);
        if in_a_row == 0 || in_a_row < MAX_FAILURES && !has_body {
            return;
        }
        let mut problem = self.problem.lock();
        if let Some(problem) = &mut *problem {
            problem.has_responded = true;
        }
        let has_recovered = problem.take_if(|problem| !problem.lasts()).is_some();
        if has_body || has_recovered {
            self.in_a_row.store(0, Ordering::Relaxed);
        }
    }

    /// Returns the problem with its remedy, while the origin fails.
    pub(super) fn problem(&self) -> Option<String> {
        self.problem.lock().as_ref().filter(|problem| problem.lasts()).map(|problem| problem.text.clone())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn failing() -> Failures {
        let failures = Failures::default();
        for _ in 0..MAX_FAILURES {
            assert_eq!(failures.problem(), None);
            failures.note_response(false);
            failures.note_failure(|| "down".to_owned());
        }
        failures
    }

    #[tokio::test(start_paused = true)]
    async fn a_problem_ends_soon_after_any_good_response() {
        for has_body in [false, true] {
            let failures = failing();
            advance(RECOVERY_TIME).await;
            assert!(failures.problem().is_some());
            failures.note_response(has_body);
            assert_eq!(failures.problem(), None);
            failures.note_failure(|| "a single failure".to_owned());
            assert_eq!(failures.problem(), None);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_problem_ends_without_requests() {
        let failures = failing();
        advance(PROBLEM_TTL).await;
        assert_eq!(failures.problem(), None);
    }
}
