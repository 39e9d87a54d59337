//! The brokers and their topics, and requests of the node itself.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{FetchRequest, FetchResponse, MetadataRequest, TopicName};
use kafka_protocol::protocol::{Request, StrBytes};
use parking_lot::{Mutex, MutexGuard};
use stream::fetch::RefreshReason;
use stream::metadata::{Lookup, Metadata, Roster, Step};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::access::Access;
use crate::buffers::ResponseBuffer;
use crate::connection::{decode_response, encode_request, encode_request_as};
use crate::hedge::first_success;
use crate::{BoxError, REFRESH, codes};

/// How long a broker may take for an answer, besides the time it may wait for records.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The version in which the node reads: it names topics by their ids.
pub(crate) const FETCH_VERSION: i16 = 13;
/// The version in which the node asks for metadata: it has the ids of topics.
pub(crate) const METADATA: i16 = 12;
/// The node stops asking for a topic that nothing has used for this long.
const UNUSED_TOPIC_TIMEOUT: Duration = Duration::from_secs(60);
/// Without a sign of a change, the time between two lookups is [`REFRESH`] for each of this many partitions. A lookup lists them all.
const PARTITIONS_PER_REFRESH: usize = 100;
/// Maximum time between two lookups.
const MAX_REFRESH_INTERVAL: Duration = Duration::from_secs(120);
/// Minimum time between two lookups that fetch requests have asked for.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// The Kafka cluster, as the node knows it.
pub(crate) struct Cluster {
    bootstrap: Vec<String>,
    access: Mutex<Arc<Access>>,
    known: Mutex<Arc<Metadata>>,
    /// Locked after `known`, if both are needed.
    roster: Mutex<Roster>,
    /// Brokers that answer with old metadata, and that the cluster does not list.
    expelled: watch::Sender<Vec<String>>,
    /// The topics that the node asks for, each with the time of its last use. They are those of views, and those that clients read.
    followed: Mutex<HashMap<String, Instant>>,
    /// Whether a broker has failed or has listed other brokers, since the last periodic lookup.
    have_brokers_changed: AtomicBool,
    /// The strongest reason for which the fetcher has requested a lookup that has not begun yet.
    requested_refresh: watch::Sender<Option<RefreshReason>>,
    /// When the last lookup began, and its scope. Held during a lookup.
    last_lookup: tokio::sync::Mutex<Option<(Instant, Scope)>>,
    /// Changes when the metadata has a new topic, or one with another id.
    topic_changes: watch::Sender<()>,
    /// Notified when a broker may have restarted.
    pub(crate) restarted: Notify,
}

