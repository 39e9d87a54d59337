//! Decides when to retry a request. No I/O, no clock.
//!
//! A silent server may be dead, distant or overloaded, and the client cannot tell which. So it soon asks
//! another server, but still accepts the late answer. It repeats a request to the same server only after
//! intervals that double. All delays have jitter, so that clients that failed together do not retry together.

use std::collections::BTreeMap;
use std::time::Duration;

use naming::NodeId;
use tokio::time::Instant;

use super::Settings;

/// The shortest and the longest backoff before a request is retried.
pub(super) const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// The limit for servers whose latency is remembered.
const MAX_SERVERS: usize = 1 << 12;

/// The latencies of servers, and the source of jitter. All requests of a client share them.
#[derive(Debug)]
pub(crate) struct Pacing {
    try_timeout: Duration,
    timeout: Duration,
    latencies: BTreeMap<NodeId, Duration>,
    random: fastrand::Rng,
}

impl Pacing {
    pub(super) fn new(settings: &Settings) -> Self {
        let Settings { try_timeout, timeout, seed, .. } = *settings;
        Self { try_timeout, timeout, latencies: BTreeMap::new(), random: fastrand::Rng::with_seed(seed) }
    }

    /// The pause after failures that have lasted for `failing`. Pauses grow exponentially.
    pub(crate) fn backoff(&mut self, failing: Duration) -> Duration {
        (failing / 2).clamp(MIN_PAUSE, MAX_PAUSE).mul_f64(1.0 - self.random.f64() / 2.0)
    }

    /// The time within which a server is expected to answer.
    pub(super) fn expected(&self, server: NodeId) -> Duration {
        let latency = self.latencies.get(&server).copied().unwrap_or_default();
        (2 * latency).min(self.timeout).max(self.try_timeout)
    }

    /// Records the latency of an answer. The estimate rises at once and falls gradually.
    pub(super) fn record(&mut self, server: NodeId, latency: Duration) {
        if self.latencies.len() >= MAX_SERVERS && !self.latencies.contains_key(&server) {
            self.latencies.pop_last();
        }
        let estimate = self.latencies.entry(server).or_default();
        *estimate = latency.max((*estimate + latency) / 2);
    }
}

/// The unanswered tries of one request.
#[derive(Debug, Default)]
pub(super) struct Tries(BTreeMap<NodeId, Try>);

#[derive(Debug)]
struct Try {
    sent: Instant,
    /// The time until the retry, without jitter.
    interval: Duration,
    retry: Instant,
}

impl Tries {
    /// Whether the request may be sent to a server.
    pub(super) fn is_due(&self, server: NodeId, now: Instant) -> bool {
        self.0.get(&server).is_none_or(|open| open.retry <= now)
    }

    /// Records a try. Returns the time at which to ask another server.
    pub(super) fn sent(&mut self, server: NodeId, now: Instant, pacing: &mut Pacing) -> Instant {
        // A request has time for several servers, however slow they are.
        let timeout = pacing.expected(server).min(pacing.timeout / 4).max(pacing.try_timeout);
        let interval = 2 * self.0.get(&server).map_or(timeout, |open| open.interval);
        let retry = now + interval.mul_f64(1.0 + pacing.random.f64() / 2.0);
        self.0.insert(server, Try { sent: now, interval, retry });
        now + timeout
    }

    /// Records an answer. Returns the time since the last try at this server, if one was open.
    pub(super) fn answered(&mut self, server: NodeId, now: Instant) -> Option<Duration> {
        self.0.remove(&server).map(|open| now - open.sent)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn pacing(seed: u64) -> Pacing {
        Pacing::new(&Settings { seed, ..Settings::new([]) })
    }

    #[test]
    fn retries_to_a_silent_server_back_off_and_differ_between_clients() {
        let (server, start) = (NodeId::new(1).unwrap(), Instant::now());
        let schedule = |seed| {
            let (mut pacing, mut tries, mut sent) = (pacing(seed), Tries::default(), Vec::new());
            for ms in 0..10_000 {
                if tries.is_due(server, start + ms * MS) {
                    tries.sent(server, start + ms * MS, &mut pacing);
                    sent.push(ms);
                }
            }
            sent
        };
        let schedules: BTreeSet<Vec<u32>> = (0..20).map(schedule).collect();
        assert_eq!(schedules.len(), 20);
        assert!(schedules.iter().all(|sent| sent.len() == 5), "{schedules:?}");
    }

    #[test]
    fn the_timeout_follows_the_latency_of_each_server() {
        let (near, far, mut pacing) = (NodeId::new(1).unwrap(), NodeId::new(2).unwrap(), pacing(0));
        pacing.record(near, MS);
        pacing.record(far, 260 * MS);
        assert_eq!((pacing.expected(near), pacing.expected(far)), (200 * MS, 520 * MS));
        (0..2).for_each(|_| pacing.record(far, MS));
        assert_eq!(pacing.expected(far), 200 * MS);
    }
}
