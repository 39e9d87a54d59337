//! The store: memory in front of the disk.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use fabric_chunk::DriveState;
use futures_util::future::{join_all, try_join_all};
use naming::{Name, NameRef};
use node_budget::limit;
use tokio::sync::{Mutex, Notify};

use crate::disk::{Disk, Integrity, Job, Running, Tuning, Wrap};
use crate::drives::{Drives, RETRY};
use crate::late::{Late, Names};
use crate::memory::Memory;
use crate::policy::{History, Key, PASSING_PERCENT, Use};
use crate::preloaded::Preloaded;
use crate::status::Counting;
use crate::{
    Chunk, DiskStatus, Excerpt, Keep, Leaving, MAX_CHUNK, MemoryStatus, OpenError, Pin, PinError, Settings,
    Shares, Status, Stored, Tier,
};

mod prefixes;

/// The pause before a disk that is writing is looked at again.
const POLL: Duration = Duration::from_millis(10);

/// A [borrowed](Keep::Borrowed) chunk gets a copy on disk when it has been fetched so often.
const FETCHES_FOR_COPY: u8 = 3;

/// Maximum time that one chunk waits for a slow disk. Peers and clients would take a longer silence for a failure.
const MAX_WRITE_WAIT: Duration = Duration::from_secs(4);

/// The old process of an upgrade keeps chunks in this fraction of a memory limit.
const HANDED_OVER_DIVISOR: u64 = 10;

/// A node's chunks of immutable content. Clones are the same store.
#[derive(Clone)]
pub struct Store(Arc<Inner>);

/// A prefetch that is under way: see [`Store::prefetching`].
#[must_use]
pub struct Prefetching {
    _count: Arc<()>,
}

struct Inner {
    settings: Settings,
    memory: Arc<Memory>,
    preloaded: Preloaded,
    history: Arc<History>,
    /// Each prefetch holds a clone.
    prefetches: Arc<()>,
    late: Late,
    /// Held by the transfer whose turn it is to write: see [`Store::writable`]. The lock is fair.
    write_turn: Mutex<()>,
    /// Wakes [`maintain`] when the disk has refused a new chunk.
    fell_behind: Arc<Notify>,
    drives: Drives,
    /// See [`Store::is_new`].
    is_new: bool,
    counting: Arc<Counting>,
    /// Removals so far.
    removals: AtomicU64,
}

impl Store {
    /// Opens a store. What is damaged on disk is thrown away. A disk that fails is [bypassed](crate::DiskStatus::bypassed) until it works.
    /// A large index goes on [loading](Self::is_loading) after this has returned.
    ///
    /// # Errors
    /// If the capacity is too small, or the folder is in use.
    pub async fn open(settings: Settings) -> Result<Self, OpenError> {
        Self::open_with(settings, Tuning::default(), Arc::new(|_, device| device)).await
    }

    pub(crate) async fn open_with(settings: Settings, tuning: Tuning, wrap: Wrap) -> Result<Self, OpenError> {
        let counting = Arc::new(Counting::default());
        let history = Arc::new(History::new(settings.disk_capacity().max(settings.memory)));
        let mut opening = Vec::new();
        for disk in &settings.disks {
            let disk = Disk::new(disk.clone(), tuning.clone(), Arc::clone(&wrap), Arc::clone(&counting))?;
            opening.push(Running::open(disk, Arc::clone(&history)));
        }
        let drives = Drives(try_join_all(opening).await?);
        let is_new = drives.disks().all(Disk::is_new);
        let memory = Arc::new(Memory::new(settings.memory));
        let prefetches = Arc::default();
        let late = Late::default();
        let removals = AtomicU64::new(0);
        let store = Arc::new(Inner {
            settings,
            memory,
            preloaded: Preloaded::new(),
            history,
            prefetches,
            late,
            write_turn: Mutex::default(),
            fell_behind: Arc::default(),
            drives,
            is_new,
            counting,
            removals,
        });
        tokio::spawn(maintain(Arc::downgrade(&store)));
        Ok(Self(store))
    }

    /// Whether a drive still loads its index. It is bypassed meanwhile. A drive that hangs or is closed does not count.
    pub fn is_loading(&self) -> bool {
        self.0.drives.are_loading()
    }

