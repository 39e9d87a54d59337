//! The packets and chunks that a worker has.

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasher as _;

use fabric_dataplane::time::Nanos;
use foldhash::fast::RandomState;
use quick_cache::UnitWeighter;
use quick_cache::unsync::{Cache, DefaultLifecycle};

use crate::host::{Answer, Answers, Known};
use crate::request::{Part, Subject};

/// Entries without a chunk. With packets of 1,400 bytes they take 25 MB. S3-FIFO evicts them.
const PACKETS: usize = 16_384;
/// The number of chunks and their bytes. The oldest are evicted. The node's store has the same bytes, unless it has evicted them.
const CHUNKS: usize = 4096;
const CHUNK_BYTES: usize = 64 << 20;

/// The hash of a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Key(u64);

struct Entry {
    answer: Answer,
    until: Nanos,
}

pub(crate) struct Table {
    hasher: RandomState,
    packets: Cache<Key, Entry, UnitWeighter, RandomState>,
    chunks: HashMap<Key, Entry, RandomState>,
    /// The keys and lengths of the chunks, the oldest first.
    order: VecDeque<(Key, usize)>,
    chunk_bytes: usize,
    host: Answers,
}

impl Table {
    /// Returns an empty table that gives its chunks back to `host`.
    pub(crate) fn new(host: Answers) -> Self {
        let hasher = RandomState::default;
        Self {
            hasher: hasher(),
            packets: Cache::with(PACKETS as u64, UnitWeighter, hasher(), DefaultLifecycle::default()),
            chunks: HashMap::with_hasher(hasher()),
            order: VecDeque::new(),
            chunk_bytes: 0,
            host,
        }
    }

    #[inline]
    pub(crate) fn key(&self, subject: Subject<'_>) -> Key {
        Key(self.hasher.hash_one(subject))
    }

    #[inline]
    pub(crate) fn lookup(&self, subject: Subject<'_>, now: Nanos) -> Option<&Answer> {
        let key = self.key(subject);
        let chunk = matches!(subject.part, Part::Chunk(_)).then(|| self.chunks.get(&key)).flatten();
        let Entry { answer, until } = chunk.or_else(|| self.packets.get(&key))?;
        // The packet is read anyway, so its name costs no further cache miss.
        let has_name = matches!(&answer.known, Known::Data(data) if data.name() == subject.name);
        (now < *until && (has_name || answer.subject() == subject)).then_some(answer)
    }

    pub(crate) fn insert(&mut self, answer: Answer, now: Nanos) {
        let (key, until) = (self.key(answer.subject()), now + answer.lifetime);
        match &answer.known {
            Known::Chunk(_) if until == now => self.host.give_back(answer),
            Known::Chunk(chunk) => {
                self.order.push_back((key, chunk.data.len()));
                self.chunk_bytes += chunk.data.len();
                if let Some(replaced) = self.chunks.insert(key, Entry { answer, until }) {
                    self.host.give_back(replaced.answer);
                }
                self.evict(now);
            }
            _ if until == now => _ = self.packets.remove(&key),
            _ => self.packets.insert(key, Entry { answer, until }),
        }
    }

    /// Evicts the chunks that have expired or exceed the capacity.
    pub(crate) fn evict(&mut self, now: Nanos) {
        while let Some(&(key, len)) = self.order.front()
            && (self.order.len() > CHUNKS
                || self.chunk_bytes > CHUNK_BYTES
                || self.chunks.get(&key).is_none_or(|oldest| oldest.until <= now))
        {
            self.order.pop_front();
            self.chunk_bytes -= len;
            if let Some(evicted) = self.chunks.remove(&key) {
                self.host.give_back(evicted.answer);
            }
        }
    }
}
