//! Sparse objects in the store: reads and writes any byte range, and finds the gaps.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use fabric_chunk::{Chunk, Keep, Store};
use node_budget::{Budget, limit};
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;

use super::MIN_PAGE;
use super::fragment::Fragment;
use super::loads::Loads;
use super::widen::MissedRange;
use crate::chunk::{self, CHUNK_LEN};
use crate::counters::Counts;
use crate::extents::{Extent, Extents, chunk_around};
use crate::tracked::Tracked;
use crate::{FetchedFrom, Object};

/// Extents of all objects that are listed in memory. The lists of other objects are read from the disk again.
const MAX_EXTENTS: u64 = 1 << 19;
/// The approximate size of the index entry for one cached range.
const BYTES_PER_EXTENT: u64 = 100;
/// Maximum memory of the lists of extents.
pub const EXTENT_BYTES: u64 = MAX_EXTENTS * BYTES_PER_EXTENT;
/// The memory of an empty list, in extents.
const LIST_WEIGHT: u64 = 8;
/// Cached bytes inside a gap that are fetched again, because a further request would cost more.
const MAX_ISLAND: u64 = 64 << 10;
/// Islands that are looked at to find the end of a gap.
const MAX_ISLANDS: usize = 1024;
/// Maximum number of extents that one call to the store checks.
const MAX_CHECKED: usize = 4096;

struct ByCount;

impl Weighter<Object, Tracked<Extents>> for ByCount {
    fn weight(&self, _: &Object, extents: &Tracked<Extents>) -> u64 {
        // The list of a huge object must still fit.
        (LIST_WEIGHT + extents.value.count() as u64).min(limit::scaled(MAX_EXTENTS) / 2)
    }
}

/// The cached bytes of all objects.
pub struct Objects {
    store: Arc<dyn Store>,
    counts: Arc<Counts>,
    pub(super) loads: Arc<Loads>,
    /// The store evicts without notice, so each extent is checked before it counts.
    extents: Mutex<Cache<Object, Tracked<Extents>, ByCount>>,
}

impl Objects {
    pub(crate) fn new(store: Arc<dyn Store>, counts: Arc<Counts>, budget: &Budget) -> Self {
        let extents = Mutex::new(Cache::with_weighter(limit::scaled(MAX_EXTENTS), ByCount));
        Self { loads: Loads::new(Arc::clone(&store), budget), store, counts, extents }
    }

    /// Returns the approximate memory of the lists of extents.
    pub fn table_bytes(&self) -> u64 {
        self.extents.lock().weight() * BYTES_PER_EXTENT
    }

    /// Drops the lists that nobody has used since the last call. Only a disk can bring them back.
    pub fn sweep(&self) {
        self.extents.lock().retain(|_, extents| extents.take_use());
    }

    /// Drops all lists, so that they are read from the disk again.
    pub fn forget_lists(&self) {
        self.extents.lock().retain(|_, _| false);
    }

    /// Notes that the disk has nothing of an object, which saves its listing.
    pub fn note_empty(&self, object: &Object) {
        let mut lists = self.extents.lock();
        if !lists.contains_key(object) {
            lists.insert(object.clone(), Tracked::new(Extents::default()));
        }
    }

    /// Runs `action` on the extents of an object. `None` if the disk does not list them.
    async fn with_extents<T>(&self, object: &Object, action: impl FnOnce(&mut Extents) -> T) -> Option<T> {
        let lists = || self.extents.lock();
        if let Some(mut extents) = lists().get_mut(object) {
            extents.note_use();
            return Some(action(&mut extents.value));
        }
        let stored = self.store.list(object.name.as_name(), usize::MAX).await?;
        let mut extents = Extents::default();
        for extent in stored.iter().filter_map(|stored| Extent::parse(object, stored.name.as_name())) {
            extents.insert(extent);
        }
        let mut lists = lists();
        if !lists.contains_key(object) {
            lists.insert(object.clone(), Tracked::new(extents));
        }
        lists.get_mut(object).map(|mut extents| action(&mut extents.value))
    }

    /// Returns the extent that the store has for the byte at `position`.
    async fn extent_at(&self, object: &Object, position: u64) -> Option<Extent> {
        if self.store.is_in_memory(object.chunk(position / CHUNK_LEN).ok()?.as_name()) {
            return Some(Extent::new(object, chunk_around(object, position)));
        }
        loop {
            let extent = self.with_extents(object, |extents| extents.at(position).cloned()).await??;
            let name = extent.name(object).ok()?;
            if self.store.has(name.as_name()).await {
                return Some(extent);
            }
            // A disk that does not answer has not lost the extent.
            if !self.store.lacks(name.as_name()).await {
                return None;
            }
            self.with_extents(object, |extents| extents.remove(&extent)).await;
        }
    }

