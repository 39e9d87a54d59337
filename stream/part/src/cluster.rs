//! The brokers and their topics, and requests of the node itself.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{FetchRequest, FetchResponse, MetadataRequest, TopicName};
use kafka_protocol::protocol::{Request, StrBytes};
use parking_lot::{Mutex, MutexGuard};
use stream::metadata::{Broker, Lookup, Metadata, Roster, Step};
use stream::ranges::Log;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout, timeout_at};

use crate::access::Access;
use crate::connection::{question, read_answer};
use crate::hedge::first_success;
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
    known: Mutex<Metadata>,
    /// Locked after `known`, if both are needed.
    roster: Mutex<Roster>,
    /// Brokers that answer with old metadata, and that the cluster does not list.
    expelled: watch::Sender<Vec<String>>,
    /// Topics that the node asks for: those of views, and those that clients read.
    followed: Mutex<HashSet<String>>,
    /// When the last lookup began, and its scope. Held during a lookup.
    last_lookup: tokio::sync::Mutex<Option<(Instant, Scope)>>,
    /// Notified when a broker may have restarted.
    pub(crate) restarted: Notify,
}

/// The brokers that a lookup asks at least.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Scope {
    BestBroker,
    AllBrokers,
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
        Self {
            roster: Mutex::new(Roster::new(&bootstrap)),
            bootstrap,
            access: Mutex::new(Arc::new(access)),
            known: Mutex::default(),
            expelled: watch::Sender::default(),
            followed: Mutex::default(),
            last_lookup: tokio::sync::Mutex::default(),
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

    /// Refreshes the metadata if `broker` has told a client newer facts: a recreated topic, more partitions, or a new leader.
    pub(crate) async fn catch_up(&self, broker: &str, told: &[MetadataResponseTopic]) {
        // If the best broker does not know these facts, it may be the one that is wrong.
        for scope in [Scope::BestBroker, Scope::AllBrokers] {
            let is_outdated = told.iter().any(|topic| self.known().is_outdated_by(topic));
            if !is_outdated || self.roster().standing(broker).is_stale() {
                return;
            }
            if self.refresh_from(scope).await.is_err() {
                return;
            }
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

    /// Asks for all brokers, and the topics that the node follows. Callers at the same time share a lookup.
    pub(crate) async fn refresh(&self) -> Result<(), BoxError> {
        self.refresh_from(Scope::BestBroker).await
    }

    async fn refresh_from(&self, scope: Scope) -> Result<(), BoxError> {
        let called = Instant::now();
        let mut last_lookup = self.last_lookup.lock().await;
        if last_lookup.is_some_and(|(begun, last_scope)| begun >= called && last_scope >= scope) {
            return Ok(());
        }
        let begun = Instant::now();
        let names: Vec<String> = self.followed.lock().iter().cloned().collect();
        let topic = |name: &String| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
        let topics = names.iter().map(topic).collect();
        let request =
            MetadataRequest::default().with_topics(Some(topics)).with_allow_auto_topic_creation(false);
        self.learn(self.look_up(scope, &request).await?, &names);
        *last_lookup = Some((begun, scope));
        Ok(())
    }

    /// Returns the metadata to believe.
    async fn look_up(&self, scope: Scope, request: &MetadataRequest) -> Result<Metadata, BoxError> {
        let mut lookup = match scope {
            Scope::BestBroker => Lookup::default(),
            Scope::AllBrokers => Lookup::of_all_brokers(),
        };
        let ask = |address: String| async move {
            let metadata = self.ask_for_metadata(&address, request).await;
            (address, metadata)
        };
        let mut requests = FuturesUnordered::new();
        loop {
            let step = {
                let known = self.known();
                lookup.poll(&mut self.roster(), &known, Instant::now().into_std())
            };
            let ended = match step {
                Step::Ask(addresses) => {
                    requests.extend(addresses.into_iter().map(ask));
                    continue;
                }
                Step::Wait(Some(until)) => timeout_at(until.into(), requests.next()).await.unwrap_or(None),
                Step::Wait(None) => requests.next().await,
                Step::Believe(metadata) => return Ok(metadata),
                Step::Fail(failure) => return Err(failure.into()),
            };
            if let Some((address, metadata)) = ended {
                lookup.handle_outcome(&address, metadata);
            }
        }
    }

    /// Asks one address, and notes the outcome in the roster. Returns `None` if the request fails.
    pub(crate) async fn ask_for_metadata(
        &self,
        address: &str,
        request: &MetadataRequest,
    ) -> Option<Metadata> {
        match self.ask(address, METADATA, request, Duration::ZERO).await {
            Ok(response) => {
                let metadata = Metadata::from(response);
                self.roster().note_response(address, &metadata);
                Some(metadata)
            }
            Err(error) => {
                if self.roster().note_failure(address, error.to_string()) {
                    self.restarted.notify_one();
                }
                None
            }
        }
    }

    fn learn(&self, metadata: Metadata, names: &[String]) {
        let mut followed = self.followed.lock();
        for name in names {
            if !metadata.topics.contains_key(name) && !metadata.refused.contains(name) {
                followed.remove(name);
            }
        }
        drop(followed);
        let mut known = self.known();
        *known = metadata;
        let roster = self.roster();
        let mut expelled = roster.ranked();
        expelled.retain(|address| roster.standing(address).is_stale() && !known.lists(address));
        self.expelled.send_if_modified(|old| std::mem::replace(old, expelled) != *old);
    }

    /// Waits until the cluster has dropped a broker that still answers.
    pub(crate) async fn wait_until_expelled(&self, broker: &str) {
        _ = self.expelled.subscribe().wait_for(|all| all.iter().any(|address| address == broker)).await;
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
        let response = self.ask_any(METADATA, &request).await.ok();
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

    /// Asks the best broker that answers. The request must change nothing, because several brokers may get it.
    pub(crate) async fn ask_any<R: Request>(
        &self,
        version: i16,
        request: &R,
    ) -> Result<R::Response, BoxError> {
        let groups = self.roster().groups();
        let ask = |broker: String| async move { self.ask(&broker, version, request, Duration::ZERO).await };
        first_success(groups, ask).await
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

    pub(crate) fn roster(&self) -> MutexGuard<'_, Roster> {
        self.roster.lock()
    }

    fn known(&self) -> MutexGuard<'_, Metadata> {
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
