//! The deciding replica, and the reads that may use a nearer one.
//!
//! All nodes must send conditional writes to the same replica, or a lock gets one owner in each. So a route stores each destination with
//! its replicas in the [deciding order](Destination::deciding_order). If the node's order for reads differs, the route has a second
//! destination with that order. It gets the reads whose reply has no CAS value.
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

/// Maximum size of a conditional write's value that the node holds for the followers. It is memcached's default item size limit.
const MAX_FOLLOWED_VALUE: usize = 1 << 20;
/// Flags of `mg` that neither return a CAS value nor compete for the right to recache the item.
const ANY_REPLICA_FLAGS: &[u8] = b"bfhklqstuvLOPT";

/// Puts the replicas of each destination into the deciding order, and appends a destination for each different read order.
/// Returns, for each original destination, the index of the one that serves its reads.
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
    /// Whether the destination has replicas whose replies are used without checks. Tracked replicas are checked as `agree` describes.
    fn has_followers(&self) -> bool {
        !self.replicas.is_empty() && !self.is_tracked()
    }
}

impl Routes {
    /// Like [`Self::target_of`], but a read that any replica may answer gets the destination that lists the nearest replica first.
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

    /// Returns the destination with the order for reads, if that differs from the deciding order and `request` may use it.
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
        // A server of two pools is written through the first. A read through the second could overtake the write.
        let shares_server = (1..=self.destination(id).replicas.len())
            .any(|at| self.is_duplicate_server(servers, id, key, at));
        (!shares_server).then_some(DestinationId { index, ..id })
    }

    /// Whether a value of `len` bytes must be held instead of streamed, because followers get it after the decision.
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
    /// Notes that the client's request in `slot` is a conditional write of `key`.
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

    /// Makes the client wait if `request` could reach a follower before one of the client's earlier conditional writes.
    pub(crate) fn must_wait_for_followers(&mut self, request: &ClientRequest<'_>) -> bool {
        let (client, parsed) = (&self.clients[request.client], &request.parsed);
        if client.conditional_writes.is_empty() {
            return false;
        }
        let waits = match Effect::of(parsed) {
            _ if parsed.class() == Class::WriteAll => true,
            // Followers get conditional writes in the order of their decisions. Large ones go one at a time, which bounds the buffers.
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

/// Whether the client has sent a conditional write of the key that the followers may not have yet.
fn is_undecided(servers: &Servers, client: &Client, key: &[u8]) -> bool {
    let writes = &client.conditional_writes;
    !writes.is_empty() && writes.get(&hash(servers, client, key)).is_some_and(|slot| client.awaits(*slot))
}

fn hash(servers: &Servers, client: &Client, key: &[u8]) -> u64 {
    servers.pools[usize::from(client.pool)].shared.hash(key)
}

/// Whether a request is a read that does not need the deciding replica.
fn suits_any_replica(request: &Request<'_>) -> bool {
    match request.dialect {
        Dialect::Ascii => matches!(request.verb, Verb::Get | Verb::Gat),
        Dialect::Meta(flags) => {
            request.verb == Verb::MetaGet && flags.iter().all(|(flag, _)| ANY_REPLICA_FLAGS.contains(&flag))
        }
        // Each binary reply has a CAS value.
        Dialect::Binary { .. } => false,
    }
}
