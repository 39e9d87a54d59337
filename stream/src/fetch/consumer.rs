//! The cursors of a consumer, and the server's side of its fetch session (KIP-227).

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::indexmap::IndexSet;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::protocol::StrBytes;

use super::cache::{Cache, Watermarks};
use super::pacing::Demand;
use super::pollers::Pollers;
use super::response::{Delivery, ListedPartition, PartitionBuffer, PendingResponse};
use super::session::{CLOSE_EPOCH, NO_SESSION, OPEN_EPOCH, is_full, next_epoch};
use super::{ConsumerId, Gaps, PartitionKey, Response, Subject, TopicKey};
use crate::codes;
use crate::ranges::Log;

/// Maximum number of bytes in a response, unless one batch is longer. Brokers have the same default.
const MAX_RESPONSE_BYTES: u64 = 55 << 20;

/// The facts about the sender of a request.
#[derive(Clone, Debug, Default)]
pub struct ClientInfo {
    /// The client id in the request's header. Quotas may depend on it.
    pub client_id: Option<StrBytes>,
    /// The address of the broker to which the client has a connection of its own.
    pub broker: Option<Arc<str>>,
    /// The kind of empty batches that the client understands.
    pub gaps: Gaps,
}

/// The node's limits for one response, besides those of the request.
#[derive(Clone, Copy, Debug)]
pub struct ResponseLimits {
    /// Maximum number of bytes, unless the first batch is longer.
    pub max_bytes: u64,
    /// Whether the response may wait for new records.
    pub may_wait: bool,
}

/// A consumer's position in one partition.
pub(super) struct Cursor {
    pub(super) offset: i64,
    /// The leader epoch that the consumer knows, or -1.
    pub(super) leader_epoch: i32,
    pub(super) max_bytes: u64,
    /// The watermarks that the consumer has last got in its session.
    listed_watermarks: Option<Watermarks>,
    /// The subscription that the cursor watches.
    pub(super) watched: Option<Log>,
}

pub(super) struct Topic {
    /// The records behind the topic, or an error code if the consumer may not read it.
    pub(super) subject: Result<Subject, i16>,
    pub(super) cursors: BTreeMap<i32, Cursor>,
}

/// The fields of the last request that apply to all partitions.
#[derive(Default)]
struct RequestLimits {
    min_bytes: u64,
    max_bytes: u64,
    max_wait: Duration,
}

pub(super) struct Consumer {
    pub(super) id: ConsumerId,
    pub(super) is_peer: bool,
    pub(super) client: ClientInfo,
    first_request: Option<Instant>,
    pub(super) last_request: Option<Instant>,
    /// The epoch of the next request of the session, or `None` without a session.
    session_epoch: Option<i32>,
    /// Whether the isolation level is `read_committed`.
    pub(super) committed: bool,
    limits: RequestLimits,
    pub(super) topics: BTreeMap<TopicKey, Topic>,
    pub(super) cursor_count: usize,
    /// The cursors that have to look at their partitions, in the order in which they get room in a response.
    pub(super) awake: IndexSet<PartitionKey>,
    /// The partitions that the last response has listed, until the next request shows that the consumer has got it.
    unacknowledged: Vec<PartitionKey>,
    pub(super) response: Option<PendingResponse>,
    /// The end of the time for which a broker refuses the consumer's requests, because of its quota.
    throttled_until: Option<Instant>,
}

impl Consumer {
    pub(super) fn new(id: ConsumerId, is_peer: bool) -> Self {
        Self {
            id,
            is_peer,
            client: ClientInfo::default(),
            first_request: None,
            last_request: None,
            session_epoch: None,
            committed: false,
            limits: RequestLimits::default(),
            topics: BTreeMap::new(),
            cursor_count: 0,
            awake: IndexSet::new(),
            unacknowledged: Vec::new(),
            response: None,
            throttled_until: None,
        }
    }

    pub(super) fn has_session(&self) -> bool {
        self.session_epoch.is_some()
    }

    pub(super) fn session_partitions(&self) -> usize {
        if self.has_session() { self.cursor_count } else { 0 }
    }

    pub(super) fn topics(&self) -> Vec<TopicKey> {
        self.topics.keys().cloned().collect()
    }

