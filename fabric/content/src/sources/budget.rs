//! Limits the requests that direct access would not send to an origin: retries, hedges and background revalidations.
//!
//! Each takes a token from one bucket, and returns it if it succeeds. So only useless requests are limited, as with gRPC's retry throttling.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::hedge::HedgeLimit;

/// The capacity of the bucket.
const MAX_TOKENS: u32 = 40;
/// The bucket gains one token in this time.
const TOKEN_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum length of a pause. A longer `Retry-After` may be a mistake.
pub const MAX_PAUSE: Duration = Duration::from_secs(3600);
/// How long background work rests if an overloaded origin does not name a pause.
const DEFAULT_REST: Duration = Duration::from_secs(60);

/// The budget of one origin at one node.
pub struct OriginBudget {
    state: Mutex<State>,
    /// Requests wait here for a token, in the order of their arrival.
    queue: tokio::sync::Mutex<()>,
    pub(crate) hedges: HedgeLimit,
}

struct State {
    /// The time at which the bucket is full again.
    full_at: Instant,
    /// The time at which background work may resume.
    resting_until: Instant,
}

impl Default for OriginBudget {
    fn default() -> Self {
        let now = Instant::now();
        let state = State { full_at: now, resting_until: now };
        Self { state: Mutex::new(state), queue: tokio::sync::Mutex::default(), hedges: HedgeLimit::new() }
    }
}

impl OriginBudget {
    /// Notes that the origin has refused a request as overloaded, or to limit its rate. Background work then rests.
    ///
    /// The refusal may concern only one user or URL, so requests that a client waits for go on. Each obeys its own `Retry-After`.
    pub fn note_overload(&self, pause: Option<Duration>) {
        let end = Instant::now() + pause.unwrap_or(DEFAULT_REST).min(MAX_PAUSE);
        let mut state = self.state.lock();
        state.resting_until = state.resting_until.max(end);
    }

    /// Notes that the origin has served a request, which ends the rest of background work.
    pub fn note_success(&self) {
        self.state.lock().resting_until = Instant::now();
    }

    /// Whether the origin may get requests that no client waits for.
    pub fn allows_background(&self) -> bool {
        Instant::now() >= self.state.lock().resting_until
    }

    /// Waits for a token, and takes it. Returns `false` if that is not possible by the `deadline`.
    pub async fn withdraw(&self, deadline: Instant) -> bool {
        let Ok(_turn) = timeout_at(deadline, self.queue.lock()).await else { return false };
        while let Err(ready) = self.try_withdraw() {
            if ready > deadline {
                return false;
            }
            sleep_until(ready).await;
        }
        true
    }

    /// Takes a token, or returns the time at which that is next possible.
    fn try_withdraw(&self) -> Result<(), Instant> {
        let now = Instant::now();
        let mut state = self.state.lock();
        let full_at = state.full_at.max(now) + TOKEN_INTERVAL;
        let shortfall = (full_at - now).saturating_sub(MAX_TOKENS * TOKEN_INTERVAL);
        if !shortfall.is_zero() {
            return Err(now + shortfall);
        }
        state.full_at = full_at;
        Ok(())
    }

    /// Returns the token of a request that has succeeded.
    pub fn refund(&self) {
        self.state.lock().full_at -= TOKEN_INTERVAL;
    }
}
