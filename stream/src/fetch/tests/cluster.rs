//! Brokers that answer fetch requests as Kafka's do.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::indexmap::IndexMap;
use kafka_protocol::messages::fetch_request::FetchPartition;
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{FetchRequest, FetchResponse, MetadataResponse};
use uuid::Uuid;

use super::millis;
use super::partition::Partition;
use crate::batch::batches;
use crate::codes;
use crate::fetch::{Subject, TopicKey, ViewInfo, group_by_topic};
use crate::metadata::Metadata;
use crate::tails::OffsetAndEpoch;
use crate::view_topics::Mark;

/// The broker in the node's rack. It leads no partition. The brokers with lower ids are in the peer's rack.
pub(super) const NEAR_BROKER: usize = 2;
pub(super) const NEAR_RACK: &str = "near";
pub(super) const CORRUPT_MESSAGE: i16 = 2;

/// A topic, or a view of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Topic {
    pub(super) index: usize,
    /// A view shows the offsets that are multiples of its id. The topic itself has 0.
    pub(super) view: u64,
}

pub(super) const TOPIC: Topic = Topic { index: 0, view: 0 };

impl Topic {
    pub(super) fn of(key: &TopicKey) -> Self {
        match key {
            TopicKey::Id(id) => {
                let (view, low) = id.as_u64_pair();
                Self { index: low as u32 as usize - 1, view }
            }
            TopicKey::Name(name) => {
                let (index, view) = name.split_once('.').unwrap();
                Self { index: index.parse().unwrap(), view: view.parse().unwrap() }
            }
        }
    }

    /// Returns the id of the first topic with this name.
    pub(super) fn id(self) -> TopicKey {
        self.id_after(0)
    }

    /// Returns the id after so many recreations.
    fn id_after(self, recreations: u64) -> TopicKey {
        TopicKey::Id(Uuid::from_u64_pair(self.view, recreations << 32 | (self.index as u64 + 1)))
    }

    pub(super) fn text(self) -> String {
        format!("{}.{}", self.index, self.view)
    }

    pub(super) fn source(self) -> Self {
        Self { view: 0, ..self }
    }

    pub(super) fn name(self) -> TopicKey {
        TopicKey::Name(self.text().into())
    }

    pub(super) fn subject(self) -> Subject {
        self.subject_in(self.source().id().id().as_u128())
    }

    pub(super) fn subject_in(self, source_id: u128) -> Subject {
        let view = ViewInfo { id: self.view, source_id, stops_at_errors: false };
        Subject { topic: self.source().text().into(), view: (self.view != 0).then_some(view) }
    }

    pub(super) fn shows(self, offset: i64) -> bool {
        self.view == 0 || offset % self.view as i64 == 0
    }
}

pub(super) fn address(broker: usize) -> Arc<str> {
    format!("broker:{broker}").into()
}

/// The sender of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Sender {
    /// The client whose connection is used, or `None` for a connection of the node.
    pub(super) user: Option<usize>,
    pub(super) client_id: String,
}

type Partitions = IndexMap<(TopicKey, i32), FetchPartition>;

#[derive(Default)]
struct Session {
    epoch: i32,
    partitions: Partitions,
    /// The high watermark and the start of the log that the session was last told. Kafka ignores the last stable offset here.
    told: IndexMap<(TopicKey, i32), (i64, i64)>,
}

/// A request that a broker has accepted.
pub(super) struct Fetch {
    broker: usize,
    sender: Sender,
    request: FetchRequest,
    /// All partitions of the request's session, or the error for the whole response.
    partitions: Result<Partitions, i16>,
    deadline: Instant,
}

/// A limit of bytes for a client id.
pub(super) struct Quota {
    pub(super) bytes_per_second: f64,
    /// The time at which the bytes so far are paid for. Until then, requests are throttled.
    pub(super) paid_at: Instant,
}

#[derive(Default)]
pub(super) struct Cluster {
    pub(super) topics: Vec<Vec<Partition>>,
    /// `fetch.max.bytes` of the brokers.
    pub(super) max_response_bytes: usize,
    pub(super) session_slots: usize,
    pub(super) replica_lag: Duration,
    pub(super) quotas: BTreeMap<String, Quota>,
    /// The time since which a user may not read a topic.
    pub(super) revoked: BTreeMap<(usize, Topic), Instant>,
    /// The views that have a topic of their own, each with the mark of that topic.
    pub(super) marks: BTreeMap<Topic, Option<Mark>>,
    /// The committed positions, by the topic and the group.
    pub(super) commits: BTreeMap<(Topic, (Topic, bool)), OffsetAndEpoch>,
    recreations: BTreeMap<Topic, u64>,
    sessions: BTreeMap<i32, Session>,
    last_session: i32,
}

impl Cluster {
    /// Returns topics with these numbers of partitions. Broker 0 leads all of them.
    pub(super) fn new(widths: &[usize]) -> Self {
        Self {
            topics: widths.iter().map(|width| (0..*width).map(|_| Partition::default()).collect()).collect(),
            max_response_bytes: 55 << 20,
            session_slots: 1000,
            ..Self::default()
        }
    }

