//! Words of epoch and pending writes: one per bucket, one for the pool. They may be in memory that the kernel reads, too.

use std::ops::Deref;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use fabric_dataplane::time::Nanos;

use super::InFlightFull;
use super::cells::{MAX_BUCKETS, Target};
use super::ticks::ClosedInterval;
use crate::offers::Guards;

const PENDING_BITS: u32 = 16;
pub(super) const MAX_PENDING: u64 = (1 << PENDING_BITS) - 1;
const ONE_EPOCH: u64 = 1 << PENDING_BITS;

/// `{epoch: 48 bits, pending: 16 bits}`.
#[derive(Clone, Copy, Debug)]
pub(super) struct EpochWord<'a>(&'a AtomicU64);

/// What an [`EpochWord`] held at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Epoch {
    pub(super) epoch: u64,
    pub(super) pending: u64,
}

impl EpochWord<'_> {
    #[inline]
    pub(super) fn read(self) -> Epoch {
        let word = self.0.load(Ordering::Acquire);
        Epoch { epoch: word >> PENDING_BITS, pending: word & MAX_PENDING }
    }

    /// Whether a write is under way.
    pub(super) fn is_written(self) -> bool {
        self.read().pending != 0
    }

    /// A write begins: both grow by one. Refused at the greatest pending, which would else carry into the epoch
    /// and read as none.
    pub(super) fn raise(self) -> Result<(), InFlightFull> {
        let raised =
            |word: u64| (word & MAX_PENDING != MAX_PENDING).then(|| word.wrapping_add(ONE_EPOCH + 1));
        self.0.try_update(Ordering::AcqRel, Ordering::Acquire, raised).map(|_| ()).map_err(|_| InFlightFull)
    }

    /// A raised write ends: the epoch grows, pending shrinks by one.
    pub(super) fn lower(self) {
        let before = self.0.fetch_add(ONE_EPOCH - 1, Ordering::AcqRel);
        debug_assert_ne!(before & MAX_PENDING, 0, "a write ended that had not begun");
    }

    /// The epoch grows by one.
    pub(super) fn bump(self) {
        self.0.fetch_add(ONE_EPOCH, Ordering::AcqRel);
    }

    /// Takes one growth of the epoch back: what a test does to see that it is missed.
    #[cfg(test)]
    pub(super) fn unbump(self) {
        self.0.fetch_sub(ONE_EPOCH, Ordering::AcqRel);
    }
}

/// The words of a pool, in this order: the gate; the two intervals in which it is closed; the time until which replies with values may be
/// those to writes; and from [`BUCKETS`] on the buckets.
#[derive(Debug)]
pub(super) struct Epochs {
    words: Words,
    /// Follow each change of an epoch, from the first offer to the kernel on.
    pub(super) guards: OnceLock<Guards>,
}

#[derive(Debug)]
enum Words {
    Own(Box<[AtomicU64]>),
    Shared(&'static [AtomicU64]),
}

impl Deref for Words {
    type Target = [AtomicU64];

    #[inline]
    fn deref(&self) -> &[AtomicU64] {
        match self {
            Words::Own(words) => words,
            Words::Shared(words) => words,
        }
    }
}

/// Where the buckets begin: on a cache line of their own.
pub(super) const BUCKETS: usize = 8;

/// Returns how many words a pool with so many buckets has.
pub(super) fn words(buckets: usize) -> usize {
    BUCKETS + buckets.clamp(1, MAX_BUCKETS).next_power_of_two()
}

impl Epochs {
    pub(super) fn new(buckets: usize) -> Self {
        Self {
            words: Words::Own((0..words(buckets)).map(|_| AtomicU64::new(0)).collect()),
            guards: OnceLock::new(),
        }
    }

    /// The words of a pool in memory that it shares, all of which are 0.
    pub(super) fn shared(words: &'static [AtomicU64]) -> Self {
        debug_assert!((words.len() - BUCKETS).is_power_of_two());
        Self { words: Words::Shared(words), guards: OnceLock::new() }
    }

    pub(super) fn buckets(&self) -> usize {
        self.words.len() - BUCKETS
    }

    /// The word that stands for the whole pool.
    #[inline]
    pub(super) fn gate(&self) -> EpochWord<'_> {
        EpochWord(&self.words[0])
    }

    pub(super) fn closed(&self) -> ClosedInterval<'_> {
        ClosedInterval(&self.words[1])
    }

    /// Apart from the other closures, which are near: the union with a flush that is days away would last for days.
    pub(super) fn flushes(&self) -> ClosedInterval<'_> {
        ClosedInterval(&self.words[2])
    }

    /// Notes that writes whose replies look like those to reads may be under way until `until`.
    pub(super) fn expect_values(&self, until: Nanos) {
        self.words[3].fetch_max(until.0, Ordering::AcqRel);
    }

    #[inline]
    pub(super) fn expects_values(&self, now: Nanos) -> bool {
        now.0 < self.words[3].load(Ordering::Acquire)
    }

    /// The bucket of a key. By other bits of the hash than the ones the hot table places records by.
    #[inline]
    pub(super) fn bucket_of(&self, key_hash: u64) -> usize {
        (key_hash >> 20) as usize & (self.buckets() - 1)
    }

    #[inline]
    pub(super) fn of_key(&self, key_hash: u64) -> Epoch {
        EpochWord(&self.words[BUCKETS + self.bucket_of(key_hash)]).read()
    }

    #[inline]
    pub(super) fn prefetch(&self, key_hash: u64) {
        prefetch_index::prefetch_index(&*self.words, BUCKETS + self.bucket_of(key_hash));
    }

    /// Whether any write is under way. Reads all words.
    pub(super) fn is_any_written(&self) -> bool {
        self.gate().is_written() || self.words[BUCKETS..].iter().any(|word| EpochWord(word).is_written())
    }

    pub(super) fn raise(&self, target: Target) -> Result<(), InFlightFull> {
        self.word(target).raise().inspect(|()| self.void_offers(target))
    }

    pub(super) fn lower(&self, target: Target) {
        self.word(target).lower();
        self.void_offers(target);
    }

    pub(super) fn bump(&self, target: Target) {
        self.word(target).bump();
        self.void_offers(target);
    }

    pub(super) fn void_offers(&self, target: Target) {
        self.guards.get().inspect(|guards| guards.void(target.index()));
    }

    pub(super) fn word(&self, target: Target) -> EpochWord<'_> {
        target.index().map_or_else(|| self.gate(), |bucket| EpochWord(&self.words[BUCKETS + bucket]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_never_carries_into_the_epoch() {
        let word = AtomicU64::new(0);
        let word = EpochWord(&word);
        for _ in 0..MAX_PENDING {
            word.raise().unwrap();
        }
        assert_eq!(word.read(), Epoch { epoch: MAX_PENDING, pending: MAX_PENDING });
        assert_eq!(word.raise(), Err(InFlightFull));
        for _ in 0..MAX_PENDING {
            word.lower();
        }
        assert_eq!(word.read(), Epoch { epoch: 2 * MAX_PENDING, pending: 0 });
    }

    #[test]
    fn the_epoch_wraps_without_touching_pending() {
        let word = AtomicU64::new(u64::MAX << PENDING_BITS);
        let word = EpochWord(&word);
        word.raise().unwrap();
        assert_eq!(word.read(), Epoch { epoch: 0, pending: 1 });
        word.0.store((u64::MAX << PENDING_BITS) | 1, Ordering::Relaxed);
        word.lower();
        assert_eq!(word.read(), Epoch { epoch: 0, pending: 0 });
    }
}
