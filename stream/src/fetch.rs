//! Decides how the fetch requests of consumers are answered. It has no I/O and no clock.
//!
//! A consumer has a *cursor* for each partition that it reads. The records at a cursor come from the first of these that applies:
//!
//! ```text
//!  the cache has them ─────────────► the response
//!  the cache has the view's source ► a filter job, and then the response
//!  the cursor is at the end ───────► a subscription, which a poller reads for all consumers in the node's name
//!  otherwise it has a backlog ─────► a request with the consumer's own limits and quota; consumers at the same offset share it
//! ```
//!
//! A cursor that waits at a subscription costs nothing until its partition has news.
//!
//! No consumer is answered from an older history than it could know:
//!
//! - A partition is refused if the consumer names another topic id or leader epoch than the node has.
//! - A consumer gets nothing of a partition until its leader has answered a request that is newer than the consumer.
//! - The last cached records of a log are served only beside a subscription, or after a read at the end. So a lag of 0 is true.
//! - The records of a compacted topic expire well before its tombstones.
//!
//! | module | contents |
//! |---|---|
//! | `consumer` | the cursors of a consumer, and the server's side of its fetch session |
//! | `progress` | drives a response, and decides when it leaves. Start here |
//! | `cursors` | takes the records that the node has, and finds out what each cursor needs next |
//! | `response`, `gaps` | fills a response within the consumer's limits |
//! | `dispatch`, `backlog` | the requests and filter jobs that cursors wait for |
//! | `pollers`, `pacing`, `session` | the subscriptions, the terms of their long polls, and the client's side of a fetch session |
//! | `routing` | chooses the leader, a replica, or a peer that filters |
//! | `upstream`, `completion` | the messages to and from those servers, and the effects of a response |
//! | `cache` | the records and the watermarks |
//! | `rights` | checks that a consumer may read a topic |

mod backlog;
mod cache;
mod completion;
mod consumer;
mod cursors;
mod dispatch;
mod gaps;
mod pacing;
mod pollers;
mod progress;
mod response;
mod rights;
mod routing;
mod session;
#[cfg(test)]
mod tests;
mod upstream;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::indexmap::IndexSet;
use kafka_protocol::messages::{FetchRequest, TopicName};
use naming::Rack;
use node_budget::Budget;
use uuid::Uuid;

use self::backlog::Backlog;
use self::cache::Cache;
use self::consumer::Consumer;
pub use self::consumer::{ClientInfo, ResponseLimits};
pub use self::gaps::{GAP_DELAY, Gaps};
use self::pollers::Pollers;
pub use self::response::{PartitionUsage, Response};
pub use self::rights::{Rights, RightsCheck};
use self::routing::Router;
pub use self::routing::{Peers, Server};
pub use self::upstream::{
    FilterJob, Read, RequestId, RequestOwner, UpstreamFailure, UpstreamRequest, UpstreamResponse,
};
use crate::codes;
use crate::metadata::Metadata;
use crate::ranges::Log;
use crate::tails::OffsetAndEpoch;

/// Maximum number of partitions in the fetch sessions of all consumers. Further consumers must list all their partitions in each request.
const MAX_SESSION_PARTITIONS: usize = 500_000;
/// The fetch session of a peer ends after this time without a request. That of a client ends with its connection.
const PEER_SESSION_TIMEOUT: Duration = Duration::from_secs(30);

/// Identifies a connection of a client, or a fetch session of a peer. It is also the id of the consumer's fetch session, and so is positive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConsumerId(i32);

/// A topic, as a message names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TopicKey {
    /// Fetch requests up to version 12 have names.
    Name(Arc<str>),
    /// Later versions have ids.
    Id(Uuid),
}

/// A topic, and the number of one of its partitions.
type PartitionKey = (TopicKey, i32);
/// A consumer, and the partition of one of its cursors.
type CursorId = (ConsumerId, PartitionKey);

