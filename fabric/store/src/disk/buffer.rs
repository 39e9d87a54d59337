//! Buffers for `O_DIRECT`, which wants memory, offsets and lengths in whole blocks.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use fabric_chunk::pages::Pages;
use parking_lot::Mutex;

/// The unit of direct I/O: no disk has larger blocks.
pub(super) const BLOCK: usize = 4096;

/// The length of a reusable buffer. It holds any range of 64 KiB, with the rest of its first and last block.
pub(super) const SHORT_LEN: usize = (64 << 10) + 2 * BLOCK;
/// Maximum number of buffers in [`SPARE`].
const MAX_SPARE: usize = 40;

/// Buffers of [`SHORT_LEN`] bytes. They are reused, because a new one must be cleared.
static SPARE: Mutex<Vec<Buffer>> = Mutex::new(Vec::new());

/// The aligned memory of one read. Its content is arbitrary until the read completes.
pub(crate) struct ReadBuffer {
    memory: Memory,
    len: usize,
}

enum Memory {
    Short(Reused),
    Pages(Pages),
}

/// A buffer that returns to [`SPARE`].
struct Reused(Buffer);

impl ReadBuffer {
    /// Returns a buffer of `len` bytes whose content will be copied out.
    ///
    /// # Errors
    /// If the system refuses the memory.
    pub(super) fn temporary(len: usize) -> io::Result<Self> {
        if len > SHORT_LEN {
            return Ok(Self { memory: Memory::Pages(Pages::temporary(len)?), len });
        }
        let spare = SPARE.lock().pop();
        Ok(Self { memory: Memory::Short(Reused(spare.unwrap_or_else(|| Buffer::new(SHORT_LEN)))), len })
    }

    /// Returns a buffer of `len` bytes for a chunk of `chunk_len` bytes. A long chunk stays in it.
    ///
    /// # Errors
    /// If the system refuses the memory.
    pub(super) fn for_chunk(len: usize, chunk_len: usize) -> io::Result<Self> {
        if !Pages::suit(chunk_len) {
            return Self::temporary(len);
        }
        Ok(Self { memory: Memory::Pages(Pages::with_len(len)?), len })
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the chunk at `range` of a buffer that was made [for it](Self::for_chunk).
    pub(super) fn into_chunk(self, range: Range<usize>) -> Bytes {
        match self.memory {
            Memory::Pages(pages) if Pages::suit(range.len()) => pages.freeze(range),
            _ => Bytes::copy_from_slice(&self.as_ref()[range]),
        }
    }
}

impl AsRef<[u8]> for ReadBuffer {
    fn as_ref(&self) -> &[u8] {
        match &self.memory {
            Memory::Short(Reused(buffer)) => &buffer.as_slice()[..self.len],
            Memory::Pages(pages) => &pages.as_ref()[..self.len],
        }
    }
}

impl AsMut<[u8]> for ReadBuffer {
    fn as_mut(&mut self) -> &mut [u8] {
        match &mut self.memory {
            Memory::Short(Reused(buffer)) => &mut buffer.as_mut_slice()[..self.len],
            Memory::Pages(pages) => &mut pages.as_mut()[..self.len],
        }
    }
}

impl Drop for Reused {
    fn drop(&mut self) {
        let mut spare = SPARE.lock();
        if spare.len() < MAX_SPARE {
            spare.push(Buffer { bytes: std::mem::take(&mut self.0.bytes), start: self.0.start });
        }
    }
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
