//! Keeps readers from waiting for a directory that is known to be unreachable.
//!
//! A lookup that times out, or a lapsed lease, starts probes in the background. Readers skip their lookups until a probe is answered.
//! The lease alone does not decide, because a replica without a quorum still answers lookups.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Maximum time for a lookup or a probe.
const TIMEOUT: Duration = Duration::from_millis(600);
/// Minimum time without lookups after one has timed out. Its shard may be down while that of the probes answers.
const BACKOFF: Duration = Duration::from_secs(3);
/// The pause between two probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Outage {
    is_unreachable: watch::Sender<bool>,
}

impl Outage {
    /// Runs a reader's lookup. Returns `None` if it times out, and at once during an outage.
    pub(super) async fn attempt<T>(&self, lookup: impl Future<Output = T>) -> Option<T> {
        if *self.is_unreachable.borrow() {
            return None;
        }
        timeout(TIMEOUT, lookup).await.inspect_err(|_| _ = self.is_unreachable.send_replace(true)).ok()
    }

    /// Probes the directory whenever it is in doubt. Never returns.
    pub(super) async fn watch<F: Future>(&self, lease_has_lapsed: impl Fn() -> bool, probe: impl Fn() -> F) {
        let mut timeouts = self.is_unreachable.subscribe();
        loop {
            if timeout(PROBE_INTERVAL, timeouts.changed()).await.is_ok() {
                sleep(BACKOFF).await;
            }
            if *timeouts.borrow() || lease_has_lapsed() {
                let has_failed = timeout(TIMEOUT, probe()).await.is_err();
                self.is_unreachable.send_replace(has_failed);
                timeouts.mark_unchanged();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn at_most_one_lookup_waits_in_an_outage() {
        let (outage, answers, has_lapsed) = (Outage::default(), Cell::new(true), Cell::new(false));
        let lookup = || sleep(if answers.get() { Duration::ZERO } else { 10 * TIMEOUT });
        let reader = async {
            // Whether the directory answers, whether the lease has lapsed, and whether the reader waits.
            for step in [
                (false, false, true),
                (false, false, false),
                (true, false, false),
                (false, true, false),
                (true, true, false),
            ] {
                answers.set(step.0);
                has_lapsed.set(step.1);
                sleep(2 * BACKOFF).await;
                let began = Instant::now();
                let is_answered = outage.attempt(lookup()).await.is_some();
                assert_eq!((is_answered, step.1, began.elapsed() >= TIMEOUT), step);
            }
        };
        tokio::select! {
            () = outage.watch(|| has_lapsed.get(), lookup) => unreachable!(),
            () = reader => {}
        }
    }
}
