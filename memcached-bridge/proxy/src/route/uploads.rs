//! Streams a large value to all replicas at once, at the speed of the slowest. The node never buffers the whole value.

use memcached_bridge::protocol::Request;

use super::attempt::DestinationId;
use super::commands::Effect;
use super::replicas::{ReplicaWrite, begin_replica_writes, is_among};
use super::{Router, Routes};
use crate::client_request::{ClientRequest, Dispatch};
use crate::clients::client::InputState;
use crate::clients::gather::{Acks, Merge, PartId};
use crate::failure::Failure;
use crate::in_flight::Owner;
use crate::quiet::Quiet;

impl Router<'_> {
    /// Begins to stream a value with a data block of `len` bytes to all replicas of its key.
    pub(crate) fn begin_upload_to_replicas(
        &mut self,
        request: &ClientRequest<'_>,
        key: &[u8],
        id: DestinationId,
        len: usize,
    ) -> Dispatch {
        let pools = self.routes.replicas_of(self.servers, id, key);
        let Some(mut replicas) = self.upload_connections(request, key, &pools) else {
            return Dispatch::Blocked;
        };
        let up = replicas.len();
        let backends = Vec::from_iter(replicas.iter().map(|replica| replica.backend));
        let are_all_tracked = begin_replica_writes(self.servers, &mut replicas, &request.parsed, key);
        let needed = self.routes.destination(id).acks_needed(pools.len());
        self.routes.counters(id).copies_missing += u64::from(up < pools.len());
        if up < needed || !are_all_tracked {
            backends.into_iter().for_each(|backend| self.servers.release_upload(backend));
            return self.clients.refuse_value(request, len, Failure::TooFewCopies, self.sink);
        }
        self.routes.invalidate_overlapping(self.servers, id, key);
        self.routes.miss_in_replicas(self.servers, id, key, &pools, |pool| is_among(&replicas, pool));
        if self.routes.is_tracked(id) {
            let sent: Vec<u16> = replicas.iter().map(|replica| replica.pool).collect();
            // The client may abort the value midway, which leaves the old item in place. So a replica's mark that the key may be outdated
            // must stay.
            self.doubt_unsent(id, key, &sent, false);
        }
        let client = &mut self.clients[request.client];
        let slot = client.reserve_slot();
        client.input_state = InputState::Value { backend: backends[0], left: len };
        client.replica_uploads = backends[1..].to_vec();
        let quiet = Quiet::of(&request.parsed);
        let parts = replicas.len();
        let merge = Merge::Acks(Acks::new(needed, parts, None, quiet));
        let gather = self.clients.gathers.begin(request.client, slot, merge, parts, None);
        for (part, replica) in (0u16..).zip(&replicas) {
            let owner = Owner::Part(PartId { gather, part });
            let in_flight = request.loud_in_flight(owner, replica.writes, self.servers.now);
            self.servers.post_upload(replica.backend, request, in_flight);
        }
        Dispatch::Consumed
    }

    /// Reserves a connection for streaming a value to each of the replica `pools` that is up.
    /// If a replica has no free connection, makes the client wait and returns `None`.
    fn upload_connections(
        &mut self,
        request: &ClientRequest<'_>,
        key: &[u8],
        pools: &[u16],
    ) -> Option<Vec<ReplicaWrite>> {
        let mut replicas: Vec<ReplicaWrite> = Vec::with_capacity(pools.len());
        for &pool in pools {
            if self.servers.is_down(pool, key) {
                continue;
            }
            let server = self.servers.server_of(pool, key);
            match self.servers.upload_connection(server, request.protocol(), request.client) {
                Ok(Some(backend)) => replicas.push(ReplicaWrite { pool, backend, writes: None }),
                Ok(None) => {
                    replicas.iter().for_each(|replica| self.servers.release_upload(replica.backend));
                    self.clients.wait_for_room(request.client);
                    return None;
                }
                Err(_) => {}
            }
        }
        Some(replicas)
    }
}

impl Routes {
    /// Whether a request is an unconditional write to a destination with replicas, and so goes to all of them at once.
    pub(crate) fn goes_to_all_replicas(&self, id: DestinationId, request: &Request<'_>) -> bool {
        self.has_replicas(id) && Effect::of(request) == Effect::Unconditional
    }
}
