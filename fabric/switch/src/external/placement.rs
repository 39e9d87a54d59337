//! The choice among the other nodes that run a function. Without I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use fabric_dataplane::visit::MAX_MISSED;
use naming::NodeId;

/// The other nodes of the rack that run one function.
#[derive(Default)]
pub(super) struct Placement {
    /// Probes since the last frame from each node.
    missed: BTreeMap<NodeId, u8>,
    /// The node that gets the packets.
    pub(super) chosen: Option<NodeId>,
}

impl Placement {
    /// Notes that a frame has come back from `node`.
    pub(super) fn hear(&mut self, node: NodeId) {
        self.missed.entry(node).and_modify(|missed| *missed = 0);
    }

    /// Chooses the nearest node that answers, and returns the nodes to probe. `listed` are those in the directory.
    ///
    /// A choice stands while the node answers: its function may have state, and the directory may be down.
    pub(super) fn tick(&mut self, listed: &[NodeId], distance: impl Fn(NodeId) -> Duration) -> Vec<NodeId> {
        self.missed.retain(|_, missed| *missed < MAX_MISSED);
        let nearest = || self.missed.keys().copied().min_by_key(|node| distance(*node));
        self.chosen = self.chosen.filter(|node| self.missed.contains_key(node)).or_else(nearest);
        self.missed.values_mut().for_each(|missed| *missed += 1);
        listed.iter().for_each(|node| _ = self.missed.entry(*node).or_insert(MAX_MISSED));
        self.missed.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_node_is_chosen_and_stays_while_it_answers() {
        let [far, near, stranger] = [1, 2, 3].map(|id| NodeId::new(id).unwrap());
        let mut placement = Placement::default();
        let mut after_a_while = |listed: &[NodeId], answering: &[NodeId]| {
            for _ in 0..=MAX_MISSED {
                placement.tick(listed, |node| Duration::from_millis(9 - node.get()));
                answering.iter().for_each(|node| placement.hear(*node));
            }
            placement.chosen
        };
        let both = [far, near];
        assert_eq!(after_a_while(&both, &[stranger]), None);
        assert_eq!(after_a_while(&both, &both), Some(near));
        assert_eq!(after_a_while(&both, &[far]), Some(far));
        assert_eq!(after_a_while(&both, &both), Some(far));
        assert_eq!(after_a_while(&[], &both), Some(far));
        assert_eq!(after_a_while(&both, &[]), None);
    }
}
