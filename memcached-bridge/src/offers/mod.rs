//! Replies that the node offers to the kernel, which sends them on TCP connections without the node. `memcached-kernel` has the reader.
//!
//! Any thread may write a slot. The slot's version is odd meanwhile, and the reader compares the version before and after its copy. An offer
//! ends at its time, or when one of its two [`Guards`] changes. If all slots for a name hold valid offers, the name stays with the node.

mod get;
mod guards;

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering, fence};
use std::time::Duration;

use fabric_dataplane::time::Nanos;

use crate::protocol::Verb;
use crate::protocol::render::Stored;
pub use get::Get;
pub use guards::{GUARDS, Guards, Marks};

/// Slots of a node.
pub const SLOTS: usize = 4096;
/// Counters of hits that each processor has.
pub const HIT_COUNTERS: usize = 1024;
/// Maximum length of a reply that the kernel sends.
pub const MAX_REPLY_BYTES: usize = 1408;

/// Slots in which a name can be.
const WAYS: usize = 4;
/// Longest life of an offer. Then hotter names can take its slot.
const MAX_LIFE: Duration = Duration::from_secs(1);
/// The requests that the kernel answers, by their numbers there.
const FORMS: [Verb; 3] = [Verb::Get, Verb::Gets, Verb::MetaGet];

// The words of `struct slot`.
const VERSION: usize = 0;
const TAG: usize = 1;
const UNTIL: usize = 2;
const MARKS: usize = 3;
const HITS: usize = 7;
const NAME: usize = 8;
const REPLY: usize = NAME + 32;
const SLOT: usize = REPLY + MAX_REPLY_BYTES / 8;

/// An array of words that the kernel reads and writes, too.
pub trait Words: Debug + Send + Sync {
    /// Returns a word. Panics beyond the end.
    fn word(&self, index: usize) -> &AtomicU64;
}

impl Words for Vec<AtomicU64> {
    fn word(&self, index: usize) -> &AtomicU64 {
        &self[index]
    }
}

/// The clients that may read an offer: those of one listener, in one generation of the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scope(pub u64);

impl Scope {
    /// The clients of the built-in server, which no reload changes.
    pub const EMBEDDED: Self = Self(u64::MAX >> 16);

    /// The clients of a pool or route.
    pub fn of_frontend(generation: u32, frontend: u16) -> Self {
        Self((u64::from(generation) + 1) << 16 | u64::from(frontend))
    }
}

/// The pool or store for which hits are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Account(usize);

impl Account {
    /// The built-in server.
    pub const EMBEDDED: Self = Self(0);

    /// The pool at this index. `None` if there are no counters for so many pools.
    pub fn of_pool(index: usize) -> Option<Self> {
        (index + 1 < HIT_COUNTERS / FORMS.len()).then_some(Self((index + 1) * FORMS.len()))
    }
}

/// The conditions of an offer.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// The guards of the key, read before the value was found to be current.
    pub marks: Marks,
    /// How long the value may be answered.
    pub life: Duration,
    /// Where hits are counted.
    pub account: Account,
}

/// The offers of a node.
#[derive(Debug)]
pub struct Offers {
    slots: Box<dyn Words>,
    guards: Box<dyn Words>,
    hits: Box<dyn Words>,
    processors: usize,
    /// The hits of each counter that were taken.
    taken: Vec<AtomicU64>,
    /// The number of [`Guards`] that were made.
    guarded: AtomicU32,
}

/// A handle for making offers to the clients of one scope.
#[derive(Clone, Copy, Debug)]
pub struct Shelf<'a> {
    /// All offers.
    pub offers: &'a Arc<Offers>,
    /// The readers.
    pub scope: Scope,
    /// The kernel's monotonic clock. It must be read before the clock that [`Terms::life`] is reckoned from.
    pub now: Nanos,
}

