//! The trait of a node's store. Simulations implement it with a disk that is slow or fails.

use std::collections::BTreeSet;
use std::ops::Range;

use futures_util::future::BoxFuture;
use naming::component::ComponentType;
use naming::{Name, NameRef};

use crate::{Chunk, Excerpt, Keep, Stored, Tier};

/// The state of a store's drives at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DriveState {
    /// Grows whenever a drive goes out of use or comes into use.
    pub changes: u64,
    /// Whether all drives that may have chunks are in use.
    pub are_all_in_use: bool,
}

/// Chunks of this node.
pub trait Store: Send + Sync {
    /// Returns a chunk from memory.
    fn in_memory(&self, name: NameRef<'_>) -> Option<Chunk>;
    /// Like [`Self::in_memory`], but a store that counts uses does not count this one.
    fn peek(&self, name: NameRef<'_>) -> Option<Chunk> {
        self.in_memory(name)
    }
    /// Whether a chunk is in memory. Counts as no use.
    fn is_in_memory(&self, name: NameRef<'_>) -> bool {
        self.peek(name).is_some()
    }
    /// Returns a chunk from memory or disk. A damaged chunk is none.
    fn get<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, Option<(Chunk, Tier)>>;
    /// Reads a range of a chunk from disk, and does not keep it in memory. `None`: only [`get`](Self::get) may find these bytes.
    fn excerpt<'a>(&'a self, _name: NameRef<'a>, _range: Range<usize>) -> BoxFuture<'a, Option<Excerpt>> {
        Box::pin(async { None })
    }
    /// Whether the chunk is certainly here. Does not read it.
    fn has<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, bool>;
    /// Returns how many of these chunks are certainly here, up to the first that is not. A disk is asked once for all of them.
    fn count_leading(&self, names: Vec<Name>) -> BoxFuture<'_, usize> {
        Box::pin(async move {
            for (index, name) in names.iter().enumerate() {
                if !self.has(name.as_name()).await {
                    return index;
                }
            }
            names.len()
        })
    }
    /// Whether the chunk is certainly not here. `false` if the disk does not answer.
    fn lacks<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, bool>;
    /// Returns the first chunks on disk below `prefix`, or those in memory if there is no disk. `None` if the disk does not answer.
    fn list<'a>(&'a self, prefix: NameRef<'a>, limit: usize) -> BoxFuture<'a, Option<Vec<Stored>>>;
    /// Like [`Self::list`], but if the chunks are few, the disk may read the short ones in the same job. That speeds up their next [`Self::get`].
    fn list_and_preload<'a>(
        &'a self,
        prefix: NameRef<'a>,
        limit: usize,
    ) -> BoxFuture<'a, Option<Vec<Stored>>> {
        self.list(prefix, limit)
    }
    /// Moves a chunk that [`Self::list_and_preload`] has read from disk into the memory cache, and returns it. Does no I/O, and so
    /// returns `None` for any other chunk.
    fn take_preloaded(&self, _name: NameRef<'_>) -> Option<Chunk> {
        None
    }
    /// Like [`Self::list`], for the names on disk that come after `after`.
    fn list_after<'a>(
        &'a self,
        prefix: NameRef<'a>,
        after: &'a Name,
        limit: usize,
    ) -> BoxFuture<'a, Option<Vec<Stored>>> {
        Box::pin(async move {
            let all = self.list(prefix, usize::MAX).await?;
            Some(all.into_iter().filter(|stored| stored.name > *after).take(limit).collect())
        })
    }
    /// Returns the names in memory and on disk that begin with `prefix`. `None` if the disk does not answer.
    fn names_below<'a>(&'a self, prefix: NameRef<'a>) -> BoxFuture<'a, Option<BTreeSet<Name>>>;
    /// Returns the prefixes `PARENT/VALUE` that have chunks, where `VALUE` is a generic component from `low` on and before `high`, in the
    /// order of a dictionary. Values that are shorter than `low` are left out. `None` if the disk does not answer.
    fn children<'a>(
        &'a self,
        parent: NameRef<'a>,
        low: &'a [u8],
        high: Option<&'a [u8]>,
    ) -> BoxFuture<'a, Option<Vec<Name>>> {
        let child = move |name: &Name| {
            let component = name.as_name().components().nth(parent.len())?;
            let value = component.value();
            let is_inside = value.len() >= low.len() && value >= low && high.is_none_or(|high| value < high);
            (component.kind() == ComponentType::GENERIC && is_inside)
                .then(|| name.as_name().prefix(parent.len() + 1).to_name())
        };
        Box::pin(async move {
            let mut children = Vec::from_iter(self.names_below(parent).await?.iter().filter_map(child));
            children.dedup();
            Some(children)
        })
    }
    /// Stores a chunk if there is room. Does not wait for the disk.
    fn put(&self, name: Name, chunk: Chunk, keep: Keep);
    /// Returns about how many bytes can be put behind a chunk before that chunk may be evicted.
    fn room_ahead(&self) -> u64 {
        u64::MAX
    }
    /// Waits until the disk can take a further chunk. The caller then has the disk's speed, but is not held up by a disk that stalls.
    fn writable(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
    /// Whether the newly inserted chunk with this name is queued for writing to disk. The default implementation always returns `true`.
    fn is_accepted(&self, _name: NameRef<'_>) -> bool {
        true
    }
    /// Waits until the newly inserted chunk with this name is queued for writing to disk. Returns at once without a working, writable disk.
    fn accepted<'a>(&'a self, _name: NameRef<'a>) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }
    /// Removes a chunk.
    fn remove(&self, name: NameRef<'_>);
    /// Removes all chunks whose names begin with `prefix`. Returns their number, or `None` if the disk does not answer.
    fn remove_below<'a>(&'a self, prefix: NameRef<'a>) -> BoxFuture<'a, Option<u64>>;
    /// Like [`Self::remove_below`], for many prefixes at once.
    fn remove_all_below<'a>(&'a self, prefixes: &'a BTreeSet<Name>) -> BoxFuture<'a, Option<u64>> {
        Box::pin(async move {
            let mut counts = Vec::new();
            for prefix in prefixes {
                counts.push(self.remove_below(prefix.as_name()).await);
            }
            counts.into_iter().sum()
        })
    }
    /// Returns a number that grows as the disk turns over. The user of a decoded chunk [restores](Self::restore) it once in each epoch.
    fn epoch(&self) -> u64 {
        0
    }
    /// Writes a chunk again if the disk has lost it.
    fn restore(&self, _name: &Name, _chunk: Chunk) {}
    /// Lets a chunk stay on disk as long as the hottest ones do.
    fn make_hot(&self, _name: NameRef<'_>) {}
    /// Returns the time until which a chunk is pinned, in seconds since 1970.
    fn pinned_until(&self, _name: NameRef<'_>) -> Option<u64> {
        None
    }
    /// Whether a drive still loads its index.
    fn is_loading(&self) -> bool {
        false
    }
    /// Returns the state of the drives. A drive that is out of use counts as empty, so a lookup has reached all drives only if all
    /// were in use before it, and the state is the same afterwards.
    fn drive_state(&self) -> DriveState {
        DriveState { changes: 0, are_all_in_use: true }
    }
    /// Whether a drive is out of use, because it fails, is slow or has no space.
    fn has_bypassed_drive(&self) -> bool {
        false
    }
    /// Whether any drive is in use.
    fn has_healthy_drive(&self) -> bool {
        true
    }
    /// Waits for chunks on disk that are not published yet, and returns at most `limit`.
    fn unpublished(&self, limit: usize) -> BoxFuture<'_, Vec<Stored>>;
    /// Notes that chunks are published.
    fn mark_published<'a>(&'a self, names: &'a [Name]) -> BoxFuture<'a, ()>;
    /// Waits for chunks that are about to leave the disk. They leave once the returned guard is dropped.
    fn leaving(&self) -> BoxFuture<'_, (Vec<Name>, Box<dyn Send>)>;
    /// Whether the disk was empty when the node started. Copies of earlier runs are gone then.
    fn is_new(&self) -> bool;
}
