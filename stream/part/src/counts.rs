//! Counters of the part, and of each topic and view.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use stream::ranges::{Amount, Failures};

/// How long the slowest reader of a partition counts for its lag after it has read.
const RECENT: Duration = Duration::from_secs(10);
/// How often the log tells that a view cannot evaluate records.
const REMINDER: Duration = Duration::from_secs(600);

/// A counter.
#[derive(Debug, Default)]
pub(crate) struct Count(AtomicU64);

impl Count {
    pub(crate) fn add(&self, more: u64) {
        self.0.fetch_add(more, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Default)]
pub(crate) struct Counts {
    /// Bytes of records that brokers sent.
    pub(crate) broker_bytes: Count,
    /// Bytes of records that other nodes sent.
    pub(crate) node_bytes: Count,
    /// Bytes of records sent to peers.
    pub(crate) given_bytes: Count,
    /// Batches that views lack because they cannot be read.
    pub(crate) unreadable_batches: Count,
    /// Reads that brokers delayed because of a quota.
    pub(crate) throttled_reads: Count,
    /// One for each topic and view that is read. Only topics that exist get here.
    topics: Mutex<BTreeMap<String, Arc<Flow>>>,
}

/// What consumers read of a topic or a view.
#[derive(Default)]
pub(crate) struct Flow {
    records_in: Count,
    bytes_in: Count,
    records_out: Count,
    bytes_out: Count,
    /// By partition: records between a reader and the end, and when that was.
    lags: Mutex<HashMap<i32, (i64, Instant)>>,
    /// The reason why consumers get no records, and when a consumer last met it.
    failure: Mutex<Option<(String, Instant)>>,
    /// By partition: the record at which the view stops, and when a consumer last met it.
    stops: Mutex<BTreeMap<i32, (String, Instant)>>,
    records_failed: Count,
    /// The last reason why a record could not be evaluated, and when one was logged.
    reason: Mutex<Option<(Arc<str>, Instant)>>,
}

/// A topic or a view in the status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TopicStatus {
    pub(crate) topic: String,
    /// The topic with the records, if this is a view.
    pub(crate) source: Option<String>,
    /// What consumers would have read without the node.
    pub(crate) records_in: u64,
    pub(crate) bytes_in: u64,
    /// What they got.
    pub(crate) records_out: u64,
    pub(crate) bytes_out: u64,
    /// Records between the slowest reader and the end, over all partitions.
    pub(crate) lag: i64,
    /// The reason why consumers get no records.
    pub(crate) failure: Option<String>,
    /// Records of `records_in` that a view could not decode or evaluate.
    #[serde(default)]
    pub(crate) records_failed: u64,
    /// The reason for the last of them.
    pub(crate) undecodable: Option<String>,
}

impl Counts {
    /// Returns the counters of a topic or view.
    pub(crate) fn topic(&self, topic: &str) -> Arc<Flow> {
        let mut topics = self.topics.lock();
        match topics.get(topic) {
            Some(flow) => Arc::clone(flow),
            None => Arc::clone(topics.entry(topic.to_owned()).or_default()),
        }
    }

    /// Notes why consumers of a topic or view get no records, or that they do. Views of other nodes have no name.
    pub(crate) fn note_failure(&self, topic: &str, failure: Option<String>) {
        if topic.is_empty() {
            return;
        }
        let new = failure.clone().map(|failure| (failure, Instant::now()));
        let old = std::mem::replace(&mut *self.topic(topic).failure.lock(), new);
        if let Some(error) = failure
            && old.is_none_or(|(old, _)| old != error)
        {
            tracing::error!(topic, error, "consumers get no records");
        }
    }

    /// Notes that a view stops at a record of a partition.
    pub(crate) fn note_stop(&self, view: &str, partition: i32, error: String) {
        if view.is_empty() {
            return;
        }
        let old = self.topic(view).stops.lock().insert(partition, (error.clone(), Instant::now()));
        if old.is_none_or(|(old, _)| old != error) {
            tracing::error!(view, error, "consumers get no further records");
        }
    }

    /// Returns the bytes of records that consumers got, over all topics and views.
    pub(crate) fn served_bytes(&self) -> u64 {
        self.topics.lock().values().map(|flow| flow.bytes_out.get()).sum()
    }