    /// Returns the state of the drives, which tells whether a lookup has reached all of them.
    pub fn drive_state(&self) -> DriveState {
        self.0.drives.state()
    }

    /// Waits until no drive [is loading](Self::is_loading).
    pub async fn loaded(&self) {
        while self.is_loading() {
            tokio::time::sleep(POLL).await;
        }
    }

    /// Returns a chunk that is in memory. Never waits.
    pub fn in_memory(&self, name: NameRef<'_>) -> Option<Chunk> {
        let key = Key::of(name);
        let chunk = self.peek(key, name)?;
        let used = self.0.note_read(key, Tier::Memory);
        self.0.memory.touch(key, used);
        if used.has_left_disk {
            // Nobody fetches a chunk that stays hot in memory, so a restart would lose it.
            self.0.late.names().insert(name.to_name());
        }
        self.0.counting.memory_hits.add(1);
        Some(chunk)
    }

    /// Whether a chunk is in memory. Counts as no hit and no use.
    pub fn is_in_memory(&self, name: NameRef<'_>) -> bool {
        self.peek(Key::of(name), name).is_some()
    }

    pub(crate) fn peek(&self, key: Key, name: NameRef<'_>) -> Option<Chunk> {
        self.0.memory.get(key, name).or_else(|| self.0.drives.queued(name))
    }

    /// Returns a chunk from memory or disk. What comes from disk was checked, and is in memory from then on.
    pub async fn get(&self, name: NameRef<'_>) -> Option<(Chunk, Tier)> {
        if let Some(chunk) = self.in_memory(name) {
            return Some((chunk, Tier::Memory));
        }
        if let Some(chunk) = self.take_preloaded(name) {
            return Some((chunk, Tier::Disk));
        }
        let removals = self.0.removals.load(Ordering::SeqCst);
        let Some(chunk) = self.0.drives.find(Job::Read, name, Disk::plan_chunk).await.flatten() else {
            self.0.counting.misses.add(1);
            return None;
        };
        self.0.admit(Key::of(name), name, &chunk, removals);
        Some((chunk, Tier::Disk))
    }

    /// Moves a chunk that [`list_and_preload`](Self::list_and_preload) has read from disk into the memory cache, and returns it.
    /// Does no I/O, and so returns `None` for any other chunk.
    pub fn take_preloaded(&self, name: NameRef<'_>) -> Option<Chunk> {
        let removals = self.0.removals.load(Ordering::SeqCst);
        let key = Key::of(name);
        let chunk = self.0.preloaded.take(key, name)?;
        self.0.admit(key, name, &chunk, removals);
        Some(chunk)
    }

    /// Reads and checks a range of a chunk on disk, without the rest. `None`: only [`get`](Self::get) may find these bytes.
    pub async fn excerpt(&self, name: NameRef<'_>, range: Range<usize>) -> Option<Excerpt> {
        let found =
            self.0.drives.find(Job::Read, name, move |disk, name| disk.plan_excerpt(name.as_name(), range));
        let excerpt = found.await??;
        self.0.counting.disk_hits.add(1);
        // Unlike a whole chunk from disk, it is not read from memory afterwards.
        self.0.note_read(Key::of(name), Tier::Memory);
        Some(excerpt)
    }

    /// Whether the store certainly does not have a chunk. `false` if the disk is bypassed or does not answer, or if any drive is loading.
    pub async fn lacks(&self, name: NameRef<'_>) -> bool {
        !self.is_loading() && self.look_up(name).await == Some(false)
    }

    /// Whether the store certainly has a chunk. Does not read it. Counts as no hit, and as a use only during a prefetch.
    pub async fn has(&self, name: NameRef<'_>) -> bool {
        let key = Key::of(name);
        let has = self.look_up(name).await == Some(true);
        if has && let Some(used) = self.0.note_prefetch(key) {
            self.0.memory.touch(key, used);
        }
        has
    }

