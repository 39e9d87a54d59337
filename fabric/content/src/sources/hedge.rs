//! Second requests for bytes that the origin is slow to send.
//!
//! One connection may stall while all others are fast. But if the link or the origin is the limit, a hedge only adds load. So few hedges
//! begin at a time, and one that is slow too delays the further ones for the whole origin.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};

use super::OriginBudget;

/// The shortest wait for one chunk or for the headers of a response after which a second request is sent.
const MIN_DELAY: Duration = Duration::from_secs(5);
/// The interval at which a late request checks whether it needs a hedge, and may send one.
const RECHECK_PAUSE: Duration = Duration::from_millis(500);
/// Maximum number of hedges of one origin that are in their trial.
const MAX_TRIALS: usize = 2;
/// The length of a trial. A hedge that takes longer counts as slow, and frees its permit.
const TRIAL_TIME: Duration = Duration::from_secs(10);
/// An origin keeps a longer delay for this multiple of that delay.
const DELAY_TTL_FACTOR: u32 = 8;
/// How long a fast chunk shows that the link is not the limit.
const FAST_TTL: Duration = Duration::from_secs(15);

/// The state that the hedges of one origin share.
pub(crate) struct HedgeLimit {
    trials: Semaphore,
    link: Mutex<LinkState>,
}

/// The last evidence about the link to an origin.
#[derive(Clone, Copy)]
enum LinkState {
    Unknown,
    /// A chunk has arrived quickly.
    Fast {
        since: Instant,
    },
    /// A hedge was slow too, so further ones wait for `delay`.
    Slow {
        since: Instant,
        delay: Duration,
    },
}

impl LinkState {
    fn delay(self) -> Duration {
        match self {
            Self::Slow { since, delay } if since.elapsed() < DELAY_TTL_FACTOR * delay => delay,
            _ => MIN_DELAY,
        }
    }
}

impl HedgeLimit {
    pub(super) fn new() -> Self {
        Self { trials: Semaphore::new(MAX_TRIALS), link: Mutex::new(LinkState::Unknown) }
    }

    fn delay(&self) -> Duration {
        self.link.lock().delay()
    }

    /// Notes a slow hedge. Beside a fast chunk, it shows only that its own file is slow.
    fn raise_delay(&self, delay: Duration) {
        let mut link = self.link.lock();
        if !matches!(*link, LinkState::Fast { since } if since.elapsed() < FAST_TTL) {
            *link = LinkState::Slow { since: Instant::now(), delay: delay.max(link.delay()) };
        }
    }

    /// Notes the time in which the origin has sent a whole chunk.
    pub(crate) fn note_chunk(&self, time: Duration) {
        if time < MIN_DELAY / 2 {
            *self.link.lock() = LinkState::Fast { since: Instant::now() };
        }
    }
}

/// The hedging of one request, or of all chunks of one transfer.
pub struct Hedge {
    /// The delay for this transfer. One file may be slow while the origin's others are fast.
    delay: Duration,
    /// Whether the running hedge is the first one since the transfer became slow. Later ones tell nothing new about the link.
    probes_link: bool,
}

impl Default for Hedge {
    fn default() -> Self {
        Self { delay: MIN_DELAY, probes_link: false }
    }
}

impl Hedge {
    /// Awaits `first`. While that is late, sends one hedged request after the other, as far as the `budget` allows. Without a budget,
    /// sends none. Returns the earliest result.
    ///
    /// `second` returns `None` while no hedge is needed. Its future does nothing before it is polled, and returns `None` if it fails.
    pub async fn race<T, F: Future<Output = Option<T>>>(
        &mut self,
        budget: Option<&OriginBudget>,
        first: impl Future<Output = T>,
        second: impl Fn() -> Option<F>,
    ) -> T {
        let Some(budget) = budget else { return first.await };
        let result = tokio::select! {
            biased;
            result = first => result,
            result = self.repeat(budget, second) => result,
        };
        self.report_slow_probe(budget);
        result
    }

    /// Passes the delay on to the origin, if a hedge has probed the link and has not won quickly.
    fn report_slow_probe(&mut self, budget: &OriginBudget) {
        if std::mem::take(&mut self.probes_link) {
            budget.hedges.raise_delay(self.delay);
        }
    }

    /// Sends hedged requests until one succeeds.
    async fn repeat<T, F: Future<Output = Option<T>>>(
        &mut self,
        budget: &OriginBudget,
        second: impl Fn() -> Option<F>,
    ) -> T {
        sleep(MIN_DELAY).await;
        // This is a sum of steps, so that neither a paused reader nor a freeze of the process makes the origin look slow.
        let mut waited = MIN_DELAY;
        loop {
            let Some(request) = second().map(Box::pin) else {
                sleep(RECHECK_PAUSE).await;
                continue;
            };
            let Some(permit) = self.permit(budget, waited).await else {
                drop(request);
                sleep(RECHECK_PAUSE).await;
                waited += RECHECK_PAUSE;
                continue;
            };
            // The longer delay stays if the first request wins, and so cancels this function.
            let before = std::mem::replace(&mut self.delay, 2 * waited);
            self.probes_link = before == MIN_DELAY;
            let limit = waited.max(TRIAL_TIME);
            let began = Instant::now();
            match self.send(budget, permit, request, limit).await {
                Ok(Some(result)) => {
                    if began.elapsed() < MIN_DELAY {
                        *self = Self::default();
                    }
                    budget.refund();
                    return result;
                }
                // An error says nothing about the link.
                Ok(None) => {
                    *self = Self { delay: before, probes_link: false };
                    sleep(MIN_DELAY).await;
                }
                Err(_) => {
                    waited += limit;
                    // Other transfers may be waiting for the permit.
                    sleep(2 * RECHECK_PAUSE).await;
                }
            }
        }
    }

    /// Returns the permit for a trial, if a request that has `waited` so long may be hedged now.
    async fn permit<'a>(&self, budget: &'a OriginBudget, waited: Duration) -> Option<SemaphorePermit<'a>> {
        if waited < self.delay.max(budget.hedges.delay()) {
            return None;
        }
        let permit = budget.hedges.trials.try_acquire().ok()?;
        budget.withdraw(Instant::now() + MIN_DELAY).await.then_some(permit)
    }

    /// Runs one hedged request for at most `limit`.
    async fn send<F: Future + Unpin>(
        &mut self,
        budget: &OriginBudget,
        permit: SemaphorePermit<'_>,
        mut request: F,
        limit: Duration,
    ) -> Result<F::Output, Elapsed> {
        if let Ok(result) = timeout(TRIAL_TIME, &mut request).await {
            return Ok(result);
        }
        self.report_slow_probe(budget);
        drop(permit);
        timeout(limit - TRIAL_TIME, request).await
    }
}
