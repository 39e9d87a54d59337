//! Writes that wait until other nodes have given their keys up.
//!
//! A request is dropped if no place is free, or if it has waited too long; then its client sends it again. So is a write that may have
//! waited in the receive queue while the worker did not run.

use std::collections::VecDeque;
use std::time::Duration;

use fabric_dataplane::function::Context;
use fabric_dataplane::io::PacketBuf;
use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::{MAX_STALLED, NotYet, PoolView, Reservation};
use memcached_bridge::protocol::{Class, Request};

use super::MemcachedSwitch;
use super::request::{Commands, Route, read_all};
use super::wire::Client;

/// Packets of these requests on one worker at most.
pub(super) const MAX_HELD: usize = 64;
/// Maximum wait of a request, whatever the lease. The node cannot see a UDP client give up.
const MAX_WAIT: Duration = Duration::from_secs(2);
/// The time in which a worker empties its receive queues after a stall.
const BACKLOG_TIME: Duration = Duration::from_millis(100);

/// A request that waits, with its packets.
pub(super) struct Postponed<P> {
    client: Client,
    payload: Vec<u8>,
    packets: Vec<P>,
    since: Nanos,
    reservations: Vec<Reservation>,
}

impl<P: PacketBuf> MemcachedSwitch<P> {
    /// Notes a stall of [`MAX_STALLED`] or more since the last tick. Call it before that time is updated.
    pub(super) fn note_stall(&mut self, now: Nanos) {
        if self.last_tick.is_some_and(|last| now.since(last) >= MAX_STALLED) {
            self.drops_writes_until = now + BACKLOG_TIME;
        }
    }

    /// Returns whether `commands` write, and may have arrived during a long stall. Their client may have stored a newer value since.
    pub(super) fn is_late_write(&mut self, commands: &[Request<'_>], now: Nanos) -> bool {
        self.note_stall(now);
        now < self.drops_writes_until && self.written(commands).next().is_some()
    }

    /// Announces what `commands` write to other nodes, until [`retract`](Self::retract).
    pub(super) fn announce(&self, commands: &[Request<'_>], now: Nanos) -> Result<(), NotYet> {
        if !self.state.coherence().is_shared() {
            return Ok(());
        }
        let coherence = self.state.coherence();
        let mut hashes = self.written(commands);
        let Some(refused) = hashes.position(|hash| coherence.announce(hash, now).is_err()) else {
            return Ok(());
        };
        self.written(commands).take(refused).for_each(|hash| coherence.retract(hash));
        // The remaining keys are recalled at the same time.
        for hash in hashes {
            if coherence.announce(hash, now).is_ok() {
                coherence.retract(hash);
            }
        }
        Err(NotYet)
    }

    /// The commands are on their way, or do not leave.
    pub(super) fn retract(&self, commands: &[Request<'_>]) {
        if self.state.coherence().is_shared() {
            self.written(commands).for_each(|hash| self.state.coherence().retract(hash));
        }
    }

    /// The hashes of the keys that are written; `None` stands for all keys.
    fn written<'a>(&'a self, commands: &'a [Request<'_>]) -> impl Iterator<Item = Option<u64>> + 'a {
        commands.iter().flat_map(|request| {
            let all = (request.class() == Class::WriteAll).then_some(None);
            let keys = request.keys().filter(|_| request.class() == Class::Write);
            all.into_iter().chain(keys.map(|key| Some(self.state.hash(&key))))
        })
    }

    /// Lets the request in `self.packets` wait.
    pub(super) fn postpone(&mut self, client: Client, payload: &[u8], now: Nanos) {
        let held: usize = self.postponed.iter().map(|postponed| postponed.packets.len()).sum();
        if held + self.packets.len() > MAX_HELD {
            self.packets.clear();
            return self.counters.drop_postponed += 1;
        }
        self.counters.postponed += 1;
        let coherence = self.state.coherence();
        let mut commands = Commands::new();
        // Only a request that has been read without an error is postponed.
        _ = read_all(payload, &mut commands);
        let reservations = self.written(&commands).filter_map(|hash| coherence.reserve(hash, now)).collect();
        let payload = payload.to_vec();
        #[expect(clippy::drain_collect, reason = "the next request reuses the capacity of `self.packets`")]
        let packets = self.packets.drain(..).collect();
        self.postponed.push_back(Postponed { client, payload, packets, since: now, reservations });
    }

    /// Goes on with the requests that need not wait any longer.
    pub(super) fn resume(&mut self, view: &PoolView, context: &mut dyn Context<P>) {
        let max_wait = self.state.coherence().max_hold().min(MAX_WAIT);
        for _ in 0..self.postponed.len() {
            let Some(mut postponed) = self.postponed.pop_front() else { return };
            if context.now().since(postponed.since) > max_wait {
                self.counters.drop_postponed += 1;
                continue;
            }
            self.packets.append(&mut postponed.packets);
            match self.route(&postponed.client, &postponed.payload, view, context) {
                Route::Later => {
                    postponed.reservations.retain(|reservation| reservation.is_useful(context.now()));
                    postponed.packets.append(&mut self.packets);
                    self.postponed.push_back(postponed);
                }
                route => self.follow(route, &postponed.client, context),
            }
        }
    }
}

/// An empty queue that never grows.
pub(super) fn queue<P>() -> VecDeque<Postponed<P>> {
    VecDeque::with_capacity(MAX_HELD)
}
