//! A network that loses, repeats, delays and reorders messages. Links can be cut in one or both directions.

use std::collections::BTreeSet;

use naming::NodeId;
use test_kit::random::Random;

/// Microseconds.
pub(crate) type Micros = u64;

#[derive(Clone, Debug, Default)]
pub(crate) struct Network {
    /// Cut links, each from a sender to a receiver.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// The number of lost messages per thousand.
    lost: usize,
    doubled: usize,
    late: usize,
}

impl Network {
    /// The delays of the copies of a message. Empty if the message is lost.
    pub(crate) fn pass(&self, from: NodeId, to: NodeId, random: &mut Random) -> Vec<Micros> {
        if self.cut.contains(&(from, to)) {
            return Vec::new();
        }
        self.pass_client(random)
    }

    /// The same for a message between a client and a node. These links are never cut.
    pub(crate) fn pass_client(&self, random: &mut Random) -> Vec<Micros> {
        if random.below(1000) < self.lost {
            return Vec::new();
        }
        let copies = 1 + usize::from(random.below(1000) < self.doubled);
        (0..copies).map(|_| self.delay(random)).collect()
    }

    /// The delay of a message that arrives.
    pub(crate) fn delay(&self, random: &mut Random) -> Micros {
        let most = if random.below(1000) < self.late { 400_000 } else { 4_000 };
        100 + random.below(most) as Micros
    }

    pub(crate) fn cut(&mut self, from: NodeId, to: NodeId) {
        self.cut.insert((from, to));
    }

    pub(crate) fn heal_links(&mut self) {
        self.cut.clear();
    }

    pub(crate) fn set_weather(&mut self, lost: usize, doubled: usize, late: usize) {
        (self.lost, self.doubled, self.late) = (lost, doubled, late);
    }
}
