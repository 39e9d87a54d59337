//! Manages upload connections. Each streams one client's large value to a server, so that a slow sender blocks no shared connection. A few
//! idle ones are kept for reuse.

use memcached_bridge::protocol::Protocol;

use super::Servers;
use super::backend::{BackendId, Role, ServerId};
use crate::MAX_UPLOADS;
use crate::client_request::{ClientRequest, push_head};
use crate::clients::client::ClientId;
use crate::failure::Failure;
use crate::in_flight::InFlight;

/// Maximum number of idle upload connections to one server.
const MAX_IDLE_UPLOADS: usize = 4;

impl Servers {
    /// Returns an idle or new connection over which `client` can stream a large value. Returns `None` if the client has to wait for one.
    pub(crate) fn upload_connection(
        &mut self,
        server: ServerId,
        protocol: Protocol,
        client: ClientId,
    ) -> Result<Option<BackendId>, Failure> {
        if self.pools[usize::from(server.pool)].shared.health().awaits_flush(usize::from(server.server)) {
            return Err(Failure::Unreachable);
        }
        if let Some(idle) = self.idle_connection(server, protocol) {
            return Ok(Some(idle));
        }
        if !self.has_upload_room(server, client) {
            return Ok(None);
        }
        if self.pools[usize::from(server.pool)].is_paused(usize::from(server.server), self.now) {
            return Err(Failure::Unreachable);
        }
        self.server_mut(server).uploads += 1;
        Ok(Some(self.connect(server, protocol, Role::Upload)))
    }

    /// Whether fewer than [`MAX_UPLOADS`] connections are streaming values to a server. If not, `client` is woken when one is free.
    pub(crate) fn has_upload_room(&mut self, server: ServerId, client: ClientId) -> bool {
        let state = self.server_mut(server);
        if state.uploads - state.idle_uploads.len() < MAX_UPLOADS {
            return true;
        }
        state.upload_waiters.push(client);
        self.pools[usize::from(server.pool)].counters.waits_for_room += 1;
        false
    }

    /// Takes one of a server's idle connections that speaks `protocol`.
    pub(super) fn idle_connection(&mut self, server: ServerId, protocol: Protocol) -> Option<BackendId> {
        let speaks =
            |id: &BackendId| self.backends.get(*id).is_some_and(|connection| connection.protocol == protocol);
        let state = &mut self.pools[usize::from(server.pool)].servers[usize::from(server.server)];
        let index = state.idle_uploads.iter().rposition(speaks)?;
        Some(state.idle_uploads.swap_remove(index))
    }

    /// Queues the command line or binary header of a request whose large value will be streamed afterwards.
    pub(crate) fn post_upload(
        &mut self,
        backend: BackendId,
        request: &ClientRequest<'_>,
        in_flight: InFlight,
    ) {
        let Some(connection) = self.backends.get_mut(backend) else { return };
        self.pools[usize::from(connection.server.pool)].counters.uploads += 1;
        connection.uploader = Some(request.client);
        request.head.clone_into(&mut connection.upload_head);
        push_head(connection.outgoing.tail(), request);
        self.post(backend, in_flight);
    }

    pub(crate) fn send_value(&mut self, id: BackendId, bytes: &[u8]) {
        let Some(backend) = self.backends.get_mut(id) else { return };
        backend.outgoing.tail().extend_from_slice(bytes);
        if let Some(entry) = backend.in_flight.back_mut() {
            entry.end = backend.outgoing.end();
        }
        backend.queue_send(id, &mut self.to_backends);
    }

    pub(crate) fn finish_upload(&mut self, backend: BackendId) {
        let Some(connection) = self.backends.get_mut(backend) else { return };
        connection.uploader = None;
        connection.progress = self.now;
        // The server may already have refused the value before all of it was sent.
        if connection.in_flight.is_empty() {
            self.release_upload(backend);
        }
    }

    /// Keeps a connection for reuse after the large value that it streamed has been answered. Closes it if enough are idle.
    pub(crate) fn release_upload(&mut self, id: BackendId) {
        let Some(backend) = self.backends.get(id) else { return };
        let is_single_use = backend.is_single_use;
        let server = self.server_mut(backend.server);
        if is_single_use || server.idle_uploads.len() >= MAX_IDLE_UPLOADS {
            self.close(id);
            return;
        }
        server.idle_uploads.push(id);
        let waiting = std::mem::take(&mut server.upload_waiters);
        self.woken.extend(waiting);
    }

    /// Adds a connection to the server's idle ones. It had been set aside for a slow client or a long reply, and has no requests left.
    pub(super) fn reuse_detached(&mut self, id: BackendId) {
        let Some(backend) = self.backends.get_mut(id) else { return };
        (backend.is_detached, backend.role) = (false, Role::Upload);
        let server = backend.server;
        let state = self.server_mut(server);
        state.forget(id);
        state.uploads += 1;
        self.release_upload(id);
    }

    /// Makes an idle connection the server's shared connection with index `lane`.
    pub(super) fn enter_lane(&mut self, id: BackendId, lane: u8) {
        let Some(backend) = self.backends.get_mut(id) else { return };
        backend.role = Role::Shared { lane };
        let (server, protocol) = (backend.server, backend.protocol);
        let state = self.server_mut(server);
        state.uploads -= 1;
        *state.lane_mut(protocol, lane) = Some(id);
    }
}
