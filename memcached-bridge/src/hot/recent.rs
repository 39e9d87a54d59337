//! A filter that lets gets of cold keys skip the hot table. It takes 2 KiB and stays in the processor's cache; the table's index does not.

use std::time::Duration;

use fabric_dataplane::time::Nanos;

/// The size of each bit set. A key's hash selects one bit, which other keys may share.
const BITS: usize = 8192;

/// The keys that got a value within the last lease, and some others. Only these can have a value that has not expired.
#[derive(Debug)]
pub struct Recent {
    /// Two interleaved bit sets: the keys inserted in the current period, and those of the period before.
    /// A period lasts at least `lease`, so a key stays in the filter until its value has expired.
    words: [[u64; 2]; BITS / 64],
    lease: Duration,
    period_end: Nanos,
}

impl Recent {
    /// Returns an empty filter for values that live for at most `lease`.
    pub fn new(lease: Duration) -> Self {
        Self { words: [[0; 2]; _], lease, period_end: Nanos(0) }
    }

    /// Notes that the key with this hash got a value.
    pub fn insert(&mut self, hash: u64) {
        let (word, bit) = place(hash);
        self.words[word][0] |= bit;
    }

    /// Returns `false` if the key with this hash got no value within the last lease.
    #[inline]
    pub fn may_contain(&self, hash: u64) -> bool {
        let (word, bit) = place(hash);
        let [current, before] = self.words[word];
        (current | before) & bit != 0
    }

    /// Begins a new period if it is time. Only the keys of the period that has just ended are kept.
    pub fn tick(&mut self, now: Nanos) {
        if now >= self.period_end {
            self.words = self.words.map(|[current, _]| [0, current]);
            self.period_end = now + self.lease;
        }
    }
}

#[inline]
fn place(hash: u64) -> (usize, u64) {
    let bit = hash as usize % BITS;
    (bit / 64, 1 << (bit % 64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_kept_for_one_lease_and_gone_after_two() {
        for inserted in 0..30 {
            let mut recent = Recent::new(Duration::from_nanos(10));
            for now in 0..60 {
                recent.tick(Nanos(now));
                if now == inserted {
                    recent.insert(700);
                }
                if (inserted..=inserted + 10).contains(&now) {
                    assert!(recent.may_contain(700), "inserted at {inserted}, missing at {now}");
                }
                assert!(now < inserted + 20 || !recent.may_contain(700));
                assert!(!recent.may_contain(701) && !recent.may_contain(700 + 64));
            }
        }
    }
}
