//! The counters of one HTTP origin.

use std::collections::BTreeMap;
use std::sync::Arc;

use fabric_content::FetchedFrom;
use fabric_web::Outcome;
use node_budget::{Counter, Striped};
use node_part::metrics::Metrics;
use node_part::report::Traffic;
use parking_lot::Mutex;

use crate::responses::Responses;

#[derive(Default)]
pub(crate) struct OriginMetrics {
    requests: Striped<Mutex<BTreeMap<Outcome, u64>>>,
    responses: Arc<Responses>,
    /// Body bytes that other nodes have relayed to this node, and that this node has not cached.
    relayed_bytes: Counter,
}

impl OriginMetrics {
    pub(crate) fn new(responses: Arc<Responses>) -> Self {
        Self { responses, ..Self::default() }
    }

    /// Counts a request whose response headers are ready.
    pub(crate) fn count_request(&self, outcome: Outcome) {
        *self.requests.local().lock().entry(outcome).or_default() += 1;
    }

    /// Counts body bytes that are sent to a client. `from` is where the node got them.
    pub(crate) fn count_bytes(&self, from: FetchedFrom, bytes: usize) {
        self.responses.count_bytes(from, bytes);
    }

    /// Counts bytes of a body that another node has relayed, and that is not cached here.
    pub(crate) fn count_relayed(&self, bytes: usize) {
        self.relayed_bytes.add(bytes as u64);
    }

    /// Returns the number of requests for each outcome, summed over the counters of all threads.
    fn merged_requests(&self) -> BTreeMap<Outcome, u64> {
        let mut merged = BTreeMap::<Outcome, u64>::new();
        for stripe in self.requests.all() {
            for (outcome, count) in &*stripe.lock() {
                *merged.entry(*outcome).or_default() += count;
            }
        }
        merged
    }

    /// Adds this origin's counts to `traffic`: requests, cache bypasses by reason, and bytes that other nodes have relayed.
    pub(crate) fn add_to(&self, traffic: &mut Traffic) {
        traffic.peer_bytes += self.relayed_bytes.get();
        for (outcome, count) in self.merged_requests() {
            traffic.requests += count;
            if let Outcome::Bypass(reason) = outcome {
                *traffic.bypasses.entry(reason.name().to_owned()).or_default() += count;
            }
        }
    }

    pub(crate) fn collect(&self, origin: &str, metrics: &mut Metrics) {
        for (outcome, count) in self.merged_requests() {
            let reason = outcome.reason().map_or("", |reason| reason.name());
            let labels = [("origin", origin), ("outcome", outcome.name()), ("reason", reason)];
            let help = "Requests for an HTTP origin, by what the cache did and why.";
            metrics.counter("smartswitch_content_requests_total", help, &labels, count);
        }
    }
}
