//! Tells a lasting loss of frames in a port's receive queue from a single burst, which only the counter shows.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Losses that are older than this are forgotten.
const WINDOW: Duration = Duration::from_secs(60);
/// Losses that follow each other within this time count as one.
const RESOLUTION: Duration = Duration::from_secs(1);
/// Minimum number of losses in the [`WINDOW`] that make a fault.
const LASTING_LOSSES: usize = 10;

/// The recent losses of one port.
#[derive(Clone, Default)]
pub(crate) struct Losses {
    /// The port's counter `rx_missed` at the last check.
    missed: u64,
    /// The times at which the counter has grown, oldest first.
    times: VecDeque<Instant>,
}

impl Losses {
    /// Records the port's counter `rx_missed`. Returns `true` if the port keeps losing frames.
    pub(crate) fn check(&mut self, missed: u64, now: Instant) -> bool {
        self.times.retain(|time| now < *time + WINDOW);
        if missed > self.missed && self.times.back().is_none_or(|last| now >= *last + RESOLUTION) {
            self.times.push_back(now);
        }
        self.missed = missed;
        self.times.len() >= LASTING_LOSSES
    }
}

/// Returns the fault of a port that keeps losing frames, with its remedy.
pub(crate) fn fault(port: &str, is_beside_kernel: bool) -> String {
    let remedy = if is_beside_kernel {
        "keep other programs off the worker's core, or send less through filters and VIPs"
    } else {
        "keep other programs off the workers' cores, or add `cores` in [dataplane]"
    };
    format!("port `{port}` keeps losing frames, because its receive queue is full; {remedy}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a port twice a second for three minutes. Returns the first and the last second with a fault.
    fn faulty_seconds(is_losing: impl Fn(u64) -> bool) -> Option<(u64, u64)> {
        let start = Instant::now();
        let mut losses = Losses::default();
        let mut missed = 0;
        let mut faulty = Vec::new();
        for round in 0..360 {
            let second = round / 2;
            if is_losing(second) {
                missed += 5000;
            }
            if losses.check(missed, start + Duration::from_millis(500 * round)) {
                faulty.push(second);
            }
        }
        Some((*faulty.first()?, *faulty.last()?))
    }

    #[test]
    fn short_or_rare_losses_are_no_fault() {
        assert_eq!(faulty_seconds(|_| false), None);
        assert_eq!(faulty_seconds(|second| second < 9), None);
        assert_eq!(faulty_seconds(|second| second % 10 == 0), None);
    }

    #[test]
    fn a_lasting_loss_is_a_fault_that_ends_by_itself() {
        assert_eq!(faulty_seconds(|second| second < 30), Some((9, 79)));
        assert_eq!(faulty_seconds(|second| second % 5 == 0), Some((45, 179)));
    }
}
