//! Requests that wait for the store: for a part that another thread holds, or for an item on disk.
//!
//! Those that wait for a part are served first come, first served. While the store is held for the first of them, the others are not tried,
//! so that a worker spends one bounded look on all. Such a request is dropped if no place is free, or if it has waited too long.

use std::collections::VecDeque;
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use memcached_server::session::datagram::Exchange;
use memcached_server::store::disk::Wanted;

use crate::wire::Client;

/// Requests that wait on one worker at most.
const PLACES: usize = 64;
/// How long one waits at most: as long as a client would.
const PATIENCE: Duration = Duration::from_millis(500);
/// What a place holds without allocating: a request in one packet, and a reply in one.
const USUAL_BYTES: usize = 2048;

/// A request that is not carried out to its end.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) client: Client,
    pub(super) exchange: Exchange,
    /// The request, behind its frame.
    pub(super) commands: Vec<u8>,
    /// What is to be replied so far.
    pub(super) out: Vec<u8>,
    /// The item on disk that was asked for last.
    pub(super) wanted: Option<Wanted>,
    since: Nanos,
}

impl Waiting {
    pub(super) fn has_waited_too_long(&self, now: Nanos) -> bool {
        now.since(self.since) > PATIENCE
    }
}

#[derive(Debug)]
pub(super) struct WaitingRoom {
    queue: VecDeque<Waiting>,
    /// Buffers of free places.
    spare: Vec<(Vec<u8>, Vec<u8>)>,
}

impl WaitingRoom {
    pub(super) fn new() -> Self {
        let buffers = || (Vec::with_capacity(USUAL_BYTES), Vec::with_capacity(USUAL_BYTES));
        Self {
            queue: VecDeque::with_capacity(PLACES),
            spare: std::iter::repeat_with(buffers).take(PLACES).collect(),
        }
    }

    /// Puts a request off, with what is to be replied to it so far, and the item that it waits for, if that was asked for. `false` if no
    /// place is free.
    pub(super) fn enter(
        &mut self,
        client: Client,
        exchange: Exchange,
        (request, reply): (&[u8], &[u8]),
        wanted: Option<Wanted>,
        now: Nanos,
    ) -> bool {
        let Some((mut commands, mut out)) = self.spare.pop() else { return false };
        commands.clear();
        commands.extend_from_slice(request);
        out.clear();
        out.extend_from_slice(reply);
        self.queue.push_back(Waiting { client, exchange, commands, out, wanted, since: now });
        true
    }

    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.spare.is_empty()
    }

    /// Puts a request behind all others.
    pub(super) fn last(&mut self, waiting: Waiting) {
        self.queue.push_back(waiting);
    }

    /// Takes out the request that has waited longest. Give it back by [`again`](WaitingRoom::again) or
    /// [`leave`](WaitingRoom::leave).
    pub(super) fn first(&mut self) -> Option<Waiting> {
        self.queue.pop_front()
    }

    /// The first one waits on.
    pub(super) fn again(&mut self, waiting: Waiting) {
        self.queue.push_front(waiting);
    }

    /// A request is done with.
    pub(super) fn leave(&mut self, waiting: Waiting) {
        self.spare.push((waiting.commands, waiting.out));
    }
}
