//! Several drives as one disk. Each has its own file, index and threads.
//!
//! A chunk is written to the first healthy drive in its [hash order](fabric_chunk::placement), and is looked up in that order. So a new
//! drive hides nothing. While any drive works, one that is bypassed counts as empty.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use std::{future, io};

use fabric_chunk::DriveState;
use fabric_chunk::placement::{SliceKey, hash};
use futures_util::future::{join_all, select_all};
use naming::component::ComponentType;
use naming::{Name, NameRef};

use crate::disk::{Change, Disk, Job, Listing, Plan, Planned, Running, Why};
use crate::memory::Memory;
use crate::{Chunk, Leaving, Pin, PinError, Stored};

/// The pause before a disk that is bypassed is tried again.
pub(crate) const RETRY: Duration = Duration::from_millis(200);
/// Rows of the index that one job reads. A job that takes too long makes the store bypass its disk.
pub(crate) const PAGE: usize = 4096;

pub(crate) struct Drives(pub(crate) Vec<Running>);

impl Drives {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn are_read_only(&self) -> bool {
        self.disks().any(Disk::is_read_only)
    }

    pub(crate) fn are_loading(&self) -> bool {
        self.disks().any(|disk| disk.health.is_loading())
    }

    pub(crate) fn state(&self) -> DriveState {
        let mut state = DriveState { changes: 0, are_all_in_use: true };
        for disk in self.disks() {
            let (changes, is_well) = disk.health.changes();
            state.changes += changes;
            state.are_all_in_use &= is_well || disk.has_no_space();
        }
        state
    }

    pub(crate) fn disks(&self) -> impl Iterator<Item = &Disk> {
        self.0.iter().map(|drive| &*drive.disk)
    }

    /// Returns the drives, without those that have no space and so are known to be empty.
    pub(crate) fn allocated(&self) -> impl Iterator<Item = &Running> {
        self.0.iter().filter(|drive| !drive.disk.has_no_space())
    }

    pub(crate) fn healthy(&self) -> impl Iterator<Item = &Running> {
        self.0.iter().filter(|drive| drive.disk.health.is_well())
    }

    fn in_order(&self, name: NameRef<'_>) -> Vec<&Running> {
        let mut drives: Vec<_> = self.allocated().collect();
        if drives.len() > 1 {
            let key = slice_of(name);
            drives.sort_by_cached_key(|Running { disk, .. }| {
                key.cost(hash(disk.settings.path.as_os_str().as_encoded_bytes()), disk.capacity())
            });
        }
        drives
    }

    /// Queues a new chunk. Returns `false` if its drive cannot take it now.
    pub(crate) fn write(&self, name: &Name, chunk: Chunk) -> bool {
        let mut drives = self.in_order(name.as_name());
        // A drive that was added later lacks the pin.
        drives.sort_by_key(|drive| drive.disk.pinned_until(name.as_name()).is_none());
        let drive = drives.into_iter().find(|drive| drive.disk.health.is_well());
        drive.is_some_and(|drive| drive.disk.queue.put(name.clone(), chunk, Why::New))
    }

    /// Returns a chunk that waits to be written.
    pub(crate) fn queued(&self, name: NameRef<'_>) -> Option<Chunk> {
        self.disks().find_map(|disk| match disk.queue.get(name)? {
            // It is on disk, or gone.
            Change::Put(_, Why::Hot) | Change::Remove => None,
            Change::Put(chunk, _) => Some(chunk),
        })
    }

