//! Large values to several copies: streamed to all at the pace of the slowest, and held by none.

use memcached_bridge::protocol::Request;

use super::attempt::DestinationId;
use super::form::Effect;
use super::{Router, Routes};
use crate::asked::{Asked, shape};
use crate::clients::client::Reading;
use crate::clients::gather::{Acknowledged, Merge, PartId};
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner, Writes};
use crate::quiet::Quiet;
use crate::servers::backend::{BackendId, ServerId};

impl Router<'_> {
    /// Begins to forward a large value to all copies of its key. Returns the length of its head, 0 if it cannot be done yet.
    pub(crate) fn begin_upload_to_copies(
        &mut self,
        asked: &Asked<'_>,
        key: &[u8],
        id: DestinationId,
        len: usize,
    ) -> usize {
        let Some((mut copies, all)) = self.upload_connections(asked, key, id) else { return 0 };
        let up = copies.len();
        copies.retain_mut(|copy| {
            match self.servers.begin_write(usize::from(copy.pool), &asked.request, key) {
                Ok(writes) => {
                    copy.writes = writes;
                    true
                }
                Err(_) => {
                    self.servers.upload_is_idle(copy.backend);
                    false
                }
            }
        });
        let needed = self.routes.destination(id).acks_needed(all);
        self.routes.counters(id).copies_missing += u64::from(up < all);
        if copies.len() < needed.max(up) {
            copies.iter().for_each(|copy| self.servers.upload_is_idle(copy.backend));
            return self.clients.refuse_value(asked, len, Failure::TooFewCopies, self.sink);
        }
        self.routes.void_repeated(self.servers, id, key);
        if self.routes.is_tracked(id) {
            let sent: Vec<u16> = copies.iter().map(|copy| copy.pool).collect();
            // The value may never come to its end, and then the old item stays.
            self.doubt_unsent(id, key, &sent, false);
        }
        let client = &mut self.clients[asked.client];
        let place = client.ask();
        client.reading = Reading::Value { backend: copies[0].backend, left: len };
        client.copies = copies[1..].iter().map(|copy| copy.backend).collect();
        let quiet = Quiet::of(&asked.request);
        let parts = copies.len();
        let merge = Merge::Acks(Acknowledged::new(needed, parts, None, quiet));
        let gather = self.clients.gathers.begin(asked.client, place, merge, parts, None);
        for (part, copy) in (0u16..).zip(&copies) {
            let owner = Owner::Part(PartId { gather, part });
            let mut in_flight =
                InFlight::new(owner, asked.request.verb, shape(&asked.request), self.servers.now);
            (in_flight.tag, in_flight.writes) = (asked.tag(), copy.writes);
            self.servers.post_upload(copy.backend, asked, in_flight);
        }
        asked.head.len()
    }

    /// A connection to each copy that is up, and how many copies there are. `None` if the client has to wait for one.
    fn upload_connections(
        &mut self,
        asked: &Asked<'_>,
        key: &[u8],
        id: DestinationId,
    ) -> Option<(Vec<Copy>, usize)> {
        let pools = self.routes.copies_of(self.servers, id, key);
        let mut copies: Vec<Copy> = Vec::with_capacity(pools.len());
        for &pool in &pools {
            if self.servers.is_down(pool, key) {
                continue;
            }
            let server = ServerId { pool, server: self.servers.pools[usize::from(pool)].ring.locate(key).0 };
            match self.servers.upload_connection(server, asked.protocol(), asked.client) {
                Ok(Some(backend)) => copies.push(Copy { pool, backend, writes: None }),
                Ok(None) => {
                    copies.iter().for_each(|copy| self.servers.upload_is_idle(copy.backend));
                    self.clients.wait_for_room(asked.client);
                    return None;
                }
                Err(_) => {}
            }
        }
        Some((copies, pools.len()))
    }
}

impl Routes {
    /// Whether a large value goes to all copies at once. What one copy decides is streamed to that one.
    pub(crate) fn goes_to_copies(&self, id: DestinationId, request: &Request<'_>) -> bool {
        self.has_legs(id) && Effect::of(request) == Effect::Sets
    }
}

/// A copy that a large value goes to.
struct Copy {
    pool: u16,
    backend: BackendId,
    writes: Option<Writes>,
}
