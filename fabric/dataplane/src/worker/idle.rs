//! What a worker does while nothing arrives.

use std::time::Duration;

use super::TICK;
use crate::time::Nanos;

/// Empty rounds before a worker first lets go of its core: some ten microseconds of polling.
const SPINS: u32 = 256;
/// Rounds after that in which it only yields to other threads.
const YIELDS: u32 = 64;
/// The first sleep; each next one is twice as long.
const FIRST_SLEEP: Duration = Duration::from_micros(1);

/// How a worker idles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idle {
    /// It polls all the time: the core is its own, no packet waits.
    Poll,
    /// It sleeps when nothing comes: until a packet wakes it if its ports can do that (see [`Patience`]), else longer and longer.
    ///
    /// The cost of the latter: the first packet after a pause waits at most `max`, and what the kernel adds to a sleep (about
    /// 50 µs with the default timer slack). After 320 rounds without a packet, sleeps double from 1 µs; a pause of
    /// about twice `max` reaches the full delay. A function's timers are late by as much.
    Backoff {
        /// The longest sleep. 50 µs to 1 ms are sensible; above 1 ms the functions' ticks come too late.
        max: Duration,
    },
}

/// What the shell is to do before the next round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rest {
    /// Go on at once.
    None,
    /// Go on at once, but tell the processor that this is a spin loop.
    Spin,
    /// Let other threads run.
    Yield,
    /// Sleep for so long.
    Sleep(Duration),
}

/// Counts empty rounds and says how to rest. Sans-io: the shell rests.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    idle: Idle,
    empty_rounds: u32,
    sleep: Duration,
}

impl Backoff {
    /// A policy that has seen no round yet.
    pub fn new(idle: Idle) -> Self {
        Self { idle, empty_rounds: 0, sleep: FIRST_SLEEP }
    }

    /// What to do after a round that found work, or did not.
    #[inline]
    pub fn after(&mut self, worked: bool) -> Rest {
        if worked {
            self.empty_rounds = 0;
            return Rest::None;
        }
        let Idle::Backoff { max } = self.idle else { return Rest::Spin };
        if self.empty_rounds == 0 {
            self.sleep = FIRST_SLEEP.min(max);
        }
        self.empty_rounds = self.empty_rounds.saturating_add(1);
        if self.empty_rounds <= SPINS {
            return Rest::Spin;
        }
        if self.empty_rounds <= SPINS + YIELDS {
            return Rest::Yield;
        }
        let sleep = self.sleep;
        self.sleep = (sleep * 2).min(max);
        Rest::Sleep(sleep)
    }
}

/// The longest time that a worker polls before it sleeps.
const MOST_PATIENCE: Duration = Duration::from_micros(30);
/// The shortest.
const LEAST_PATIENCE: Duration = Duration::from_micros(4);
/// Maximum time between two ticks of a worker that gets no packets.
const IDLE_TICK: Duration = Duration::from_millis(10);
/// A worker sleeps for this fraction of the time since its last packet. So a timer that this packet has set is late by no more.
const SLEEP_DIVISOR: u32 = 4;

/// Decides when a worker whose ports can wake it stops polling. Sans-io: the shell sleeps.
///
/// The time that it polls adapts to the traffic, as a hypervisor does it with idle guests (Linux, `halt_poll_ns`): it doubles when a packet
/// comes so soon after the worker fell asleep that polling would have caught it, and halves when polling would have been in vain.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    polls_for: Duration,
    polls_since: Nanos,
    last_work: Nanos,
    /// Whether the worker has slept since it had work.
    has_slept: bool,
}

impl Patience {
    /// A worker that begins to wait at `now`.
    pub fn new(now: Nanos) -> Self {
        Self { polls_for: LEAST_PATIENCE, polls_since: now, last_work: now, has_slept: false }
    }

    /// Returns whether to sleep after a round that found work, or did not.
    #[inline]
    pub fn is_over(&mut self, worked: bool, now: Nanos) -> bool {
        if !worked {
            let is_over = now.since(self.polls_since) >= self.polls_for;
            self.has_slept |= is_over;
            return is_over;
        }
        if self.has_slept {
            let in_time = now.since(self.last_work) < MOST_PATIENCE;
            self.polls_for = if in_time { self.polls_for * 2 } else { self.polls_for / 2 };
            self.polls_for = self.polls_for.clamp(LEAST_PATIENCE, MOST_PATIENCE);
        }
        (self.last_work, self.polls_since, self.has_slept) = (now, now, false);
        false
    }

