//! The pages of long chunks, and their loans to sockets.
//!
//! A full chunk has a mapping from the `pool`, which is cut from an `arena`. A shorter one has whole pages of the `heap`, because a process can have only so many mappings.
//!
//! A socket can send these pages without a copy. It then refers to them until the client has read them, and the kernel does not say when
//! that is. So pages that were [lent](Lender::lend) are never written again: they leave the process, and the kernel frees them after the
//! last socket.

mod arena;
mod heap;
mod loan;
mod pool;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;
use rustix::param::page_size;

use crate::MAX_CHUNK;
use arena::Mapping;
use heap::HeapPages;
pub use pool::share_budget;

/// The data of a full chunk.
const FULL: usize = 1 << 20;
/// A shorter chunk shares its pages, because rounding it up would waste too much memory.
const MIN_PAGES: usize = 16;
/// A shorter slice is copied in less time than the system calls of a loan take.
const MIN_LENT_BYTES: usize = 64 << 10;
/// A chunk is lent once it has been copied to sockets so often. A loan saves little, and replacing lent pages after their eviction costs
/// as much as a dozen copies or more. So only a chunk that has had many readers is expected to earn that back.
const COPIES_BEFORE_LOAN: usize = 8;
/// The offset of a new chunk in its mapping, so that the data behind its length of 4 bytes begins at a page. On AMD processors, the
/// kernel's copy from the page cache takes more than twice as long to an address just behind the start of a page.
pub(crate) const START: usize = 4096 - 4;
/// The length of a mapping: a full chunk with the usual checksums of HDFS, and the rest of its first and last block on disk. In a huge
/// page all of it takes memory, so the rare longer chunks are on the heap.
const POOLED_LEN: usize = FULL + (16 << 10);
/// Parts of [`FROZEN`]. Each has its own lock.
const SHARDS: usize = 64;

static FROZEN: [Shard; SHARDS] = [const { RwLock::new(BTreeMap::new()) }; SHARDS];

/// The lenders of chunks, by the address of the first byte.
type Shard = RwLock<BTreeMap<usize, Lender>>;

/// Memory that shares no page with other memory. Its bytes are arbitrary.
pub struct Pages(Option<Memory>);

enum Memory {
    Pooled(Mapping),
    Heap(HeapPages),
}

impl Pages {
    /// Whether a chunk of this length gets pages of its own.
    pub fn suit(len: usize) -> bool {
        (MIN_PAGES * page_size()..=MAX_CHUNK).contains(&len)
    }

    /// Returns pages with at least `len` bytes.
    ///
    /// # Errors
    /// If the system refuses the memory.
    pub fn with_len(len: usize) -> io::Result<Self> {
        let is_full = (FULL..=POOLED_LEN).contains(&len);
        let memory = if is_full { Memory::Pooled(pool::take()?) } else { Memory::Heap(HeapPages::new(len)?) };
        Ok(Self(Some(memory)))
    }

    /// Like [`Self::with_len`], for a buffer that is dropped soon. Unlike new pages of the heap, it need not be cleared.
    ///
    /// # Errors
    /// If the system refuses the memory.
    pub fn temporary(len: usize) -> io::Result<Self> {
        Self::with_len(len.max(FULL))
    }

    /// Returns `range` as the bytes of a chunk.
    pub fn freeze(self, range: Range<usize>) -> Bytes {
        let start = self.as_ref()[range.clone()].as_ptr().addr();
        let lender = Lender(Arc::new(Loans { addresses: start..start + range.len(), ..Loans::default() }));
        shard(start).write().insert(start, lender.clone());
        Bytes::from_owner(Frozen { pages: self, lender }).slice(range)
    }

    /// Frees the memory in such a way that no later chunk gets the same pages.
    fn abandon(&mut self) {
        match self.0.take() {
            Some(Memory::Heap(pages)) => pages.abandon(),
            mapping => drop(mapping),
        }
    }
}

