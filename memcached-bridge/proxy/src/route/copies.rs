//! Writes to all copies of a key.
//!
//! What does the same whatever a copy has (`set`, `delete`) goes to all at once. Everything else is decided by one copy, the
//! first that is up in the [deciding order](super::decider): only there does a CAS unique mean what its client
//! saw. If it was done there, the others get it without its condition. So copies agree again however they differed.

use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::{Head, Protocol, Request, Verb};

use super::attempt::{AttemptId, DestinationId, Leg};
use super::balance::Blocks;
use super::form::Effect;
use super::stale::{self, Stale};
use super::{Lead, Router, Routes, form};
use crate::asked::{Asked, Taken, push_head, shape};
use crate::clients::client::Client;
use crate::clients::gather::{Acknowledged, Merge, PartId};
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner, Place, Writes};
use crate::quiet::Quiet;
use crate::servers::backend::{BackendId, Phase};
use crate::servers::{Home, Servers};

/// A copy that is up.
struct Copy {
    pool: u16,
    backend: BackendId,
    writes: Option<Writes>,
}

impl Router<'_> {
    /// Sends `asked`, which does the same everywhere, to all copies of its key.
    pub(super) fn write_copies(&mut self, asked: Asked<'_>, key: &[u8], id: DestinationId) -> Taken {
        let lane = self.clients[asked.client].lane;
        let (legs, needed) = self.routes.legs(self.servers, id, key, None);
        let mut copies = reach(self.servers, &legs, lane, asked.protocol(), key);
        for copy in &copies {
            if !self.servers.has_room(copy.backend, asked.client) {
                return self.clients.wait_for_room(asked.client);
            }
        }
        if copies.len() < needed || !begin_copies(self.servers, &mut copies, &asked.request, key) {
            self.routes.counters(id).copies_missing += 1;
            return self.clients.refuse(&asked, Failure::TooFewCopies, self.sink);
        }
        self.routes.counters(id).copies_missing += u64::from(copies.len() < legs.len());
        self.routes.void_repeated(self.servers, id, key);
        self.doubt_without(id, &asked, key, &copies);
        self.shadow(&asked, key, id);
        let place = self.clients[asked.client].ask();
        self.note_outstanding(asked.client, place, id, key, Blocks::Nothing);
        let merge = Merge::Acks(Acknowledged::new(needed, copies.len(), None, Quiet::of(&asked.request)));
        let gather = self.clients.gathers.begin(asked.client, place, merge, copies.len(), None);
        let mut like =
            InFlight::new(Owner::Nobody, asked.request.verb, shape(&asked.request), self.servers.now);
        like.tag = asked.tag();
        // It does the same if it is done twice.
        like.repeatable = true;
        let mut bytes = self.routes.spares.take();
        push_head(&mut bytes, &asked);
        bytes.extend_from_slice(asked.block);
        for (part, copy) in (0u16..).zip(copies) {
            let owner = Owner::Part(PartId { gather, part });
            post_copy(self.servers, &copy, &bytes, InFlight { owner, ..like });
        }
        self.routes.spares.put(bytes);
        Taken::Yes
    }

    /// Deletes a key in the other pools that are to follow a large value which one pool alone decides: nobody holds the value
    /// until it has.
    pub(crate) fn drop_other_copies(
        &mut self,
        id: DestinationId,
        decides: Home,
        asked: &Asked<'_>,
        key: &[u8],
    ) {
        if !self.routes.has_legs(id) {
            return;
        }
        self.routes.void_repeated(self.servers, id, key);
        let (legs, _) = self.routes.legs(self.servers, id, key, Some(decides.pool));
        let lane = self.clients[asked.client].lane;
        let mut begun = vec![decides.pool];
        begun.extend(
            legs.into_iter().filter(|pool| delete_in(self.servers, *pool, lane, key, None, Owner::Nobody)),
        );
        self.doubt_others(id, key, decides.pool, &begun, &begun, false);
    }

    /// A write of `key` is about to leave for these copies.
    fn doubt_without(&self, id: DestinationId, asked: &Asked<'_>, key: &[u8], copies: &[Copy]) {
        if self.routes.is_tracked(id) {
            let sent: Vec<u16> = copies.iter().map(|copy| copy.pool).collect();
            self.doubt_unsent(id, key, &sent, form::replaces_item(&asked.request, asked.block));
        }
    }

    /// The same for copies in these pools. A write that `replaces` the item ends earlier doubts about its key.
    pub(super) fn doubt_unsent(&self, id: DestinationId, key: &[u8], sent: &[u16], replaces: bool) {
        let decides = self.routes.destination(id).chain_pool(self.routes.first_up(self.servers, id, key));
        self.doubt_others(id, key, decides.unwrap_or_default(), sent, sent, replaces);
    }

    /// The copy that decides has done what was asked: the others follow, and then the client is told.
    pub(super) fn follow(&mut self, id: AttemptId) {
        let Some(attempt) = self.routes.attempts.get_mut(id) else { return };
        let (destination, at, lane, protocol) =
            (attempt.destination, attempt.at, attempt.lane, attempt.protocol);
        let Owner::Client { client, place } = attempt.to else { return self.settle_for_kept(id) };
        let (bytes, like, is_held) =
            (std::mem::take(&mut attempt.bytes), attempt.like, attempt.held.is_some());
        let (is_contested, is_stale) = (attempt.is_contested, attempt.stale == Stale::Yes);
        let decided = self.routes.destination(destination).chain_pool(at);
        if let Head::Complete { request, consumed, .. } = protocol.parse_head(&bytes)
            && let Some(key) = request.key()
        {
            self.routes.void_repeated(self.servers, destination, &key);
            let (legs, needed) = self.routes.legs(self.servers, destination, &key, decided);
            let mut copies = reach(self.servers, &legs, lane, protocol, &key);
            let all_begun = begin_copies(self.servers, &mut copies, &request, &key);
            self.routes.counters(destination).copies_missing += u64::from(copies.len() < legs.len());
            if let Some(decided) = decided.filter(|_| self.routes.is_tracked(destination)) {
                let followers: Vec<u16> = copies.iter().map(|copy| copy.pool).collect();
                let held = is_held.then(|| self.routes.destination(destination).pool);
                let begun: Vec<u16> = followers.iter().copied().chain(held).collect();
                let alike = if is_contested { &[][..] } else { &followers };
                let sent = [alike, &[decided]].concat();
                self.doubt_others(destination, &key, decided, &begun, &sent, false);
            }
            let mut followed = self.routes.spares.take();
            form::push_followed(&mut followed, &request, &bytes[..consumed], &bytes[consumed..], is_stale);
            // A copy that is up and does not follow is old: the client is told.
            let needed = if all_begun { needed } else { usize::MAX };
            let owner = self.wait_for_copies(id, client, place, &copies, needed);
            for (part, copy) in (0u16..).zip(&copies) {
                let owner = owner(part);
                if is_stale {
                    stale::mark_before(self.servers, copy.backend, &request);
                }
                post_copy(self.servers, copy, &followed, InFlight { owner, quiet: Quiet::No, ..like });
            }
            self.routes.spares.put(followed);
        } else {
            self.settle_for_kept(id);
        }
        self.routes.spares.put(bytes);
    }

    /// Has the client told what the copy that decided said, once the others have followed. Returns the owner of their replies.
    fn wait_for_copies(
        &mut self,
        id: AttemptId,
        client: crate::ClientId,
        place: Place,
        copies: &[Copy],
        needed: usize,
    ) -> impl Fn(u16) -> Owner + use<> {
        let gather = if needed == 0 && copies.is_empty() {
            self.settle_for_kept(id);
            None
        } else if copies.len() < needed {
            if let Some(attempt) = self.routes.forget_attempt(self.servers, id) {
                let like = InFlight { owner: attempt.to, ..attempt.like };
                self.clients.tell_failure(&like, &[], Failure::TooFewCopies, self.sink);
            }
            None
        } else {
            self.routes.forget_attempt(self.servers, id).map(|attempt| {
                let (reply, quiet) = (attempt.reply_as_asked(), attempt.like.quiet);
                let merge = Merge::Acks(Acknowledged::new(needed, copies.len(), Some(reply), quiet));
                self.clients.gathers.begin(client, place, merge, copies.len(), None)
            })
        };
        move |part| gather.map_or(Owner::Nobody, |gather| Owner::Part(PartId { gather, part }))
    }
}

