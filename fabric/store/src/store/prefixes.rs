//! Finds and removes the chunks below a prefix. The cost depends on their number, and not on the other chunks of the store.

use std::collections::BTreeSet;

use fabric_chunk::purge::{Drive, purge};
use naming::component::ComponentType;
use naming::{Component, Name, NameRef};

use super::{Inner, POLL, Store};
use crate::Stored;
use crate::disk::{Job, Running};
use crate::drives::PAGE;

impl Store {
    /// Removes all chunks and pins whose names begin with `prefix`, and waits until they have left the disk. Returns their number, or `None` if
    /// a drive does not answer. The other drives are purged even then. A chunk that is put meanwhile may stay.
    pub async fn remove_below(&self, prefix: NameRef<'_>) -> Option<u64> {
        self.remove_all_below(&BTreeSet::from([prefix.to_name()])).await
    }

    /// The same as [`remove_below`](Self::remove_below), for many prefixes at once.
    pub async fn remove_all_below(&self, prefixes: &BTreeSet<Name>) -> Option<u64> {
        let mut prefixes: Vec<Name> = prefixes.iter().cloned().collect();
        prefixes.dedup_by(|inner, outer| inner.as_name().starts_with(outer.as_name()));
        let mut names: BTreeSet<Name> =
            prefixes.iter().flat_map(|prefix| self.names_in_memory(prefix.as_name())).collect();
        names.iter().for_each(|name| self.remove(name.as_name()));
        let mut is_done = true;
        for drive in Vec::from_iter(self.0.drives.allocated()) {
            drive.disk.queue.flush();
            let unpinned = prefixes.clone();
            is_done &= drive.call(Job::Bulk, move |disk| disk.unpin_below(&unpinned)).await.is_some()
                && self.purge(drive, &prefixes, &mut names).await.is_some();
        }
        // A preloaded chunk that the disk has evicted since is in none of the listings.
        self.0.preloaded.invalidate_all();
        is_done.then_some(names.len() as u64)
    }

    /// Removes the chunks below some prefixes from a drive, and adds them to `names`.
    async fn purge(&self, running: &Running, prefixes: &[Name], names: &mut BTreeSet<Name>) -> Option<()> {
        names.extend(purge(&PurgedDrive { store: self, running }, prefixes).await?);
        if names.is_empty() {
            return Some(());
        }
        // The node notes the purge as done, so a power loss must not bring the chunks back.
        running.call(Job::Bulk, |disk| disk.sync_index()).await
    }

    /// Returns the names in memory and on disk that begin with `prefix`, or `None` if the disk does not answer.
    pub async fn names_below(&self, prefix: NameRef<'_>) -> Option<BTreeSet<Name>> {
        let mut names = BTreeSet::from_iter(self.names_in_memory(prefix));
        names.extend(self.try_list(prefix, usize::MAX).await?.into_iter().map(|stored| stored.name));
        Some(names)
    }

    /// Like [`try_list`](Self::try_list), but a store without a disk lists its memory.
    pub(crate) async fn list_lowest_tier(&self, prefix: NameRef<'_>, limit: usize) -> Option<Vec<Stored>> {
        if self.0.drives.is_empty() {
            return Some(self.0.memory.list(prefix, limit));
        }
        self.try_list(prefix, limit).await
    }

    /// Returns the first chunks below `prefix`: those on disk, or those in memory if there is no disk. `None` if the disk does not answer.
    ///
    /// If there are only a few, the same job reads the short ones. A [`get`](Self::get) that follows soon then needs no job of its own.
    pub async fn list_and_preload(&self, prefix: NameRef<'_>, limit: usize) -> Option<Vec<Stored>> {
        let Inner { drives, memory, preloaded, .. } = &*self.0;
        if drives.is_empty() || limit > PAGE {
            return self.list_lowest_tier(prefix, limit).await;
        }
        let began = preloaded.now();
        let listing = drives.list_and_read(prefix, limit, memory).await?;
        preloaded.extend(began, listing.chunks);
        Some(listing.stored)
    }

