//! Uploads: large values that are streamed to their server as they arrive, over a connection that no other client uses.
//!
//! An upload bypasses the server connection that the client's other requests use. To keep their order, it waits for the client's earlier
//! replies, and later requests wait for its reply.

use crate::Proxy;
use crate::client_request::{ClientRequest, Dispatch};
use crate::clients::client::{ClientId, InputState, Transmit};
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner};
use crate::quiet::Quiet;
use crate::route::RoutedKey;
use crate::servers::backend::BackendId;

impl Proxy {
    /// Begins to stream a request whose data block of `len` bytes has not arrived completely.
    pub(super) fn begin_upload(
        &mut self,
        request: &ClientRequest<'_>,
        len: usize,
        sink: &mut dyn Transmit,
    ) -> Dispatch {
        let client = &mut self.clients[request.client];
        if client.wait_for_replies() {
            return Dispatch::Blocked;
        }
        client.needed_len = 0;
        let Some(key) = request.parsed.key() else {
            return self.clients.refuse_value(request, len, Failure::Unreachable, sink);
        };
        let RoutedKey { pool_lane, destination, chain_index, .. } = self.route_key(request, &key);
        self.clients.context.request_pool = Some(pool_lane.pool);
        let mut head = None;
        if let Some(id) = destination {
            match self.router(sink).clear_for_upload(request, id, &key) {
                None => return Dispatch::Blocked,
                Some(Err(failure)) => return self.clients.refuse_value(request, len, failure, sink),
                Some(Ok(())) => {}
            }
            self.routes.count_unshadowed_upload(id, &key);
            if self.routes.goes_to_all_replicas(id, &request.parsed) {
                return self.router(sink).begin_upload_to_replicas(request, &key, id, len);
            }
            head = self.routes.failover_head(&self.servers, id, chain_index, &request.parsed, request.head);
        }
        let request = &head.as_deref().and_then(|head| request.with_head(head)).unwrap_or(*request);
        let server = self.servers.server_of(pool_lane.pool, &key);
        let backend = match self.servers.upload_connection(server, request.protocol(), request.client) {
            Ok(Some(backend)) => backend,
            Ok(None) => return self.clients.wait_for_room(request.client),
            Err(failure) => return self.clients.refuse_value(request, len, failure, sink),
        };
        let writes = match self.servers.begin_write(pool_lane.pool_index(), &request.parsed, &key) {
            Ok(writes) => writes,
            Err(failure) => {
                self.servers.release_upload(backend);
                return self.clients.refuse_value(request, len, failure, sink);
            }
        };
        let client = &mut self.clients[request.client];
        let owner = Owner::Client { client: request.client, slot: client.reserve_slot() };
        client.input_state = InputState::Value { backend, left: len };
        let in_flight = request.loud_in_flight(owner, writes, self.servers.now);
        self.servers.post_upload(
            backend,
            request,
            InFlight { quiet: Quiet::of(&request.parsed), ..in_flight },
        );
        if let Some(id) = destination {
            self.router(sink).delete_from_other_pools(id, chain_index, request, &key);
        }
        Dispatch::Consumed
    }

    /// Forwards the next bytes of a streamed value, of which `left` bytes remain. Returns the number of bytes consumed.
    pub(super) fn continue_upload(
        &mut self,
        id: ClientId,
        backend: BackendId,
        left: usize,
        input: &[u8],
    ) -> usize {
        let consumed = left.min(input.len());
        let left = left - consumed;
        let client = &mut self.clients[id];
        if !self.servers.backends.contains_key(backend) {
            client.input_state = InputState::Discard(left);
            return consumed;
        }
        let backends = || std::iter::once(backend).chain(client.replica_uploads.iter().copied());
        // The slowest replica limits the speed of the upload.
        if !backends().all(|backend| self.servers.has_room(backend, id)) {
            self.clients.wait_for_room(id);
            return 0;
        }
        backends().for_each(|backend| self.servers.send_value(backend, &input[..consumed]));
        if left > 0 {
            client.input_state = InputState::Value { backend, left };
            return consumed;
        }
        backends().for_each(|backend| self.servers.finish_upload(backend));
        client.replica_uploads.clear();
        client.input_state = InputState::Requests;
        client.wait_for_replies();
        consumed
    }
}
