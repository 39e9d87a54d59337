//! Fails over the keys of a multi-get that were sent to a server that has failed. Each key is retried as a separate request.

use memcached_bridge::protocol::{Head, Protocol};

use super::{Router, Target};
use crate::client_request::ClientRequest;
use crate::clients::gather::{Merge, PartId};
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner};

impl Router<'_> {
    /// Retries each key of a failed multi-get separately, in the key's next pool after `pool`. `line` is the get command that was sent to
    /// the failed server. Returns `false` if nothing is retried, for example because the client has disconnected.
    pub(crate) fn split_fragment(
        &mut self,
        entry: &InFlight,
        line: &[u8],
        pool: u16,
        failure: Failure,
    ) -> bool {
        let Head::Complete { request: parsed, .. } = Protocol::Text.parse_head(line) else { return false };
        let keys = parsed.keys().count();
        let (gather, first, client) = match entry.owner {
            Owner::Client { client, slot } if self.clients.table.contains_key(client) => {
                let mut items = self.clients.gathers.spare_items();
                items.each(parsed.keys());
                (self.clients.gathers.begin(client, slot, Merge::Items(items), keys, None), 0, client)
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
        // The client's reply is merged from numbered parts. The first key reuses the part number of the failed request, if it had one, and
        // the other keys get new numbers.
        let own = match entry.owner {
            Owner::Part(part) => Some(part.part),
            _ => None,
        };
        let parts = own.into_iter().chain(first..);
        for (part, key) in parts.zip(parsed.keys()) {
            let owner = Owner::Part(PartId { gather, part });
            let request = ClientRequest { client, parsed, head: line, block: &[] };
            self.fail_over_key(&request, &key, pool, owner, failure);
        }
        true
    }

    /// Retries one key of a multi-get in the replica or failover pool that comes after the pool `failed`. If there is none, reports
    /// `failure` to `owner`.
    fn fail_over_key(
        &mut self,
        request: &ClientRequest<'_>,
        key: &[u8],
        failed: u16,
        owner: Owner,
        failure: Failure,
    ) {
        let Some(client) = self.clients.get(request.client) else { return };
        let Target::Destination(id) = self.routes.target_for(self.servers, client, &request.parsed, key)
        else {
            let template = InFlight { owner, ..request.multi_get_in_flight(self.servers.now) };
            return self.clients.report_failure(&template, &[], failure, self.sink);
        };
        let attempt = self.attempt_key(request, id, key);
        let next = self.routes.destination(id).chain().position(|pool| pool == failed).map_or(0, |at| at + 1);
        self.fail_over_from(attempt, owner, next, failure);
    }
}