    /// Returns how many of these chunks the store [has](Self::has), up to the first that it lacks. Each drive gets at most one job, so
    /// pass no more than a few thousand names.
    pub async fn count_leading(&self, names: Vec<Name>) -> usize {
        let names: Arc<[Name]> = names.into();
        let missing = (0..names.len()).filter(|index| !self.is_in_memory(names[*index].as_name())).collect();
        let missing = self.0.drives.lacking(&names, missing).await;
        let count = missing.first().copied().unwrap_or(names.len());
        for name in &names[..count] {
            let key = Key::of(name.as_name());
            let Some(used) = self.0.note_prefetch(key) else { break };
            self.0.memory.touch(key, used);
        }
        count
    }

    async fn look_up(&self, name: NameRef<'_>) -> Option<bool> {
        if self.is_in_memory(name) {
            return Some(true);
        }
        self.0.drives.any(name, Disk::has).await
    }

    /// Waits until the disk has accepted its backlog of writes. Does not wait for a disk that is bypassed.
    pub async fn caught_up(&self) {
        while self.0.drives.healthy().next().is_some() && !self.0.late.names().is_empty() {
            tokio::time::sleep(POLL).await;
            self.0.write_late();
        }
    }

    /// Waits until the disk can take a further chunk. Callers get their turns in order, and so share the disk's speed. Does not wait for
    /// a disk that is bypassed, or has taken nothing for two seconds, and never waits longer than four seconds.
    pub async fn writable(&self) {
        _ = tokio::time::timeout(MAX_WRITE_WAIT, self.take_write_turn()).await;
    }

    async fn take_write_turn(&self) {
        let _turn = self.0.write_turn.lock().await;
        // Small files never wait, so the backlog may never end. A turn therefore also ends once a full chunk's worth has left it.
        let enough = self.0.late.names().accepted_bytes() + MAX_CHUNK as u64;
        let is_behind =
            |late: &Names| !late.is_empty() && !late.is_stalled() && late.accepted_bytes() < enough;
        while is_behind(&self.0.late.names()) && self.takes_writes() {
            tokio::time::sleep(POLL).await;
            self.0.write_late();
        }
    }

    /// Whether the newly inserted chunk with this name is queued for writing to disk. Returns `false` without a working, writable disk.
    pub fn is_accepted(&self, name: NameRef<'_>) -> bool {
        self.takes_writes() && self.0.write_if_late(name)
    }

    /// Waits until the newly inserted chunk with this name is queued for writing to disk. Returns at once without a working, writable disk.
    pub async fn accepted(&self, name: NameRef<'_>) {
        while self.takes_writes() && !self.0.write_if_late(name) {
            tokio::time::sleep(POLL).await;
        }
    }

    fn takes_writes(&self) -> bool {
        self.0.drives.healthy().next().is_some() && !self.0.drives.are_read_only()
    }

    /// Keeps a chunk. Never waits. If the disk is behind or bypassed, the chunk is counted, and in memory only until the disk has
    /// caught up.
    pub fn put(&self, name: Name, chunk: Chunk, keep: Keep) {
        if keep == Keep::Disk && !self.0.drives.is_empty() {
            Integrity::prepare(name.as_name(), &chunk);
        }
        let fits = chunk.bytes.len() <= MAX_CHUNK;
        let key = Key::of(name.as_name());
        let used = self.0.note_prefetch(key).unwrap_or_else(|| self.0.history.put(key));
        let was_evicted = used.has_left_disk || self.0.drives.is_empty() && used.is_return();
        if keep == Keep::Disk && was_evicted && self.0.memory.get(key, name.as_name()).is_none() {
            self.0.counting.refetched_bytes.add(chunk.bytes.len() as u64);
        }
        self.0.memory.put(key, name.as_name(), chunk.clone(), used);
        match keep {
            Keep::Memory => {}
            Keep::Disk => {
                self.0.history.own(key);
                if !self.0.write(&name, chunk) {
                    if fits {
                        self.0.late.names().insert(name);
                        self.0.fell_behind.notify_one();
                    }
                    self.0.counting.not_kept.add(1);
                }
            }
            Keep::Borrowed => {
                // A pin has reserved space only for the chunks that this node owns.
                if self.0.history.borrow(key) >= FETCHES_FOR_COPY
                    && self.0.drives.disks().all(Disk::has_spare_space)
                    && self.pinned_until(name.as_name()).is_none()
                {
                    self.0.write(&name, chunk);
                }
            }
        }
        self.0.preloaded.invalidate(key);
    }