    /// Returns the topics and views at which consumers are stuck now, each with the reason.
    pub(crate) fn obstacles(&self) -> BTreeMap<String, String> {
        let topics = self.topics.lock();
        topics.iter().filter_map(|(topic, flow)| Some((topic.clone(), flow.obstacle()?))).collect()
    }

    pub(crate) fn topics(&self) -> Vec<TopicStatus> {
        let topics = self.topics.lock();
        topics.iter().map(|(topic, flow)| flow.status(topic)).collect()
    }
}

impl Flow {
    /// Counts an answer: what the consumer would have read, and what it got. Records end a failure.
    pub(crate) fn add(&self, read: Amount, sent: Amount) {
        if sent.bytes > 0 {
            *self.failure.lock() = None;
        }
        self.records_in.add(read.records);
        self.bytes_in.add(read.bytes);
        self.records_out.add(sent.records);
        self.bytes_out.add(sent.bytes);
    }

    /// Counts records that a view could not evaluate.
    pub(crate) fn add_failures(&self, view: &str, failures: &Failures) {
        let Some(reason) = &failures.reason else { return };
        self.records_failed.add(failures.records);
        let mut last = self.reason.lock();
        let logged = last.as_ref().map(|(_, logged)| *logged).filter(|logged| logged.elapsed() < REMINDER);
        if logged.is_none() {
            let records = self.records_failed.get();
            tracing::warn!(
                view,
                records,
                reason = &**reason,
                "a view cannot evaluate `where` for some records"
            );
        }
        *last = Some((Arc::clone(reason), logged.unwrap_or_else(Instant::now)));
    }

    /// Notes how far a reader is from the end of a partition.
    pub(crate) fn note_lag(&self, partition: i32, lag: i64) {
        let (mut lags, now) = (self.lags.lock(), Instant::now());
        let known = lags.entry(partition).or_insert((lag, now));
        if lag >= known.0 || now.duration_since(known.1) > RECENT {
            *known = (lag, now);
        }
    }

    /// Returns the failure or the stop that a consumer has met recently.
    fn obstacle(&self) -> Option<String> {
        let failure = self.failure.lock().clone();
        let stops = self.stops.lock();
        let recent = failure.iter().chain(stops.values()).find(|(_, met)| met.elapsed() < RECENT);
        recent.map(|(reason, _)| reason.clone())
    }

    fn status(&self, topic: &str) -> TopicStatus {
        let failure = self.failure.lock().clone();
        TopicStatus {
            topic: topic.to_owned(),
            source: None,
            records_in: self.records_in.get(),
            bytes_in: self.bytes_in.get(),
            records_out: self.records_out.get(),
            bytes_out: self.bytes_out.get(),
            lag: self.lags.lock().values().map(|(lag, _)| lag.max(&0)).sum(),
            failure: failure.map(|(reason, _)| reason).or_else(|| self.obstacle()),
            records_failed: self.records_failed.get(),
            undecodable: self.reason.lock().as_ref().map(|(reason, _)| reason.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_all_topics_add_up() {
        let (counts, amount) = (Counts::default(), |bytes| Amount { records: 1, bytes });
        for (topic, bytes) in [("clicks", 5), ("clicks", 0), ("errors", 2)] {
            counts.topic(topic).add(amount(9), amount(bytes));
        }
        assert_eq!(counts.served_bytes(), 7);
    }

    #[test]
    fn a_failure_is_an_obstacle_while_consumers_meet_it() {
        let counts = Counts::default();
        for topic in ["read", "abandoned", "stuck"] {
            counts.note_failure(topic, Some("no schema".to_owned()));
        }
        let amount = Amount { records: 1, bytes: 1 };
        counts.topic("read").add(amount, amount);
        counts.topic("abandoned").failure.lock().as_mut().unwrap().1 -= RECENT;
        assert_eq!(Vec::from_iter(counts.obstacles().into_keys()), ["stuck"]);
    }

    #[test]
    fn the_slowest_reader_counts() {
        let flow = Flow::default();
        [(0, 5), (0, 70), (0, 3), (1, 2)]
            .into_iter()
            .for_each(|(partition, lag)| flow.note_lag(partition, lag));
        assert_eq!(flow.status("clicks").lag, 72);
    }
}
