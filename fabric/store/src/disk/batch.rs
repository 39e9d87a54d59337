//! Collects chunks for one write to the disk, which must consist of whole blocks.
//!
//! A long chunk is written from its own memory. Direct I/O needs aligned addresses, so padding gives the chunk the same offset in a block
//! on disk as it has in memory. Only its ends are copied, like all of a short chunk.
//!
//! A write ends with a whole block. The next write begins with that block again, so small chunks waste no space.

use std::io::IoSlice;

use bytes::Bytes;

use super::buffer::{BLOCK, Buffer};

/// A shorter chunk is copied, because its padding could waste more than a 64th of its space.
const MIN_BORROWED_BYTES: usize = 64 * BLOCK;

pub(super) struct Batch {
    /// The offset of the first block in its region.
    start: usize,
    /// The offset behind the last byte.
    end: usize,
    copies: Buffer,
    /// The bytes in `copies`.
    copied: usize,
    /// Whole blocks of long chunks, each with the number of copied bytes that come before it.
    borrowed: Vec<(usize, Bytes)>,
}

impl Batch {
    /// Returns an empty batch for chunks of up to `capacity` bytes in all.
    pub(super) fn new(capacity: usize) -> Self {
        Self { start: 0, end: 0, copies: Buffer::new(BLOCK + capacity), copied: 0, borrowed: Vec::new() }
    }

    /// Returns the offset of the write in its region.
    pub(super) fn start(&self) -> usize {
        self.start
    }

    /// Returns the offset that `bytes` get if they are pushed next.
    pub(super) fn offset_for(&self, bytes: &[u8]) -> usize {
        if bytes.len() < MIN_BORROWED_BYTES {
            return self.end;
        }
        self.end + bytes.as_ptr().addr().wrapping_sub(self.end) % BLOCK
    }

    /// Appends a chunk, and returns its offset in the region.
    pub(super) fn push(&mut self, mut bytes: Bytes) -> usize {
        let offset = self.offset_for(&bytes);
        if bytes.len() >= MIN_BORROWED_BYTES {
            self.copy(&[0; BLOCK][..offset - self.end]);
            self.copy(&bytes.split_to(offset.next_multiple_of(BLOCK) - offset));
            let blocks = bytes.split_to(bytes.len() - bytes.len() % BLOCK);
            self.end += blocks.len();
            self.borrowed.push((self.copied, blocks));
        }
        self.copy(&bytes);
        offset
    }

    fn copy(&mut self, bytes: &[u8]) {
        self.copies.as_mut_slice()[self.copied..][..bytes.len()].copy_from_slice(bytes);
        self.copied += bytes.len();
        self.end += bytes.len();
    }

    /// Returns the blocks to write, in order.
    pub(super) fn blocks(&self) -> Vec<IoSlice<'_>> {
        let copies = &self.copies.as_slice()[..self.copied.next_multiple_of(BLOCK)];
        let mut slices = Vec::new();
        let mut from = 0;
        for (until, blocks) in &self.borrowed {
            slices.push(IoSlice::new(&copies[from..*until]));
            slices.push(IoSlice::new(blocks));
            from = *until;
        }
        slices.push(IoSlice::new(&copies[from..]));
        slices.retain(|slice| !slice.is_empty());
        slices
    }

    /// Continues after a successful write. The last block stays if it is not full.
    pub(super) fn advance(&mut self) {
        let partial = self.end % BLOCK;
        self.copies.as_mut_slice().copy_within(self.copied - partial..self.copied, 0);
        self.start = self.end - partial;
        self.copied = partial;
        self.borrowed.clear();
    }

    /// Continues behind a failed write. Its first block may have chunks of earlier writes, and the others may be bad.
    pub(super) fn skip(&mut self) {
        self.restart_at(self.end.next_multiple_of(BLOCK));
    }

    /// Drops all bytes, and continues at the block with this offset.
    pub(super) fn restart_at(&mut self, offset: usize) {
        self.start = offset;
        self.end = offset;
        self.copied = 0;
        self.borrowed.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_of_any_length_and_address_arrive_in_aligned_blocks() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut memory = vec![0; 2 * MIN_BORROWED_BYTES];
        random.fill(&mut memory);
        let memory = Bytes::from(memory);
        let aligned = memory.as_ptr().align_offset(BLOCK);
        let mut batch = Batch::new(4 * memory.len());
        let mut region = Vec::new();
        let mut chunks = Vec::new();
        for _ in 0..50 {
            for _ in 0..random.usize(1..4) {
                let start = aligned + random.choice([0, 1, 2000, BLOCK - 4]).unwrap();
                let length = random.choice([5, BLOCK, MIN_BORROWED_BYTES]).unwrap() + random.usize(..6) - 1;
                let chunk = memory.slice(start..start + length);
                let copied = batch.copied;
                chunks.push((batch.push(chunk.clone()), chunk));
                assert!(length < MIN_BORROWED_BYTES || batch.copied - copied < 3 * BLOCK);
            }
            region.truncate(batch.start());
            for slice in batch.blocks() {
                assert_eq!(
                    (region.len() % BLOCK, slice.as_ptr().addr() % BLOCK, slice.len() % BLOCK),
                    (0, 0, 0)
                );
                region.extend_from_slice(&slice);
            }
            if random.bool() { batch.advance() } else { batch.skip() }
        }
        assert!(chunks.iter().all(|(offset, chunk)| region[*offset..].starts_with(chunk)));
    }
}
