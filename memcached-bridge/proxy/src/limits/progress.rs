//! Detects stalled clients, including those that keep a connection alive by moving a byte now and then.

use std::time::Duration;

use fabric_dataplane::time::Nanos;

/// The number of bytes that a client must send or read to count as making progress.
pub const ENOUGH_BYTES: usize = 64 * 1024;
/// How long a new client may take to send its first request before it is closed, if the node is shutting down.
pub const FIRST_REQUEST: Duration = Duration::from_millis(100);

/// The last time at which a client made progress: it completed a request, or sent or read [`ENOUGH_BYTES`].
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    since: Nanos,
    moved: usize,
}

impl Progress {
    /// Starts the timer at `now`.
    pub fn new(now: Nanos) -> Self {
        Self { since: now, moved: 0 }
    }

    /// Counts `bytes` that the client has sent or read, and restarts the timer once they add up to `ENOUGH_BYTES`.
    pub fn moved(&mut self, bytes: usize, now: Nanos) {
        self.moved += bytes;
        if self.moved >= ENOUGH_BYTES {
            *self = Self::new(now);
        }
    }

    /// Returns the time since the client last made progress.
    pub fn age(&self, now: Nanos) -> Duration {
        now.since(self.since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_bytes_are_no_progress_but_many_are() {
        let at = |seconds: u64| Nanos(seconds * 1_000_000_000);
        let mut progress = Progress::new(at(1));
        for second in 1..60 {
            progress.moved(1, at(second));
        }
        assert_eq!(progress.age(at(61)), Duration::from_secs(60));
        progress.moved(ENOUGH_BYTES, at(61));
        assert_eq!(progress.age(at(62)), Duration::from_secs(1));
    }
}
