//! The clock, and the network between the nodes and the brokers.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use fastrand::Rng;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use naming::{NodeId, Rack};

use super::client::{Client, Settings};
use super::cluster::{Cluster, Fetch, NEAR_RACK, Quota, Sender, Topic, partitions_of, record_bytes};
use super::shell::{Connection, Waiter};
use super::{millis, seconds};
use crate::fetch::{ConsumerId, Fetcher, Peers, TopicKey};
use crate::metadata::Metadata;
use crate::ranges::Log;

/// The node of all clients.
pub(super) const NODE: usize = 0;
/// The node in the rack of the leaders.
pub(super) const PEER: usize = 1;
/// The time for a message between a node and a server, in one direction.
pub(super) const LATENCY: Duration = Duration::from_millis(10);
pub(super) const ROUND_TRIP: Duration = LATENCY.saturating_mul(2);
/// Maximum number of events at one instant. More are a busy loop.
const MAX_EVENTS_AT_ONCE: usize = 10_000;

type Event = Box<dyn FnOnce(&mut World)>;
/// Takes the response to a request, or `None` if it is lost.
type Reply = Box<dyn FnOnce(&mut World, Option<FetchResponse>)>;

/// Says whether the peer filters the views.
#[derive(Default)]
pub(super) struct PeerSwitch(AtomicBool);

impl PeerSwitch {
    pub(super) fn set(&self, is_used: bool) {
        self.0.store(is_used, Ordering::Relaxed);
    }
}

impl Peers for PeerSwitch {
    fn filtering_node(&self, _rack: &str, _log: Log) -> Option<NodeId> {
        self.0.load(Ordering::Relaxed).then_some(NodeId::FIRST)
    }
}

/// A request of a fetcher.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Exchange {
    pub(super) sent: Instant,
    pub(super) node: usize,
    /// `None` for a request to the peer.
    pub(super) broker: Option<usize>,
    pub(super) sender: Sender,
    pub(super) request: FetchRequest,
    pub(super) response: Option<FetchResponse>,
}

impl Exchange {
    pub(super) fn bytes(&self) -> usize {
        self.response.iter().flat_map(partitions_of).map(record_bytes).sum()
    }

    /// Returns the number of partitions that the request lists.
    pub(super) fn listed(&self) -> usize {
        self.request.topics.iter().map(|topic| topic.partitions.len()).sum()
    }
}

impl fmt::Display for Exchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, broker, sender, request, .. } = self;
        let FetchRequest { isolation_level, session_epoch, min_bytes, max_wait_ms, .. } = request;
        write!(f, "node {node} to {broker:?} as {}, level {isolation_level}, ", sender.client_id)?;
        write!(f, "epoch {session_epoch}, {min_bytes} B or {max_wait_ms} ms:")?;
        for topic in &request.topics {
            let index = Topic::of(&TopicKey::of(&topic.topic, topic.topic_id)).index;
            for wanted in &topic.partitions {
                write!(f, " {index}/{}@{}", wanted.partition, wanted.fetch_offset)?;
            }
        }
        let Some(response) = &self.response else { return write!(f, " => nothing") };
        write!(f, " => error {}, throttle {} ms", response.error_code, response.throttle_time_ms)?;
        for data in partitions_of(response) {
            let PartitionData { partition_index, error_code, last_stable_offset, high_watermark, .. } = data;
            write!(f, "; {partition_index}: error {error_code}, {} B, ", record_bytes(data))?;
            write!(f, "ends {last_stable_offset} {high_watermark}")?;
        }
        Ok(())
    }
}

/// The chances of faults, each in percent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Faults {
    pub(super) late_response: u32,
    pub(super) lost_response: u32,
    /// The node has no room for a client's response, and begins another one.
    pub(super) dropped_response: u32,
}

