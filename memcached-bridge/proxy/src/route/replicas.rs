//! Sends writes to all replicas of a key.
//!
//! An unconditional write (`set`, `delete`) goes to all replicas at once. A conditional write, such as `add` or `cas`, goes first to one
//! replica only, the *deciding replica*. That is the first one that is up in the [configured order](super::decider), and clients get their
//! CAS values from it. If the write succeeds there, the other replicas (the *followers*) get it without its condition. So the replicas
//! agree afterwards, even if they differed before.

use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::{Head, Protocol, Request, Verb};

use super::agree::doubt;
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
use crate::servers::Servers;
use crate::servers::backend::{BackendId, Phase};

/// The pool and connection through which a write goes to one replica. `writes` records the write as in flight, so that the proxy does not
/// cache the key meanwhile.
pub(super) struct ReplicaWrite {
    pub(super) pool: u16,
    pub(super) backend: BackendId,
    pub(super) writes: Option<WriteRange>,
}

impl Router<'_> {
    /// Sends an unconditional write to all replicas of its key, and merges their replies.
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
        self.routes.miss_in_replicas(self.servers, id, key, &pools, |pool| is_among(&replicas, pool));
        self.shadow(request, key, id);
        let slot = self.clients[request.client].reserve_slot();
        self.note_outstanding(request.client, slot, id, key, Blocks::Nothing);
        let merge = Merge::Acks(Acks::new(needed, replicas.len(), None, Quiet::of(&request.parsed)));
        let gather = self.clients.gathers.begin(request.client, slot, merge, replicas.len(), None);
        let mut template = request.loud_in_flight(Owner::Nobody, None, self.servers.now);
        // An unconditional write is idempotent, so it may be retried.
        template.repeatable = true;
        let mut bytes = self.routes.spares.take();
        push_head(&mut bytes, request);
        bytes.extend_from_slice(request.block);
        for (part, replica) in (0u16..).zip(replicas) {
            let owner = Owner::Part(PartId { gather, part });
            repair_before_write(self.servers, &replica, key);
            send_to_replica(self.servers, &replica, &bytes, InFlight { owner, ..template });
        }
        self.routes.spares.put(bytes);
        Dispatch::Consumed
    }

    /// Deletes `key` from the other pools while a large value is streamed to the pool with index `at` among the replicas and failover pools.
    /// With replicas, the write is a conditional one, such as `cas`. The proxy does not buffer a streamed value, so it cannot send the value
    /// to the other replicas afterwards.
    pub(crate) fn delete_from_other_pools(
        &mut self,
        id: DestinationId,
        at: usize,
        request: &ClientRequest<'_>,
        key: &[u8],
    ) {
        let lane = self.clients[request.client].lane;
        self.routes.miss_in_other_pools(
            self.servers,
            id,
            (lane, request.protocol(), at),
            &request.parsed,
            key,
        );
        let Some(decides) =
            self.routes.destination(id).chain_pool(at).filter(|_| self.routes.has_replicas(id))
        else {
            return;
        };
        self.routes.invalidate_overlapping(self.servers, id, key);
        let (pools, _) = self.routes.write_pools(self.servers, id, key, Some(decides));
        let mut begun = vec![decides];
        begun.extend(
            pools.into_iter().filter(|pool| delete_in(self.servers, *pool, lane, key, None, Owner::Nobody)),
        );
        self.doubt_others(id, key, decides, &begun, &begun, false);
    }

    /// Marks `key` as possibly outdated in each replica that is not in `replicas`, and so misses the write. If another write of the key is
    /// in flight, marks it in all replicas except the first that is up.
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

    /// Marks `key` as possibly outdated in each replica that is not in `sent`. If another write of the key is in flight, marks it in all
    /// replicas except the first that is up. Otherwise, a write that `replaces` the whole item clears earlier marks in the pools `sent`.
    pub(super) fn doubt_unsent(&self, id: DestinationId, key: &[u8], sent: &[u16], replaces: bool) {
        let decides = self.routes.destination(id).chain_pool(self.routes.first_up(self.servers, id, key));
        self.doubt_others(id, key, decides.unwrap_or_default(), sent, sent, replaces);
    }

    /// Sends a conditional write, such as `cas`, to the other replicas after the first has accepted it. The client is answered once they
    /// reply.
    pub(super) fn write_followers(&mut self, id: AttemptId) {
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
            // After a freeze, the followers may have a newer value. They then lose the key, like replicas that are down.
            let reachable = if self.clients.is_stalled_write(&template) { &[][..] } else { &pools };
            let mut replicas = connect_replicas(self.servers, reachable, lane, protocol, &key);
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
            self.routes
                .miss_in_replicas(self.servers, destination, &key, &pools, |pool| is_among(&replicas, pool));
            let mut followed = self.routes.spares.take();
            commands::push_followed(
                &mut followed,
                &request,
                &bytes[..consumed],
                &bytes[consumed..],
                is_stale,
            );
            // If a replica is up but cannot be sent the write, it keeps an old value. The client must then get an error.
            let needed = if all_begun { needed } else { usize::MAX };
            let owner = self.wait_for_followers(id, client, slot, &replicas, needed);
            for (part, replica) in (0u16..).zip(&replicas) {
                let owner = owner(part);
                repair_before_write(self.servers, replica, &key);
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

    /// Holds back the first replica's reply to a conditional write until the other `replicas` have answered. Fails the write at once if
    /// they are fewer than the `needed` acknowledgements. Returns a function that maps an index in `replicas` to the recipient of that
    /// replica's reply.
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
    /// Returns the pools that a conditional write, such as `cas`, changes only after the first pool has accepted it: the other replicas, or
    /// the `warm_from` pool. The list is empty for other requests.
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

    /// Whether the destination has replicas besides its primary pool.
    pub(super) fn has_replicas(&self, id: DestinationId) -> bool {
        !self.destination(id).replicas.is_empty()
    }

    /// Returns the replica pools to which a write of `key` must still be sent, and how many of them must acknowledge it. `decided` is the
    /// pool that has already been sent the write, if any; it is left out.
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

    /// Returns the replica pools of `key`. If several of them map the key to the same server, only the first is included.
    pub(super) fn replicas_of(&self, servers: &Servers, id: DestinationId, key: &[u8]) -> Vec<u16> {
        let replicas = self.destination(id).all_replicas().enumerate();
        replicas
            .filter(|(at, _)| !self.is_duplicate_server(servers, id, key, *at))
            .map(|(_, pool)| pool)
            .collect()
    }

    /// Also sends a read that changes the TTL, such as `gat`, to the key's other replicas, and discards their replies.
    pub(super) fn spread_touch(&mut self, servers: &mut Servers, id: AttemptId) {
        let Some(attempt) = self.attempts.get(id) else { return };
        let (destination, at, lane, protocol, template) =
            (attempt.destination, attempt.at, attempt.lane, attempt.protocol, attempt.template);
        let config = self.destination(destination);
        if config.replicas.is_empty() {
            return;
        }
        let others: Vec<(usize, u16)> =
            config.all_replicas().enumerate().filter(|(index, _)| *index != at).collect();
        let Some(attempt) = self.attempts.get_mut(id) else { return };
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
                if is_posted {
                    continue;
                }
                // This replica has missed the new TTL, so its item could outlive the others.
                servers.miss_write(pool, &key);
                if self.destination(destination).refills() {
                    // The replica then gets the item again from another one.
                    doubt(servers, pool, &key);
                }
            }
        }
        match self.attempts.get_mut(id) {
            Some(attempt) => attempt.bytes = bytes,
            None => self.spares.put(bytes),
        }
    }
}

