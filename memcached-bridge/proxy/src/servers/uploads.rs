//! Connections that one client has to itself, and those that wait for their next use.

use memcached_bridge::protocol::Protocol;

use super::Servers;
use super::backend::{BackendId, Role, ServerId};
use crate::MAX_UPLOADS;
use crate::client_request::{ClientRequest, push_head};
use crate::clients::client::ClientId;
use crate::failure::Failure;
use crate::in_flight::InFlight;

/// Connections that wait for the next large value, by server.
const MAX_IDLE_UPLOADS: usize = 4;

impl Servers {
    /// A connection for one more large value. `None` if the client has to wait for it.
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

    /// Whether one more connection to the server may be used by one client alone; if not, the client is woken when it may.
    pub(crate) fn has_upload_room(&mut self, server: ServerId, client: ClientId) -> bool {
        let state = self.server_mut(server);
        if state.uploads - state.idle_uploads.len() < MAX_UPLOADS {
            return true;
        }
        state.upload_waiters.push(client);
        self.pools[usize::from(server.pool)].counters.waits_for_room += 1;
        false
    }

    /// A connection that nobody uses.
    pub(super) fn idle_connection(&mut self, server: ServerId, protocol: Protocol) -> Option<BackendId> {
        let speaks =
            |id: &BackendId| self.backends.get(*id).is_some_and(|connection| connection.protocol == protocol);
        let state = &mut self.pools[usize::from(server.pool)].servers[usize::from(server.server)];
        let index = state.idle_uploads.iter().rposition(speaks)?;
        Some(state.idle_uploads.swap_remove(index))
    }

    /// Writes the head of a request whose value is to follow.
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

    pub(crate) fn value_is_whole(&mut self, backend: BackendId) {
        let Some(connection) = self.backends.get_mut(backend) else { return };
        connection.uploader = None;
        connection.progress = self.now;
        // A server may refuse a value before it has come.
        if connection.in_flight.is_empty() {
            self.upload_is_idle(backend);
        }
    }

    /// A connection for large values has none under way.
    pub(crate) fn upload_is_idle(&mut self, id: BackendId) {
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

    /// All on a connection that was set apart is answered: it is free for whoever needs one.
    pub(super) fn rejoin(&mut self, id: BackendId) {
        let Some(backend) = self.backends.get_mut(id) else { return };
        (backend.is_detached, backend.role) = (false, Role::Upload);
        let server = backend.server;
        let state = self.server_mut(server);
        state.forget(id);
        state.uploads += 1;
        self.upload_is_idle(id);
    }

    /// Has the clients of a lane share a connection that nobody uses.
    pub(super) fn enter_lane(&mut self, id: BackendId, lane: u8) {
        let Some(backend) = self.backends.get_mut(id) else { return };
        backend.role = Role::Shared { lane };
        let (server, protocol) = (backend.server, backend.protocol);
        let state = self.server_mut(server);
        state.uploads -= 1;
        *state.lane_mut(protocol, lane) = Some(id);
    }
}
