//! The store of a simulated node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};

use fabric_chunk::{Chunk, Keep, Stored, Tier};
use fabric_content::Store;
use futures_util::future::BoxFuture;
use naming::{Name, NameRef};
use tokio::sync::Notify;

use crate::world::{DIGEST, World};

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

    /// Frees all chunks. A world has reference cycles, and would otherwise keep them until the process ends.
    pub fn clear(&self) {
        *self.state.lock().unwrap() = State::default();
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

impl Store for Disk {
    fn in_memory(&self, name: NameRef<'_>) -> Option<Chunk> {
        self.state.lock().unwrap().memory.chunks.get(name.as_bytes()).cloned()
    }

    fn get<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, Option<(Chunk, Tier)>> {
        Box::pin(async move {
            if let Some(chunk) = self.in_memory(name) {
                return Some((chunk, Tier::Memory));
            }
            self.world.disk_delay().await;
            let state = self.state.lock().unwrap();
            state.disk.chunks.get(name.as_bytes()).map(|chunk| (chunk.clone(), Tier::Disk))
        })
    }

    fn has<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, bool> {
        Box::pin(async move { self.get(name).await.is_some() })
    }

    fn lacks<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, bool> {
        Box::pin(async move { self.get(name).await.is_none() })
    }

    fn list<'a>(&'a self, prefix: NameRef<'a>, limit: usize) -> BoxFuture<'a, Option<Vec<Stored>>> {
        let names = self.names();
        let below = names.iter().filter(|name| name.as_name().starts_with(prefix));
        Box::pin(std::future::ready(Some(below.take(limit).map(stored).collect())))
    }

    fn put(&self, name: Name, chunk: Chunk, keep: Keep) {
        let mut state = self.state.lock().unwrap();
        state.memory.put(name.clone(), chunk.clone(), (self.capacity / 4).max(3));
        let is_known = state.disk.chunks.contains_key(&name) || state.leaving.contains(&name);
        if keep != Keep::Disk || self.capacity == 0 || is_known {
            return;
        }
        state.unpublished.push(name.clone());
        if let Some(gone) = state.disk.put(name, chunk, self.capacity) {
            state.unpublished.retain(|name| *name != gone);
            state.leaving.push(gone);
        }
        self.news.notify_waiters();
    }

    fn remove(&self, name: NameRef<'_>) {
        let mut state = self.state.lock().unwrap();
        state.memory.remove(name);
        state.disk.remove(name);
    }

    fn remove_below<'a>(&'a self, prefix: NameRef<'a>) -> BoxFuture<'a, Option<u64>> {
        let mut names = BTreeSet::from_iter(self.names());
        names.extend(self.state.lock().unwrap().memory.chunks.keys().cloned());
        names.retain(|name| name.as_name().starts_with(prefix));
        names.iter().for_each(|name| self.remove(name.as_name()));
        Box::pin(std::future::ready(Some(names.len() as u64)))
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
