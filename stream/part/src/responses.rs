//! Counts the requests of clients by their result, and measures how long the clients waited.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::messages::ApiKey;
use node_part::metrics::{Histogram, Metrics};
use node_part::report::Traffic;
use parking_lot::Mutex;

use crate::counts::Count;

/// Requests whose wait is measured. Many others block by design, such as `JoinGroup`, `SyncGroup` and `CreateTopics`.
const TIMED: [ApiKey; 10] = [
    ApiKey::ApiVersions,
    ApiKey::Fetch,
    ApiKey::FindCoordinator,
    ApiKey::Heartbeat,
    ApiKey::ListOffsets,
    ApiKey::Metadata,
    ApiKey::OffsetCommit,
    ApiKey::OffsetFetch,
    ApiKey::OffsetForLeaderEpoch,
    ApiKey::Produce,
];

/// The result of a request.
#[derive(Clone, Copy)]
pub(crate) enum Outcome {
    /// A response has begun. It may carry a refusal, such as that of an unknown topic.
    Complete,
    /// The node reached no broker, or could not read a partition that the client may read.
    Failed,
    /// The broker closed the connection. It does so when it stops, but also to refuse a client that has not logged in.
    Closed,
    /// The client left before the response, or was disconnected for an invalid request.
    Left,
}

/// The results and waits of all clients.
#[derive(Default)]
pub(crate) struct Responses {
    /// The index is an [`Outcome`].
    counts: [Count; 4],
    waits: Histogram,
}

impl Responses {
    pub(crate) fn count(&self, outcome: Outcome) {
        self.counts[outcome as usize].add(1);
    }

    /// Returns the number of requests and failures, and the waits.
    pub(crate) fn traffic(&self) -> Traffic {
        Traffic {
            requests: self.counts.iter().map(Count::get).sum(),
            failures: self.counts[Outcome::Failed as usize].get(),
            waits: self.waits.waits(),
            ..Traffic::default()
        }
    }

    pub(crate) fn collect(&self, metrics: &mut Metrics) {
        for (outcome, result) in [
            (Outcome::Complete, "complete"),
            (Outcome::Failed, "failed"),
            (Outcome::Closed, "closed"),
            (Outcome::Left, "left"),
        ] {
            let help =
                "Client requests by result: complete, failed, closed by the broker, or left by the client.";
            let count = self.counts[outcome as usize].get();
            metrics.counter("smartswitch_kafka_responses_total", help, &[("result", result)], count);
        }
        let help = "Time until a response began or the client left, beyond a fetch's `max_wait_ms`. \
                    Requests that block by design are left out.";
        self.waits.collect(metrics, "smartswitch_kafka_wait_seconds", help, &[]);
    }
}

/// A request that has no response yet.
struct Request {
    /// The time from which the client waits against its will. `None` if the wait is not measured.
    due: Option<Instant>,
    has_failed: bool,
}

/// The requests of one connection that have no response yet, oldest first. Kafka answers them in this order.
///
/// Requests that remain when this is dropped count as [`Outcome::Left`].
pub(crate) struct InFlight {
    responses: Arc<Responses>,
    requests: Mutex<VecDeque<Request>>,
}

impl InFlight {
    pub(crate) fn new(responses: Arc<Responses>) -> Self {
        Self { responses, requests: Mutex::default() }
    }

    /// Adds a request. `key` is `None` for an unknown API, and for a SASL token without a header.
    pub(crate) fn push(&self, key: Option<ApiKey>) {
        let mut requests = self.requests.lock();
        // A request behind one that blocks by design has to wait just as long.
        let is_blocked = requests.back().is_some_and(|previous| previous.due.is_none());
        let is_timed = !is_blocked && key.is_some_and(|key| TIMED.contains(&key));
        requests.push_back(Request { due: is_timed.then(Instant::now), has_failed: false });
    }

    /// Excludes the time of a long poll from the wait of the newest request.
    pub(crate) fn allow_wait(&self, wait: Duration) {
        if let Some(request) = self.requests.lock().back_mut() {
            request.due = request.due.map(|due| due + wait);
        }
    }

    /// Makes the newest request count as [`Outcome::Failed`], however it ends.
    pub(crate) fn fail_newest(&self) {
        if let Some(request) = self.requests.lock().back_mut() {
            request.has_failed = true;
        }
    }

    /// Counts the newest request, whose client wants no response (`acks=0`).
    pub(crate) fn complete_newest(&self) {
        if self.requests.lock().pop_back().is_some() {
            self.responses.count(Outcome::Complete);
        }
    }

    /// Counts the oldest request, whose response begins.
    pub(crate) fn complete_oldest(&self) {
        if let Some(request) = self.requests.lock().pop_front() {
            self.record(&request, Outcome::Complete);
        }
    }

    /// Counts all requests, because the connection has ended.
    pub(crate) fn end_all(&self, outcome: Outcome) {
        for request in self.requests.lock().drain(..) {
            self.record(&request, outcome);
        }
    }

    fn record(&self, request: &Request, outcome: Outcome) {
        if let Some(due) = request.due {
            self.responses.waits.observe(Instant::now().saturating_duration_since(due));
        }
        self.responses.count(if request.has_failed { Outcome::Failed } else { outcome });
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.end_all(Outcome::Left);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_samples(responses: &Responses, samples: &[&str]) {
        let mut metrics = Metrics::default();
        responses.collect(&mut metrics);
        let text = metrics.render();
        for sample in samples {
            assert!(text.contains(&format!("smartswitch_kafka_{sample}\n")), "no `{sample}` in: {text}");
        }
    }

    #[test]
    fn each_request_counts_once() {
        let responses = Arc::new(Responses::default());
        let in_flight = InFlight::new(Arc::clone(&responses));
        in_flight.push(Some(ApiKey::Metadata));
        in_flight.push(Some(ApiKey::Fetch));
        in_flight.fail_newest();
        in_flight.push(Some(ApiKey::Produce));
        in_flight.complete_newest();
        in_flight.complete_oldest();
        in_flight.complete_oldest();
        in_flight.push(Some(ApiKey::Heartbeat));
        drop(in_flight);
        let samples = [
            r#"responses_total{result="complete"} 2"#,
            r#"responses_total{result="failed"} 1"#,
            r#"responses_total{result="closed"} 0"#,
            r#"responses_total{result="left"} 1"#,
            "wait_seconds_count 3",
        ];
        assert_samples(&responses, &samples);
    }

    #[test]
    fn intended_waits_are_not_measured() {
        let responses = Arc::new(Responses::default());
        let in_flight = InFlight::new(Arc::clone(&responses));
        in_flight.push(Some(ApiKey::Fetch));
        in_flight.allow_wait(Duration::from_secs(3600));
        in_flight.push(Some(ApiKey::JoinGroup));
        in_flight.push(Some(ApiKey::Metadata));
        drop(in_flight);
        assert_samples(&responses, &["wait_seconds_count 1", "wait_seconds_sum 0"]);
    }
}
