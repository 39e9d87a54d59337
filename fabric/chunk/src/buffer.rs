//! The memory of a chunk while it is filled.

use std::ops::Deref;

use bytes::Bytes;

use crate::pages::{Pages, START};

/// Bytes with a fixed capacity. A long chunk gets pages of its own.
pub struct Buffer {
    memory: Memory,
    len: usize,
    capacity: usize,
}

enum Memory {
    Heap(Vec<u8>),
    /// The chunk begins at `start`.
    Pages {
        pages: Pages,
        start: usize,
    },
}

impl Buffer {
    /// Returns an empty buffer for `capacity` bytes.
    pub fn with_capacity(capacity: usize) -> Self {
        Self { memory: Memory::new(capacity), len: 0, capacity }
    }

    /// Returns a buffer of `len` bytes. The caller must overwrite all of them: they may be those of an evicted chunk.
    pub fn with_len(len: usize) -> Self {
        Self { len, ..Self::with_capacity(len) }
    }

    /// Returns the capacity that is not filled yet. Its bytes are arbitrary.
    pub fn spare(&mut self) -> &mut [u8] {
        let range = self.len..self.capacity;
        &mut self.memory.as_mut()[range]
    }

    /// Counts the first `len` [spare](Self::spare) bytes as filled.
    ///
    /// # Panics
    /// If there are fewer.
    pub fn advance(&mut self, len: usize) {
        assert!(len <= self.capacity - self.len, "beyond the capacity of the buffer");
        self.len += len;
    }

    /// Appends bytes.
    ///
    /// # Panics
    /// If they exceed the capacity.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.spare()[..bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }

    /// Returns the filled bytes, without a copy.
    pub fn freeze(self) -> Bytes {
        match self.memory {
            Memory::Heap(bytes) => Bytes::from(bytes).slice(..self.len),
            Memory::Pages { pages, start } => pages.freeze(start..start + self.len),
        }
    }
}

impl Memory {
    fn new(capacity: usize) -> Self {
        if Pages::suit(capacity)
            && let Ok(pages) = Pages::with_len(capacity)
        {
            let start = START.min(pages.as_ref().len() - capacity);
            return Self::Pages { pages, start };
        }
        // Not `vec![0; capacity]`: jemalloc clears a large block by giving its pages to the kernel, and each one then faults again.
        // Without `black_box`, the optimizer makes the same `calloc` of the next two lines.
        let mut bytes = std::hint::black_box(Vec::with_capacity(capacity));
        bytes.extend(std::iter::repeat_n(0, capacity));
        Self::Heap(bytes)
    }
}

impl AsMut<[u8]> for Memory {
    fn as_mut(&mut self) -> &mut [u8] {
        match self {
            Self::Heap(bytes) => bytes,
            Self::Pages { pages, start } => &mut pages.as_mut()[*start..],
        }
    }
}

impl AsMut<[u8]> for Buffer {
    fn as_mut(&mut self) -> &mut [u8] {
        &mut self.memory.as_mut()[..self.len]
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.memory {
            Memory::Heap(bytes) => &bytes[..self.len],
            Memory::Pages { pages, start } => &pages.as_ref()[*start..][..self.len],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Lender, MAX_CHUNK};

    #[test]
    fn only_the_filled_bytes_are_frozen_and_only_long_chunks_have_pages() {
        for (capacity, has_pages) in [
            (3, false),
            (60_000, false),
            (4 + 16 * rustix::param::page_size(), true),
            (1 << 20, true),
            (MAX_CHUNK, true),
            (2 * MAX_CHUNK, false),
        ] {
            let mut buffer = Buffer::with_capacity(capacity);
            buffer.extend_from_slice(b"a");
            assert_eq!(buffer.spare().len(), capacity - 1);
            buffer.spare()[0] = b'b';
            buffer.advance(1);
            let bytes = buffer.freeze();
            assert_eq!(bytes, "ab");
            assert_eq!(Lender::of(&Buffer::with_len(capacity).freeze()).is_some(), has_pages);
            assert!(
                !has_pages || (bytes.as_ptr().addr() + 4).is_multiple_of(4096),
                "the data begins at a page"
            );
        }
    }
}
