//! How long servers take to answer: a histogram for each server and thread.
//!
//! A quantile is only as exact as its bucket, so buckets are narrow: each upper bound is at most 25 % above the previous one. The pool's
//! reply timeout is also a bound, so that a reply within the timeout never appears to have exceeded it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use memcached_bridge::hashing::MemberIndex;

/// The upper bound of the first bucket, in microseconds.
const FIRST_US: u64 = 50;
/// The histogram covers latencies up to at least this many microseconds, or up to the reply timeout if that is longer.
const LEAST_RANGE_US: u64 = 1_638_400;
/// The bucket bounds between a time and its double, in eighths of that time: 1, 1.25, 1.5 and 1.75 times.
const STEPS: [u64; 4] = [8, 10, 12, 14];

/// One thread's latency histograms for the servers of a pool.
#[derive(Debug)]
pub struct Latencies {
    ends_us: Arc<[u64]>,
    servers: Box<[Counts]>,
}

#[derive(Debug)]
struct Counts {
    buckets: Box<[AtomicU64]>,
    sum_us: AtomicU64,
}

/// A histogram of reply latencies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Latency {
    /// The upper bound of each bucket, in microseconds. `requests` has one more bucket, which is unbounded.
    pub ends_us: Vec<u64>,
    /// Requests in each bucket.
    pub requests: Vec<u64>,
    /// The sum of all times, in microseconds.
    pub sum_us: u64,
}

/// Returns the upper bounds of the histogram's buckets, in microseconds. One of them is `reply_timeout`.
pub(crate) fn ends(reply_timeout: Duration) -> Arc<[u64]> {
    let timeout = reply_timeout.as_micros() as u64;
    let doubled = std::iter::successors(Some(FIRST_US), |start| Some(2 * start));
    let steps = doubled.flat_map(|start| STEPS.map(|step| start * step / 8));
    let mut ends: Vec<u64> = steps.take_while(|end| *end <= timeout.max(LEAST_RANGE_US)).collect();
    if let Err(place) = ends.binary_search(&timeout) {
        ends.insert(place, timeout);
    }
    ends.into()
}

impl Latencies {
    pub(crate) fn new(servers: usize, ends_us: Arc<[u64]>) -> Self {
        let counts = |_| Counts {
            buckets: (0..=ends_us.len()).map(|_| AtomicU64::new(0)).collect(),
            sum_us: AtomicU64::new(0),
        };
        Self { servers: (0..servers).map(counts).collect(), ends_us }
    }

    /// Returns the histogram of each server, in the order of the servers.
    pub fn read(&self) -> impl Iterator<Item = Latency> + '_ {
        self.servers.iter().map(|counts| Latency {
            ends_us: self.ends_us.to_vec(),
            requests: counts.buckets.iter().map(|count| count.load(Ordering::Relaxed)).collect(),
            sum_us: counts.sum_us.load(Ordering::Relaxed),
        })
    }

    /// Records the latency of one reply. Only one thread writes these counters, so they need no atomic addition.
    #[inline]
    pub(crate) fn took(&self, server: MemberIndex, time: Duration) {
        let us = time.as_micros() as u64;
        let counts = &self.servers[usize::from(server.0)];
        let add = |counter: &AtomicU64, count| {
            counter.store(counter.load(Ordering::Relaxed) + count, Ordering::Relaxed);
        };
        add(&counts.buckets[self.ends_us.partition_point(|end| *end < us)], 1);
        add(&counts.sum_us, us);
    }
}

impl Latency {
    /// Adds the requests of another histogram with the same buckets.
    pub fn add(&mut self, other: &Latency) {
        if self.ends_us.is_empty() {
            return self.clone_from(other);
        }
        debug_assert_eq!(self.ends_us, other.ends_us);
        self.requests.iter_mut().zip(&other.requests).for_each(|(sum, count)| *sum += count);
        self.sum_us += other.sum_us;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_is_narrow_and_ends_at_the_reply_timeout() {
        for timeout_ms in [1, 200, 1000, 5000, 600_000] {
            let timeout = Duration::from_millis(timeout_ms);
            for us in [60, 450, 7_000, 99_000, 199_000, 450_000, 999_000, 4_999_000, 599_000_000] {
                let time = Duration::from_micros(us);
                if time > timeout {
                    continue;
                }
                let latencies = Latencies::new(1, ends(timeout));
                latencies.took(MemberIndex(0), time);
                let latency = latencies.read().next().unwrap();
                let bucket = latency.requests.iter().position(|count| *count == 1).unwrap();
                let (start, end) = (latency.ends_us[bucket - 1], latency.ends_us[bucket]);
                assert!(start < us && us <= end && 4 * end <= 5 * start, "{time:?} is from {start} to {end}");
                assert!(end <= timeout.as_micros() as u64, "{end} is beyond {timeout:?}");
            }
        }
    }

    #[test]
    fn ends_of_the_first_releases_stay() {
        let ends = ends(Duration::from_secs(1));
        let first = (0..12).map(|doublings| 50 << doublings).chain([409_600, 1_638_400]);
        assert!(first.into_iter().all(|end| ends.contains(&end)), "{ends:?}");
    }

    #[test]
    fn histograms_add_up() {
        let mut sum = Latency::default();
        for us in [60, 450, 700_000_000] {
            let latencies = Latencies::new(2, ends(Duration::from_secs(1)));
            latencies.took(MemberIndex(1), Duration::from_micros(us));
            latencies.read().for_each(|latency| sum.add(&latency));
        }
        assert_eq!((sum.requests.iter().sum::<u64>(), sum.requests.last()), (3, Some(&1)));
        assert_eq!(sum.sum_us, 700_000_510);
    }
}