    /// Runs a job for a chunk on one drive after the other, until it has a result. The outer `None`: no drive answers.
    pub(crate) async fn find<T: Send + 'static>(
        &self,
        kind: Job,
        name: NameRef<'_>,
        job: impl FnOnce(&Disk, Name) -> Planned<'_, Option<T>> + Clone + Send + 'static,
    ) -> Option<Option<T>> {
        let drives = self.in_order(name);
        let mut is_answered = drives.is_empty();
        for drive in drives {
            let (job, owned) = (job.clone(), name.to_name());
            let answer = match drive.disk.queue.get(name) {
                Some(Change::Remove) => Some(None),
                _ => drive.read(kind, move |disk| job(disk, owned)).await,
            };
            match answer {
                Some(Some(_)) => return answer,
                _ => is_answered |= answer.is_some(),
            }
        }
        is_answered.then_some(None)
    }

    /// Whether `query` is true for a chunk on any drive. `None` if no drive answers.
    pub(crate) async fn any(
        &self,
        name: NameRef<'_>,
        query: fn(&Disk, NameRef<'_>) -> io::Result<bool>,
    ) -> Option<bool> {
        let found = self.find(Job::Lookup, name, move |disk, name| {
            Ok(Plan::ready(query(disk, name.as_name()).map(|is_true| is_true.then_some(()))))
        });
        Some(found.await?.is_some())
    }

    /// Returns those of the `wanted` positions in `names` whose chunks no drive certainly has. Each drive gets at most one job.
    pub(crate) async fn lacking(&self, names: &Arc<[Name]>, mut wanted: Vec<usize>) -> Vec<usize> {
        for drive in &self.0 {
            if wanted.is_empty() {
                break;
            }
            let names = Arc::clone(names);
            let asked = wanted.clone();
            if let Some(lacking) = drive.call(Job::Lookup, move |disk| disk.lacking(&names, &asked)).await {
                wanted = lacking;
            }
        }
        wanted
    }

    /// Returns each drive's first name below `prefix` whose bytes are not less than `start`. `None` if no drive answers.
    pub(crate) async fn first_from(&self, prefix: NameRef<'_>, start: Vec<u8>) -> Option<Vec<Name>> {
        let calls = self.allocated().map(|drive| {
            let prefix = prefix.to_name();
            let start = start.clone();
            drive.call(Job::Lookup, move |disk| disk.first_from(prefix.as_name(), &start).map(Vec::from_iter))
        });
        concat(join_all(calls).await)
    }

    /// Returns the first chunks below `prefix` that come after `after`, in the order of names. `None` if no drive answers.
    pub(crate) async fn list(
        &self,
        prefix: NameRef<'_>,
        after: Option<&Name>,
        limit: usize,
    ) -> Option<Vec<Stored>> {
        let lists = self.allocated().map(|drive| drive.list_after(prefix, after, limit));
        Some(first_by_name(concat(join_all(lists).await)?, limit))
    }

    /// Like [`list`](Self::list), but each drive [reads](Disk::plan_listing) the short chunks that `memory` lacks in the same job.
    pub(crate) async fn list_and_read(
        &self,
        prefix: NameRef<'_>,
        limit: usize,
        memory: &Arc<Memory>,
    ) -> Option<Listing> {
        let calls = self.allocated().map(|drive| {
            let prefix = prefix.to_name();
            let memory = Arc::clone(memory);
            drive.read(Job::Listing, move |disk| disk.plan_listing(prefix.as_name(), limit, &memory))
        });
        let answers = join_all(calls).await.into_iter().flatten();
        let all = answers.reduce(|mut all, more| {
            all.stored.extend(more.stored);
            all.chunks.extend(more.chunks);
            all
        });
        match all {
            Some(all) => Some(Listing { stored: first_by_name(all.stored, limit), ..all }),
            None => self.allocated().next().is_none().then(Listing::default),
        }
    }

    pub(crate) async fn published_below(&self, prefix: NameRef<'_>) -> Option<BTreeSet<Name>> {
        concat(join_all(self.allocated().map(|drive| drive.published_below(prefix))).await)
            .map(BTreeSet::from_iter)
    }

    /// Waits for chunks that are not published, and returns the oldest of each drive.
    pub(crate) async fn unpublished(&self, limit: usize) -> Vec<Stored> {
        if self.is_empty() {
            return future::pending().await;
        }
        loop {
            let news = select_all(self.disks().map(|disk| Box::pin(disk.news.notified())));
            let calls = self.0.iter().map(|drive| drive.call(Job::Bulk, move |disk| disk.unpublished(limit)));
            let mut lists = join_all(calls).await;
            let are_all_answered = lists.iter().all(Option::is_some);
            fastrand::shuffle(&mut lists);
            match Vec::from_iter(lists.into_iter().flatten().flatten().take(limit)) {
                stored if !stored.is_empty() => return stored,
                _ if are_all_answered => drop(news.await),
                _ => tokio::time::sleep(RETRY).await,
            }
        }
    }

    pub(crate) async fn mark_published(&self, names: Arc<[Name]>) {
        let calls = self.0.iter().map(|drive| {
            let names = Arc::clone(&names);
            drive.call(Job::Bulk, move |disk| disk.mark_published(&names))
        });
        join_all(calls).await;
    }

    pub(crate) async fn leaving(&self) -> Leaving {
        if self.is_empty() {
            return future::pending().await;
        }
        let mut departures: Vec<_> = self.disks().map(|disk| Box::pin(disk.leaving.next())).collect();
        // A busy drive must not starve the others.
        fastrand::shuffle(&mut departures);
        select_all(departures).await.0
    }

    /// Pins a prefix on each healthy drive, which reserves what it has of `length` bytes, and its share of the missing ones.
    pub(crate) async fn pin(&self, prefix: Name, length: u64) -> Result<Pin, PinError> {
        self.allocated().next().ok_or(PinError::NoDisk)?;
        let drives: Vec<_> = self.healthy().collect();
        let limit: u64 = drives.iter().map(|drive| drive.disk.pin_limit()).sum();
        let mut stored = Vec::new();
        for drive in &drives {
            let chunks = drive.list(prefix.as_name(), usize::MAX).await.ok_or(PinError::Unavailable)?;
            stored.push(length.min(chunks.iter().map(|chunk| u64::from(chunk.length)).sum()));
        }
        let (missing, mut holders) = (length.saturating_sub(stored.iter().sum()), Vec::new());
        for (drive, stored) in drives.into_iter().zip(stored) {
            let share = u128::from(missing) * u128::from(drive.disk.pin_limit()) / u128::from(limit.max(1));
            let (prefix, bytes) = (prefix.clone(), stored + share as u64);
            match drive.call(Job::Bulk, move |disk| disk.pin(&prefix, bytes)).await {
                Some(Err(PinError::TooLarge { .. })) => return Err(PinError::TooLarge { limit }),
                pinned => holders.push(pinned.ok_or(PinError::Unavailable)??),
            }
        }
        if holders.is_empty() { Err(PinError::Unavailable) } else { Ok(Pin { prefix, holders }) }
    }

    /// Ends the pins on all drives that one of them could not hold.
    pub(crate) fn end_lost_pins(&self) {
        for disk in self.disks() {
            let lost = Arc::new(std::mem::take(&mut *disk.lost_pins.lock()));
            for drive in self.healthy().filter(|drive| !lost.is_empty() && !std::ptr::eq(&*drive.disk, disk))
            {
                let lost = Arc::clone(&lost);
                drive.submit(Job::Bulk, move |disk| {
                    _ = disk.unpin(lost.iter().map(Name::as_name));
                    Plan::ready(())
                });
            }
        }
    }

    pub(crate) async fn keep_pin(&self, pin: Pin, seconds: u64) -> Result<(), PinError> {
        let calls = self.healthy().map(|drive| {
            let prefix = pin.prefix.clone();
            drive.call(Job::Bulk, move |disk| disk.keep_pin(&prefix, seconds))
        });
        let is_kept = join_all(calls).await == vec![Some(true); pin.holders.len()];
        if is_kept { Ok(()) } else { Err(PinError::Unavailable) }
    }
}

