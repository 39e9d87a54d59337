//! Decides when a download uses further connections to its origin.
//!
//! CDNs and object stores limit each connection. So a download that waits for a slow one splits its rest into parts. If the first
//! connection then slows down in proportion, the link is the limit, and the origin's downloads stay whole for a while.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::chunk::CHUNK_LEN;

/// Maximum number of connections into which one is split.
const MAX_PARTS: u64 = 8;
/// Minimum length of a part.
const MIN_PART: u64 = 4 * CHUNK_LEN;
/// Minimum rest of a download that is split. The first connection is closed early, and its bytes in flight are wasted.
const MIN_REST: u64 = 32 * CHUNK_LEN;
/// Minimum seconds that the parts would take over the one connection. New connections need some round trips to become fast.
const MIN_REST_S: u64 = 3;
/// Maximum bytes per second of a connection that is split. Parts wait on the disk, which would hold up faster ones.
const MAX_THROUGHPUT: u64 = 150 << 20;
/// Minimum time over which throughput is measured.
const SAMPLE: Duration = Duration::from_millis(250);
/// Slow samples in a row after which a split counts as useless.
const SLOW_SAMPLES: u32 = 3;
/// How long an origin's downloads stay whole after a useless split.
const SUSPENSION: Duration = Duration::from_secs(300);
/// After a 429 or a 503, the limit grows by one connection in this time.
const RECOVERY: Duration = Duration::from_secs(10);

/// Limits the further connections to one origin. Clones share the limit.
#[derive(Clone)]
pub struct ConnectionLimit(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    max: u64,
    used: u64,
    /// The time of the last 429 or 503, and the limit after it.
    backoff: Option<(Instant, u64)>,
    suspended_until: Option<Instant>,
}

/// The right to one further connection, until it is dropped.
pub struct Slot(ConnectionLimit);

impl State {
    fn limit(&self, now: Instant) -> u64 {
        let recovered = |(at, limit): (Instant, u64)| limit + (now - at).as_secs() / RECOVERY.as_secs();
        self.backoff.map_or(self.max, recovered).min(self.max)
    }
}