    pub(super) fn partition(&self, topic: Topic, index: i32) -> &Partition {
        &self.topics[topic.index][index as usize]
    }

    pub(super) fn id(&self, topic: Topic) -> TopicKey {
        topic.id_after(self.recreations.get(&topic).copied().unwrap_or(0))
    }

    /// Deletes a topic with its committed offsets, and creates it again.
    pub(super) fn recreate(&mut self, topic: Topic) {
        *self.recreations.entry(topic).or_default() += 1;
        self.commits.retain(|(committed, _), _| *committed != topic);
        if topic.view != 0 {
            self.marks.insert(topic, None);
            return;
        }
        for partition in &mut self.topics[topic.index] {
            partition.truncate(0);
            partition.epoch = 0;
        }
    }

    pub(super) fn session_count(&self) -> usize {
        self.sessions.len()
    }

    pub(super) fn evict_sessions(&mut self) {
        self.sessions.clear();
    }

    pub(super) fn metadata(&self) -> Arc<Metadata> {
        let broker = |id: i32| {
            let rack = if id == NEAR_BROKER as i32 { NEAR_RACK } else { "far" };
            MetadataResponseBroker::default()
                .with_node_id(id.into())
                .with_host("broker".into())
                .with_port(id)
                .with_rack(Some(rack.into()))
        };
        let partition = |(index, partition): (i32, &Partition)| {
            MetadataResponsePartition::default()
                .with_partition_index(index)
                .with_leader_id((partition.leader as i32).into())
                .with_leader_epoch(partition.epoch)
                .with_isr_nodes((0..3).map(Into::into).collect())
        };
        let topic = |topic: Topic| {
            MetadataResponseTopic::default()
                .with_name(Some(topic.name().name()))
                .with_topic_id(self.id(topic).id())
                .with_partitions((0..).zip(&self.topics[topic.index]).map(partition).collect())
        };
        let sources = (0..self.topics.len()).map(|index| Topic { index, view: 0 });
        let response = MetadataResponse::default()
            .with_brokers((0..3).map(broker).collect())
            .with_topics(sources.chain(self.marks.keys().copied()).map(topic).collect());
        Arc::new(response.into())
    }

    pub(super) fn accept(
        &mut self,
        broker: usize,
        sender: Sender,
        request: FetchRequest,
        now: Instant,
    ) -> Fetch {
        let deadline = now + millis(request.max_wait_ms as u64);
        Fetch { broker, sender, partitions: self.expand(&request), request, deadline }
    }

    /// Applies a request to its session, and returns all partitions of the session.
    fn expand(&mut self, request: &FetchRequest) -> Result<Partitions, i16> {
        let mut listed = Partitions::new();
        for topic in &request.topics {
            for partition in &topic.partitions {
                let key = (TopicKey::of(&topic.topic, topic.topic_id), partition.partition);
                assert!(listed.insert(key, partition.clone()).is_none(), "a request lists a partition twice");
            }
        }
        if request.session_epoch <= 0 {
            self.sessions.remove(&request.session_id);
            return Ok(listed);
        }
        let session = self.sessions.get_mut(&request.session_id).ok_or(codes::SESSION_NOT_FOUND)?;
        if session.epoch != request.session_epoch {
            return Err(codes::INVALID_SESSION_EPOCH);
        }
        session.epoch += 1;
        session.partitions.extend(listed);
        for topic in &request.forgotten_topics_data {
            for partition in &topic.partitions {
                let key = (TopicKey::of(&topic.topic, topic.topic_id), *partition);
                session.partitions.shift_remove(&key);
                session.told.swap_remove(&key);
            }
        }
        Ok(session.partitions.clone())
    }

