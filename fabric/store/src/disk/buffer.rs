//! Buffers for `O_DIRECT`, which wants memory, offsets and lengths in whole blocks.

use std::cell::RefCell;
use std::io;

use fabric_chunk::pages::Pages;

/// The unit of direct I/O: no disk has larger blocks.
pub(super) const BLOCK: usize = 4096;

/// The length of each reading thread's own buffer. It holds any range of 64 KiB, with the rest of its first and last block.
const SMALL_LEN: usize = (64 << 10) + 2 * BLOCK;

/// Runs `read` with an aligned buffer of `len` bytes, for bytes that are copied out of it. The content of the buffer is arbitrary.
///
/// # Errors
/// If the system refuses the memory.
pub(super) fn with_buffer<T>(len: usize, read: impl FnOnce(&mut [u8]) -> T) -> io::Result<T> {
    thread_local! {
        static SMALL: RefCell<Buffer> = RefCell::new(Buffer::new(SMALL_LEN));
    }
    if len <= SMALL_LEN {
        return Ok(SMALL.with_borrow_mut(|buffer| read(&mut buffer.as_mut_slice()[..len])));
    }
    Ok(read(&mut Pages::temporary(len)?.as_mut()[..len]))
}

/// Memory that begins at a multiple of [`BLOCK`].
pub(super) struct Buffer {
    /// One block longer than needed.
    bytes: Vec<u8>,
    /// The first aligned byte.
    start: usize,
}

impl Buffer {
    /// Makes a buffer of `length` bytes, rounded up to whole blocks.
    pub(super) fn new(length: usize) -> Self {
        let bytes = vec![0; length.next_multiple_of(BLOCK) + BLOCK];
        let start = bytes.as_ptr().align_offset(BLOCK);
        Self { bytes, start }
    }

    pub(super) fn as_slice(&self) -> &[u8] {
        &self.bytes[self.start..self.bytes.len() - BLOCK + self.start]
    }

    pub(super) fn as_mut_slice(&mut self) -> &mut [u8] {
        let end = self.bytes.len() - BLOCK + self.start;
        &mut self.bytes[self.start..end]
    }
}