impl ConnectionLimit {
    /// Allows up to `max` further connections.
    pub fn new(max: u64) -> Self {
        Self(Arc::new(Mutex::new(State { max, ..State::default() })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Returns a slot if one is free.
    pub fn try_acquire(&self, now: Instant) -> Option<Slot> {
        let mut state = self.state();
        if state.used >= state.limit(now) {
            return None;
        }
        state.used += 1;
        Some(Slot(self.clone()))
    }

    /// Returns the number of free slots.
    pub fn available(&self, now: Instant) -> u64 {
        let state = self.state();
        state.limit(now).saturating_sub(state.used)
    }

    /// Notes a 429 or a 503. The limit falls to half of the connections in use. If there are none, they are not the cause, and
    /// the limit stays.
    pub fn back_off(&self, now: Instant) {
        let mut state = self.state();
        if state.used > 0 {
            state.backoff = Some((now, state.limit(now).min(state.used / 2)));
        }
    }

    /// Returns the number of slots in use.
    fn used(&self) -> u64 {
        self.state().used
    }

    /// Notes that a split has not made a download faster.
    pub fn suspend(&self, now: Instant) {
        self.state().suspended_until = Some(now + SUSPENSION);
    }

    /// Whether a recent split was useless. Parts that are under way should then leave the link to their readers' next bytes.
    pub fn is_suspended(&self, now: Instant) -> bool {
        self.state().suspended_until.is_some_and(|until| now < until)
    }

    /// Returns the parts of `rest` that further connections should fetch. The present connection keeps the bytes before them.
    ///
    /// `room` is the number of bytes that can wait in the cache. The last part also has all that lies beyond them.
    pub fn parts(
        &self,
        now: Instant,
        rest: &Range<u64>,
        throughput: u64,
        room: u64,
    ) -> Vec<(Range<u64>, Slot)> {
        let len = rest.end - rest.start;
        if throughput > MAX_THROUGHPUT || len < MIN_REST || self.is_suspended(now) {
            return Vec::new();
        }
        // Other split downloads need room too.
        let ahead = len.min(room / (1 + self.used() / (MAX_PARTS - 1)));
        if ahead < throughput * MIN_REST_S {
            return Vec::new();
        }
        let slots: Vec<Slot> =
            (1..MAX_PARTS.min(ahead / MIN_PART)).map_while(|_| self.try_acquire(now)).collect();
        let count = slots.len() as u64 + 1;
        let border = |index: u64| {
            if index == count {
                rest.end
            } else {
                (rest.start + ahead / count * index).next_multiple_of(CHUNK_LEN)
            }
        };
        (1..count).map(|index| border(index)..border(index + 1)).zip(slots).collect()
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.state().used -= 1;
    }
}

/// The meaning of a connection's last sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The download waits for this connection, which carries so many bytes per second.
    Waits(u64),
    /// The connection was split, and all parts together are hardly faster than it was alone.
    SplitIsUseless,
}

/// Measures the throughput of one connection.
#[derive(Default)]
pub struct Meter {
    /// The start of the sample. The first chunk is left out, because TCP starts slowly.
    began: Option<Instant>,
    bytes: u64,
    waited: Duration,
    /// The throughput in the sample before.
    previous: u64,
    /// After a split, the throughput below which that was useless.
    floor: Option<u64>,
    slow_samples: u32,
}

impl Meter {
    /// Notes a chunk of so many `bytes`, for which the download has `waited` until `now`.
    pub fn observe(&mut self, now: Instant, bytes: u64, waited: Duration) -> Option<Finding> {
        let Some(began) = self.began else {
            self.began = Some(now);
            return None;
        };
        (self.bytes, self.waited) = (self.bytes + bytes, self.waited + waited);
        let time = now - began;
        if time < SAMPLE {
            return None;
        }
        let (throughput, is_bottleneck) =
            ((self.bytes as f64 / time.as_secs_f64()) as u64, self.waited >= time * 3 / 4);
        (self.began, self.bytes, self.waited) = (Some(now), 0, Duration::ZERO);
        // A connection that still speeds up may not need any help.
        let is_steady = throughput <= std::mem::replace(&mut self.previous, throughput) / 4 * 5;
        let Some(floor) = self.floor else {
            return (is_bottleneck && is_steady).then_some(Finding::Waits(throughput));
        };
        self.slow_samples = if is_bottleneck && throughput < floor { self.slow_samples + 1 } else { 0 };
        (self.slow_samples == SLOW_SAMPLES).then_some(Finding::SplitIsUseless)
    }

    /// Notes that the connection cannot be split. It has no more findings.
    pub fn stop(&mut self) {
        self.floor = Some(0);
    }

    /// Notes that the connection, which had this `throughput`, is now one of so many `connections`.
    pub fn split(&mut self, throughput: u64, connections: usize) {
        *self = Self { floor: Some(throughput * 3 / 2 / connections as u64), ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MIB: u64 = CHUNK_LEN;
    const SECOND: Duration = Duration::from_secs(1);

    proptest! {
        #[test]
        fn parts_cover_the_end_of_the_rest_once(start in 0..1_u64 << 40, len in 0..1_u64 << 30, room in 0..1_u64 << 30, max in 0..12_u64) {
            let parts = ConnectionLimit::new(max).parts(Instant::now(), &(start..start + len), MIB, room);
            prop_assert_eq!(parts.is_empty(), max == 0 || len < MIN_REST || room < 2 * MIN_PART);
            let mut end = start + len;
            for (part, _) in parts.iter().rev() {
                prop_assert!(part.end == end && part.start < end && part.start.is_multiple_of(MIB));
                prop_assert!((start + MIN_PART..start + room).contains(&part.start));
                end = part.start;
            }
        }
    }

    #[test]
    fn the_limit_halves_after_a_refusal_and_recovers() {
        let (limit, now) = (ConnectionLimit::new(32), Instant::now());
        let parts = |after| limit.parts(now + after, &(0..1 << 30), MIB, u64::MAX);
        let refused = parts(Duration::ZERO);
        refused.iter().for_each(|_| limit.back_off(now));
        drop(refused);
        assert_eq!([0, 1, 100].map(|periods| parts(RECOVERY * periods).len()), [3, 4, 7]);
        limit.suspend(now);
        assert_eq!([SUSPENSION - SECOND, SUSPENSION].map(|after| parts(after).len()), [0, 7]);
    }

    #[test]
    fn a_slow_client_causes_no_split_and_a_full_link_ends_one() {
        let (mut meter, mut now) = (Meter::default(), Instant::now());
        let mut findings = |meter: &mut Meter, bytes, waited| {
            [(); 3].map(|()| {
                now += SECOND;
                meter.observe(now, bytes, waited)
            })
        };
        assert_eq!(findings(&mut meter, 8 * MIB, SECOND / 2), [None; 3]);
        assert_eq!(findings(&mut meter, 8 * MIB, SECOND), [Some(Finding::Waits(8 * MIB)); 3]);
        assert_eq!(findings(&mut meter, 16 * MIB, SECOND)[0], None);
        meter.split(8 * MIB, 8);
        assert_eq!(findings(&mut meter, 4 * MIB, SECOND), [None; 3]);
        assert_eq!(findings(&mut meter, MIB, SECOND), [None, None, Some(Finding::SplitIsUseless)]);
    }
}
