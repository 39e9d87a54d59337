//! A pool that is filled from an older one as its keys are asked for.
//!
//! A request that finds its key missing is held, and the older pool asked for the item. What it has is added to the newer pool
//! with the life that it has left, and then the request is asked again there: whatever it was, it is answered as if the key had
//! been there all along. Writes delete the key in the older pool, so that nothing comes back from it that was overwritten. A key that
//! both pools have on the same server is neither fetched nor deleted.
//!
//! # An item must not come back to life
//!
//! Between the look into the older pool and the addition to the newer one, somebody may delete the key in both. So nothing is
//! added unless no write of the key is in flight in either pool when the older one is asked, and none has begun when its
//! answer is here ([`coherence`](memcached_bridge::coherence) counts them for the pool's cache, in all threads). If one begins while the
//! addition is on its way, the added item is deleted again, but none that was stored since: the delete names its CAS unique. Until
//! that delete arrives a client may see the item, for a round trip. Of other nodes that serve the pool nothing is known: what these delete at that moment may come back.

use memcached_bridge::coherence::Stamp;
use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::reply::{MetaGetReply, parse_meta_get_reply};
use memcached_bridge::protocol::{MAX_TTL_SECONDS, Protocol, Verb, render};

use super::agree::Doubt;
use super::attempt::{AttemptId, DestinationId};
use super::copies::delete_in;
use super::refill::Refill;
use super::{Router, Routes, form};
use crate::in_flight::{InFlight, Owner};
use crate::servers::Servers;

/// Keys that are being fetched, in a thread. The misses of others are passed on.
const MAX_WARMING: usize = 256;
/// The longest reply of the older pool that is kept, in bytes.
const MAX_FETCHED: usize = (1 << 20) + 4096;

/// How far an attempt is.
#[derive(Debug, Default)]
pub(super) enum Step {
    /// Its pools are asked.
    #[default]
    Ask,
    /// The older pool is asked for the item.
    Fetch(Warming),
    /// The item is being added.
    Add(Warming),
    /// The pool is asked again, whatever it says.
    Again,
    /// A key that is in doubt is being deleted.
    Settle(Doubt),
    /// The item is being fetched from another replica, or added.
    Refill(Box<Refill>),
}

/// An item on its way.
#[derive(Debug)]
pub(super) struct Warming {
    hash: u64,
    /// The epochs before the older pool was asked.
    stamp: Stamp,
    /// What is there of the reply that is read.
    reply: Vec<u8>,
}

impl Step {
    /// Keeps more of a reply that is for the node. `false` if this is none.
    pub(super) fn keep(&mut self, bytes: &[u8]) -> bool {
        let reply = match self {
            Step::Fetch(warming) | Step::Add(warming) => &mut warming.reply,
            Step::Refill(refill) => &mut refill.reply,
            Step::Settle(doubt) => {
                doubt.answered(bytes);
                return true;
            }
            Step::Ask | Step::Again => return false,
        };
        if reply.len() + bytes.len() <= MAX_FETCHED {
            reply.extend_from_slice(bytes);
        } else {
            // No reply begins so, whatever follows.
            reply.clear();
            reply.push(b'-');
        }
        true
    }

    pub(super) fn is_warming(&self) -> bool {
        matches!(self, Step::Fetch(_) | Step::Add(_))
    }
}

impl Router<'_> {
    /// A reply that an attempt waited for on its way has come.
    pub(super) fn warming_goes_on(&mut self, id: AttemptId) {
        let Some(attempt) = self.routes.attempts.get_mut(id) else { return };
        let destination = attempt.destination;
        match std::mem::take(&mut attempt.step) {
            Step::Fetch(warming) => match self.routes.add(self.servers, id, destination, warming) {
                Added::OnItsWay => {}
                Added::No => self.settle_for_kept(id),
                Added::Overtaken => self.ask_again_here(id),
            },
            Step::Add(warming) => {
                self.routes.warming -= 1;
                if let Some(unique) = form::added(&warming.reply)
                    && !self.routes.is_unwritten(self.servers, destination, &warming)
                {
                    self.routes.undo(self.servers, id, destination, unique);
                }
                self.routes.spares.put(warming.reply);
                self.ask_again_here(id);
            }
            Step::Ask | Step::Again | Step::Settle(_) | Step::Refill(_) => {}
        }
    }

    fn ask_again_here(&mut self, id: AttemptId) {
        let Some(attempt) = self.routes.attempts.get_mut(id) else { return };
        attempt.step = Step::Again;
        attempt.leads_on = false;
        let at = attempt.at;
        if self.routes.ask_from(self.servers, id, Some(at)).is_err() {
            self.settle_for_kept(id);
        }
    }

    /// A reply that an attempt waits for on its way will not come: the client has its miss.
    pub(super) fn warming_failed(&mut self, id: AttemptId) {
        let Some(attempt) = self.routes.attempts.get_mut(id) else { return };
        let destination = attempt.destination;
        if let Step::Fetch(warming) | Step::Add(warming) = std::mem::take(&mut attempt.step) {
            self.routes.warming -= 1;
            self.routes.spares.put(warming.reply);
        }
        self.routes.counters(destination).warm_lost += 1;
        self.settle_for_kept(id);
    }
}

