//! Tries several brokers, without waiting for the timeout of a silent one.

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use stream::metadata::HEDGE_DELAY;
use tokio::time::timeout;

use crate::BoxError;

/// Returns the first success of `attempt`, which must have a timeout, and be safe to repeat.
///
/// The next address of a group is tried after a failure, or after [`HEDGE_DELAY`]. The next group is tried when all before it have failed.
pub(crate) async fn first_success<T, F: Future<Output = Result<T, BoxError>>>(
    groups: impl IntoIterator<Item = Vec<String>>,
    attempt: impl Fn(String) -> F,
) -> Result<T, BoxError> {
    let mut failure = "no broker is known".into();
    for group in groups {
        let mut addresses = group.into_iter();
        let mut attempts = FuturesUnordered::new();
        loop {
            if let Some(address) = addresses.next() {
                let outcome = attempt(address.clone());
                attempts.push(async move { (address, outcome.await) });
            }
            match timeout(HEDGE_DELAY, attempts.next()).await {
                Ok(Some((_, Ok(value)))) => return Ok(value),
                Ok(Some((address, Err(error)))) => failure = format!("broker {address}: {error}").into(),
                Ok(None) => break,
                Err(_) => {}
            }
        }
    }
    Err(failure)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{Instant, sleep};

    use super::*;

    /// Returns the address that wins, and the seconds on the paused clock.
    async fn race(groups: [&[&str]; 2]) -> (String, u64) {
        let start = Instant::now();
        let groups = groups.map(|group| group.iter().map(ToString::to_string).collect());
        let attempt = |address: String| async move {
            match address.as_str() {
                "silent" => {
                    sleep(Duration::from_secs(15)).await;
                    return Err("no answer in time".into());
                }
                "slow" => sleep(Duration::from_secs(3)).await,
                _ => {}
            }
            Ok(address)
        };
        (first_success(groups, attempt).await.unwrap(), start.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_broker_costs_a_second_and_a_stale_one_is_the_last_resort() {
        assert_eq!(race([&["silent", "prompt"], &["stale"]]).await, ("prompt".to_owned(), 1));
        assert_eq!(race([&["slow"], &["stale"]]).await, ("slow".to_owned(), 3));
        assert_eq!(race([&["silent"], &["stale"]]).await, ("stale".to_owned(), 15));
    }
}
