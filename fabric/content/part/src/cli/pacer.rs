//! Lets the threads of a command wait for the end of a rate limit, as their [`Pause`] decides, and says so on standard error.

use std::time::{Duration, Instant};

use fabric_web::rate_limit::RateLimit;
use indicatif::{HumanDuration, ProgressBar};
use node_part::BoxError;
use node_part::terminal::{Escaped, say_error};
use parking_lot::{Condvar, Mutex};

use super::pause::{Pause, Permit, Verdict, Wait};

/// Shorter pauses get only one message in this time.
const MESSAGE_INTERVAL: Duration = Duration::from_secs(10);

/// The error of an attempt that has met a rate limit.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub(super) struct Limited {
    pub(super) reason: String,
    /// The pause that the origin has asked for.
    pub(super) pause: Option<Duration>,
}

impl From<RateLimit> for Limited {
    fn from(limit: RateLimit) -> Self {
        Self { reason: limit.to_string(), pause: limit.pause }
    }
}

/// The error of all attempts after the command has given up.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Stopped(String);

/// All requests of a command for one origin pass here: those for lists, and the orders for files.
pub(super) struct Pacer {
    state: Mutex<State>,
    has_changed: Condvar,
    timeout: Duration,
    /// Messages appear above this bar.
    bar: ProgressBar,
}

struct State {
    pause: Pause,
    stopped: Option<Stopped>,
    last_message: Option<Instant>,
}

impl Pacer {
    /// The command gives up after refusals without a success for `timeout`.
    pub(super) fn new(timeout: Duration, bar: ProgressBar) -> Self {
        let state = State { pause: Pause::new(timeout), stopped: None, last_message: None };
        Self { state: Mutex::new(state), has_changed: Condvar::new(), timeout, bar }
    }

    /// Calls `attempt` until it does not fail with [`Limited`].
    ///
    /// `attempt` must get its credentials anew, because they may expire during a pause. It must not call this function, because it may
    /// hold the only permit.
    pub(super) fn run<T>(&self, mut attempt: impl FnMut() -> Result<T, BoxError>) -> Result<T, BoxError> {
        loop {
            let permit = self.wait_for_permit()?;
            let result = attempt();
            let Some(limited) = result.as_ref().err().and_then(|error| error.downcast_ref()) else {
                self.state.lock().pause.note_answer(permit);
                self.has_changed.notify_all();
                return result;
            };
            self.note_refusal(permit, limited);
            self.has_changed.notify_all();
        }
    }

    /// Notes that an attempt has got further than those before it.
    pub(super) fn note_progress(&self) {
        self.state.lock().pause.note_progress();
    }

    /// Lets all attempts that have not begun fail with `reason`.
    pub(super) fn stop(&self, reason: String) {
        self.state.lock().stopped.get_or_insert(Stopped(reason));
        self.has_changed.notify_all();
    }

    fn wait_for_permit(&self) -> Result<Permit, Stopped> {
        let mut state = self.state.lock();
        loop {
            if let Some(stopped) = &state.stopped {
                return Err(stopped.clone());
            }
            match state.pause.admit(Instant::now()) {
                Ok(permit) => return Ok(permit),
                Err(Wait::Until(end)) => _ = self.has_changed.wait_until(&mut state, end),
                Err(Wait::ForResponse) => self.has_changed.wait(&mut state),
            }
        }
    }

    fn note_refusal(&self, permit: Permit, limited: &Limited) {
        let mut state = self.state.lock();
        let now = Instant::now();
        let is_message_due = state.last_message.is_none_or(|last| now - last >= MESSAGE_INTERVAL);
        match state.pause.note_refusal(permit, limited.pause, now) {
            Verdict::Pause(pause) if is_message_due || pause >= MESSAGE_INTERVAL => {
                state.last_message = Some(now);
                let seconds = pause.as_secs_f64().ceil();
                let reason = Escaped(&limited.reason);
                self.bar.suspend(|| {
                    say_error(format_args!("waiting {seconds} s for the end of a rate limit: {reason}"));
                });
            }
            Verdict::Pause(_) | Verdict::AlreadyPaused => {}
            Verdict::TimedOut => {
                state.stopped.get_or_insert(Stopped(format!(
                    "a rate limit has let no request pass for {}: {limited}; raise the quota at the origin, or repeat the command later",
                    HumanDuration(self.timeout)
                )));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refuse() -> Result<(), BoxError> {
        Err(Limited { reason: "slow down".to_owned(), pause: Some(Duration::from_secs(3000)) }.into())
    }

    #[test]
    fn all_attempts_fail_after_the_timeout() {
        let pacer = Pacer::new(Duration::ZERO, ProgressBar::hidden());
        let error = pacer.run(refuse).unwrap_err().to_string();
        assert!(error.starts_with("a rate limit has let no request pass") && error.contains("slow down"));
        assert_eq!(pacer.run(|| Ok(())).unwrap_err().to_string(), error);
    }

    #[test]
    fn a_stop_ends_a_pause() {
        let pacer = Pacer::new(Duration::from_secs(3600), ProgressBar::hidden());
        let (refused, is_refused) = std::sync::mpsc::channel();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| pacer.run(|| refuse().inspect_err(|_| _ = refused.send(()))));
            is_refused.recv().unwrap();
            pacer.stop("the node is gone".to_owned());
            assert_eq!(waiting.join().unwrap().unwrap_err().to_string(), "the node is gone");
        });
    }
}