impl Offers {
    /// Takes the program's arrays of these names, in which all words are 0.
    pub fn new(
        slots: Box<dyn Words>,
        guards: Box<dyn Words>,
        hits: Box<dyn Words>,
        processors: usize,
    ) -> Arc<Self> {
        let taken = (0..HIT_COUNTERS).map(|_| AtomicU64::new(0)).collect();
        Arc::new(Self { slots, guards, hits, processors, taken, guarded: AtomicU32::new(0) })
    }

    /// Ends all offers for frontends of earlier generations, also those that are still to be made.
    pub fn begin_generation(&self, generation: u32) {
        self.guards.word(0).fetch_max(Scope::of_frontend(generation, 0).0, Ordering::SeqCst);
    }

    /// Returns how many keys the kernel has answered since the last call.
    pub fn take_hits(&self, account: Account) -> impl Iterator<Item = (Verb, u64)> {
        FORMS.into_iter().zip(account.0..).map(|(verb, counter)| {
            let of = |processor| self.hits.word(processor * HIT_COUNTERS + counter).load(Ordering::Relaxed);
            let all: u64 = (0..self.processors).map(of).sum();
            (verb, all.saturating_sub(self.taken[counter].fetch_max(all, Ordering::Relaxed)))
        })
    }

    fn read(&self, index: usize) -> u64 {
        self.slots.word(index).load(Ordering::Relaxed)
    }

    fn write(&self, first: usize, words: impl IntoIterator<Item = u64>) {
        (first..).zip(words).for_each(|(index, word)| self.slots.word(index).store(word, Ordering::Relaxed));
    }
}

impl Shelf<'_> {
    /// Offers the reply for one key of `get`. Returns the hits of the key's last offer, if this one replaces it.
    pub fn offer(&self, get: &Get<'_>, item: Stored<'_>, terms: Terms) -> u64 {
        let (offers, name) = (self.offers, get.name(item.key));
        if terms.life.is_zero() || item.value.len() > MAX_REPLY_BYTES || name.len() > u8::MAX.into() {
            return 0;
        }
        let tag = self.scope.0 << 16 | (get.form as u64) << 8 | name.len() as u64;
        let first = words(name).chain([tag]).fold(0, mix) as usize % (SLOTS / WAYS) * WAYS;
        let ways = || (first..first + WAYS).map(|slot| slot * SLOT);
        let own = ways().find(|slot| {
            offers.read(slot + TAG) == tag
                && words(name).zip(slot + NAME..).all(|(word, at)| offers.read(at) == word)
        });
        let is_free = |slot: &usize| !self.is_valid(*slot);
        let Some(slot) = own.or_else(|| ways().find(is_free)).filter(is_free) else { return 0 };
        let reply = get.reply(item);
        let version = offers.slots.word(slot + VERSION);
        if reply.len() >= MAX_REPLY_BYTES || version.fetch_or(1, Ordering::Acquire) & 1 == 1 {
            return 0;
        }
        fence(Ordering::Release);
        let hits = own.map_or(0, |slot| offers.read(slot + HITS));
        let until = self.now + terms.life.min(MAX_LIFE);
        let counter = (terms.account.0 + get.form) as u64;
        let Marks([guards, key_mark, gate_mark]) = terms.marks;
        offers.write(
            slot + TAG,
            [tag, until.0, guards, key_mark, gate_mark, reply.len() as u64 | counter << 32, 0],
        );
        offers.write(slot + NAME, words(name));
        offers.write(slot + REPLY, words(&reply));
        version.fetch_add(1, Ordering::Release);
        hits
    }

    fn is_valid(&self, slot: usize) -> bool {
        let marks = || Marks([0, 1, 2].map(|word| self.offers.read(slot + MARKS + word)));
        self.now.0 < self.offers.read(slot + UNTIL) && marks().hold(self.offers)
    }
}

/// Packs bytes into words, with at least one zero behind them.
fn words(bytes: &[u8]) -> impl Iterator<Item = u64> {
    let (whole, rest) = bytes.as_chunks();
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    whole.iter().copied().chain([last]).map(u64::from_le_bytes)
}

fn mix(hash: u64, word: u64) -> u64 {
    let hash = (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    hash ^ hash >> 32
}
