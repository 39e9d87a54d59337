//! The two halves of an object that travel down different trees: its even chunks and its odd ones.

use std::ops::Range;

use crate::chunk::CHUNK_LEN;

/// Every second chunk of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stripe {
    /// The chunks 0, 2, 4 and so on.
    Even,
    /// The chunks 1, 3, 5 and so on.
    Odd,
}

impl Stripe {
    /// Both stripes, in the order of their [indices](Self::index).
    pub const BOTH: [Self; 2] = [Self::Even, Self::Odd];

    /// Returns the stripe of the byte at `position`.
    pub fn at(position: u64) -> Self {
        Self::BOTH[(position / CHUNK_LEN % 2) as usize]
    }

    /// Returns 0 or 1.
    pub fn index(self) -> usize {
        self as usize
    }

    /// Returns the stripe with the chunks in between.
    #[must_use]
    pub fn other(self) -> Self {
        Self::BOTH[1 - self.index()]
    }

    /// Returns the first byte of this stripe from `position` on.
    pub fn next(self, position: u64) -> u64 {
        match Self::at(position) == self {
            true => position,
            false => (position - position % CHUNK_LEN).saturating_add(CHUNK_LEN),
        }
    }

    /// Returns how many bytes of `range` belong to this stripe.
    pub fn len_of(self, range: Range<u64>) -> u64 {
        let before = |position: u64| {
            let in_last_pair = (position % (2 * CHUNK_LEN)).saturating_sub(self as u64 * CHUNK_LEN);
            position / (2 * CHUNK_LEN) * CHUNK_LEN + in_last_pair.min(CHUNK_LEN)
        };
        before(range.end).saturating_sub(before(range.start))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_walk_along_a_stripe_has_its_length(start in 0..5 * CHUNK_LEN, len in 0..5 * CHUNK_LEN) {
            let (end, mut both) = (start + len, 0);
            for stripe in Stripe::BOTH {
                let (mut position, mut walked) = (stripe.next(start), 0);
                while position < end {
                    prop_assert_eq!(Stripe::at(position), stripe);
                    let border = (position / CHUNK_LEN + 1) * CHUNK_LEN;
                    walked += border.min(end) - position;
                    position = stripe.next(border);
                }
                prop_assert_eq!(stripe.len_of(start..end), walked);
                both += walked;
            }
            prop_assert_eq!(both, len);
        }
    }
}