    /// Returns the first byte of `range` that is not cached, or its end.
    pub async fn cached_until(&self, object: &Object, range: Range<u64>) -> u64 {
        let mut position = range.start;
        while position < range.end {
            let Some(end) = self.run_end(object, position..range.end).await else { return position };
            position = end;
        }
        range.end
    }

    /// Returns the end of some cached bytes at the start of `range`. `None` if its first byte is not cached.
    async fn run_end(&self, object: &Object, range: Range<u64>) -> Option<u64> {
        if self.store.is_in_memory(object.chunk(range.start / CHUNK_LEN).ok()?.as_name()) {
            return Some(chunk_around(object, range.start).end);
        }
        let leading = |extents: &mut Extents| -> Vec<Extent> {
            extents.leading(range.clone()).take(MAX_CHECKED).cloned().collect()
        };
        let listed = self.with_extents(object, leading).await?;
        if listed.is_empty() {
            return None;
        }
        let names = listed.iter().map_while(|extent| extent.name(object).ok()).collect();
        match self.store.count_leading(names).await {
            // The first extent has been evicted. Another one may have the same byte.
            0 => Some(self.extent_at(object, range.start).await?.range.end),
            count => Some(listed[count - 1].range.end),
        }
    }

    /// Returns an upper bound for the cached bytes in a range that begins with a gap.
    pub(super) async fn cached_len(&self, object: &Object, range: &Range<u64>) -> u64 {
        self.with_extents(object, |extents| extents.len_within(range)).await.unwrap_or(0)
    }

    /// Returns the end of the [widened](MissedRange::widened_end) request for a range, if its object is read densely.
    pub(super) async fn widened_end(&self, object: &Object, missed: &MissedRange) -> Option<u64> {
        let listed = self.with_extents(object, |extents| extents.overlapping(missed.surroundings())).await?;
        // The list may have evicted extents. Look them up only if the list is dense, so that scattered reads cost no lookups.
        missed.widened_end(&listed)?;
        let mut cached = Vec::new();
        for range in listed {
            if self.cached_until(object, range.clone()).await == range.end {
                cached.push(range);
            }
        }
        missed.widened_end(&cached)
    }

    /// Returns the end of the gap at the start of `range`: the start of cached bytes that are worth a further request.
    pub async fn gap_end(&self, object: &Object, range: Range<u64>) -> u64 {
        let mut position = range.start + 1;
        for _ in 0..MAX_ISLANDS {
            let next = self.with_extents(object, |extents| extents.next(position)).await.flatten();
            let Some(start) = next.filter(|start| *start < range.end) else { break };
            let enough = range.end.min(start + MAX_ISLAND);
            position = self.cached_until(object, start..enough).await;
            if position == enough {
                return start;
            }
        }
        range.end
    }

    /// Returns the cached bytes around `position`, and counts the hit.
    pub async fn read(&self, object: &Object, position: u64) -> Option<Fragment> {
        self.find(object, position).await.inspect(|fragment| self.counts.hit(fragment))
    }

    /// Returns the cached bytes around `position`.
    pub async fn find(&self, object: &Object, position: u64) -> Option<Fragment> {
        let read = async |extent: Extent| {
            let (entry, from) = self.loads.get(extent.name(object).ok()?).await?;
            let fragment = Fragment::of(entry, from, &extent.range);
            // An HDFS block has grown under the same name.
            if fragment.is_none() {
                self.store.remove(extent.name(object).ok()?.as_name());
            }
            fragment
        };
        // Most small objects are cached whole. The read itself then shows whether this one is, without a listing and a lookup.
        if object.chunks() == 1
            && let Some(fragment) = read(Extent::new(object, 0..object.length)).await
        {
            return Some(fragment);
        }
        if let Some(extent) = self.extent_at(object, position).await
            && let Some(fragment) = read(extent).await
        {
            return Some(fragment);
        }
        // The extent may just have become a part of its chunk.
        read(Extent::new(object, chunk_around(object, position))).await
    }

    /// Reads the start of a short range from disk, without the rest of its extent. `None`: only [`Self::find`] may have it.
    pub(super) async fn excerpt(
        &self,
        object: &Object,
        wanted: &Range<u64>,
        may_have_grown: bool,
    ) -> Option<Fragment> {
        let extent = self.with_extents(object, |extents| extents.at(wanted.start).cloned()).await??;
        let Range { start, end } = extent.range;
        let range =
            start.max(wanted.start - wanted.start % MIN_PAGE)..end.min(wanted.end.next_multiple_of(MIN_PAGE));
        let offsets = (range.start - start) as usize..(range.end - start) as usize;
        let entry = self
            .loads
            .excerpt(extent.name(object).ok()?, offsets, (end - start) as usize, may_have_grown)
            .await?;
        Fragment::of(entry, FetchedFrom::Disk, &range)
    }

