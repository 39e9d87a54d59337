//! The pages of full chunks: a pool without page faults, and loans to sockets.
//!
//! Each full chunk has an anonymous mapping of its own. A new mapping costs more CPU time than receiving the chunk, so that of an evicted
//! chunk serves the next one, and a thread prepares new ones while the cache grows.
//!
//! A socket can send these pages without a copy. It then refers to them until the client has read them, and the kernel does not say when
//! that is. So pages that were [lent](Lender::lend) are never written again: they are unmapped, and the kernel frees them after the last
//! socket.

use std::collections::BTreeMap;
use std::io;
use std::ops::{Range, RangeInclusive};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Once};
use std::thread;

use bytes::Bytes;
use memmap2::{Advice, MmapMut};
use node_budget::limit;
use parking_lot::{Condvar, Mutex, MutexGuard, RwLock};

use crate::MAX_CHUNK;

/// The data of a full chunk.
const FULL: usize = 1 << 20;
/// The lengths of chunks that get pages of their own.
pub const LENGTHS: RangeInclusive<usize> = FULL..=MAX_CHUNK;
/// The offset of a new chunk in its mapping, so that the data behind its length of 4 bytes begins at a page. On AMD processors, the
/// kernel's copy from the page cache takes more than twice as long to an address just behind the start of a page.
pub(crate) const START: usize = 4096 - 4;
/// The length of a mapping. A read from disk also brings parts of the blocks at both ends of a chunk.
const MAPPING: usize = MAX_CHUNK.next_multiple_of(4096) + 4096;
/// A thread prepares mappings while the pool has fewer than these.
const MIN_SPARE: usize = 4;
/// Mappings that the pool keeps. Further ones are unmapped.
const MAX_SPARE: usize = 24;
/// Parts of [`FROZEN`]. Each has its own lock.
const SHARDS: usize = 64;

static SPARE: Mutex<Vec<MmapMut>> = Mutex::new(Vec::new());
static RUNS_LOW: Condvar = Condvar::new();
static FROZEN: [Shard; SHARDS] = [const { RwLock::new(BTreeMap::new()) }; SHARDS];

/// Mappings that hold a chunk, by their address.
type Shard = RwLock<BTreeMap<usize, Lender>>;

/// A mapping that returns to the pool when it is dropped. It begins at a page, and its bytes are arbitrary.
pub struct Pages(Option<MmapMut>);

impl Pages {
    /// Takes a mapping from the pool, or makes one.
    ///
    /// # Errors
    /// If the system refuses the memory.
    pub fn take() -> io::Result<Self> {
        static PREPARER: Once = Once::new();
        // Without the thread, each caller prepares its own mapping.
        PREPARER.call_once(|| _ = thread::Builder::new().name("store-pages".to_owned()).spawn(prepare));
        let mut spare = spare();
        let mapping = spare.pop();
        if spare.len() < MIN_SPARE {
            RUNS_LOW.notify_one();
        }
        drop(spare);
        Ok(Self(Some(mapping.map_or_else(map, Ok)?)))
    }

    /// Returns `range` as the bytes of a chunk.
    pub fn freeze(self, range: Range<usize>) -> Bytes {
        let lender = Lender(Arc::default());
        shard(self.address()).write().insert(self.address(), lender.clone());
        Bytes::from_owner(Frozen { pages: self, lender }).slice(range)
    }

    fn address(&self) -> usize {
        self.as_ref().as_ptr().addr()
    }
}

impl AsRef<[u8]> for Pages {
    fn as_ref(&self) -> &[u8] {
        self.0.as_deref().unwrap_or_default()
    }
}

impl AsMut<[u8]> for Pages {
    fn as_mut(&mut self) -> &mut [u8] {
        self.0.as_deref_mut().unwrap_or_default()
    }
}

impl Drop for Pages {
    fn drop(&mut self) {
        let mut spare = spare();
        if spare.len() < limit::scaled_len(MAX_SPARE).max(2 * MIN_SPARE) {
            spare.extend(self.0.take());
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
        shard(self.pages.address()).write().remove(&self.pages.address());
        // Each borrower has dropped its `Bytes`, which orders its store before this load.
        if self.lender.0.is_lent.load(Ordering::Relaxed) {
            self.pages.0 = None;
        }
    }
}

/// Decides whether the pages of a chunk are lent to sockets or copied.
#[derive(Clone)]
pub struct Lender(Arc<Loans>);

#[derive(Default)]
struct Loans {
    copied: AtomicUsize,
    is_lent: AtomicBool,
}

impl Lender {
    /// Returns the lender of the chunk that `bytes` are a part of. `None` if they lie in other memory.
    pub fn of(bytes: &[u8]) -> Option<Self> {
        let address = bytes.as_ptr().addr();
        // Its mapping starts less than one length before the address, so it is in one of two shards.
        [address, address.saturating_sub(MAPPING)].into_iter().find_map(|near| {
            let frozen = shard(near).read();
            let (start, lender) = frozen.range(..=address).next_back()?;
            (address < start + MAPPING).then(|| lender.clone())
        })
    }

    /// Whether the chunk is worth lending. Replacing lent pages costs more than a copy, so its first reader gets a copy.
    pub fn is_hot(&self) -> bool {
        self.0.copied.load(Ordering::Relaxed) >= FULL
    }

    /// Notes that a socket may refer to the pages, which then keep their bytes for ever. The caller must still hold the chunk.
    pub fn lend(&self) {
        self.0.is_lent.store(true, Ordering::Relaxed);
    }

    /// Counts bytes of the chunk that were copied to a socket.
    pub fn count_copied(&self, bytes: usize) {
        self.0.copied.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// Returns the shard of a mapping that starts at `address`.
fn shard(address: usize) -> &'static Shard {
    &FROZEN[address / MAPPING % SHARDS]
}

fn spare() -> MutexGuard<'static, Vec<MmapMut>> {
    SPARE.lock()
}

/// Makes a mapping, with the pages that each full chunk needs.
fn map() -> io::Result<MmapMut> {
    let mapping = MmapMut::map_anon(MAPPING)?;
    // One call costs half as much as a fault for each page. Linux before 5.14 refuses it, and the pages then fault.
    _ = mapping.advise_range(Advice::PopulateWrite, 0, START + 4 + FULL);
    Ok(mapping)
}

/// Refills the pool. If the system has no memory to map, it tries again when a mapping is next taken.
fn prepare() {
    loop {
        let mapping = map();
        let mut spare = spare();
        match mapping {
            Ok(mapping) => {
                spare.push(mapping);
                RUNS_LOW.wait_while(&mut spare, |spare| spare.len() >= MIN_SPARE);
            }
            Err(_) => RUNS_LOW.wait(&mut spare),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_is_lent_from_its_second_reader_on() {
        let chunk = Pages::take().unwrap().freeze(4..4 + FULL);
        let lender = Lender::of(&chunk[FULL - 1..]).unwrap();
        lender.count_copied(FULL - 1);
        assert!(!lender.is_hot());
        Lender::of(&chunk).unwrap().count_copied(1);
        assert!(lender.is_hot());
        assert!(Lender::of(&vec![0; FULL]).is_none());
    }

    #[test]
    fn both_ends_of_each_chunk_have_its_lender() {
        let chunks: Vec<_> = (0..8).map(|_| Pages::take().unwrap().freeze(0..MAPPING)).collect();
        for chunk in &chunks {
            let first = Lender::of(chunk).unwrap();
            assert!(!first.is_hot());
            Lender::of(&chunk[MAPPING - 1..]).unwrap().count_copied(FULL);
            assert!(first.is_hot());
        }
    }
}
