//! What clients have sent and got. Parts fill these types from the counters that their metrics show.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::metrics::WAIT_BOUNDS;

/// The counters of one service or upstream. One that caches bytes counts bytes, and one that caches keys counts lookups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    /// Requests of clients, also those that failed.
    pub requests: u64,
    /// The requests that failed without their client's fault.
    pub failures: u64,
    /// How long the clients waited.
    pub waits: Waits,
    /// Keys that clients read.
    pub lookups: u64,
    /// The lookups that the node answered itself.
    pub hits: u64,
    /// Bytes that clients got.
    pub served_bytes: u64,
    /// The part of `served_bytes` that came from other nodes. HDFS and Kafka count it when they fetch it.
    pub peer_bytes: u64,
    /// The part of `served_bytes` that came from origins. HDFS and Kafka count it when they fetch it.
    pub origin_bytes: u64,
    /// Bytes that origins sent, also ahead of clients or for other nodes. It is 0 for a single origin.
    pub fetched_bytes: u64,
    /// Requests that bypassed the cache, by reason.
    pub bypasses: BTreeMap<String, u64>,
}

impl Traffic {
    /// Adds the counters of another node, service or upstream.
    pub fn add(&mut self, other: &Self) {
        add(&mut self.requests, other.requests);
        add(&mut self.failures, other.failures);
        add(&mut self.lookups, other.lookups);
        add(&mut self.hits, other.hits);
        add(&mut self.served_bytes, other.served_bytes);
        add(&mut self.peer_bytes, other.peer_bytes);
        add(&mut self.origin_bytes, other.origin_bytes);
        add(&mut self.fetched_bytes, other.fetched_bytes);
        self.waits.add(&other.waits);
        for (reason, count) in &other.bypasses {
            add(self.bypasses.entry(reason.clone()).or_default(), *count);
        }
    }

    /// Returns the bytes that clients got from the cache of this node or of a peer.
    pub fn hit_bytes(&self) -> u64 {
        self.served_bytes.saturating_sub(self.origin_bytes)
    }

    /// Returns the bytes that clients got from the cache of their own node.
    pub fn cache_bytes(&self) -> u64 {
        self.hit_bytes().saturating_sub(self.peer_bytes)
    }

    /// Returns the bytes that clients got beyond all that origins sent.
    pub fn spared_bytes(&self) -> u64 {
        self.served_bytes.saturating_sub(self.fetched_bytes.max(self.origin_bytes))
    }
}

/// A histogram of waiting times.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Waits {
    /// The number of waits up to each of [`WAIT_BOUNDS`], and then of all longer ones.
    pub counts: [u64; WAIT_BOUNDS.len() + 1],
    /// The sum of all waits in microseconds.
    pub sum_us: u64,
}

impl Waits {
    /// Adds the waits of another histogram.
    pub fn add(&mut self, other: &Self) {
        self.counts.iter_mut().zip(other.counts).for_each(|(sum, count)| add(sum, count));
        add(&mut self.sum_us, other.sum_us);
    }

    /// Returns the waits that this histogram has beyond an `earlier` state of it.
    pub fn since(&self, earlier: &Self) -> Self {
        Self {
            counts: std::array::from_fn(|index| self.counts[index].saturating_sub(earlier.counts[index])),
            sum_us: self.sum_us.saturating_sub(earlier.sum_us),
        }
    }

    /// Returns the mean wait, or `None` if there was no wait.
    pub fn mean(&self) -> Option<Duration> {
        let count = self.counts.into_iter().fold(0, u64::saturating_add);
        self.sum_us.checked_div(count).map(Duration::from_micros)
    }
}

fn add(sum: &mut u64, more: u64) {
    *sum = sum.saturating_add(more);
}
