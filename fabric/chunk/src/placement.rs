//! Weighted rendezvous hashing: each slice of an object goes to the node or the drive with the lowest cost.
//!
//! A candidate that comes or goes changes only its own slices. The function is part of the protocol between nodes.

use naming::{Digest, NameRef};

/// The number of consecutive chunks that are placed together.
pub const SLICE_CHUNKS: u64 = 16;

/// The hash of one slice of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SliceKey(u64);

impl SliceKey {
    /// Returns the key of the slice that has the chunk with this index.
    pub fn new(object: NameRef<'_>, chunk: u64) -> Self {
        Self(mix(hash(object.as_bytes()), chunk / SLICE_CHUNKS))
    }

    /// Returns the cost of a candidate. Costs are exponentially distributed, so each candidate wins in proportion to its weight.
    pub fn cost(self, id: u64, weight: u64) -> impl Ord + use<> {
        let uniform = ((mix(self.0, id) >> 12) as f64 + 0.5) / (1_u64 << 52) as f64;
        // Positive floats have the order of their bits.
        (-uniform.ln() / weight as f64).to_bits()
    }
}

/// Returns a hash that is the same on all nodes.
pub fn hash(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(Digest::of(bytes).as_bytes().first_chunk().copied().unwrap_or_default())
}

/// Combines a hash with a number, by the finalizer of SplitMix64.
pub fn mix(hash: u64, number: u64) -> u64 {
    let mut bits = hash ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[cfg(test)]
mod tests {
    use naming::Name;

    use super::*;

    #[test]
    fn candidates_win_in_proportion_to_their_weights() {
        let (object, mut wins) = ("/a".parse::<Name>().unwrap(), [0_u64; 5]);
        for slice in 0..20_000 {
            let key = SliceKey::new(object.as_name(), slice * SLICE_CHUNKS);
            wins[(0..5).min_by_key(|id| key.cost(*id, id << 40)).unwrap() as usize] += 1;
        }
        assert!(wins[0] == 0 && (1..5).all(|id| wins[id].abs_diff(id as u64 * 2000) < 250), "{wins:?}");
    }
}
