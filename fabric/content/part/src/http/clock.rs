//! The time of day, for lifetimes and for the expiry of tokens. All timeouts use tokio's clock instead.

use std::time::{Instant, SystemTime};

/// The source of the time of day.
#[derive(Clone, Copy)]
pub(crate) struct WallClock(pub(super) fn() -> SystemTime);

impl WallClock {
    pub(crate) const SYSTEM: Self = Self(SystemTime::now);

    pub(super) fn now(self) -> SystemTime {
        self.0()
    }
}

/// Returns the time on tokio's clock, for code that has no clock of its own.
pub(super) fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}