    /// Returns a number that grows as the disk turns over. Whoever uses a decoded copy of a chunk [restores](Self::restore) the chunk
    /// once in each epoch.
    pub fn epoch(&self) -> u64 {
        self.0.drives.disks().map(|disk| disk.epoch.load(Ordering::Relaxed)).max().unwrap_or(0)
    }

    /// Writes a chunk again if the disk has lost it. Counts as no use, unless the chunk has to wait in memory for the disk.
    pub fn restore(&self, name: &Name, chunk: Chunk) {
        if !self.0.write(name, chunk.clone()) {
            self.put(name.clone(), chunk, Keep::Disk);
        }
    }

    /// Lets a chunk stay on disk as long as the hottest ones do.
    pub fn make_hot(&self, name: NameRef<'_>) {
        self.0.history.prefetch(Key::of(name));
    }

    /// Makes each chunk hot that is put or found, until the result is dropped. A large prefetched file would otherwise look like a scan,
    /// and evict its own beginning.
    pub fn prefetching(&self) -> Prefetching {
        Prefetching { _count: Arc::clone(&self.0.prefetches) }
    }

    /// Keeps the chunks below `prefix` from being evicted from the disk, also those that are put later. They have `length` bytes.
    /// Waits for drives that are loading, because they may have some of the chunks.
    ///
    /// # Errors
    /// Without a disk, or if pins would take more than [their share](crate::DiskStatus::max_pinned_bytes).
    pub async fn pin(&self, prefix: Name, length: u64) -> Result<Pin, PinError> {
        self.loaded().await;
        self.0.drives.pin(prefix, length).await
    }

    /// Lets a pin hold for at least `time` from now, also after a restart. Removing its chunks [by prefix](Self::remove_below) ends it.
    ///
    /// # Errors
    /// If the disk does not answer, or the pin has ended in that way.
    pub async fn keep_pin(&self, pin: Pin, time: Duration) -> Result<(), PinError> {
        // The clock of pins has whole seconds.
        self.0.drives.keep_pin(pin, time.as_secs().saturating_add(1)).await
    }

    /// Returns the time until which a chunk is pinned, in seconds since 1970.
    pub fn pinned_until(&self, name: NameRef<'_>) -> Option<u64> {
        self.0.drives.disks().filter_map(|disk| disk.pinned_until(name)).max()
    }

    /// Whether a chunk is on disk, and is not being evicted. If it is not, it is written at once if the store still has it: ask again later.
    pub async fn persist(&self, name: &Name) -> bool {
        if self.0.drives.any(name.as_name(), Disk::keeps).await == Some(true) {
            return true;
        }
        if let Some((chunk, _)) = self.get(name.as_name()).await {
            self.0.write(name, chunk);
        }
        self.0.drives.disks().for_each(|disk| disk.queue.flush());
        false
    }

    /// Returns about how many bytes can be put behind a chunk before that chunk may be evicted. Readers fetch no further ahead.
    pub fn room_ahead(&self) -> u64 {
        let disk: u64 = self.0.drives.disks().filter(|disk| !disk.is_read_only()).map(Disk::capacity).sum();
        self.room_in_memory().max(disk / 100 * PASSING_PERCENT)
    }

    /// Like [`room_ahead`](Self::room_ahead), for chunks that are kept in memory only.
    pub fn room_in_memory(&self) -> u64 {
        self.0.memory.passing_room()
    }

    /// Returns the space for chunks on the drives that are not bypassed.
    pub fn healthy_capacity(&self) -> u64 {
        self.0.drives.healthy().map(|drive| drive.disk.capacity()).sum()
    }

    /// Replaces the limits of origins. One that is beyond its share of a full drive evicts only its own chunks.
    pub fn set_shares(&self, shares: &Shares) {
        for disk in self.0.drives.disks() {
            disk.shares.lock().clone_from(shares);
        }
    }

    /// Removes a chunk that is damaged or wrong.
    pub fn remove(&self, name: NameRef<'_>) {
        self.remove_from(self.0.drives.allocated(), name);
    }