    /// Returns how long the worker sleeps if no packet wakes it.
    pub fn sleep_timeout(&self, now: Nanos) -> Duration {
        (now.since(self.last_work) / SLEEP_DIVISOR).clamp(TICK, IDLE_TICK)
    }

    /// Polls for a while, although no work was found yet. For a worker that a packet has woken: the driver of a TAP shows the packet a
    /// moment later.
    pub fn poll_on(&mut self, now: Nanos) {
        self.polls_since = now + MOST_PATIENCE;
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    /// Lets a packet come every `gap`, and returns the share of packets for which the worker had to be woken.
    fn woken(gap: Duration) -> f64 {
        let mut now = Nanos(0);
        let mut patience = Patience::new(now);
        let mut woken = 0;
        for _ in 0..1000 {
            let next = now + gap;
            let mut sleeps = false;
            while now < next && !sleeps {
                now = now + Duration::from_nanos(100);
                sleeps = patience.is_over(false, now);
            }
            woken += u32::from(sleeps);
            now = next.max(now);
            assert!(!patience.is_over(true, now));
        }
        f64::from(woken) / 1000.0
    }

    #[test]
    fn a_woken_worker_polls_until_the_driver_shows_the_packet() {
        let mut patience = Patience::new(Nanos(0));
        let slept = Nanos(1_000_000);
        assert!(patience.is_over(false, slept) && patience.is_over(false, slept));
        patience.poll_on(slept);
        assert!(!patience.is_over(false, slept + MOST_PATIENCE));
        assert!(patience.is_over(false, slept + 2 * MOST_PATIENCE));
    }

    #[test]
    fn ticks_become_rare_while_no_packet_comes() {
        let at = |millis| Nanos(0) + Duration::from_millis(millis);
        let mut patience = Patience::new(at(0));
        let timeouts = [0, 4, 20, 40, 5000].map(|millis| patience.sleep_timeout(at(millis)).as_millis());
        assert_eq!(timeouts, [1, 1, 5, 10, 10]);
        patience.is_over(true, at(5000));
        assert_eq!(patience.sleep_timeout(at(5001)), TICK);
    }

    #[test]
    fn polling_adapts_to_the_traffic() {
        assert_eq!(woken(Duration::from_micros(2)), 0.0);
        assert!(woken(Duration::from_micros(20)) < 0.01, "polling soon catches all packets");
        assert_eq!(woken(Duration::from_micros(200)), 1.0, "polling would be in vain");
    }

    const MAX: Duration = Duration::from_micros(100);

    fn rests(backoff: &mut Backoff, rounds: u32) -> Vec<Rest> {
        (0..rounds).map(|_| backoff.after(false)).collect()
    }

    #[test]
    fn polling_never_rests() {
        let mut backoff = Backoff::new(Idle::Poll);
        assert!(rests(&mut backoff, 10_000).iter().all(|rest| *rest == Rest::Spin));
        assert_eq!(backoff.after(true), Rest::None);
    }

    #[test]
    fn rests_grow_up_to_the_longest_and_work_ends_them() {
        let mut backoff = Backoff::new(Idle::Backoff { max: MAX });
        for _ in 0..2 {
            let rests = rests(&mut backoff, SPINS + YIELDS + 20);
            assert!(rests[..SPINS as usize].iter().all(|rest| *rest == Rest::Spin));
            assert!(rests[SPINS as usize..][..YIELDS as usize].iter().all(|rest| *rest == Rest::Yield));
            let sleeps = &rests[(SPINS + YIELDS) as usize..];
            let micros = [1, 2, 4, 8, 16, 32, 64, 100, 100];
            assert_eq!(sleeps[..9], micros.map(|micros| Rest::Sleep(Duration::from_micros(micros))));
            assert_eq!(sleeps[19], Rest::Sleep(MAX));
            assert_eq!(backoff.after(true), Rest::None);
        }
    }

    #[test]
    fn a_busy_worker_does_not_sleep() {
        let mut backoff = Backoff::new(Idle::Backoff { max: MAX });
        for round in 0..10_000 {
            let rest = backoff.after(round % 100 == 0);
            assert_matches!(rest, Rest::None | Rest::Spin);
        }
    }
}
