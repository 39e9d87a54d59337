//! Counts the responses that clients have not taken yet in the node's budget.
//!
//! While the budget is used up, a few responses at a time are sent beside it. A client that keeps such a slot from others is disconnected.

use std::pin::{Pin, pin};
use std::time::Duration;

use node_budget::{Budget, Lane, PIECE_BYTES, Permit, Priority};
use stream::fetch::ResponseLimits;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// Responses that are sent at a time while the budget is used up.
const SLOTS: usize = 16;
/// How long a client may keep a slot that another one waits for. Its response has one batch.
const TURN: Duration = Duration::from_secs(2);
/// How often a waiter asks the holders of slots to leave.
const REMINDER: Duration = Duration::from_millis(250);

pub(crate) struct Unsent {
    /// Once responses that have not been taken fill half of it, further ones have one batch. So slow clients hold up nobody.
    budget: Budget,
    /// A response waits here if the budget has no room even for one batch.
    lane: Lane,
    demand: Notify,
}

impl Unsent {
    pub(super) fn new(budget: &Budget) -> Self {
        Self { budget: budget.clone(), lane: Lane::new(budget, SLOTS), demand: Notify::new() }
    }

    /// Begins the attempts to make the response to one request.
    pub(crate) fn attempts(&self) -> Attempts<'_> {
        let limits = ResponseLimits { max_bytes: self.budget.available(Priority::Speed), may_wait: true };
        Attempts { unsent: self, limits, permit: None }
    }

    /// Waits for a permit for a response.
    pub(crate) async fn acquire(&self, bytes: u64) -> Permit {
        let mut permit = pin!(self.lane.acquire(bytes));
        loop {
            match timeout(REMINDER, &mut permit).await {
                Ok(permit) => return permit,
                Err(_) => self.demand.notify_waiters(),
            }
        }
    }

    /// Returns once a slot that is taken now has to be given up.
    pub(crate) async fn turn_is_over(&self) {
        sleep(TURN).await;
        self.demand.notified().await;
    }
}

/// The attempts to make the response to one request. A response that finds no room is dropped, and made anew once there is room.
pub(crate) struct Attempts<'u> {
    unsent: &'u Unsent,
    /// The limits for the next attempt.
    pub(crate) limits: ResponseLimits,
    pub(crate) permit: Option<Permit>,
}

impl Attempts<'_> {
    /// Waits for an attempt. It may need a broker that stalls, so it keeps a slot from others only for a turn.
    pub(crate) async fn run<T>(&mut self, mut attempt: Pin<&mut impl Future<Output = T>>) -> T {
        if matches!(self.permit, Some(Permit::Slot(_))) {
            tokio::select! {
                response = &mut attempt => return response,
                () = self.unsent.turn_is_over() => self.permit = None,
            }
        }
        attempt.await
    }

    /// Counts a response of `len` bytes, unless it is short. Returns `false` if the caller has to drop it, and call [`Self::wait_for_room`].
    pub(crate) fn try_count(&mut self, len: usize) -> bool {
        if len <= PIECE_BYTES {
            self.permit = None;
            return true;
        }
        self.permit = self.unsent.lane.try_acquire(len as u64).or(self.permit.take());
        self.permit.is_some()
    }

    /// Waits for a permit for the next attempt.
    pub(crate) async fn wait_for_room(&mut self, len: usize) {
        self.permit = Some(self.unsent.acquire(len as u64).await);
        // The next response must fit the permit, and must not keep it while it waits for records.
        let max_bytes = self.unsent.budget.available(Priority::Speed).min(len as u64);
        self.limits = ResponseLimits { max_bytes, may_wait: false };
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_attempt_that_stalls_gives_up_its_slot() {
        let len = 1 << 20;
        let unsent = Unsent::new(&Budget::new(0));
        let mut holders = Vec::from_iter((0..SLOTS).map(|_| unsent.attempts()));
        assert!(holders.iter_mut().all(|attempts| attempts.try_count(len)));
        let mut waiter = unsent.attempts();
        assert!(!waiter.try_count(len));
        let stalled = pin!(pending::<()>());
        tokio::select! {
            () = holders[0].run(stalled) => unreachable!(),
            waited = timeout(2 * TURN, waiter.wait_for_room(len)) => waited.unwrap(),
        }
        assert!(waiter.try_count(len));
    }
}
