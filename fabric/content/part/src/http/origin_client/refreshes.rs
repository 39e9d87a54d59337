//! The queue of one origin's background revalidations.
//!
//! The queue pauses after a 429 or 503, until the origin serves a request again. If all client requests are cache hits, none reaches the origin, and
//! the pause would never end. So an occasional revalidation still runs, as a *probe*.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use fabric_content::sources::OriginBudget;
use naming::Name;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::health::BACKGROUND_TIMEOUT;

/// Maximum number of revalidations that run at once.
const MAX_RUNNING: usize = 16;
/// Maximum number of objects whose revalidation waits, runs, or has just failed.
const MAX_QUEUED: usize = 1024;
/// How long an object stays queued after a revalidation without a result, as in an outage. Meanwhile cache hits start no new revalidation of it.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Minimum time from a probe that has failed to the next one.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum time from a failed probe to the next probe of the same object. It is longer than [`PROBE_INTERVAL`], so that other objects get a turn: the
/// origin may fail only for this object.
const SAME_PROBE_INTERVAL: Duration = Duration::from_secs(600);

pub(crate) struct Refreshes {
    state: Mutex<State>,
    running: Semaphore,
}

#[derive(Default)]
struct State {
    objects: HashSet<Name>,
    /// The objects and start times of the probes that are still running or have failed. The newest is last.
    probes: Vec<(Name, Instant)>,
}

impl State {
    /// While the queue is paused, an occasional revalidation tests whether the origin has recovered.
    /// Returns whether that of this object may be such a test, and if so records its start.
    fn begin_probe(&mut self, object: &Name) -> bool {
        self.probes.retain(|(_, began)| began.elapsed() < SAME_PROBE_INTERVAL);
        let is_due =
            self.probes.iter().all(|(other, began)| other != object && began.elapsed() >= PROBE_INTERVAL);
        if is_due {
            self.probes.push((object.clone(), Instant::now()));
        }
        is_due
    }
}

impl Default for Refreshes {
    fn default() -> Self {
        Self { state: Mutex::default(), running: Semaphore::new(MAX_RUNNING) }
    }
}

impl Refreshes {
    /// Queues an object's revalidation, unless one is already queued for it, or the queue is paused and no probe is due.
    /// Returns `false` only if the queue is full and not paused. The object is then not revalidated in the background.
    ///
    /// `revalidation` returns `true` if the object is no longer due for revalidation, and `false` if it still is, as in an outage.
    pub(crate) fn start(
        self: &Arc<Self>,
        budget: &Arc<OriginBudget>,
        object: &Name,
        revalidation: impl Future<Output = bool> + Send + 'static,
    ) -> bool {
        let mut state = self.state.lock();
        let is_probe = !budget.allows_background();
        if state.objects.contains(object) {
            return true;
        }
        if state.objects.len() >= MAX_QUEUED {
            // Return `true` while paused even though the queue is full, because `false` makes the client revalidate at the overloaded origin.
            return is_probe;
        }
        if is_probe && !state.begin_probe(object) {
            return true;
        }
        state.objects.insert(object.clone());
        tokio::spawn(Arc::clone(self).run(Arc::clone(budget), object.clone(), is_probe, revalidation));
        true
    }

    async fn run(
        self: Arc<Self>,
        budget: Arc<OriginBudget>,
        object: Name,
        is_probe: bool,
        revalidation: impl Future<Output = bool>,
    ) {
        let permit = self.running.acquire().await;
        // Check for a pause again, because the origin may have asked for one while this revalidation was queued.
        let may_run =
            (is_probe || budget.allows_background()) && budget.withdraw(Instant::now() + RETRY_PAUSE).await;
        let is_settled = may_run && timeout(BACKGROUND_TIMEOUT, revalidation).await.unwrap_or(false);
        drop(permit);
        if is_settled {
            budget.refund();
            self.state.lock().probes.retain(|(other, _)| *other != object);
        } else {
            sleep(RETRY_PAUSE).await;
        }
        self.state.lock().objects.remove(&object);
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;

    fn name(number: usize) -> Name {
        format!("/{number}").parse().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn hits_in_an_outage_repeat_their_revalidation_only_after_a_pause() {
        static RUNS: AtomicUsize = AtomicUsize::new(0);
        let refreshes = Arc::<Refreshes>::default();
        for _ in 0..15 {
            refreshes.start(&Arc::default(), &name(0), async {
                RUNS.fetch_add(1, Relaxed);
                false
            });
            sleep(RETRY_PAUSE / 10).await;
        }
        assert_eq!(RUNS.load(Relaxed), 2);
    }

    #[tokio::test]
    async fn a_full_queue_refuses_only_new_objects() {
        let refreshes = Arc::<Refreshes>::default();
        assert!((0..MAX_QUEUED).all(|number| refreshes.start(&Arc::default(), &name(number), pending())));
        assert!(refreshes.start(&Arc::default(), &name(0), pending()));
        assert!(!refreshes.start(&Arc::default(), &name(MAX_QUEUED), pending()));
    }
}
