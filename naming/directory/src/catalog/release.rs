//! Tells which version of the state machine a node knew when it last registered, even if it is down now.
//!
//! This is needed before version 1 is raised, and that version cannot store another field. So the node puts its version into the
//! upper half of its incarnation, which is opaque to all releases. A node that is rolled back registers with a random number again.

use naming::NameRef;

use super::{Catalog, VERSION};

/// The upper 24 bits of an incarnation whose next 8 bits are a version. One random number in 16 million has them too.
const MARK: u64 = 0x53_53_76;

/// Makes the incarnation for a run of this release from a random number.
pub fn incarnation(random: u64) -> u64 {
    (MARK << 40) | (u64::from(VERSION) << 32) | (random >> 32)
}

impl Catalog {
    /// Returns the newest version that the node with this name knew at its last registration, if it has told one.
    pub fn known_version(&self, node: NameRef<'_>) -> Option<u32> {
        if !super::divides_nodes(node) {
            return None;
        }
        let incarnation = self.nodes.table.get(&node.to_name())?.incarnation;
        (incarnation >> 40 == MARK).then_some(u32::from((incarnation >> 32) as u8))
    }
}

#[cfg(test)]
mod tests {
    use naming::{NodeId, space};

    use super::*;
    use crate::catalog::tests::{Shard, register};

    #[test]
    fn the_version_outlasts_the_lease_but_not_a_rollback() {
        let mut shard = Shard::new();
        for (number, version) in [(incarnation(u64::MAX), Some(VERSION)), (u64::MAX, None)] {
            shard.run(register(1, number));
            shard.pass(60_000);
            assert_eq!(shard.state.known_version(space::node(NodeId::FIRST).as_name()), version);
        }
    }
}
