//! Makes a request wait until there is memory for its buffer, such as that of a chunk that it loads.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::{Budget, Priority, Reservation};

/// How often a waiter tries the budget again. Waking all waiters at each release would cost more than their work.
const RETRY: Duration = Duration::from_millis(250);

/// A queue for one kind of work. It has a few slots beside the budget, so it moves on whatever other work holds.
#[derive(Clone)]
pub struct Lane {
    budget: Budget,
    /// Counts the lane's own reservations once more, to limit them.
    share: Budget,
    slots: Arc<Semaphore>,
}

/// The right to one buffer, until it is dropped.
#[must_use]
pub enum Permit {
    /// Bytes of the budget, and of the lane's share.
    Reserved([Reservation; 2]),
    /// A slot of the lane.
    Slot(OwnedSemaphorePermit),
}

impl Lane {
    /// Creates a lane with so many slots. A slot holds a buffer of any size.
    pub fn new(budget: &Budget, slots: usize) -> Self {
        Self { budget: budget.clone(), share: Budget::new(u64::MAX), slots: Arc::new(Semaphore::new(slots)) }
    }

    /// Limits the lane's reservations to `bytes`, so that work that hangs leaves the rest of the budget to others.
    pub fn with_share(self, bytes: u64) -> Self {
        Self { share: Budget::new(bytes), ..self }
    }

    /// Returns a permit for `bytes` of the budget. Takes no slot.
    pub fn try_reserve(&self, bytes: u64, priority: Priority) -> Option<Permit> {
        Some(Permit::Reserved([
            self.share.try_reserve(bytes, Priority::Request)?,
            self.budget.try_reserve(bytes, priority)?,
        ]))
    }

    /// Returns a permit for `bytes`, unless that needs waiting.
    pub fn try_acquire(&self, bytes: u64) -> Option<Permit> {
        let slot = || Arc::clone(&self.slots).try_acquire_owned().ok().map(Permit::Slot);
        self.try_reserve(bytes, Priority::Transfer).or_else(slot)
    }

    /// Waits for a permit for `bytes`. Slots go to the waiters in their order. Cancel safe.
    pub async fn acquire(&self, bytes: u64) -> Permit {
        let mut slot = pin!(Arc::clone(&self.slots).acquire_owned());
        loop {
            if let Some(permit) = self.try_reserve(bytes, Priority::Transfer) {
                return permit;
            }
            // Nobody closes the semaphore.
            if let Ok(Ok(slot)) = timeout(RETRY, &mut slot).await {
                return Permit::Slot(slot);
            }
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_lane_takes_no_more_than_its_share() {
        let budget = Budget::new(1000);
        let lane = Lane::new(&budget, 1).with_share(20);
        let permits: Vec<Permit> = std::iter::from_fn(|| lane.try_acquire(10)).collect();
        assert_eq!((permits.len(), budget.used()), (3, 20));
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiter_gets_a_slot_of_its_own_lane_or_bytes_that_others_return() {
        let budget = Budget::new(40);
        let [busy, other] = [(); 2].map(|()| Lane::new(&budget, 1));
        let (reserved, slot) = (busy.acquire(30).await, busy.acquire(30).await);
        assert!(matches!(other.acquire(30).await, Permit::Slot(_)));
        assert!(busy.try_acquire(30).is_none());
        for (held, is_slot) in [(reserved, false), (slot, true)] {
            let mut waiter = pin!(busy.acquire(30));
            assert!(timeout(10 * RETRY, &mut waiter).await.is_err());
            drop(held);
            let permit = waiter.await;
            assert_eq!(matches!(permit, Permit::Slot(_)), is_slot);
            std::mem::forget(permit);
        }
    }
}
