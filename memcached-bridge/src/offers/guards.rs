//! Counters in the kernel's memory that change whenever a value may have changed.
//!
//! A writer changes its own state first, such as an epoch, and then the guard. A thread that offers a value reads the guards first, and then
//! checks the value against that state. So either the check fails, or the guard changes after it was read, and before the write goes on.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Offers;

/// Guards of whole pools and stores. They follow the word with the lowest scope.
const GATES: usize = 255;
/// Guards of keys. All pools share them: a write to another key with the same guard sends one get to the node.
const KEYS: usize = 1 << 16;
/// Words of the array of guards.
pub const GUARDS: usize = 1 + GATES + KEYS;

/// The guards of one pool or store.
#[derive(Debug)]
pub struct Guards {
    offers: Arc<Offers>,
    number: usize,
}

/// The places of a key's two guards, and their values at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Marks(pub(super) [u64; 3]);

impl Guards {
    /// Makes guards for one more pool or store.
    pub fn new(offers: &Arc<Offers>) -> Self {
        Self { offers: Arc::clone(offers), number: offers.guarded.fetch_add(1, Ordering::Relaxed) as usize }
    }

    /// Returns the offers that they guard.
    pub fn offers(&self) -> &Offers {
        &self.offers
    }

    /// Ends the offers for the keys of a bucket, or for all keys.
    pub fn void(&self, bucket: Option<usize>) {
        self.offers.guards.word(self.place(bucket)).fetch_add(1, Ordering::SeqCst);
    }

    /// Reads the guards of a bucket.
    pub fn marks(&self, bucket: usize) -> Marks {
        Marks::read(&self.offers, self.place(Some(bucket)) as u64 | (self.place(None) as u64) << 32)
    }

    fn place(&self, bucket: Option<usize>) -> usize {
        1 + bucket.map_or(self.number % GATES, |bucket| GATES + (bucket ^ self.number) % KEYS)
    }
}

impl Marks {
    fn read(offers: &Offers, places: u64) -> Self {
        let guard = |place: u64| offers.guards.word(place as u32 as usize).load(Ordering::SeqCst);
        Self([places, guard(places), guard(places >> 32)])
    }

    /// Whether both guards still have these values.
    pub fn hold(&self, offers: &Offers) -> bool {
        Self::read(offers, self.0[0]).0 == self.0
    }
}
