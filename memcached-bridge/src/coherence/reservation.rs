//! Keeps other nodes from leasing a key again between its recall and its write.

use std::sync::Arc;

use fabric_dataplane::time::Nanos;

use super::Coherence;
use super::cells::Target;

/// A write that waits for its turn. It counts as a write under way, so no node begins to cache its key until this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Reservation {
    coherence: Arc<Coherence>,
    target: Target,
}

impl Coherence {
    /// Recalls a key from other nodes, or all keys if there is no hash. The write must still be [announced](Self::announce).
    ///
    /// Returns `None` if the pool is not shared, or if too many writes of the key are under way.
    pub fn reserve(self: &Arc<Self>, key_hash: Option<u64>, now: Nanos) -> Option<Reservation> {
        let leases = self.leases.as_ref()?;
        let target = key_hash.map_or(Target::GATE, |hash| self.target_of(hash));
        // Half of the counter stays free. Otherwise reservations could keep their own writes from being announced.
        if self.epochs.word(target).read().pending >= super::epoch::MAX_PENDING / 2 {
            return None;
        }
        self.epochs.raise(target).ok()?;
        _ = leases.may_write(target, now);
        Some(Reservation { coherence: Arc::clone(self), target })
    }
}

impl Reservation {
    /// Returns `false` while the node holds back all writes. A node that stops waits for its reservations, so they should be dropped then.
    pub fn is_useful(&self, now: Nanos) -> bool {
        self.coherence.leases.as_ref().is_some_and(|leases| leases.allows_writes(now))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.coherence.epochs.lower(self.target);
    }
}
