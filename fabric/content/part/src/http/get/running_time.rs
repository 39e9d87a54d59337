//! A timeout that does not count the time for which the process is frozen, as in a paused virtual machine.

use std::time::Duration;

use tokio::time::sleep;

/// The timeout is a series of sleeps of this length. A freeze of the process, however long, uses up only one of them.
const STEP: Duration = Duration::from_millis(100);

/// Awaits `future` for at most `limit`, not counting freezes of the process. Returns `None` if the time runs out.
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
