//! The store of a simulated node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fabric_chunk::purge::{Drive, purge};
use fabric_chunk::{Chunk, DriveState, Keep, Stored, Tier};
use fabric_content::Store;
use fabric_content::chunk::CHUNK_LEN;
use futures_util::future::BoxFuture;
use naming::{Digest, Name, NameRef};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::world::{DIGEST, World};

/// The time after which a read that hangs takes its drive out of use.
const READ_LIMIT: Duration = Duration::from_secs(1);
/// The number of removals that the queue of a slow drive holds.
const QUEUE_LEN: usize = 16;
/// The number of chunks that may wait for a slow drive. It drops further ones.
const WRITE_QUEUE_LEN: u32 = 8;

pub struct Disk {
    world: World,
    /// Chunks on the disk. The memory holds a quarter as many, or some if there is no disk.
    capacity: usize,
    state: Arc<Mutex<State>>,
    news: Notify,
}

#[derive(Default)]
struct State {
    disk: Fifo,
    memory: Fifo,
    unpublished: Vec<Name>,
    leaving: Vec<Name>,
    /// The number of drives beside the first.
    further_drives: usize,
    /// The chunks of each drive that is out of use.
    stalled: BTreeMap<usize, BTreeMap<Name, Chunk>>,
    /// The drive that stalls during the next read.
    stalling: Option<usize>,
    /// How often a drive has stalled or recovered.
    changes: u64,
    /// The chunks that were put while no drive was in use.
    late: Vec<Name>,
    /// Whether stalled drives lose removals, as they do when their queues are full.
    loses_removals: bool,
    /// The time in which a purge writes one removal.
    removal_time: Duration,
    /// The removals of purges that are not written yet.
    queued_removals: usize,
    /// The time in which the drive writes one full chunk.
    write_time: Duration,
    /// The time at which a slow drive has written all that it has accepted.
    busy_until: Option<Instant>,
}

impl State {
    fn has_healthy_drive(&self) -> bool {
        self.stalled.len() <= self.further_drives
    }

    /// Returns the time at which the full queue of a slow drive takes a chunk again. `None` if it does so now.
    fn full_until(&self) -> Option<Instant> {
        let free_at = self.busy_until?.checked_sub(self.write_time * WRITE_QUEUE_LEN)?;
        (free_at > Instant::now()).then_some(free_at)
    }

    /// Adds a chunk to the work of a slow drive. Returns `false` if its queue is full.
    fn queue_write(&mut self, chunk: &Chunk) -> bool {
        if (chunk.bytes.len() as u64) < CHUNK_LEN {
            return true;
        }
        if self.full_until().is_some() {
            return false;
        }
        self.busy_until = self.busy_until.max(Some(Instant::now())).map(|start| start + self.write_time);
        true
    }
}

#[derive(Default)]
struct Fifo {
    chunks: BTreeMap<Name, Chunk>,
    oldest: VecDeque<Name>,
}

impl Fifo {
    fn remove(&mut self, name: NameRef<'_>) {
        self.chunks.remove(name.as_bytes());
        self.oldest.retain(|other| other.as_name() != name);
    }

    /// Returns the name that makes room.
    fn put(&mut self, name: Name, chunk: Chunk, capacity: usize) -> Option<Name> {
        if self.chunks.insert(name.clone(), chunk).is_none() {
            self.oldest.push_back(name);
        }
        let is_full = self.oldest.len() > capacity;
        self.oldest.pop_front_if(|_| is_full).inspect(|gone| _ = self.chunks.remove(gone))
    }
}

fn stored(name: &Name) -> Stored {
    Stored { name: name.clone(), digest: Some(*DIGEST), length: 0 }
}

impl Disk {
    pub fn new(world: World, capacity: usize) -> Self {
        Self { world, capacity, state: Arc::default(), news: Notify::new() }
    }

    pub fn names(&self) -> Vec<Name> {
        self.state.lock().unwrap().disk.chunks.keys().cloned().collect()
    }

    /// Empties the memory, as other downloads would.
    pub fn evict_memory(&self) {
        self.state.lock().unwrap().memory = Fifo::default();
    }

    /// Spreads the chunks over several drives.
    pub fn set_drives(&self, count: usize) {
        self.state.lock().unwrap().further_drives = count - 1;
    }

    /// Lets purges take this time for each chunk.
    pub fn set_removal_time(&self, time: Duration) {
        self.state.lock().unwrap().removal_time = time;
    }

