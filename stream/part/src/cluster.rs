//! The brokers and their topics, and requests of the node itself.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::{
    MetadataResponse, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{FetchRequest, FetchResponse, MetadataRequest, TopicName};
use kafka_protocol::protocol::{Request, StrBytes};
use parking_lot::{Mutex, MutexGuard};
use stream::ranges::Log;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::access::Access;
use crate::connection::{question, read_answer};
use crate::health::Health;
use crate::{BoxError, codes};

/// How long a broker may take for an answer, besides the time it may wait for records.
const ANSWER: Duration = Duration::from_secs(15);
/// The version in which the node reads: it names topics by their ids.
const FETCH: i16 = 13;
/// The version in which the node asks for metadata: it has the ids of topics.
pub(crate) const METADATA: i16 = 12;

/// The Kafka cluster, as the node knows it.
pub(crate) struct Cluster {
    bootstrap: Vec<String>,
    access: Mutex<Arc<Access>>,
    known: Mutex<Known>,
    /// Topics that the node asks for: those of views, and those that clients read.
    followed: Mutex<HashSet<String>>,
    /// When the last look at the cluster began. Held during a look.
    looked: tokio::sync::Mutex<Option<Instant>>,
    pub(crate) health: Mutex<Health>,
    /// Notified when a broker may have restarted.
    pub(crate) restarted: Notify,
}

#[derive(Default)]
struct Known {
    id: String,
    brokers: BTreeMap<i32, Broker>,
    controller: i32,
    /// Brokers that have left the cluster, but still have replicas of followed topics.
    missing: BTreeMap<i32, Broker>,
    /// The partitions of each topic are sorted by their numbers.
    topics: HashMap<String, MetadataResponseTopic>,
    /// Topics that the node may not see.
    refused: HashSet<String>,
}

impl Known {
    fn partition(&self, topic: &str, index: i32) -> Option<(u128, &MetadataResponsePartition)> {
        let topic = self.topics.get(topic)?;
        let place = topic.partitions.binary_search_by_key(&index, |found| found.partition_index).ok()?;
        Some((topic.topic_id.as_u128(), &topic.partitions[place]))
    }
}

/// A broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Broker {
    /// Host and port.
    pub(crate) address: Arc<str>,
    /// `broker.rack`, if it is set.
    pub(crate) rack: Option<Arc<str>>,
}

/// Who leads a partition.
pub(crate) struct Leader {
    pub(crate) topic_id: u128,
    pub(crate) epoch: i32,
    pub(crate) broker: Broker,
}

impl Leader {
    /// Returns the log of the partition under this leader.
    pub(crate) fn log(&self, partition: i32, committed: bool, view: u64) -> Log {
        Log { topic: self.topic_id, partition, epoch: self.epoch, committed, view }
    }
}

impl Cluster {
    pub(crate) fn new(bootstrap: Vec<String>, access: Access) -> Self {
        let (known, followed, looked) = Default::default();
        let health =
            bootstrap.iter().map(|broker| (broker.clone(), Some("the node has just started".to_owned())));
        let health = Mutex::new(health.collect());
        Self {
            bootstrap,
            access: Mutex::new(Arc::new(access)),
            known,
            followed,
            looked,
            health,
            restarted: Notify::new(),
        }
    }

    pub(crate) fn access(&self) -> Arc<Access> {
        Arc::clone(&self.access.lock())
    }

    /// Takes on other credentials. Further requests use new connections.
    pub(crate) fn set_access(&self, access: Access) {
        *self.access.lock() = Arc::new(access);
    }

    /// Looks at the cluster again if a client was told newer facts: a topic that was made again, more partitions, or a new leader.
    pub(crate) async fn catch_up(&self, told: &[MetadataResponseTopic]) {
        let is_newer = |topic: &MetadataResponseTopic| {
            let (known, name) = (self.known(), topic.name.as_ref().map_or("", |name| name.as_str()));
            known.topics.contains_key(name)
                && topic.partitions.iter().any(|new| {
                    let old = known.partition(name, new.partition_index);
                    old.is_none_or(|(id, old)| {
                        id != topic.topic_id.as_u128() || old.leader_epoch < new.leader_epoch
                    })
                })
        };
        if told.iter().any(is_newer) {
            _ = self.refresh().await;
        }
    }