pub(super) struct World {
    pub(super) now: Instant,
    pub(super) rng: Rng,
    pub(super) faults: Faults,
    pub(super) cluster: Cluster,
    pub(super) fetchers: [Fetcher; 2],
    pub(super) peer: Arc<PeerSwitch>,
    pub(super) clients: Vec<Client>,
    /// The connections of the clients, by their users.
    pub(super) connections: BTreeMap<usize, Connection>,
    /// The pending responses, by node and consumer.
    pub(super) waiters: BTreeMap<(usize, ConsumerId), Waiter>,
    pub(super) exchanges: Vec<Exchange>,
    /// The time until which the broker reads nothing from a user's connection.
    muted: BTreeMap<usize, Instant>,
    /// The requests that wait at brokers.
    parked: Vec<(Fetch, Option<usize>, Reply)>,
    events: BTreeMap<(Instant, u64), Event>,
    last_serial: u64,
}

impl World {
    /// Returns a world with one topic, and a large cache.
    pub(super) fn with_partitions(width: usize) -> Self {
        Self::new(Cluster::new(&[width]), 1 << 30, Rng::with_seed(0), Instant::now())
    }

    pub(super) fn new(cluster: Cluster, cache_bytes: u64, mut rng: Rng, now: Instant) -> Self {
        let peer = Arc::new(PeerSwitch::default());
        let fetchers = [
            Fetcher::new(cache_bytes, &NEAR_RACK.parse().unwrap(), Arc::clone(&peer) as _, rng.u32(..)),
            Fetcher::new(cache_bytes, &Rack::default(), Arc::new(PeerSwitch::default()), rng.u32(..)),
        ];
        let mut world = Self {
            now,
            rng,
            faults: Faults::default(),
            cluster,
            fetchers,
            peer,
            clients: Vec::new(),
            connections: BTreeMap::new(),
            waiters: BTreeMap::new(),
            exchanges: Vec::new(),
            muted: BTreeMap::new(),
            parked: Vec::new(),
            events: BTreeMap::new(),
            last_serial: 0,
        };
        world.refresh_metadata(NODE);
        world.refresh_metadata(PEER);
        let metadata = world.cluster.metadata();
        let uncompacted =
            || metadata.topics.values().map(|topic| (topic.topic_id.as_u128(), Duration::MAX)).collect();
        world.fetchers.iter_mut().for_each(|fetcher| fetcher.set_tombstone_retentions(uncompacted()));
        world.expire_forever();
        world
    }

    pub(super) fn next_serial(&mut self) -> u64 {
        self.last_serial += 1;
        self.last_serial
    }

    pub(super) fn chance(&mut self, percent: u32) -> bool {
        self.rng.u32(..100) < percent
    }

    pub(super) fn after(&mut self, delay: Duration, event: impl FnOnce(&mut Self) + 'static) {
        let key = (self.now + delay, self.next_serial());
        self.events.insert(key, Box::new(event));
    }

