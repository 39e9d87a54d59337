//! The requests and hot keys that a worker or thread shows in the status.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError, TryLockError};

use super::top::PUBLISHED_KEYS;
use super::{HotKey, HotTable};
use crate::hashing::MemberIndex;

/// What one worker shows of a pool besides its counters.
#[derive(Debug)]
pub struct WorkerStatus {
    server_requests: Box<[AtomicU64]>,
    cache_entries: AtomicU64,
    cache_bytes: AtomicU64,
    hot_keys: Mutex<Vec<HotKey>>,
    /// The bits of an `f64`.
    reads_per_second: AtomicU64,
}

impl WorkerStatus {
    /// Returns the status for a pool of so many servers.
    pub fn new(servers: usize) -> Self {
        Self {
            server_requests: (0..servers).map(|_| AtomicU64::new(0)).collect(),
            cache_entries: AtomicU64::new(0),
            cache_bytes: AtomicU64::new(0),
            hot_keys: Mutex::new(Vec::with_capacity(PUBLISHED_KEYS)),
            reads_per_second: AtomicU64::new(0),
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

    /// Returns the keys that were read most lately, in any order. [`HotKey::merge`] puts those of all threads together.
    pub fn hot_keys(&self) -> Vec<HotKey> {
        self.hot_keys.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the rate of the reads of all keys, in the period of [`hot_keys`](Self::hot_keys).
    pub fn reads_per_second(&self) -> f64 {
        f64::from_bits(self.reads_per_second.load(Ordering::Relaxed))
    }

    pub(super) fn publish_reads_per_second(&self, rate: f64) {
        self.reads_per_second.store(rate.to_bits(), Ordering::Relaxed);
    }

    /// One worker alone counts here, so a load and a store do.
    #[inline]
    pub fn count_request(&self, server: MemberIndex) {
        let requests = &self.server_requests[usize::from(server.0)];
        requests.store(requests.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }

    /// Publishes the table's size.
    pub fn publish_cache(&self, table: &HotTable) {
        self.cache_entries.store(table.len() as u64, Ordering::Relaxed);
        self.cache_bytes.store(table.bytes() as u64, Ordering::Relaxed);
    }

    /// Returns the list of hot keys, or `None` while a reader holds it. A worker must not wait.
    pub(super) fn try_lock_hot_keys(&self) -> Option<MutexGuard<'_, Vec<HotKey>>> {
        match self.hot_keys.try_lock() {
            Ok(keys) => Some(keys),
            Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }
}
