//! Connections to servers that are set apart, so that nobody waits behind replies that a client does not take.
//!
//! Clients share a server's connection, and replies come in the order of the requests. So a shared connection is never
//! stopped for one client: what it does not take is held for it. Once a client has [`MAX_UNSENT`] bytes to take and more
//! under way, its connection is set apart:
//!
//! 1. New requests go over another connection.
//! 2. Reads of other clients that wait on this one are asked again on the other one.
//! 3. Writes of other clients cannot be repeated. Until they are answered the connection is read on.
//! 4. Then the connection is read as fast as its client takes the replies. If the client leaves, it is closed.
//!
//! A get of more than [`MAX_KEYS`] keys sets its connection apart at once if the reply will be long. The server's last reply to many
//! keys tells how long its values are. A short reply is worth no connection: to open one costs more than a hundred short values.
//! A get of fewer keys does the same if its reply will have [`MAX_UNSENT`] bytes. Otherwise step 2 would fetch the values of others twice.
//!
//! A connection on which all is answered is used again. While [`MAX_DETACHED`] connections are set apart no other one is: it
//! is read on, and the thread's [memory](crate::clients::memory) bounds what is held.

use crate::clients::client::{ClientId, Flow};
use crate::clients::{Clients, CloseReason};
use crate::in_flight::{InFlight, MAX_REPEATS, Owner, ReplySlot};
use crate::route::Routes;
use crate::servers::Servers;
use crate::servers::backend::{Backend, BackendId, Role, ServerId};
use crate::servers::server::FEW_KEYS;
use crate::{MAX_KEYS, MAX_STILL, MAX_UNSENT};

/// Connections of a thread to one server that may be set apart at a time.
const MAX_DETACHED: usize = 128;
/// Bytes of a reply that others are not to wait behind.
const LONG_REPLY: usize = 128 << 10;

/// Sets connections apart, and pauses them. It neither reads requests nor delivers replies.
pub(crate) struct FlowControl<'a> {
    pub(crate) routes: &'a mut Routes,
    pub(crate) servers: &'a mut Servers,
    pub(crate) clients: &'a mut Clients,
}

