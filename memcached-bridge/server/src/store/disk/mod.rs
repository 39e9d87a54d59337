//! Items on disk. They come here when they leave memory, and go back to memory when they are read.
//!
//! ```text
//!             evicted                       full                       oldest
//! memory ───────────────► open segment ───────────► disk ─────────────────────────► gone
//!    ▲                          ▲                     │                  │
//!    │                          └─────────────────────┼── read meanwhile ┘
//!    └────────────────────────────────────────────────┘ get
//! ```
//!
//! The disk is one log of segments. The places say where in it each item is. They are in memory, one table for each
//! shard, and change under the shard's lock together with the items in memory. So an item that is overwritten or deleted is gone from
//! disk at once, though its bytes are still there.
//!
//! An item that was read stays on disk, too. If it leaves memory unchanged it need not be written again.
//!
//! **I/O** is the shell's: one thread does the [`Job`]s, and others read. Nobody who holds a shard waits for the disk. If it is behind,
//! items that leave memory are lost, as they are without a disk.
//!
//! **After a restart** the items are there again if the store was [closed](super::Store::close). Then the places were saved. They are
//! deleted before the store [begins](super::Store::begin) to answer requests. So after a crash there are none, and the disk starts empty,
//! because its items may be out of date.

mod log;
mod places;
mod record;
mod saved;
#[cfg(test)]
mod tests;
mod walk;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use crossbeam_queue::ArrayQueue;
use serde::{Deserialize, Serialize};

use log::Log;
pub use log::{Job, SegmentId};
pub use places::Place;
pub(super) use places::{KeyId, Places};
pub use saved::NotSaved;
pub(super) use walk::LogWalk;
pub use walk::Stretch;

use super::entry::{hold, lock};
use super::{Expiry, Item, Now, Patience, Shard, Store};

/// The least space on disk.
pub const MIN_DISK_BYTES: u64 = 64 << 20;
/// Segments that a log has at least, unless they would be longer than [`MAX_SEGMENT_BYTES`].
const MIN_SEGMENTS: u64 = 32;
const MAX_SEGMENT_BYTES: u64 = 4 << 20;
/// Most items that can wait to be read for packet workers. If there are more, workers ask again later.
const MAX_REQUESTS: usize = 256;
/// Bytes that are read first. Most records are not longer.
const FIRST_READ: usize = 4096;

/// An item that is on disk and not in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted {
    pub(super) key_hash: u64,
    pub(super) place: Place,
}

/// An item on its way from the disk.
#[derive(Debug)]
pub struct Reading {
    wanted: Wanted,
    generation: u32,
    /// What has been read of its record. The shell appends [`missing`](Self::missing) bytes, until none are.
    pub bytes: Vec<u8>,
    /// The first byte behind the segment.
    end: u64,
}

impl Reading {
    /// The offset from which to read on.
    pub fn offset(&self) -> u64 {
        self.wanted.place.offset() + self.bytes.len() as u64
    }

    /// How many bytes to read next. 0 if the record is whole.
    pub fn missing(&self) -> usize {
        let wanted = record::length(&self.bytes).unwrap_or(FIRST_READ);
        let left = usize::try_from(self.end.saturating_sub(self.offset())).unwrap_or(usize::MAX);
        wanted.saturating_sub(self.bytes.len()).min(left)
    }
}

/// Usage and counters of the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskUsage {
    /// Items on disk. Some are in memory, too.
    pub items: u64,
    /// Bytes that the log can have.
    pub limit_bytes: u64,
    /// Bytes of the segments that are not free.
    #[serde(default)]
    pub used_bytes: u64,
    /// Items evicted from disk.
    #[serde(default)]
    pub evicted: u64,
    /// Items read from disk.
    pub read: u64,
    /// Items written to disk.
    pub written: u64,
    /// Items that left memory and were lost, because the disk was behind or had no room for them.
    pub not_kept: u64,
    /// Items that were lost because the disk failed, or returned other bytes.
    pub lost: u64,
}

