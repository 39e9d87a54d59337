//! The server's side of fetch sessions, for requests that name their topics.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, TopicName};

use super::{CLOSE, NO_SESSION, OPEN, next_epoch};

/// Kafka's error `FETCH_SESSION_ID_NOT_FOUND`.
pub(super) const NOT_FOUND: i16 = 70;
/// Kafka's error `INVALID_FETCH_SESSION_EPOCH`.
const INVALID_EPOCH: i16 = 71;
/// Maximum number of sessions. Brokers have the same default.
pub(super) const MAX_SESSIONS: usize = 1000;
/// Maximum number of partitions in all sessions.
const MAX_PARTITIONS: usize = 200_000;
/// How long a session without requests keeps its slot.
pub(super) const IDLE: Duration = Duration::from_secs(30);

/// The sessions of a server.
///
/// Call [`Self::expand`] for a request, and then [`Self::must_list`] for each partition of the response.
pub struct SessionCache {
    sessions: HashMap<i32, Cached>,
    last_id: i32,
}

struct Cached {
    /// The epoch of the next request.
    epoch: i32,
    used: Instant,
    partitions: BTreeMap<(TopicName, i32), Partition>,
}

struct Partition {
    asked: FetchPartition,
    /// The log start offset, last stable offset and high watermark that the client knows.
    watermarks: Option<[i64; 3]>,
}

impl SessionCache {
    /// Returns an empty cache. `seed` must be random, so that the ids of sessions differ after a restart.
    pub fn new(seed: u32) -> Self {
        Self { sessions: HashMap::new(), last_id: (seed >> 1) as i32 }
    }

    /// Turns a request into a full one. Returns the session id for the response, which is 0 without a session.
    ///
    /// # Errors
    /// Kafka's error code, if the session is unknown or expects another epoch.
    pub fn expand(&mut self, request: &mut FetchRequest, now: Instant) -> Result<i32, i16> {
        self.sessions.retain(|_, session| now < session.used + IDLE);
        let (id, mut session) = match (request.session_epoch, self.sessions.remove(&request.session_id)) {
            (CLOSE, _) => return Ok(NO_SESSION),
            (OPEN, _) => {
                self.last_id = self.last_id.checked_add(1).unwrap_or(1);
                (self.last_id, Cached { epoch: OPEN, used: now, partitions: BTreeMap::new() })
            }
            (epoch, Some(session)) if epoch == session.epoch => (request.session_id, session),
            (_, Some(_)) => return Err(INVALID_EPOCH),
            (_, None) => return Err(NOT_FOUND),
        };
        session.update(request, now);
        if request.session_epoch != OPEN {
            request.topics = session.topics();
        }
        let others: usize = self.sessions.values().map(|other| other.partitions.len()).sum();
        if self.sessions.len() >= MAX_SESSIONS || others + session.partitions.len() > MAX_PARTITIONS {
            return Ok(NO_SESSION);
        }
        self.sessions.insert(id, session);
        Ok(id)
    }

    /// Returns whether a response in the session `id` has to list a partition, and records its watermarks.
    pub fn must_list(&mut self, id: i32, topic: &TopicName, data: &PartitionData) -> bool {
        let key = (topic.clone(), data.partition_index);
        let Some(partition) = self.sessions.get_mut(&id).and_then(|session| session.partitions.get_mut(&key))
        else {
            return true;
        };
        let watermarks = [data.log_start_offset, data.last_stable_offset, data.high_watermark];
        partition.watermarks.replace(watermarks) != Some(watermarks)
            || data.error_code != 0
            || data.records.as_ref().is_some_and(|records| !records.is_empty())
    }
}

impl Cached {
    fn update(&mut self, request: &FetchRequest, now: Instant) {
        (self.epoch, self.used) = (next_epoch(self.epoch), now);
        for topic in &request.topics {
            // A copy of the name does not keep the whole request in memory.
            let name = TopicName(topic.topic.to_string().into());
            for asked in &topic.partitions {
                let key = (name.clone(), asked.partition);
                let watermarks = self.partitions.get(&key).and_then(|old| old.watermarks);
                self.partitions.insert(key, Partition { asked: asked.clone(), watermarks });
            }
        }
        for topic in &request.forgotten_topics_data {
            for partition in &topic.partitions {
                self.partitions.remove(&(topic.topic.clone(), *partition));
            }
        }
    }

    /// Returns all partitions. A response is filled in their order, so each of them is the first in turn.
    fn topics(&self) -> Vec<FetchTopic> {
        let mut all: Vec<_> =
            self.partitions.iter().map(|((topic, _), known)| (topic, &known.asked)).collect();
        all.rotate_left(self.epoch as usize % self.partitions.len().max(1));
        let topics = all.chunk_by(|left, right| left.0 == right.0).map(|run| {
            let partitions = run.iter().map(|(_, asked)| (*asked).clone()).collect();
            FetchTopic::default().with_topic(run[0].0.clone()).with_partitions(partitions)
        });
        topics.collect()
    }
}
