//! Decides when a command may send requests to an origin that limits their rate. It has no I/O and no clock.
//!
//! Each request needs a [`Permit`] from [`Pause::admit`], and returns it with [`Pause::note_answer`] or [`Pause::note_refusal`].
//! A refusal stops all requests. After the pause, one request probes the origin, and each answer admits two more, as in TCP's slow
//! start. So a small quota is not met with a burst.

use std::time::{Duration, Instant};

/// The first pause if the origin names none. It doubles with each probe that is refused.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
/// The longest pause if the origin names none.
const MAX_BACKOFF: Duration = Duration::from_secs(30);

pub(super) struct Pause {
    /// How long refusals may last without a success.
    timeout: Duration,
    /// The end of the timeout, which begins with the first refusal after a success.
    deadline: Option<Instant>,
    /// The end of the last pause.
    until: Option<Instant>,
    backoff: Duration,
    /// The number of pauses so far.
    round: u64,
    /// The number of requests that may begin once the pause has ended.
    credit: u64,
}

/// The right to send one request.
pub(super) struct Permit {
    round: u64,
}

#[derive(Debug, PartialEq)]
pub(super) enum Wait {
    Until(Instant),
    /// Enough requests are under way.
    ForResponse,
}

/// The consequence of a refusal.
#[derive(Debug, PartialEq)]
pub(super) enum Verdict {
    /// A pause of this length begins.
    Pause(Duration),
    /// The request was under way when an earlier refusal began a pause.
    AlreadyPaused,
    TimedOut,
}

