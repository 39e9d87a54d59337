//! A timeout that does not count the time for which the process is frozen, as in a paused virtual machine.

use std::time::Duration;

use tokio::time::sleep;

/// The time is counted in these steps. A freeze of any length counts as one.
const STEP: Duration = Duration::from_millis(100);

/// Returns the output of `future`, or `None` if the process has run for `limit` without it.
pub(super) async fn timeout<T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
    let expiry = async {
        let mut waited = Duration::ZERO;
        while waited < limit {
            sleep(STEP).await;
            waited += STEP;
        }
    };
    tokio::select! {
        biased;
        output = future => Some(output),
        () = expiry => None,
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::{Instant, advance};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_freeze_counts_as_one_step() {
        let limit = Duration::from_secs(4);
        let freeze = Duration::from_secs(25);
        let start = Instant::now();
        let (output, ()) = tokio::join!(timeout(limit, pending::<()>()), advance(freeze));
        assert_eq!(output, None);
        assert_eq!(start.elapsed() + STEP, freeze + limit);
    }
}
