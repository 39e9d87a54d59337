//! CPU time without the idle load. A node's timers also run while it waits for a slow client or a distant origin.

use std::time::{Duration, Instant};
use std::{io, thread};

use cluster_tests::{RackError, wait};

use crate::ground::Cache;
use crate::reader::{self, Measured};

/// The length of the idle interval. It covers several periods of a node's timers.
const INTERVAL: Duration = Duration::from_secs(2);
/// A cache writes and publishes a file within this time after its response.
const DEFERRED_WORK: Duration = Duration::from_millis(500);
/// A cache that uses less than this share of a core has finished its background work.
const QUIET_LOAD: f64 = 0.1;
/// Maximum time for the background work after a cache was filled.
const QUIET_TIMEOUT: Duration = Duration::from_secs(300);

/// A cache with a known idle load.
pub(crate) struct Meter<'a> {
    cache: &'a Cache,
    /// CPU seconds in each idle second.
    pub(crate) idle_load: f64,
}

impl<'a> Meter<'a> {
    /// Measures the idle load of all caches in one interval.
    pub(crate) fn calibrate(caches: impl IntoIterator<Item = &'a Cache>) -> Vec<Self> {
        thread::sleep(DEFERRED_WORK);
        let before: Vec<_> = caches.into_iter().map(|cache| (cache, cache.cpu_s())).collect();
        let begun = Instant::now();
        thread::sleep(INTERVAL);
        let seconds = begun.elapsed().as_secs_f64();
        let meter =
            |(cache, cpu_s): (&'a Cache, f64)| Self { cache, idle_load: (cache.cpu_s() - cpu_s) / seconds };
        before.into_iter().map(meter).collect()
    }

    /// Subtracts the idle load from a measurement.
    pub(crate) fn net(&self, measured: Measured) -> Measured {
        Measured { cpu_s: (measured.cpu_s - self.idle_load * measured.seconds).max(0.0), ..measured }
    }

    /// Measures one client whose requests leave no work behind. `read` returns the bytes read.
    pub(crate) fn reads(&self, read: impl Fn() -> io::Result<u64> + Sync) -> io::Result<Measured> {
        Ok(self.net(reader::measure([self.cache], 1, |_| read())?))
    }

    /// Measures one client whose requests change the cache. The CPU time includes the deferred work, and the seconds do not.
    pub(crate) fn writes(&self, read: impl Fn() -> io::Result<u64> + Sync) -> io::Result<Measured> {
        let before = self.cache.cpu_s();
        let begun = Instant::now();
        let bytes = read()?;
        let seconds = begun.elapsed().as_secs_f64();
        thread::sleep(DEFERRED_WORK);
        let cpu_s = self.cache.cpu_s() - before;
        let whole = self.net(Measured { bytes, seconds: begun.elapsed().as_secs_f64(), cpu_s });
        Ok(Measured { seconds, ..whole })
    }
}

/// Waits until a cache has finished its writes and compactions.
pub(crate) fn wait_quiet(cache: &Cache) -> Result<(), RackError> {
    wait::until_true("the end of the cache's background work", QUIET_TIMEOUT, || {
        let before = cache.cpu_s();
        thread::sleep(DEFERRED_WORK);
        cache.cpu_s() - before < QUIET_LOAD * DEFERRED_WORK.as_secs_f64()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_idle_load_of_the_same_duration_is_subtracted() {
        let cache = Cache { address: ([127, 0, 0, 1], 0).into(), processes: Vec::new() };
        let meter = Meter { cache: &cache, idle_load: 0.25 };
        let net = |cpu_s| meter.net(Measured { bytes: 1, seconds: 2.0, cpu_s }).cpu_s;
        assert_eq!(net(2.0), 1.5);
        assert_eq!(net(0.25), 0.0);
    }
}