    /// Removes a chunk from memory and from some drives. Returns `false` if the queue of one of them is full.
    fn remove_from<'a>(&self, drives: impl IntoIterator<Item = &'a Running>, name: NameRef<'_>) -> bool {
        let key = Key::of(name);
        self.0.history.forget(key);
        self.0.memory.remove(key);
        let mut late = self.0.late.names();
        late.remove(name);
        let mut is_queued = true;
        for Running { disk, .. } in drives {
            is_queued &= disk.queue.remove(name.to_name());
        }
        drop(late);
        self.0.preloaded.invalidate(key);
        self.0.removals.fetch_add(1, Ordering::SeqCst);
        self.0.memory.remove(key);
        is_queued
    }

    /// Returns chunks on disk that are not [marked](Self::mark_published) as published, the oldest first. Waits until
    /// there is one. Never returns without a disk.
    pub async fn unpublished(&self, limit: usize) -> Vec<Stored> {
        self.0.drives.unpublished(limit.max(1)).await
    }

    /// Notes that the published chunks were published under `marker`, a name that stands for the directory's knowledge of them.
    pub async fn set_publication(&self, marker: &Name) {
        for drive in self.0.drives.allocated() {
            drive.set_publication(marker.clone()).await;
        }
    }

    /// Makes all chunks [unpublished](Self::unpublished) on each drive that has another [marker](Self::set_publication), and gives it
    /// this one. A bypassed drive keeps its marker until a later call.
    pub async fn republish_under(&self, marker: &Name) {
        for drive in self.0.drives.allocated() {
            drive.republish_under(marker).await;
        }
    }

    /// Notes that chunks are published. If the disk is bypassed, they are told again later.
    pub async fn mark_published(&self, names: &[Name]) {
        self.0.drives.mark_published(names.into()).await;
    }

    /// Returns names that leave the disk. Waits until there are some. Their region is used again when [`Leaving`] is
    /// dropped, or after 5 s. Never returns without a disk.
    pub async fn leaving(&self) -> Leaving {
        // The caller checks which chunks of the same objects remain, and needs all drives for that.
        self.loaded().await;
        self.0.drives.leaving().await
    }

    /// Returns the first chunks on disk whose names begin with `prefix`, in the order of names.
    pub async fn list(&self, prefix: NameRef<'_>, limit: usize) -> Vec<Stored> {
        self.try_list(prefix, limit).await.unwrap_or_default()
    }

    /// The same as [`list`](Self::list), but `None` if the disk is bypassed or does not answer.
    pub async fn try_list(&self, prefix: NameRef<'_>, limit: usize) -> Option<Vec<Stored>> {
        self.0.drives.list(prefix, None, limit).await
    }

    /// Like [`try_list`](Self::try_list), for the names that come after `after`.
    pub async fn list_after(&self, prefix: NameRef<'_>, after: &Name, limit: usize) -> Option<Vec<Stored>> {
        self.0.drives.list(prefix, Some(after), limit).await
    }

    /// Returns the names on disk that begin with `prefix` and are [marked](Self::mark_published) as published, or `None` if the disk does
    /// not answer.
    pub async fn published_below(&self, prefix: NameRef<'_>) -> Option<BTreeSet<Name>> {
        self.0.drives.published_below(prefix).await
    }

    /// Whether there was nothing on disk when the store was opened: earlier copies are gone.
    pub fn is_new(&self) -> bool {
        self.0.is_new
    }

    /// Returns the state of the store.
    pub fn status(&self) -> Status {
        let Inner { settings, memory, drives, counting, .. } = &*self.0;
        let drives: Vec<_> = drives.disks().map(Disk::status).collect();
        let disk = drives.iter().cloned().reduce(DiskStatus::merge);
        let memory =
            MemoryStatus { capacity: settings.memory, bytes: memory.bytes(), chunks: memory.chunks() };
        Status { memory, disk, drives, counters: counting.snapshot() }
    }

    /// Returns the memory of the disk's index as of its last write, and the most that it takes. `None` without a disk.
    pub fn index_memory(&self) -> Option<(u64, u64)> {
        self.0.drives.disks().map(Disk::index_memory).reduce(|sum, more| (sum.0 + more.0, sum.1 + more.1))
    }

    /// Returns the number of operations that the drives have begun, such as jobs and writes.
    #[cfg(test)]
    pub(crate) fn operations(&self) -> u64 {
        self.0.drives.disks().map(|disk| disk.health.operations()).sum()
    }

    /// Finishes writes, and unlocks the folders for the node's new process. New chunks stay in memory from now on.
    ///
    /// The chunks on disk remain readable, and each is verified as a whole. A drive is bypassed from the first chunk that the
    /// new process has overwritten. Under a memory limit, most chunks leave the memory, because both processes share that limit.
    pub async fn hand_over(&self) {
        self.0.memory.shrink_to(limit::capped(self.0.settings.memory, HANDED_OVER_DIVISOR));
        join_all(self.0.drives.0.iter().map(Running::hand_over)).await;
    }

    /// Finishes writes, and gives the folder free. Does not wait for a disk that hangs. Dropping the last clone does the
    /// same, but blocks the thread.
    pub async fn close(&self) {
        join_all(self.0.drives.0.iter().map(Running::close)).await;
    }
}

