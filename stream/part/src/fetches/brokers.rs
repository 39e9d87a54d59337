//! Reads from brokers: from the replica that the leader prefers for the node's rack (KIP-392), and within their quotas.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::fetch_response::PartitionData;
use naming::Rack;
use stream::ranges::Log;
use tokio::time::{Instant, sleep};

use super::{Asked, Fetches, Wanted};
use crate::cluster::{Leader, lock};

/// How long the node reads from a replica before it asks the leader again. Java's clients take the same time.
const LEASE: Duration = Duration::from_secs(300);
/// How long the node reads from the leader after a replica has failed. A leader names a dead replica until it is out of sync.
const AVOID: Duration = Duration::from_secs(30);

/// A broker from which a partition is read.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Source {
    address: Arc<str>,
    pub(super) role: Role,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Role {
    /// The leader, which may name a replica.
    Leader,
    /// The leader, after a replica has failed. It is not told the rack.
    Fallback,
    Replica,
}

/// The wishes of brokers, each with the time at which it ends.
#[derive(Default)]
pub(super) struct Advice {
    /// The replica for a partition; `None` after it has failed.
    replicas: HashMap<Log, (Option<i32>, Instant)>,
    /// Brokers at which the node is over its quota.
    throttles: HashMap<Arc<str>, Instant>,
}

impl Advice {
    pub(super) fn expire(&mut self) {
        let now = Instant::now();
        self.replicas.retain(|_, (_, until)| now < *until);
        self.throttles.retain(|_, until| now < *until);
    }

    fn pause(&self, source: &Source) -> Duration {
        self.throttles.get(&source.address).map_or(Duration::ZERO, |until| *until - Instant::now())
    }
}

impl Fetches {
    /// Chooses the broker for a partition.
    pub(super) fn source(&self, wanted: &Wanted, leader: &Leader) -> Source {
        let advice =
            lock(&self.advice).replicas.get(&Log { view: 0, ..wanted.log }).map(|(replica, _)| *replica);
        let replica =
            advice.flatten().and_then(|id| self.cluster.replica(&wanted.topic, wanted.log.partition, id));
        let role = if advice.is_some() { Role::Fallback } else { Role::Leader };
        match replica {
            Some(replica) => Source { address: replica.address, role: Role::Replica },
            None => Source { address: Arc::clone(&leader.broker.address), role },
        }
    }

    /// Returns how long the broker of a partition still refuses reads because of a quota.
    pub(crate) fn throttle(&self, wanted: &Wanted) -> Duration {
        if lock(&self.advice).throttles.is_empty() {
            return Duration::ZERO;
        }
        let leader = self.cluster.leader(&wanted.topic, wanted.log.partition);
        let source = leader.map(|leader| self.source(wanted, &leader));
        source.map_or(Duration::ZERO, |source| lock(&self.advice).pause(&source))
    }

    pub(super) async fn ask_broker(self: Arc<Self>, source: Source, mut asked: Vec<Asked>) {
        let pause = lock(&self.advice).pause(&source);
        if !pause.is_zero() {
            sleep(pause).await;
        }
        let mut request = self.request(&mut asked, |topic| self.cluster.topic_to_fetch(topic));
        if source.role != Role::Fallback && self.neighbours.rack != Rack::default() {
            request.rack_id = self.neighbours.rack.as_str().to_owned().into();
        }
        let answer = self.cluster.fetch(&source.address, &request).await.unwrap_or_else(|error| {
            tracing::warn!(%error, broker = &*source.address, "a broker gives no records");
            Default::default()
        });
        if let Ok(ms @ 1..) = u64::try_from(answer.throttle_time_ms) {
            let until = Instant::now() + Duration::from_millis(ms);
            lock(&self.advice).throttles.insert(Arc::clone(&source.address), until);
            self.counts.throttled_reads.add(1);
            // Over a quota, brokers answer without partitions.
            if answer.responses.is_empty() {
                return asked.into_iter().for_each(Asked::retry);
            }
        }
        let partitions = answer.responses.into_iter().flat_map(|topic| {
            let id = topic.topic_id.as_u128();
            topic.partitions.into_iter().map(move |data| ((id, data.partition_index), (data, None)))
        });
        let partitions: HashMap<_, _> = partitions.collect();
        let is_for_leader = |asked: &mut Asked| {
            let log = asked.wanted.log;
            !self.heed(source.role, log, partitions.get(&(log.topic, log.partition)).map(|(data, _)| data))
        };
        asked.extract_if(.., is_for_leader).for_each(Asked::retry);
        let len = self.learn(asked, partitions).await;
        self.counts.broker_bytes.add(len);
    }

    /// Notes from which broker a partition is read next. Returns whether the answer counts: the errors of a replica do not, because it
    /// may lag behind.
    fn heed(&self, role: Role, log: Log, data: Option<&PartitionData>) -> bool {
        let (replica, time) = match data.filter(|data| data.error_code == 0) {
            Some(data) if data.preferred_read_replica.0 >= 0 => (Some(data.preferred_read_replica.0), LEASE),
            None if role == Role::Replica => (None, AVOID),
            _ => return true,
        };
        lock(&self.advice).replicas.insert(log, (replica, Instant::now() + time));
        replica.is_some()
    }
}
