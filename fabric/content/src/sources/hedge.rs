//! Second requests for bytes that the origin is slow to send. One connection may stall while all others are fast.

use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::{sleep, timeout};

/// The wait for one chunk or for the headers of a response after which a second request is sent.
const MIN_DELAY: Duration = Duration::from_secs(5);
/// The pause before a hedge that was not needed is considered again.
const RECHECK_PAUSE: Duration = Duration::from_millis(500);

/// Sends a request. If `is_enabled`, sends it again whenever the response is late. Only the first request can end the wait with an error.
///
/// # Errors
/// Returns the error of the first request.
pub async fn hedged<T, E, F>(is_enabled: bool, send: impl Fn() -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let mut hedge = Hedge::new();
    tokio::select! {
        biased;
        first = send() => first,
        later = hedge.run(|| Some(send().map(Result::ok))), if is_enabled => Ok(later),
    }
}

/// The delay of the next hedged request. It doubles with each one that is no faster, because the link may be the limit.
pub(crate) struct Hedge {
    delay: Duration,
}

impl Hedge {
    pub(crate) fn new() -> Self {
        Self { delay: MIN_DELAY }
    }

    /// Sends one hedged request after the other, and returns the first result. The caller races this against the original request.
    ///
    /// `begin` returns `None` while no hedge is needed. Its future returns `None` if the request fails.
    pub(crate) async fn run<T, F: Future<Output = Option<T>>>(&mut self, begin: impl Fn() -> Option<F>) -> T {
        sleep(self.delay).await;
        loop {
            let Some(request) = begin().map(Box::pin) else {
                sleep(RECHECK_PAUSE).await;
                continue;
            };
            self.delay *= 2;
            match timeout(self.delay, request).await {
                Ok(Some(result)) => {
                    self.delay = MIN_DELAY;
                    return result;
                }
                // An error says nothing about the link.
                Ok(None) => {
                    self.delay /= 2;
                    sleep(self.delay).await;
                }
                Err(_) => {}
            }
        }
    }
}