    /// Updates the cursors. The consumer has a session afterwards if it wants one, and has at most `session_capacity` partitions.
    pub(super) fn apply_request(
        &mut self,
        request: &FetchRequest,
        client: ClientInfo,
        session_capacity: usize,
        pollers: &mut Pollers,
        now: Instant,
    ) -> Result<(), i16> {
        if is_full(request.session_epoch) {
            self.close_session(pollers);
        } else if request.session_id != self.id.0 || !self.has_session() {
            return Err(codes::SESSION_NOT_FOUND);
        } else if self.session_epoch != Some(request.session_epoch) || self.response.is_some() {
            return Err(codes::INVALID_SESSION_EPOCH);
        }
        self.unacknowledged.clear();
        self.client = client;
        self.first_request.get_or_insert(now);
        self.last_request = Some(now);
        self.update_cursors(request, pollers);
        let committed = request.isolation_level == 1;
        if std::mem::replace(&mut self.committed, committed) != committed {
            self.wake_topics(|_| true, pollers);
        }
        // Java's consumer closes its session with a request without partitions, and waits for the response.
        let only_closes =
            self.cursor_count == 0 && request.session_epoch == CLOSE_EPOCH && request.session_id > NO_SESSION;
        let waits = request.min_bytes > 0 && !only_closes;
        self.limits = RequestLimits {
            min_bytes: request.min_bytes.try_into().unwrap_or(0),
            max_bytes: request.max_bytes.try_into().unwrap_or(0),
            max_wait: Duration::from_millis(if waits {
                request.max_wait_ms.try_into().unwrap_or(0)
            } else {
                0
            }),
        };
        let keeps_session =
            request.session_epoch >= OPEN_EPOCH && (1..=session_capacity).contains(&self.cursor_count);
        self.session_epoch = keeps_session.then(|| next_epoch(request.session_epoch));
        Ok(())
    }

    fn update_cursors(&mut self, request: &FetchRequest, pollers: &mut Pollers) {
        for listed in &request.topics {
            let key = TopicKey::of(&listed.topic, listed.topic_id);
            for partition in &listed.partitions {
                let partition_key = (key.clone(), partition.partition);
                let old = self.remove_cursor(&partition_key, pollers);
                let cursor = Cursor {
                    offset: partition.fetch_offset,
                    leader_epoch: partition.current_leader_epoch,
                    max_bytes: partition.partition_max_bytes.try_into().unwrap_or(0),
                    listed_watermarks: old.and_then(|old| old.listed_watermarks),
                    watched: None,
                };
                let new_topic = || Topic { subject: Err(codes::TOPIC_REFUSED), cursors: BTreeMap::new() };
                self.topics
                    .entry(key.clone())
                    .or_insert_with(new_topic)
                    .cursors
                    .insert(partition.partition, cursor);
                self.cursor_count += 1;
                self.awake.insert(partition_key);
            }
        }
        if is_full(request.session_epoch) {
            return;
        }
        for forgotten in &request.forgotten_topics_data {
            let key = TopicKey::of(&forgotten.topic, forgotten.topic_id);
            for partition in &forgotten.partitions {
                self.remove_cursor(&(key.clone(), *partition), pollers);
            }
        }
        self.topics.retain(|_, topic| !topic.cursors.is_empty());
    }

    fn remove_cursor(&mut self, key: &PartitionKey, pollers: &mut Pollers) -> Option<Cursor> {
        let cursor = self.topics.get_mut(&key.0)?.cursors.remove(&key.1)?;
        self.cursor_count -= 1;
        if let Some(log) = cursor.watched {
            pollers.unwatch(log, self.id, key);
        }
        Some(cursor)
    }

    /// Removes all cursors.
    pub(super) fn close_session(&mut self, pollers: &mut Pollers) {
        for (topic, Topic { cursors, .. }) in std::mem::take(&mut self.topics) {
            for (partition, cursor) in cursors {
                if let Some(log) = cursor.watched {
                    pollers.unwatch(log, self.id, &(topic.clone(), partition));
                }
            }
        }
        self.session_epoch = None;
        self.cursor_count = 0;
        self.awake = IndexSet::new();
        self.unacknowledged = Vec::new();
        self.response = None;
    }

    pub(super) fn begin_response(
        &mut self,
        subjects: &HashMap<TopicKey, Result<Subject, i16>>,
        limits: ResponseLimits,
        pollers: &mut Pollers,
        now: Instant,
    ) {
        // The caller has dropped the last response if no request has come since.
        for key in std::mem::take(&mut self.unacknowledged) {
            if let Some(cursor) = self.cursor_mut(&key) {
                cursor.listed_watermarks = None;
            }
            self.wake(key, None, pollers);
        }
        let mut changed = Vec::new();
        for (key, topic) in &mut self.topics {
            let subject = subjects.get(key).unwrap_or(&Err(codes::TOPIC_REFUSED));
            if topic.subject != *subject {
                topic.subject = subject.clone();
                changed.extend(topic.cursors.keys().map(|partition| (key.clone(), *partition)));
            }
        }
        changed.into_iter().for_each(|key| self.wake(key, None, pollers));
        let max_wait = if limits.may_wait { self.limits.max_wait } else { Duration::ZERO };
        let min_bytes = if max_wait.is_zero() { 1 } else { self.limits.min_bytes };
        let max_bytes = self.limits.max_bytes.min(limits.max_bytes).min(MAX_RESPONSE_BYTES);
        self.response = Some(PendingResponse::new(
            Demand { min_bytes, max_wait, deadline: now + max_wait },
            max_bytes,
            self.first_request.unwrap_or(now),
            now,
        ));
    }

