//! Buffers for `O_DIRECT`, which wants memory, offsets and lengths in whole blocks.

/// The unit of direct I/O: no disk has larger blocks.
pub(super) const BLOCK: usize = 4096;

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
