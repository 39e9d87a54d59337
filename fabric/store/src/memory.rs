//! The chunks in memory: S3-FIFO by bytes, from `quick_cache`.

use std::hash::RandomState;

use naming::{Name, NameRef};
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};

use crate::Chunk;

/// The memory that an entry takes beside its name and its content, roughly.
const OVERHEAD: u64 = 200;
/// The usual length of a chunk. Decides into how many parts, each with its own lock, the cache is cut.
const USUAL_CHUNK: u64 = 1 << 20;

pub(crate) struct Memory(Cache<Name, Chunk, ByBytes, RandomState>);

#[derive(Clone)]
struct ByBytes;

impl Weighter<Name, Chunk> for ByBytes {
    fn weight(&self, name: &Name, chunk: &Chunk) -> u64 {
        name.as_bytes().len() as u64 + chunk.bytes.len() as u64 + OVERHEAD
    }
}

impl Memory {
    pub(crate) fn new(capacity: u64) -> Self {
        let chunks = usize::try_from(capacity / USUAL_CHUNK).unwrap_or(usize::MAX);
        let options =
            OptionsBuilder::new().weight_capacity(capacity).estimated_items_capacity(chunks).build();
        let options = options.unwrap_or_else(|problem| unreachable!("the options are complete: {problem}"));
        Self(Cache::with_options(options, ByBytes, RandomState::new(), DefaultLifecycle::default()))
    }

    pub(crate) fn get(&self, name: NameRef<'_>) -> Option<Chunk> {
        self.0.get(name.as_bytes())
    }

    pub(crate) fn put(&self, name: Name, chunk: Chunk) {
        self.0.insert(name, chunk);
    }

    pub(crate) fn remove(&self, name: NameRef<'_>) {
        self.0.remove(name.as_bytes());
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = Name> {
        self.0.iter().map(|(name, _)| name)
    }

    pub(crate) fn chunks(&self) -> u64 {
        self.0.len() as u64
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.weight()
    }

    pub(crate) fn capacity(&self) -> u64 {
        self.0.capacity()
    }
}
