//! Time in which a thread did not look at its connections. It does not count against a server.
//!
//! A thread that was paused or starved finds deadlines passed, although replies wait in its sockets, or its requests have not left. It notices
//! that by a late tick. Each wait for a server leaves out its longest stall, and no others. So a thread whose ticks are all late needs only
//! one more tick to find a server that hangs.

use std::time::Duration;

use fabric_dataplane::time::Nanos;

/// The interval from when a tick was due until it came. It is empty for a tick that came in time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stall {
    pub(crate) from: Nanos,
    pub(crate) until: Nanos,
}

impl Stall {
    /// Returns the length of its part after `start`.
    pub(crate) fn after(self, start: Nanos) -> Duration {
        self.until.since(self.from.max(start))
    }
}
