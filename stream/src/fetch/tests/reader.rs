//! An application with Java's consumer, which reads one partition from the brokers or through the node.
//!
//! It validates its position after each election (KIP-320). Requests other than fetches take no time.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use uuid::Uuid;

use super::cluster::{Sender, Topic, partitions_of};
use super::millis;
use super::shell::NO_LIMITS;
use super::world::{NODE, World};
use crate::batch::{batches, each_record};
use crate::codes;
use crate::fetch::{ClientInfo, ConsumerId, TopicKey};
use crate::tails::OffsetAndEpoch;
use crate::view_topics::{Lifetime, ViewTopics};

/// `retry.backoff.ms`
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// A record that the application has got.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Seen {
    pub(super) offset: i64,
    pub(super) key: Bytes,
    pub(super) value: Option<Bytes>,
}

impl Seen {
    /// Returns the records of whole batches.
    pub(super) fn all_in(data: &[u8]) -> Vec<Self> {
        let mut all = Vec::new();
        each_record(data, |record| {
            let key = Bytes::copy_from_slice(record.key.unwrap_or_default());
            all.push(Self { offset: record.offset, key, value: record.value.map(Bytes::copy_from_slice) });
        });
        all
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Habits {
    pub(super) topic: Topic,
    pub(super) max_wait: Duration,
    pub(super) max_bytes: i32,
    /// `metadata.max.age.ms`
    pub(super) metadata_age: Duration,
    /// Whether it commits the offset after its last record, as librdkafka does, and not its position.
    pub(super) commits_last_record: bool,
}

/// The leader of the partition, as the reader knows it.
#[derive(Clone, Copy)]
struct Leadership {
    topic_id: Uuid,
    broker: usize,
    epoch: i32,
}

pub(super) struct Reader {
    habits: Habits,
    /// The connection to the node. A direct reader has none, and filters for itself.
    consumer: Option<ConsumerId>,
    is_in_group: bool,
    leadership: Option<Leadership>,
    metadata_due: Instant,
    position: Option<OffsetAndEpoch>,
    after_last_record: Option<OffsetAndEpoch>,
    /// The leader epoch under which the position was validated.
    validated: i32,
    /// The last high watermark that a response has listed.
    high: Option<i64>,
    /// Gets the response to the request in flight. It is `None` inside if the response is lost.
    inbox: Option<Rc<RefCell<Option<Option<FetchResponse>>>>>,
    paused_until: Instant,
    pub(super) records: Vec<Seen>,
}

impl Reader {
    pub(super) fn new(world: &mut World, habits: Habits, is_direct: bool, is_in_group: bool) -> Self {
        Self {
            habits,
            consumer: (!is_direct).then(|| world.fetchers[NODE].add_consumer()),
            is_in_group,
            leadership: None,
            metadata_due: world.now,
            position: None,
            after_last_record: None,
            validated: -1,
            high: None,
            inbox: None,
            paused_until: world.now,
            records: Vec::new(),
        }
    }

    /// Returns the topic that the reader names in its requests.
    fn named_topic(&self) -> Topic {
        if self.consumer.is_some() { self.habits.topic } else { self.habits.topic.source() }
    }

    /// Returns the group, with the topic to which it commits. Each topic and view has a direct group, and one at the node.
    fn commit_key(&self) -> (Topic, (Topic, bool)) {
        (self.named_topic(), (self.habits.topic, self.consumer.is_some()))
    }

    pub(super) fn has_no_lag(&self) -> bool {
        self.position.zip(self.high).is_some_and(|((offset, _), high)| offset >= high)
    }

    /// Returns whether the reader is at the end of the log under its present leader.
    pub(super) fn has_caught_up(&self, world: &World) -> bool {
        let partition = world.cluster.partition(self.habits.topic, 0);
        self.validated == partition.epoch
            && self.has_no_lag()
            && self.position.is_some_and(|(offset, _)| offset == partition.high())
    }

    /// Commits, and closes the connection. Returns the records.
    pub(super) fn close(self, world: &mut World) -> Vec<Seen> {
        let position = if self.habits.commits_last_record { self.after_last_record } else { self.position };
        if self.is_in_group {
            world.cluster.commits.extend(position.map(|position| (self.commit_key(), position)));
        }
        if let Some(consumer) = self.consumer {
            world.waiters.remove(&(NODE, consumer));
            world.fetchers[NODE].remove_consumer(consumer);
        }
        self.records
    }

    /// Takes a response, or sends the next request.
    pub(super) fn step(&mut self, world: &mut World, view_topics: &ViewTopics) {
        if let Some(inbox) = &self.inbox {
            let Some(response) = inbox.take() else { return };
            self.inbox = None;
            match response.as_ref().and_then(|response| partitions_of(response).next()) {
                Some(data) => self.consume(data, world.now),
                None => self.back_off(world.now),
            }
        } else if world.now >= self.paused_until {
            match self.prepare(world, view_topics) {
                Some((leadership, offset)) => self.fetch(world, leadership, offset),
                None => self.back_off(world.now),
            }
        }
    }

    fn back_off(&mut self, now: Instant) {
        self.paused_until = now + RETRY_BACKOFF;
        self.metadata_due = now;
    }

    /// Returns the leader and the offset for a fetch, unless the reader has to try again.
    fn prepare(&mut self, world: &mut World, view_topics: &ViewTopics) -> Option<(Leadership, i64)> {
        if world.now >= self.metadata_due {
            self.refresh_metadata(world, view_topics)?;
        }
        let leadership = self.leadership?;
        let (mut offset, epoch) = match self.position {
            Some(position) => position,
            None => self.committed(world, view_topics)?,
        };
        self.position = Some((offset, epoch));
        // The node passes `OffsetForLeaderEpoch` on to the leader of the source.
        let partition = world.cluster.partition(self.habits.topic, 0);
        if leadership.epoch > self.validated && epoch >= 0 {
            if leadership.epoch != partition.epoch {
                return None;
            }
            let (end, end_epoch) = partition.end_of_epoch(epoch);
            if end < offset {
                offset = end;
                self.position = Some((end, end_epoch));
                self.high = None;
            }
        }
        self.validated = leadership.epoch;
        Some((leadership, offset))
    }

    fn refresh_metadata(&mut self, world: &World, view_topics: &ViewTopics) -> Option<()> {
        let named = self.named_topic();
        let mut topic = world.cluster.metadata().topics.get(&named.text())?.clone();
        if named.view != 0 {
            view_topics.show(&named.text(), &named.source().text(), &world.node_metadata(), &mut topic);
        }
        let partition = topic.partitions.first()?;
        let new = Leadership {
            topic_id: topic.topic_id,
            broker: partition.leader_id.0 as usize,
            epoch: partition.leader_epoch,
        };
        if self.leadership.is_none_or(|old| old.topic_id != new.topic_id || old.epoch <= new.epoch) {
            self.leadership = Some(new);
        }
        self.metadata_due = world.now + self.habits.metadata_age;
        Some(())
    }

    /// Returns the position at which the reader begins, unless the node tells it to try again.
    fn committed(&self, world: &World, view_topics: &ViewTopics) -> Option<OffsetAndEpoch> {
        let commit = world.cluster.commits.get(&self.commit_key());
        let (Some(&(offset, epoch)), true) = (commit, self.is_in_group) else { return Some((0, -1)) };
        let named = self.named_topic();
        if named.view == 0 {
            return Some((offset, epoch));
        }
        let (view, source) = (named.text(), named.source().text());
        let Lifetime::Current(_) = view_topics.lifetime(&view, &source, &world.cluster.metadata()) else {
            return None;
        };
        let log = world.node_metadata().leader(&source, 0)?.log(0, false, named.view);
        Some(world.fetchers[NODE].skip_unmatched(log, (offset, epoch)).unwrap_or((offset, epoch)))
    }

    fn fetch(&mut self, world: &mut World, leadership: Leadership, offset: i64) {
        let partition = FetchPartition::default()
            .with_fetch_offset(offset)
            .with_current_leader_epoch(leadership.epoch)
            .with_partition_max_bytes(self.habits.max_bytes);
        let topic = FetchTopic::default().with_topic_id(leadership.topic_id).with_partitions(vec![partition]);
        let request = FetchRequest::default()
            .with_session_epoch(-1)
            .with_min_bytes(1)
            .with_max_wait_ms(self.habits.max_wait.as_millis() as i32)
            .with_topics(vec![topic]);
        let inbox = Rc::clone(self.inbox.insert(Rc::default()));
        let Some(consumer) = self.consumer else {
            let sender = Sender { user: None, client_id: "direct".to_owned() };
            let reply = move |_: &mut World, response| _ = inbox.replace(Some(response));
            return world.call_broker(leadership.broker, sender, request, Box::new(reply));
        };
        let client = ClientInfo::default();
        world.update(NODE, |fetcher, now| fetcher.handle_request(consumer, &request, client, now)).unwrap();
        let source_id = world.node_metadata().topic_id(&self.habits.topic.source().text()).unwrap();
        let subject = self.habits.topic.subject_in(source_id);
        let subjects = HashMap::from([(TopicKey::Id(leadership.topic_id), Ok(subject))]);
        let respond = move |world: &mut World, response: crate::fetch::Response| {
            world.update(NODE, |fetcher, _| fetcher.end_request(consumer));
            inbox.replace(Some(Some(response.into_message().0)));
        };
        world.begin_response(NODE, consumer, &subjects, NO_LIMITS, self.habits.max_wait, respond);
    }

    fn consume(&mut self, data: &PartitionData, now: Instant) {
        match data.error_code {
            0 => {}
            // `auto.offset.reset=earliest`
            codes::OUT_OF_RANGE => return self.position = Some((0, -1)),
            _ => return self.back_off(now),
        }
        let mut rest = data.records.as_deref().unwrap_or_default();
        for batch in batches(rest) {
            let mut records = Seen::all_in(rest.split_off(..batch.byte_len()).unwrap());
            let (offset, _) = self.position.unwrap();
            let filters = self.consumer.is_none();
            records
                .retain(|seen| seen.offset >= offset && (!filters || self.habits.topic.shows(seen.offset)));
            if let Some(last) = records.last() {
                self.after_last_record = Some((last.offset + 1, batch.leader_epoch()));
            }
            self.records.append(&mut records);
            self.position = Some((batch.next_offset(), batch.leader_epoch()));
        }
        if data.high_watermark >= 0 {
            self.high = Some(data.high_watermark);
        }
        self.paused_until = now + millis(if self.habits.max_wait.is_zero() { 50 } else { 1 });
    }
}
