//! The mappings of full chunks.
//!
//! A new mapping costs more CPU time than receiving the chunk, because the kernel clears its pages. So the mapping of an evicted chunk
//! serves the next one, and a thread prepares new ones while the cache grows.
//!
//! With many readers, the number of chunks in flight rises and falls all the time. So a busy node keeps the mappings that come back,
//! in the part of its buffer budget that nothing has reserved. The same thread unmaps those that stay unused.

use std::sync::{Once, OnceLock};
use std::time::{Duration, Instant};
use std::{io, thread};

use node_budget::{Budget, Priority, limit};
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::POOLED_LEN;
use super::arena::Mapping;

/// A thread prepares mappings while the pool has fewer than these.
const MIN_SPARE: usize = 4;
/// Mappings that the pool keeps even if the node is idle, or its budget is used up.
const IDLE_SPARE: usize = 8;
/// Maximum memory of the pool. Under a memory limit, it is at most a sixteenth of that limit.
const MAX_BYTES: u64 = 256 << 20;
/// A mapping is unmapped once it has stayed in the pool for this time.
const IDLE_TIME: Duration = Duration::from_secs(5);
/// The interval at which the thread trims a pool with more than [`IDLE_SPARE`] mappings.
const TRIM_INTERVAL: Duration = Duration::from_secs(1);

static POOL: Mutex<Pool> = Mutex::new(Pool { spare: Spare(Vec::new()), is_trimmed: false });
static WAKES_THREAD: Condvar = Condvar::new();
static BUDGET: OnceLock<Budget> = OnceLock::new();

struct Pool {
    spare: Spare<Mapping>,
    /// Whether the thread wakes by itself to trim the pool.
    is_trimmed: bool,
}

/// Spare mappings with the times of their return, the oldest first.
struct Spare<T>(Vec<(Instant, T)>);

impl<T> Spare<T> {
    fn len(&self) -> usize {
        self.0.len()
    }

    fn push(&mut self, mapping: T, now: Instant) {
        self.0.push((now, mapping));
    }

    /// Returns the mapping that came back last, so that the surplus ones grow old.
    fn pop(&mut self) -> Option<T> {
        self.0.pop().map(|(_, mapping)| mapping)
    }

    /// Removes and returns the mappings that have stayed unused, or exceed `capacity`. [`IDLE_SPARE`] mappings always remain.
    fn trim(&mut self, now: Instant, capacity: usize) -> Vec<T> {
        let unused = self.0.partition_point(|(returned, _)| now.duration_since(*returned) >= IDLE_TIME);
        let kept = (self.len() - unused).min(capacity).max(IDLE_SPARE);
        let surplus = self.len().saturating_sub(kept);
        self.0.drain(..surplus).map(|(_, mapping)| mapping).collect()
    }
}

/// Lets the pool of this process use the memory that is free in `budget`. Only the first call has an effect.
pub fn share_budget(budget: &Budget) {
    _ = BUDGET.set(budget.clone());
}

/// Returns the number of mappings that the pool may have now.
fn capacity() -> usize {
    let free = BUDGET.get().map_or(0, |budget| budget.available(Priority::Request));
    let max_len = limit::capped(MAX_BYTES, 16) as usize / POOLED_LEN;
    max_len.min(IDLE_SPARE + free as usize / POOLED_LEN)
}

/// Takes a mapping from the pool, or makes one.
pub(super) fn take() -> io::Result<Mapping> {
    static THREAD: Once = Once::new();
    // Without the thread, each caller prepares its own mapping.
    THREAD.call_once(|| _ = thread::Builder::new().name("store-pages".to_owned()).spawn(maintain));
    let mut pool = POOL.lock();
    let mapping = pool.spare.pop();
    if pool.spare.len() < MIN_SPARE {
        WAKES_THREAD.notify_one();
    }
    drop(pool);
    mapping.map_or_else(Mapping::new, Ok)
}

/// Keeps a mapping for the next chunk, unless the pool is full.
pub(super) fn recycle(mapping: Mapping) {
    let mut pool = POOL.lock();
    if pool.spare.len() >= capacity().max(IDLE_SPARE) {
        return;
    }
    pool.spare.push(mapping, Instant::now());
    if pool.spare.len() > IDLE_SPARE && !pool.is_trimmed {
        WAKES_THREAD.notify_one();
    }
}

/// Refills and trims the pool. If the system has no memory to map, it tries again when a mapping is next taken.
fn maintain() {
    let mut pool = POOL.lock();
    loop {
        let surplus = pool.spare.trim(Instant::now(), capacity());
        MutexGuard::unlocked(&mut pool, || drop(surplus));
        while pool.spare.len() < MIN_SPARE
            && let Ok(mapping) = MutexGuard::unlocked(&mut pool, Mapping::new)
        {
            pool.spare.push(mapping, Instant::now());
        }
        pool.is_trimmed = pool.spare.len() > IDLE_SPARE;
        if pool.is_trimmed {
            WAKES_THREAD.wait_for(&mut pool, TRIM_INTERVAL);
        } else {
            WAKES_THREAD.wait(&mut pool);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_pool_keeps_the_mappings_in_use_and_an_idle_one_returns_them() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut spare = Spare(Vec::from_iter((0..100).map(|mapping| (start, mapping))));
        for second in 1..10 {
            let in_flight = Vec::from_iter((0..80).map(|_| spare.pop().unwrap()));
            in_flight.into_iter().for_each(|mapping| spare.push(mapping, at(second)));
            let unused = if second == 5 { 0..20 } else { 0..0 };
            assert_eq!(spare.trim(at(second), 200), Vec::from_iter(unused));
        }
        assert_eq!(spare.trim(at(10), 30).len(), 50, "the budget is needed for other buffers");
        spare.trim(at(14), 200);
        assert_eq!(spare.len(), IDLE_SPARE);
    }
}
