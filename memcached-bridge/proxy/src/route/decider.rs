//! Sends conditional writes, such as `add` and `cas`, to one agreed replica first (the *deciding* replica), while reads may use a nearer one.
//!
//! All proxy nodes must use the same deciding replica. Otherwise two clients could both take a lock with `add`, each in a different replica.
//! So a route stores each destination with its replicas in the [order that all nodes share](Destination::deciding_order). If this node's
//! nearest-first order differs, the route stores a second copy of the destination in that order, for the reads that return no CAS value.
//!
//! The other replicas, the *followers*, get a conditional write one round trip after the deciding replica. Meanwhile the client's
//! reads of the key go to the deciding replica, and its other writes wait. Otherwise a pipelined `get` or `delete` would overtake an `add`.

use memcached_bridge::protocol::{Class, Dialect, Request, Verb};

use super::attempt::DestinationId;
use super::commands::Effect;
use super::{Destination, Router, Routes, Target};
use crate::client_request::ClientRequest;
use crate::clients::client::{Client, Wait};
use crate::in_flight::ReplySlot;
use crate::servers::Servers;
use crate::{MAX_HELD_VALUE, MAX_PIPELINE};

/// Maximum size of the value of a conditional write, such as `cas`, that is buffered so that the other replicas can get it once the first has
/// accepted it. It equals memcached's default item size limit.
const MAX_FOLLOWED_VALUE: usize = 1 << 20;
/// Flags of `mg` that neither return a CAS value nor compete for the right to recache the item.
const ANY_REPLICA_FLAGS: &[u8] = b"bfhklqstuvLOPT";

/// Reorders each destination's replicas by its `deciding_order`, so that all nodes send conditional writes to the same replica first. If that
/// changes the order, appends a copy in the original nearest-first order, for reads.
/// Returns, for each original destination, the index of the destination that serves its reads.
pub(super) fn separate_reads(destinations: &mut Vec<Destination>) -> Vec<u16> {
    let mut for_reads = Vec::new();
    for index in 0..destinations.len() {
        let listed = destinations[index].clone();
        match listed.deciding_order.split_first() {
            Some((&first, rest))
                if listed.has_followers() && (first != listed.pool || rest != listed.replicas) =>
            {
                (destinations[index].pool, destinations[index].replicas) = (first, rest.to_vec());
                for_reads.push(destinations.len() as u16);
                destinations.push(listed);
            }
            _ => for_reads.push(index as u16),
        }
    }
    for_reads
}

impl Destination {
    /// Whether the destination has replicas and uses neither `Reads::Fastest` nor `failover_on_miss`. Only then does this module keep a
    /// client's requests in order. With those options, `agree` detects replicas that differ.
    fn has_followers(&self) -> bool {
        !self.replicas.is_empty() && !self.is_tracked()
    }
}

impl Routes {
    /// Returns the pool or destination for a client's `request` for `key`. If any replica may answer the request, the destination lists the
    /// nearest replica first. Otherwise it lists the replicas in the order for conditional writes.
    #[inline]
    pub(crate) fn target_for(
        &self,
        servers: &Servers,
        client: &Client,
        request: &Request<'_>,
        key: &[u8],
    ) -> Target {
        match self.target_of(servers, client, key) {
            Target::Destination(id) if !is_undecided(servers, client, key) => {
                Target::Destination(self.read_order(servers, id, request, key).unwrap_or(id))
            }
            target => target,
        }
    }

    /// Returns the copy of destination `id` that lists the nearest replica first. Returns `None` if there is no such copy, or if `request` must
    /// use the same replica order as writes.
    fn read_order(
        &self,
        servers: &Servers,
        id: DestinationId,
        request: &Request<'_>,
        key: &[u8],
    ) -> Option<DestinationId> {
        let index = self.table[usize::from(id.route)].shared.for_reads[usize::from(id.index)];
        if index == id.index || !suits_any_replica(request) {
            return None;
        }
        // If two replica pools map the key to one server, writes use only the first pool's connection. A read on the other could overtake them.
        let shares_server = (1..=self.destination(id).replicas.len())
            .any(|at| self.is_duplicate_server(servers, id, key, at));
        (!shares_server).then_some(DestinationId { index, ..id })
    }

