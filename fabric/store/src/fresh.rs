//! Memory for new chunks, which a thread gets from the kernel ahead of time.
//!
//! The page faults of a new chunk cost more than receiving it, and would hold up its transfer. One thread also means one arena of the
//! allocator. So the memory of an evicted chunk serves the next one, whichever thread receives it.

use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{LazyLock, Mutex, PoisonError};
use std::thread;

use bytes::BytesMut;

use crate::MAX_CHUNK;

/// The data of a full chunk. Shorter chunks come straight from the allocator.
const FULL: usize = 1 << 20;
/// Buffers that wait to be taken.
const READY: usize = 8;
/// The smallest size of a page.
const PAGE: usize = 4096;

static BUFFERS: LazyLock<Mutex<Receiver<BytesMut>>> = LazyLock::new(|| {
    let (ready, buffers) = sync_channel(READY);
    let prepare = move || while ready.send(touched()).is_ok() {};
    // The channel stays empty if the thread does not start. `buffer` then allocates by itself.
    _ = thread::Builder::new().name("store-fresh".to_owned()).spawn(prepare);
    Mutex::new(buffers)
});

/// Returns an empty buffer with room for a chunk of `length` bytes. Never waits.
pub fn buffer(length: usize) -> BytesMut {
    let take = || BUFFERS.lock().unwrap_or_else(PoisonError::into_inner).try_recv().ok();
    let ready = if (FULL..=MAX_CHUNK).contains(&length) { take() } else { None };
    ready.unwrap_or_else(|| BytesMut::with_capacity(length))
}

fn touched() -> BytesMut {
    let mut buffer = BytesMut::with_capacity(MAX_CHUNK);
    for byte in buffer.spare_capacity_mut()[..=FULL].iter_mut().step_by(PAGE) {
        byte.write(0);
    }
    buffer
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn only_full_chunks_get_prepared_buffers() {
        let deadline = Instant::now() + Duration::from_secs(60);
        while buffer(FULL).capacity() != MAX_CHUNK {
            assert!(Instant::now() < deadline, "no buffer was prepared");
            thread::yield_now();
        }
        for length in [0, FULL - 1, MAX_CHUNK + 1] {
            assert_eq!(buffer(length).capacity(), length);
        }
        assert!(buffer(MAX_CHUNK).is_empty());
    }
}