/// The disk of a store.
pub(super) struct Disk {
    log: Mutex<Log>,
    /// Signals a new job, and the end of one.
    changed: Condvar,
    /// Items to be read for packet workers, which cannot wait for the disk.
    requests: ArrayQueue<Wanted>,
    /// The thread that reads them.
    reader: OnceLock<Thread>,
    limit_bytes: u64,
    segment_bytes: u64,
    /// Unix time at which the store's clock was 0, in seconds.
    unix_at_zero: AtomicU64,
    read: AtomicU64,
    written: AtomicU64,
    pub(super) not_kept: AtomicU64,
    lost: AtomicU64,
    evicted: AtomicU64,
}

impl Disk {
    pub(super) fn new(capacity_bytes: u64) -> Self {
        let segment = (capacity_bytes / MIN_SEGMENTS).clamp(1, MAX_SEGMENT_BYTES);
        let segment = if segment.is_power_of_two() { segment } else { segment.next_power_of_two() / 2 };
        let capacity = capacity_bytes.min(places::MAX_LOG_BYTES);
        let segments = u32::try_from(capacity / segment).unwrap_or(u32::MAX);
        Self {
            log: Mutex::new(Log::new(segment, segments)),
            changed: Condvar::new(),
            requests: ArrayQueue::new(MAX_REQUESTS),
            reader: OnceLock::new(),
            limit_bytes: u64::from(segments) * segment,
            segment_bytes: segment,
            unix_at_zero: AtomicU64::new(0),
            read: AtomicU64::new(0),
            written: AtomicU64::new(0),
            not_kept: AtomicU64::new(0),
            lost: AtomicU64::new(0),
            evicted: AtomicU64::new(0),
        }
    }

    fn segments(&self) -> u32 {
        (self.limit_bytes / self.segment_bytes) as u32
    }

    fn unix_at_zero(&self) -> u64 {
        self.unix_at_zero.load(Ordering::Relaxed)
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends an item, unless the disk has it. Returns whether the disk has it then.
    pub(super) fn keep(
        &self,
        places: &mut Places,
        limit: usize,
        key_hash: u64,
        item: &Item,
        patience: Patience,
    ) -> bool {
        let key = KeyId::of(key_hash);
        if places.find(key).is_some() {
            // The item was read from disk and has not changed since.
            return true;
        }
        let place = hold(&self.log, patience).ok().and_then(|mut log| {
            if !places.has_room(limit) {
                log.is_crowded = true;
                self.changed.notify_all();
                return None;
            }
            self.append(&mut log, item, false)
        });
        place.inspect(|place| places.put(key, *place)).is_some()
    }

    /// Appends an item to the log. If it moves within the log it may take the last free segment.
    fn append(&self, log: &mut Log, item: &Item, moves: bool) -> Option<Place> {
        let opened = log.opened;
        let place = log.append(item, item.expiry.to_unix(self.unix_at_zero()), moves);
        if log.opened != opened {
            self.changed.notify_all();
        }
        self.written.fetch_add(place.is_some().into(), Ordering::Relaxed);
        place
    }
}

impl Store {
    /// What the disk has. `None` if there is none.
    pub fn disk_usage(&self) -> Option<DiskUsage> {
        let disk = self.disk.as_ref()?;
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let used_bytes = disk.log().used_bytes();
        Some(DiskUsage {
            items: self.shards.iter().map(|shard| lock(shard).places.len() as u64).sum(),
            limit_bytes: disk.limit_bytes,
            used_bytes,
            evicted: read(&disk.evicted),
            read: read(&disk.read),
            written: read(&disk.written),
            not_kept: read(&disk.not_kept),
            lost: read(&disk.lost),
        })
    }

    /// Begins to answer requests, at the time `now`. A store with a disk answers none before.
    pub fn begin(&self, now: Now) {
        let Some(disk) = &self.disk else { return };
        let unix_at_zero = now.unix.saturating_sub(now.seconds().into());
        disk.unix_at_zero.store(unix_at_zero, Ordering::Relaxed);
        // The time was saved as Unix time.
        let flush_at = self.flush_at.load(Ordering::Relaxed);
        if flush_at != u64::MAX {
            self.flush_at.store(flush_at.saturating_sub(unix_at_zero), Ordering::Relaxed);
        }
        self.is_closed.store(false, Ordering::SeqCst);
    }