    /// Asks for the topics from now on.
    pub(crate) async fn follow<'t>(&self, topics: impl IntoIterator<Item = &'t str>) {
        let mut is_new = false;
        for topic in topics {
            if !self.known().topics.contains_key(topic) {
                self.followed.lock().insert(topic.to_owned());
                is_new = true;
            }
        }
        if is_new {
            // Readers see an unknown topic if this fails, and ask again.
            _ = self.refresh().await;
        }
    }

    /// Asks for all brokers, and the topics that the node follows. Any broker that answers will do. Callers at the same time share a
    /// look.
    pub(crate) async fn refresh(&self) -> Result<(), BoxError> {
        let called = Instant::now();
        let mut looked = self.looked.lock().await;
        if looked.is_some_and(|begun| begun >= called) {
            return Ok(());
        }
        let begun = Instant::now();
        let names: Vec<String> = self.followed.lock().iter().cloned().collect();
        let topic = |name: &String| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
        let topics = names.iter().map(topic).collect();
        let request =
            MetadataRequest::default().with_topics(Some(topics)).with_allow_auto_topic_creation(false);
        self.learn(self.ask_any(METADATA, &request, Duration::ZERO).await?, &names);
        *looked = Some(begun);
        Ok(())
    }

    fn learn(&self, metadata: MetadataResponse, names: &[String]) {
        let brokers = metadata.brokers.into_iter().map(|broker| {
            let address = format!("{}:{}", broker.host, broker.port).into();
            (broker.node_id.0, Broker { address, rack: broker.rack.map(|rack| rack.as_str().into()) })
        });
        let mut known = Known {
            id: metadata.cluster_id.map_or_else(String::new, |id| id.to_string()),
            brokers: brokers.collect(),
            controller: metadata.controller_id.0,
            ..Known::default()
        };
        for mut topic in metadata.topics {
            let Some(name) = topic.name.as_ref().map(|name| name.to_string()) else { continue };
            topic.partitions.sort_unstable_by_key(|partition| partition.partition_index);
            match topic.error_code {
                0 => _ = known.topics.insert(name, topic),
                codes::TOPIC_REFUSED => _ = known.refused.insert(name),
                _ => {}
            }
        }
        let mut followed = self.followed.lock();
        for gone in
            names.iter().filter(|name| !known.topics.contains_key(*name) && !known.refused.contains(*name))
        {
            followed.remove(gone);
        }
        drop(followed);
        let mut old = self.known();
        let replicas =
            known.topics.values().flat_map(|topic| &topic.partitions).flat_map(|found| &found.replica_nodes);
        let missing = replicas.map(|id| id.0).filter(|id| !known.brokers.contains_key(id));
        known.missing = missing
            .filter_map(|id| Some((id, old.brokers.get(&id).or(old.missing.get(&id))?.clone())))
            .collect();
        *old = known;
    }

    /// Returns the id that the cluster has given itself.
    pub(crate) fn id(&self) -> String {
        self.known().id.clone()
    }

    /// Returns the address of a broker.
    pub(crate) fn broker(&self, id: i32) -> Option<String> {
        Some(self.known().brokers.get(&id)?.address.to_string())
    }

    /// Returns the ids of all brokers.
    pub(crate) fn brokers(&self) -> Vec<i32> {
        self.known().brokers.keys().copied().collect()
    }

    /// Returns the address of the broker that makes topics. With ZooKeeper, all others refuse to.
    pub(crate) fn controller(&self) -> Option<String> {
        let id = self.known().controller;
        self.broker(id)
    }

    /// Returns the addresses by which the node may reach any broker. Brokers that did not answer come last.
    pub(crate) fn any(&self) -> Vec<String> {
        let others = self.expected().into_iter().filter(|address| !self.bootstrap.contains(address));
        let mut all: Vec<String> = self.bootstrap.iter().cloned().chain(others).collect();
        let health = self.health.lock();
        all.sort_by_key(|address| health.get(address).is_some_and(Option::is_some));
        all
    }

    /// Returns the addresses of the brokers that should answer.
    pub(crate) fn expected(&self) -> Vec<String> {
        let known = self.known();
        if known.brokers.is_empty() {
            return self.bootstrap.clone();
        }
        known
            .brokers
            .values()
            .chain(known.missing.values())
            .map(|broker| broker.address.to_string())
            .collect()
    }

    /// Returns a topic with its partitions.
    pub(crate) fn topic(&self, topic: &str) -> Option<MetadataResponseTopic> {
        self.known().topics.get(topic).cloned()
    }

    /// Returns the leader of a partition.
    pub(crate) fn leader(&self, topic: &str, partition: i32) -> Option<Leader> {
        let known = self.known();
        let (topic_id, found) = known.partition(topic, partition)?;
        let broker = known.brokers.get(&found.leader_id.0)?.clone();
        Some(Leader { topic_id, epoch: found.leader_epoch, broker })
    }

    /// Returns the error code for a partition of which [`Cluster::leader`] knows no leader.
    pub(crate) fn why_no_leader(&self, topic: &str, partition: i32) -> i16 {
        let known = self.known();
        match known.partition(topic, partition) {
            Some(_) => codes::NOT_LEADER,
            None if known.refused.contains(topic) => codes::TOPIC_REFUSED,
            None => codes::UNKNOWN_TOPIC,
        }
    }

    /// Returns a broker if its replica of the partition is in sync.
    pub(crate) fn replica(&self, topic: &str, partition: i32, broker: i32) -> Option<Broker> {
        let known = self.known();
        let is_in_sync = known.partition(topic, partition)?.1.isr_nodes.contains(&broker.into());
        known.brokers.get(&broker).filter(|_| is_in_sync).cloned()
    }

    /// Returns the name of the topic with this id. `None` if it is gone.
    pub(crate) fn topic_name(&self, id: u128) -> Option<String> {
        let known = self.known();
        let (name, _) = known.topics.iter().find(|(_, topic)| topic.topic_id.as_u128() == id)?;
        Some(name.clone())
    }

    /// Returns the name of the topic with this id, or an error code. Asks a broker for a topic that the node does not follow yet.
    pub(crate) async fn find_name(&self, id: u128) -> Result<String, i16> {
        if let Some(name) = self.topic_name(id) {
            return Ok(name);
        }
        let request = MetadataRequest::default().with_topics(Some(vec![topic_id(id)]));
        let response = self.ask_any(METADATA, &request, Duration::ZERO).await.ok();
        let topic = response.and_then(|mut response| response.topics.pop()).ok_or(codes::UNKNOWN_TOPIC_ID)?;
        let name = topic.name.filter(|_| topic.error_code == 0).map(|name| name.to_string());
        let name =
            name.ok_or(if topic.error_code == 0 { codes::UNKNOWN_TOPIC_ID } else { topic.error_code })?;
        self.follow([name.as_str()]).await;
        Ok(name)
    }

    /// Sends a request of the node itself. The broker may wait for `patience` before it answers.
    pub(crate) async fn ask<R: Request>(
        &self,
        broker: &str,
        version: i16,
        request: &R,
        patience: Duration,
    ) -> Result<R::Response, BoxError> {
        self.exchange(broker, version, request, patience, |_| true).await
    }

    /// Asks the first broker that answers.
    pub(crate) async fn ask_any<R: Request>(
        &self,
        version: i16,
        request: &R,
        patience: Duration,
    ) -> Result<R::Response, BoxError> {
        let mut failure = "no broker is configured".into();
        for broker in self.any() {
            match self.ask(&broker, version, request, patience).await {
                Ok(answer) => return Ok(answer),
                Err(error) => failure = format!("broker {broker}: {error}").into(),
            }
        }
        Err(failure)
    }

    /// Reads records.
    pub(crate) async fn fetch(
        &self,
        broker: &str,
        request: &FetchRequest,
    ) -> Result<FetchResponse, BoxError> {
        let patience = Duration::from_millis(request.max_wait_ms.max(0) as u64);
        // A broker does not listen to a connection while it throttles it.
        self.exchange(broker, FETCH, request, patience, |answer| answer.throttle_time_ms <= 0).await
    }

    async fn exchange<R: Request>(
        &self,
        broker: &str,
        version: i16,
        request: &R,
        patience: Duration,
        is_reusable: fn(&R::Response) -> bool,
    ) -> Result<R::Response, BoxError> {
        let (access, question) = (self.access(), question(version, request)?);
        let answer = timeout(ANSWER + patience, access.exchange(broker, &question, &self.restarted)).await;
        let (answer, connection) = answer.map_err(|_| "no answer in time")??;
        let answer = read_answer::<R>(version, answer)?;
        if is_reusable(&answer) {
            access.keep(broker, connection);
        }
        Ok(answer)
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }
}

/// Returns the name of a topic as messages have it.
pub(crate) fn topic_name(name: &str) -> TopicName {
    TopicName(StrBytes::from_string(name.to_owned()))
}

/// Returns the topic with this id, as a request for metadata has it.
pub(crate) fn topic_id(id: u128) -> MetadataRequestTopic {
    // Any 32 hexadecimal digits are an id.
    MetadataRequestTopic::default()
        .with_name(None)
        .with_topic_id(format!("{id:032x}").parse().unwrap_or_default())
}
