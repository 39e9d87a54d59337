//! Reports the members that give no promises. One such member keeps all nodes from caching a pool's hot keys.

use memcached_bridge::coherence::agreement::Obstacle;
use naming::NodeId;
use node_part::metrics::Metrics;

use super::Neighbours;

impl Neighbours {
    /// Returns one line for each such member and pool, with the remedy.
    pub(crate) fn faults(&self) -> Vec<String> {
        let describe = |(pool, node, obstacle)| {
            let cause = match obstacle {
                Obstacle::Silent => {
                    "does not answer; check that the two nodes reach each other on the UDP port of [fabric]"
                }
                Obstacle::Slow => {
                    "answers too late; raise `lease_ms` on all nodes to at least ten times the round trip"
                }
                Obstacle::Refuses => {
                    "refuses leases; give the pool the same `cache` and `coherence` there, or another name"
                }
            };
            format!("pool {pool} caches no hot keys, because node {node}{} {cause}", self.address_of(node))
        };
        self.obstacles().into_iter().map(describe).collect()
    }

    pub(crate) fn collect(&self, metrics: &mut Metrics) {
        // The node lists itself with 0, so that a healthy pool has a series too.
        let own = Vec::from_iter(self.pools().keys().map(|pool| (pool.clone(), self.node, 0.0)));
        let blocking = self.obstacles().into_iter().map(|(pool, node, _)| (pool, node, 1.0));
        for (pool, node, value) in blocking.chain(own) {
            let help = "1 for each node that keeps the pool from being cached: it is silent, too slow, or refuses leases.";
            let labels = [("pool", pool.as_str()), ("member", &node.to_string())];
            metrics.gauge("smartswitch_pool_blocked_by_member", help, &labels, value);
        }
    }

    fn obstacles(&self) -> Vec<(String, NodeId, Obstacle)> {
        let pools = self.pools();
        let agreements = pools.iter().filter_map(|(name, pool)| Some((name, pool.agreement.as_ref()?)));
        agreements
            .flat_map(|(name, agreement)| agreement.obstacles().map(|(node, why)| (name.clone(), node, why)))
            .collect()
    }

    /// Returns ` (ADDRESS)`, or nothing if the directory has no address of the node.
    fn address_of(&self, node: NodeId) -> String {
        let nodes = self.directory.get().map(|directory| directory.nodes());
        let address = nodes.and_then(|nodes| nodes.borrow().get(&node)?.addresses.first().copied());
        address.map_or_else(String::new, |address| format!(" ({address})"))
    }
}