/// The brokers that a lookup asks at least.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Scope {
    BestBroker,
    AllBrokers,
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
            have_brokers_changed: AtomicBool::new(false),
            requested_refresh: watch::Sender::default(),
            last_lookup: tokio::sync::Mutex::default(),
            topic_changes: watch::Sender::default(),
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

    /// Asks for the topics from now on, until nothing has followed them for [`UNUSED_TOPIC_TIMEOUT`].
    pub(crate) async fn follow<'t>(&self, topics: impl IntoIterator<Item = &'t str>) {
        if self.note_use(topics) {
            // Readers see an unknown topic if this fails, and ask again.
            _ = self.refresh().await;
        }
    }

    /// Like [`Self::follow`], but leaves the lookup to the next refresh. Returns whether one of the topics is not known yet.
    pub(crate) fn note_use<'t>(&self, topics: impl IntoIterator<Item = &'t str>) -> bool {
        let known = self.metadata();
        let now = Instant::now();
        let mut followed = self.followed.lock();
        let mut has_unknown = false;
        for topic in topics {
            match followed.get_mut(topic) {
                Some(used) => *used = now,
                None => _ = followed.insert(topic.to_owned(), now),
            }
            has_unknown |= !known.topics.contains_key(topic);
        }
        has_unknown
    }

    /// Has [`Self::refresh_when_requested`] look the metadata up.
    pub(crate) fn request_refresh(&self, reason: RefreshReason) {
        self.requested_refresh.send_modify(|requested| *requested = (*requested).max(Some(reason)));
    }

    /// Waits for [`Self::request_refresh`], and refreshes the metadata.
    pub(crate) async fn refresh_when_requested(&self) {
        _ = self.requested_refresh.subscribe().wait_for(Option::is_some).await;
        let last_begun = self.last_lookup.lock().await.map(|(begun, _)| begun);
        sleep_until(last_begun.map_or_else(Instant::now, |begun| begun + MIN_REFRESH_INTERVAL)).await;
        let reason = self.requested_refresh.send_replace(None);
        let old = self.metadata();
        let is_unchanged = self.refresh().await.is_ok() && old.changed_topics(&self.metadata()).is_empty();
        // If the best broker does not know what a consumer knows, it may be the one that is wrong.
        if is_unchanged && reason == Some(RefreshReason::ConsumerIsAhead) {
            _ = self.refresh_from(Scope::AllBrokers).await;
        }
    }

    /// Returns the minimum time between two periodic lookups.
    pub(crate) fn refresh_interval(&self) -> Duration {
        let partitions: usize = self.metadata().topics.values().map(|topic| topic.partitions.len()).sum();
        MAX_REFRESH_INTERVAL.min(REFRESH * (partitions / PARTITIONS_PER_REFRESH) as u32)
    }

    /// Refreshes the metadata, unless it has many partitions, is recent, and the brokers have not changed. Call this every [`REFRESH`].
    pub(crate) async fn refresh_if_due(&self) -> Result<(), BoxError> {
        let interval = self.refresh_interval();
        let is_recent = self.last_lookup.lock().await.is_some_and(|(begun, _)| begun.elapsed() < interval);
        if !self.have_brokers_changed.swap(false, Ordering::Relaxed) && is_recent {
            return Ok(());
        }
        self.refresh().await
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
        let names = self.remove_unused_topics();
        let request = metadata_request(names.iter().map(String::as_str));
        self.learn(self.look_up(scope, &request).await?, &names);
        *last_lookup = Some((begun, scope));
        Ok(())
    }

    /// Forgets the topics that nothing uses. Returns the names of the others.
    fn remove_unused_topics(&self) -> Vec<String> {
        let mut followed = self.followed.lock();
        for (name, _) in followed.extract_if(|_, used| used.elapsed() >= UNUSED_TOPIC_TIMEOUT) {
            Arc::make_mut(&mut self.known.lock()).topics.remove(&name);
        }
        followed.keys().cloned().collect()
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
            let known = self.metadata();
            let step = lookup.poll(&mut self.roster(), &known, Instant::now().into_std());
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
                self.have_brokers_changed
                    .fetch_or(metadata.brokers != self.metadata().brokers, Ordering::Relaxed);
                Some(metadata)
            }
            Err(error) => {
                let is_listed = self.metadata().lists(address);
                self.have_brokers_changed.fetch_or(is_listed, Ordering::Relaxed);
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
            if !metadata.knows(name) {
                followed.remove(name);
            }
        }
        drop(followed);
        let mut known = self.known.lock();
        let has_new_topics = !known.has_topics_of(&metadata);
        *known = Arc::new(metadata);
        if has_new_topics {
            self.topic_changes.send_replace(());
        }
        let roster = self.roster();
        let mut expelled = roster.ranked();
        expelled.retain(|address| roster.standing(address).is_stale() && !known.lists(address));
        self.expelled.send_if_modified(|old| std::mem::replace(old, expelled) != *old);
    }

    /// Returns a receiver that wakes when the metadata has a new topic, or one with another id.
    pub(crate) fn topic_changes(&self) -> watch::Receiver<()> {
        self.topic_changes.subscribe()
    }

    /// Waits until the cluster has dropped a broker that still answers.
    pub(crate) async fn wait_until_expelled(&self, broker: &str) {
        _ = self.expelled.subscribe().wait_for(|all| all.iter().any(|address| address == broker)).await;
    }

    /// Returns the id that the cluster has given itself.
    pub(crate) fn id(&self) -> String {
        self.metadata().id.clone()
    }

    /// Returns the address of a broker.
    pub(crate) fn broker(&self, id: i32) -> Option<String> {
        Some(self.metadata().brokers.get(&id)?.address.to_string())
    }

    /// Returns the ids of all brokers.
    pub(crate) fn brokers(&self) -> Vec<i32> {
        self.metadata().brokers.keys().copied().collect()
    }

    /// Returns the address of the broker that makes topics. With ZooKeeper, all others refuse to.
    pub(crate) fn controller(&self) -> Option<String> {
        let id = self.metadata().controller;
        self.broker(id)
    }

    /// Returns the addresses of the brokers that should answer.
    pub(crate) fn expected(&self) -> Vec<String> {
        let known = self.metadata();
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
        self.metadata().topics.get(topic).cloned()
    }

    /// Returns the name of the topic with this id. `None` if it is gone.
    pub(crate) fn topic_name(&self, id: u128) -> Option<String> {
        self.metadata().topic_name(id).map(str::to_owned)
    }

    /// Returns the name of the topic with this id, or an error code. Asks a broker for a topic that the node does not follow yet.
    pub(crate) async fn find_name(&self, id: u128) -> Result<String, i16> {
        if let Some(name) = self.topic_name(id) {
            self.note_use([name.as_str()]);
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

    /// Sends a request of the node itself. The broker may wait for `max_wait` before it answers.
    pub(crate) async fn ask<R: Request>(
        &self,
        broker: &str,
        version: i16,
        request: &R,
        max_wait: Duration,
    ) -> Result<R::Response, BoxError> {
        let message = encode_request(version, request)?;
        let time_limit = RESPONSE_TIMEOUT + max_wait;
        Ok(self.exchange::<R>(broker, version, &message, None, time_limit, |_| true).await?.0)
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

    /// Reads records, within the quota of `client_id`. Returns the response and its length.
    pub(crate) async fn fetch(
        &self,
        broker: &str,
        request: &FetchRequest,
        client_id: Option<StrBytes>,
        buffer: &ResponseBuffer,
        time_limit: Duration,
    ) -> Result<(FetchResponse, usize), BoxError> {
        let message = encode_request_as(FETCH_VERSION, request, client_id)?;
        // A broker does not listen to a connection while it throttles it.
        self.exchange::<FetchRequest>(broker, FETCH_VERSION, &message, Some(buffer), time_limit, |answer| {
            answer.throttle_time_ms <= 0
        })
        .await
    }

    async fn exchange<R: Request>(
        &self,
        broker: &str,
        version: i16,
        message: &[u8],
        buffer: Option<&ResponseBuffer>,
        time_limit: Duration,
        is_reusable: fn(&R::Response) -> bool,
    ) -> Result<(R::Response, usize), BoxError> {
        let access = self.access();
        let answer = timeout(time_limit, access.exchange(broker, message, buffer, &self.restarted)).await;
        let (answer, connection) = answer.map_err(|_| "no answer in time")??;
        let len = answer.len();
        let answer = decode_response::<R>(version, answer)?;
        if is_reusable(&answer) {
            access.keep(broker, connection);
        }
        Ok((answer, len))
    }

    pub(crate) fn roster(&self) -> MutexGuard<'_, Roster> {
        self.roster.lock()
    }

    /// Returns the current metadata.
    pub(crate) fn metadata(&self) -> Arc<Metadata> {
        Arc::clone(&self.known.lock())
    }
}

/// Returns a request for the metadata of some topics, which creates none of them.
pub(crate) fn metadata_request<'t>(topics: impl IntoIterator<Item = &'t str>) -> MetadataRequest {
    let topic = |name| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
    let topics = topics.into_iter().map(topic).collect();
    MetadataRequest::default().with_topics(Some(topics)).with_allow_auto_topic_creation(false)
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