    /// Lets the drive take this time for each full chunk.
    pub fn set_write_time(&self, time: Duration) {
        self.state.lock().unwrap().write_time = time;
    }

    /// Lets stalled drives lose removals, as they do when their queues are full.
    pub fn lose_removals(&self) {
        self.state.lock().unwrap().loses_removals = true;
    }

    /// Takes a drive out of use. It counts as empty until it is [resumed](Self::resume).
    pub fn stall(&self, drive: usize) {
        let mut state = self.state.lock().unwrap();
        let count = state.further_drives + 1;
        let is_last = state.stalled.len() + 1 >= count;
        let is_on_drive =
            |name: &Name| usize::from(Digest::of(name.as_bytes()).as_bytes()[0]) % count == drive;
        let chunks =
            BTreeMap::from_iter(state.disk.chunks.extract_if(.., |name, _| is_last || is_on_drive(name)));
        state.stalled.entry(drive).or_default().extend(chunks);
        state.changes += 1;
    }

    /// Lets the next read from disk hang, and take a drive out of use.
    pub fn stall_in_next_read(&self, drive: usize) {
        self.state.lock().unwrap().stalling = Some(drive);
    }

    /// Uses a drive again, and writes the chunks that have waited in memory.
    pub fn resume(&self, drive: usize) {
        let mut state = self.state.lock().unwrap();
        state.stalling = None;
        let Some(chunks) = state.stalled.remove(&drive) else { return };
        state.disk.chunks.extend(chunks);
        state.changes += 1;
        let late = std::mem::take(&mut state.late);
        drop(state);
        for name in late {
            if let Some(chunk) = self.in_memory(name.as_name()) {
                self.put(name, chunk, Keep::Disk);
            }
        }
    }

    /// Frees all chunks. A world has reference cycles, and would otherwise keep them until the process ends.
    pub fn clear(&self) {
        *self.state.lock().unwrap() = State::default();
    }

    /// Returns the names below `prefix` in memory and on the drives that are in use.
    fn stored_below(&self, prefix: NameRef<'_>) -> BTreeSet<Name> {
        let state = self.state.lock().unwrap();
        let names = state.disk.chunks.keys().chain(state.memory.chunks.keys());
        names.filter(|name| name.as_name().starts_with(prefix)).cloned().collect()
    }

    async fn find(&self, name: NameRef<'_>) -> Option<(Chunk, Tier)> {
        if let Some(chunk) = self.in_memory(name) {
            return Some((chunk, Tier::Memory));
        }
        self.world.disk_delay().await;
        let state = self.state.lock().unwrap();
        state.disk.chunks.get(name.as_bytes()).map(|chunk| (chunk.clone(), Tier::Disk))
    }

    async fn wait_for(&self, list: impl Fn(&State) -> &Vec<Name>) -> Vec<Name> {
        loop {
            let news = self.news.notified();
            let names = list(&self.state.lock().unwrap()).clone();
            if !names.is_empty() {
                return names;
            }
            news.await;
        }
    }
}

/// Frees the names of chunks once they are withdrawn.
struct Leaving(Arc<Mutex<State>>, Vec<Name>);

impl Drop for Leaving {
    fn drop(&mut self) {
        self.0.lock().unwrap().leaving.retain(|name| !self.1.contains(name));
    }
}

impl Drive for Disk {
    async fn names(&self, prefix: NameRef<'_>) -> Option<Vec<Name>> {
        Some(Vec::from_iter(self.stored_below(prefix)))
    }

    fn queue_removal(&self, name: &Name) -> bool {
        let mut state = self.state.lock().unwrap();
        if state.queued_removals >= QUEUE_LEN {
            return false;
        }
        state.queued_removals += 1;
        drop(state);
        self.remove(name.as_name());
        true
    }

    async fn flush(&self, removals: Vec<&Name>) -> Option<()> {
        let removal_time = self.state.lock().unwrap().removal_time;
        if !removal_time.is_zero() {
            tokio::time::sleep(removal_time * removals.len().max(1) as u32).await;
        }
        self.state.lock().unwrap().queued_removals = 0;
        Some(())
    }
}

impl Store for Disk {
    fn in_memory(&self, name: NameRef<'_>) -> Option<Chunk> {
        self.state.lock().unwrap().memory.chunks.get(name.as_bytes()).cloned()
    }