/// The records behind a topic that a consumer may read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    /// The topic with the records. For a view, that is its source.
    pub topic: Arc<str>,
    /// The view, if the consumer sees only some of the records.
    pub view: Option<ViewInfo>,
}

/// The facts about a view that affect fetching.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ViewInfo {
    /// Differs between views that show different records. It is never 0.
    pub id: u64,
    /// The id of the source to which the consumer's offsets belong.
    pub source_id: u128,
    /// Whether the view ends at a record that it cannot evaluate.
    pub stops_at_errors: bool,
}

/// Work for the caller of a [`Fetcher`].
#[derive(Debug)]
pub enum Action {
    /// Send a request, and pass its outcome to [`Fetcher::handle_response`].
    Send(UpstreamRequest),
    /// Apply a view, and pass the outcome to [`Fetcher::handle_filtered`].
    Filter(FilterJob),
    /// Call [`Fetcher::handle_timeout`] once other callers have had their turn. The consumer's response can take more cached records.
    Resume(ConsumerId),
    /// Answer the consumer's request.
    Respond(ConsumerId, Response),
    /// Ask for the cluster's metadata, and pass it to [`Fetcher::set_metadata`].
    RefreshMetadata(RefreshReason),
}

/// The reason why the metadata may be outdated. A later variant is the stronger one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RefreshReason {
    /// A partition has no leader, or its leader does not serve it.
    LeaderFailed,
    /// A consumer knows a higher leader epoch, more partitions, or another topic id.
    ConsumerIsAhead,
}

/// The state of all consumers, and of the requests that serve them.
///
/// For each fetch request, call these in order:
///
/// 1. [`handle_request`](Self::handle_request), which returns the topics whose rights have to be checked.
/// 2. [`begin_response`](Self::begin_response).
/// 3. [`handle_timeout`](Self::handle_timeout) at each [`next_timeout`](Self::next_timeout), until [`Action::Respond`] appears.
/// 4. [`end_request`](Self::end_request). To drop the response and get another one, go back to step 2 instead.
///
/// After each call, carry out all that [`poll_action`](Self::poll_action) returns. Call [`expire`](Self::expire) every few seconds.
pub struct Fetcher {
    consumers: BTreeMap<ConsumerId, Consumer>,
    last_consumer: i32,
    /// The number of partitions in all fetch sessions.
    session_partitions: usize,
    /// The consumers whose responses may have made progress.
    runnable: IndexSet<ConsumerId>,
    cache: Cache,
    router: Router,
    backlog: Backlog,
    pollers: Pollers,
    outbox: Outbox,
    /// The records of pending responses count in it.
    budget: Budget,
}

/// The actions that the caller has not taken yet.
#[derive(Default)]
struct Outbox {
    actions: VecDeque<Action>,
    refresh: Option<RefreshReason>,
    last_request: u64,
}

impl Outbox {
    fn request_refresh(&mut self, reason: RefreshReason) {
        self.refresh = self.refresh.max(Some(reason));
    }

    fn next_request_id(&mut self) -> RequestId {
        self.last_request += 1;
        RequestId(self.last_request)
    }
}

impl Fetcher {
    /// Creates a fetcher for a node in `rack`. `seed` must be random, so that the ids of fetch sessions differ after a restart.
    pub fn new(cache_bytes: u64, rack: &Rack, peers: Arc<dyn Peers>, seed: u32) -> Self {
        Self {
            consumers: BTreeMap::new(),
            last_consumer: (seed >> 1).cast_signed(),
            session_partitions: 0,
            runnable: IndexSet::new(),
            cache: Cache::new(cache_bytes),
            router: Router::new(rack, peers),
            backlog: Backlog::default(),
            pollers: Pollers::default(),
            outbox: Outbox::default(),
            budget: Budget::new(u64::MAX),
        }
    }

    /// Counts the records of pending responses in `budget`. A response for which it has no room waits no longer.
    pub fn set_budget(&mut self, budget: &Budget) {
        self.budget = budget.clone();
    }

