//! The chunks in memory.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use naming::{Name, NameRef};

use crate::Chunk;
use crate::policy::{Key, Ranking, Use};

/// The memory that an entry takes beside its name and its content, roughly.
const OVERHEAD: u64 = 200;
/// Parts of the table. Each has its own lock.
const SHARDS: usize = 32;

/// Two names with the same key replace each other.
type Shard = HashMap<Key, (Name, Chunk)>;

pub(crate) struct Memory {
    shards: [RwLock<Shard>; SHARDS],
    /// Has the same keys as the shards. It is locked before a shard is changed.
    ranking: Mutex<Ranking>,
}

impl Memory {
    pub(crate) fn new(capacity: u64) -> Self {
        Self { shards: Default::default(), ranking: Mutex::new(Ranking::new(capacity)) }
    }

    /// Returns a chunk. That is no use of it: see [`touch`](Self::touch).
    pub(crate) fn get(&self, key: Key, name: NameRef<'_>) -> Option<Chunk> {
        let shard = read(self.shard(key));
        shard.get(&key).filter(|(found, _)| found.as_name() == name).map(|(_, chunk)| chunk.clone())
    }

    /// Notes a read, unless another thread holds the ranking. The next read of a hot chunk makes up for that.
    pub(crate) fn touch(&self, key: Key, used: Use) {
        if used.is_repeated
            && let Ok(mut ranking) = self.ranking.try_lock()
        {
            ranking.read(key, used);
        }
    }

    pub(crate) fn put(&self, key: Key, name: Name, chunk: Chunk, used: Use) {
        let bytes = name.as_bytes().len() as u64 + chunk.bytes.len() as u64 + OVERHEAD;
        let mut ranking = self.ranking();
        self.write(key).insert(key, (name, chunk));
        let evicted = ranking.put(key, bytes, used).into_iter();
        let evicted: Vec<_> = evicted.map(|key| self.write(key).remove(&key)).collect();
        // The evicted chunks are freed outside the lock.
        drop(ranking);
        drop(evicted);
    }

    pub(crate) fn remove(&self, key: Key) {
        let mut ranking = self.ranking();
        ranking.remove(key);
        self.write(key).remove(&key);
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = Name> {
        let names = |shard| read(shard).values().map(|(name, _)| name.clone()).collect::<Vec<_>>();
        self.shards.iter().flat_map(names)
    }

    pub(crate) fn chunks(&self) -> u64 {
        self.shards.iter().map(|shard| read(shard).len() as u64).sum()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.ranking().bytes()
    }

    pub(crate) fn passing_room(&self) -> u64 {
        self.ranking().passing_room()
    }

    fn ranking(&self) -> MutexGuard<'_, Ranking> {
        self.ranking.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn shard(&self, key: Key) -> &RwLock<Shard> {
        &self.shards[key.0 as usize % SHARDS]
    }

    fn write(&self, key: Key) -> RwLockWriteGuard<'_, Shard> {
        self.shard(key).write().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read(shard: &RwLock<Shard>) -> RwLockReadGuard<'_, Shard> {
    shard.read().unwrap_or_else(PoisonError::into_inner)
}