/// Returns a connection to the key's server in each of `pools`, leaving out the servers that are down.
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
        // A server at its connection limit counts as down, but still gets writes over a connection that is already open.
        if !is_open && servers.is_down(pool, key) {
            continue;
        }
        if let Ok(backend) = servers.connection(pool_lane, server, protocol) {
            replicas.push(ReplicaWrite { pool, backend, writes: None });
        }
    }
    replicas
}

/// Records a write as in flight in each replica's pool. Call this before sending it to any replica, so that concurrent writes are detected.
/// A pool with too many writes in flight is removed from `replicas`. Returns `true` if none was removed.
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

pub(super) fn is_among(replicas: &[ReplicaWrite], pool: u16) -> bool {
    replicas.iter().any(|replica| replica.pool == pool)
}

/// Deletes `key` in a replica that has missed an earlier write of it. A later delete would remove the value that is about to be written.
fn repair_before_write(servers: &mut Servers, replica: &ReplicaWrite, key: &[u8]) {
    // A barred replica may get the write all the same, because it is not read until the key has been deleted.
    _ = servers.repair_first(replica.backend, key);
}

fn send_to_replica(servers: &mut Servers, replica: &ReplicaWrite, bytes: &[u8], template: InFlight) {
    let in_flight = InFlight { writes: replica.writes, sent: servers.now, ..template };
    servers.send(replica.backend, in_flight, |out| out.extend_from_slice(bytes));
}

/// Sends a delete of `key` to `pool`, without waiting for other proxies to drop the key from their caches. With `cas`, only the item with
/// that CAS value is deleted. The reply goes to `owner`. Returns `false` if the delete cannot be sent now. The key
/// is then deleted before its server is asked for it again.
pub(super) fn delete_in(
    servers: &mut Servers,
    pool: u16,
    lane: u8,
    key: &[u8],
    cas: Option<u64>,
    owner: Owner,
) -> bool {
    let Some(replica) = connect_replicas(servers, &[pool], lane, Protocol::Text, key).pop() else {
        servers.miss_write(pool, key);
        return false;
    };
    let writes = servers.begin_own_write(pool, Verb::MetaDelete, key);
    let template = InFlight::new(owner, Verb::MetaDelete, Shape::Meta, servers.now);
    // Retry the delete only if a request waits for its reply. Otherwise the retry could arrive after the client's next write and remove its
    // value.
    let repeatable = owner != Owner::Nobody;
    servers.send(replica.backend, InFlight { writes, repeatable, ..template }, |out| {
        commands::push_delete(out, key, cas)
    });
    true
}