    fn get<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, Option<(Chunk, Tier)>> {
        Box::pin(async move {
            let is_on_disk = !self.is_in_memory(name);
            let stalling = self.state.lock().unwrap().stalling.take_if(|_| is_on_disk);
            if let Some(drive) = stalling {
                tokio::time::sleep(READ_LIMIT).await;
                self.stall(drive);
            }
            self.find(name).await
        })
    }

    fn has<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, bool> {
        Box::pin(async move { self.find(name).await.is_some() })
    }

    fn lacks<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, bool> {
        Box::pin(async move { self.find(name).await.is_none() && self.has_healthy_drive() })
    }

    fn list<'a>(&'a self, prefix: NameRef<'a>, limit: usize) -> BoxFuture<'a, Option<Vec<Stored>>> {
        let names = self.names();
        let below = names.iter().filter(|name| name.as_name().starts_with(prefix));
        Box::pin(std::future::ready(
            self.has_healthy_drive().then(|| below.take(limit).map(stored).collect()),
        ))
    }

    fn names_below<'a>(&'a self, prefix: NameRef<'a>) -> BoxFuture<'a, Option<BTreeSet<Name>>> {
        Box::pin(std::future::ready(self.has_healthy_drive().then(|| self.stored_below(prefix))))
    }

    fn put(&self, name: Name, chunk: Chunk, keep: Keep) {
        let mut state = self.state.lock().unwrap();
        state.memory.put(name.clone(), chunk.clone(), (self.capacity / 4).max(3));
        let is_known = state.disk.chunks.contains_key(&name) || state.leaving.contains(&name);
        if keep != Keep::Disk || self.capacity == 0 || is_known {
            return;
        }
        if !state.has_healthy_drive() {
            return state.late.push(name);
        }
        if !state.queue_write(&chunk) {
            return;
        }
        state.unpublished.push(name.clone());
        if let Some(gone) = state.disk.put(name, chunk, self.capacity) {
            state.unpublished.retain(|name| *name != gone);
            state.leaving.push(gone);
        }
        self.news.notify_waiters();
    }

    fn writable(&self) -> BoxFuture<'_, ()> {
        let full_until = || self.state.lock().unwrap().full_until();
        Box::pin(async move {
            while let Some(time) = full_until() {
                sleep_until(time).await;
            }
        })
    }

    fn remove(&self, name: NameRef<'_>) {
        let mut state = self.state.lock().unwrap();
        state.memory.remove(name);
        state.disk.remove(name);
        if !state.loses_removals {
            state.stalled.values_mut().for_each(|chunks| _ = chunks.remove(name.as_bytes()));
        }
    }

    fn restore(&self, name: &Name, chunk: Chunk) {
        self.put(name.clone(), chunk, Keep::Disk);
    }

    fn drive_state(&self) -> DriveState {
        let state = self.state.lock().unwrap();
        DriveState { changes: state.changes, are_all_in_use: state.stalled.is_empty() }
    }

    fn has_bypassed_drive(&self) -> bool {
        !self.drive_state().are_all_in_use
    }

    fn has_healthy_drive(&self) -> bool {
        self.state.lock().unwrap().has_healthy_drive()
    }

    fn remove_below<'a>(&'a self, prefix: NameRef<'a>) -> BoxFuture<'a, Option<u64>> {
        Box::pin(async move { self.remove_all_below(&BTreeSet::from([prefix.to_name()])).await })
    }

    fn remove_all_below<'a>(&'a self, prefixes: &'a BTreeSet<Name>) -> BoxFuture<'a, Option<u64>> {
        Box::pin(async move {
            let names = purge(self, &Vec::from_iter(prefixes.iter().cloned())).await?;
            (!self.has_bypassed_drive()).then_some(names.len() as u64)
        })
    }

    fn unpublished(&self, limit: usize) -> BoxFuture<'_, Vec<Stored>> {
        Box::pin(async move {
            self.wait_for(|state| &state.unpublished).await.iter().take(limit).map(stored).collect()
        })
    }

    fn mark_published<'a>(&'a self, names: &'a [Name]) -> BoxFuture<'a, ()> {
        Box::pin(async move { self.state.lock().unwrap().unpublished.retain(|name| !names.contains(name)) })
    }

    fn leaving(&self) -> BoxFuture<'_, (Vec<Name>, Box<dyn Send>)> {
        Box::pin(async move {
            let names = self.wait_for(|state| &state.leaving).await;
            (names.clone(), Box::new(Leaving(Arc::clone(&self.state), names)) as Box<dyn Send>)
        })
    }

    fn is_new(&self) -> bool {
        true
    }
}
