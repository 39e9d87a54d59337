//! Memory for the replies that clients have not taken yet. A get of a large value waits until there is some.

use std::sync::Arc;
use std::time::Duration;

use node_budget::{Budget, Lane, Permit, Priority};

/// Values up to this size in bytes never wait.
const SMALL_VALUE_BYTES: usize = 4096;
/// The number of large replies that may be under way beside a full budget.
const SLOTS: usize = 4;
/// How long a client may hold memory and take nothing while others wait. On a crowded link, the socket of a client that reads can stay
/// full for over a second.
pub(super) const MAX_STILL: Duration = Duration::from_secs(5);

/// The built-in server's use of the node's budget for replies.
pub(super) struct ReplyMemory {
    budget: Budget,
    lane: Lane,
    /// Each connection that waits has a clone.
    waiters: Arc<()>,
}

impl ReplyMemory {
    pub(super) fn new(budget: &Budget) -> Self {
        Self { budget: budget.clone(), lane: Lane::new(budget, SLOTS), waiters: Arc::default() }
    }

    /// Returns the size in bytes of the largest value that may be sent without a permit.
    pub(super) fn max_value(&self) -> usize {
        let available = self.budget.available(Priority::Transfer) / 2;
        usize::try_from(available).unwrap_or(usize::MAX).max(SMALL_VALUE_BYTES)
    }

    /// Waits for a permit for the replies of one call to a session whose values are limited to `value_len`.
    pub(super) async fn acquire(&self, value_len: usize) -> Permit {
        let _waiter = Arc::clone(&self.waiters);
        self.lane.acquire((value_len + value_len / 2) as u64).await
    }

    /// Returns a permit for replies that exist already.
    pub(super) fn try_reserve(&self, len: usize) -> Option<Permit> {
        self.lane.try_reserve(len as u64, Priority::Request)
    }

    pub(super) fn is_awaited(&self) -> bool {
        Arc::strong_count(&self.waiters) > 1
    }
}
