//! Decides when a download uses further connections to its origin.
//!
//! CDNs and object stores limit each connection. But on a full link, further connections only delay the bytes that readers and children
//! want next. So a download that waits for a slow connection first opens a single further one, the *probe*. The origin's
//! [`ConnectionLimit`] remembers the result: for a while, its downloads are either split at once, or stay whole.

mod meter;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::chunk::CHUNK_LEN;
pub use meter::{Finding, Meter, ProbeProgress};

/// Maximum number of connections into which one is split.
pub(crate) const MAX_PARTS: u64 = 8;
/// Minimum length of a part.
const MIN_PART: u64 = 4 * CHUNK_LEN;
/// Minimum length of a download that is split. The first connection is closed early, and its bytes in flight are wasted.
pub(crate) const MIN_DOWNLOAD: u64 = 16 * CHUNK_LEN;
/// Minimum time that the parts would take over the one connection. New connections need some round trips to become fast.
const MIN_SPLIT_TIME: Duration = Duration::from_millis(500);
/// Minimum time that the rest would take over the one connection, for a probe. Each of the two must last for a few samples.
const MIN_PROBE_TIME: Duration = Duration::from_millis(1500);
/// Maximum bytes per second of a connection that is split. Parts wait on the disk, which would hold up faster ones.
const MAX_THROUGHPUT: u64 = 150 << 20;
/// How long the result of a probe or of a split holds for the other downloads of the origin.
const VERDICT_TTL: Duration = Duration::from_secs(300);
/// How long a full link holds until a later probe confirms it. A pause of the node or one slow object can look the same.
const UNCONFIRMED_TTL: Duration = Duration::from_secs(60);
/// Maximum time for which a probe excludes others. It has a result before then, unless its download has paused.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);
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
    /// The last result of a probe or of a split, with the time at which it expires.
    verdict: Option<(Instant, Verdict)>,
    /// The time at which the newest probe began, while it lasts.
    probe_began: Option<Instant>,
}

/// The bottleneck between the node and an origin.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// Each connection carries about so many bytes per second.
    Connection(u64),
    Link,
}

/// The right to one further connection, until it is dropped.
pub struct Slot(ConnectionLimit);

/// The right to probe an origin, until it is dropped or times out. Two probes at once would spoil each other's measurement.
pub struct ProbePermit {
    limit: ConnectionLimit,
    began: Instant,
}

impl State {
    fn verdict(&self, now: Instant) -> Option<Verdict> {
        let (expiry, verdict) = self.verdict?;
        (now < expiry).then_some(verdict)
    }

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

    /// Notes a 429 or a 503. The limit falls to half of the connections in use. If there are none but a probe, they are
    /// probably not the cause, and the limit stays.
    pub fn back_off(&self, now: Instant) {
        let mut state = self.state();
        if state.used > u64::from(state.probe_began.is_some()) {
            state.backoff = Some((now, state.limit(now).min(state.used / 2)));
        }
    }

    /// Notes that a probe itself has got a 429 or a 503. The origin gets no further connection until the limit has grown again.
    pub fn note_throttled_probe(&self, now: Instant) {
        self.state().backoff = Some((now, 0));
    }

    /// Returns the number of slots in use.
    fn used(&self) -> u64 {
        self.state().used
    }

    /// Notes that a probe has made a download faster, whose connection had this `throughput` in bytes per second.
    pub fn note_useful(&self, now: Instant, throughput: u64) {
        self.state().verdict = Some((now + VERDICT_TTL, Verdict::Connection(throughput)));
    }

    /// Returns the bytes per second of one connection, if a recent probe has shown that further ones help.
    pub fn connection_throughput(&self, now: Instant) -> Option<u64> {
        match self.state().verdict(now)? {
            Verdict::Connection(throughput) => Some(throughput),
            Verdict::Link => None,
        }
    }

    /// Notes that a probe or a split has not made a download faster.
    pub fn suspend(&self, now: Instant) {
        let mut state = self.state();
        let ttl = match state.verdict {
            // Concurrent downloads may have seen the same pause, so they confirm nothing.
            Some((expiry, Verdict::Link)) if now < expiry => return,
            Some((_, Verdict::Link)) => VERDICT_TTL,
            Some((_, Verdict::Connection(_))) | None => UNCONFIRMED_TTL,
        };
        state.verdict = Some((now + ttl, Verdict::Link));
    }

    /// Whether the last probe or split was useless, however long ago. Parts that are under way should then leave the link to their
    /// readers' next bytes, and to the next probe.
    pub fn was_link_full(&self) -> bool {
        matches!(self.state().verdict, Some((_, Verdict::Link)))
    }

    /// Whether a recent probe or split was useless.
    fn is_suspended(&self, now: Instant) -> bool {
        self.state().verdict(now) == Some(Verdict::Link)
    }

