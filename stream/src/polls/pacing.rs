//! Chooses `min_bytes` and `max_wait_ms` for a request that several consumers share.
//!
//! The server may hold records back only as long as it would for each of the consumers. A request cannot be changed once it is sent,
//! so its terms also suit the consumers that are about to ask again.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::{LINGER, MAX_WAIT};

/// How long a session lets no records be held back after a consumer could not wait for it. Those records were fetched twice.
const BACKOFF: Duration = Duration::from_secs(10);

/// The condition on which a fetch request is answered: it has `min_bytes` of records, or the deadline has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terms {
    /// Bytes of records that end the wait.
    pub min_bytes: u64,
    /// The end of the wait.
    pub deadline: Instant,
}

impl Terms {
    /// Returns terms on which the first record ends the wait. An urgent request does not wait at all.
    pub(super) fn first_record(is_urgent: bool, now: Instant) -> Self {
        Self { min_bytes: 1, deadline: if is_urgent { now } else { now + MAX_WAIT } }
    }

    /// Returns whether the server may wait although it has records.
    pub(super) fn hold_back(self) -> bool {
        self.min_bytes > 1
    }

    /// Returns whether a request on these terms delivers records as early as a consumer needs them.
    pub(super) fn satisfy(self, demand: &Demand) -> bool {
        !self.hold_back() || self.min_bytes <= demand.threshold() && self.deadline <= demand.deadline
    }
}

/// The state of a consumer's fetch request.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    min_bytes: u64,
    max_wait: Duration,
    deadline: Instant,
    /// Bytes that the response has so far.
    pub gathered_bytes: u64,
    /// Whether the records come from more than one request, so that no server can tell when there are enough.
    pub is_split: bool,
}

impl Demand {
    /// Returns the demand of a request that arrives now with this `fetch.min.bytes` and `fetch.max.wait.ms`.
    pub fn new(min_bytes: u64, max_wait: Duration, now: Instant) -> Self {
        Self { min_bytes, max_wait, deadline: now + max_wait, gathered_bytes: 0, is_split: false }
    }

    /// Returns the bytes at one server that may complete the response.
    fn threshold(&self) -> u64 {
        if self.is_split { 1 } else { self.min_bytes.saturating_sub(self.gathered_bytes) }
    }
}

/// The smallest of the recent values, and the time at which it expires.
#[derive(Default)]
struct RecentMin<T>(Option<(T, Instant)>);

impl<T: Copy + Ord> RecentMin<T> {
    fn note(&mut self, value: T, now: Instant) {
        if self.value(now).is_none_or(|least| value <= least) {
            self.0 = Some((value, now + LINGER));
        }
    }

    fn value(&self, now: Instant) -> Option<T> {
        self.0.filter(|(_, until)| now < *until).map(|(value, _)| value)
    }
}

/// The demands on one session.
#[derive(Default)]
pub(super) struct Pacing {
    min_bytes: RecentMin<u64>,
    max_wait: RecentMin<Duration>,
    /// The missing bytes of the consumers that have asked since the last response, by their deadlines.
    waiting: BTreeMap<Instant, u64>,
    /// The missing bytes of the consumers that got the last response, by their deadlines.
    returning: BTreeMap<Instant, u64>,
    /// Whether the last response had no records.
    is_idle: bool,
    backoff_until: Option<Instant>,
}

impl Pacing {
    pub(super) fn note(&mut self, demand: &Demand, now: Instant) {
        self.min_bytes.note(if demand.max_wait.is_zero() { 1 } else { demand.min_bytes.max(1) }, now);
        self.max_wait.note(demand.max_wait, now);
        if demand.min_bytes > 1 {
            self.waiting.retain(|deadline, _| now < *deadline);
            let missing = self.waiting.entry(demand.deadline).or_insert(u64::MAX);
            *missing = demand.threshold().min(*missing);
        }
    }

    pub(super) fn back_off(&mut self, now: Instant) {
        self.backoff_until = Some(now + BACKOFF);
    }

    /// Counts the records of a response for all consumers, because any of them may have got all.
    pub(super) fn handle_response(&mut self, bytes: u64) {
        self.is_idle = bytes == 0;
        self.returning = std::mem::take(&mut self.waiting);
        self.returning.values_mut().for_each(|missing| *missing = missing.saturating_sub(bytes));
    }

    /// Returns the terms of the next request.
    pub(super) fn terms(&self, now: Instant) -> Terms {
        // A request that holds records back ends at the next deadline, so an idle topic would cost a request for each consumer.
        if self.is_idle && self.returning.len() > 1 {
            return Terms::first_record(false, now);
        }
        let mut terms = Terms {
            min_bytes: self.min_bytes.value(now).unwrap_or(1),
            deadline: now + self.max_wait.value(now).unwrap_or(MAX_WAIT).min(MAX_WAIT),
        };
        for (deadline, missing) in self.waiting.iter().chain(self.returning.range(now..)) {
            terms =
                Terms { min_bytes: terms.min_bytes.min(*missing), deadline: terms.deadline.min(*deadline) };
        }
        let backs_off = self.backoff_until.is_some_and(|until| now < until);
        if terms.hold_back() && !backs_off { terms } else { Terms::first_record(false, now) }
    }
}
