//! Large values, from the client to the server as they come, over a connection that nobody else waits for.
//!
//! The client's requests before it must be answered first, and those behind it are not read before it is, since they go
//! over another connection.

use memcached_bridge::protocol::Head;

use crate::Proxy;
use crate::asked::{Asked, shape};
use crate::clients::client::{ClientId, Reading, Transmit, Wait};
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner};
use crate::quiet::Quiet;
use crate::route::Lead;
use crate::servers::backend::{BackendId, ServerId};

impl Proxy {
    /// Begins to forward a request whose data block of `len` bytes is large and has not all come. Returns the length of its
    /// head, 0 if it cannot be done yet.
    pub(super) fn begin_upload(&mut self, asked: Asked<'_>, len: usize, sink: &mut dyn Transmit) -> usize {
        let client = &mut self.clients[asked.client];
        if client.waiting() > 0 {
            client.wait = Wait::Turn;
            return 0;
        }
        client.awaited = 0;
        let Some(key) = asked.request.key() else {
            return self.clients.refuse_value(&asked, len, Failure::Unreachable, sink);
        };
        let lead = self.routes.lead_of(&self.servers, &self.clients[asked.client], &key);
        if let Lead::Several(id) = lead {
            match self.router(sink).clear_for_upload(&asked, id, &key) {
                None => return 0,
                Some(Err(failure)) => return self.clients.refuse_value(&asked, len, failure, sink),
                Some(Ok(())) => {}
            }
            self.routes.shadow_leaves_out(id, &key);
        }
        let (home, lowered) = match lead {
            Lead::One(home) => (home, None),
            Lead::Several(id) if self.routes.goes_to_copies(id, &asked.request) => {
                return self.router(sink).begin_upload_to_copies(&asked, &key, id, len);
            }
            Lead::Several(id) => {
                let at = self.routes.first_up(&self.servers, id, &key);
                let lowered = self.routes.short_lived(&self.servers, id, at, &asked.request, asked.head);
                (self.routes.home_up(&self.servers, &self.clients[asked.client], id, &key), lowered)
            }
        };
        let original = asked.head.len();
        let asked = match lowered.as_deref().map(|lowered| (lowered, asked.protocol().parse_head(lowered))) {
            Some((head, Head::Complete { request, .. })) => Asked { request, head, ..asked },
            _ => asked,
        };
        let pool = home.index();
        let server = ServerId { pool: home.pool, server: self.servers.pools[pool].ring.locate(&key).0 };
        let backend = match self.servers.upload_connection(server, asked.protocol(), asked.client) {
            Ok(Some(backend)) => backend,
            Ok(None) => {
                self.clients.wait_for_room(asked.client);
                return 0;
            }
            Err(failure) => return self.clients.refuse_value(&asked, len, failure, sink),
        };
        let writes = match self.servers.begin_write(pool, &asked.request, &key) {
            Ok(writes) => writes,
            Err(failure) => {
                self.servers.upload_is_idle(backend);
                return self.clients.refuse_value(&asked, len, failure, sink);
            }
        };
        let client = &mut self.clients[asked.client];
        let owner = Owner::Client { client: asked.client, place: client.ask() };
        client.reading = Reading::Value { backend, left: len };
        let mut in_flight = InFlight::new(owner, asked.request.verb, shape(&asked.request), self.servers.now);
        (in_flight.quiet, in_flight.tag, in_flight.writes) = (Quiet::of(&asked.request), asked.tag(), writes);
        self.servers.post_upload(backend, &asked, in_flight);
        if let Lead::Several(id) = lead {
            self.router(sink).drop_other_copies(id, home, &asked, &key);
        }
        original
    }

    /// Forwards more of a value, of which `left` bytes are missing. Returns how many bytes of `rest` are done with.
    pub(super) fn go_on_with_value(
        &mut self,
        id: ClientId,
        backend: BackendId,
        left: usize,
        rest: &[u8],
    ) -> usize {
        let done = left.min(rest.len());
        let left = left - done;
        if !self.servers.backends.contains_key(backend) {
            self.clients[id].reading = Reading::Swallow(left);
            return done;
        }
        let copies = std::mem::take(&mut self.clients[id].copies);
        // The slowest sets the pace.
        let has_room =
            std::iter::once(backend).chain(copies.iter().copied()).all(|to| self.servers.has_room(to, id));
        if has_room {
            for to in std::iter::once(backend).chain(copies.iter().copied()) {
                self.servers.send_value(to, &rest[..done]);
            }
            self.clients[id].reading = Reading::Value { backend, left };
        }
        if has_room && left == 0 {
            self.clients[id].reading = Reading::Requests;
            if self.clients[id].waiting() > 0 {
                self.clients[id].wait = Wait::Turn;
            }
            std::iter::once(backend).chain(copies).for_each(|to| self.servers.value_is_whole(to));
            return done;
        }
        self.clients[id].copies = copies;
        if !has_room {
            self.clients.wait_for_room(id);
            return 0;
        }
        done
    }
}
