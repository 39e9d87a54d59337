//! The limit of attempts for the same bytes, and the backoff between them.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Remedy;

/// How long a running download retries transient errors. Most clients give up after a minute without bytes.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of attempts. Trees and pools fall back to the origin long before it.
const MAX_ATTEMPTS: u32 = 40;
/// The first pause of the exponential backoff.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// The longest pause of the exponential backoff.
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// The failed attempts for one request.
pub struct Retries {
    timeout: Duration,
    failures: u32,
    backoff: Duration,
    /// The end of the timeout, which begins with the first transient error.
    deadline: Option<Instant>,
}

impl Retries {
    /// Allows retries of transient errors for `timeout`.
    pub fn new(timeout: Duration) -> Self {
        Self { timeout, failures: 0, backoff: MIN_BACKOFF, deadline: None }
    }

    /// Counts a failure, and waits until the next attempt is due. Returns `false` if there is none.
    pub async fn wait(&mut self, remedy: Remedy) -> bool {
        self.failures += 1;
        if self.failures >= MAX_ATTEMPTS {
            return false;
        }
        let pause = match remedy {
            Remedy::GiveUp => return false,
            Remedy::FailOver(_) => return true,
            Remedy::Retry(Some(pause)) => pause,
            Remedy::Retry(None) => self.next_backoff(),
        };
        let now = Instant::now();
        let deadline = *self.deadline.get_or_insert(now + self.timeout);
        if pause > deadline.saturating_duration_since(now) {
            return false;
        }
        sleep(pause).await;
        true
    }

    fn next_backoff(&mut self) -> Duration {
        let pause = self.backoff;
        self.backoff = MAX_BACKOFF.min(2 * pause);
        pause
    }
}
