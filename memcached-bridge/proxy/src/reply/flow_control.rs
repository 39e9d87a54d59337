//! Detaches and pauses server connections, so that a client that reads slowly does not delay others.
//!
//! Clients share a server connection, and its replies arrive in order. So a shared connection is never paused for one client; that client's
//! replies are buffered instead. Once it has [`MAX_UNSENT`] bytes buffered and more to come, the connection is *detached*, that is, no longer
//! shared:
//!
//! 1. New requests go over another connection.
//! 2. Pending reads of other clients are retried on that other connection.
//! 3. Pending writes of other clients cannot be retried, so the detached connection is read until they are answered.
//! 4. From then on, it is read only as fast as its client reads. If the client disconnects, the connection is closed.
//!
//! A get of more than [`MAX_KEYS`] keys detaches its connection at once if its reply is likely to be long, judging by the server's last
//! multi-get. A short reply is not worth that, because a new connection costs more than a hundred short values. A smaller multi-get also
//! detaches at once if its reply is likely to reach [`MAX_UNSENT`] bytes. Detaching later would fetch other clients' values twice (step 2).
//!
//! A detached connection is reused once all its requests are answered. At [`MAX_DETACHED`] connections, no further one is detached. The proxy
//! then keeps reading the shared connection, and only the thread's [memory](crate::clients::memory) limit bounds the buffered replies.

use crate::clients::client::{ClientId, Flow};
use crate::clients::{Clients, CloseReason};
use crate::in_flight::{InFlight, MAX_REPEATS, Owner, ReplySlot};
use crate::route::Routes;
use crate::servers::Servers;
use crate::servers::backend::{Backend, BackendId, Role, ServerId};
use crate::servers::server::FEW_KEYS;
use crate::{MAX_KEYS, MAX_UNREAD, MAX_UNSENT};

/// Maximum number of a thread's connections to one server that are set aside (detached) for slow clients or long replies.
const MAX_DETACHED: usize = 128;
/// Expected size in bytes at which the reply to a large multi-get gets a connection to itself.
const LONG_REPLY: usize = 128 << 10;

/// Keeps a slow client from delaying others: stops sharing its server connection (*detaches* it), and pauses reading from it.
pub(crate) struct FlowControl<'a> {
    pub(crate) routes: &'a mut Routes,
    pub(crate) servers: &'a mut Servers,
    pub(crate) clients: &'a mut Clients,
}