impl Routes {
    /// Returns the pools that get a write only after the first copy has accepted it.
    pub(crate) fn followers(
        &self,
        servers: &Servers,
        client: &Client,
        request: &Request<'_>,
        key: &[u8],
    ) -> Vec<u16> {
        match self.lead_of(servers, client, key) {
            Lead::Several(id) if Effect::of(request) == Effect::Decides => {
                let destination = self.destination(id);
                destination.copies().skip(1).chain(destination.warm_from).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Whether writes go to more than one pool.
    pub(super) fn has_legs(&self, id: DestinationId) -> bool {
        !self.destination(id).replicas.is_empty()
    }

    /// Returns the pools that get a write of `key`, except the one that has `decided`, and how many of them have to acknowledge it.
    fn legs(
        &self,
        servers: &Servers,
        id: DestinationId,
        key: &[u8],
        decided: Option<u16>,
    ) -> (Vec<u16>, usize) {
        let copies = self.copies_of(servers, id, key);
        let needed = self.destination(id).acks_needed(copies.len()) - usize::from(decided.is_some());
        let has_decided =
            |pool| decided.is_some_and(|decided| self.is_same_server(servers, id, key, decided, pool));
        (copies.into_iter().filter(|pool| !has_decided(*pool)).collect(), needed)
    }

    /// The pools that have copies of `key`, each on a server of its own.
    pub(super) fn copies_of(&self, servers: &Servers, id: DestinationId, key: &[u8]) -> Vec<u16> {
        let copies = self.destination(id).copies().enumerate();
        copies.filter(|(at, _)| !self.is_repeated(servers, id, key, *at)).map(|(_, pool)| pool).collect()
    }

    /// Has others do what an attempt has one pool do, whatever comes of it: a delete in all pools that may have its key, and
    /// a read that touches in all copies.
    pub(super) fn spread(&mut self, servers: &mut Servers, id: AttemptId, effect: Effect) {
        let Some(attempt) = self.attempts.get(id) else { return };
        let (destination, at, lane, protocol, like) =
            (attempt.destination, attempt.at, attempt.lane, attempt.protocol, attempt.like);
        let to = self.destination(destination);
        let spreads = if effect == Effect::Touches { 1 + to.replicas.len() } else { usize::MAX };
        let others: Vec<(usize, u16)> =
            to.chain().enumerate().take(spreads).filter(|(index, _)| *index != at).collect();
        let Some(attempt) = self.attempts.get_mut(id).filter(|_| !others.is_empty()) else { return };
        let bytes = std::mem::take(&mut attempt.bytes);
        if let Head::Complete { request, consumed, .. } = protocol.parse_head(&bytes)
            && let Some(key) = request.key()
        {
            for (at, pool) in others {
                if self.is_repeated(servers, destination, &key, at) {
                    continue;
                }
                let to = Leg { pool, lane, protocol, at };
                let parts = bytes.split_at(consumed);
                let is_posted = !servers.is_down(pool, &key)
                    && self
                        .post_leg(servers, to, destination, Owner::Nobody, &request, &key, parts, like)
                        .is_ok();
                self.counters(destination).spread += u64::from(is_posted);
                if !is_posted && self.destination(destination).refills() {
                    // Its item may outlive the others, and be refilled after they have expired.
                    self.doubt(servers, pool, &key);
                }
            }
        }
        match self.attempts.get_mut(id) {
            Some(attempt) => attempt.bytes = bytes,
            None => self.spares.put(bytes),
        }
    }
}

/// Connections to those that are up.
fn reach(servers: &mut Servers, legs: &[u16], lane: u8, protocol: Protocol, key: &[u8]) -> Vec<Copy> {
    let mut copies = Vec::with_capacity(legs.len());
    for &pool in legs {
        let home = servers.home_in(pool, lane);
        let part = &mut servers.pools[home.index()];
        let server = part.ring.locate(key);
        let open = *part.servers[usize::from(server.0)].lane(protocol, home.lane);
        let is_open = open.and_then(|id| servers.backends.get(id)).is_some_and(|to| to.phase == Phase::Up);
        // A server that takes no further connections, since it has too many, is written over those it has.
        if !is_open && servers.is_down(pool, key) {
            continue;
        }
        if let Ok(backend) = servers.lane(home, server, protocol) {
            copies.push(Copy { pool, backend, writes: None });
        }
    }
    copies
}

/// Counts the write in every pool that it goes to, before it leaves for any. Copies of pools with too many writes in flight
/// are left out. Returns whether there are none of these.
fn begin_copies(servers: &mut Servers, copies: &mut Vec<Copy>, request: &Request<'_>, key: &[u8]) -> bool {
    let up = copies.len();
    copies.retain_mut(|copy| {
        let begun = servers.begin_write(usize::from(copy.pool), request, key);
        begun.map(|writes| copy.writes = writes).is_ok()
    });
    copies.len() == up
}

fn post_copy(servers: &mut Servers, copy: &Copy, bytes: &[u8], like: InFlight) {
    let in_flight = InFlight { writes: copy.writes, sent: servers.now, ..like };
    servers.send(copy.backend, in_flight, |out| out.extend_from_slice(bytes));
}

/// Deletes `key` in a pool, without waiting for other nodes' caches. With `cas`, it deletes only the item with that CAS value. The reply is
/// for `owner`. Returns `false` if the delete cannot be sent.
pub(super) fn delete_in(
    servers: &mut Servers,
    pool: u16,
    lane: u8,
    key: &[u8],
    cas: Option<u64>,
    owner: Owner,
) -> bool {
    let Some(copy) = reach(servers, &[pool], lane, Protocol::Text, key).pop() else { return false };
    let writes = servers.begin_own_write(pool, Verb::MetaDelete, key);
    let like = InFlight::new(owner, Verb::MetaDelete, Shape::Meta, servers.now);
    // A repeated delete could overtake the client's next write, unless that waits for the reply.
    let repeatable = owner != Owner::Nobody;
    servers
        .send(copy.backend, InFlight { writes, repeatable, ..like }, |out| form::push_delete(out, key, cas));
    true
}
