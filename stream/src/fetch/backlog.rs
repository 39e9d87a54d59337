//! The backlog requests and the filter jobs in progress, and the cursors that wait for them.
//!
//! A backlog is read only while a consumer asks for it, with that consumer's limits and within its quota. Other consumers that want the
//! same offset wait for that request, unless it has stalled or has much lower limits.

use std::collections::HashMap;
use std::time::Instant;

use kafka_protocol::indexmap::IndexMap;

use super::routing::Route;
use super::upstream::Position;
use super::{ConsumerId, CursorId, PartitionKey, Read, RequestId};
use crate::ranges::Log;

pub(super) struct BacklogRequest {
    pub(super) owner: ConsumerId,
    pub(super) route: Route,
    pub(super) sent: Instant,
    pub(super) reads: IndexMap<PartitionKey, Read>,
    /// The owner's cursors, each with the position whose result it needs. It has `None` if it only waits for its turn to send a request.
    pub(super) waiters: Vec<(CursorId, Option<Position>)>,
    /// The cursors that have found the request in flight, each with the position whose result it needs.
    pub(super) joined: IndexMap<CursorId, Position>,
}

impl BacklogRequest {
    pub(super) fn new(owner: ConsumerId, route: Route, sent: Instant) -> Self {
        Self { owner, route, sent, reads: IndexMap::new(), waiters: Vec::new(), joined: IndexMap::new() }
    }

    /// Adds the read of a cursor. Returns `false` if the cursor has to wait for the next request.
    ///
    /// Two views of one source may be at different offsets, and a request must not name a partition twice.
    pub(super) fn add(&mut self, read: Read, cursor: CursorId) -> bool {
        let position = read.position();
        let is_added = self.reads.entry(read.partition_key()).or_insert(read).position() == position;
        self.waiters.push((cursor, is_added.then_some(position)));
        is_added
    }

    /// Returns whether the request asks for at least half the bytes of a read. A smaller one would hold the read's consumer to its pace.
    fn is_large_enough_for(&self, read: &Read) -> bool {
        self.reads.get(&read.partition_key()).is_some_and(|own| own.max_bytes >= read.max_bytes / 2)
    }
}

pub(super) struct RunningFilter {
    pub(super) read: Read,
    pub(super) waiters: Vec<CursorId>,
}

#[derive(Default)]
pub(super) struct Backlog {
    requests: HashMap<RequestId, BacklogRequest>,
    /// A consumer has at most one request on each route.
    by_owner: HashMap<(ConsumerId, Route), RequestId>,
    filters: HashMap<RequestId, RunningFilter>,
    /// The request that reads a position, unless it has stalled.
    shared_requests: HashMap<Position, RequestId>,
    shared_filters: HashMap<Position, RequestId>,
}

impl Backlog {
    /// Lets a cursor wait for a request that has its read, with either isolation level. Returns the time at which that was sent.
    pub(super) fn join_request(&mut self, read: &Read, cursor: &CursorId) -> Option<Instant> {
        let other_level = Log { committed: !read.log.committed, ..read.log };
        for position in [read.position(), (other_level, read.offset)] {
            let id = self.shared_requests.get(&position);
            if let Some(request) = id.and_then(|id| self.requests.get_mut(id))
                && request.is_large_enough_for(read)
            {
                request.joined.insert(cursor.clone(), position);
                return Some(request.sent);
            }
        }
        None
    }

    /// Returns the consumer's request in flight on a route.
    pub(super) fn request_of(&mut self, owner: ConsumerId, route: &Route) -> Option<&mut BacklogRequest> {
        self.requests.get_mut(self.by_owner.get(&(owner, route.clone()))?)
    }

    pub(super) fn add_request(&mut self, id: RequestId, request: BacklogRequest) {
        self.shared_requests.extend(request.reads.values().map(|read| (read.position(), id)));
        self.by_owner.insert((request.owner, request.route.clone()), id);
        self.requests.insert(id, request);
    }

    pub(super) fn take_request(&mut self, id: RequestId) -> Option<BacklogRequest> {
        self.stop_sharing(id);
        let request = self.requests.remove(&id)?;
        self.by_owner.remove(&(request.owner, request.route.clone()));
        Some(request)
    }

    /// Leaves a request to its owner. Returns the cursors that have joined it.
    pub(super) fn mark_stalled(&mut self, id: RequestId) -> Vec<CursorId> {
        self.stop_sharing(id);
        let Some(request) = self.requests.get_mut(&id) else { return Vec::new() };
        std::mem::take(&mut request.joined).into_keys().collect()
    }

    fn stop_sharing(&mut self, id: RequestId) {
        for read in self.requests.get(&id).into_iter().flat_map(|request| request.reads.values()) {
            if self.shared_requests.get(&read.position()) == Some(&id) {
                self.shared_requests.remove(&read.position());
            }
        }
    }

    /// Lets a cursor wait for the job that filters its read. Returns `false` if there is none.
    pub(super) fn join_filter(&mut self, read: &Read, cursor: &CursorId) -> bool {
        let Some(filter) = self.shared_filters.get(&read.position()).and_then(|id| self.filters.get_mut(id))
        else {
            return false;
        };
        filter.waiters.push(cursor.clone());
        true
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
            && self.by_owner.is_empty()
            && self.filters.is_empty()
            && self.shared_requests.is_empty()
            && self.shared_filters.is_empty()
    }

    pub(super) fn add_filter(&mut self, id: RequestId, filter: RunningFilter) {
        self.shared_filters.insert(filter.read.position(), id);
        self.filters.insert(id, filter);
    }

    pub(super) fn take_filter(&mut self, id: RequestId) -> Option<RunningFilter> {
        let filter = self.filters.remove(&id)?;
        self.shared_filters.remove(&filter.read.position());
        Some(filter)
    }
}
