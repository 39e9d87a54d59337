//! Reports the members that give no promises. One such member keeps all nodes from caching a pool's hot keys.

use std::collections::BTreeMap;

use memcached_bridge::coherence::agreement::Obstacle;
use naming::NodeId;
use node_part::metrics::Metrics;

use super::Neighbours;

impl Neighbours {
    /// Returns one line for each such member and pool, with the remedy.
    pub(crate) fn faults(&self) -> Vec<String> {
        let mut faults = Vec::new();
        for (pool, obstacles) in self.obstacles() {
            for (node, obstacle) in obstacles {
                let (address, cause) = (self.address_of(node), describe(obstacle));
                faults.push(format!("pool {pool} caches no hot keys, because node {node}{address} {cause}"));
            }
        }
        faults
    }

    pub(crate) fn collect(&self, metrics: &mut Metrics) {
        let help = "1 for each node that keeps this node from caching the pool. `status` has the cause.";
        for (pool, obstacles) in self.obstacles() {
            // The node always lists itself, so that a healthy pool has a series too.
            let mut members = BTreeMap::from([(self.node, 0.0)]);
            members.extend(obstacles.into_iter().map(|(node, _)| (node, 1.0)));
            for (node, value) in members {
                let labels = [("pool", pool.as_str()), ("member", &node.to_string())];
                metrics.gauge("smartswitch_pool_blocked_by_member", help, &labels, value);
            }
        }
    }

    /// Returns the obstacles of each pool, by its name.
    fn obstacles(&self) -> BTreeMap<String, Vec<(NodeId, Obstacle)>> {
        let (pools, now) = (self.pools(), self.clock.now());
        let of = |pool: &super::Pool| {
            pool.agreement.iter().flat_map(|agreement| agreement.obstacles(now)).collect()
        };
        pools.iter().map(|(name, pool)| (name.clone(), of(pool))).collect()
    }

    /// Returns ` (ADDRESS)`, or nothing if the directory has no address of the node.
    fn address_of(&self, node: NodeId) -> String {
        let nodes = self.directory.get().map(|directory| directory.nodes());
        let address = nodes.and_then(|nodes| nodes.borrow().get(&node)?.addresses.first().copied());
        address.map_or_else(String::new, |address| format!(" ({address})"))
    }
}

fn describe(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::Silent => {
            "does not answer; check that the two nodes reach each other on the UDP port of [fabric]"
        }
        Obstacle::Slow => {
            "answers too late; raise `lease_ms` on all nodes to at least ten times the round trip"
        }
        Obstacle::Refuses => {
            "refuses leases; check that it reaches the directory, has neither `cache = 0` nor `coherence = \"node\"`, \
             and switches no TCP connection straight to a server"
        }
        Obstacle::NotRegistered => {
            "is not registered; check that it reaches the directory's voters, and that most of them run"
        }
    }
}
