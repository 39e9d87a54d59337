//! Lines of gets whose server failed: each of their keys is asked for by itself, where it may be next.

use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::{Head, Protocol};

use super::{Lead, Router};
use crate::asked::Asked;
use crate::clients::gather::{Merge, PartId};
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner};

impl Router<'_> {
    /// Asks for the keys of a line elsewhere that `pool` did not answer; `line` is how it was sent. `false` if none of its
    /// client is there any more.
    pub(crate) fn split_line(&mut self, entry: &InFlight, line: &[u8], pool: u16, failure: Failure) -> bool {
        let Head::Complete { request, .. } = Protocol::Text.parse_head(line) else { return false };
        let keys = request.keys().count();
        let (gather, first, client) = match entry.owner {
            Owner::Client { client, place } if self.clients.table.contains_key(client) => {
                let mut items = self.clients.gathers.ordered();
                items.each(request.keys());
                (self.clients.gathers.begin(client, place, Merge::Items(items), keys, None), 0, client)
            }
            Owner::Part(part) => match self.clients.gathers.split(part, keys - 1) {
                Some((first, client)) => (part.gather, first, client),
                None => return false,
            },
            _ => return false,
        };
        if !self.clients.table.contains_key(client) {
            return false;
        }
        // The line's own part is its first key's.
        let own = match entry.owner {
            Owner::Part(part) => Some(part.part),
            _ => None,
        };
        let parts = own.into_iter().chain(first..);
        for (part, key) in parts.zip(request.keys()) {
            let to = Owner::Part(PartId { gather, part });
            let asked = Asked { client, request, head: line, block: &[] };
            self.ask_next(&asked, &key, pool, to, failure);
        }
        true
    }

    /// Asks for one key in the pool behind `failed`, if there is one.
    fn ask_next(&mut self, asked: &Asked<'_>, key: &[u8], failed: u16, to: Owner, failure: Failure) {
        let Some(client) = self.clients.get(asked.client) else { return };
        let Lead::Several(id) = self.routes.lead_for(self.servers, client, &asked.request, key) else {
            let like = InFlight::new(to, asked.request.verb, Shape::Items, self.servers.now);
            return self.clients.tell_failure(&like, &[], failure, self.sink);
        };
        let attempt = self.attempt_key(asked, id, key);
        let next = self.routes.destination(id).chain().position(|pool| pool == failed).map_or(0, |at| at + 1);
        self.go_on_with(attempt, to, next, failure);
    }
}
