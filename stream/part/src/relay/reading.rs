//! Requests for records and offsets, with the client's rights.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{ApiKey, FetchRequest, FetchResponse, MetadataRequest, TopicName};
use kafka_protocol::protocol::Request as Question;
use node_budget::{PIECE_BYTES, Permit, guarded};
use stream::hosts::Operation;
use tokio::time::Instant;

use super::{Head, Requests, is_closed};
use crate::cluster::{METADATA, topic_name};
use crate::rewrite::answer;
use crate::{BoxError, codes};

/// How long the node relies on what the broker said about a client's rights.
const RIGHTS: Duration = Duration::from_secs(5);
/// The bit for reading in the operations that a client may do.
const READ: i32 = 1 << Operation::Read as i32;
/// The first version of reads that names topics by their ids.
const BY_ID: i16 = 13;

/// Returns the topics in a request or an answer.
type List<M, T> = fn(&mut M) -> &mut Vec<T>;
/// Returns the name of a topic in a request or an answer.
type Name<T> = fn(&mut T) -> &mut TopicName;

/// A topic, as a request names it.
#[derive(PartialEq, Eq, Hash)]
pub(super) enum Key {
    Name(TopicName),
    Id(u128),
}

/// The name of a topic that the client may read, or an error code.
pub(super) type Right = Result<TopicName, i16>;

impl Key {
    fn of(topic: &MetadataRequestTopic) -> Self {
        topic.name.clone().map_or(Self::Id(topic.topic_id.as_u128()), Self::Name)
    }
}

impl Requests {
    /// Sends the response to a read, which counts in the budget. One that finds no room is dropped, and made anew once there is.
    pub(super) async fn fetch_within_budget(
        &mut self,
        head: Head,
        mut request: FetchRequest,
    ) -> Result<(), BoxError> {
        let Head { version, correlation, .. } = head;
        if request.min_bytes > 0 {
            self.in_flight.allow_wait(Duration::from_millis(request.max_wait_ms.max(0) as u64));
        }
        let (reads, mut permit) = (Arc::clone(&self.relay.reads), None);
        let (response, permit) = loop {
            let response =
                answer(ApiKey::Fetch, version, correlation, &self.fetch(version, request.clone()).await?)?;
            let len = response.len() as u64;
            if response.len() <= PIECE_BYTES {
                drop(permit);
                return self.reply(response).await;
            }
            if let Some(permit) = reads.unsent.try_acquire(len).or(permit) {
                break (response, permit);
            }
            drop(response);
            // The next response must fit the permit, and must not keep it while it waits for records.
            request.max_bytes = request.max_bytes.min(len.try_into().unwrap_or(i32::MAX));
            request.max_wait_ms = 0;
            permit = Some(reads.unsent.acquire(len).await);
        };
        let has_slot = matches!(permit, Permit::Slot(_));
        tokio::select! {
            sent = self.reply(guarded(response, permit)) => sent,
            () = reads.unsent.turn_is_over(), if has_slot => {
                tracing::warn!(client = %self.identity.address, "a slow Kafka consumer is disconnected, because others wait for its buffer; raise `buffers` in [node]");
                Err("the client is too slow".into())
            }
        }
    }

    async fn fetch(&mut self, version: i16, request: FetchRequest) -> Result<FetchResponse, BoxError> {
        if names_twice(&request) {
            return Err("a read that names a partition twice".into());
        }
        let topics = request.topics.iter().map(|topic| {
            let name = (version < BY_ID).then(|| topic.topic.clone());
            MetadataRequestTopic::default().with_topic_id(topic.topic_id).with_name(name)
        });
        let rights = self.rights(topics.collect()).await?;
        let response = tokio::select! {
            response = self.relay.reads.answer(request, rights, self.gaps) => response,
            true = is_closed(&mut self.client) => return Err("the client has closed the connection".into()),
        };
        if has_failure(&response) {
            self.in_flight.fail_newest();
        }
        Ok(response)
    }

