//! Counters of the part, and of each topic and view.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use stream::ranges::Amount;

use crate::cluster::lock;

/// How long the slowest reader of a partition counts for its lag after it has read.
const RECENT: Duration = Duration::from_secs(10);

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
    /// Bytes of records that other nodes got.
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
    failure: Mutex<Option<String>>,
    undecodable: Mutex<Option<String>>,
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
    /// The last reason why a view could not decode a value.
    pub(crate) undecodable: Option<String>,
}

impl Counts {
    /// Returns the counters of a topic or view.
    pub(crate) fn topic(&self, topic: &str) -> Arc<Flow> {
        let mut topics = lock(&self.topics);
        match topics.get(topic) {
            Some(flow) => Arc::clone(flow),
            None => Arc::clone(topics.entry(topic.to_owned()).or_default()),
        }
    }

    /// Notes why consumers of a topic or view get no records, or that they do. Views of other nodes have no name.
    pub(crate) fn note_failure(&self, topic: &str, failure: Option<String>) {
        if !topic.is_empty()
            && std::mem::replace(&mut *lock(&self.topic(topic).failure), failure.clone()) != failure
            && let Some(error) = failure
        {
            tracing::error!(topic, error, "consumers get no records");
        }
    }

    /// Notes why a view could not decode a value. The log gets the first reason.
    pub(crate) fn note_undecodable(&self, view: &str, reason: String) {
        if !view.is_empty() && lock(&self.topic(view).undecodable).replace(reason.clone()).is_none() {
            tracing::warn!(view, reason, "a view leaves out values that it cannot decode");
        }
    }

    pub(crate) fn topics(&self) -> Vec<TopicStatus> {
        let topics = lock(&self.topics);
        topics.iter().map(|(topic, flow)| flow.status(topic)).collect()
    }
}

impl Flow {
    /// Counts an answer: what the consumer would have read, and what it got. Records end a failure.
    pub(crate) fn add(&self, read: Amount, sent: Amount) {
        if sent.bytes > 0 {
            *lock(&self.failure) = None;
        }
        self.records_in.add(read.records);
        self.bytes_in.add(read.bytes);
        self.records_out.add(sent.records);
        self.bytes_out.add(sent.bytes);
    }

    /// Notes how far a reader is from the end of a partition.
    pub(crate) fn note_lag(&self, partition: i32, lag: i64) {
        let (mut lags, now) = (lock(&self.lags), Instant::now());
        let known = lags.entry(partition).or_insert((lag, now));
        if lag >= known.0 || now.duration_since(known.1) > RECENT {
            *known = (lag, now);
        }
    }

    fn status(&self, topic: &str) -> TopicStatus {
        TopicStatus {
            topic: topic.to_owned(),
            source: None,
            records_in: self.records_in.get(),
            bytes_in: self.bytes_in.get(),
            records_out: self.records_out.get(),
            bytes_out: self.bytes_out.get(),
            lag: lock(&self.lags).values().map(|(lag, _)| lag.max(&0)).sum(),
            failure: lock(&self.failure).clone(),
            undecodable: lock(&self.undecodable).clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_reader_counts() {
        let flow = Flow::default();
        [(0, 5), (0, 70), (0, 3), (1, 2)]
            .into_iter()
            .for_each(|(partition, lag)| flow.note_lag(partition, lag));
        assert_eq!(flow.status("clicks").lag, 72);
    }
}
