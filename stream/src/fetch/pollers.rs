//! Reads the new records of partitions, once for all consumers.
//!
//! A log that was read to its end gets a *subscription*, which cursors watch. A *poller* reads its subscriptions with one long poll at a
//! time, in a fetch session, and only while a consumer waits. The subscriptions that a consumer watches together are merged into one
//! poller. So unrelated consumers do not delay each other.

mod subscriptions;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::indexmap::IndexSet;

use self::subscriptions::Subscription;
use super::pacing::{Demand, Pacing, Terms};
use super::routing::{Role, Route, Server};
use super::session::{ClientSession, Listing};
use super::upstream::{UpstreamResponse, wire_bytes, wire_millis};
use super::{Action, ConsumerId, Outbox, PartitionKey, Read, RequestId, UpstreamRequest};
use crate::ranges::Log;

/// Maximum number of bytes in the response to a long poll.
const MAX_POLL_BYTES: u64 = 8 << 20;
/// A poller that has paused for longer may have missed records, so consumers wait for its next response.
const MAX_PAUSE: Duration = Duration::from_millis(100);
/// A poller is busy if its last response had at least this many bytes of records.
const BUSY_BYTES: usize = 64 << 10;
/// After this many refusals of a fetch session in a row, the status names the broker.
const LASTING_REFUSALS: u32 = 10;

/// Older pollers have lower ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct PollerId(u64);

struct Poller {
    route: Route,
    logs: IndexSet<Log>,
    session: ClientSession,
    pacing: Pacing,
    in_flight: Option<LongPoll>,
    /// The time at which the server last confirmed the watermarks of all subscriptions.
    confirmed: Instant,
    /// The bytes of the records in the last response.
    last_bytes: Option<usize>,
}

impl Poller {
    fn is_busy(&self) -> bool {
        self.last_bytes.is_none_or(|bytes| bytes >= BUSY_BYTES)
    }
}

#[derive(Clone, Copy)]
struct LongPoll {
    terms: Terms,
    /// Whether the server answers at once, because the poller has paused.
    is_urgent: bool,
}

/// The facts about a poller's request, at the time of its outcome.
pub(super) struct CompletedPoll {
    pub(super) poller: PollerId,
    pub(super) route: Route,
    pub(super) listing: Listing,
    /// The consumers that may need a further request.
    pub(super) consumers: Vec<ConsumerId>,
}

#[derive(Default)]
pub(super) struct Pollers {
    subscriptions: HashMap<Log, Subscription>,
    pollers: BTreeMap<PollerId, Poller>,
    last_poller: u64,
    /// `watched[consumer][poller]` is the number of the consumer's cursors that watch subscriptions of that poller.
    watched: HashMap<ConsumerId, BTreeMap<PollerId, usize>>,
    requests: HashMap<RequestId, PollerId>,
    /// The servers at which the node is over its quota, each with the end of that.
    throttles: HashMap<Server, Instant>,
}

/// Adding and removing pollers.
impl Pollers {
    /// Removes the subscriptions that nobody has watched for a while, and closes the sessions of empty pollers.
    pub(super) fn expire(&mut self, outbox: &mut Outbox, now: Instant) {
        self.throttles.retain(|_, until| now < *until);
        self.cancel_unused(now);
        let empty =
            self.pollers.extract_if(.., |_, poller| poller.logs.is_empty() && poller.in_flight.is_none());
        for (_, Poller { route, session, .. }) in empty {
            // A peer ends its sessions by itself.
            if route.role != Role::Peer
                && let Some(message) = session.close()
            {
                let id = outbox.next_request_id();
                let request = UpstreamRequest { id, server: route.server, view: 0, owner: None, message };
                outbox.actions.push_back(Action::Send(request));
            }
        }
    }

    fn add_poller(&mut self, route: Route, confirmed: Instant) -> PollerId {
        self.last_poller += 1;
        let poller = Poller {
            route,
            logs: IndexSet::new(),
            session: ClientSession::default(),
            pacing: Pacing::default(),
            in_flight: None,
            confirmed,
            last_bytes: None,
        };
        self.pollers.insert(PollerId(self.last_poller), poller);
        PollerId(self.last_poller)
    }

    fn add_to_poller(&mut self, id: PollerId, read: &Read) {
        let Some(poller) = self.pollers.get_mut(&id) else { return };
        poller.logs.insert(read.log);
        poller.session.set(read.partition_key(), read.clone());
    }

    fn remove_from_poller(&mut self, id: PollerId, read: &Read) {
        let Some(poller) = self.pollers.get_mut(&id) else { return };
        poller.logs.swap_remove(&read.log);
        poller.session.remove(read.partition_key());
    }
}

/// Sending long polls.
impl Pollers {
    /// Makes sure that a request on suitable terms is in flight for each subscription that a consumer watches.
    pub(super) fn poll_for(
        &mut self,
        consumer: ConsumerId,
        mut demand: Demand,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        self.merge_pollers_of(consumer);
        let ids = self.watched_by(consumer);
        if ids.len() > 1 {
            // No single server can tell when the response has enough records.
            demand.min_bytes = 1;
        }
        for mut id in ids {
            let Some(poller) = self.pollers.get(&id) else { continue };
            if poller.in_flight.is_some_and(|poll| !poll.terms.satisfy(demand)) {
                // A request cannot be withdrawn, so a new poller takes over.
                let successor = self.add_poller(poller.route.clone(), poller.confirmed);
                self.merge(id, successor);
                id = successor;
            }
            if let Some(poller) = self.pollers.get_mut(&id) {
                poller.pacing.note(consumer, demand);
            }
            self.send(id, outbox, now);
        }
    }

