//! Counts what the clients of each origin have got, and how long they have waited. Folders and HTTP origins count alike.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use node_budget::Counter;
use node_part::ending::Endings;
use node_part::metrics::{Histogram, Metrics};
use parking_lot::RwLock;

use crate::http::origin::recent::Recent;

/// An origin is named in the status after so many failed requests in a row. Hits between them do not count.
const MAX_FAILURES: u32 = 3;

/// The responses of one origin.
#[derive(Default)]
pub(crate) struct Responses {
    /// The name of the origin. Empty for the requests that belong to none.
    pub(crate) origin: String,
    pub(crate) endings: Endings,
    /// The time until the headers.
    pub(crate) waits: Histogram,
    /// The time until the last byte.
    pub(crate) durations: Histogram,
    pub(crate) bytes: Counter,
    /// Failed requests since the last one for which the origin has worked.
    failures: AtomicU32,
    failing: Recent,
}

impl Responses {
    /// Notes a request for which the origin has worked.
    pub(crate) fn note_success(&self) {
        // All threads would contend for a store.
        if self.failures.load(Ordering::Relaxed) > 0 {
            self.failures.store(0, Ordering::Relaxed);
        }
    }

    /// Notes a failed request. `symptom` says what its client has got.
    pub(crate) fn note_failure(&self, symptom: impl FnOnce() -> String) {
        let is_series = self.failures.fetch_add(1, Ordering::Relaxed) >= MAX_FAILURES - 1;
        if is_series && !self.origin.is_empty() {
            self.failing.note(format!(
                "requests for origin {} keep failing: {}; check that origin, and this node's route to it",
                self.origin,
                symptom()
            ));
        }
    }

    fn collect(&self, metrics: &mut Metrics) {
        let labels = [("origin", self.origin.as_str())];
        let help = "Requests of clients for a folder or an HTTP origin, by how they ended.";
        self.endings.collect(metrics, "smartswitch_content_responses_total", help, &labels);
        let help = "Time that clients waited for the headers, also if they gave up. Uploads are left out.";
        self.waits.collect(metrics, "smartswitch_content_wait_seconds", help, &labels);
        let help = "Time from a request to the last byte of its response, or to its client's leaving.";
        self.durations.collect(metrics, "smartswitch_content_response_seconds", help, &labels);
        let help = "Bytes of bodies that the clients of a folder or an HTTP origin got.";
        metrics.counter("smartswitch_content_response_bytes_total", help, &labels, self.bytes.get());
    }
}

/// The responses of all origins, by their names.
#[derive(Default)]
pub(crate) struct ResponseTable(RwLock<BTreeMap<String, Arc<Responses>>>);

impl ResponseTable {
    /// Returns the responses of an origin that has an entry.
    pub(crate) fn find(&self, origin: &str) -> Option<Arc<Responses>> {
        self.0.read().get(origin).cloned()
    }

    /// Returns the responses of an origin that exists. Its entry stays, so a client's word must not create one.
    pub(crate) fn entry(&self, origin: &str) -> Arc<Responses> {
        self.find(origin).unwrap_or_else(|| {
            let new = || Arc::new(Responses { origin: origin.to_owned(), ..Responses::default() });
            Arc::clone(self.0.write().entry(origin.to_owned()).or_insert_with(new))
        })
    }

    /// Names the origins whose requests have recently kept failing.
    pub(crate) fn notes(&self) -> Vec<String> {
        self.0.read().values().filter_map(|responses| responses.failing.last()).collect()
    }

    pub(crate) fn collect(&self, metrics: &mut Metrics) {
        self.0.read().values().for_each(|responses| responses.collect(metrics));
    }
}
