//! Computes the digests of new chunks beside their transfers.

use std::sync::Arc;
use std::thread::available_parallelism;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::Chunk;

/// A shorter chunk is hashed in less time than another thread needs to wake.
const MIN_BYTES: usize = 64 << 10;

/// Limits the threads that hash to the number of cores.
pub(crate) struct Hashing(Arc<Semaphore>);

impl Hashing {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(available_parallelism().map_or(1, usize::from))))
    }

    /// Begins to compute the digest of a chunk and of its clones. If all cores hash already, the caller does it, and so slows down.
    pub(crate) fn begin(&self, chunk: Chunk) {
        if chunk.bytes.len() >= MIN_BYTES
            && !chunk.has_digest()
            && let (Ok(runtime), Ok(permit)) =
                (Handle::try_current(), Arc::clone(&self.0).try_acquire_owned())
        {
            runtime.spawn_blocking(move || {
                let _permit = permit;
                chunk.digest();
            });
        } else {
            chunk.digest();
        }
    }
}