    /// Moves the subscriptions of a consumer's pollers to the oldest one with the same route, if that is between two requests.
    fn merge_pollers_of(&mut self, consumer: ConsumerId) {
        let ids = self.watched_by(consumer);
        for (index, id) in ids.iter().enumerate() {
            let Some(poller) = self.pollers.get(id) else { continue };
            let mut older = ids[..index].iter().filter_map(|id| self.pollers.get_key_value(id));
            let Some((target_id, target)) = older.find(|(_, older)| older.route == poller.route) else {
                continue;
            };
            // The records for a request in flight are fetched twice, so two busy pollers wait until both pause.
            if target.in_flight.is_none()
                && (poller.in_flight.is_none() || !poller.is_busy() || !target.is_busy())
            {
                self.merge(*id, *target_id);
            }
        }
    }

    /// Moves all subscriptions and demands of one poller to another.
    fn merge(&mut self, source_id: PollerId, target_id: PollerId) {
        let Some(source) = self.pollers.get_mut(&source_id) else { return };
        let logs = source.logs.clone();
        let mut pacing = std::mem::take(&mut source.pacing);
        let confirmed = source.confirmed;
        if let Some(target) = self.pollers.get_mut(&target_id) {
            target.pacing.absorb(&mut pacing);
            target.confirmed = target.confirmed.min(confirmed);
        }
        for log in logs {
            self.move_subscription(log, target_id);
        }
    }

    /// Sends the poller's next request, unless one is in flight or the server throttles the node.
    fn send(&mut self, id: PollerId, outbox: &mut Outbox, now: Instant) {
        if self
            .pollers
            .get(&id)
            .is_some_and(|poller| poller.in_flight.is_some() || self.is_throttled(&poller.route, now))
        {
            return;
        }
        let Some(poller) = self.pollers.get_mut(&id) else { return };
        let is_urgent = now > poller.confirmed + MAX_PAUSE;
        poller.pacing.expire(now);
        let terms = if is_urgent {
            Terms { min_bytes: 1, deadline: now }
        } else {
            poller.pacing.terms(poller.last_bytes == Some(0), now)
        };
        poller.in_flight = Some(LongPoll { terms, is_urgent });
        let message = poller
            .route
            .address(poller.session.next_request())
            .with_max_wait_ms(wire_millis(terms.deadline - now))
            .with_min_bytes(wire_bytes(terms.min_bytes))
            .with_max_bytes(wire_bytes(MAX_POLL_BYTES));
        let request = outbox.next_request_id();
        self.requests.insert(request, id);
        let Route { server, view, .. } = poller.route.clone();
        outbox.actions.push_back(Action::Send(UpstreamRequest {
            id: request,
            server,
            view,
            owner: None,
            message,
        }));
    }

    fn is_throttled(&self, route: &Route, now: Instant) -> bool {
        self.throttles.get(&route.server).is_some_and(|until| now < *until)
    }

    /// Returns whether a consumer watches a poller without a request, which may have missed records that were written before `time`.
    pub(super) fn has_paused_before(&self, consumer: ConsumerId, time: Instant) -> bool {
        let mut pollers = self.watched_by(consumer).into_iter().filter_map(|id| self.pollers.get(&id));
        pollers.any(|poller| poller.in_flight.is_none() && time > poller.confirmed + MAX_PAUSE)
    }

    /// Returns whether a consumer has to wait for a long poll, although its own response is due.
    ///
    /// That is so if its watermarks may be outdated. With a `deadline`, it is also so if the server holds records back until then.
    pub(super) fn is_awaited_by(&self, consumer: ConsumerId, deadline: Option<Instant>) -> bool {
        let mut polls =
            self.watched_by(consumer).into_iter().filter_map(|id| self.pollers.get(&id)?.in_flight);
        polls.any(|poll| poll.is_urgent || (poll.terms.hold_back() && Some(poll.terms.deadline) <= deadline))
    }

    /// Ends a request, with its response if it has one. Returns `None` if no poller has sent it.
    pub(super) fn complete(
        &mut self,
        request: RequestId,
        response: Option<&UpstreamResponse>,
        now: Instant,
    ) -> Option<CompletedPoll> {
        let id = self.requests.remove(&request)?;
        let poller = self.pollers.get_mut(&id)?;
        poller.in_flight = None;
        let listing = response.map_or(Listing::Full, |response| poller.session.handle_response(response));
        match response {
            Some(response) if !response.throttle.is_zero() => {
                self.throttles.insert(poller.route.server.clone(), now + response.throttle);
            }
            Some(response) if listing != Listing::Lost => {
                poller.confirmed = now;
                poller.last_bytes = Some(response.record_bytes);
            }
            _ => {}
        }
        Some(CompletedPoll {
            poller: id,
            route: poller.route.clone(),
            listing,
            consumers: poller.pacing.consumers(),
        })
    }

    /// Returns the reads of a poller's last request.
    pub(super) fn sent(&self, id: PollerId) -> Option<&BTreeMap<PartitionKey, Read>> {
        Some(self.pollers.get(&id)?.session.sent())
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.subscriptions.is_empty()
            && self.pollers.is_empty()
            && self.watched.is_empty()
            && self.requests.is_empty()
            && self.throttles.is_empty()
    }

    pub(super) fn brokers_without_sessions(&self) -> BTreeSet<Arc<str>> {
        let refusing = self.pollers.values().filter(|poller| poller.session.refusals() >= LASTING_REFUSALS);
        let address = |poller: &Poller| match &poller.route.server {
            Server::Broker(address) => Some(Arc::clone(address)),
            Server::Peer(_) => None,
        };
        refusing.filter_map(address).collect()
    }
}