    /// Returns the response, unless the request waits on.
    pub(super) fn try_respond(&mut self, fetch: &Fetch, now: Instant) -> Option<FetchResponse> {
        let partitions = match &fetch.partitions {
            Ok(partitions) => partitions,
            Err(code) => return Some(FetchResponse::default().with_error_code(*code)),
        };
        let limit = self.max_response_bytes.min(fetch.request.max_bytes as usize);
        let mut bytes = 0;
        let mut results = Vec::new();
        for (key, wanted) in partitions {
            let data = self.read(fetch, &key.0, wanted, limit.saturating_sub(bytes), bytes == 0, now);
            bytes += record_bytes(&data);
            results.push((key.clone(), data.with_partition_index(key.1)));
        }
        let is_urgent = results.is_empty() || results.iter().any(|(_, data)| is_redirected(data));
        if now < fetch.deadline && bytes < limit.min(fetch.request.min_bytes as usize) && !is_urgent {
            return None;
        }
        let is_incremental = fetch.request.session_epoch > 0;
        let mut session_id = if is_incremental { fetch.request.session_id } else { 0 };
        if let Some(quota) = self.quotas.get_mut(&fetch.sender.client_id) {
            if now < quota.paid_at {
                let throttle = (quota.paid_at - now).as_millis() as i32 + 1;
                return Some(
                    FetchResponse::default().with_session_id(session_id).with_throttle_time_ms(throttle),
                );
            }
            quota.paid_at = now + Duration::from_secs_f64(bytes as f64 / quota.bytes_per_second);
        }
        if fetch.request.session_epoch == 0 && self.sessions.len() < self.session_slots {
            self.last_session += 1;
            session_id = self.last_session;
            let session = Session { epoch: 1, partitions: partitions.clone(), ..Session::default() };
            self.sessions.insert(session_id, session);
        }
        if let Some(session) = self.sessions.get_mut(&session_id) {
            results.retain(|(key, data)| session.must_list(key, data));
        }
        let topic = |(key, partitions): (TopicKey, _)| {
            FetchableTopicResponse::default()
                .with_topic(key.name())
                .with_topic_id(key.id())
                .with_partitions(partitions)
        };
        let topics = group_by_topic(results.into_iter().map(|(key, data)| (key.0, data)));
        Some(
            FetchResponse::default()
                .with_session_id(session_id)
                .with_responses(topics.into_iter().map(topic).collect()),
        )
    }

    fn read(
        &self,
        fetch: &Fetch,
        key: &TopicKey,
        wanted: &FetchPartition,
        free_bytes: usize,
        is_first: bool,
        now: Instant,
    ) -> PartitionData {
        let failure = |code| PartitionData::default().with_error_code(code).with_high_watermark(-1);
        let topic = Topic::of(key);
        if key.as_name().is_none() && *key != self.id(topic) {
            return failure(codes::UNKNOWN_TOPIC_ID);
        }
        if fetch.sender.user.is_some_and(|user| self.revoked.contains_key(&(user, topic))) {
            return failure(codes::TOPIC_REFUSED);
        }
        let Some(partition) = self.topics[topic.index].get(wanted.partition as usize) else {
            return failure(codes::UNKNOWN_TOPIC);
        };
        if wanted.current_leader_epoch != partition.epoch {
            return failure(if wanted.current_leader_epoch < partition.epoch {
                codes::OLD_EPOCH
            } else {
                codes::NEW_EPOCH
            });
        }
        let is_leader = fetch.broker == partition.leader;
        if !(is_leader || fetch.broker == NEAR_BROKER && partition.has_near_replica) {
            return failure(codes::NOT_LEADER);
        }
        let (last_stable, high) = partition.ends_at(if is_leader { now } else { now - self.replica_lag });
        let data = PartitionData::default()
            .with_log_start_offset(partition.log_start.min(high))
            .with_last_stable_offset(last_stable)
            .with_high_watermark(high);
        if is_leader && partition.has_near_replica && fetch.request.rack_id.as_str() == NEAR_RACK {
            return data.with_preferred_read_replica((NEAR_BROKER as i32).into());
        }
        let offset = wanted.fetch_offset;
        if !(partition.log_start..=high).contains(&offset) {
            return failure(codes::OUT_OF_RANGE);
        }
        if partition.damaged == Some(offset) {
            return failure(CORRUPT_MESSAGE);
        }
        let committed = fetch.request.isolation_level == 1;
        let end = if committed { last_stable } else { high }.min(partition.damaged.unwrap_or(high));
        let limit = free_bytes.min(wanted.partition_max_bytes as usize);
        let records = if offset < end { partition.read(offset..end, limit, is_first) } else { Bytes::new() };
        let next = batches(&records).last().map(|batch| batch.next_offset());
        let aborted = if committed { next.map(|next| partition.aborted_in(offset..next)) } else { None };
        data.with_aborted_transactions(aborted).with_records(Some(records))
    }
}

impl Session {
    /// Returns whether a partition has news. A partition with records moves to the end of the session.
    fn must_list(&mut self, key: &(TopicKey, i32), data: &PartitionData) -> bool {
        let watermarks = (data.high_watermark, data.log_start_offset);
        let has_changed = self.told.insert(key.clone(), watermarks) != Some(watermarks);
        let has_records = record_bytes(data) > 0;
        if has_records && let Some(index) = self.partitions.get_index_of(key) {
            self.partitions.move_index(index, self.partitions.len() - 1);
        }
        has_changed || has_records || is_redirected(data)
    }
}

/// Returns whether a partition has an error, or names a replica.
fn is_redirected(data: &PartitionData) -> bool {
    data.error_code != 0 || data.preferred_read_replica.0 >= 0
}

pub(super) fn record_bytes(data: &PartitionData) -> usize {
    data.records.as_ref().map_or(0, Bytes::len)
}

pub(super) fn partitions_of(response: &FetchResponse) -> impl Iterator<Item = &PartitionData> {
    response.responses.iter().flat_map(|topic| &topic.partitions)
}
