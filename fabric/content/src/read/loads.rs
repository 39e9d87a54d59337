//! Reads entries from the disk. Concurrent readers of an entry share one read, and a short range costs only its pages.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use fabric_chunk::{Chunk, Excerpt, Store, Tier};
use futures_util::future::{BoxFuture, FutureExt as _, Shared};
use naming::Name;
use node_budget::{Budget, Lane, Permit, Priority};
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use tokio::task::JoinHandle;

use crate::FetchedFrom;
use crate::chunk::{self, CHUNK_LEN, HEADER};
use crate::content::lane_slots;

/// Nothing is read ahead while so many loads run. The drive is busy then, and such chunks would be evicted before their use.
const BACKLOG: usize = 32;
/// Maximum number of chunks on disk for which the cost of partial reads is tracked.
const MAX_COUNTED: usize = 1024;
/// The bytes that a short read costs the drive beside its own.
const READ_OVERHEAD: usize = 16 << 10;
/// The store reads a longer range into the buffer of a full chunk.
const MAX_SHORT_BUFFER: usize = 64 << 10;

type Load = Shared<BoxFuture<'static, Option<(Chunk, FetchedFrom)>>>;

pub(super) struct Loads {
    store: Arc<dyn Store>,
    lane: Lane,
    running: Mutex<HashMap<Name, Load>>,
    /// The bytes that short reads of an entry have cost since it was last loaded.
    spent: Cache<Name, usize>,
}

impl Loads {
    pub(super) fn new(store: Arc<dyn Store>, budget: &Budget) -> Arc<Self> {
        Arc::new(Self {
            store,
            lane: Lane::new(budget, lane_slots()),
            running: Mutex::default(),
            spent: Cache::new(MAX_COUNTED),
        })
    }

    /// Returns an entry from memory or disk.
    pub(super) async fn get(self: &Arc<Self>, name: Name) -> Option<(Chunk, FetchedFrom)> {
        if let Some(entry) = self.store.in_memory(name.as_name()) {
            return Some((entry, FetchedFrom::Memory));
        }
        // The disk read and its caller share the memory permit, because either may end first.
        let permit = Arc::new(Box::pin(self.lane.acquire(CHUNK_LEN)).await);
        self.begin(name, Arc::clone(&permit)).await
    }

    /// Returns a new entry with a `range` of the `len` bytes of data in an entry on disk. `None`: the whole entry is to be loaded.
    /// That is also so once earlier reads of its parts have cost as much as that, so that hot entries reach the memory.
    /// With `may_have_grown`, the entry may have less data than `len`, as that of an HDFS block before an append.
    pub(super) async fn excerpt(
        &self,
        name: Name,
        range: Range<usize>,
        len: usize,
        may_have_grown: bool,
    ) -> Option<Chunk> {
        let spent = self.spent.remove(&name).map_or(0, |(_, spent)| spent);
        let cost = range.len() + READ_OVERHEAD;
        if spent.max(cost) >= len || self.store.is_in_memory(name.as_name()) {
            return None;
        }
        self.spent.insert(name.clone(), spent + cost);
        let buffer_len = if range.len() > MAX_SHORT_BUFFER { CHUNK_LEN } else { range.len() as u64 };
        let _permit = self.lane.acquire(buffer_len).await;
        let read = |range| self.store.excerpt(name.as_name(), range);
        cut(read, range, len, may_have_grown).await
    }

    /// Begins to bring an entry into memory. The task tells whether it was on disk. `None` if it is in memory, or the budget is short.
    pub(super) fn prefetch(self: &Arc<Self>, name: Name) -> Option<JoinHandle<bool>> {
        if self.store.is_in_memory(name.as_name()) || self.running.lock().len() >= BACKLOG {
            return None;
        }
        let permit = self.lane.try_reserve(CHUNK_LEN, Priority::Speed)?;
        Some(tokio::spawn(self.begin(name, Arc::new(permit)).map(|loaded| loaded.is_some())))
    }

    fn begin(self: &Arc<Self>, name: Name, permit: Arc<Permit>) -> Load {
        let loads = Arc::clone(self);
        let mut running = self.running.lock();
        let load = running.entry(name.clone()).or_insert_with(|| {
            let task = tokio::spawn(async move {
                let found = loads.store.get(name.as_name()).await;
                loads.running.lock().remove(&name);
                drop(permit);
                found.map(|(entry, tier)| {
                    (entry, if tier == Tier::Disk { FetchedFrom::Disk } else { FetchedFrom::Memory })
                })
            });
            task.map(|found| found.ok().flatten()).boxed().shared()
        });
        load.clone()
    }
}

/// Makes the entry of [`Loads::excerpt`] from the ranges of the stored one that `read` returns.
async fn cut<F: Future<Output = Option<Excerpt>>>(
    read: impl Fn(Range<usize>) -> F,
    range: Range<usize>,
    len: usize,
    may_have_grown: bool,
) -> Option<Chunk> {
    let data = read(HEADER + range.start..HEADER + range.end).await?;
    if data.chunk_len < HEADER + len {
        return None;
    }
    let tail = HEADER + len..data.chunk_len;
    let has_len = async {
        tail.is_empty() && !may_have_grown
            || read(0..HEADER).await.is_some_and(|header| header.bytes[..] == (len as u32).to_le_bytes())
    };
    let appendix =
        async { if tail.is_empty() { Some(Bytes::new()) } else { Some(read(tail.clone()).await?.bytes) } };
    let (true, Some(appendix)) = tokio::join!(has_len, appendix) else { return None };
    chunk::cut(&data.bytes, &range, &appendix, len).map(Chunk::of)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_entry_from_before_an_append_has_no_excerpts() {
        let checksums = [1, 0, 0, 2, 0, 8, 8, 8, 8, 9, 9, 9, 9];
        let stored = Bytes::from([&1024_u32.to_le_bytes()[..], &[7; 1024], &checksums].concat());
        let read =
            |range| std::future::ready(Some(Excerpt { bytes: stored.slice(range), chunk_len: stored.len() }));
        for appended in 0..2 * checksums.len() {
            let excerpt = cut(read, 512..1024, 1024 + appended, true).await;
            assert_eq!(excerpt.is_some(), appended == 0, "{appended} bytes were appended");
        }
    }
}
