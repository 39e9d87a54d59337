//! Chooses `min_bytes` and `max_wait_ms` for a long poll that several consumers share.
//!
//! The server may hold records back only as long as it would for each of the consumers. A request cannot be changed once it is sent,
//! so its terms also suit the consumers that are about to ask again.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::ConsumerId;

/// Maximum time for which a server waits for new records.
const MAX_WAIT: Duration = Duration::from_secs(2);
/// How long a consumer is expected to ask again.
pub(super) const LINGER: Duration = Duration::from_secs(2);
/// Maximum `min_bytes` of a long poll. A broker counts only so many bytes of a partition as the request allows, which is at least 1 MiB.
const MAX_MIN_BYTES: u64 = 512 << 10;

/// The wishes of a consumer's request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    /// `fetch.min.bytes`
    pub(super) min_bytes: u64,
    /// `fetch.max.wait.ms`
    pub(super) max_wait: Duration,
    pub(super) deadline: Instant,
}

/// The condition on which a long poll is answered: it has `min_bytes` of records, or the deadline has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Terms {
    pub(super) min_bytes: u64,
    pub(super) deadline: Instant,
}

impl Terms {
    /// Returns whether the server may wait although it has records.
    pub(super) fn hold_back(self) -> bool {
        self.min_bytes > 1
    }

    /// Returns whether a request on these terms delivers records as early as a consumer needs them.
    pub(super) fn satisfy(self, demand: Demand) -> bool {
        !self.hold_back() || (self.min_bytes <= demand.min_bytes && self.deadline <= demand.deadline)
    }
}

/// The recent demands on one poller.
#[derive(Default)]
pub(super) struct Pacing {
    demands: HashMap<ConsumerId, Demand>,
}

impl Pacing {
    pub(super) fn note(&mut self, consumer: ConsumerId, demand: Demand) {
        self.demands.insert(consumer, demand);
    }

    /// Takes over the demands on another poller.
    pub(super) fn absorb(&mut self, other: &mut Self) {
        for (consumer, demand) in other.demands.drain() {
            self.demands.entry(consumer).or_insert(demand);
        }
    }

    /// Returns the consumers that may be waiting, in a fixed order.
    pub(super) fn consumers(&self) -> Vec<ConsumerId> {
        let mut consumers: Vec<_> = self.demands.keys().copied().collect();
        consumers.sort_unstable();
        consumers
    }

    /// Removes the demands of consumers that have not asked again.
    pub(super) fn expire(&mut self, now: Instant) {
        self.demands.retain(|_, demand| now < demand.deadline + LINGER);
    }

    /// Returns the terms of the next request. `is_idle` says whether the last response had no records.
    pub(super) fn terms(&self, is_idle: bool, now: Instant) -> Terms {
        let mut terms = Terms { min_bytes: MAX_MIN_BYTES, deadline: now + MAX_WAIT };
        for demand in self.demands.values() {
            let deadline = if demand.deadline > now { demand.deadline } else { now + demand.max_wait };
            terms = Terms {
                min_bytes: terms.min_bytes.min(demand.min_bytes),
                deadline: terms.deadline.min(deadline),
            };
        }
        // A request that holds records back ends at the next deadline, so an idle topic would cost a request for each consumer.
        if !terms.hold_back() || (is_idle && self.demands.len() > 1) {
            return Terms { min_bytes: 1, deadline: now + MAX_WAIT };
        }
        terms
    }
}
