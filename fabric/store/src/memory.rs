//! The chunks in memory.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use naming::{Name, NameRef};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockWriteGuard};

use crate::ordered::{SharedName, from, to_name};
use crate::policy::{Key, KeyMap, Ranking, Use};
use crate::{Chunk, Stored};

/// The memory that an entry takes beside its name and its content, roughly.
const OVERHEAD: u64 = 240;
/// Parts of the table. Each has its own lock.
const SHARDS: usize = 32;
/// Maximum number of names that are copied while puts wait.
const PAGE: usize = 1024;

/// Two names with the same key replace each other.
type Shard = KeyMap<(SharedName, Chunk)>;

pub(crate) struct Memory {
    shards: [RwLock<Shard>; SHARDS],
    /// Has the same keys as the shards. It is locked before a shard is changed.
    ranking: Mutex<Ranking>,
    /// The names of the shards in order. They change only while the ranking is locked.
    names: Mutex<BTreeSet<SharedName>>,
}

impl Memory {
    pub(crate) fn new(capacity: u64) -> Self {
        Self {
            shards: Default::default(),
            ranking: Mutex::new(Ranking::new(capacity)),
            names: Mutex::default(),
        }
    }

    /// Returns a chunk. That is no use of it: see [`touch`](Self::touch).
    pub(crate) fn get(&self, key: Key, name: NameRef<'_>) -> Option<Chunk> {
        let shard = self.shard(key).read();
        shard.get(&key).filter(|(found, _)| **found == *name.as_bytes()).map(|(_, chunk)| chunk.clone())
    }

    /// Notes a read, unless another thread holds the ranking. The next read of a hot chunk makes up for that.
    pub(crate) fn touch(&self, key: Key, used: Use) {
        if used.is_repeated
            && let Some(mut ranking) = self.ranking.try_lock()
        {
            ranking.read(key, used);
        }
    }

    pub(crate) fn put(&self, key: Key, name: NameRef<'_>, chunk: Chunk, used: Use) {
        let bytes = name.as_bytes().len() as u64 + chunk.bytes.len() as u64 + OVERHEAD;
        let name: SharedName = Arc::from(name.as_bytes());
        let mut ranking = self.ranking();
        let replaced = self.write(key).insert(key, (Arc::clone(&name), chunk));
        if let Some((former, _)) = &replaced {
            self.names().remove(former);
        }
        self.names().insert(name);
        let evicted: Vec<_> = ranking.put(key, bytes, used).into_iter().map(|key| self.take(key)).collect();
        // The evicted chunks are freed outside the lock.
        drop(ranking);
        drop(evicted);
    }

    /// Lowers the capacity, and evicts the chunks that exceed it.
    pub(crate) fn shrink_to(&self, capacity: u64) {
        let mut ranking = self.ranking();
        let evicted: Vec<_> = ranking.shrink_to(capacity).into_iter().map(|key| self.take(key)).collect();
        // The evicted chunks are freed outside the lock.
        drop(ranking);
        drop(evicted);
    }

    pub(crate) fn remove(&self, key: Key) {
        let mut ranking = self.ranking();
        ranking.remove(key);
        self.take(key);
    }

    /// Removes a chunk from its shard and from the names. The caller has locked the ranking.
    fn take(&self, key: Key) -> Option<Chunk> {
        let (name, chunk) = self.write(key).remove(&key)?;
        self.names().remove(&name);
        Some(chunk)
    }

    /// Returns the first `limit` chunks whose names begin with `prefix`.
    pub(crate) fn list(&self, prefix: NameRef<'_>, limit: usize) -> Vec<Stored> {
        let describe = |name: Name| {
            let length = self.get(Key::of(name.as_name()), name.as_name())?.bytes.len().try_into().ok()?;
            Some(Stored { name, digest: None, length })
        };
        self.names_below(prefix, limit).into_iter().filter_map(describe).collect()
    }

    /// Returns the first `limit` names that begin with `prefix`.
    pub(crate) fn names_below(&self, prefix: NameRef<'_>, limit: usize) -> Vec<Name> {
        let mut found: Vec<Name> = Vec::new();
        loop {
            let start = match found.last() {
                Some(last) => Bound::Excluded(last.as_bytes()),
                None => Bound::Included(prefix.as_bytes()),
            };
            let names = self.names();
            let rest = names.range::<[u8], _>((start, Bound::Unbounded));
            let below = rest.take_while(|name| name.starts_with(prefix.as_bytes()));
            let page: Vec<SharedName> = below.take(PAGE.min(limit - found.len())).cloned().collect();
            drop(names);
            found.extend(page.iter().map(|name| to_name(name)));
            if page.len() < PAGE {
                return found;
            }
        }
    }

    /// Returns the first name whose bytes are not less than `start`.
    pub(crate) fn first_from(&self, start: &[u8]) -> Option<Name> {
        self.names().range::<[u8], _>(from(start)).next().map(|name| to_name(name))
    }

    pub(crate) fn chunks(&self) -> u64 {
        self.shards.iter().map(|shard| shard.read().len() as u64).sum()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.ranking().bytes()
    }

    pub(crate) fn passing_room(&self) -> u64 {
        self.ranking().passing_room()
    }

    fn ranking(&self) -> MutexGuard<'_, Ranking> {
        self.ranking.lock()
    }

    fn names(&self) -> MutexGuard<'_, BTreeSet<SharedName>> {
        self.names.lock()
    }

    fn shard(&self, key: Key) -> &RwLock<Shard> {
        &self.shards[key.0 as usize % SHARDS]
    }

    fn write(&self, key: Key) -> RwLockWriteGuard<'_, Shard> {
        self.shard(key).write()
    }
}
