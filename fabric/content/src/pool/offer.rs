//! The entries with which nodes offer their disks in the directory: `/owners/SPACE/ORIGIN/OFFER`.

use naming::{Component, Name, NameRef};
use prost::Message;

use crate::topology::Zone;

/// The first component of all entries.
pub const ROOT: &[u8] = b"owners";

/// The last component of an entry.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Offer {
    /// Makes the name unique. The directory lists only 64 nodes for one name.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// The run of the node. An offer of an earlier run does not count.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// The bytes of its healthy drives. 0 if it owns nothing.
    #[prost(uint64, tag = "3")]
    pub capacity: u64,
    /// The zone in which the node's folder is pooled.
    #[prost(enumeration = "Zone", optional, tag = "4")]
    pub pool: Option<i32>,
    /// The share of each disk that the node's folder may fill, in percent.
    #[prost(uint32, optional, tag = "5")]
    pub share: Option<u32>,
}

impl Offer {
    /// Returns the name of the entry for the origin whose objects begin with `prefix`.
    pub fn name(&self, prefix: &Name) -> Option<Name> {
        let offer = self.encode_to_vec();
        let parts = [Component::generic(ROOT)].into_iter().chain(prefix.as_name().components());
        Name::of(parts.chain([Component::generic(&offer)])).ok()
    }

    /// Returns the prefix of the origin's objects, and the offer.
    pub fn parse(entry: NameRef<'_>) -> Option<(Name, Self)> {
        let offer = Self::decode(entry.components().nth(3)?.value()).ok()?;
        Some((Name::of(entry.components().skip(1).take(2)).ok()?, offer))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn an_entry_is_read_as_it_was_written(node: u64, epoch: u64, capacity: u64, pool: Option<i32>, share: Option<u32>) {
            let (prefix, offer) = ("/files/a".parse().unwrap(), Offer { node, epoch, capacity, pool, share });
            let entry = offer.name(&prefix).unwrap();
            prop_assert_eq!(Offer::parse(entry.as_name()), Some((prefix, offer)));
            prop_assert_eq!(Offer::parse(entry.as_name().prefix(3)), None);
        }
    }
}
