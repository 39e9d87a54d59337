//! Writes to all copies of a key.
//!
//! What does the same whatever a copy has (`set`, `delete`) goes to all at once. Everything else is decided by one copy, the
//! first that is up in the [deciding order](super::decider): only there does a CAS unique mean what its client
//! saw. If it was done there, the others get it without its condition. So copies agree again however they differed.

use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::{Head, Protocol, Request, Verb};

use super::attempt::{AttemptId, ChainPool, DestinationId};
use super::balance::Blocks;
use super::commands::Effect;
use super::stale::{self, Stale};
use super::{Router, Routes, Target, commands};
use crate::client_request::{ClientRequest, Dispatch, push_head};
use crate::clients::client::Client;
use crate::clients::gather::{Acks, Merge, PartId};
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner, ReplySlot, WriteRange};
use crate::quiet::Quiet;
use crate::servers::backend::{BackendId, Phase};
use crate::servers::{PoolLane, Servers};

/// A copy that is up.
pub(super) struct ReplicaWrite {
    pub(super) pool: u16,
    pub(super) backend: BackendId,
    pub(super) writes: Option<WriteRange>,
}

impl Router<'_> {
    /// Sends `asked`, which does the same everywhere, to all copies of its key.
    pub(super) fn write_replicas(
        &mut self,
        request: &ClientRequest<'_>,
        key: &[u8],
        id: DestinationId,
    ) -> Dispatch {
        let lane = self.clients[request.client].lane;
        let (pools, needed) = self.routes.write_pools(self.servers, id, key, None);
        let mut replicas = connect_replicas(self.servers, &pools, lane, request.protocol(), key);
        for replica in &replicas {
            if !self.servers.has_room(replica.backend, request.client) {
                return self.clients.wait_for_room(request.client);
            }
        }
        if replicas.len() < needed || !begin_replica_writes(self.servers, &mut replicas, &request.parsed, key)
        {
            self.routes.counters(id).copies_missing += 1;
            return self.clients.refuse(request, Failure::TooFewCopies, self.sink);
        }
        self.routes.counters(id).copies_missing += u64::from(replicas.len() < pools.len());
        self.routes.invalidate_overlapping(self.servers, id, key);
        self.doubt_without(id, request, key, &replicas);
        self.shadow(request, key, id);
        let slot = self.clients[request.client].reserve_slot();
        self.note_outstanding(request.client, slot, id, key, Blocks::Nothing);
        let merge = Merge::Acks(Acks::new(needed, replicas.len(), None, Quiet::of(&request.parsed)));
        let gather = self.clients.gathers.begin(request.client, slot, merge, replicas.len(), None);
        let mut template = request.loud_in_flight(Owner::Nobody, None, self.servers.now);
        // It does the same if it is done twice.
        template.repeatable = true;
        let mut bytes = self.routes.spares.take();
        push_head(&mut bytes, request);
        bytes.extend_from_slice(request.block);
        for (part, replica) in (0u16..).zip(replicas) {
            let owner = Owner::Part(PartId { gather, part });
            send_to_replica(self.servers, &replica, &bytes, InFlight { owner, ..template });
        }
        self.routes.spares.put(bytes);
        Dispatch::Consumed
    }

    /// Deletes a key in the other pools that are to follow a large value which one pool alone decides: nobody holds the value
    /// until it has.
    pub(crate) fn delete_from_followers(
        &mut self,
        id: DestinationId,
        decides: PoolLane,
        request: &ClientRequest<'_>,
        key: &[u8],
    ) {
        if !self.routes.has_replicas(id) {
            return;
        }
        self.routes.invalidate_overlapping(self.servers, id, key);
        let (pools, _) = self.routes.write_pools(self.servers, id, key, Some(decides.pool));
        let lane = self.clients[request.client].lane;
        let mut begun = vec![decides.pool];
        begun.extend(
            pools.into_iter().filter(|pool| delete_in(self.servers, *pool, lane, key, None, Owner::Nobody)),
        );
        self.doubt_others(id, key, decides.pool, &begun, &begun, false);
    }

    /// A write of `key` is about to leave for these copies.
    fn doubt_without(
        &self,
        id: DestinationId,
        request: &ClientRequest<'_>,
        key: &[u8],
        replicas: &[ReplicaWrite],
    ) {
        if self.routes.is_tracked(id) {
            let sent: Vec<u16> = replicas.iter().map(|replica| replica.pool).collect();
            self.doubt_unsent(id, key, &sent, commands::replaces_item(&request.parsed, request.block));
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
        let Owner::Client { client, slot } = attempt.owner else { return self.reply_from_buffer(id) };
        let (bytes, template, is_held) =
            (std::mem::take(&mut attempt.bytes), attempt.template, attempt.held.is_some());
        let (is_contested, is_stale) = (attempt.is_contested, attempt.stale == Stale::Yes);
        let decided = self.routes.destination(destination).chain_pool(at);
        if let Head::Complete { request, consumed, .. } = protocol.parse_head(&bytes)
            && let Some(key) = request.key()
        {
            self.routes.invalidate_overlapping(self.servers, destination, &key);
            let (pools, needed) = self.routes.write_pools(self.servers, destination, &key, decided);
            let mut replicas = connect_replicas(self.servers, &pools, lane, protocol, &key);
            let all_begun = begin_replica_writes(self.servers, &mut replicas, &request, &key);
            self.routes.counters(destination).copies_missing += u64::from(replicas.len() < pools.len());
            if let Some(decided) = decided.filter(|_| self.routes.is_tracked(destination)) {
                let followers: Vec<u16> = replicas.iter().map(|replica| replica.pool).collect();
                let held = is_held.then(|| self.routes.destination(destination).pool);
                let begun: Vec<u16> = followers.iter().copied().chain(held).collect();
                let alike = if is_contested { &[][..] } else { &followers };
                let sent = [alike, &[decided]].concat();
                self.doubt_others(destination, &key, decided, &begun, &sent, false);
            }
            let mut followed = self.routes.spares.take();
            commands::push_followed(
                &mut followed,
                &request,
                &bytes[..consumed],
                &bytes[consumed..],
                is_stale,
            );
            // A copy that is up and does not follow is old: the client is told.
            let needed = if all_begun { needed } else { usize::MAX };
            let owner = self.wait_for_followers(id, client, slot, &replicas, needed);
            for (part, replica) in (0u16..).zip(&replicas) {
                let owner = owner(part);
                if is_stale {
                    stale::mark_before(self.servers, replica.backend, &request);
                }
                send_to_replica(
                    self.servers,
                    replica,
                    &followed,
                    InFlight { owner, quiet: Quiet::No, ..template },
                );
            }
            self.routes.spares.put(followed);
        } else {
            self.reply_from_buffer(id);
        }
        self.routes.spares.put(bytes);
    }

    /// Has the client told what the copy that decided said, once the others have followed. Returns the owner of their replies.
    fn wait_for_followers(
        &mut self,
        id: AttemptId,
        client: crate::ClientId,
        slot: ReplySlot,
        replicas: &[ReplicaWrite],
        needed: usize,
    ) -> impl Fn(u16) -> Owner + use<> {
        let gather = if needed == 0 && replicas.is_empty() {
            self.reply_from_buffer(id);
            None
        } else if replicas.len() < needed {
            if let Some(attempt) = self.routes.forget_attempt(self.servers, id) {
                let template = InFlight { owner: attempt.owner, ..attempt.template };
                self.clients.report_failure(&template, &[], Failure::TooFewCopies, self.sink);
            }
            None
        } else {
            self.routes.forget_attempt(self.servers, id).map(|attempt| {
                let (reply, quiet) = (attempt.client_reply(), attempt.template.quiet);
                let merge = Merge::Acks(Acks::new(needed, replicas.len(), Some(reply), quiet));
                self.clients.gathers.begin(client, slot, merge, replicas.len(), None)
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
        match self.target_of(servers, client, key) {
            Target::Destination(id) if Effect::of(request) == Effect::Conditional => {
                let destination = self.destination(id);
                destination.all_replicas().skip(1).chain(destination.warm_from).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Whether writes go to more than one pool.
    pub(super) fn has_replicas(&self, id: DestinationId) -> bool {
        !self.destination(id).replicas.is_empty()
    }

    /// Returns the pools that get a write of `key`, except the one that has `decided`, and how many of them have to acknowledge it.
    fn write_pools(
        &self,
        servers: &Servers,
        id: DestinationId,
        key: &[u8],
        decided: Option<u16>,
    ) -> (Vec<u16>, usize) {
        let replicas = self.replicas_of(servers, id, key);
        let needed = self.destination(id).acks_needed(replicas.len()) - usize::from(decided.is_some());
        let has_decided =
            |pool| decided.is_some_and(|decided| self.is_same_server(servers, id, key, decided, pool));
        (replicas.into_iter().filter(|pool| !has_decided(*pool)).collect(), needed)
    }

    /// The pools that have copies of `key`, each on a server of its own.
    pub(super) fn replicas_of(&self, servers: &Servers, id: DestinationId, key: &[u8]) -> Vec<u16> {
        let replicas = self.destination(id).all_replicas().enumerate();
        replicas
            .filter(|(at, _)| !self.is_duplicate_server(servers, id, key, *at))
            .map(|(_, pool)| pool)
            .collect()
    }

    /// Has others do what an attempt has one pool do, whatever comes of it: a delete in all pools that may have its key, and
    /// a read that touches in all copies.
    pub(super) fn spread(&mut self, servers: &mut Servers, id: AttemptId, effect: Effect) {
        let Some(attempt) = self.attempts.get(id) else { return };
        let (destination, at, lane, protocol, template) =
            (attempt.destination, attempt.at, attempt.lane, attempt.protocol, attempt.template);
        let config = self.destination(destination);
        let spreads = if effect == Effect::Touch { 1 + config.replicas.len() } else { usize::MAX };
        let others: Vec<(usize, u16)> =
            config.chain().enumerate().take(spreads).filter(|(index, _)| *index != at).collect();
        let Some(attempt) = self.attempts.get_mut(id).filter(|_| !others.is_empty()) else { return };
        let bytes = std::mem::take(&mut attempt.bytes);
        if let Head::Complete { request, consumed, .. } = protocol.parse_head(&bytes)
            && let Some(key) = request.key()
        {
            for (at, pool) in others {
                if self.is_duplicate_server(servers, destination, &key, at) {
                    continue;
                }
                let target = ChainPool { pool, lane, protocol, at };
                let parts = bytes.split_at(consumed);
                let is_posted = !servers.is_down(pool, &key)
                    && self
                        .send_to_pool(
                            servers,
                            target,
                            destination,
                            Owner::Nobody,
                            &request,
                            &key,
                            parts,
                            template,
                        )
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
fn connect_replicas(
    servers: &mut Servers,
    pools: &[u16],
    lane: u8,
    protocol: Protocol,
    key: &[u8],
) -> Vec<ReplicaWrite> {
    let mut replicas = Vec::with_capacity(pools.len());
    for &pool in pools {
        let pool_lane = servers.pool_lane(pool, lane);
        let local_pool = &mut servers.pools[pool_lane.pool_index()];
        let server = local_pool.ring.locate(key);
        let open = *local_pool.servers[usize::from(server.0)].lane_mut(protocol, pool_lane.lane);
        let is_open =
            open.and_then(|id| servers.backends.get(id)).is_some_and(|backend| backend.phase == Phase::Up);
        // A server that takes no further connections, since it has too many, is written over those it has.
        if !is_open && servers.is_down(pool, key) {
            continue;
        }
        if let Ok(backend) = servers.connection(pool_lane, server, protocol) {
            replicas.push(ReplicaWrite { pool, backend, writes: None });
        }
    }
    replicas
}

/// Counts the write in every pool that it goes to, before it leaves for any. Copies of pools with too many writes in flight
/// are left out. Returns whether there are none of these.
pub(super) fn begin_replica_writes(
    servers: &mut Servers,
    replicas: &mut Vec<ReplicaWrite>,
    request: &Request<'_>,
    key: &[u8],
) -> bool {
    let up = replicas.len();
    replicas.retain_mut(|replica| {
        let begun = servers.begin_write(usize::from(replica.pool), request, key);
        begun.map(|writes| replica.writes = writes).is_ok()
    });
    replicas.len() == up
}

fn send_to_replica(servers: &mut Servers, replica: &ReplicaWrite, bytes: &[u8], template: InFlight) {
    let in_flight = InFlight { writes: replica.writes, sent: servers.now, ..template };
    servers.send(replica.backend, in_flight, |out| out.extend_from_slice(bytes));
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
    let Some(replica) = connect_replicas(servers, &[pool], lane, Protocol::Text, key).pop() else {
        return false;
    };
    let writes = servers.begin_own_write(pool, Verb::MetaDelete, key);
    let template = InFlight::new(owner, Verb::MetaDelete, Shape::Meta, servers.now);
    // A repeated delete could overtake the client's next write, unless that waits for the reply.
    let repeatable = owner != Owner::Nobody;
    servers.send(replica.backend, InFlight { writes, repeatable, ..template }, |out| {
        commands::push_delete(out, key, cas)
    });
    true
}
