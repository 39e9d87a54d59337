//! Chooses the requests that are traced.

use memcached_bridge::random::Random;

/// Picks a fraction of the requests at random intervals. If a client repeats a sequence of requests, a fixed interval could pick the same
/// one every time.
#[derive(Debug, Default)]
pub(super) struct Sample {
    share: f64,
    left: u32,
    random: Random,
}

impl Sample {
    /// Returns a sampler for this `share` of the requests. With a share of 0 it picks none.
    pub(super) fn new(share: f64, seed: u64) -> Self {
        let mut sample = Self { share, left: 0, random: Random(seed) };
        sample.left = sample.distance();
        sample
    }

    /// Counts one request, and returns `true` if it is to be traced.
    #[inline]
    pub(super) fn picks(&mut self) -> bool {
        // With a share of 0, `left` starts at `u32::MAX` and still reaches 0 eventually. So the last line checks the share too.
        self.left = self.left.wrapping_sub(1);
        if self.left > 0 {
            return false;
        }
        self.left = self.distance();
        self.share > 0.0
    }

    /// Returns the number of requests up to the next pick: at least 1, and `1 / share` on average.
    fn distance(&mut self) -> u32 {
        let skipped = 2.0 * (1.0 / self.share - 1.0) * self.random.unit();
        // Adding a random fraction before truncating rounds without bias. A value too large for `u32` becomes `u32::MAX`.
        ((skipped + self.random.unit()) as u32).saturating_add(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_is_picked_at_every_place_of_a_rhythm() {
        for (share, expected) in
            [(0.0, 0..=0_u32), (1.0, 64_000..=64_000), (0.7, 44_000..=45_600), (0.125, 7_500..=8_500)]
        {
            let mut sample = Sample::new(share, 0x5eed);
            let mut picked = [0_u32; 64];
            for slot in (0..64).cycle().take(64_000) {
                picked[slot] += u32::from(sample.picks());
            }
            assert!(expected.contains(&picked.iter().sum::<u32>()), "{share}: {picked:?}");
            assert!(share == 0.0 || picked.iter().all(|times| *times > 60), "{share}: {picked:?}");
        }
    }

    #[test]
    fn the_smallest_share_does_not_overflow() {
        let mut sample = Sample::new(f64::MIN_POSITIVE, 7);
        assert!((0..1000).all(|_| !sample.picks() || sample.left > 0));
    }
}
