//! Large values, from the client to the server as they come, over a connection that nobody else waits for.
//!
//! The client's requests before it must be answered first, and those behind it are not read before it is, since they go
//! over another connection.

use memcached_bridge::protocol::Head;

use crate::Proxy;
use crate::client_request::{ClientRequest, shape};
use crate::clients::client::{ClientId, InputState, Transmit, Wait};
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner};
use crate::quiet::Quiet;
use crate::route::Target;
use crate::servers::backend::{BackendId, ServerId};

impl Proxy {
    /// Begins to forward a request whose data block of `len` bytes is large and has not all come. Returns the length of its
    /// head, 0 if it cannot be done yet.
    pub(super) fn begin_upload(
        &mut self,
        request: ClientRequest<'_>,
        len: usize,
        sink: &mut dyn Transmit,
    ) -> usize {
        let client = &mut self.clients[request.client];
        if client.pending_replies() > 0 {
            client.wait = Wait::Barrier;
            return 0;
        }
        client.needed_len = 0;
        let Some(key) = request.parsed.key() else {
            return self.clients.refuse_value(&request, len, Failure::Unreachable, sink);
        };
        let target = self.routes.target_of(&self.servers, &self.clients[request.client], &key);
        if let Target::Destination(id) = target {
            match self.router(sink).clear_for_upload(&request, id, &key) {
                None => return 0,
                Some(Err(failure)) => return self.clients.refuse_value(&request, len, failure, sink),
                Some(Ok(())) => {}
            }
            self.routes.shadow_leaves_out(id, &key);
        }
        let (pool_lane, lowered) = match target {
            Target::Pool(pool_lane) => (pool_lane, None),
            Target::Destination(id) if self.routes.goes_to_all_replicas(id, &request.parsed) => {
                return self.router(sink).begin_upload_to_replicas(&request, &key, id, len);
            }
            Target::Destination(id) => {
                let at = self.routes.first_up(&self.servers, id, &key);
                let lowered = self.routes.failover_head(&self.servers, id, at, &request.parsed, request.head);
                (self.routes.first_lane_up(&self.servers, &self.clients[request.client], id, &key), lowered)
            }
        };
        let original = request.head.len();
        let request = match lowered
            .as_deref()
            .map(|lowered| (lowered, request.protocol().parse_head(lowered)))
        {
            Some((head, Head::Complete { request: parsed, .. })) => ClientRequest { parsed, head, ..request },
            _ => request,
        };
        let pool = pool_lane.pool_index();
        let server = ServerId { pool: pool_lane.pool, server: self.servers.pools[pool].ring.locate(&key).0 };
        let backend = match self.servers.upload_connection(server, request.protocol(), request.client) {
            Ok(Some(backend)) => backend,
            Ok(None) => {
                self.clients.wait_for_room(request.client);
                return 0;
            }
            Err(failure) => return self.clients.refuse_value(&request, len, failure, sink),
        };
        let writes = match self.servers.begin_write(pool, &request.parsed, &key) {
            Ok(writes) => writes,
            Err(failure) => {
                self.servers.upload_is_idle(backend);
                return self.clients.refuse_value(&request, len, failure, sink);
            }
        };
        let client = &mut self.clients[request.client];
        let owner = Owner::Client { client: request.client, slot: client.reserve_slot() };
        client.input_state = InputState::Value { backend, left: len };
        let mut in_flight =
            InFlight::new(owner, request.parsed.verb, shape(&request.parsed), self.servers.now);
        (in_flight.quiet, in_flight.tag, in_flight.writes) =
            (Quiet::of(&request.parsed), request.tag(), writes);
        self.servers.post_upload(backend, &request, in_flight);
        if let Target::Destination(id) = target {
            self.router(sink).delete_from_followers(id, pool_lane, &request, &key);
        }
        original
    }

    /// Forwards more of a value, of which `left` bytes are missing. Returns how many bytes of `rest` are done with.
    pub(super) fn continue_upload(
        &mut self,
        id: ClientId,
        backend: BackendId,
        left: usize,
        rest: &[u8],
    ) -> usize {
        let done = left.min(rest.len());
        let left = left - done;
        if !self.servers.backends.contains_key(backend) {
            self.clients[id].input_state = InputState::Discard(left);
            return done;
        }
        let replicas = std::mem::take(&mut self.clients[id].replica_uploads);
        // The slowest sets the pace.
        let has_room = std::iter::once(backend)
            .chain(replicas.iter().copied())
            .all(|connection| self.servers.has_room(connection, id));
        if has_room {
            for connection in std::iter::once(backend).chain(replicas.iter().copied()) {
                self.servers.send_value(connection, &rest[..done]);
            }
            self.clients[id].input_state = InputState::Value { backend, left };
        }
        if has_room && left == 0 {
            self.clients[id].input_state = InputState::Requests;
            if self.clients[id].pending_replies() > 0 {
                self.clients[id].wait = Wait::Barrier;
            }
            std::iter::once(backend)
                .chain(replicas)
                .for_each(|connection| self.servers.value_is_whole(connection));
            return done;
        }
        self.clients[id].replica_uploads = replicas;
        if !has_room {
            self.clients.wait_for_room(id);
            return 0;
        }
        done
    }
}