impl FlowControl<'_> {
    pub(super) fn client_slot_of(&self, owner: Owner) -> Option<(ClientId, ReplySlot)> {
        super::client_slot_of(self.routes, self.clients, owner)
    }

    /// Reacts to backpressure from the client of `front`. Stops sharing the server connection, and pauses reading from it if no other client
    /// waits for a reply on it.
    pub(super) fn apply(&mut self, id: BackendId, front: &InFlight, len: usize, flow: Flow) {
        match flow {
            Flow::Continue => return,
            Flow::ClientGone => return self.count_wasted(id, len),
            Flow::ClientFull | Flow::ReplyBacklog | Flow::PartBacklog => {}
        }
        let Some((client, slot)) = self.client_slot_of(front.owner) else { return };
        // First send the client's gets that wait to share a request, because the checks below see only requests in flight.
        self.servers.send_waiting_reads_of(client, id);
        // This reply is buffered until another part of the same multi-get arrives. If that part is on this connection, a pause would deadlock.
        if flow == Flow::PartBacklog && !self.move_other_parts(id, front.owner, client, slot) {
            return;
        }
        let Some(backend) = self.servers.backends.get(id) else { return };
        let is_mine =
            |entry: &InFlight| self.client_slot_of(entry.owner).is_some_and(|(other, _)| other == client);
        if !backend.in_flight.iter().any(is_mine) {
            return;
        }
        self.detach_for(id, client);
        let Some(backend) = self.servers.backends.get(id) else { return };
        let is_shared = matches!(backend.role, Role::Shared { .. }) && !backend.is_detached;
        if is_shared || backend.in_flight.iter().any(|entry| self.is_awaited(entry, client, slot)) {
            return;
        }
        let counters = &mut self.servers.pools[usize::from(backend.server.pool)].counters;
        counters.waits_for_clients += 1;
        if let Some(backend) = self.servers.backends.get_mut(id) {
            backend.paused_for = Some(client);
        }
        match (flow, front.owner) {
            (Flow::PartBacklog, Owner::Part(part)) => self.clients.gathers.pause_part(part, id),
            _ => {
                if let Some(client) = self.clients.get_mut(client) {
                    client.paused_backends.push((id, slot));
                }
            }
        }
    }

    /// Pauses a server connection if the thread has no memory left for its replies.
    pub(super) fn pause_for_memory(&mut self, id: BackendId, front: &InFlight) {
        let Some((client, _)) = self.client_slot_of(front.owner) else { return };
        let Some(backend) = self.servers.backends.get_mut(id) else { return };
        if backend.paused_for.is_none() && self.clients.pause_for_memory(client, id) {
            backend.paused_for = Some(client);
            self.servers.pools[usize::from(backend.server.pool)].counters.waits_for_clients += 1;
        }
    }

    /// Moves the other requests that belong to the same multi-get as `owner` to another connection. Returns `false` if one has to stay. This
    /// connection must then not be paused, because the multi-get may be waiting for that request.
    fn move_other_parts(&mut self, id: BackendId, owner: Owner, client: ClientId, slot: ReplySlot) -> bool {
        if !self.has_another_part(id, owner) {
            return true;
        }
        // If the client has sent a request after the multi-get, the moved requests could be executed after that one, out of order.
        if self.clients.get(client).is_none_or(|client| client.next_slot() != slot.next()) {
            return false;
        }
        self.detach_for(id, client);
        if let Some(backend) = self.servers.backends.get(id).filter(|backend| backend.is_detached) {
            let moves = indices_of(backend, |entry| is_another_part(entry.owner, owner) && may_move(entry));
            self.move_entries(id, &moves, Servers::retry);
        }
        !self.has_another_part(id, owner)
    }

    /// Whether a connection also carries another request for the same multi-get as `owner`.
    fn has_another_part(&self, id: BackendId, owner: Owner) -> bool {
        let Some(backend) = self.servers.backends.get(id) else { return false };
        backend.in_flight.iter().any(|entry| is_another_part(self.routes.final_owner(entry.owner), owner))
    }

    /// Counts `len` reply bytes that were read for a disconnected client. At `MAX_UNSENT` such bytes in one tick, the other clients move to
    /// another connection, so that this one can be closed.
    fn count_wasted(&mut self, id: BackendId, len: usize) {
        let Some(backend) = self.servers.backends.get_mut(id) else { return };
        if backend.is_single_use {
            self.servers.close(id);
            return;
        }
        backend.wasted += len;
        if backend.wasted >= MAX_UNSENT && !backend.in_flight.is_empty() {
            self.detach_for(id, ClientId::default());
            self.close_if_unused(id);
        }
    }

    /// Closes a connection that is no longer shared (detached), if none of its remaining replies is needed.
    pub(super) fn close_if_unused(&mut self, id: BackendId) {
        let nobody = (ClientId::default(), ReplySlot::default());
        let is_unused = self.servers.backends.get(id).is_some_and(|backend| {
            backend.is_detached
                && !backend.in_flight.iter().any(|entry| self.is_awaited(entry, nobody.0, nobody.1))
        });
        let Some(backend) = is_unused.then(|| self.servers.close(id)).flatten() else { return };
        for entry in &backend.in_flight {
            match entry.owner {
                Owner::Part(part) => self.clients.gathers.forget(part.gather, &mut self.clients.context),
                Owner::Attempt(attempt) => _ = self.routes.forget_attempt(self.servers, attempt),
                _ => {}
            }
        }
    }

    /// Leaves a shared connection to the slow `client`: new requests, and the pending reads of other clients, go over another connection.
    fn detach_for(&mut self, id: BackendId, client: ClientId) {
        if self.leave_lane(id) {
            self.move_reads(id, client);
            self.set_barriers(id);
        }
    }

    /// Stops sharing a connection if its newest request, which has `keys` keys, is likely to get a long reply. Later requests then use
    /// another connection. Earlier requests stay, because their replies come first.
    pub(crate) fn detach_if_long(&mut self, id: BackendId, keys: u32) {
        let Some(server) = self.servers.backends.get(id).map(|backend| backend.server) else { return };
        let expected = self.servers.server_mut(server).item_len.map(|len| len.saturating_mul(keys as usize));
        let is_long = match keys {
            ..=FEW_KEYS => false,
            _ if keys <= MAX_KEYS => expected.is_some_and(|len| len >= MAX_UNSENT),
            _ => expected.is_none_or(|len| len >= LONG_REPLY),
        };
        if is_long && self.leave_lane(id) {
            self.set_barriers(id);
        }
    }

    /// Marks a shared connection as detached: it gets no new requests, and the next request opens a replacement. Returns `false` if the
    /// connection is not shared, or if too many are already detached.
    pub(super) fn leave_lane(&mut self, id: BackendId) -> bool {
        let Some(backend) = self.servers.backends.get(id) else { return false };
        let server = backend.server;
        if backend.is_detached || !matches!(backend.role, Role::Shared { .. }) {
            return false;
        }
        if self.servers.server_mut(server).detached.len() >= MAX_DETACHED {
            // Disconnecting the slowest client frees its connection only later, so this connection stays shared for now.
            self.disconnect_slowest(server);
            return false;
        }
        self.servers.send_waiting_reads(id);
        let seen = self.servers.server_mut(server);
        seen.forget(id);
        seen.detached.push(id);
        if let Some(backend) = self.servers.backends.get_mut(id) {
            backend.is_detached = true;
            self.servers.woken.extend(backend.waiting.drain(..));
        }
        self.servers.pools[usize::from(server.pool)].counters.set_apart += 1;
        true
    }

    /// Resends a connection's pending reads on its replacement, except those of the client `slow`. A client with any request that cannot be
    /// resent keeps all its reads here, so that its requests stay in order.
    fn move_reads(&mut self, id: BackendId, slow: ClientId) {
        let Some(backend) = self.servers.backends.get(id) else { return };
        let client_of = |entry: &InFlight| self.client_slot_of(entry.owner).map(|(client, _)| client);
        let staying = backend.in_flight.iter().filter(|entry| !may_move(entry));
        let mut staying: Vec<ClientId> = staying.filter_map(client_of).chain([slow]).collect();
        staying.sort_unstable();
        let is_free =
            |client| self.clients.table.contains_key(client) && staying.binary_search(&client).is_err();
        let moves = indices_of(backend, |entry| client_of(entry).is_some_and(is_free));
        self.move_entries(id, &moves, Servers::retry);
    }

    /// Resends the requests at `indices` of a connection's queue with `send`, in that order, on the connection that replaces it. Their replies
    /// on this connection are discarded. Returns `false` if one has to stay.
    pub(super) fn move_entries(
        &mut self,
        id: BackendId,
        indices: &[usize],
        send: fn(&mut Servers, &Backend, &InFlight, u64) -> bool,
    ) -> bool {
        let Some(backend) = self.servers.backends.get_mut(id) else { return false };
        let mut from = Backend::new(backend.server, backend.protocol, backend.role, self.servers.now);
        from.outgoing = std::mem::take(&mut backend.outgoing);
        let mut in_flight = std::mem::take(&mut backend.in_flight);
        let mut moved = 0;
        for &index in indices {
            let begins = index.checked_sub(1).map_or(0, |before| in_flight[before].end);
            let entry = &mut in_flight[index];
            if send(self.servers, &from, entry, begins) {
                (entry.owner, entry.may_fail_over) = (Owner::Nobody, false);
                moved += 1;
            }
        }
        if let Some(backend) = self.servers.backends.get_mut(id) {
            (backend.outgoing, backend.in_flight) = (from.outgoing, in_flight);
        }
        moved == indices.len()
    }

    /// Makes each client with requests on connection `id` wait for their replies before its next request. That request will use another
    /// connection, and could otherwise overtake them.
    pub(super) fn set_barriers(&mut self, id: BackendId) {
        let Some(backend) = self.servers.backends.get(id) else { return };
        let clients = backend.in_flight.iter().filter_map(|entry| self.client_slot_of(entry.owner));
        let clients: Vec<ClientId> = clients.map(|(client, _)| client).collect();
        for client in clients {
            if let Some(client) = self.clients.get_mut(client) {
                client.needs_barrier = true;
            }
        }
    }

    /// Disconnects the slowest of the clients for which a connection to `server` is paused, to free that connection. Does nothing unless that
    /// client has read nothing for at least [`MAX_UNREAD`].
    fn disconnect_slowest(&mut self, server: ServerId) {
        let now = self.servers.now;
        let detached = self.servers.server_mut(server).detached.clone();
        let paused = detached.iter().filter_map(|id| self.servers.backends.get(*id)?.paused_for);
        let idle_times = paused.filter_map(|id| {
            // Skip a client with no output to read. It is not slow: its reply may be waiting for memory.
            let client = self.clients.get(id).filter(|client| !client.unsent().is_empty())?;
            Some((client.progress.age(now).min(now.since(client.last_sent)), id))
        });
        if let Some((idle_time, client)) = idle_times.max()
            && idle_time >= MAX_UNREAD
        {
            self.clients.disconnect(client, Some(CloseReason::Slow));
        }
    }

    /// Whether the reply to `entry` is needed even while `client` cannot take its reply at position `slot`. It is needed if it is for another
    /// client, if it is an earlier reply of `client`, or if it tells the hot-key cache that a write is done.
    fn is_awaited(&self, entry: &InFlight, client: ClientId, slot: ReplySlot) -> bool {
        match self.client_slot_of(entry.owner) {
            Some((other, before)) if other == client => before.is_before(slot),
            Some((other, _)) if self.clients.table.contains_key(other) => true,
            _ => {
                let writes = entry.writes.is_some() || !entry.repeatable;
                !entry.begun && writes && !matches!(entry.owner, Owner::Fill | Owner::Probe)
            }
        }
    }
}

/// Returns the indices in a connection's queue of the requests that `selects` accepts.
fn indices_of(backend: &Backend, selects: impl Fn(&InFlight) -> bool) -> Vec<usize> {
    (0..backend.in_flight.len()).filter(|index| selects(&backend.in_flight[*index])).collect()
}

/// Whether a request may be moved to another connection. Only reads may: a repeated write could undo a later write of another client.
pub(super) fn is_movable(entry: &InFlight) -> bool {
    entry.repeatable && entry.verb.fetches() && !entry.begun
}

/// Whether a request [is movable](is_movable), and has a retry left.
fn may_move(entry: &InFlight) -> bool {
    is_movable(entry) && entry.repeats < MAX_REPEATS
}

/// Whether two owners stand for different server requests whose replies are merged into one reply for a client.
fn is_another_part(one: Owner, other: Owner) -> bool {
    matches!((one, other), (Owner::Part(one), Owner::Part(other)) if one.gather == other.gather && one.part != other.part)
}