    pub(super) fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        let mut at_once = 0;
        while let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= end) {
            let ((time, _), event) = entry.remove_entry();
            at_once = if time == self.now { at_once + 1 } else { 0 };
            assert!(at_once < MAX_EVENTS_AT_ONCE, "the time does not advance");
            self.now = time;
            event(self);
        }
        self.now = end;
    }

    /// Runs until some clients have read all records. Returns the time that this has taken.
    #[track_caller]
    pub(super) fn run_to_end(
        &mut self,
        users: impl IntoIterator<Item = usize> + Clone,
        limit: Duration,
    ) -> Duration {
        let begun = self.now;
        while let Some(user) =
            users.clone().into_iter().find(|user| !self.clients[*user].is_at_end(&self.cluster))
        {
            let Client { settings, positions, .. } = &self.clients[user];
            assert!(
                self.now < begun + limit,
                "client {user} does not reach the end: {settings:?} {positions:?}"
            );
            self.run_for(LATENCY / 2);
        }
        self.now - begun
    }

    /// Adds a client that reads from offset 0. Returns its user.
    pub(super) fn add_client(&mut self, settings: Settings) -> usize {
        let user = self.clients.len();
        self.clients.push(Client::new(user, settings, self.now));
        self.connect(user);
        user
    }

    /// Appends batches with one record each to a partition of the first topic.
    pub(super) fn produce(&mut self, partition: usize, batches: usize, value_bytes: usize) {
        for _ in 0..batches {
            self.cluster.topics[0][partition].append(1, value_bytes, None, self.now);
        }
        self.note_log_change();
    }

    /// Appends a record to a partition of the first topic. Returns the time until a client has it.
    #[track_caller]
    pub(super) fn latency_of(&mut self, user: usize, partition: usize) -> Duration {
        self.produce(partition, 1, 100);
        self.run_to_end([user], seconds(20))
    }

    pub(super) fn set_quota(&mut self, client_id: &str, bytes_per_second: f64) {
        self.cluster.quotas.insert(client_id.to_owned(), Quota { bytes_per_second, paid_at: self.now });
    }

    /// Returns the bytes of the records that brokers and the peer have sent to the clients' node.
    pub(super) fn fetched_bytes(&self) -> usize {
        self.exchanges.iter().filter(|exchange| exchange.node == NODE).map(Exchange::bytes).sum()
    }

    /// Lets the leaders look at their waiting requests now, and the replica once it has caught up.
    pub(super) fn note_log_change(&mut self) {
        self.answer_parked();
        if !self.cluster.replica_lag.is_zero() {
            self.after(self.cluster.replica_lag, Self::answer_parked);
        }
    }

    /// Lets the broker read nothing from a user's connection for a while.
    pub(super) fn mute(&mut self, user: usize, duration: Duration) {
        let until = self.muted.entry(user).or_insert(self.now);
        *until = (self.now + duration).max(*until);
    }

    pub(super) fn call_broker(&mut self, broker: usize, sender: Sender, request: FetchRequest, reply: Reply) {
        let muted = sender.user.and_then(|user| self.muted.get(&user));
        let delay = muted.map_or(Duration::ZERO, |until| *until - self.now).max(LATENCY);
        self.after(delay, move |world| {
            let user = sender.user;
            let wait = millis(request.max_wait_ms as u64);
            let fetch = world.cluster.accept(broker, sender, request, world.now);
            world.answer_or_park(fetch, user, reply);
            if !wait.is_zero() {
                world.after(wait, Self::answer_parked);
            }
        });
    }

    fn answer_parked(&mut self) {
        for (fetch, user, reply) in std::mem::take(&mut self.parked) {
            self.answer_or_park(fetch, user, reply);
        }
    }

    fn answer_or_park(&mut self, fetch: Fetch, user: Option<usize>, reply: Reply) {
        let Some(response) = self.cluster.try_respond(&fetch, self.now) else {
            return self.parked.push((fetch, user, reply));
        };
        if let Some(user) = user {
            self.mute(user, millis(response.throttle_time_ms as u64));
        }
        self.transmit(response, reply);
    }

    /// Carries a response to a node. It may be late or lost.
    pub(super) fn transmit<T: 'static>(
        &mut self,
        response: T,
        reply: impl FnOnce(&mut Self, Option<T>) + 'static,
    ) {
        let is_late = self.chance(self.faults.late_response);
        let delay = if is_late { millis(self.rng.u64(10..7000)) } else { LATENCY };
        let response = (!self.chance(self.faults.lost_response)).then_some(response);
        self.after(delay, move |world| reply(world, response));
    }

    pub(super) fn refresh_metadata(&mut self, node: usize) {
        let metadata = self.cluster.metadata();
        self.update(node, |fetcher, now| fetcher.set_metadata(&metadata, now));
    }

    /// Returns the metadata that the clients' node has.
    pub(super) fn node_metadata(&self) -> Arc<Metadata> {
        Arc::clone(&self.fetchers[NODE].router.metadata)
    }

    fn expire_forever(&mut self) {
        self.update(NODE, Fetcher::expire);
        self.update(PEER, Fetcher::expire);
        self.after(seconds(3), Self::expire_forever);
    }
}

impl Drop for World {
    /// Prints the requests of a run that was chosen with `SEED`.
    fn drop(&mut self) {
        if std::env::var_os("SEED").is_some() {
            for exchange in &self.exchanges {
                eprintln!("{:?} ago: {exchange}", self.now - exchange.sent);
            }
        }
    }
}
