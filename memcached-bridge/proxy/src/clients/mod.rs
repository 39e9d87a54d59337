//! The clients of a thread, and their replies in the order of their requests.
//!
//! [`Clients`] calls no other part of the proxy. It lists the clients and connections that may go on, and the clients that are gone.

pub(crate) mod client;
pub(crate) mod gather;
pub(crate) mod hold;
pub(crate) mod long_get;
pub(crate) mod lookahead;
pub(crate) mod memory;
pub(crate) mod misses;
mod queue;
pub(crate) mod sasl;

use std::borrow::Cow;
use std::ops::{Index, IndexMut};
use std::sync::Arc;
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use memcached_bridge::protocol::delimit::{Kind, Piece};
use slotmap::SlotMap;

use crate::asked::{Asked, Taken};
use crate::counters::{Outcome, RequestCounts};
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner, Place};
use crate::servers::backend::BackendId;
use crate::{Action, max_held_replies};
use client::{Client, ClientId, Commons, Flow, Reading, Transmit, Wait};
use gather::{Gathers, HalfItem};
use memory::MemoryWaiters;

/// How often clients that stand still are looked for.
const STALL_CHECK: Duration = Duration::from_secs(1);

/// The clients of a thread.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    pub(crate) now: Nanos,
    pub(crate) table: SlotMap<ClientId, Client>,
    pub(crate) gathers: Gathers,
    pub(crate) commons: Commons,
    pub(crate) departed: Vec<Departed>,
    memory_waiters: MemoryWaiters,
    /// Counts of requests, by pool.
    requests: Vec<Arc<RequestCounts>>,
    next_stall_check: Nanos,
}

/// A client that is gone.
#[derive(Debug)]
pub(crate) struct Departed {
    pub(crate) pool: u16,
    pub(crate) cut: Option<Cut>,
    /// Connections to servers that got only a part of a value before its client left.
    pub(crate) uploads: Vec<BackendId>,
}

/// Why the node closed a client's connection early. [`ProxyCounters`](crate::ProxyCounters) describes each reason.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cut {
    Slow,
    Stalled,
    HalfReply,
}

impl Index<ClientId> for Clients {
    type Output = Client;

    fn index(&self, id: ClientId) -> &Client {
        &self.table[id]
    }
}

impl IndexMut<ClientId> for Clients {
    fn index_mut(&mut self, id: ClientId) -> &mut Client {
        &mut self.table[id]
    }
}

impl Clients {
    pub(crate) fn new(requests: Vec<Arc<RequestCounts>>) -> Self {
        let misses_on_error = vec![0; requests.len()];
        let commons = Commons { misses_on_error, max_held: max_held_replies(), ..Commons::default() };
        Self { requests, commons, ..Self::default() }
    }

    pub(crate) fn get(&self, id: ClientId) -> Option<&Client> {
        self.table.get(id)
    }

    pub(crate) fn get_mut(&mut self, id: ClientId) -> Option<&mut Client> {
        self.table.get_mut(id)
    }

    /// Returns the next task of the shell.
    pub(crate) fn next_action(&mut self) -> Option<Action> {
        let action = self.commons.actions.pop_front()?;
        if let Action::SendToClient(id) = action
            && let Some(client) = self.table.get_mut(id)
        {
            client.announced = false;
        }
        Some(action)
    }

    pub(crate) fn keep_input(&mut self, id: ClientId, rest: &[u8]) {
        if let Some(client) = self.table.get_mut(id) {
            self.commons.spares.append(&mut client.input, rest);
        }
    }

    /// Whether the client's next request is left to a successor.
    pub(crate) fn leaves_requests(&self, reading: Reading) -> bool {
        self.commons.retired && reading == Reading::Requests
    }

    /// A request was carried out or refused. Before the next one the client has to take some of its replies, if there are
    /// many.
    pub(crate) fn is_through_with_request(&mut self, id: ClientId) {
        let Some(client) = self.table.get_mut(id) else { return };
        client.is_through_with_request(self.now);
        if client.wait == Wait::No && !matches!(client.reading, Reading::Value { .. }) && client.has_enough()
        {
            client.wait = Wait::Replies;
        }
    }

    /// Stops reading a client until a server has room for its request.
    pub(crate) fn wait_for_room(&mut self, id: ClientId) -> Taken {
        self.table[id].wait = Wait::Room;
        Taken::NotYet
    }

    /// Lets a client go on if it waits for this reason.
    pub(crate) fn wake(&mut self, id: ClientId, reason: Wait) {
        if let Some(client) = self.table.get_mut(id).filter(|client| client.wait == reason) {
            client.wait = Wait::No;
            self.commons.resumable.push_back(id);
        }
    }

