//! Sends each read to the replica that answers fastest.
//!
//! A read compares two random replicas, and goes to the one with the lower *cost*: its server's response time multiplied by its queue
//! length. A slow reply raises the cost at once, and fast ones lower it gradually ("peak EWMA", as in Finagle and Linkerd). So each replica
//! gets a share of the reads that matches its speed.
//!
//! # No read returns an older value than the one before
//!
//! The first replica that is up is the *deciding* replica: its value counts as the correct one. Another replica's reply is used only if the
//! deciding replica would give the same reply. That needs three conditions:
//!
//! 1. No write of the key was in flight in any replica when the read was sent, and none has begun before its reply. The invalidation
//!    counters (epochs) of [`coherence`](memcached_bridge::coherence) show that.
//! 2. The replicas were equal before. Concurrent or missed writes may leave them different. The key is then read only at the deciding
//!    replica until the proxy has deleted it from the others. See [`agree`](super::agree).
//! 3. The other replica has the key. A miss proves nothing, because the proxy may have deleted the key there.
//!
//! Otherwise the read is repeated at the deciding replica. Reads that return a CAS value always go there.
//!
//! # The order of a client's requests
//!
//! A read may be sent twice, so a later request for the same key could overtake it. Therefore a client's request waits while its earlier read
//! of the key is at a non-deciding replica, and a key with a pending request is read only at the deciding replica. Later requests also wait
//! for a request whose item may first have to be copied from [another replica](super::refill) or from an [older pool](super::warm).

use std::time::Duration;

use arrayvec::ArrayVec;
use fabric_dataplane::time::Nanos;
use memcached_bridge::protocol::delimit::{Piece, Shape};
use memcached_bridge::protocol::{Class, Dialect, Protocol, Request, Verb};
use memcached_bridge::random::Random;
use slotmap::SecondaryMap;

use super::attempt::{Attempt, AttemptId, DestinationId};
use super::{Reads, Router, Routes, commands};
use crate::client_request::ClientRequest;
use crate::clients::client::{ClientId, Wait};
use crate::in_flight::{InFlight, ReplySlot};
use crate::servers::Servers;

/// The time constant of the moving average of response times. After this time, a measurement has about a third of its weight.
const DECAY_TIME: Duration = Duration::from_millis(250);
/// Response times below this value are rounded up to it when replicas are compared, so that very fast replicas count as equally fast.
const MIN_RESPONSE_TIME: Duration = Duration::from_micros(20);
/// Maximum number of replicas that a read chooses from.
const MAX_REPLICAS: usize = 16;
/// The flags of `mg` for which all replicas with the same item give the same reply.
const REPLICA_INDEPENDENT_FLAGS: &[u8] = b"vfskOqbt";

/// A moving average of a server's response time, which jumps up to each peak. Each thread has its own.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PeakEwma {
    nanos: f64,
    at: Nanos,
}

impl PeakEwma {
    /// Records a response time of `nanos` nanoseconds.
    fn took(&mut self, nanos: f64, now: Nanos) {
        let weight = self.weight(now);
        let smoothed = self.nanos * weight + nanos * (1.0 - weight);
        (self.nanos, self.at) = (smoothed.max(nanos), now);
    }

    /// Returns the average in nanoseconds. It decays while the server gets no reads, so a slow server is tried again later.
    fn at(&self, now: Nanos) -> f64 {
        self.nanos * self.weight(now)
    }

    fn weight(&self, now: Nanos) -> f64 {
        (-now.since(self.at).as_secs_f64() / DECAY_TIME.as_secs_f64()).exp()
    }
}

/// One thread's state for balancing a route's reads, and for keeping each client's requests in order.
#[derive(Debug)]
pub(crate) struct Balance {
    /// `response_times[pool][server]` is the average for that server.
    response_times: Vec<Vec<PeakEwma>>,
    /// Each client's requests that a later request could overtake. A client's answered requests are removed when its list is next used.
    outstanding: SecondaryMap<ClientId, Vec<Outstanding>>,
    random: Random,
    #[cfg(test)]
    pub(crate) without: Option<Rule>,
}

/// A client's unanswered request, recorded so that the client's later requests for the same key do not overtake it.
#[derive(Clone, Copy, Debug)]
struct Outstanding {
    slot: ReplySlot,
    /// The hash of the request's key, or `None` if it has several keys.
    key: Option<u64>,
    blocks: Blocks,
}

/// Says which later requests of the same client and key must wait until a request is answered. Without waiting, they could overtake it
/// if it is retried or delayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blocks {
    Nothing,
    Writes,
    All,
}

impl Outstanding {
    fn may_be_for(&self, key: u64) -> bool {
        self.key.is_none_or(|own| own == key)
    }
}

