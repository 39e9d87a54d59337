//! A sample of a destination's requests, sent to another pool as well, whose answers nobody waits for.
//!
//! The sample is one of keys, the same in every thread and on every node: all that is asked of these keys goes to the shadow, so
//! that its hit ratio says something. It never slows a client down: what would have to wait is not sent.
//!
//! A shadow may share servers with the other pools. A write is not sent to a server again that may get it from another pool.

use memcached_bridge::hashing::KeyHash;
use memcached_bridge::protocol::Class;

use super::attempt::DestinationId;
use super::{Router, Routes, Target, commands};
use crate::client_request::ClientRequest;
use crate::in_flight::{InFlight, Owner};

/// Bytes on their way to a server of the shadow beyond which nothing more is sent to it.
const MAX_ON_THE_WAY: usize = 256 << 10;

/// A sample of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share(u32);

impl Share {
    /// This share of all keys, 0 to 1.
    pub fn of(share: f64) -> Self {
        Self((share.clamp(0.0, 1.0) * f64::from(u32::MAX)) as u32)
    }

    fn has(self, key: &[u8]) -> bool {
        // FNV hardly mixes the last bytes of a key into its upper bits: Fibonacci hashing does.
        KeyHash::Fnv1a32.hash(key).wrapping_mul(0x9e37_79b9) <= self.0 && self.0 > 0
    }
}

/// Where a sample goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shadow {
    /// The pool.
    pub pool: u16,
    /// Which keys.
    pub share: Share,
}

impl Router<'_> {
    /// Sends `asked`, which names `key` alone, to the shadow of its destination, too, if the key is in the sample.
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

    /// Like [`Self::shadow`], for each key of a multi-get.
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
    /// Notes that a large value is not sent to the shadow: it is never held as a whole.
    pub(crate) fn shadow_leaves_out(&mut self, id: DestinationId, key: &[u8]) {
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
