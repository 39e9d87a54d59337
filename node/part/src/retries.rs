//! Turns a background task that keeps failing into a fault. The log gets the first failure, and the status the lasting ones.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A task is a fault once it has kept failing for this long. An election or the restart of a server takes less.
const TOLERANCE: Duration = Duration::from_secs(10);
/// A failure is forgotten if it does not recur within this time, because nobody tries its task any more.
const TTL: Duration = Duration::from_secs(30);

/// The tasks of a part whose last attempt has failed, by their names.
#[derive(Debug, Default)]
pub struct Retries(Mutex<BTreeMap<String, Series>>);

/// Failures of one task without a success between them.
#[derive(Debug)]
struct Series {
    first: Instant,
    last: Instant,
    fault: String,
}

impl Retries {
    /// Records a failed attempt. `fault` has the form `problem; remedy`.
    pub fn fail(&self, task: &str, fault: String) {
        self.fail_at(task, fault, Instant::now());
    }

    /// Records a successful attempt, which ends the task's fault.
    pub fn succeed(&self, task: &str) {
        self.0.lock().remove(task);
    }

    /// Returns the last failure of each task that keeps failing.
    pub fn faults(&self) -> Vec<String> {
        self.faults_at(Instant::now())
    }

    fn fail_at(&self, task: &str, fault: String, now: Instant) {
        let mut tasks = self.0.lock();
        tasks.retain(|_, series| now - series.last < TTL);
        let first = tasks.get(task).map(|series| series.first);
        if first.is_none() {
            tracing::warn!("{fault}");
        }
        tasks.insert(task.to_owned(), Series { first: first.unwrap_or(now), last: now, fault });
    }

    fn faults_at(&self, now: Instant) -> Vec<String> {
        let is_lasting =
            |series: &&Series| series.last - series.first >= TOLERANCE && now - series.last < TTL;
        self.0.lock().values().filter(is_lasting).map(|series| series.fault.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_task_that_keeps_failing_is_a_fault() {
        let retries = Retries::default();
        let start = Instant::now();
        retries.fail_at("a", "first".into(), start);
        retries.fail_at("b", "once".into(), start);
        let later = start + TOLERANCE;
        assert!(retries.faults_at(later).is_empty());
        retries.fail_at("a", "second".into(), later);
        assert_eq!(retries.faults_at(later), ["second"]);
        assert!(retries.faults_at(later + TTL).is_empty(), "nobody tries the task any more");

        retries.succeed("a");
        retries.fail_at("a", "after a success".into(), later);
        retries.fail_at("b", "after a long pause".into(), start + TTL);
        assert!(retries.faults_at(start + TTL).is_empty());
    }
}
