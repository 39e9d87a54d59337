//! Pauses a server connection whose next reply is *early*, while the thread's [memory](crate::clients::memory) is nearly full. A reply is
//! early if its client needs another one first, so that it would have to be buffered. Such replies fill the memory only if they are larger
//! than their [reservations](crate::clients::reservation).
//!
//! # Why this cannot deadlock
//!
//! A thread numbers its clients' requests in the order in which it sends them. A connection is paused only while all requests behind its
//! first one are younger than that one. So the reply that the thread's oldest request needs next is never behind a paused one.
//!
//! Retries, shared gets and routes can put an older request behind a younger one. The older one is then moved to another connection. If that
//! is impossible, as for a write, the connection is not paused. A paused connection is [detached](super::flow_control), so that new requests
//! do not wait for it.

use super::flow_control::{FlowControl, is_movable};
use crate::clients::client::ClientId;
use crate::in_flight::{InFlight, Owner};
use crate::servers::Servers;
use crate::servers::backend::{BackendId, Role};

impl FlowControl<'_> {
    /// Pauses a connection if the reply to `front`, its oldest request, is early. Returns `true` if it has paused the connection.
    #[cold]
    pub(super) fn pause_if_early(&mut self, id: BackendId, front: &InFlight) -> bool {
        // The copy of a shared reply is passed on without interruption, because it may be deferred as a whole.
        if !front.verb.fetches() || front.is_joined && front.begun || !self.is_early(front) {
            return false;
        }
        let Some((client, number)) = self.sender_of(front) else { return false };
        let Some(backend) = self.servers.backends.get(id) else { return false };
        // Reading on to the end of the same request costs less than moving its other parts.
        let next = backend.in_flight.get(1).and_then(|next| self.sender_of(next));
        if !matches!(backend.role, Role::Shared { .. }) || next == Some((client, number)) {
            return false;
        }
        self.servers.send_waiting_reads(id);
        let Some(moves) = self.entries_to_move(id, client, number) else { return false };
        if self.leave_lane(id) {
            self.set_barriers(id);
        }
        let is_detached = self.servers.backends.get(id).is_some_and(|backend| backend.is_detached);
        if !moves.is_empty() && !(is_detached && self.move_entries(id, &moves, Servers::resend)) {
            return false;
        }
        let Some(backend) = self.servers.backends.get_mut(id) else { return false };
        backend.paused_for = Some(client);
        self.clients.memory_waiters.early_backends.push(id);
        true
    }

    /// Resumes the connections that were paused for an early reply whose turn has come, or all of them if memory is free again. Returns
    /// `false` if none resumes.
    #[inline]
    pub(crate) fn resume_early(&mut self) -> bool {
        if self.clients.memory_waiters.early_backends.is_empty() {
            return false;
        }
        let mut paused = std::mem::take(&mut self.clients.memory_waiters.early_backends);
        let may_resume = |id: &mut BackendId| {
            let front = self.servers.backends.get(*id).and_then(|backend| backend.in_flight.front());
            !self.clients.context.is_half_full() || front.is_none_or(|front| !self.is_early(front))
        };
        let mut resumed = Vec::from_iter(paused.extract_if(.., may_resume));
        let has_resumed = !resumed.is_empty();
        self.clients.context.released.append(&mut resumed);
        self.clients.memory_waiters.early_backends = paused;
        has_resumed
    }

    fn is_early(&self, entry: &InFlight) -> bool {
        self.clients.is_early(self.routes.final_owner(entry.owner))
    }

    /// Returns the client that waits for the reply to `entry`, and the number of its request.
    fn sender_of(&self, entry: &InFlight) -> Option<(ClientId, u64)> {
        let (client, slot) = self.client_slot_of(entry.owner)?;
        Some((client, self.clients.get(client)?.request_number(slot)?))
    }

    /// Returns the indices of the requests that must leave a connection before it is paused at the request `number` of `client`, the oldest
    /// request first. Returns `None` if one of them cannot be moved.
    fn entries_to_move(&self, id: BackendId, client: ClientId, number: u64) -> Option<Vec<usize>> {
        let in_flight = &self.servers.backends.get(id)?.in_flight;
        // If the pause would last until a slow client has read, even younger requests must not wait for it.
        let is_slow = !self.clients.get(client)?.paused_backends.is_empty();
        let mut entries = Vec::new();
        let mut leaving = Vec::new();
        for (index, entry) in in_flight.iter().enumerate().skip(1) {
            match self.sender_of(entry) {
                Some((other, other_number)) => {
                    entries.push((other_number, index, other));
                    if other_number <= number || is_slow && other != client {
                        leaving.push(other);
                    }
                }
                // A route's own request has no number, but a client's request may depend on it.
                None if self.is_routes_own(entry) => return None,
                // A repair that waited here could delete a value that was stored over the next connection.
                None if matches!(entry.owner, Owner::Repair(_)) => return None,
                None => {}
            }
        }
        // All requests of a client move together, so that they stay in order.
        leaving.sort_unstable();
        entries.retain(|(_, _, other)| leaving.binary_search(other).is_ok());
        entries.sort_unstable();
        entries.into_iter().map(|(_, index, _)| is_movable(&in_flight[index]).then_some(index)).collect()
    }

    fn is_routes_own(&self, entry: &InFlight) -> bool {
        matches!(entry.owner, Owner::Attempt(_)) && self.routes.final_owner(entry.owner) == Owner::Nobody
    }
}
