//! A consumer that behaves like Java's. It keeps the watermarks that it was last told.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kafka_protocol::indexmap::IndexMap;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::{FetchRequest, FetchResponse};

use super::cluster::{Cluster, TOPIC, Topic, partitions_of, record_bytes};
use super::{millis, oracle};
use crate::codes;
use crate::fetch::{Gaps, TopicKey, group_by_topic};

/// `retry.backoff.ms`
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) partitions: Vec<(Topic, i32)>,
    pub(super) committed: bool,
    pub(super) uses_session: bool,
    /// Whether requests have the ids of topics and the epochs of leaders.
    pub(super) uses_ids: bool,
    pub(super) min_bytes: i32,
    pub(super) max_wait: Duration,
    pub(super) max_bytes: i32,
    pub(super) partition_bytes: i32,
    /// The time between a response and the next request.
    pub(super) pause: Duration,
    /// The broker to which the client's connection leads.
    pub(super) broker: usize,
    pub(super) gaps: Gaps,
}

impl Settings {
    /// Returns Java's defaults, for some partitions of the first topic.
    pub(super) fn reading(partitions: impl IntoIterator<Item = i32>) -> Self {
        Self {
            partitions: partitions.into_iter().map(|partition| (TOPIC, partition)).collect(),
            committed: false,
            uses_session: true,
            uses_ids: true,
            min_bytes: 1,
            max_wait: millis(500),
            max_bytes: 50 << 20,
            partition_bytes: 1 << 20,
            pause: millis(1),
            broker: 0,
            gaps: Gaps::Plain,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Position {
    pub(super) offset: i64,
    pub(super) is_paused: bool,
    /// The last high watermark that a response has listed.
    pub(super) high: Option<i64>,
    epoch: i32,
}

/// The facts about one response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Receipt {
    pub(super) requested: Instant,
    pub(super) received: Instant,
    pub(super) listed: usize,
    pub(super) bytes: usize,
    pub(super) errors: Vec<i16>,
    pub(super) throttle: Duration,
}

pub(super) struct Client {
    pub(super) user: usize,
    pub(super) settings: Settings,
    /// A partition that gets records moves to the end.
    pub(super) positions: IndexMap<(Topic, i32), Position>,
    pub(super) receipts: Vec<Receipt>,
    /// The offset and the leader epoch of each partition in the last request and its session.
    pub(super) asked: BTreeMap<(Topic, i32), (i64, i32)>,
    pub(super) connected: Instant,
    pub(super) requested: Instant,
    /// The last time at which the user got back a right.
    pub(super) granted: Option<Instant>,
    /// Clients before KIP-219 do not pause when they are throttled.
    pub(super) ignores_throttles: bool,
    session_id: i32,
    session_epoch: i32,
}

impl Client {
    pub(super) fn new(user: usize, settings: Settings, now: Instant) -> Self {
        Self {
            user,
            positions: settings.partitions.iter().map(|key| (*key, Position::default())).collect(),
            settings,
            receipts: Vec::new(),
            asked: BTreeMap::new(),
            connected: now,
            requested: now,
            granted: None,
            ignores_throttles: false,
            session_id: 0,
            session_epoch: 0,
        }
    }

    pub(super) fn client_id(&self) -> String {
        format!("client-{}", self.user)
    }

    /// Returns whether the client has read all records, and knows that.
    pub(super) fn is_at_end(&self, cluster: &Cluster) -> bool {
        self.positions.iter().all(|((topic, index), position)| {
            let high = cluster.partition(*topic, *index).high();
            position.offset == high && position.high == Some(high)
        })
    }

    /// Lets the next request close the session and open another one, as after a lost connection.
    pub(super) fn reset_session(&mut self) {
        self.session_epoch = 0;
    }

    fn key(&self, topic: Topic) -> TopicKey {
        if self.settings.uses_ids { topic.id() } else { topic.name() }
    }

    pub(super) fn next_request(&mut self, now: Instant) -> FetchRequest {
        self.requested = now;
        let mut known = std::mem::take(&mut self.asked);
        if self.session_epoch == 0 {
            known.clear();
        }
        let mut listed = Vec::new();
        for (key, position) in self.positions.iter().filter(|(_, position)| !position.is_paused) {
            let epoch = if self.settings.uses_ids { position.epoch } else { -1 };
            self.asked.insert(*key, (position.offset, epoch));
            if known.remove(key) != Some((position.offset, epoch)) {
                let partition = FetchPartition::default()
                    .with_partition(key.1)
                    .with_fetch_offset(position.offset)
                    .with_current_leader_epoch(epoch)
                    .with_partition_max_bytes(self.settings.partition_bytes);
                listed.push((self.key(key.0), partition));
            }
        }
        let topic = |(key, partitions): (TopicKey, _)| {
            FetchTopic::default().with_topic(key.name()).with_topic_id(key.id()).with_partitions(partitions)
        };
        let forgotten = |(topic, partition)| {
            let key = self.key(topic);
            ForgottenTopic::default()
                .with_topic(key.name())
                .with_topic_id(key.id())
                .with_partitions(vec![partition])
        };
        FetchRequest::default()
            .with_session_id(self.session_id)
            .with_session_epoch(if self.settings.uses_session { self.session_epoch } else { -1 })
            .with_isolation_level(self.settings.committed.into())
            .with_min_bytes(self.settings.min_bytes)
            .with_max_wait_ms(self.settings.max_wait.as_millis() as i32)
            .with_max_bytes(self.settings.max_bytes)
            .with_topics(group_by_topic(listed).into_iter().map(topic).collect())
            .with_forgotten_topics_data(known.into_keys().map(forgotten).collect())
    }

    /// Checks and consumes a response. Returns the time until the next request.
    pub(super) fn handle_response(
        &mut self,
        response: &FetchResponse,
        cluster: &Cluster,
        now: Instant,
    ) -> Duration {
        oracle::check_limits(&self.settings, response);
        let listed = partitions_of(response).count();
        if self.session_epoch == 0 {
            assert_eq!(listed, self.asked.len(), "a full response must list all partitions");
        }
        self.session_id = response.session_id;
        self.session_epoch = if response.session_id == 0 { 0 } else { self.session_epoch + 1 };
        for of_topic in &response.responses {
            let topic = Topic::of(&TopicKey::of(&of_topic.topic, of_topic.topic_id));
            for data in &of_topic.partitions {
                let key = (topic, data.partition_index);
                let next = oracle::check_partition(self, topic, data, cluster);
                let partition = cluster.partition(topic, key.1);
                let (index, _, position) = self.positions.get_full_mut(&key).unwrap();
                // The application may have moved the position since the request.
                let is_wanted = position.offset == self.asked[&key].0 && !position.is_paused;
                match data.error_code {
                    0 if is_wanted => position.offset = next,
                    codes::OUT_OF_RANGE if is_wanted => position.offset = partition.log_start,
                    0 => {}
                    _ => position.epoch = partition.epoch,
                }
                position.high = (data.high_watermark >= 0).then_some(data.high_watermark);
                if record_bytes(data) > 0 {
                    self.positions.move_index(index, self.positions.len() - 1);
                }
            }
        }
        let receipt = Receipt {
            requested: self.requested,
            received: now,
            listed,
            bytes: partitions_of(response).map(record_bytes).sum(),
            errors: partitions_of(response).map(|data| data.error_code).filter(|code| *code != 0).collect(),
            throttle: millis(response.throttle_time_ms as u64),
        };
        let backoff = if receipt.errors.is_empty() { Duration::ZERO } else { RETRY_BACKOFF };
        let throttle = if self.ignores_throttles { Duration::ZERO } else { receipt.throttle };
        self.receipts.push(receipt);
        self.settings.pause.max(backoff).max(throttle)
    }
}
