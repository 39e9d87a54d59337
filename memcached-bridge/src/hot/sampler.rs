//! Which requests are counted when there are too many to count each.

use crate::random::Random;

/// Picks each request with a probability of one in eight. A fixed interval could miss some keys of periodic traffic forever.
#[derive(Debug)]
pub struct Sampler(Random);

impl Sampler {
    /// How many requests each picked one stands for.
    pub const WEIGHT: u16 = 8;

    /// A sampler whose picks depend on `seed`.
    pub fn new(seed: u64) -> Self {
        Self(Random(seed))
    }

    /// Returns a bit for each of the next 64 requests, which is set if the request is picked.
    #[inline]
    pub fn picks(&mut self) -> u64 {
        self.0.word() & self.0.word() & self.0.word()
    }
}

#[cfg(test)]
mod tests {
    use fabric_dataplane::function::set_bits;

    use super::*;

    #[test]
    fn one_of_eight_is_picked_at_every_place_of_a_rhythm() {
        for seed in [0, 1, 0x5eed, u64::MAX] {
            let mut sampler = Sampler::new(seed);
            let mut picked = [0_u32; 64];
            for place in (0..1000).flat_map(|_| set_bits(sampler.picks())) {
                picked[place] += 1;
            }
            let total: u32 = picked.iter().sum();
            assert!((7_600..8_400).contains(&total), "seed {seed}: {total} of 64,000");
            assert!(picked.iter().all(|times| (70..190).contains(times)), "seed {seed}: {picked:?}");
        }
    }
}