impl Routes {
    /// Asks the older pool for the key that an attempt missed. `false` if that cannot be.
    pub(super) fn fetch(&mut self, servers: &mut Servers, id: AttemptId) -> bool {
        let Some(attempt) = self.attempts.get(id) else { return false };
        let Some(from) = self.destination(attempt.destination).warm_from else { return false };
        let (destination, lane) = (attempt.destination, attempt.lane);
        let Some(key) = attempt.key() else { return false };
        let pool = usize::from(self.destination(destination).pool);
        if self.is_same_server(servers, destination, &key, from, pool as u16) {
            self.counters(destination).warm_misses += 1;
            return false;
        }
        let shared = &servers.pools[pool].shared;
        let (hash, coherence) = (shared.hash(&key), shared.coherence());
        let stamp = coherence.stamp(&coherence.snapshot(servers.now), hash);
        let older = &servers.pools[usize::from(from)].shared;
        let is_written_there = older.coherence().writes_under_way(older.hash(&key)) > 0;
        let may_fetch = self.warming < MAX_WARMING && !is_written_there && !servers.is_down(from, &key);
        let (Some(stamp), true) = (stamp, may_fetch) else {
            self.counters(destination).warm_skipped += 1;
            return false;
        };
        let home = servers.home_in(from, lane);
        let Ok(backend) = servers.lane_of(home, &key, Protocol::Text) else { return false };
        let mut in_flight = InFlight::new(Owner::Attempt(id), Verb::MetaGet, Shape::Meta, servers.now);
        in_flight.repeatable = true;
        servers.send(backend, in_flight, |out| render::meta_get(out, &key));
        self.warming += 1;
        let reply = self.spares.take();
        if let Some(attempt) = self.attempts.get_mut(id) {
            attempt.step = Step::Fetch(Warming { hash, stamp, reply });
        }
        true
    }

    /// Whether no write of the key has begun since the older pool was asked.
    fn is_unwritten(&self, servers: &Servers, id: DestinationId, warming: &Warming) -> bool {
        let coherence = servers.pools[usize::from(self.destination(id).pool)].shared.coherence();
        coherence.is_current(&coherence.snapshot(servers.now), warming.hash, warming.stamp)
    }

    /// Adds what the older pool has said to the newer one.
    fn add(
        &mut self,
        servers: &mut Servers,
        id: AttemptId,
        destination: DestinationId,
        warming: Warming,
    ) -> Added {
        self.warming -= 1;
        let MetaGetReply::Hit { value, flags, ttl, stale: false, .. } = parse_meta_get_reply(&warming.reply)
        else {
            self.counters(destination).warm_misses += 1;
            self.spares.put(warming.reply);
            return Added::No;
        };
        self.counters(destination).warm_hits += 1;
        let is_unwritten = self.is_unwritten(servers, destination, &warming);
        if !is_unwritten {
            self.counters(destination).warm_overtaken += 1;
        }
        // With no time left, it is gone before it could be answered.
        let left = (ttl != Some(0)).then(|| self.exptime(servers, destination, ttl));
        let (Some(attempt), Some(left), true) = (self.attempts.get(id), left, is_unwritten) else {
            self.spares.put(warming.reply);
            return if is_unwritten { Added::No } else { Added::Overtaken };
        };
        let (lane, Some(key)) = (attempt.lane, attempt.key()) else { return Added::No };
        let home = servers.home_in(self.destination(destination).pool, lane);
        let Ok(backend) = servers.lane_of(home, &key, Protocol::Text) else { return Added::No };
        // No cache has what is not there: an addition voids nothing.
        let in_flight = InFlight::new(Owner::Attempt(id), Verb::MetaSet, Shape::Meta, servers.now);
        servers.send(backend, in_flight, |out| form::push_add(out, &key, flags, left, value));
        self.warming += 1;
        let Warming { hash, stamp, mut reply } = warming;
        reply.clear();
        if let Some(attempt) = self.attempts.get_mut(id) {
            attempt.step = Step::Add(Warming { hash, stamp, reply });
        }
        Added::OnItsWay
    }

    /// Returns the expiry time to store with an item that has `ttl` seconds left.
    pub(super) fn exptime(&self, servers: &Servers, id: DestinationId, ttl: Option<u32>) -> u64 {
        let limits = &self.table[usize::from(id.route)].shared.frontend().limits;
        match ttl {
            None => 0,
            Some(ttl) if ttl <= MAX_TTL_SECONDS => u64::from(ttl),
            // Beyond this, a number is a point in time.
            Some(ttl) => limits.unix(servers.now) + u64::from(ttl),
        }
    }

    /// Deletes the item that was added while somebody wrote the key, and no later one.
    fn undo(
        &mut self,
        servers: &mut Servers,
        id: AttemptId,
        destination: DestinationId,
        unique: Option<u64>,
    ) {
        self.counters(destination).warm_overtaken += 1;
        let Some(attempt) = self.attempts.get(id) else { return };
        let (lane, Some(key)) = (attempt.lane, attempt.key()) else { return };
        delete_in(servers, self.destination(destination).pool, lane, &key, unique);
    }
}

/// What became of an addition.
enum Added {
    OnItsWay,
    /// There is nothing to be added.
    No,
    /// Somebody has written the key meanwhile.
    Overtaken,
}