impl FlowControl<'_> {
    fn client_slot_of(&self, owner: Owner) -> Option<(ClientId, ReplySlot)> {
        super::client_slot_of(self.routes, self.clients, owner)
    }

    /// Stops reading a connection if the client of its reply has as much as it may, and nobody else waits.
    pub(super) fn apply(&mut self, id: BackendId, front: &InFlight, len: usize, flow: Flow) {
        match flow {
            Flow::Continue => return,
            Flow::ClientGone => return self.count_wasted(id, len),
            Flow::ClientFull | Flow::ReplyBacklog | Flow::PartBacklog => {}
        }
        let Some((client, slot)) = self.client_slot_of(front.owner) else { return };
        // The checks below must see all that the client awaits from this connection.
        self.servers.send_waiting_reads_of(client, id);
        // What the reply waits for may come on the same connection.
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

    /// Stops reading a connection whose replies the thread has no memory for.
    pub(super) fn pause_for_memory(&mut self, id: BackendId, front: &InFlight) {
        let Some((client, _)) = self.client_slot_of(front.owner) else { return };
        let Some(backend) = self.servers.backends.get_mut(id) else { return };
        if backend.paused_for.is_none() && self.clients.pause_for_memory(client, id) {
            backend.paused_for = Some(client);
            self.servers.pools[usize::from(backend.server.pool)].counters.waits_for_clients += 1;
        }
    }

    /// Asks for the other parts of `owner`'s reply over the next connection of the lane, such as the hot keys of a multi-get. Returns
    /// `false` if one stays on this connection, which then cannot be paused.
    fn move_other_parts(&mut self, id: BackendId, owner: Owner, client: ClientId, slot: ReplySlot) -> bool {
        if !self.has_another_part(id, owner) {
            return true;
        }
        // A later request of the client would overtake the parts.
        if self.clients.get(client).is_none_or(|client| client.next_slot() != slot.next()) {
            return false;
        }
        self.detach_for(id, client);
        if self.servers.backends.get(id).is_some_and(|backend| backend.is_detached) {
            self.move_entries(id, |entry| {
                matches!(entry.owner, Owner::Part(_))
                    && is_another_part(entry.owner, owner)
                    && may_move(entry)
            });
        }
        !self.has_another_part(id, owner)
    }

    /// Whether a connection has another part of the same reply on it.
    fn has_another_part(&self, id: BackendId, owner: Owner) -> bool {
        let Some(backend) = self.servers.backends.get(id) else { return false };
        backend.in_flight.iter().any(|entry| is_another_part(self.routes.final_owner(entry.owner), owner))
    }

    /// `len` bytes came for a client that is gone. If there are many, others need not wait for the rest.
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

    /// Closes a connection that was set apart if nobody waits for what is on it.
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

    /// Sets a shared connection apart for `client`, whose replies are many, and has others go on without it.
    fn detach_for(&mut self, id: BackendId, client: ClientId) {
        if self.leave_lane(id) {
            self.move_reads(id, client);
            self.mark_clients(id);
        }
    }

    /// Sets a shared connection apart if a long reply will come on it, to its newest request, which is for so many `keys`. What is on it
    /// comes before that.
    pub(crate) fn detach_if_long(&mut self, id: BackendId, keys: u32) {
        let Some(server) = self.servers.backends.get(id).map(|backend| backend.server) else { return };
        let expected = self.servers.server_mut(server).item_len.map(|len| len.saturating_mul(keys as usize));
        let is_long = match keys {
            ..=FEW_KEYS => false,
            _ if keys <= MAX_KEYS => expected.is_some_and(|len| len >= MAX_UNSENT),
            _ => expected.is_none_or(|len| len >= LONG_REPLY),
        };
        if is_long && self.leave_lane(id) {
            self.mark_clients(id);
        }
    }

    /// Takes a shared connection out of its lane: the next request begins another one. `false` if it is in none, or too many
    /// have left theirs.
    fn leave_lane(&mut self, id: BackendId) -> bool {
        let Some(backend) = self.servers.backends.get(id) else { return false };
        let server = backend.server;
        if backend.is_detached || !matches!(backend.role, Role::Shared { .. }) {
            return false;
        }
        if self.servers.server_mut(server).detached.len() >= MAX_DETACHED {
            // Its connection is free when that is settled.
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

    /// Asks reads on a connection again over the next one of its lane, except those of `slow`. A client with anything else on
    /// the connection keeps its reads there, too, so that its requests are carried out in order.
    fn move_reads(&mut self, id: BackendId, slow: ClientId) {
        let Some(backend) = self.servers.backends.get(id) else { return };
        let client_of = |entry: &InFlight| self.client_slot_of(entry.owner).map(|(client, _)| client);
        let staying = backend.in_flight.iter().filter(|entry| !may_move(entry));
        let mut staying: Vec<ClientId> = staying.filter_map(client_of).chain([slow]).collect();
        staying.sort_unstable();
        let is_free =
            |client| self.clients.table.contains_key(client) && staying.binary_search(&client).is_err();
        let moves =
            Vec::from_iter(backend.in_flight.iter().map(|entry| client_of(entry).is_some_and(is_free)));
        let mut moves = moves.into_iter();
        self.move_entries(id, |_| moves.next() == Some(true));
    }

    /// Asks requests of a connection again over the next one of its lane. `moves` is called for each request, the oldest first.
    fn move_entries(&mut self, id: BackendId, mut moves: impl FnMut(&InFlight) -> bool) {
        let Some(backend) = self.servers.backends.get_mut(id) else { return };
        let mut from = Backend::new(backend.server, backend.protocol, backend.role, self.servers.now);
        from.outgoing = std::mem::take(&mut backend.outgoing);
        let mut in_flight = std::mem::take(&mut backend.in_flight);
        let mut start = 0;
        for entry in &mut in_flight {
            let begins = std::mem::replace(&mut start, entry.end);
            if moves(entry) && self.servers.retry(&from, entry, begins) {
                (entry.owner, entry.may_fail_over) = (Owner::Nobody, false);
            }
        }
        if let Some(backend) = self.servers.backends.get_mut(id) {
            (backend.outgoing, backend.in_flight) = (from.outgoing, in_flight);
        }
    }

    /// Has the clients with requests on a connection wait for their replies before they go on over another one.
    fn mark_clients(&mut self, id: BackendId) {
        let Some(backend) = self.servers.backends.get(id) else { return };
        let clients = backend.in_flight.iter().filter_map(|entry| self.client_slot_of(entry.owner));
        let clients: Vec<ClientId> = clients.map(|(client, _)| client).collect();
        for client in clients {
            if let Some(client) = self.clients.get_mut(client) {
                client.needs_barrier = true;
            }
        }
    }

    /// Frees one of a server's detached connections. Disconnects the client that has read nothing for longest, if that is [`MAX_STILL`].
    fn disconnect_slowest(&mut self, server: ServerId) {
        let now = self.servers.now;
        let detached = self.servers.server_mut(server).detached.clone();
        let paused = detached.iter().filter_map(|id| self.servers.backends.get(*id)?.paused_for);
        let idle_times = paused.filter_map(|id| {
            // A client may have nothing to read because its reply waits for memory.
            let client = self.clients.get(id).filter(|client| !client.unsent().is_empty())?;
            Some((client.progress.age(now).min(now.since(client.last_sent)), id))
        });
        if let Some((idle_time, client)) = idle_times.max()
            && idle_time >= MAX_STILL
        {
            self.clients.disconnect(client, Some(CloseReason::Slow));
        }
    }

    /// Whether the reply to a request must come though `client` does not take its reply at `place`: another client waits for
    /// it, or it is that client's and comes before that place, or it tells the end of a write.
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

/// Whether a request may be asked again over another connection. A write to copies may be repeated after a failure, but here it would
/// come once more behind those of others.
fn may_move(entry: &InFlight) -> bool {
    entry.repeatable && entry.verb.fetches() && !entry.begun && entry.repeats < MAX_REPEATS
}

/// Whether two owners are different parts of the same reply.
fn is_another_part(one: Owner, other: Owner) -> bool {
    matches!((one, other), (Owner::Part(one), Owner::Part(other)) if one.gather == other.gather && one.part != other.part)
}
