//! Counts what the clients of each origin have got, and how long they have waited. Folders and HTTP origins count alike.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use fabric_content::FetchedFrom;
use fabric_web::Outcome;
use node_budget::Counter;
use node_part::ending::Endings;
use node_part::metrics::{Histogram, Metrics};
use parking_lot::RwLock;

use crate::http::origin_client::recent::Recent;

/// An origin is named in the status after so many failed requests in a row. Hits between them do not count.
const MAX_FAILURES: u32 = 3;
/// The values of the label `from`.
const SOURCES: [&str; 4] = ["memory", "disk", "nodes", "origin"];
/// The values of the label `outcome`. A request for a folder has none, and neither has one whose client has given up.
const OUTCOMES: [&str; 7] = ["hit", "revalidated", "partial", "stale", "miss", "bypass", ""];

/// The responses of one origin.
#[derive(Default)]
pub(crate) struct Responses {
    /// The name of the origin. Empty for the requests that belong to none.
    pub(crate) origin: String,
    pub(crate) endings: Endings,
    /// The time until the headers, in the order of [`OUTCOMES`].
    waits: [Histogram; OUTCOMES.len()],
    /// The time until the last byte.
    pub(crate) durations: Histogram,
    /// The bytes of bodies, in the order of [`SOURCES`].
    bytes: [Counter; SOURCES.len()],
    /// Failed requests since the last one for which the origin has worked.
    failures: AtomicU32,
    failing: Recent,
}

impl Responses {
    /// Counts the time that a client has waited for the headers.
    pub(crate) fn count_wait(&self, outcome: Option<Outcome>, wait: Duration) {
        let [hit, revalidated, partial, stale, miss, bypass, none] = &self.waits;
        let waits = match outcome {
            Some(Outcome::Hit) => hit,
            Some(Outcome::Revalidated) => revalidated,
            Some(Outcome::Partial) => partial,
            Some(Outcome::Stale(_)) => stale,
            Some(Outcome::Miss(_)) => miss,
            Some(Outcome::Bypass(_)) => bypass,
            None => none,
        };
        waits.observe(wait);
    }

    /// Counts bytes of a body that a client gets.
    pub(crate) fn count_bytes(&self, from: FetchedFrom, bytes: usize) {
        let [memory, disk, nodes, origin] = &self.bytes;
        let counter = match from {
            FetchedFrom::Memory => memory,
            FetchedFrom::Disk => disk,
            FetchedFrom::Node(_) => nodes,
            FetchedFrom::Origin => origin,
        };
        counter.add(bytes as u64);
    }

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
        let origin = ("origin", self.origin.as_str());
        let labels = [origin];
        let help = "Requests of clients for a folder or an HTTP origin, by how they ended.";
        self.endings.collect(metrics, "smartswitch_content_responses_total", help, &labels);
        for (outcome, waits) in OUTCOMES.into_iter().zip(&self.waits) {
            let help =
                "Time that clients waited for the headers, also if they gave up. Uploads are left out.";
            waits.collect(metrics, "smartswitch_content_wait_seconds", help, &[origin, ("outcome", outcome)]);
        }
        let help = "Time from a request to the last byte of its response, or to its client's leaving.";
        self.durations.collect(metrics, "smartswitch_content_response_seconds", help, &labels);
        for (source, bytes) in SOURCES.into_iter().zip(&self.bytes) {
            let help = "Bytes of bodies that clients of a folder or an HTTP origin got, by their source.";
            let labels = [origin, ("from", source)];
            metrics.counter("smartswitch_content_served_bytes_total", help, &labels, bytes.get());
        }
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

    /// Returns the bytes of bodies that all clients got.
    pub(crate) fn served_bytes(&self) -> u64 {
        self.0.read().values().flat_map(|responses| &responses.bytes).map(Counter::get).sum()
    }

    /// Names the origins whose requests have recently kept failing.
    pub(crate) fn notes(&self) -> Vec<String> {
        self.0.read().values().filter_map(|responses| responses.failing.last()).collect()
    }

    pub(crate) fn collect(&self, metrics: &mut Metrics) {
        self.0.read().values().for_each(|responses| responses.collect(metrics));
    }
}
