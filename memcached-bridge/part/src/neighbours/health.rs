//! Reports the nodes that keep all others from caching a pool's hot keys: those that give no promises, and those that store the marker.

use std::collections::BTreeMap;

use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::agreement::{Agreement, Obstacle, Uncounted};
use naming::NodeId;
use node_part::metrics::Metrics;

use super::Neighbours;

/// The fault of a pool on the packet path after a reload has added `[fabric]`.
const NEEDS_RESTART: &str =
    "does not see the writes of other nodes, because it started without [fabric]; restart the node";

impl Neighbours {
    /// Returns one line for each such node and pool, with the remedy.
    pub(crate) fn faults(&self) -> Vec<String> {
        let mut faults = Vec::new();
        for (pool, obstacles) in self.obstacles() {
            for (node, obstacle) in obstacles {
                let (address, cause) = (self.address_of(node), describe(obstacle));
                faults.push(format!("pool {pool} caches no hot keys, because node {node}{address} {cause}"));
            }
        }
        let now = self.clock.now();
        for (name, pool) in self.pools().iter().filter(|(_, pool)| pool.ends.is_none()) {
            let fault = match &pool.agreement {
                Some(agreement) => marker_fault(agreement, now),
                None => self.directory.get().map(|_| NEEDS_RESTART.to_owned()),
            };
            faults.extend(fault.map(|fault| format!("pool {name} {fault}")));
        }
        faults
    }

    pub(crate) fn collect(&self, metrics: &mut Metrics) {
        let help = "1 for each node that keeps this node from caching the pool. `status` has the cause.";
        for (pool, obstacles) in self.obstacles() {
            // The node always lists itself, so that a healthy pool has a series too.
            let mut members = BTreeMap::from([(self.node, f64::from(self.stores_lasting_marker(&pool)))]);
            members.extend(obstacles.into_iter().map(|(node, _)| (node, 1.0)));
            for (node, value) in members {
                let labels = [("pool", pool.as_str()), ("member", &node.to_string())];
                metrics.gauge("smartswitch_pool_blocked_by_member", help, &labels, value);
            }
        }
    }

    /// Returns whether this node stores the marker for a cause that does not end by itself.
    fn stores_lasting_marker(&self, pool: &str) -> bool {
        let now = self.clock.now();
        let cause = self.pools().get(pool).and_then(|pool| pool.agreement.as_ref()?.uncounted(now));
        !matches!(cause, None | Some(Uncounted::NewDirectory))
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

/// Describes this node's marker, or a lasting marker of another node.
fn marker_fault(agreement: &Agreement, now: Nanos) -> Option<String> {
    let cause = match agreement.uncounted(now) {
        Some(Uncounted::NotRegistered) => format!("this node {}", describe(Obstacle::NotRegistered)),
        Some(Uncounted::NotWelcomed) => format!("one of its nodes {}", describe(Obstacle::Silent)),
        Some(Uncounted::OtherName(node)) => {
            format!(
                "node {node} has its servers under another name; give the pool one name on all nodes, \
                 or name the servers by their addresses if they differ"
            )
        }
        None if agreement.is_blocked_by_marker() => {
            let fault = "caches no hot keys, because a node that is no member writes to its servers; \
                         `smartswitch status --all` shows that node as down, or with the cause";
            return Some(fault.to_owned());
        }
        // Each fleet begins with a new directory, and that state ends by itself.
        Some(Uncounted::NewDirectory) | None => return None,
    };
    Some(format!(
        "is written without the agreement of all nodes, so no node caches it under leases, because {cause}"
    ))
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
            "refuses leases; check that it reaches the directory, and switches no TCP connection straight to a server. \
             If it has `cache = 0` or `coherence = \"node\"`, upgrade it"
        }
        Obstacle::NotRegistered => {
            "is not registered; check that it reaches the directory's voters, and that most of them run"
        }
    }
}
