//! The counters of one HTTP origin.

use std::collections::BTreeMap;
use std::time::Duration;

use fabric_content::FetchedFrom;
use fabric_web::Outcome;
use node_budget::{Counter, Striped};
use node_part::metrics::{Buckets, Metrics};
use node_part::report::Traffic;
use parking_lot::Mutex;

const SOURCES: [&str; 4] = ["memory", "disk", "nodes", "origin"];

#[derive(Default)]
pub(crate) struct OriginMetrics {
    requests: Striped<Mutex<BTreeMap<Outcome, Buckets>>>,
    /// In the order of [`SOURCES`].
    bytes: [Counter; SOURCES.len()],
    /// Bytes that other nodes relayed, and that were not cached here.
    relayed_bytes: Counter,
}

impl OriginMetrics {
    /// Counts a request whose response headers are ready after `latency`.
    pub(crate) fn count_request(&self, outcome: Outcome, latency: Duration) {
        self.requests.local().lock().entry(outcome).or_default().observe(latency);
    }

    /// Counts bytes of a body that a client gets.
    pub(crate) fn count_bytes(&self, from: FetchedFrom, bytes: usize) {
        let source = match from {
            FetchedFrom::Memory => 0,
            FetchedFrom::Disk => 1,
            FetchedFrom::Node(_) => 2,
            FetchedFrom::Origin => 3,
        };
        self.bytes[source].add(bytes as u64);
    }

    /// Counts bytes of a body that another node has relayed, and that is not cached here.
    pub(crate) fn count_relayed(&self, bytes: usize) {
        self.relayed_bytes.add(bytes as u64);
    }

    /// Returns the requests of all threads.
    fn merged_requests(&self) -> BTreeMap<Outcome, Buckets> {
        let mut merged = BTreeMap::<Outcome, Buckets>::new();
        for stripe in self.requests.all() {
            for (outcome, latencies) in &*stripe.lock() {
                merged.entry(*outcome).or_default().merge(latencies);
            }
        }
        merged
    }

    /// Adds the requests, the bypasses, and the bytes that clients got.
    pub(crate) fn add_to(&self, traffic: &mut Traffic) {
        traffic.served_bytes += self.bytes.iter().map(Counter::get).sum::<u64>();
        traffic.peer_bytes += self.relayed_bytes.get();
        for (outcome, latencies) in self.merged_requests() {
            let count = latencies.count();
            traffic.requests += count;
            if let Outcome::Bypass(reason) = outcome {
                *traffic.bypasses.entry(reason.name().to_owned()).or_default() += count;
            }
        }
    }

    pub(crate) fn collect(&self, origin: &str, metrics: &mut Metrics) {
        for (source, bytes) in SOURCES.into_iter().zip(&self.bytes) {
            let help = "Bytes of bodies that clients of an HTTP origin got, by their source.";
            let labels = [("origin", origin), ("from", source)];
            metrics.counter("smartswitch_content_served_bytes_total", help, &labels, bytes.get());
        }
        let mut by_outcome = BTreeMap::<&str, Buckets>::new();
        for (outcome, latencies) in self.merged_requests() {
            let reason = outcome.reason().map_or("", |reason| reason.name());
            let labels = [("origin", origin), ("outcome", outcome.name()), ("reason", reason)];
            let help = "Requests for an HTTP origin, by what the cache did and why.";
            metrics.counter("smartswitch_content_requests_total", help, &labels, latencies.count());
            by_outcome.entry(outcome.name()).or_default().merge(&latencies);
        }
        for (outcome, latencies) in by_outcome {
            let help = "Latency of requests for an HTTP origin, up to the headers of the response.";
            let labels = [("origin", origin), ("outcome", outcome)];
            latencies.collect(metrics, "smartswitch_content_request_seconds", help, &labels);
        }
    }
}
