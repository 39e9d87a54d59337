//! Stalls of the thread itself, in which it did not serve its connections. They do not count towards a server's timeout.
//!
//! After a thread was paused or starved, timeouts seem to have expired, although replies wait in its sockets or its requests were never sent.
//! A late tick reveals such a stall. A timeout is extended by the longest stall during the wait, not by their sum. So a thread whose ticks
//! are all late still detects a hung server, one tick later.

use std::time::Duration;

use fabric_dataplane::time::Nanos;

/// A period in which the proxy's thread was not running. It lasts from the due time of a timer tick to its arrival, so it is empty for a punctual tick.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stall {
    pub(crate) from: Nanos,
    pub(crate) until: Nanos,
}

impl Stall {
    /// Returns the length of the part of the stall that lies after `start`.
    pub(crate) fn after(self, start: Nanos) -> Duration {
        self.until.since(self.from.max(start))
    }
}