    /// Returns the names below `prefix` that are in memory, and those that wait for the disk.
    fn names_in_memory(&self, prefix: NameRef<'_>) -> Vec<Name> {
        let mut names = self.0.memory.names_below(prefix, usize::MAX);
        names.extend(self.0.drives.disks().flat_map(|disk| disk.queue.names_below(prefix)));
        names
    }

    /// Returns the prefixes `PARENT/VALUE` that have chunks, where `VALUE` is a generic component from `low` on and before `high`, in the
    /// order of a dictionary. Values that are shorter than `low` are left out. `None` if the disk does not answer.
    ///
    /// Components are ordered by their length first. So the search costs a lookup for each result, and two for each length that occurs.
    pub async fn children(&self, parent: NameRef<'_>, low: &[u8], high: Option<&[u8]>) -> Option<Vec<Name>> {
        let mut children = Vec::new();
        let mut next = lowest_child(parent, low, 0);
        while let Some(start) = next
            && let Some(name) = self.first_from(parent, start).await?
            && let Some(component) = name.as_name().components().nth(parent.len())
            && component.kind() == ComponentType::GENERIC
        {
            let value = component.value();
            next = if value < low {
                lowest_child(parent, low, value.len())
            } else if high.is_some_and(|high| value >= high) {
                lowest_child(parent, low, value.len() + 1)
            } else {
                let child = name.as_name().prefix(parent.len() + 1);
                children.push(child.to_name());
                // No component begins with this byte, so it comes after all names below the child.
                Some([child.as_bytes(), &[u8::MAX]].concat())
            };
        }
        Some(children)
    }

    /// Returns the first name below `prefix` whose bytes are not less than `start`. The outer `None`: the disk does not answer.
    async fn first_from(&self, prefix: NameRef<'_>, start: Vec<u8>) -> Option<Option<Name>> {
        let mut names = Vec::from_iter(self.0.memory.first_from(&start));
        names.extend(self.0.drives.disks().filter_map(|disk| disk.queue.first_from(&start)));
        names.extend(self.0.drives.first_from(prefix, start).await?);
        Some(names.into_iter().filter(|name| name.as_name().starts_with(prefix)).min())
    }
}

/// One drive of a store, as a purge uses it.
struct PurgedDrive<'a> {
    store: &'a Store,
    running: &'a Running,
}

impl Drive for PurgedDrive<'_> {
    async fn names(&self, prefix: NameRef<'_>) -> Option<Vec<Name>> {
        // The queue comes first, because a chunk moves from there to the index.
        let mut names = self.running.disk.queue.names_below(prefix);
        names.extend(self.running.list(prefix, usize::MAX).await?.into_iter().map(|stored| stored.name));
        Some(names)
    }

    fn queue_removal(&self, name: &Name) -> bool {
        self.store.remove_from([self.running], name.as_name())
    }

    async fn flush(&self, mut removals: Vec<&Name>) -> Option<()> {
        let disk = &self.running.disk;
        loop {
            if disk.is_read_only() {
                return None;
            }
            disk.queue.flush();
            tokio::time::sleep(POLL).await;
            removals.retain(|name| disk.queue.is_removing(name.as_name()));
            // The queue of a drive that is bypassed or closed does not move.
            self.running.call(Job::Lookup, |_| Ok(())).await?;
            if removals.is_empty() {
                return Some(());
            }
        }
    }
}

/// Returns the bytes of the first child of `parent` whose value is `low`, padded to at least `length` bytes. `None` if no name is that long.
fn lowest_child(parent: NameRef<'_>, low: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut value = low.to_vec();
    value.resize(length.max(low.len()), 0);
    Some(parent.child(Component::generic(&value)).ok()?.as_bytes().to_vec())
}
