//! The mappings of full chunks.
//!
//! A new mapping costs more CPU time than receiving the chunk. So that of an evicted chunk serves the next one, and a thread prepares new
//! ones while the cache grows.

use std::sync::Once;
use std::{io, thread};

use node_budget::limit;
use parking_lot::{Condvar, Mutex};

use super::arena::Mapping;

/// A thread prepares mappings while the pool has fewer than these.
const MIN_SPARE: usize = 4;
/// Mappings that the pool keeps. Further ones are unmapped.
const MAX_SPARE: usize = 24;

static SPARE: Mutex<Vec<Mapping>> = Mutex::new(Vec::new());
static RUNS_LOW: Condvar = Condvar::new();

/// Takes a mapping from the pool, or makes one.
pub(super) fn take() -> io::Result<Mapping> {
    static PREPARER: Once = Once::new();
    // Without the thread, each caller prepares its own mapping.
    PREPARER.call_once(|| _ = thread::Builder::new().name("store-pages".to_owned()).spawn(prepare));
    let mut spare = SPARE.lock();
    let mapping = spare.pop();
    if spare.len() < MIN_SPARE {
        RUNS_LOW.notify_one();
    }
    drop(spare);
    mapping.map_or_else(Mapping::new, Ok)
}

/// Keeps a mapping for the next chunk, unless the pool is full.
pub(super) fn recycle(mapping: Mapping) {
    let mut spare = SPARE.lock();
    if spare.len() < limit::scaled_len(MAX_SPARE).max(2 * MIN_SPARE) {
        spare.push(mapping);
    }
}

/// Refills the pool. If the system has no memory to map, it tries again when a mapping is next taken.
fn prepare() {
    loop {
        let mapping = Mapping::new();
        let mut spare = SPARE.lock();
        match mapping {
            Ok(mapping) => {
                spare.push(mapping);
                RUNS_LOW.wait_while(&mut spare, |spare| spare.len() >= MIN_SPARE);
            }
            Err(_) => RUNS_LOW.wait(&mut spare),
        }
    }
}
