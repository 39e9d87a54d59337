//! Counts what the clients of each origin have got, and how long they have waited. Folders and HTTP origins count alike.

mod failures;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use fabric_content::FetchedFrom;
use fabric_web::Outcome;
use node_budget::Counter;
use node_part::ending::Endings;
use node_part::metrics::{Histogram, Metrics};
use node_part::report::{Traffic, Upstream};
use parking_lot::RwLock;

use failures::Failures;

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
    pub(crate) failures: Failures,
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

    /// Notes a request for which the origin has failed. `symptom` says what its client has got.
    pub(crate) fn note_failure(&self, symptom: impl FnOnce() -> String) {
        if self.origin.is_empty() {
            return;
        }
        self.failures.note_failure(|| {
            format!(
                "requests for origin {} keep failing: {}; check that origin, and the node's route to it",
                self.origin,
                symptom()
            )
        });
    }

    /// Notes that requests wait for the origin, and that it has answered none for this time.
    pub(crate) fn note_hang(&self, silence: Duration) {
        self.failures.note_problem(format!(
            "origin {} hangs: it has answered no request for {} s; check its load, and the node's route to it",
            self.origin,
            silence.as_secs()
        ));
    }

    fn upstream(&self) -> Upstream {
        let [memory, disk, peer_bytes, origin_bytes] = self.bytes.each_ref().map(Counter::get);
        let served_bytes = memory + disk + peer_bytes + origin_bytes;
        let mut traffic = Traffic { served_bytes, peer_bytes, origin_bytes, ..self.endings.traffic() };
        self.waits.iter().for_each(|waits| traffic.waits.add(&waits.waits()));
        Upstream {
            kind: "origin".to_owned(),
            name: self.origin.clone(),
            traffic,
            problem: self.failures.problem(),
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

    /// Returns the traffic and the problem of each origin. The requests that belong to no origin have an empty name.
    pub(crate) fn upstreams(&self) -> Vec<Upstream> {
        self.0.read().values().map(|responses| responses.upstream()).collect()
    }

    /// Names the origins whose requests keep failing.
    pub(crate) fn notes(&self) -> Vec<String> {
        self.0.read().values().filter_map(|responses| responses.failures.problem()).collect()
    }

    pub(crate) fn collect(&self, metrics: &mut Metrics) {
        self.0.read().values().for_each(|responses| responses.collect(metrics));
    }
}
