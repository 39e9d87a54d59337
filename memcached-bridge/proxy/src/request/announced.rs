//! Writes to pools that other nodes serve, too. These nodes drop the key from their caches before the write goes to its server.

use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::NotYet;
use memcached_bridge::protocol::Class;

use crate::Proxy;
use crate::asked::Asked;
use crate::clients::client::{Transmit, Wait};

/// A write that is about to go to a pool.
#[derive(Debug)]
pub(crate) struct Announced {
    pool: u16,
    /// Hash of the key. `None` for all keys.
    hash: Option<u64>,
    /// Whether this pool gets the write only after another pool has accepted it.
    follows: bool,
}

impl Proxy {
    /// Announces what `asked` writes, until [`retract_writes`](Self::retract_writes). If other nodes have it in their caches, its client waits.
    pub(super) fn announce_writes(&mut self, asked: &Asked<'_>) -> Result<(), NotYet> {
        if !self.shares_pools || !asked.writes() {
            return Ok(());
        }
        let client = &self.clients[asked.client];
        let pools = match client.route {
            None => std::slice::from_ref(&client.pool),
            Some(route) => self.routes.table[usize::from(route)].shared.all(),
        };
        let followers = asked
            .request
            .key()
            .map_or_else(Vec::new, |key| self.routes.followers(&self.servers, client, &asked.request, &key));
        let mut announced = Vec::new();
        for pool in pools.iter().copied().filter(|pool| self.servers.pools[usize::from(*pool)].is_shared()) {
            let shared = &self.servers.pools[usize::from(pool)].shared;
            let follows = followers.contains(&pool);
            match asked.request.class() {
                Class::WriteAll => announced.push(Announced { pool, hash: None, follows }),
                _ => announced.extend(asked.request.keys().map(|key| Announced {
                    pool,
                    hash: Some(shared.hash(&key)),
                    follows,
                })),
            }
        }
        // All of them, so that all are recalled at once.
        let mut result = Ok(());
        for write in announced {
            let coherence = self.servers.pools[usize::from(write.pool)].shared.coherence();
            match coherence.announce(write.hash, self.servers.now) {
                Ok(()) => self.announced_writes.push(write),
                Err(not_yet) => {
                    coherence.hurry();
                    result = Err(not_yet);
                }
            }
        }
        if result.is_err() {
            self.retract_writes(false);
            self.clients[asked.client].wait = Wait::Leases;
            self.clients.commons.announcing.push(asked.client);
            let pool = usize::from(self.clients[asked.client].pool);
            self.servers.pools[pool].counters.waits_for_nodes += 1;
        }
        result
    }

    /// The request that was [announced](Self::announce_writes) is on its way if it `left`, or else does not leave now.
    pub(super) fn retract_writes(&mut self, left: bool) {
        for Announced { pool, hash, follows } in self.announced_writes.drain(..) {
            let coherence = self.servers.pools[usize::from(pool)].shared.coherence();
            match hash.filter(|_| follows && left) {
                // So that no other node has the key in its cache when this pool is written.
                Some(hash) => coherence.retract_later(hash, self.servers.now),
                None => coherence.retract(hash),
            }
        }
    }

    /// Other nodes have given keys up, or may have: clients that waited for that go on.
    pub fn leases_returned(&mut self, now: Nanos, sink: &mut dyn Transmit) {
        self.set_time(now);
        self.clients.try_announced();
        self.settle(sink);
    }
}
