//! What the workers of an embedded pool share.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fabric_dataplane::allowlist::Allowlist;
use fabric_dataplane::counters::CounterSet;
use fabric_dataplane::time::Nanos;
use memcached_server::session::Server;
use memcached_server::store::Now;

use super::counters::EmbeddedCounters;
use super::pool::EmbeddedPool;

/// An embedded pool as its workers share it.
#[derive(Debug)]
pub struct EmbeddedState {
    pool: EmbeddedPool,
    allowed: Allowlist,
    server: Arc<Server>,
    /// Nanoseconds from the Unix epoch to the workers' time 0.
    unix_at_zero: AtomicU64,
    counters: CounterSet,
}

impl EmbeddedState {
    /// The shared state of `pool` for `workers` workers, which answer for `server`. All shells of a server must go by the
    /// same monotonic clock.
    pub fn new(pool: EmbeddedPool, server: Arc<Server>, workers: u16) -> Arc<Self> {
        Arc::new(Self {
            allowed: Allowlist::new(&pool.clients),
            server,
            unix_at_zero: AtomicU64::new(0),
            counters: CounterSet::new::<EmbeddedCounters>("pool", Some(&pool.name), workers.into()),
            pool,
        })
    }

    /// The pool's configuration.
    pub fn pool(&self) -> &EmbeddedPool {
        &self.pool
    }

    /// The counters of all workers.
    pub fn counters(&self) -> &CounterSet {
        &self.counters
    }

    /// Says that at `now` the calendar shows `unix`, the time since the Unix epoch. A worker has no calendar: whoever has
    /// one says so before the first packet, and again now and then, as calendars are set.
    pub fn set_calendar(&self, now: Nanos, unix: Duration) {
        let zero = unix.saturating_sub(Duration::from_nanos(now.0));
        self.unix_at_zero.store(u64::try_from(zero.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(super) fn server(&self) -> &Arc<Server> {
        &self.server
    }

    pub(super) fn time(&self, at: Nanos) -> Now {
        let unix = self.unix_at_zero.load(Ordering::Relaxed).saturating_add(at.0) / 1_000_000_000;
        Now { at, unix }
    }

    pub(super) fn allows(&self, client: u32) -> bool {
        self.allowed.allows(client)
    }
}
