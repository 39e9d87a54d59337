//! Chooses the server for a read, and the isolation level of its request.

use std::time::Instant;

use naming::NodeId;
use stream::polls::{Demand, Read as _};
use stream::ranges::Log;

use super::brokers::{Role, Source};
use super::ledger::Ledger;
use super::{Fetches, Wanted};

/// The receiver of fetch requests.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Server {
    Broker(Source),
    /// A node that filters.
    Node(NodeId),
}

/// The properties that all reads in one request share.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Route {
    pub(super) server: Server,
    committed: bool,
    view: u64,
}

impl Fetches {
    /// Returns the route for a read, and the read to send. That is a read of the source if this node filters. `None` without a leader.
    pub(super) fn route(&self, wanted: &Wanted) -> Option<(Route, Wanted)> {
        let leader = self.cluster.leader(&wanted.topic, wanted.log.partition)?;
        let (source, Log { committed, view, .. }) = (self.source(wanted, &leader), wanted.log);
        let saves_bytes =
            wanted.view.is_some() && source.role != Role::Replica && !self.shares.lock().is_dense(wanted.log);
        let rack = leader.broker.rack.filter(|_| saves_bytes);
        Some(match rack.and_then(|rack| self.neighbours.node_in(&rack, wanted.log)) {
            Some(node) => (Route { server: Server::Node(node), committed, view }, wanted.clone()),
            None => {
                let read = Wanted { view: None, log: Log { view: 0, ..wanted.log }, ..wanted.clone() };
                (Route { server: Server::Broker(source), committed, view: 0 }, read)
            }
        })
    }

    /// Returns whether a read still has this route, and its partition the same leader.
    pub(super) fn is_current(&self, route: &Route, read: &Wanted) -> bool {
        let Log { partition, committed, view, .. } = read.log;
        let leader = self.cluster.leader(&read.topic, partition);
        leader.is_some_and(|leader| leader.log(partition, committed, view) == read.log)
            && self.route(read).is_some_and(|(current, _)| current == *route)
    }

    /// Returns a read with the other isolation level that makes a request for `read` unnecessary.
    ///
    /// The consumer only waits for that read. It then takes from memory what its own level allows.
    pub(super) fn substitute(
        &self,
        ledger: &Ledger,
        route: &Route,
        read: &Wanted,
        demand: &Demand,
    ) -> Option<(Route, Wanted)> {
        // With `read_committed`, a node that filters waits on although there are matches behind an open transaction.
        if read.view.is_some() && !read.log.committed {
            return None;
        }
        let route = Route { committed: !route.committed, ..route.clone() };
        let (polls, ends) = (ledger.polls.get(&route)?, self.ends(&read.log)?);
        let other = Wanted { log: Log { committed: route.committed, ..read.log }, ..read.clone() };
        if read.offset < ends.last_stable {
            return polls.serving(other.position(), demand).map(|_| (route, other));
        }
        // Records become stable when a marker is appended, which ends a wait at the high watermark. A node that filters waits on
        // for a match, so its response would be late for a consumer behind an open transaction.
        let first = if read.view.is_some() { ends.high_watermark } else { ends.last_stable };
        let is_at_end = ends.last_stable >= 0 && (first..=ends.high_watermark).contains(&read.offset);
        let other = other.at(ends.high_watermark);
        (read.log.committed && is_at_end && polls.follows(other.position(), Instant::now()))
            .then_some((route, other))
    }
}