impl AsRef<[u8]> for Pages {
    fn as_ref(&self) -> &[u8] {
        match &self.0 {
            Some(Memory::Pooled(mapping)) => mapping.as_ref(),
            Some(Memory::Heap(pages)) => pages.as_ref(),
            None => &[],
        }
    }
}

impl AsMut<[u8]> for Pages {
    fn as_mut(&mut self) -> &mut [u8] {
        match &mut self.0 {
            Some(Memory::Pooled(mapping)) => mapping.as_mut(),
            Some(Memory::Heap(pages)) => pages.as_mut(),
            None => &mut [],
        }
    }
}

impl Drop for Pages {
    fn drop(&mut self) {
        if let Some(Memory::Pooled(mapping)) = self.0.take() {
            pool::recycle(mapping);
        }
    }
}

/// Pages that hold a chunk.
struct Frozen {
    pages: Pages,
    lender: Lender,
}

impl AsRef<[u8]> for Frozen {
    fn as_ref(&self) -> &[u8] {
        self.pages.as_ref()
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let start = self.lender.0.addresses.start;
        shard(start).write().remove(&start);
        // Each borrower has dropped its `Bytes`, which orders its store before this load.
        if self.lender.0.is_lent.load(Ordering::Relaxed) {
            self.pages.abandon();
        }
    }
}

/// Decides whether the pages of a chunk are lent to sockets or copied.
#[derive(Clone)]
pub struct Lender(Arc<Loans>);

#[derive(Default)]
struct Loans {
    addresses: Range<usize>,
    copied: AtomicUsize,
    is_lent: AtomicBool,
}

impl Lender {
    /// Returns the lender of the chunk that `bytes` are a part of. `None` if they lie in other memory, or are too short for a loan.
    pub fn of(bytes: &[u8]) -> Option<Self> {
        if bytes.len() < MIN_LENT_BYTES {
            return None;
        }
        let address = bytes.as_ptr().addr();
        // Chunks are sharded by their first byte, which is at most `MAX_CHUNK` bytes earlier. So two shards must be searched.
        [address, address.saturating_sub(MAX_CHUNK)].into_iter().find_map(|near| {
            let frozen = shard(near).read();
            let (_, lender) = frozen.range(..=address).next_back()?;
            lender.0.addresses.contains(&address).then(|| lender.clone())
        })
    }

    /// Whether the chunk is worth lending. Its first readers get copies.
    pub fn is_hot(&self) -> bool {
        // A short last write is not counted, nor are the length and the appendix of a chunk.
        self.0.copied.load(Ordering::Relaxed) + MIN_LENT_BYTES > COPIES_BEFORE_LOAN * self.0.addresses.len()
    }

    /// Counts bytes of the chunk that were copied to a socket.
    pub fn count_copied(&self, bytes: usize) {
        self.0.copied.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// Returns the shard of a chunk that starts at `address`.
fn shard(address: usize) -> &'static Shard {
    &FROZEN[address / MAX_CHUNK % SHARDS]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_is_lent_after_eight_copies() {
        for len in [MIN_LENT_BYTES, 900 << 10, FULL] {
            let chunk = Pages::with_len(4 + len).unwrap().freeze(0..4 + len);
            let lender = Lender::of(&chunk[4..]).unwrap();
            lender.count_copied(8 * len - MIN_LENT_BYTES);
            assert!(!lender.is_hot());
            lender.count_copied(MIN_LENT_BYTES);
            assert!(lender.is_hot());
            assert!(Lender::of(&vec![0; len]).is_none());
        }
    }

    #[test]
    fn both_ends_of_each_chunk_have_its_lender() {
        let lengths = [MAX_CHUNK, 100_000, 700_000].repeat(8);
        let chunks =
            Vec::from_iter(lengths.into_iter().map(|len| Pages::with_len(len).unwrap().freeze(0..len)));
        for chunk in &chunks {
            let first = Lender::of(chunk).unwrap();
            assert!(!first.is_hot());
            Lender::of(&chunk[chunk.len() - MIN_LENT_BYTES..]).unwrap().count_copied(8 * chunk.len());
            assert!(first.is_hot());
        }
    }
}
