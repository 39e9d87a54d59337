//! Notices an origin that accepts requests and answers none. Its clients may wait for minutes before any of them fails.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

/// The time between two calls of [`HangWatch::check`].
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// An origin hangs after so many checks in a row at which requests wait, without a response between them.
const MAX_SILENT_CHECKS: u32 = 4;

/// Counts the requests that wait for one origin. A request reads no clock for that.
#[derive(Default)]
pub(crate) struct HangWatch {
    waiting: AtomicU64,
    silent_checks: AtomicU32,
}

/// A request that waits for its response, until this is dropped.
pub(super) struct Waiting<'a>(&'a HangWatch);

impl HangWatch {
    pub(super) fn wait(&self) -> Waiting<'_> {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        Waiting(self)
    }

    /// Notes a response, whatever its status.
    pub(super) fn note_response(&self) {
        // All threads would contend for a store.
        if self.silent_checks.load(Ordering::Relaxed) > 0 {
            self.silent_checks.store(0, Ordering::Relaxed);
        }
    }

    /// Returns for how long requests have got no response, if the origin hangs.
    pub(crate) fn check(&self) -> Option<Duration> {
        if self.waiting.load(Ordering::Relaxed) == 0 {
            self.silent_checks.store(0, Ordering::Relaxed);
            return None;
        }
        let earlier_checks = self.silent_checks.fetch_add(1, Ordering::Relaxed);
        (earlier_checks >= MAX_SILENT_CHECKS - 1).then(|| CHECK_INTERVAL * earlier_checks)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}