    fn cursor_mut(&mut self, key: &PartitionKey) -> Option<&mut Cursor> {
        self.topics.get_mut(&key.0)?.cursors.get_mut(&key.1)
    }

    /// Lets a cursor look at its partition again, with the result that it has waited for.
    pub(super) fn wake(&mut self, key: PartitionKey, delivery: Option<Delivery>, pollers: &mut Pollers) {
        let Some(cursor) = self.topics.get_mut(&key.0).and_then(|topic| topic.cursors.get_mut(&key.1)) else {
            return;
        };
        if let Some(log) = cursor.watched.take() {
            pollers.unwatch(log, self.id, &key);
        }
        // Between two requests, the records have to wait in the cache, whose size is limited.
        if let Some(response) = &mut self.response
            && delivery.is_some()
        {
            let new_buffer = || PartitionBuffer::new(cursor.offset, cursor.max_bytes);
            let buffer = response.buffers.entry(key.clone()).or_insert_with(new_buffer);
            if buffer.is_open() {
                buffer.delivery = delivery;
            }
        }
        self.awake.insert(key);
    }

    /// Wakes all cursors of some topics.
    pub(super) fn wake_topics(&mut self, is_affected: impl Fn(&Subject) -> bool, pollers: &mut Pollers) {
        let mut keys = Vec::new();
        for (key, topic) in &self.topics {
            if topic.subject.as_ref().is_ok_and(&is_affected) {
                keys.extend(topic.cursors.keys().map(|partition| (key.clone(), *partition)));
            }
        }
        keys.into_iter().for_each(|key| self.wake(key, None, pollers));
    }

    /// Wakes the cursors of the pending response that can take more records, and watch no subscription.
    pub(super) fn wake_unfinished(&mut self) {
        let Some(response) = &self.response else { return };
        for (key, buffer) in &response.buffers {
            let cursor = self.topics.get(&key.0).and_then(|topic| topic.cursors.get(&key.1));
            if buffer.is_open() && cursor.is_some_and(|cursor| cursor.watched.is_none()) {
                self.awake.insert(key.clone());
            }
        }
    }

    /// Notes that a broker throttles the consumer. Like a broker, the node tells the consumer at once.
    pub(super) fn note_throttle(&mut self, until: Instant, now: Instant) {
        self.throttled_until = Some(until);
        if let Some(response) = &mut self.response {
            response.limit_deadline(now);
        }
    }

    /// Returns the time for which the consumer must not send backlog requests.
    pub(super) fn throttle(&self, now: Instant) -> Duration {
        self.throttled_until.map_or(Duration::ZERO, |until| until.saturating_duration_since(now))
    }

    /// Ends the pending response. It lists the partitions that have records, an error, or new watermarks.
    pub(super) fn finish_response(
        &mut self,
        cache: &Cache,
        pollers: &mut Pollers,
        now: Instant,
    ) -> Option<Response> {
        let pending = self.response.take()?;
        let gaps = self.client.gaps;
        let mut partitions = Vec::new();
        let mut served = Vec::new();
        for (key, buffer) in pending.buffers {
            let watermarks = buffer
                .watermarks(buffer.log.and_then(|log| cache.watermarks_since(log, pending.first_request)));
            let Some(cursor) = self.cursor_mut(&key) else { continue };
            let has_new_watermarks = cursor.listed_watermarks.replace(watermarks) != Some(watermarks);
            let needs_control_gap = gaps.are_control(cursor.max_bytes);
            if !buffer.is_empty() {
                served.push(key.clone());
            } else if cursor.watched.is_none() {
                self.awake.insert(key.clone());
            }
            if has_new_watermarks || !buffer.is_empty() || buffer.error_code != 0 {
                self.unacknowledged.push(key.clone());
                partitions.push(ListedPartition { key, buffer, watermarks, needs_control_gap });
            }
        }
        // The partitions that have got records come last in the next response, so that no other one starves.
        served.into_iter().for_each(|key| self.wake(key, None, pollers));
        Some(Response {
            session_id: if self.has_session() { self.id.0 } else { NO_SESSION },
            // A consumer need not pause while it gets records from the cache.
            throttle: if pending.totals.has_records { Duration::ZERO } else { self.throttle(now) },
            partitions,
            partition_count: self.cursor_count,
        })
    }
}
