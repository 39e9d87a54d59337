//! The clock that all parts of a node share.

use std::sync::LazyLock;
use std::time::Instant;

use fabric_dataplane::time::Nanos;

/// Time since the node started. The packet path and pools over TCP use the same clock, because they share notes about writes.
#[derive(Clone, Copy, Debug)]
pub enum Clock {
    /// The kernel's clock.
    Kernel(Instant),
    /// The processor's time stamp counter, which workers read without a system call.
    #[cfg(feature = "dpdk")]
    Dpdk(fabric_dpdk::Clock),
}

impl Clock {
    /// Returns the kernel's clock. It starts at the first call, so all callers can compare their times.
    pub fn kernel() -> Self {
        static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
        Self::Kernel(*ORIGIN)
    }

    /// Returns the time now.
    #[inline]
    pub fn now(&self) -> Nanos {
        match self {
            Self::Kernel(origin) => Nanos(u64::try_from(origin.elapsed().as_nanos()).unwrap_or(u64::MAX)),
            #[cfg(feature = "dpdk")]
            Self::Dpdk(clock) => clock.now(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_taken_later_does_not_lag() {
        let first = Clock::kernel();
        while first.now() < Nanos(5_000_000) {}
        let before = first.now();
        assert!(Clock::kernel().now() >= before);
    }
}