impl Pause {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { timeout, deadline: None, until: None, backoff: MIN_BACKOFF, round: 0, credit: u64::MAX }
    }

    pub(super) fn admit(&mut self, now: Instant) -> Result<Permit, Wait> {
        if let Some(until) = self.until.filter(|until| now < *until) {
            return Err(Wait::Until(until));
        }
        self.credit = self.credit.checked_sub(1).ok_or(Wait::ForResponse)?;
        Ok(Permit { round: self.round })
    }

    /// Notes a request that has met no rate limit. If it was sent before the last pause, it does not show that the limit has ended.
    pub(super) fn note_answer(&mut self, permit: Permit) {
        self.note_progress();
        if permit.round == self.round {
            self.credit = self.credit.saturating_add(2);
            self.backoff = MIN_BACKOFF;
        }
    }

    /// Restarts the timeout. A file that needs more than one quota gets further with each try, although each ends with a refusal.
    pub(super) fn note_progress(&mut self) {
        self.deadline = None;
    }

    /// Notes a rate limit, with the pause that the origin has `asked` for.
    pub(super) fn note_refusal(&mut self, permit: Permit, asked: Option<Duration>, now: Instant) -> Verdict {
        let deadline = *self.deadline.get_or_insert(now + self.timeout);
        if now >= deadline {
            return Verdict::TimedOut;
        }
        // A pause that would use up the whole timeout may be a mistake, which only probes can show.
        let asked = asked.filter(|asked| !asked.is_zero() && *asked < self.timeout);
        let is_new = permit.round == self.round;
        let mut backoff = Duration::ZERO;
        if is_new {
            self.round += 1;
            self.credit = 1;
            backoff = self.backoff;
            self.backoff = MAX_BACKOFF.min(2 * backoff);
        }
        let end = deadline.min(now + asked.unwrap_or(backoff));
        // Each node may have its own quota, so the longest pause counts.
        let is_later = self.until.is_none_or(|until| end > until + MIN_BACKOFF);
        self.until = self.until.max(Some(end));
        if is_new || (is_later && end > now) { Verdict::Pause(end - now) } else { Verdict::AlreadyPaused }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::iter;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[derive(Debug)]
    struct Run {
        fetched: u64,
        refusals: u64,
        took_s: u64,
    }

    /// Fetches `files`, 32 at a time, from an origin that allows `quota` requests in each window of 300 s. `hint` returns the pause that
    /// the origin names for the rest of a window.
    fn run(files: u64, quota: u64, hint: impl Fn(u64) -> Option<Duration>) -> Run {
        let start = Instant::now();
        let mut now = start;
        let mut pause = Pause::new(HOUR);
        let mut run = Run { fetched: 0, refusals: 0, took_s: 0 };
        let mut sent = VecDeque::new();
        let mut windows = Vec::new();
        while run.fetched < files {
            let free = (files - run.fetched).min(32) as usize - sent.len();
            sent.extend(iter::from_fn(|| pause.admit(now).ok()).take(free));
            let Some(permit) = sent.pop_front() else {
                let Err(Wait::Until(until)) = pause.admit(now) else { panic!("the job hangs") };
                now = until;
                continue;
            };
            run.took_s = (now - start).as_secs();
            let window = (run.took_s / 300) as usize;
            windows.resize(window + 1, 0);
            windows[window] += 1;
            if windows[window] <= quota {
                run.fetched += 1;
                pause.note_answer(permit);
                continue;
            }
            run.refusals += 1;
            if pause.note_refusal(permit, hint(300 - run.took_s % 300), now) == Verdict::TimedOut {
                break;
            }
        }
        run
    }

    #[test]
    fn a_job_waits_as_long_as_the_origin_asks_also_for_hours() {
        let run = run(3000, 100, |rest| Some(seconds(rest)));
        assert_eq!((run.fetched, run.refusals, run.took_s), (3000, 29 * 32, 29 * 300));
    }

    #[test]
    fn a_job_probes_if_the_pause_is_missing_or_absurd() {
        for hint in [None, Some(Duration::ZERO), Some(HOUR), Some(Duration::MAX)] {
            let run = run(200, 100, |_| hint);
            // The pauses are 1, 2, 4, 8 and 16 s, and nine times 30 s.
            assert_eq!((run.fetched, run.refusals, run.took_s), (200, 32 + 13, 301), "{hint:?}");
        }
    }

    #[test]
    fn a_small_quota_is_not_met_with_a_burst() {
        let run = run(1000, 2, |rest| Some(seconds(rest)));
        assert!(run.fetched == 1000 && run.refusals <= 32 + 500 * 3, "{run:?}");
    }

    #[test]
    fn a_job_ends_after_an_hour_without_a_success() {
        for hint in [None, Some(seconds(1000)), Some(Duration::MAX)] {
            let run = run(100, 0, |_| hint);
            assert!(run.took_s == 3600 && run.refusals < 160, "{run:?}");
        }
    }

    #[test]
    fn responses_to_earlier_requests_may_extend_a_pause_but_do_not_end_it() {
        let now = Instant::now();
        let mut pause = Pause::new(HOUR);
        let [first, second, third, fourth] = [(); 4].map(|()| pause.admit(now).unwrap());
        assert_eq!(pause.note_refusal(first, Some(seconds(10)), now), Verdict::Pause(seconds(10)));
        assert_eq!(pause.note_refusal(second, Some(seconds(60)), now), Verdict::Pause(seconds(60)));
        assert_eq!(pause.note_refusal(third, Some(seconds(5)), now), Verdict::AlreadyPaused);
        pause.note_answer(fourth);
        let end = now + seconds(60);
        assert_eq!(pause.admit(now).err(), Some(Wait::Until(end)));
        assert_eq!([(); 2].map(|()| pause.admit(end).err()), [None, Some(Wait::ForResponse)]);
    }

    #[test]
    fn progress_within_a_file_restarts_the_timeout() {
        let mut now = Instant::now();
        let mut pause = Pause::new(HOUR);
        for _ in 0..20 {
            let permit = pause.admit(now).unwrap();
            pause.note_progress();
            assert_eq!(pause.note_refusal(permit, Some(seconds(300)), now), Verdict::Pause(seconds(300)));
            now += seconds(300);
        }
    }
}
