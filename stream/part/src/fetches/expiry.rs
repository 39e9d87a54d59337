//! Forgets records that the brokers do not have any more.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::timeout;

use super::{Ends, Fetches, PATIENCE};
use crate::offsets::End;
use crate::registry::Registry;

/// How long records are kept at most. Compaction removes records in the middle of a log, and tells nobody.
const MAX_AGE: Duration = Duration::from_secs(600);
/// Time within which each node notices a broker's restart. Until then, a peer can hand back the records that this node has forgotten.
const PEERS_NOTICE: Duration = Duration::from_secs(10);

impl Fetches {
    /// Asks where the logs begin, and forgets what is before. Also forgets topics that are gone, and old records.
    pub(crate) async fn expire(&self) {
        self.advice.lock().expire();
        self.close_idle_sessions();
        self.registry.iter().for_each(Registry::forget_unknown);
        self.ends.lock().retain(|(topic, _), _| self.cluster.topic_name(*topic).is_some());
        self.shares.lock().retain(|topic| self.cluster.topic_name(topic).is_some());
        self.tails.lock().retain(|log| {
            let leader = self
                .cluster
                .topic_name(log.topic)
                .and_then(|topic| self.cluster.leader(&topic, log.partition));
            leader.is_some_and(|leader| leader.epoch == log.epoch)
        });
        self.learn_starts().await;
        let (now, ends) = (Instant::now(), self.ends.lock().clone());
        self.ranges.lock().retain(|log, next, since| {
            let start = ends.get(&(log.topic, log.partition)).map(|ends| ends.log_start);
            start.is_some_and(|start| start < next) && now.duration_since(since) < MAX_AGE
        });
    }

    /// Empties the memory whenever a broker may have restarted. After a restore from a backup, a partition can reach the same leader epoch
    /// again, with other records at the same offsets.
    pub(crate) async fn forget_at_restarts(self: Arc<Self>) {
        loop {
            self.cluster.restarted.notified().await;
            self.forget_all();
            while timeout(PEERS_NOTICE, self.cluster.restarted.notified()).await.is_ok() {
                self.forget_all();
            }
            self.forget_all();
        }
    }

    fn forget_all(&self) {
        self.ranges.lock().retain(|_, _, _| false);
        self.tails.lock().retain(|_| false);
        self.ends.lock().values_mut().for_each(|ends| ends.may_fall = true);
    }

    /// Updates the starts of logs. Without an answer, a known one stays.
    async fn learn_starts(&self) {
        // Fetch responses already report the starts of the partitions that are read all the time.
        let awaited = self.ledger.lock().awaited_from_brokers();
        let is_unread = |(key, ends): &(&(u128, i32), &Ends)| {
            !awaited.contains(*key) || ends.told.elapsed() > 2 * PATIENCE
        };
        let named = |(key, _): (&(u128, i32), &Ends)| Some((*key, (self.cluster.topic_name(key.0)?, key.1)));
        let (keys, partitions): (Vec<_>, Vec<_>) =
            self.ends.lock().iter().filter(is_unread).filter_map(named).unzip();
        let starts = self.cluster.offsets(&partitions, End::Earliest).await;
        let mut ends = self.ends.lock();
        for (key, partition) in keys.iter().zip(&partitions) {
            if let (Some(ends), Some(start)) = (ends.get_mut(key), starts.get(partition)) {
                ends.log_start = *start;
            }
        }
    }
}
