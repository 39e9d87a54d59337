//! Reads from brokers: from the replica that the leader prefers for the node's rack (KIP-392), and within their quotas.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::FetchResponse;
use kafka_protocol::messages::fetch_request::FetchTopic;
use kafka_protocol::messages::fetch_response::PartitionData;
use naming::Rack;
use stream::polls::Poll;
use stream::ranges::Log;
use stream::session::{Listing, Session};
use tokio::time::{Instant, sleep};

use super::requests::{Reply, listing, record_bytes};
use super::routing::Server;
use super::{Fetches, Wanted};
use crate::cluster::{Leader, topic_id};

/// How long the node reads from a replica before it asks the leader again. Java's clients take the same time.
const LEASE: Duration = Duration::from_secs(300);
/// How long the node reads from the leader after a replica has failed. A leader names a dead replica until it is out of sync.
const AVOID: Duration = Duration::from_secs(30);
/// Refusals of a fetch session in a row, after which the status names the broker.
const LASTING_REFUSALS: u32 = 10;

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

/// Returns the key of a log's partition. All views and isolation levels use the same replica, so that they can share requests.
fn partition(log: Log) -> Log {
    Log { committed: false, view: 0, ..log }
}

impl Fetches {
    /// Chooses the broker for a partition.
    pub(super) fn source(&self, wanted: &Wanted, leader: &Leader) -> Source {
        let advice = self.advice.lock().replicas.get(&partition(wanted.log)).map(|(replica, _)| *replica);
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
        if self.advice.lock().throttles.is_empty() {
            return Duration::ZERO;
        }
        let leader = self.cluster.leader(&wanted.topic, wanted.log.partition);
        let source = leader.map(|leader| self.source(wanted, &leader));
        source.map_or(Duration::ZERO, |source| self.advice.lock().pause(&source))
    }

    /// Returns a reply for each read. `None` if the broker sends nothing because of a quota.
    pub(super) async fn ask_broker(&self, source: &Source, poll: &mut Poll<Wanted>) -> Option<Vec<Reply>> {
        let pause = self.advice.lock().pause(source);
        if !pause.is_zero() {
            sleep(pause).await;
        }
        let (answer, listing) = self.exchange(source, poll).await;
        if let Ok(ms @ 1..) = u64::try_from(answer.throttle_time_ms) {
            let until = Instant::now() + Duration::from_millis(ms);
            self.advice.lock().throttles.insert(Arc::clone(&source.address), until);
            self.counts.throttled_reads.add(1);
            // Over a quota, brokers answer without partitions.
            if answer.responses.is_empty() {
                return None;
            }
        }
        let total = record_bytes(&answer);
        self.counts.broker_bytes.add(total as u64);
        let partitions = answer.responses.into_iter().flat_map(|topic| {
            let id = topic.topic_id.as_u128();
            topic.partitions.into_iter().map(move |data| ((id, data.partition_index), data))
        });
        let mut partitions: HashMap<_, _> = partitions.collect();
        let reply = |read: &Wanted| match partitions.remove(&(read.log.topic, read.log.partition)) {
            None if listing == Listing::Incremental => Reply::Unchanged,
            data if !self.heed(source.role, read.log, data.as_ref()) => Reply::Retry,
            Some(data) => Reply::of(read, data, None, total),
            None => Reply::missing(listing),
        };
        Some(poll.reads.iter().map(reply).collect())
    }

    /// Sends a request, and repeats it in full if the broker has lost the session. A failure gives a response without partitions.
    async fn exchange(&self, source: &Source, poll: &mut Poll<Wanted>) -> (FetchResponse, Listing) {
        loop {
            let mut request = self
                .request(poll, |read| FetchTopic::default().with_topic_id(topic_id(read.log.topic).topic_id));
            if source.role != Role::Fallback && self.neighbours.rack != Rack::default() {
                request.rack_id = self.neighbours.rack.as_str().to_owned().into();
            }
            match self.cluster.fetch(&source.address, &request).await {
                Ok(answer) => match listing(poll, &answer) {
                    Listing::Lost => {
                        tracing::debug!(broker = &*source.address, "a fetch session is reopened")
                    }
                    listing => return (answer, listing),
                },
                Err(error) => {
                    tracing::warn!(%error, broker = &*source.address, "a broker gives no records");
                    return (FetchResponse::default(), Listing::Full);
                }
            }
        }
    }

    /// Frees the slots of idle fetch sessions at the brokers. Other nodes expire their sessions by themselves.
    pub(super) fn close_idle_sessions(&self) {
        self.ledger.lock().polls.retain(|route, polls| {
            let idle = polls.expire(Instant::now().into_std());
            if let Server::Broker(source) = &route.server {
                for request in idle.into_iter().filter_map(Session::close) {
                    let (cluster, broker) = (Arc::clone(&self.cluster), Arc::clone(&source.address));
                    // If this fails, the broker evicts the session when it needs the slot.
                    tokio::spawn(async move { _ = cluster.fetch(&broker, &request).await });
                }
            }
            !polls.is_empty()
        });
    }

    /// Returns the addresses of the brokers that keep refusing fetch sessions.
    pub(crate) fn brokers_without_sessions(&self) -> BTreeSet<Arc<str>> {
        let ledger = self.ledger.lock();
        let refusing = ledger.polls.iter().filter_map(|(route, polls)| match &route.server {
            Server::Broker(source) if polls.refusals() >= LASTING_REFUSALS => {
                Some(Arc::clone(&source.address))
            }
            _ => None,
        });
        refusing.collect()
    }

    /// Notes from which broker a partition is read next. Returns whether the answer counts: the errors of a replica do not, because it
    /// may lag behind.
    fn heed(&self, role: Role, log: Log, data: Option<&PartitionData>) -> bool {
        let (replica, time) = match data.filter(|data| data.error_code == 0) {
            Some(data) if data.preferred_read_replica.0 >= 0 => (Some(data.preferred_read_replica.0), LEASE),
            None if role == Role::Replica => (None, AVOID),
            _ => return true,
        };
        self.advice.lock().replicas.insert(partition(log), (replica, Instant::now() + time));
        replica.is_some()
    }
}
