//! Threads that compute digests beside the transfers.
//!
//! They are not tokio's blocking threads: a file system that hangs may occupy all of those.

use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, LazyLock};
use std::thread::{self, available_parallelism};

use parking_lot::Mutex;

/// Fewer bytes are hashed in less time than another thread needs to wake.
const MIN_BYTES: usize = 64 << 10;
/// Eight cores hash more than a link of 100 Gbit/s brings.
const MAX_THREADS: usize = 8;

type Job = Box<dyn FnOnce() + Send>;

static JOBS: LazyLock<SyncSender<Job>> = LazyLock::new(|| {
    let threads = available_parallelism().map_or(1, usize::from).min(MAX_THREADS);
    let (sender, jobs) = sync_channel::<Job>(threads);
    let jobs = Arc::new(Mutex::new(jobs));
    for _ in 0..threads {
        let jobs = Arc::clone(&jobs);
        let next = move || jobs.lock().recv().ok();
        // If no thread starts, the channel is closed and callers hash.
        _ = thread::Builder::new()
            .name("store-hash".to_owned())
            .spawn(move || std::iter::from_fn(next).for_each(|job| job()));
    }
    sender
});

/// Runs a `job` that hashes so many `bytes` on another core. If all of them are behind, the caller runs it, and so slows down.
pub fn hash_beside(bytes: usize, job: impl FnOnce() + Send + 'static) {
    if bytes < MIN_BYTES {
        job();
    } else if let Err(TrySendError::Full(job) | TrySendError::Disconnected(job)) =
        JOBS.try_send(Box::new(job))
    {
        job();
    }
}