impl Inner {
    /// Makes a chunk hot in the history. `None` if no prefetch is under way.
    fn note_prefetch(&self, key: Key) -> Option<Use> {
        (Arc::strong_count(&self.prefetches) > 1).then(|| self.history.prefetch(key))
    }

    fn note_read(&self, key: Key, tier: Tier) -> Use {
        self.note_prefetch(key).unwrap_or_else(|| self.history.read(key, tier))
    }

    /// Puts a chunk that was read from disk into the memory cache, and counts the hit. `removals` is the value that
    /// [`Self::removals`] had before that read, and reveals a concurrent removal.
    fn admit(&self, key: Key, name: NameRef<'_>, chunk: &Chunk, removals: u64) {
        self.counting.disk_hits.add(1);
        self.memory.put(key, name, chunk.clone(), self.note_read(key, Tier::Disk));
        if self.removals.load(Ordering::SeqCst) != removals {
            // A chunk was removed from the store during the read. If it was this one, the put above must not bring it back.
            self.memory.remove(key);
        }
    }

    /// Lets the disk write a chunk. Returns `false` if it cannot do so now.
    fn write(&self, name: &Name, chunk: Chunk) -> bool {
        self.drives.is_empty()
            || self.drives.are_read_only()
            || chunk.bytes.len() <= MAX_CHUNK && self.drives.write(name, chunk)
    }

    /// Lets the disk write a chunk that came while it was behind. Returns `false` if it is still behind.
    fn write_if_late(&self, name: NameRef<'_>) -> bool {
        let mut late = self.late.names();
        if late.contains(name) && !self.retry_write(&mut late, &name.to_name()) {
            return false;
        }
        late.remove(name);
        true
    }

    /// Lets the disk write chunks that came while it was behind, as many as it takes now.
    fn write_late(&self) {
        let mut late = self.late.names();
        while let Some(name) = late.pop_first() {
            if !self.retry_write(&mut late, &name) {
                late.insert(name);
                return;
            }
        }
    }

    /// Offers a late chunk to the disk again. Returns `false` if it is refused, and `true` if it is accepted or has left the memory.
    fn retry_write(&self, late: &mut Names, name: &Name) -> bool {
        let Some(chunk) = self.memory.get(Key::of(name.as_name()), name.as_name()) else { return true };
        let len = chunk.bytes.len();
        let is_accepted = self.write(name, chunk);
        late.note_attempt(len, is_accepted);
        is_accepted
    }
}

/// Writes late chunks, ends lost pins and sizes the history, until the store is dropped.
async fn maintain(store: Weak<Inner>) {
    while let Some(store) = store.upgrade() {
        store.write_late();
        store.drives.end_lost_pins();
        store.history.fit(store.memory.chunks().max(store.drives.disks().map(Disk::chunks).sum()));
        let is_catching_up = !store.late.names().is_empty() && store.drives.healthy().next().is_some();
        let fell_behind = Arc::clone(&store.fell_behind);
        drop(store);
        // A drive empties its queue long before `RETRY`. If it stood idle, late chunks would leave the memory unwritten.
        tokio::time::sleep(POLL).await;
        if !is_catching_up {
            _ = tokio::time::timeout(RETRY, fell_behind.notified()).await;
        }
    }
}