    /// Lets the clients try again whose writes wait for other nodes.
    pub(crate) fn try_announced(&mut self) {
        for id in std::mem::take(&mut self.commons.announcing) {
            self.wake(id, Wait::Leases);
        }
    }

    /// Passes `parts` of the reply at `place` on, its last ones if `done`.
    #[inline]
    pub(crate) fn deliver(
        &mut self,
        id: ClientId,
        place: Place,
        parts: &[&[u8]],
        done: bool,
        sink: &mut dyn Transmit,
    ) -> Flow {
        let Some(client) = self.table.get_mut(id) else { return Flow::Gone };
        client.deliver(id, place, parts, done, &mut self.commons, sink)
    }

    /// Passes a piece of a server's reply on to the client that waits for it, if one does. The reply to a joined get may be deferred.
    #[inline]
    pub(crate) fn pass_piece(
        &mut self,
        front: &InFlight,
        piece: &Piece,
        bytes: &[u8],
        sink: &mut dyn Transmit,
    ) -> Flow {
        if front.is_joined && self.defer(front, piece, bytes) {
            return Flow::Go;
        }
        self.pass_piece_now(front, piece, bytes, sink)
    }

    #[inline]
    fn pass_piece_now(
        &mut self,
        front: &InFlight,
        piece: &Piece,
        bytes: &[u8],
        sink: &mut dyn Transmit,
    ) -> Flow {
        let is_marker = piece.kind == Kind::End && front.shape.ends_with_marker();
        let bytes = if is_marker { &[][..] } else { bytes };
        match front.owner {
            Owner::Client { client, place } => {
                let bytes = if front.hidden { &[][..] } else { bytes };
                self.deliver(client, place, &[bytes], piece.last, sink)
            }
            Owner::Part(part) => {
                let client =
                    self.gathers.get(part.gather).and_then(|gather| self.table.get_mut(gather.client));
                self.gathers.arrived(part, piece, bytes, client, &mut self.commons, sink)
            }
            _ => Flow::Go,
        }
    }

    /// Answers the client's next request, in its turn.
    pub(crate) fn reply(&mut self, id: ClientId, bytes: &[u8], sink: &mut dyn Transmit) {
        let place = self.table[id].ask();
        self.deliver(id, place, &[bytes], true, sink);
    }

    /// Answers the client's next request with a value of the cache.
    #[inline]
    pub(crate) fn reply_cached(&mut self, id: ClientId, bytes: &[u8], sink: &mut dyn Transmit) {
        let client = &mut self.table[id];
        let place = client.ask();
        self.commons.tracer.hits(id, place, 1);
        client.deliver(id, place, &[bytes], true, &mut self.commons, sink);
    }

