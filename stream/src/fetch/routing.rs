//! Chooses the server from which a partition is read: its leader, a replica in the node's rack (KIP-392), or a peer that filters.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::messages::FetchRequest;
use kafka_protocol::protocol::StrBytes;
use naming::{NodeId, Rack};

use super::Read;
use super::cache::Cache;
use crate::metadata::{Leader, Metadata};
use crate::ranges::Log;

/// How long the node reads from a replica before it asks the leader again. Java's clients use the same time.
const REPLICA_LEASE: Duration = Duration::from_secs(300);
/// How long the node reads from the leader after a replica has failed. A leader names a dead replica until it is out of sync.
const REPLICA_PAUSE: Duration = Duration::from_secs(30);
/// Minimum number of bytes that are read of a view's source at a time. A consumer's limit is meant for the matches, which may be rare.
const MIN_SOURCE_BYTES: u64 = 1 << 20;

/// The other nodes.
pub trait Peers: Send + Sync {
    /// Returns the node that filters a view's log in `rack`. Returns `None` for this node's own rack, or if no node there is usable.
    fn filtering_node(&self, rack: &str, log: Log) -> Option<NodeId>;
}

/// The receiver of a fetch request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Server {
    /// The address of a broker.
    Broker(Arc<str>),
    /// A node that filters.
    Peer(NodeId),
}

/// The reason why a server is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Role {
    /// The broker is the leader, and may name a replica.
    Leader,
    /// The broker is the leader, and the replica that it prefers has failed.
    Fallback,
    Replica,
    Peer,
}

/// The properties that all reads in one request share.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Route {
    pub(super) server: Server,
    pub(super) role: Role,
    pub(super) committed: bool,
    /// The view that a peer applies. It is 0 for a broker.
    pub(super) view: u64,
    /// The node's rack, or nothing if the server must not name a replica.
    rack: StrBytes,
}

impl Route {
    /// Returns the route on which the leader is asked in place of a replica. It answers with its watermarks, and names the replica again.
    pub(super) fn via_leader(self, leader: &Leader<'_>) -> Self {
        if self.role != Role::Replica {
            return self;
        }
        Self { server: Server::Broker(Arc::clone(&leader.broker.address)), role: Role::Leader, ..self }
    }

    /// Sets the fields of a request that follow from the route.
    pub(super) fn address(&self, request: FetchRequest) -> FetchRequest {
        request.with_isolation_level(self.committed.into()).with_rack_id(self.rack.clone())
    }
}

/// The choice of a replica for a partition.
struct ReplicaChoice {
    /// `None` after the replica has failed.
    broker: Option<i32>,
    expires: Instant,
}

pub(super) struct Router {
    pub(super) metadata: Arc<Metadata>,
    /// Empty if the node has no rack.
    rack: StrBytes,
    peers: Arc<dyn Peers>,
    /// The key is [`Log::partition_only`]. All views and isolation levels use the same replica, so that they can share requests.
    replicas: HashMap<Log, ReplicaChoice>,
}

impl Router {
    pub(super) fn new(rack: &Rack, peers: Arc<dyn Peers>) -> Self {
        let rack = if *rack == Rack::default() { StrBytes::new() } else { rack.as_str().to_owned().into() };
        Self { metadata: Arc::default(), rack, peers, replicas: HashMap::new() }
    }

    /// Returns the route for a read, and the read to send on it. That is a read of the source if this node has to apply the view.
    pub(super) fn route(&self, read: &Read, leader: &Leader<'_>, cache: &Cache) -> (Route, Read) {
        let Log { committed, view, .. } = read.log;
        let (address, role) = self.choose_broker(read, leader);
        if view != 0
            && role != Role::Replica
            && !cache.is_dense(read.log)
            && let Some(node) =
                leader.broker.rack.as_ref().and_then(|rack| self.peers.filtering_node(rack, read.log))
        {
            let route = Route {
                server: Server::Peer(node),
                role: Role::Peer,
                committed,
                view,
                rack: StrBytes::new(),
            };
            return (route, read.clone());
        }
        let rack = if role == Role::Fallback { StrBytes::new() } else { self.rack.clone() };
        let route = Route { server: Server::Broker(address), role, committed, view: 0, rack };
        let max_bytes = if view == 0 { read.max_bytes } else { read.max_bytes.max(MIN_SOURCE_BYTES) };
        (route, Read { max_bytes, ..read.of_source() })
    }

    fn choose_broker(&self, read: &Read, leader: &Leader<'_>) -> (Arc<str>, Role) {
        let Some(choice) = self.replicas.get(&read.log.partition_only()) else {
            return (Arc::clone(&leader.broker.address), Role::Leader);
        };
        match choice.broker.and_then(|id| self.metadata.replica_in_sync(&read.topic, read.log.partition, id))
        {
            Some(replica) => (Arc::clone(&replica.address), Role::Replica),
            None => (Arc::clone(&leader.broker.address), Role::Fallback),
        }
    }

    /// Returns whether a read that was sent on `route` would still get that route, under the same leader.
    pub(super) fn is_current(&self, route: &Route, read: &Read, cache: &Cache) -> bool {
        let Log { partition, committed, view, .. } = read.log;
        self.metadata.leader(&read.topic, partition).is_some_and(|leader| {
            leader.log(partition, committed, view) == read.log && self.route(read, &leader, cache).0 == *route
        })
    }

    /// Reads a partition from the replica that its leader has named.
    pub(super) fn prefer_replica(&mut self, log: Log, broker: i32, now: Instant) {
        let choice = ReplicaChoice { broker: Some(broker), expires: now + REPLICA_LEASE };
        self.replicas.insert(log.partition_only(), choice);
    }

    /// Reads a partition from its leader for a while.
    pub(super) fn avoid_replica(&mut self, log: Log, now: Instant) {
        self.replicas
            .insert(log.partition_only(), ReplicaChoice { broker: None, expires: now + REPLICA_PAUSE });
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.replicas.is_empty()
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.replicas.retain(|_, choice| now < choice.expires);
    }
}
