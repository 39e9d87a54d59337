//! Faults in which a write waits in a kernel: the network to the servers fails, or a node is frozen.

use std::collections::BTreeMap;
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::MAX_STALLED;

use super::{STEP, World};
use crate::BackendId;
use crate::tests::rig::Rig;

const MAX_OUTAGE_MS: u64 = 3000;
const MAX_FREEZE_MS: u64 = 3000;
/// The longest time by which these faults delay a reply: a freeze, and a reply timeout.
pub(super) const MAX_DELAY: Duration = Duration::from_millis(MAX_FREEZE_MS + 1000);
/// Linux's shortest retransmission timeout.
const MIN_RTO: Duration = Duration::from_millis(200);

/// The loss of all packets between a node and the servers.
#[derive(Debug, Default)]
pub(super) struct Outage {
    until: Nanos,
    /// The time of each connection's next retransmission, and the pause before it.
    timers: BTreeMap<BackendId, (Nanos, Duration)>,
}

impl Outage {
    /// Does the work of the node's kernel. A connection that has lost bytes delivers them with its first retransmission after the outage.
    pub(super) fn retransmit(&mut self, rig: &mut Rig, now: Nanos) {
        rig.taken.undelivered.retain(|id, bytes| {
            if *bytes == 0 {
                return now < self.until;
            }
            let (due, pause) = self.timers.entry(*id).or_insert((now + (MIN_RTO - STEP), MIN_RTO));
            if now < *due {
                return true;
            }
            *pause *= 2;
            *due = now + *pause;
            now < self.until
        });
        self.timers.retain(|id, _| rig.taken.undelivered.contains_key(id));
    }
}

/// A time in which a node's process does not run, while its kernel does.
#[derive(Debug, Default)]
pub(super) struct Freeze {
    pub(super) until: Nanos,
    /// When the node's address moves to a standby, which then gets the clients' FINs.
    address_moves: Option<Nanos>,
    /// Whether the node reads its sockets before it runs its timer.
    pub(super) reads_before_tick: bool,
}

impl Freeze {
    pub(super) fn has_address(&self, now: Nanos) -> bool {
        now >= self.until || self.address_moves.is_none_or(|moves| now < moves)
    }
}

impl World {
    pub(super) fn begin_outage(&mut self, index: usize) {
        let until = self.now + self.millis(MAX_OUTAGE_MS);
        let node = &mut self.nodes[index];
        if !node.is_well(self.now) {
            return;
        }
        node.outage.until = until;
        node.connects = node.connects.max(until);
        node.rig.connecting.get_or_insert_default();
        for server in 0..self.servers.len() {
            let connections = node.rig.connections_of(server);
            node.rig.taken.undelivered.extend(connections.into_iter().map(|id| (id, 0)));
        }
    }

    /// Freezes a node after it has read its clients' requests, and before it has sent them on.
    pub(super) fn begin_freeze(&mut self, index: usize) {
        let length = self.millis(MAX_FREEZE_MS);
        let reads_before_tick = self.random.chance(50);
        let node = &mut self.nodes[index];
        if !node.is_well(self.now) {
            return;
        }
        node.read_sockets();
        let address_moves = length.checked_sub(MAX_STALLED + STEP).map(|delay| self.now + delay);
        node.freeze = Freeze { until: self.now + length, address_moves, reads_before_tick };
    }
}

impl super::Node {
    /// Whether the node's last fault is long enough ago that no request meets two. The model lacks `TCP_USER_TIMEOUT`, which covers that.
    fn is_well(&self, now: Nanos) -> bool {
        self.rig.taken.undelivered.is_empty() && now > self.freeze.until + super::SOON
    }
}
