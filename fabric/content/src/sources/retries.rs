//! The one loop that repeats a failed request, with its limits and its backoff.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{AttemptError, OriginBudget, Remedy};

/// How long a running download retries transient errors. Most clients give up after a minute without bytes.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of attempts. Trees and pools fall back to the origin long before it.
const MAX_ATTEMPTS: u32 = 40;
/// The first pause of the exponential backoff.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// The longest pause of the exponential backoff.
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// The failed attempts for one request.
pub struct Retries<'a, E> {
    timeout: Duration,
    budget: Option<&'a OriginBudget>,
    /// A failure that the next attempt must wait for.
    pending: Option<AttemptError<E>>,
    failures: u32,
    backoff: Duration,
    /// The end of the timeout, which begins with the first transient error.
    deadline: Option<Instant>,
}

impl<'a, E> Retries<'a, E> {
    /// Allows retries of transient errors for `timeout`. Each one draws on the `budget`, if the origin has one.
    pub fn new(timeout: Duration, budget: Option<&'a OriginBudget>) -> Self {
        Self { timeout, budget, pending: None, failures: 0, backoff: MIN_BACKOFF, deadline: None }
    }

    /// Allows other sources after a peer has failed. The origin's first response or error is final, as it is with direct access.
    pub fn only_failover() -> Self {
        Self::new(Duration::ZERO, None)
    }

    /// Calls `attempt` until it succeeds.
    ///
    /// # Errors
    /// Returns the last error if it is final, or if the attempts, the time or the budget have run out.
    pub async fn run<T, F>(&mut self, attempt: impl Fn() -> F) -> Result<T, E>
    where
        F: Future<Output = Result<T, AttemptError<E>>>,
    {
        loop {
            let mut charged = None;
            if let Some(AttemptError { error, remedy }) = self.pending.take() {
                if !Box::pin(self.wait(remedy)).await {
                    return Err(error);
                }
                if let Remedy::Retry(_) = remedy {
                    charged = self.budget;
                }
            }
            match attempt().await {
                Ok(result) => {
                    if let Some(budget) = charged {
                        budget.refund();
                    }
                    return Ok(result);
                }
                Err(failure) => self.note_failure(failure),
            }
        }
    }

    /// Notes a failure, such as a body that has broken off before its first byte. The next [`run`](Self::run) begins with its remedy.
    pub(crate) fn note_failure(&mut self, failure: AttemptError<E>) {
        self.pending = Some(failure);
    }

    /// Whether even an attempt beyond the limit has failed.
    pub(super) fn is_overdrawn(&self) -> bool {
        self.failures > MAX_ATTEMPTS
    }

    /// Counts a failure, and waits until the next attempt is due. Returns `false` if there is none.
    async fn wait(&mut self, remedy: Remedy) -> bool {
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
        match self.budget {
            Some(budget) => budget.withdraw(deadline).await,
            None => true,
        }
    }

    fn next_backoff(&mut self) -> Duration {
        let pause = self.backoff;
        self.backoff = MAX_BACKOFF.min(2 * pause);
        pause
    }
}
