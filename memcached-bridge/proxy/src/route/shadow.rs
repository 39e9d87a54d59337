//! Mirrors a sample of a destination's requests to a *shadow* pool, whose replies are discarded.
//!
//! The sample is chosen by key, in the same way on each thread and node. The shadow gets all requests for those keys, so its hit ratio is
//! realistic. It never slows a client down: a request that would have to wait is not mirrored.
//!
//! The shadow pool may share servers with the other pools. A write is not mirrored to such a shared server if another pool maps the key to
//! it too, because the server could execute the write twice.

use memcached_bridge::hashing::KeyHash;
use memcached_bridge::protocol::Class;

use super::attempt::DestinationId;
use super::{Router, Routes, Target, commands};
use crate::client_request::ClientRequest;
use crate::in_flight::{InFlight, Owner};

/// Maximum number of unanswered bytes on a connection to a shadow's server. Further requests are not mirrored.
const MAX_ON_THE_WAY: usize = 256 << 10;

/// A fraction of all keys, stored as a threshold for their hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share(u32);

impl Share {
    /// Returns a sample that contains the fraction `share` of all keys. `share` is clamped to the range 0 to 1.
    pub fn of(share: f64) -> Self {
        Self((share.clamp(0.0, 1.0) * f64::from(u32::MAX)) as u32)
    }

    fn has(self, key: &[u8]) -> bool {
        // FNV hardly mixes a key's last bytes into the upper bits of its hash, so multiply by the golden ratio (Fibonacci hashing).
        KeyHash::Fnv1a32.hash(key).wrapping_mul(0x9e37_79b9) <= self.0 && self.0 > 0
    }
}

/// The configuration of a shadow pool, which gets a copy of the requests for a sample of the keys. Its replies are discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shadow {
    /// The index of the pool that gets the mirrored requests.
    pub pool: u16,
    /// The keys whose requests are mirrored.
    pub share: Share,
}

impl Router<'_> {
    /// Mirrors a request for one key to the shadow of its destination, if the key is in the sample.
    pub(crate) fn shadow(&mut self, request: &ClientRequest<'_>, key: &[u8], id: DestinationId) {
        let Some(shadow) = self.routes.destination(id).shadow.filter(|shadow| shadow.share.has(key)) else {
            return;
        };
        let has_key = |pool| self.routes.is_same_server(self.servers, id, key, pool, shadow.pool);
        match request.parsed.class() {
            Class::Keyless => return,
            Class::Read => {}
            _ if self.routes.destination(id).pools().any(has_key) => {
                return self.servers.invalidate(shadow.pool, key);
            }
            _ => {}
        }
        match self.post_shadow(request, key, shadow.pool) {
            Some(()) => self.routes.counters(id).shadowed += 1,
            None => self.routes.counters(id).shadow_dropped += 1,
        }
    }

    /// Mirrors each sampled key of a multi-get to its shadow pool, as a separate get.
    #[inline]
    pub(crate) fn shadow_multi_get(&mut self, request: &ClientRequest<'_>) {
        let Some(route) = self.clients[request.client].route else { return };
        if !self.routes.table[usize::from(route)].shared.has_shadow {
            return;
        }
        let mut head = self.routes.spares.take();
        for key in request.parsed.keys() {
            let target = self.routes.target_of(self.servers, &self.clients[request.client], &key);
            let Target::Destination(id) = target else { continue };
            head.clear();
            commands::push_get(&mut head, &request.parsed, &key);
            if let Some(get) = request.with_head(&head) {
                self.shadow(&get, &key, id);
            }
        }
        self.routes.spares.put(head);
    }

    fn post_shadow(&mut self, request: &ClientRequest<'_>, key: &[u8], pool: u16) -> Option<()> {
        if self.servers.is_down(pool, key) {
            return None;
        }
        let pool_lane = self.servers.pool_lane(pool, self.clients[request.client].lane);
        let backend = self.servers.connection_for(pool_lane, key, request.protocol()).ok()?;
        let on_the_way = self.servers.backends.get(backend)?.outgoing.len();
        if on_the_way + request.head.len() + request.block.len() > MAX_ON_THE_WAY {
            return None;
        }
        let writes = self.servers.begin_write(pool_lane.pool_index(), &request.parsed, key).ok()?;
        let in_flight = InFlight { writes, ..request.in_flight(Owner::Nobody, self.servers.now) };
        self.servers.send(backend, in_flight, |out| request.push(out));
        Some(())
    }
}

impl Routes {
    /// Increments `shadow_dropped` if the key of a large, streamed value is sampled for the shadow pool. Streamed values are never
    /// mirrored.
    pub(crate) fn count_unshadowed_upload(&mut self, id: DestinationId, key: &[u8]) {
        if self.destination(id).shadow.is_some_and(|shadow| shadow.share.has(key)) {
            self.counters(id).shadow_dropped += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_of_keys_is_that_share() {
        for share in [0.0, 0.01, 0.25, 0.5, 1.0] {
            let taken =
                (0..20_000).filter(|number| Share::of(share).has(format!("user:{number}").as_bytes()));
            let taken = taken.count() as f64 / 20_000.0;
            assert!((taken - share).abs() <= 0.02, "{taken} for {share}");
        }
    }

    #[test]
    fn a_larger_share_has_all_keys_of_a_smaller_one() {
        for number in 0..5000 {
            let key = format!("{number}-key");
            assert!(Share::of(0.4).has(key.as_bytes()) || !Share::of(0.3).has(key.as_bytes()), "{key}");
        }
    }
}