    /// Removes an item from disk without reading it. For requests that change an item and have waited long enough.
    pub(crate) fn lose(&self, wanted: Wanted, patience: Patience) {
        let Wanted { key_hash, place } = wanted;
        if let Some(disk) = &self.disk
            && let Ok(mut shard) = hold(self.shard_of(key_hash), patience)
            && shard.places.find(KeyId::of(key_hash)) == Some(place)
        {
            shard.places.remove(KeyId::of(key_hash));
            disk.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Begins to read an item. `None` if it is not there any more.
    pub fn read_from_disk(&self, wanted: Wanted) -> Option<Reading> {
        let (disk, place) = (self.disk.as_ref()?, wanted.place);
        let shard = lock(self.shard_of(wanted.key_hash));
        if shard.places.find(KeyId::of(wanted.key_hash)) != Some(place) {
            return None;
        }
        let log = disk.log();
        let end = log.bytes_of(log.segment_of(place)).end;
        Some(Reading { wanted, generation: log.generation(place), bytes: log.find(place), end })
    }

    /// Puts an item that was read into memory, unless it was changed meanwhile. If `reading` is not whole or damaged, the item is gone.
    pub fn restore(&self, reading: &Reading, now: Now) {
        let Some(disk) = &self.disk else { return };
        let Wanted { key_hash, place } = reading.wanted;
        let key = KeyId::of(key_hash);
        let flushed_below = self.flushed_below(now);
        let mut shard = lock(self.shard_of(key_hash));
        let is_there = !self.is_closed() && shard.places.find(key) == Some(place);
        if !is_there || disk.log().generation(place) != reading.generation {
            return;
        }
        let record = record::read(&reading.bytes);
        if record.is_none() {
            disk.lost.fetch_add(1, Ordering::Relaxed);
        }
        let item = record
            .filter(|record| self.hasher.hash(0, record.key) == key_hash)
            .map(|record| record.item(Expiry::from_unix(record.ends, disk.unix_at_zero())))
            .filter(|item| !item.is_dead(flushed_below, now));
        let Some(mut item) = item else { return shard.places.remove(key) };
        disk.read.fetch_add(1, Ordering::Relaxed);
        item.fetched |= shard.places.note_read(key);
        if shard.table.find(key_hash as u32, item.key()).is_none() {
            item.accessed = now.seconds();
            self.put(&mut shard, key_hash, None, item, now, Patience::Wait);
        }
    }

    /// Has an item read by whoever takes [requests](Self::next_request). Neither waits nor allocates. `false` if too many wait.
    pub fn request(&self, wanted: Wanted) -> bool {
        let Some(disk) = &self.disk else { return false };
        let is_taken = disk.requests.push(wanted).is_ok();
        disk.reader.get().into_iter().for_each(Thread::unpark);
        is_taken
    }

    /// Waits for the next [request](Self::request). `None` if the store is closed. For one thread alone.
    pub fn next_request(&self) -> Option<Wanted> {
        let disk = self.disk.as_ref()?;
        disk.reader.get_or_init(thread::current);
        loop {
            if self.is_closed() {
                return None;
            }
            match disk.requests.pop() {
                Some(wanted) => return Some(wanted),
                None => thread::park(),
            }
        }
    }

    /// Waits until there is something to do with the disk. `None` if the store is closed. For one thread alone.
    pub fn next_job(&self) -> Option<Job> {
        let disk = self.disk.as_ref()?;
        let mut log = disk.log();
        loop {
            if let Some(job) = log.next_job() {
                return Some(job);
            }
            if log.is_stopped {
                return None;
            }
            log = disk.changed.wait(log).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// A segment was written, or could not be: then its items are gone.
    pub fn wrote(&self, segment: SegmentId, succeeded: bool) {
        let Some(disk) = &self.disk else { return };
        if succeeded {
            disk.log().wrote(segment);
            disk.changed.notify_all();
        } else {
            self.give_up(disk, segment);
        }
    }

    /// Empties the segment with these records. Items that were read from it go to the end of the log. `None` if it could not be read:
    /// then its items are gone.
    pub fn empty(&self, segment: SegmentId, records: Option<&[u8]>, now: Now) {
        let Some(disk) = &self.disk else { return };
        let range = disk.log().bytes_of(segment);
        let flushed_below = self.flushed_below(now);
        let (mut rest, mut place) = (records.unwrap_or_default(), range.start);
        while !rest.is_empty() {
            let Some(record) = record::read(rest) else { break };
            let key_hash = self.hasher.hash(0, record.key);
            let key = KeyId::of(key_hash);
            let mut shard = lock(self.shard_of(key_hash));
            if let Some(was_read) = shard.places.was_read(key, Place::at(place)) {
                // An item that is in memory, too, is written again when it leaves memory. After the store was closed, no item leaves.
                let is_in_memory = shard.table.find(key_hash as u32, record.key).is_some();
                let stays = if is_in_memory { self.is_closed() } else { was_read };
                let item = record.item(Expiry::from_unix(record.ends, disk.unix_at_zero()));
                let is_alive = !item.is_dead(flushed_below, now);
                match (stays && is_alive).then(|| disk.append(&mut disk.log(), &item, true)).flatten() {
                    Some(place) => shard.places.set(key, place),
                    None => {
                        shard.places.remove(key);
                        disk.evicted.fetch_add((is_alive && !is_in_memory).into(), Ordering::Relaxed);
                    }
                }
            }
            drop(shard);
            let length = record::length(rest).unwrap_or(0).next_multiple_of(places::UNIT as usize);
            rest = rest.get(length..).unwrap_or_default();
            place += length as u64;
        }
        if records.is_none() || !rest.is_empty() {
            return self.give_up(disk, segment);
        }
        disk.log().emptied(segment);
        disk.changed.notify_all();
    }

    /// Forgets the items of a segment whose records cannot be had.
    fn give_up(&self, disk: &Disk, segment: SegmentId) {
        let range = disk.log().bytes_of(segment);
        for shard in &self.shards {
            let mut shard = lock(shard);
            let before = shard.places.len();
            shard.places.remove_all(&range);
            disk.lost.fetch_add((before - shard.places.len()) as u64, Ordering::Relaxed);
        }
        disk.log().emptied(segment);
        disk.changed.notify_all();
    }

    /// Answers no more requests, and appends all items in memory to the log, as many as the disk takes until `deadline`. When the last
    /// [job](Self::next_job) is done, [`save`](Self::save) tells what the next start has to know.
    pub fn close(&self, now: Now, deadline: Instant) {
        self.offered.void_all(|| self.is_closed.store(true, Ordering::SeqCst));
        let Some(disk) = &self.disk else { return };
        disk.reader.get().into_iter().for_each(Thread::unpark);
        loop {
            let written = disk.written.load(Ordering::Relaxed);
            for shard in &self.shards {
                let mut next = Some(0);
                while let Some(slot) = next {
                    next = self.write_shard(disk, shard, slot, now);
                    if next.is_some() && !disk.wait_for_room(deadline) {
                        break;
                    }
                }
            }
            // Items whose segment was emptied meanwhile are written in another pass.
            if disk.written.load(Ordering::Relaxed) == written || Instant::now() >= deadline {
                break;
            }
        }
        disk.log().stop();
        disk.changed.notify_all();
    }

    /// Appends the items of a shard that the disk does not have, from a slot on. Returns where to go on if the disk is behind.
    fn write_shard(&self, disk: &Disk, shard: &Mutex<Shard>, slot: usize, now: Now) -> Option<usize> {
        let flushed_below = self.flushed_below(now);
        let mut shard = lock(shard);
        let Shard { table, places, .. } = &mut *shard;
        let fits = |item: &Item| record::space(item) as u64 <= disk.segment_bytes;
        let mut live =
            table.items_from(slot).filter(|(_, item)| fits(item) && !item.is_dead(flushed_below, now));
        let missing = live.find(|(_, item)| {
            let key_hash = self.hasher.hash(0, item.key());
            // These are the newest items, and the memory is needed for a moment only.
            !disk.keep(places, 2 * self.places_limit(), key_hash, item, Patience::Wait)
        });
        missing.map(|(slot, _)| slot)
    }
}

impl Disk {
    /// Waits until the disk has done something. `false` after `deadline`.
    fn wait_for_room(&self, deadline: Instant) -> bool {
        let left = deadline.saturating_duration_since(Instant::now());
        let step = left.min(Duration::from_millis(50));
        drop(self.changed.wait_timeout(self.log(), step).unwrap_or_else(PoisonError::into_inner));
        !left.is_zero()
    }
}