    /// Whether a value of `len` bytes must be buffered instead of streamed. That is so for a conditional write, such as `cas`, up to a size limit,
    /// because the other replicas get the value only after the first has accepted it.
    pub(crate) fn holds_for_followers(
        &self,
        servers: &Servers,
        client: &Client,
        request: &Request<'_>,
        len: usize,
    ) -> bool {
        let target = request.key().map(|key| self.target_of(servers, client, &key));
        len <= MAX_FOLLOWED_VALUE
            && Effect::of(request) == Effect::Conditional
            && matches!(target, Some(Target::Destination(id)) if self.destination(id).has_followers())
    }
}

impl Router<'_> {
    /// Records a client's conditional write of `key`, so that its later requests for the key do not reach the other replicas before that write.
    /// `slot` is the write's position in the client's reply order.
    pub(super) fn note_conditional_write(
        &mut self,
        request: &ClientRequest<'_>,
        slot: ReplySlot,
        id: DestinationId,
        key: &[u8],
    ) {
        if !self.routes.destination(id).has_followers() {
            return;
        }
        let client = &mut self.clients[request.client];
        let mut writes = std::mem::take(&mut client.conditional_writes);
        if writes.len() >= 2 * MAX_PIPELINE {
            writes.retain(|_, slot| client.awaits(*slot));
        }
        writes.insert(hash(self.servers, client, key), slot);
        client.conditional_writes = writes;
    }

    /// Makes the client wait if `request` could reach a replica before one of the client's earlier conditional writes, which go to the first
    /// replica and only then to the others. Returns `true` if it waits.
    pub(crate) fn must_wait_for_followers(&mut self, request: &ClientRequest<'_>) -> bool {
        let (client, parsed) = (&self.clients[request.client], &request.parsed);
        if client.conditional_writes.is_empty() {
            return false;
        }
        let waits = match Effect::of(parsed) {
            _ if parsed.class() == Class::WriteAll => true,
            // Conditional writes reach the other replicas in the order in which the first replica answered them, so they need not wait.
            // Only a large one waits, to limit the memory for buffered values.
            Effect::Conditional => request.block.len() > MAX_HELD_VALUE,
            Effect::Unconditional | Effect::Touch => {
                parsed.keys().any(|key| is_undecided(self.servers, client, &key))
            }
            Effect::Read => false,
        };
        if waits {
            self.clients[request.client].wait = Wait::Barrier;
        }
        waits
    }
}

/// Whether the client has an unanswered conditional write of `key`, which may not have reached all replicas yet.
fn is_undecided(servers: &Servers, client: &Client, key: &[u8]) -> bool {
    let writes = &client.conditional_writes;
    !writes.is_empty() && writes.get(&hash(servers, client, key)).is_some_and(|slot| client.awaits(*slot))
}

fn hash(servers: &Servers, client: &Client, key: &[u8]) -> u64 {
    servers.pools[usize::from(client.pool)].shared.hash(key)
}

/// Whether any replica may answer a request: it is a read that neither returns a CAS value nor competes for the right to recache the item.
fn suits_any_replica(request: &Request<'_>) -> bool {
    match request.dialect {
        Dialect::Ascii => matches!(request.verb, Verb::Get | Verb::Gat),
        Dialect::Meta(flags) => {
            request.verb == Verb::MetaGet && flags.iter().all(|(flag, _)| ANY_REPLICA_FLAGS.contains(&flag))
        }
        // Each binary reply has a CAS value, which differs between replicas.
        Dialect::Binary { .. } => false,
    }
}