    /// Returns the next thing to do.
    pub fn poll_action(&mut self) -> Option<Action> {
        if let Some(reason) = self.outbox.refresh.take() {
            return Some(Action::RefreshMetadata(reason));
        }
        self.outbox.actions.pop_front()
    }

    /// Adds a consumer, which stays until [`Self::remove_consumer`].
    pub fn add_consumer(&mut self) -> ConsumerId {
        self.insert_consumer(false)
    }

    /// Returns the consumer for a request of a peer. Such a consumer ends with its fetch session.
    ///
    /// # Errors
    /// Kafka's error code, if the request continues an unknown session.
    pub fn consumer_of_peer(&mut self, request: &FetchRequest) -> Result<ConsumerId, i16> {
        let named = ConsumerId(request.session_id);
        let exists = self.consumers.get(&named).is_some_and(|consumer| consumer.is_peer);
        if !session::is_full(request.session_epoch) {
            return if exists { Ok(named) } else { Err(codes::SESSION_NOT_FOUND) };
        }
        if exists {
            self.remove_consumer(named);
        }
        Ok(self.insert_consumer(true))
    }

    fn insert_consumer(&mut self, is_peer: bool) -> ConsumerId {
        loop {
            self.last_consumer = self.last_consumer.checked_add(1).unwrap_or(1);
            let id = ConsumerId(self.last_consumer);
            if let Entry::Vacant(entry) = self.consumers.entry(id) {
                entry.insert(Consumer::new(id, is_peer));
                return id;
            }
        }
    }

    /// Removes a consumer. Its requests in flight still have to be completed, because other consumers may wait for them.
    pub fn remove_consumer(&mut self, id: ConsumerId) {
        let Some(mut consumer) = self.consumers.remove(&id) else { return };
        self.session_partitions -= consumer.session_partitions();
        consumer.close_session(&mut self.pollers);
    }

    /// Applies a request to the consumer's cursors. Returns all topics that the consumer now reads.
    ///
    /// # Errors
    /// Kafka's error code for the whole response, if the request does not continue the consumer's fetch session.
    pub fn handle_request(
        &mut self,
        id: ConsumerId,
        request: &FetchRequest,
        client: ClientInfo,
        now: Instant,
    ) -> Result<Vec<TopicKey>, i16> {
        let consumer = self.consumers.get_mut(&id).ok_or(codes::SESSION_NOT_FOUND)?;
        let of_others = self.session_partitions - consumer.session_partitions();
        consumer.apply_request(
            request,
            client,
            MAX_SESSION_PARTITIONS - of_others,
            &mut self.pollers,
            now,
        )?;
        self.session_partitions = of_others + consumer.session_partitions();
        Ok(consumer.topics())
    }

    /// Begins the response to the consumer's last request. `subjects` has each of its topics, with an error code if it may not be read.
    pub fn begin_response(
        &mut self,
        id: ConsumerId,
        subjects: &HashMap<TopicKey, Result<Subject, i16>>,
        limits: ResponseLimits,
        now: Instant,
    ) {
        let Some(consumer) = self.consumers.get_mut(&id) else { return };
        consumer.begin_response(subjects, limits, &mut self.pollers, now);
        self.handle_timeout(id, now);
    }

    /// Notes that the consumer's response is on its way.
    pub fn end_request(&mut self, id: ConsumerId) {
        let Some(consumer) = self.consumers.get_mut(&id) else { return };
        if consumer.has_session() {
            return;
        }
        consumer.close_session(&mut self.pollers);
        if consumer.is_peer {
            self.consumers.remove(&id);
        }
    }

    /// Replaces the cluster's metadata. This costs nothing if it is the same `Arc` as before.
    pub fn set_metadata(&mut self, metadata: &Arc<Metadata>, now: Instant) {
        if Arc::ptr_eq(&self.router.metadata, metadata) {
            return;
        }
        let old = std::mem::replace(&mut self.router.metadata, Arc::clone(metadata));
        let changed = old.changed_topics(metadata);
        if changed.is_empty() {
            return;
        }
        self.cancel_misrouted_subscriptions(now);
        for (id, consumer) in &mut self.consumers {
            consumer.wake_topics(|subject| changed.contains(&*subject.topic), &mut self.pollers);
            self.runnable.insert(*id);
        }
        self.run(now);
    }