    /// Returns the fragment with exactly this range, if it is in memory.
    pub(crate) fn in_memory(&self, object: &Object, range: &Range<u64>) -> Option<Fragment> {
        let name = Extent::new(object, range.clone()).name(object).ok()?;
        Fragment::of(self.store.in_memory(name.as_name())?, FetchedFrom::Memory, range)
    }

    /// Returns a whole chunk if it is in memory. The store counts no use.
    pub(super) fn peek_chunk(&self, object: &Object, index: u64) -> Option<Fragment> {
        let entry = self.store.peek(object.chunk(index).ok()?.as_name())?;
        Fragment::of(entry, FetchedFrom::Memory, &chunk_around(object, index * CHUNK_LEN))
    }

    /// Returns a fragment in memory that has all of `range`: its chunk, or a shorter extent.
    pub(crate) fn in_memory_around(&self, object: &Object, range: &Range<u64>) -> Option<Fragment> {
        let chunk = Some(chunk_around(object, range.start)).filter(|chunk| range.end <= chunk.end)?;
        self.in_memory(object, &chunk).or_else(|| {
            let extent = self.extents.lock().get(object)?.value.at(range.start)?.range.clone();
            if range.end <= extent.end { self.in_memory(object, &extent) } else { None }
        })
    }

    /// Returns all bytes of a small object that the store has [preloaded](Store::list_and_preload) from disk. Does no I/O.
    pub(crate) fn take_preloaded(&self, object: &Object) -> Option<Fragment> {
        if object.chunks() != 1 {
            return None;
        }
        let entry = self.store.take_preloaded(object.chunk(0).ok()?.as_name())?;
        Fragment::of(entry, FetchedFrom::Disk, &(0..object.length))
    }

    /// Removes the fragment with exactly this range.
    pub(super) fn remove(&self, object: &Object, range: Range<u64>) {
        if let Ok(name) = Extent::new(object, range).name(object) {
            self.store.remove(name.as_name());
        }
    }

    /// Counts and stores a [chunk](chunk::empty) with the bytes from `start` on. They must not cross a border of the object's chunks.
    pub async fn write(
        &self,
        object: &Object,
        start: u64,
        bytes: Bytes,
        from: FetchedFrom,
        keep: Keep,
    ) -> Option<Fragment> {
        self.counts.streamed(from, bytes.len());
        let fragment = Fragment { from, start, data: chunk::data(&bytes)?, entry: Some(Chunk::of(bytes)) };
        self.insert(object, fragment, keep).await
    }

    /// Stores the entry of a fragment. Returns the same bytes, or their whole chunk if they have completed it.
    pub(super) async fn insert(&self, object: &Object, fragment: Fragment, keep: Keep) -> Option<Fragment> {
        let extent = Extent::new(object, fragment.range());
        let around = chunk_around(object, fragment.start);
        let is_chunk = extent.is_chunk();
        if !is_chunk && self.with_extents(object, |extents| extents.has_capacity(around)).await != Some(true)
        {
            return Some(fragment);
        }
        self.store.put(extent.name(object).ok()?, fragment.entry.clone()?, keep);
        if keep != Keep::Memory {
            self.add(object, extent).await;
        }
        if is_chunk {
            return Some(fragment);
        }
        Some(self.merge(object, &fragment, keep).await.unwrap_or(fragment))
    }

    /// Lists a stored extent, and removes those that it makes needless.
    async fn add(&self, object: &Object, extent: Extent) {
        // A larger extent that the store has evicted must not displace this one.
        if !extent.is_chunk() {
            self.extent_at(object, extent.range.start).await;
        }
        let needless = self.with_extents(object, |extents| extents.insert(extent)).await.unwrap_or_default();
        needless
            .iter()
            .filter_map(|extent| extent.name(object).ok())
            .for_each(|name| self.store.remove(name.as_name()));
    }

    /// Joins the extents of the chunk around a `new` fragment if they cover it.
    async fn merge(&self, object: &Object, new: &Fragment, keep: Keep) -> Option<Fragment> {
        let around = chunk_around(object, new.start);
        let parts = self.with_extents(object, |extents| extents.covering(&around)).await??;
        if parts.iter().any(Extent::is_chunk) {
            return None;
        }
        let mut pieces = Vec::new();
        let mut next = around.start;
        for part in parts {
            let (entry, _) = self.store.get(part.name(object).ok()?.as_name()).await?;
            pieces.push((
                entry.bytes.clone(),
                Fragment::of(entry, new.from, &part.range)?.offsets(&(next..around.end)),
            ));
            next = part.range.end;
        }
        let entry = Chunk::of(chunk::join(&pieces)?);
        let extent = Extent::new(object, around.clone());
        self.store.put(extent.name(object).ok()?, entry.clone(), keep);
        self.add(object, extent).await;
        Fragment::of(entry, new.from, &around)
    }
}

#[cfg(test)]
mod tests;
