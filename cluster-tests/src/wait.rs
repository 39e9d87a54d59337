//! Waiting for a condition, with a deadline.

use crate::RackError;
use std::thread;
use std::time::{Duration, Instant};

/// The deadline for anything that is expected to happen. It only ends a test that has failed, so it is far longer than a busy machine needs.
pub const DEADLINE: Duration = Duration::from_secs(30);

/// The longest pause between two polls, unless the caller chooses another.
pub const MAX_PAUSE: Duration = Duration::from_millis(20);

/// Polls `condition` until it gives a value, at first every millisecond, then every 20.
///
/// # Errors
/// [`RackError::Timeout`] naming `what` after `within`.
pub fn until<T>(
    what: impl Into<String>,
    within: Duration,
    condition: impl FnMut() -> Option<T>,
) -> Result<T, RackError> {
    let started = Instant::now();
    poll(what, within, MAX_PAUSE, |_| started.elapsed(), condition)
}

/// Like [`until`], but only the pauses count toward the deadline, and they grow to `max_pause`. A slow `condition`, or a
/// virtual machine that stands still, does not use up the time.
///
/// # Errors
/// [`RackError::Timeout`] naming `what` once the pauses add up to `within`.
pub fn until_counting_pauses<T>(
    what: impl Into<String>,
    within: Duration,
    max_pause: Duration,
    condition: impl FnMut() -> Option<T>,
) -> Result<T, RackError> {
    poll(what, within, max_pause, |slept| slept, condition)
}

/// The loop of all waits. `waited` takes the sum of the pauses, and returns the time that counts toward `within`.
fn poll<T>(
    what: impl Into<String>,
    within: Duration,
    max_pause: Duration,
    waited: impl Fn(Duration) -> Duration,
    mut condition: impl FnMut() -> Option<T>,
) -> Result<T, RackError> {
    let mut slept = Duration::ZERO;
    let mut pause = Duration::from_millis(1);
    loop {
        if let Some(value) = condition() {
            return Ok(value);
        }
        if waited(slept) >= within {
            return Err(RackError::Timeout { what: what.into(), waited: within, detail: String::new() });
        }
        thread::sleep(pause);
        slept += pause;
        pause = (pause * 2).min(max_pause);
    }
}

/// Polls until `condition` is true.
///
/// # Errors
/// [`RackError::Timeout`] naming `what` after `within`.
pub fn until_true(
    what: impl Into<String>,
    within: Duration,
    mut condition: impl FnMut() -> bool,
) -> Result<(), RackError> {
    until(what, within, || condition().then_some(()))
}