    /// Removes old records, and the subscriptions and sessions that nobody uses.
    pub fn expire(&mut self, now: Instant) {
        let is_abandoned = |consumer: &Consumer| {
            consumer.is_peer && consumer.last_request.is_some_and(|last| now >= last + PEER_SESSION_TIMEOUT)
        };
        let abandoned = self.consumers.values().filter(|consumer| is_abandoned(consumer));
        for id in Vec::from_iter(abandoned.map(|consumer| consumer.id)) {
            self.remove_consumer(id);
        }
        self.router.expire(now);
        self.cancel_misrouted_subscriptions(now);
        self.pollers.expire(&mut self.outbox, now);
        self.cache.expire(&self.router.metadata, |log| self.pollers.confirmed_at(log).is_some(), now);
        self.run(now);
    }

    /// Ends the subscriptions whose partitions now have another leader, or are read from another server.
    fn cancel_misrouted_subscriptions(&mut self, now: Instant) {
        let cursors = self.pollers.cancel_if(|route, read| !self.router.is_current(route, read, &self.cache));
        cursors.into_iter().for_each(|cursor| self.wake(cursor, None));
        self.run(now);
    }

    /// Empties the cache. After a restore from a backup, a partition can have other records at the same offsets and the same leader epoch.
    pub fn clear_cache(&mut self) {
        self.cache.clear();
    }

    /// Sets `delete.retention.ms` by the ids of topics. It is `Duration::MAX` for a topic that is not compacted.
    ///
    /// The records of a topic that is not listed are served only briefly, because it may be compacted.
    pub fn set_tombstone_retentions(&mut self, retentions: HashMap<u128, Duration>) {
        self.cache.set_tombstone_retentions(retentions);
    }

    /// Returns the bytes of the cached records.
    pub fn cached_bytes(&self) -> u64 {
        self.cache.bytes()
    }

    /// Returns a later position at which a view has the same next record as at `position`, if one is known.
    pub fn skip_unmatched(&self, log: Log, position: OffsetAndEpoch) -> Option<OffsetAndEpoch> {
        self.cache.skip_unmatched(log, position)
    }

    /// Returns the addresses of the brokers that keep refusing fetch sessions.
    pub fn brokers_without_sessions(&self) -> BTreeSet<Arc<str>> {
        self.pollers.brokers_without_sessions()
    }
}

impl TopicKey {
    /// Returns the key of a topic in a decoded message, which has either a name or an id.
    pub fn of(name: &TopicName, id: Uuid) -> Self {
        if name.is_empty() { Self::Id(id) } else { Self::Name(name.as_str().into()) }
    }

    /// Returns the name, unless the key is an id.
    pub fn as_name(&self) -> Option<&str> {
        match self {
            Self::Name(name) => Some(name),
            Self::Id(_) => None,
        }
    }

    /// Returns the name for a message. It is empty if the key is an id.
    fn name(&self) -> TopicName {
        TopicName(self.as_name().unwrap_or_default().to_owned().into())
    }

    /// Returns the id for a message. It is nil if the key is a name.
    fn id(&self) -> Uuid {
        match self {
            Self::Name(_) => Uuid::nil(),
            Self::Id(id) => *id,
        }
    }
}

/// Groups consecutive partitions of the same topic, as messages list them.
fn group_by_topic<P>(partitions: impl IntoIterator<Item = (TopicKey, P)>) -> Vec<(TopicKey, Vec<P>)> {
    let mut topics: Vec<(TopicKey, Vec<P>)> = Vec::new();
    for (topic, partition) in partitions {
        match topics.last_mut() {
            Some((last, partitions)) if *last == topic => partitions.push(partition),
            _ => topics.push((topic, vec![partition])),
        }
    }
    topics
}
