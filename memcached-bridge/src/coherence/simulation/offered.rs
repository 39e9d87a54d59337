//! The kernel's program for TCP in the simulation: a reader that sees guards and its clock, but no epochs.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use fabric_dataplane::time::Nanos;

use super::{Broken, KEYS, Simulation, Violation, hash_of};
use crate::coherence::Stamp;
use crate::offers::{GUARDS, Marks, Offers};

pub(super) struct Offered {
    offers: Arc<Offers>,
    /// For each key: the version, its marks, and its end.
    values: [Option<(u64, Marks, Nanos)>; KEYS],
}

impl Offered {
    pub(super) fn new() -> Self {
        let words = |count| Box::new((0..count).map(|_| AtomicU64::new(0)).collect::<Vec<_>>());
        Self { offers: Offers::new(words(0), words(GUARDS), words(0), 0), values: [None; KEYS] }
    }
}

impl Simulation {
    pub(super) fn offer(&mut self, key: usize, version: u64, stamp: Stamp) {
        if let Some((marks, until)) =
            self.coherence.guard(&self.offered.offers, hash_of(key), stamp, self.now)
        {
            self.offered.values[key] = Some((version, marks, until));
        }
    }

    pub(super) fn read_offer(&mut self, key: usize) -> Result<(), Violation> {
        let Some((version, marks, until)) = self.offered.values[key] else { return Ok(()) };
        let is_valid = (marks.hold(&self.offered.offers) || self.broken == Broken::OffersIgnoreGuards)
            && (self.now < until || self.broken == Broken::OffersIgnoreClosing);
        self.tally.offer_hits += u64::from(is_valid);
        let floor = self.floors[key];
        if is_valid && version < floor {
            Err(Violation { at: self.now, key, version, floor })
        } else {
            Ok(())
        }
    }
}
