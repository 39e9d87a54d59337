//! A limit of bytes per second, without I/O. Its user reads the clock, queues the senders, and sleeps.

use std::time::Duration;

use tokio::time::Instant;

/// A token bucket for bytes. It stores the time at which all bytes so far are paid for.
///
/// A sender waits for [`delay`](Self::delay), and then calls [`charge`](Self::charge). So a chunk of any length can pass, and the next
/// sender waits for it. A sender that gives up before `charge` has taken nothing.
#[derive(Debug)]
pub struct ByteLimiter {
    burst: Duration,
    /// `None` before the first charge.
    paid_at: Option<Instant>,
}

impl ByteLimiter {
    /// Creates a limiter whose senders may make up for `burst` of unused time. The time before the first charge does not count.
    pub fn new(burst: Duration) -> Self {
        Self { burst, paid_at: None }
    }

    /// Returns the time until the next bytes may pass.
    pub fn delay(&self, now: Instant) -> Duration {
        self.paid_at.map_or(Duration::ZERO, |paid_at| paid_at.saturating_duration_since(now))
    }

    /// Counts `bytes`, and returns the time at which they are paid for.
    ///
    /// The rate applies to these bytes only, so it may change between calls. A rate of 0 counts as 1.
    pub fn charge(&mut self, now: Instant, bytes: u64, bytes_per_second: u64) -> Instant {
        let earliest = now.checked_sub(self.burst).unwrap_or(now);
        let start = self.paid_at.unwrap_or(now).max(earliest);
        let paid_at = start + Duration::from_secs_f64(bytes as f64 / bytes_per_second.max(1) as f64);
        self.paid_at = Some(paid_at);
        paid_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn pieces_of_any_size_go_at_the_rate() {
        let start = Instant::now();
        for piece in [10, 1_000, 250_000] {
            let mut limiter = ByteLimiter::new(Duration::from_millis(50));
            let mut now = start;
            for _ in 0..5_000_000 / piece {
                now += limiter.delay(now);
                limiter.charge(now, piece, 1_000_000);
            }
            let took = now.duration_since(start).as_secs_f64();
            assert!((4.7..5.05).contains(&took), "{piece}: {took}");
        }
    }

    #[test]
    fn a_pause_saves_up_no_more_than_the_burst() {
        let start = Instant::now();
        for burst in [Duration::ZERO, SECOND] {
            let mut limiter = ByteLimiter::new(burst);
            assert_eq!(limiter.delay(start), Duration::ZERO);
            assert_eq!(limiter.charge(start, 100, 100), start + SECOND);

            let later = start + 60 * SECOND;
            assert_eq!(limiter.delay(later), Duration::ZERO);
            limiter.charge(later, 300, 100);
            assert_eq!(limiter.delay(later), 3 * SECOND - burst);
        }
    }

    #[test]
    fn a_new_rate_applies_only_to_later_bytes() {
        let now = Instant::now();
        let mut limiter = ByteLimiter::new(SECOND);
        assert_eq!(limiter.charge(now, 400, 100), now + 4 * SECOND);
        assert_eq!(limiter.charge(now, 400, 400), now + 5 * SECOND);
        assert_eq!(limiter.charge(now, 2, 0), now + 7 * SECOND);
    }
}
