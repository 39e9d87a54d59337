//! The wall clock, for the freshness lifetimes of responses and the expiry of tokens. Timeouts use tokio's monotonic clock instead.

use std::time::{Instant, SystemTime};

/// A function that returns the wall-clock time. The simulation tests supply their own.
#[derive(Clone, Copy)]
pub(crate) struct WallClock(pub(super) fn() -> SystemTime);

impl WallClock {
    pub(crate) const SYSTEM: Self = Self(SystemTime::now);

    pub(super) fn now(self) -> SystemTime {
        self.0()
    }
}

/// Returns tokio's monotonic time as a standard [`Instant`], to pass to sans-io code that never reads a clock itself.
pub(super) fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}
