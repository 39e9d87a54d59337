//! The requests and hot keys that a worker or thread shows in the status.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError, TryLockError};

use super::{HotKey, HotTable, Hottest};
use crate::hashing::MemberIndex;

/// Hot keys that a worker or thread shows. These are more than people see, since the hottest keys of all workers together need not be
/// among the first of each.
pub const SHOWN_HOT_KEYS: usize = 64;

/// What one worker shows of a pool besides its counters.
#[derive(Debug)]
pub struct WorkerStatus {
    server_requests: Box<[AtomicU64]>,
    cache_entries: AtomicU64,
    cache_bytes: AtomicU64,
    hottest: Mutex<Hottest>,
}

/// Buckets of the hot table that one publication walks for the hottest keys.
const WALKED_BUCKETS: usize = 64;

impl WorkerStatus {
    /// Returns the status for a pool of so many servers.
    pub fn new(servers: usize) -> Self {
        Self {
            server_requests: (0..servers).map(|_| AtomicU64::new(0)).collect(),
            cache_entries: AtomicU64::new(0),
            cache_bytes: AtomicU64::new(0),
            hottest: Mutex::new(Hottest::new(SHOWN_HOT_KEYS)),
        }
    }

    /// Requests redirected to each server, by index.
    pub fn server_requests(&self) -> impl Iterator<Item = u64> + '_ {
        self.server_requests.iter().map(|requests| requests.load(Ordering::Relaxed))
    }

    /// Entries in the hot table, and the bytes their records take.
    pub fn cache(&self) -> (u64, u64) {
        (self.cache_entries.load(Ordering::Relaxed), self.cache_bytes.load(Ordering::Relaxed))
    }

    /// The keys answered most often, hottest first.
    pub fn hot_keys(&self) -> Vec<HotKey> {
        self.hottest.lock().unwrap_or_else(PoisonError::into_inner).sorted().to_vec()
    }

    /// One worker alone counts here, so a load and a store do.
    #[inline]
    pub fn count_request(&self, server: MemberIndex) {
        let requests = &self.server_requests[usize::from(server.0)];
        requests.store(requests.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }

    /// Publishes the table's size, and goes on with the walk for its hottest keys.
    pub fn publish_cache(&self, table: &HotTable, walk: &mut Hottest) {
        self.cache_entries.store(table.len() as u64, Ordering::Relaxed);
        self.cache_bytes.store(table.bytes() as u64, Ordering::Relaxed);
        if !table.hottest(walk, WALKED_BUCKETS) {
            return;
        }
        // A reader that holds the lock just now gets the next list; the worker never waits for it.
        let mut shown = match self.hottest.try_lock() {
            Ok(shown) => shown,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            Err(TryLockError::WouldBlock) => return,
        };
        std::mem::swap(&mut *shown, walk);
        drop(shown);
        walk.restart();
    }
}