    pub(super) fn has_views<'n>(&self, mut names: impl Iterator<Item = &'n TopicName>) -> bool {
        let views = self.relay.reads.views.served();
        names.any(|name| views.contains_key(name.as_str()))
    }

    /// Returns the right for each topic. Asks the broker, unless it has answered a moment ago. These questions also keep the broker from
    /// closing the connection of a client that only reads.
    async fn rights(&mut self, topics: Vec<MetadataRequestTopic>) -> Result<Vec<Right>, BoxError> {
        let keys: Vec<Key> = topics.iter().map(Key::of).collect();
        let is_old = Instant::now() >= self.rights_until;
        if is_old {
            self.rights.clear();
            self.rights_until = Instant::now() + RIGHTS;
        }
        // An error is not remembered: the topic may have been made since.
        self.rights.retain(|_, right| right.is_ok());
        if is_old || !keys.iter().all(|key| self.rights.contains_key(key)) {
            let request = MetadataRequest::default()
                .with_topics(Some(topics))
                .with_allow_auto_topic_creation(false)
                .with_include_topic_authorized_operations(true);
            let topics = self.ask(METADATA, &request).await?.topics;
            self.relay.cluster.catch_up(&self.address, &topics).await;
            self.learn_rights(topics)?;
        }
        let unknown = |key: &Key| {
            if matches!(key, Key::Id(_)) { codes::UNKNOWN_TOPIC_ID } else { codes::UNKNOWN_TOPIC }
        };
        Ok(keys.iter().map(|key| self.rights.get(key).cloned().unwrap_or(Err(unknown(key)))).collect())
    }

    fn learn_rights(&mut self, topics: Vec<MetadataResponseTopic>) -> Result<(), BoxError> {
        let rules = self.relay.rules.current()?;
        for topic in topics {
            // A copy of the name does not keep the whole answer in memory.
            let name = topic_name(topic.name.as_ref().map_or("", |name| name.as_str()));
            let right = match topic.error_code {
                0 if topic.topic_authorized_operations & READ == 0 => Err(codes::TOPIC_REFUSED),
                0 if rules.refuse(&self.identity, Operation::Read, &name) => Err(codes::TOPIC_REFUSED),
                0 => Ok(name.clone()),
                codes::LEADER_NOT_AVAILABLE => Err(codes::NOT_LEADER),
                error => Err(error),
            };
            self.rights
                .extend([(Key::Id(topic.topic_id.as_u128()), right.clone()), (Key::Name(name), right)]);
        }
        Ok(())
    }

    /// Asks for the source of each view, and for other topics in the client's name. The functions return the topics of the request and of
    /// the answer, and their names.
    pub(super) async fn ask_by_topic<R: Question + Clone, T, A>(
        &mut self,
        mut request: R,
        version: i16,
        (topics, name): (List<R, T>, Name<T>),
        (answers, answered): (List<R::Response, A>, Name<A>),
    ) -> Result<R::Response, BoxError> {
        let mut all = std::mem::take(topics(&mut request));
        let names =
            all.iter_mut().map(|topic| MetadataRequestTopic::default().with_name(Some(name(topic).clone())));
        let rights = self.rights(names.collect()).await?;
        let (views, mut found, mut others) = (self.relay.reads.views.served(), Vec::new(), Vec::new());
        for (mut topic, right) in all.into_iter().zip(rights) {
            let asked = name(&mut topic).clone();
            let view = views.get(asked.as_str()).filter(|_| right.is_ok());
            let Some(view) = view else {
                others.push(topic);
                continue;
            };
            // Several views may have the same source, which a request must not name twice.
            *name(&mut topic) = topic_name(&view.source);
            let mut one = request.clone();
            topics(&mut one).push(topic);
            let response = self.relay.cluster.ask(&self.address, version, &one, Duration::ZERO).await;
            let mut response = response.inspect_err(|_| self.in_flight.fail_newest())?;
            for mut answer in answers(&mut response).drain(..) {
                *answered(&mut answer) = asked.clone();
                found.push(answer);
            }
        }
        *topics(&mut request) = others;
        let mut response = self.ask(version, &request).await?;
        answers(&mut response).extend(found);
        Ok(response)
    }
}

/// Returns whether the node could not read a partition: it reached no leader, or a view has stopped. Other codes refuse the request.
fn has_failure(response: &FetchResponse) -> bool {
    let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    partitions.any(|data| matches!(data.error_code, codes::NOT_LEADER | codes::UNKNOWN))
}

/// Whether a read names a partition twice. Each takes a place in the questions to brokers.
fn names_twice(request: &FetchRequest) -> bool {
    let mut seen = HashSet::new();
    let mut partitions = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(move |partition| (&topic.topic, topic.topic_id, partition.partition))
    });
    !partitions.all(|partition| seen.insert(partition))
}