    /// Returns how many bytes at the start of `rest` may be fetched at once. `None` if further connections would not gain `min_time`.
    ///
    /// `room` is the number of bytes that can wait in the cache.
    fn window(
        &self,
        now: Instant,
        rest: &Range<u64>,
        throughput: u64,
        room: u64,
        min_time: Duration,
    ) -> Option<u64> {
        if throughput > MAX_THROUGHPUT || self.is_suspended(now) {
            return None;
        }
        // Other split downloads need room too.
        let window = (rest.end - rest.start).min(room / (1 + self.used() / (MAX_PARTS - 1)));
        let min_bytes = (throughput as f64 * min_time.as_secs_f64()) as u64;
        (window >= min_bytes.max(2 * MIN_PART)).then_some(window)
    }

    /// Returns the end of `rest` that a probe should fetch. It is the last of the [parts](Self::parts), but lasts a second if it can.
    pub fn probe(
        &self,
        now: Instant,
        rest: &Range<u64>,
        throughput: u64,
        room: u64,
    ) -> Option<(Range<u64>, Slot, ProbePermit)> {
        let window = self.window(now, rest, throughput, room, MIN_PROBE_TIME)?;
        let slot = self.try_acquire(now)?;
        let permit = self.probe_permit(now)?;
        let len = (window / MAX_PARTS).max(throughput).clamp(MIN_PART, window / 2);
        let start = (rest.start + window - len) / CHUNK_LEN * CHUNK_LEN;
        Some((start..rest.end, slot, permit))
    }

    fn probe_permit(&self, now: Instant) -> Option<ProbePermit> {
        let mut state = self.state();
        if state.probe_began.is_some_and(|began| now < began + PROBE_TIMEOUT) {
            return None;
        }
        state.probe_began = Some(now);
        Some(ProbePermit { limit: self.clone(), began: now })
    }

    /// Returns at most `max_parts` parts of `rest` that further connections should fetch. The present connection keeps the bytes
    /// before them.
    ///
    /// `room` is the number of bytes that can wait in the cache. The last part also has all that lies beyond them.
    pub fn parts(
        &self,
        now: Instant,
        rest: &Range<u64>,
        throughput: u64,
        room: u64,
        max_parts: u64,
    ) -> Vec<(Range<u64>, Slot)> {
        let Some(ahead) = self.window(now, rest, throughput, room, MIN_SPLIT_TIME) else { return Vec::new() };
        let slots: Vec<Slot> =
            (0..max_parts.min(ahead / MIN_PART - 1)).map_while(|_| self.try_acquire(now)).collect();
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

impl Drop for ProbePermit {
    fn drop(&mut self) {
        self.limit.state().probe_began.take_if(|began| *began == self.began);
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
            let parts = ConnectionLimit::new(max).parts(Instant::now(), &(start..start + len), MIB, room, 7);
            prop_assert_eq!(parts.is_empty(), max == 0 || len.min(room) < 2 * MIN_PART);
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
        let parts = |after| limit.parts(now + after, &(0..1 << 30), MIB, u64::MAX, 7);
        let refused = parts(Duration::ZERO);
        refused.iter().for_each(|_| limit.back_off(now));
        drop(refused);
        assert_eq!([0, 1, 100].map(|periods| parts(RECOVERY * periods).len()), [3, 4, 7]);
    }

    #[test]
    fn a_full_link_forbids_splits_for_long_only_if_a_later_probe_confirms_it() {
        let limit = ConnectionLimit::new(32);
        let mut now = Instant::now();
        let may_probe = |at| limit.probe(at, &(0..64 * MIB), MIB, u64::MAX).is_some();
        for ttl in [UNCONFIRMED_TTL, VERDICT_TTL, VERDICT_TTL] {
            // Concurrent downloads have seen the same pause.
            limit.suspend(now);
            limit.suspend(now);
            assert_eq!([now + ttl - SECOND, now + ttl].map(may_probe), [false, true]);
            now += ttl;
        }
        limit.note_useful(now, MIB);
        limit.suspend(now);
        assert!(may_probe(now + UNCONFIRMED_TTL), "one slow object after a success");
    }

    #[test]
    fn the_probe_of_a_paused_download_makes_way_for_another() {
        let (limit, now) = (ConnectionLimit::new(32), Instant::now());
        let probe = |after| limit.probe(now + after, &(0..64 * MIB), MIB, u64::MAX);
        let paused = probe(Duration::ZERO).unwrap();
        let _second = probe(PROBE_TIMEOUT).unwrap();
        drop(paused);
        assert!(probe(PROBE_TIMEOUT + SECOND).is_none());
    }

    #[test]
    fn an_origin_has_one_probe_at_a_time_and_its_success_expires() {
        let (limit, now) = (ConnectionLimit::new(32), Instant::now());
        let probe = || limit.probe(now, &(0..64 * MIB), MIB, u64::MAX);
        let first = probe().unwrap();
        assert_eq!(first.0, 56 * MIB..64 * MIB);
        assert!(probe().is_none());
        drop(first);
        assert!(probe().is_some());
        limit.note_useful(now, MIB);
        let known = [VERDICT_TTL - SECOND, VERDICT_TTL].map(|after| limit.connection_throughput(now + after));
        assert_eq!(known, [Some(MIB), None]);
    }
}