    /// Returns the last line of a reply with values in which nothing has failed.
    pub(crate) fn end_of_items(&mut self, id: ClientId) -> Cow<'static, [u8]> {
        self.table[id].end_of_items(Cow::Borrowed(long_get::END), &mut self.commons)
    }

    /// Tells the client why `asked` has no reply of a server.
    pub(crate) fn refuse(&mut self, asked: &Asked<'_>, failure: Failure, sink: &mut dyn Transmit) -> Taken {
        self.count_failed(asked, self.table[asked.client].next_place(), failure.outcome());
        let entry = asked.in_flight(Owner::Nobody, self.now);
        let reply = self.table[asked.client].failure_reply(&entry, asked.head, failure, &mut self.commons);
        self.reply(asked.client, &reply, sink);
        Taken::Yes
    }

    /// Refuses a request, and skips its data block of `len` bytes. Returns the length of its head.
    pub(crate) fn refuse_value(
        &mut self,
        asked: &Asked<'_>,
        len: usize,
        failure: Failure,
        sink: &mut dyn Transmit,
    ) -> usize {
        self.table[asked.client].swallow(len);
        self.refuse(asked, failure, sink);
        asked.head.len()
    }

    /// Counts and traces a request that could not be sent to all of its servers.
    pub(crate) fn count_failed(&mut self, asked: &Asked<'_>, place: Place, outcome: Outcome) {
        self.commons.tracer.failed(asked.client, place, outcome);
        self.requests[usize::from(self.table[asked.client].pool)].count(asked.request.verb, outcome);
    }

    /// Tells the client of a request why it is not answered, or that its key is missing. `head` is the beginning of the request, and may
    /// be empty for all but `mg` and binary gets.
    pub(crate) fn tell_failure(
        &mut self,
        entry: &InFlight,
        head: &[u8],
        failure: Failure,
        sink: &mut dyn Transmit,
    ) {
        match entry.owner {
            Owner::Client { client, place } => {
                self.commons.tracer.failed(client, place, Outcome::Unavailable);
                let Some(to) = self.table.get_mut(client) else { return };
                // A multi-get keeps its whole items.
                let len = if entry.keys > 0 { entry.item_len as usize } else { usize::MAX };
                if entry.begun && !entry.hidden && !to.take_back(client, place, len, &mut self.commons) {
                    return self.cut(client, Some(Cut::HalfReply));
                }
                let reply = to.failure_reply(entry, head, failure, &mut self.commons);
                self.deliver(client, place, &[&reply], true, sink);
            }
            Owner::Part(part) => {
                let reply = failure.reply(entry.tag);
                let Some(gather) = self.gathers.get(part.gather) else { return };
                let client = gather.client;
                let place = gather.place;
                if !gather.needs_acks() {
                    self.commons.tracer.failed(client, place, Outcome::Unavailable);
                }
                let to = self.table.get_mut(client);
                let lost = (reply, entry.item_len as usize);
                if let Err(HalfItem) = self.gathers.failed(part, lost, to, &mut self.commons, sink) {
                    self.cut(client, Some(Cut::HalfReply));
                }
            }
            _ => {}
        }
    }

    /// The rest of the value that is on its way from `client` does not go to `backend`, and if that was the last one nowhere.
    pub(crate) fn leave_upload(&mut self, id: ClientId, lost: BackendId) {
        let Some(client) = self.table.get_mut(id) else { return };
        client.copies.retain(|copy| *copy != lost);
        if let Reading::Value { backend, left } = client.reading
            && backend == lost
        {
            client.reading = match client.copies.pop() {
                Some(backend) => Reading::Value { backend, left },
                None => Reading::Swallow(left),
            };
        }
    }

    /// Nothing more is read from the client.
    pub(crate) fn end(&mut self, id: ClientId) {
        let Some(client) = self.table.get_mut(id) else { return };
        client.ending = true;
        client.may_go_on(id, &mut self.commons);
    }

    /// Closes clients whose last byte was sent, and while the node drains those that are idle. Offers those that leave.
    pub(crate) fn close_finished(&mut self) {
        while let Some(id) = self.commons.finished.pop() {
            let Some(client) = self.table.get(id) else { continue };
            if client.is_done() || self.commons.draining && client.is_through(self.now) {
                self.cut(id, None);
            } else if self.commons.retired && client.may_leave() {
                self.commons.actions.push_back(Action::HandOver(id));
            }
        }
    }

    pub(crate) fn close_idle(&mut self) {
        self.commons.finished.extend(self.table.keys());
        self.close_finished();
    }

    /// Closes clients that stand still for too long, and releases expired reservations.
    pub(crate) fn cut_stalled(&mut self) {
        if self.now < self.next_stall_check {
            return;
        }
        self.next_stall_check = self.now + STALL_CHECK;
        let now = self.now;
        for client in self.table.values_mut().filter(|client| client.wait != Wait::Leases) {
            client.lookahead.iter_mut().for_each(|ahead| ahead.expire(now));
        }
        let stalled = |client: &Client| {
            let owes = client.reading != Reading::Requests || !client.input.is_empty();
            let waits_for_it = !client.unsent().is_empty() || owes && client.wait == Wait::No;
            waits_for_it && client.progress.age(now) >= client.frontend.limits.stall
        };
        let stalled: Vec<ClientId> =
            self.table.iter().filter(|(_, client)| stalled(client)).map(|(id, _)| id).collect();
        for id in stalled {
            self.cut(id, Some(Cut::Stalled));
        }
    }

    /// Closes clients while more is held for them than a thread may hold: first those with the most bytes for the longest
    /// time. This is the last resort, for the replies that cannot [wait](memory).
    pub(crate) fn limit_held(&mut self) {
        while self.commons.held > self.commons.max_held {
            let cost =
                |client: &Client| client.owed as u128 * (1 + client.progress.age(self.now).as_millis());
            let holders = self.table.iter().filter(|(_, client)| client.owed > 0);
            let worst = holders.max_by_key(|(_, client)| cost(client)).map(|(id, _)| id);
            let Some(worst) = worst else { return };
            self.cut(worst, Some(Cut::Slow));
        }
    }

    /// Closes the client's connection now.
    pub(crate) fn cut(&mut self, id: ClientId, why: Option<Cut>) {
        if self.table.contains_key(id) {
            self.commons.actions.push_back(Action::CloseClient(id));
            self.remove(id, why);
        }
    }

    pub(crate) fn remove(&mut self, id: ClientId, cut: Option<Cut>) {
        let Some(client) = self.table.remove(id) else { return };
        let uploads = match client.reading {
            Reading::Value { backend, .. } => [&[backend], &client.copies[..]].concat(),
            _ => Vec::new(),
        };
        self.departed.push(Departed { pool: client.pool, cut, uploads });
        self.commons.tracer.left(id, self.now);
        let held_up = client.dismantle(&mut self.commons);
        self.commons.released.extend(held_up.into_iter().map(|(backend, _)| backend));
    }
}
