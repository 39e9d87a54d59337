//! Histograms of the times that clients wait.

use std::time::Duration;

use node_budget::Striped;
use parking_lot::Mutex;

use super::Metrics;
use crate::report::Waits;

/// The upper bounds of the buckets, in seconds.
pub const WAIT_BOUNDS: [f64; 9] = [0.001, 0.005, 0.025, 0.1, 0.25, 1.0, 2.5, 10.0, 60.0];

/// Counts of durations, for an owner that has a lock of its own.
#[derive(Clone, Debug, Default)]
pub struct Buckets {
    counts: [u64; WAIT_BOUNDS.len() + 1],
    seconds: f64,
}

impl Buckets {
    /// Counts a duration.
    pub fn observe(&mut self, duration: Duration) {
        let seconds = duration.as_secs_f64();
        self.counts[WAIT_BOUNDS.partition_point(|bound| *bound < seconds)] += 1;
        self.seconds += seconds;
    }

    /// Adds the counts of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.counts.iter_mut().zip(other.counts).for_each(|(sum, count)| *sum += count);
        self.seconds += other.seconds;
    }

    /// Returns the number of durations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Adds the buckets to `metrics`, as the histogram `name`.
    pub fn collect(&self, metrics: &mut Metrics, name: &str, help: &str, labels: &[(&str, &str)]) {
        metrics.histogram(name, help, labels, &WAIT_BOUNDS, &self.counts, self.seconds);
    }
}

/// Counts of durations. Threads add to it without waiting for each other.
#[derive(Debug, Default)]
pub struct Histogram(Striped<Mutex<Buckets>>);

impl Histogram {
    /// Counts a duration.
    pub fn observe(&self, duration: Duration) {
        self.0.local().lock().observe(duration);
    }

    /// Adds the histogram to `metrics`.
    pub fn collect(&self, metrics: &mut Metrics, name: &str, help: &str, labels: &[(&str, &str)]) {
        self.merged().collect(metrics, name, help, labels);
    }

    /// Returns the histogram for a [report](crate::report).
    pub fn waits(&self) -> Waits {
        let Buckets { counts, seconds } = self.merged();
        Waits { counts, sum_us: (seconds * 1e6) as u64 }
    }

    fn merged(&self) -> Buckets {
        let mut merged = Buckets::default();
        self.0.all().for_each(|stripe| merged.merge(&stripe.lock()));
        merged
    }
}
