//! The counters of one HTTP origin.

use std::collections::BTreeMap;
use std::sync::Arc;

use fabric_content::FetchedFrom;
use fabric_web::Outcome;
use node_budget::Striped;
use node_part::metrics::Metrics;
use parking_lot::Mutex;

use crate::responses::Responses;

#[derive(Default)]
pub(crate) struct OriginMetrics {
    requests: Striped<Mutex<BTreeMap<Outcome, u64>>>,
    responses: Arc<Responses>,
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

    /// Adds the requests that bypassed the cache to `bypasses`, by reason.
    pub(crate) fn add_bypasses(&self, bypasses: &mut BTreeMap<String, u64>) {
        for (outcome, count) in self.merged_requests() {
            if let Outcome::Bypass(reason) = outcome {
                *bypasses.entry(reason.name().to_owned()).or_default() += count;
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