/// A read that was sent to a faster replica instead of the first one. Its reply is used only if the first replica would give the same.
#[derive(Clone, Copy, Debug)]
pub(super) struct BalancedRead {
    /// The index of the chosen replica among the destination's replicas.
    pub(super) at: usize,
    /// The key's version from [`Routes::agreement`] when the read was sent. If it differs when the reply arrives, a write has intervened.
    agreement: u64,
}

/// The rules that keep replicas from returning outdated values. Tests disable each in turn, to prove that the simulation then fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// A faster replica's reply is used only if no write of the key has begun since the read was sent.
    Agreement,
    /// A key is not read from a replica that may have an outdated value of it.
    Doubts,
    /// An item that was copied from another replica is deleted again if its key was written during the copy.
    Overtaking,
}

impl Balance {
    pub(super) fn new(servers: impl Iterator<Item = usize>, seed: u64) -> Self {
        let response_times = servers.map(|servers| vec![PeakEwma::default(); servers]).collect();
        Self {
            response_times,
            outstanding: SecondaryMap::new(),
            random: Random(seed),
            #[cfg(test)]
            without: None,
        }
    }

    /// Returns two different random numbers below `bound`, which must be at least 2.
    fn two_below(&mut self, bound: usize) -> (usize, usize) {
        let random = self.random.word() as usize;
        let first = random % bound;
        (first, (first + 1 + random / bound % (bound - 1)) % bound)
    }
}

impl Router<'_> {
    /// Picks two replicas at random for a read, and returns the faster one. Returns `None` if the read is to go to the first replica that is
    /// up, either because that one was picked or because using another is not safe.
    pub(super) fn balanced_read(
        &mut self,
        request: &ClientRequest<'_>,
        key: &[u8],
        id: DestinationId,
    ) -> Option<BalancedRead> {
        if !self.routes.is_balanced(id) || !is_replica_independent(&request.parsed) {
            return None;
        }
        let agreement = self.routes.agreement(self.servers, id, key)?;
        let replicas = self.routes.destination(id).all_replicas().enumerate();
        let can_answer = |&(at, pool): &(usize, u16)| {
            !self.servers.is_down(pool, key)
                && !self.routes.is_duplicate_server(self.servers, id, key, at)
                && !self.routes.is_in_doubt(self.servers, id, key, pool)
        };
        let replicas: ArrayVec<(usize, u16), MAX_REPLICAS> =
            replicas.filter(can_answer).take(MAX_REPLICAS).collect();
        let &(decides, _) = replicas.first()?;
        let number = self.routes.key_hash(self.servers, id, key);
        let waiting = self.clients[request.client].pending_replies();
        let outstanding = self.outstanding(request.client, id.route);
        // If the client has more unanswered requests than `outstanding` records, one of the unrecorded ones may be for this key.
        let may_overtake =
            outstanding.len() < waiting || outstanding.iter().any(|other| other.may_be_for(number));
        if replicas.len() < 2 || may_overtake {
            return None;
        }
        let (one, other) = self.routes.balance_mut(id).two_below(replicas.len());
        let lane = self.clients[request.client].lane;
        let cost = |index: usize| {
            self.routes.cost(self.servers, id, key, replicas[index].1, lane, request.protocol())
        };
        let (at, _) = replicas[if cost(one) <= cost(other) { one } else { other }];
        (at != decides).then_some(BalancedRead { at, agreement })
    }

    /// Repeats a read at the first replica that is up, because a faster replica has returned a miss or a possibly outdated value.
    pub(super) fn send_to_decider(&mut self, id: AttemptId) {
        let Some(destination) = self.routes.attempts.get(id).map(|attempt| attempt.destination) else {
            return;
        };
        self.routes.counters(destination).read_again += 1;
        if self.routes.send_from(self.servers, id, None).is_err() {
            self.reply_from_buffer(id);
        }
    }

    /// Makes the client wait if its request could overtake an earlier one for `key`. Returns `true` if it waits.
    pub(crate) fn must_wait_for_key(
        &mut self,
        request: &ClientRequest<'_>,
        id: DestinationId,
        key: &[u8],
    ) -> bool {
        if !self.routes.destination(id).may_reorder() {
            return false;
        }
        let key = self.routes.key_hash(self.servers, id, key);
        self.must_wait_for(request, id.route, |other| other.may_be_for(key))
    }

    /// Makes the client wait if its request is a multi-get or a `flush_all` that could overtake an earlier request for any key. Returns `true`
    /// if it waits.
    pub(crate) fn must_wait_for_all_keys(&mut self, request: &ClientRequest<'_>) -> bool {
        let (client, parsed) = (request.client, &request.parsed);
        let route = self.clients[client].route;
        if route.is_none() || parsed.class() != Class::WriteAll && parsed.keys().nth(1).is_none() {
            return false;
        }
        let route = route.filter(|route| self.routes.table[usize::from(*route)].shared.may_reorder);
        route.is_some_and(|route| self.must_wait_for(request, route, |_| true))
    }

    fn must_wait_for(
        &mut self,
        request: &ClientRequest<'_>,
        route: u16,
        is_for: impl Fn(&Outstanding) -> bool,
    ) -> bool {
        let client = request.client;
        let blocks = |other: &Outstanding| match other.blocks {
            Blocks::Nothing => false,
            Blocks::Writes => request.writes(),
            Blocks::All => true,
        };
        let waits = self.outstanding(client, route).iter().any(|other| blocks(other) && is_for(other));
        if waits {
            self.clients[client].wait = Wait::Barrier;
        }
        waits
    }

    /// Records the client's unanswered request for `key`, so that its later requests for the key do not overtake it. `slot` is the request's
    /// position in the client's reply order.
    pub(super) fn note_outstanding(
        &mut self,
        client: ClientId,
        slot: ReplySlot,
        id: DestinationId,
        key: &[u8],
        blocks: Blocks,
    ) {
        if self.routes.destination(id).may_reorder() {
            let key = Some(self.routes.key_hash(self.servers, id, key));
            self.outstanding(client, id.route).push(Outstanding { slot, key, blocks });
        }
    }

    /// Records the client's newest request, a multi-get, so that its later requests do not overtake it. The keys are not recorded, so the
    /// multi-get counts as a request for every key.
    pub(super) fn note_outstanding_keys(&mut self, request: &ClientRequest<'_>, id: DestinationId) {
        let blocks = self.routes.blocks(id, request);
        if blocks == Blocks::Nothing {
            return;
        }
        let client = request.client;
        let slot = ReplySlot(self.clients[client].next_slot().0.wrapping_sub(1));
        let outstanding = self.outstanding(client, id.route);
        if outstanding.last().is_none_or(|last| last.slot != slot || last.blocks != blocks) {
            outstanding.push(Outstanding { slot, key: None, blocks });
        }
    }

    fn outstanding(&mut self, client: ClientId, route: u16) -> &mut Vec<Outstanding> {
        let of = &self.clients[client];
        let front = ReplySlot(of.next_slot().0.wrapping_sub(of.pending_replies() as u32));
        let list = &mut self.routes.table[usize::from(route)].balance.outstanding;
        if !list.contains_key(client) {
            list.insert(client, Vec::new());
        }
        let list = &mut list[client];
        list.retain(|other| !other.slot.is_before(front));
        list
    }
}