impl Running {
    /// Marks all chunks as not published, unless they were published under `marker`. `None` if the drive does not answer.
    pub(crate) async fn republish_under(&self, marker: &Name) -> Option<()> {
        let wanted = marker.clone();
        if self.call(Job::Bulk, move |disk| disk.has_publication(&wanted)).await? {
            return Some(());
        }
        let mut next = Some((0, 0));
        while let Some(from) = next {
            next = self.call(Job::Bulk, move |disk| disk.mark_unpublished(from)).await?;
        }
        // The marker is written last, so that an interrupted pass is repeated.
        self.set_publication(marker.clone()).await
    }

    pub(crate) async fn set_publication(&self, marker: Name) -> Option<()> {
        self.call(Job::Bulk, move |disk| disk.set_publication(&marker)).await
    }

    /// Returns the first chunks below `prefix`. `None` if the drive does not answer.
    pub(crate) async fn list(&self, prefix: NameRef<'_>, limit: usize) -> Option<Vec<Stored>> {
        self.list_after(prefix, None, limit).await
    }

    async fn list_after(
        &self,
        prefix: NameRef<'_>,
        after: Option<&Name>,
        limit: usize,
    ) -> Option<Vec<Stored>> {
        let mut all: Vec<Stored> = Vec::new();
        loop {
            let prefix = prefix.to_name();
            let after = all.last().map(|stored| &stored.name).or(after).cloned();
            let wanted = (limit - all.len()).min(PAGE);
            let page = self
                .call(Job::Lookup, move |disk| disk.list(prefix.as_name(), after.as_ref(), wanted))
                .await?;
            let is_last = page.len() < PAGE;
            all.extend(page);
            if is_last {
                return Some(all);
            }
        }
    }

    async fn published_below(&self, prefix: NameRef<'_>) -> Option<Vec<Name>> {
        let mut published = Vec::new();
        for page in self.list(prefix, usize::MAX).await?.chunks(PAGE) {
            let page = page.to_vec();
            let filter = move |disk: &Disk| {
                let name = |Stored { name, .. }| Ok(disk.is_published(name.as_name())?.then_some(name));
                page.into_iter().map(name).collect::<io::Result<Vec<_>>>()
            };
            published.extend(self.call(Job::Bulk, filter).await?.into_iter().flatten());
        }
        Some(published)
    }
}

/// Sorts the listings of several drives, and returns the first `limit` distinct chunks.
fn first_by_name(mut all: Vec<Stored>, limit: usize) -> Vec<Stored> {
    all.sort_by(|one, other| one.name.as_bytes().cmp(other.name.as_bytes()));
    all.dedup_by(|one, other| one.name == other.name);
    all.truncate(limit);
    all
}

/// Joins the answers of the drives. `None` if there are drives, and none has answered.
fn concat<T>(answers: Vec<Option<Vec<T>>>) -> Option<Vec<T>> {
    (answers.is_empty() || answers.iter().any(Option::is_some))
        .then(|| answers.into_iter().flatten().flatten().collect())
}

/// Returns the slice of a chunk. Metadata go with the first one, so that a small file needs only one drive.
fn slice_of(name: NameRef<'_>) -> SliceKey {
    let mut kinds = name.components().map(|part| part.kind());
    let file = kinds.position(|kind| kind == ComponentType::VERSION || kind == ComponentType::KEYWORD);
    let chunk = name.components().last().and_then(|last| last.number(ComponentType::SEGMENT));
    SliceKey::new(file.map_or(name, |len| name.prefix(len)), chunk.unwrap_or(0))
}
