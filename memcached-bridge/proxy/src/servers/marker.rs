//! Stores and checks the [`marker`], a special item on each server. A node stores it when it writes keys but other nodes may not hear of
//! those writes. A node that finds the marker caches no values.

use memcached_bridge::coherence::marker;
use memcached_bridge::hashing::MemberIndex;
use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::{Protocol, Verb};

use super::backend::BackendId;
use super::{PoolLane, Servers};
use crate::in_flight::{InFlight, Owner};

impl Servers {
    /// Stores the marker, an item that stops other nodes from caching, on each server that this node may write to. Does nothing unless the
    /// marker is due for renewal.
    pub(crate) fn renew_marker(&mut self, pool: usize) {
        if !self.pools[pool].shared.coherence().take_marker_renewal(self.now) {
            return;
        }
        // A server that accepts only the binary protocol needs no marker, because no node caches its values.
        let takes_text = self.pools[pool].shared.probe_protocol() == Protocol::Text;
        let pool_lane = PoolLane { pool: pool as u16, lane: 0 };
        let request = self.pools[pool].shared.coherence().marker_request().to_vec();
        for server in 0..self.pools[pool].servers.len() {
            // An open connection may carry writes even if the probes say that the server is down.
            let is_open = self.pools[pool].servers[server].lane(Protocol::Text, pool_lane.lane).is_some();
            if (is_open || takes_text && self.pools[pool].shared.health().is_up(server))
                && let Ok(backend) = self.connection(pool_lane, MemberIndex(server as u16), Protocol::Text)
            {
                self.send_about_marker(backend, Verb::Set, &request);
            }
        }
    }

    /// Asks the server whether it has the marker, an item by which another node forbids caching. Call this before sending a get for the cache
    /// on the same connection, so that the answer arrives before the value.
    pub(crate) fn check_marker(&mut self, pool_lane: PoolLane, backend: BackendId) {
        if self.pools[pool_lane.pool_index()].shared.coherence().checks_marker() {
            self.send_about_marker(backend, Verb::MetaDebug, marker::CHECK);
        }
    }

    pub(crate) fn marker_answered(&self, id: BackendId, reply: &[u8]) {
        let Some(backend) = self.backends.get(id) else { return };
        self.pools[usize::from(backend.server.pool)].shared.coherence().note_marker_reply(reply, self.now);
    }

    fn send_about_marker(&mut self, backend: BackendId, verb: Verb, request: &[u8]) {
        let in_flight =
            InFlight { repeatable: true, ..InFlight::new(Owner::Marker, verb, Shape::Line, self.now) };
        self.send(backend, in_flight, |out| out.extend_from_slice(request));
    }
}