impl Routes {
    /// Returns which of the client's later requests for the same key must wait until `request` is answered. They must wait if `request` may be
    /// delayed by a copy or a delete in another pool.
    pub(super) fn blocks(&self, id: DestinationId, request: &ClientRequest<'_>) -> Blocks {
        let destination = self.destination(id);
        match destination.warm_from {
            Some(_) if request.writes() => Blocks::All,
            Some(_) => Blocks::Writes,
            None if destination.refills() => Blocks::All,
            None => Blocks::Nothing,
        }
    }

    /// Whether reads of a destination go to the replica that answers fastest.
    fn is_balanced(&self, id: DestinationId) -> bool {
        self.destination(id).reads == Reads::Fastest
    }

    #[cfg(test)]
    pub(super) fn is_without(&self, id: DestinationId, rule: Rule) -> bool {
        self.table[usize::from(id.route)].balance.without == Some(rule)
    }

    #[cfg(not(test))]
    #[expect(clippy::unused_self, reason = "tests look there")]
    pub(super) fn is_without(&self, _: DestinationId, _: Rule) -> bool {
        false
    }

    /// Returns the cost of reading `key` in `pool`: its server's response time multiplied by the length of its queue.
    fn cost(
        &self,
        servers: &Servers,
        id: DestinationId,
        key: &[u8],
        pool: u16,
        lane: u8,
        protocol: Protocol,
    ) -> f64 {
        let pool_lane = servers.pool_lane(pool, lane);
        let local_pool = &servers.pools[pool_lane.pool_index()];
        let server = usize::from(local_pool.ring.locate(key).0);
        let connection = local_pool.servers[server].lane(protocol, pool_lane.lane);
        let waiting = connection
            .and_then(|id| servers.backends.get(id))
            .map_or(0, |connection| connection.in_flight.len());
        let response_time =
            &self.table[usize::from(id.route)].balance.response_times[pool_lane.pool_index()][server];
        response_time.at(servers.now).max(MIN_RESPONSE_TIME.as_nanos() as f64) * (waiting + 1) as f64
    }

