//! The parts that run, and the order in which they stop.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use node_part::{BoxError, Draining, GRACE, Part};
use tokio::sync::watch;
use tokio::task::{self, JoinSet};
use tokio::time::timeout;

/// The time that a part gets beyond its deadline, to end by itself.
const MARGIN: Duration = Duration::from_secs(1);
/// Maximum time for a part to free its files at an upgrade. A cache disk first writes its queue.
const RELEASE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Running {
    draining: watch::Sender<bool>,
    first: Vec<Member>,
    /// The parts that others need until they have stopped.
    last: Vec<Member>,
    tasks: JoinSet<Result<(), BoxError>>,
    /// The name of each task's part.
    names: HashMap<task::Id, &'static str>,
}

struct Member {
    part: Arc<dyn Part>,
    /// Tells the part to stop.
    drain: watch::Sender<bool>,
    /// The part's task has the only receiver.
    alive: watch::Sender<()>,
}

impl Member {
    /// Waits for `done`. Returns `false` after a timeout, which is the longer of the part's grace period and `at_least`.
    async fn wait(&self, at_least: Duration, done: impl Future<Output = ()>) -> bool {
        timeout(self.part.grace().max(at_least) + MARGIN, done).await.is_ok()
    }

    fn hand_over(&self) -> BoxFuture<'_, bool> {
        match Arc::clone(&self.part).hand_over() {
            Some(released) => self.wait(RELEASE, released).boxed(),
            None => self.wait(GRACE, self.alive.closed()).boxed(),
        }
    }
}

impl Running {
    /// Returns the signal that turns true as soon as the node stops or hands over.
    pub(super) fn draining(&self) -> Draining {
        self.draining.subscribe()
    }

    pub(super) fn spawn(&mut self, name: &'static str, part: Arc<dyn Part>) {
        let group = if part.outlives_others() { &mut self.last } else { &mut self.first };
        let (alive, receiver) = watch::channel(());
        let (drain, draining) = watch::channel(false);
        let task = self.tasks.spawn(Arc::clone(&part).run(draining).inspect(move |_| drop(receiver)));
        self.names.insert(task.id(), name);
        group.push(Member { part, drain, alive });
    }

    /// Waits until a part fails, and returns its name and the reason. `None` if no part runs. Cancel safe.
    pub(super) async fn failure(&mut self) -> Option<(&'static str, BoxError)> {
        loop {
            match self.tasks.join_next_with_id().await? {
                Ok((_, Ok(()))) => {}
                Ok((task, Err(error))) => return Some((self.names[&task], error)),
                Err(panic) => return Some((self.names[&panic.id()], panic.into())),
            }
        }
    }

    /// Has the parts stop accepting, and waits until they have freed what a new process needs.
    pub(crate) async fn hand_over(&self) {
        let releases = join_all(self.first.iter().map(Member::hand_over));
        self.tell_to_stop(&self.first);
        let mut is_in_time = !releases.await.contains(&false);
        let releases: Vec<_> = self.last.iter().map(Member::hand_over).collect();
        self.tell_to_stop(&self.last);
        // The packet path is the last of these, and serves until it is awaited.
        for release in releases {
            is_in_time &= release.await;
        }
        if !is_in_time {
            tracing::warn!("a part did not free its files and ports in time");
        }
    }

    fn tell_to_stop(&self, members: &[Member]) {
        self.draining.send_replace(true);
        for member in members {
            member.drain.send_replace(true);
        }
    }

    fn longest_grace(&self) -> Duration {
        self.first.iter().map(|member| member.part.grace()).fold(GRACE, Duration::max)
    }

    /// Stops one part while the others serve. Returns when it has ended, or when the others need the rest of the time `drain` to stop.
    pub(super) async fn stop_first(&self, part: &Arc<dyn Part>, drain: Duration) {
        let Some(member) = self.first.iter().find(|member| Arc::ptr_eq(&member.part, part)) else { return };
        self.tell_to_stop(std::slice::from_ref(member));
        _ = timeout(drain.saturating_sub(self.longest_grace()), member.alive.closed()).await;
    }

    /// Stops the parts. Their transfers may take the time `drain`.
    pub(super) async fn stop(&self, drain: Duration) {
        for (group, time) in [(&self.first, drain), (&self.last, self.longest_grace())] {
            self.tell_to_stop(group);
            let ended = group.iter().map(|member| member.wait(time, member.alive.closed()));
            if join_all(ended).await.contains(&false) {
                tracing::warn!(
                    "clients did not drain in time; see `drain_s` and `upgrade_drain_s` in [node]"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use node_budget::Budget;
    use node_part::metrics::Metrics;
    use node_part::status::Status;

    use super::*;
    use crate::status::Registry;

    /// A part that ends at once, with the result of its function.
    struct Ending(fn() -> Result<(), BoxError>);

    impl Part for Ending {
        fn serves(&self) -> Vec<String> {
            vec!["nothing".to_owned()]
        }

        fn status(&self, _: &mut Status) {}

        fn metrics(&self, _: &mut Metrics) {}

        fn run(self: Arc<Self>, _: Draining) -> BoxFuture<'static, Result<(), BoxError>> {
            async move { self.0() }.boxed()
        }
    }

    #[tokio::test]
    async fn a_part_that_fails_or_panics_is_a_fault_of_that_part_alone() {
        let registry =
            Registry::new("node".to_owned(), "0", Instant::now(), Budget::new(1 << 20), Default::default());
        let mut running = Running::default();
        let parts = [
            ("a", Ending(|| Err("no disk".into()))),
            ("b", Ending(|| panic!("bug"))),
            ("c", Ending(|| Ok(()))),
        ];
        for (name, part) in parts {
            let part: Arc<dyn Part> = Arc::new(part);
            registry.add(name, &part);
            running.spawn(name, part);
        }
        while let Some((name, error)) = running.failure().await {
            registry.set_ended(name, &error);
        }
        let parts = registry.describe();
        assert_eq!(Vec::from_iter(parts.iter().map(|part| part.runs)), [false, false, true]);
        assert_eq!(
            parts[0].lines(),
            ["a          not running", "  FAULT: it has ended: no disk; restart the node"]
        );
        assert!(parts[1].faults[0].contains("bug"), "{parts:?}");
    }
}
