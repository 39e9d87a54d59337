//! The queue of one origin's background revalidations.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use fabric_content::sources::OriginBudget;
use naming::Name;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::health::BACKGROUND_TIMEOUT;

/// Maximum number of revalidations that run at once.
const MAX_RUNNING: usize = 16;
/// Maximum number of objects whose revalidation waits, runs, or has just failed.
const MAX_QUEUED: usize = 1024;
/// The pause before a hit may repeat a revalidation that has settled nothing, as in an outage.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

pub(crate) struct Refreshes {
    objects: Mutex<HashSet<Name>>,
    running: Semaphore,
}

impl Default for Refreshes {
    fn default() -> Self {
        Self { objects: Mutex::default(), running: Semaphore::new(MAX_RUNNING) }
    }
}

impl Refreshes {
    /// Queues the revalidation of an object, unless it has one already or the origin needs a rest. Returns `false` if the queue is full.
    ///
    /// `revalidation` returns whether it has got the origin's verdict.
    pub(crate) fn start(
        self: &Arc<Self>,
        budget: &Arc<OriginBudget>,
        object: &Name,
        revalidation: impl Future<Output = bool> + Send + 'static,
    ) -> bool {
        let mut objects = self.objects();
        if objects.contains(object) || !budget.allows_background() {
            return true;
        }
        if objects.len() >= MAX_QUEUED {
            return false;
        }
        objects.insert(object.clone());
        tokio::spawn(Arc::clone(self).run(Arc::clone(budget), object.clone(), revalidation));
        true
    }

    async fn run(
        self: Arc<Self>,
        budget: Arc<OriginBudget>,
        object: Name,
        revalidation: impl Future<Output = bool>,
    ) {
        let permit = self.running.acquire().await;
        // The origin may have asked for a pause while this revalidation was queued.
        let may_run = budget.allows_background() && budget.withdraw(Instant::now() + RETRY_PAUSE).await;
        let is_settled = may_run && timeout(BACKGROUND_TIMEOUT, revalidation).await.unwrap_or(false);
        drop(permit);
        if is_settled {
            budget.refund();
        } else {
            sleep(RETRY_PAUSE).await;
        }
        self.objects().remove(&object);
    }

    fn objects(&self) -> MutexGuard<'_, HashSet<Name>> {
        self.objects.lock()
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