    fn note_response_time(
        &mut self,
        servers: &Servers,
        id: DestinationId,
        key: &[u8],
        pool: u16,
        sent: Nanos,
    ) {
        let (now, pool) = (servers.now, usize::from(pool));
        let server = usize::from(servers.pools[pool].ring.locate(key).0);
        self.balance_mut(id).response_times[pool][server].took(now.since(sent).as_nanos() as f64, now);
    }

    /// Records the response time of a read that was sent at `sent`, and has now been answered or has failed.
    pub(super) fn note_answer(&mut self, servers: &Servers, id: AttemptId, sent: Nanos) {
        let Some(attempt) = self.attempts.get(id) else { return };
        let (destination, at) = (attempt.destination, attempt.at);
        if !self.is_balanced(destination) || !attempt.template.repeatable {
            return;
        }
        let pool = self.destination(destination).chain_pool(at);
        if let (Some(key), Some(pool)) = (attempt.key(), pool) {
            self.note_response_time(servers, destination, &key, pool, sent);
        }
    }

    /// Whether a faster replica's reply to a read may go to the client. It must be a hit that is not marked stale, the replica must not be
    /// suspected of an outdated value, and no write of the key may have begun since the read was sent.
    pub(super) fn is_agreed(
        &self,
        servers: &Servers,
        attempt: &Attempt,
        balanced_read: BalancedRead,
        front: &InFlight,
        piece: &Piece,
        bytes: &[u8],
    ) -> bool {
        let destination = attempt.destination;
        let (Some(key), Some(pool)) = (attempt.key(), self.destination(destination).chain_pool(attempt.at))
        else {
            return false;
        };
        let is_unwritten = self.agreement(servers, destination, &key) == Some(balanced_read.agreement);
        (is_unwritten || self.is_without(destination, Rule::Agreement))
            && !self.is_in_doubt(servers, destination, &key, pool)
            && !commands::is_miss(front, piece, bytes)
            && !(front.shape != Shape::Items && is_stale(bytes))
    }

    fn key_hash(&self, servers: &Servers, id: DestinationId, key: &[u8]) -> u64 {
        servers.pools[usize::from(self.destination(id).pool)].shared.hash(key)
    }

    fn balance_mut(&mut self, id: DestinationId) -> &mut Balance {
        &mut self.table[usize::from(id.route)].balance
    }
}

/// Whether all replicas that have the same item give the same reply to a request.
fn is_replica_independent(request: &Request<'_>) -> bool {
    match request.dialect {
        _ if request.class() != Class::Read => false,
        Dialect::Ascii => request.verb == Verb::Get,
        Dialect::Meta(flags) if request.verb == Verb::MetaGet => {
            flags.iter().all(|(flag, _)| REPLICA_INDEPENDENT_FLAGS.contains(&flag))
        }
        // Each binary reply has a CAS value, which differs between replicas.
        _ => false,
    }
}

/// Whether an `mg` reply has a recache flag (`W`, `X` or `Z`). Only the first replica may give such a reply, or each replica would tell a
/// different client to recache the item.
fn is_stale(reply: &[u8]) -> bool {
    let line = reply.split(|byte| *byte == b'\r').next().unwrap_or_default();
    line.split(|byte| *byte == b' ').skip(1).any(|word| matches!(word, b"W" | b"X" | b"Z"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: f64 = 1e6;

    #[test]
    fn a_slow_answer_counts_at_once_and_is_forgotten_within_a_second() {
        let mut response_time = PeakEwma::default();
        let mut now = Nanos(1_000_000_000);
        for _ in 0..100 {
            now = now + Duration::from_millis(10);
            response_time.took(MS, now);
        }
        assert!((0.9 * MS..=MS).contains(&response_time.at(now)), "{response_time:?}");
        response_time.took(5.0 * MS, now);
        assert!(response_time.at(now) >= 5.0 * MS);
        assert!(response_time.at(now + Duration::from_secs(1)) < 0.1 * MS, "it gets another try");
        for _ in 0..100 {
            now = now + Duration::from_millis(10);
            response_time.took(MS, now);
        }
        assert!(response_time.at(now) < 1.2 * MS, "{response_time:?}");
    }

    #[test]
    fn two_copies_are_drawn_alike() {
        for bound in 2..5 {
            let mut balance = Balance::new(std::iter::empty(), 7);
            let mut drawn = vec![0; bound];
            for _ in 0..1000 * bound {
                let (one, other) = balance.two_below(bound);
                assert!(one != other && one < bound && other < bound);
                drawn[one] += 1;
                drawn[other] += 1;
            }
            assert!(drawn.iter().all(|times| (1800..2200).contains(times)), "{drawn:?}");
        }
    }
}
