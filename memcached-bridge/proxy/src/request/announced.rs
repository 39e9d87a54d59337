//! Announces writes to pools that other nodes also serve. Those nodes drop the key from their caches before the write is sent.

use memcached_bridge::protocol::{Class, Request};

use crate::client_request::ClientRequest;
use crate::clients::Clients;
use crate::clients::client::{Client, Wait};
use crate::failure::Failure;
use crate::pool::SharedPool;
use crate::route::Routes;
use crate::servers::Servers;
use crate::servers::server::LocalPool;

/// A write that is about to go to a pool.
#[derive(Debug)]
struct AnnouncedWrite {
    pool: u16,
    /// The hash of the written key, or `None` for `flush_all`.
    hash: Option<u64>,
    /// Whether this pool is a replica that gets the write only after the first replica has accepted it.
    follows: bool,
}

/// The reason why a write cannot be sent now.
#[derive(Clone, Copy, Debug)]
pub(super) enum WriteBlock {
    /// The write waits until other nodes have dropped its keys. The caller must [reserve](super::lookahead) the keys, so that they stay uncached.
    Waits,
    /// The caller must refuse the write with this error.
    Refused(Failure),
}

/// The keys that the current request writes. Other nodes may not begin to cache them while they are listed here.
#[derive(Debug)]
pub(crate) struct Announcements {
    /// Whether other nodes also serve at least one of the pools.
    shares_pools: bool,
    writes: Vec<AnnouncedWrite>,
}

impl Announcements {
    pub(crate) fn new(servers: &Servers) -> Self {
        Self { shares_pools: servers.pools.iter().any(LocalPool::is_shared), writes: Vec::new() }
    }

    /// Keeps other nodes from caching the keys that `request` writes, until [`retract`](Self::retract) is called. If a node already caches
    /// one of them, the client waits until that node has dropped it. A write that has [waited too long](crate::clients::late_writes) is
    /// refused.
    pub(super) fn announce(
        &mut self,
        routes: &Routes,
        servers: &mut Servers,
        clients: &mut Clients,
        request: &ClientRequest<'_>,
    ) -> Result<(), WriteBlock> {
        if !request.writes() {
            return Ok(());
        }
        let client = &clients[request.client];
        // A substitute is the delete that takes the place of a refused write.
        if let Some(failure) = client.write_timer.refusal(&request.parsed)
            && client.substitute.is_none()
        {
            servers.pools[usize::from(client.pool)].counters.refused_late_writes += 1;
            return Err(WriteBlock::Refused(failure));
        }
        if !self.shares_pools {
            return Ok(());
        }
        let followers = request
            .parsed
            .key()
            .map_or_else(Vec::new, |key| routes.followers(servers, client, &request.parsed, &key));
        let mut announced = Vec::new();
        for (pool, shared) in shared_pools(routes, servers, client) {
            let follows = followers.contains(&pool);
            announced.extend(written_hashes(&request.parsed, shared).map(|hash| AnnouncedWrite {
                pool,
                hash,
                follows,
            }));
        }
        // Continue after a key that has to wait, so that the other nodes are asked to drop all keys at once.
        let mut max_hold = None;
        for write in announced {
            let coherence = servers.pools[usize::from(write.pool)].shared.coherence();
            match coherence.announce(write.hash, servers.now) {
                Ok(()) => self.writes.push(write),
                Err(_) if coherence.refuses_writes(servers.now) => {
                    self.retract(servers, false);
                    return Err(WriteBlock::Refused(Failure::CutOff));
                }
                Err(_) => max_hold = max_hold.max(Some(coherence.max_hold())),
            }
        }
        let Some(max_hold) = max_hold else { return Ok(()) };
        self.retract(servers, false);
        let client = &mut clients[request.client];
        client.wait = Wait::Leases;
        client.write_timer.limit(servers.now + max_hold);
        servers.pools[usize::from(client.pool)].counters.waits_for_nodes += 1;
        clients.context.lease_waiters.push(request.client);
        Err(WriteBlock::Waits)
    }

    /// Removes the ban on caching that `announce` put on the current request's keys. `left` is `true` if the request was sent.
    pub(super) fn retract(&mut self, servers: &Servers, left: bool) {
        for AnnouncedWrite { pool, hash, follows } in self.writes.drain(..) {
            let coherence = servers.pools[usize::from(pool)].shared.coherence();
            match hash.filter(|_| follows && left) {
                // This pool gets the write later, and no other node may cache the key until then.
                Some(hash) => coherence.retract_later(hash, servers.now),
                None => coherence.retract(hash),
            }
        }
    }
}

/// Returns the pools that a client's writes may reach and that other nodes serve too, each with its index.
pub(super) fn shared_pools<'a>(
    routes: &'a Routes,
    servers: &'a Servers,
    client: &'a Client,
) -> impl Iterator<Item = (u16, &'a SharedPool)> {
    let pools = match client.route {
        None => std::slice::from_ref(&client.pool),
        Some(route) => routes.table[usize::from(route)].shared.all(),
    };
    let pools = pools.iter().map(|pool| (*pool, &*servers.pools[usize::from(*pool)].shared));
    pools.filter(|(_, shared)| shared.coherence().is_shared())
}

/// Returns the hashes of a write's keys. For `flush_all` it yields a single `None`, which stands for all keys.
pub(super) fn written_hashes<'a>(
    request: &Request<'a>,
    pool: &'a SharedPool,
) -> impl Iterator<Item = Option<u64>> {
    let all = (request.class() == Class::WriteAll).then_some(None);
    all.into_iter().chain(request.keys().map(|key| Some(pool.hash(&key))))
}
