//! Reports the nodes that keep all others from caching a pool's hot keys: those that give no promises, and those that store the marker.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::agreement::{Agreement, Obstacle, Uncounted};
use naming::NodeId;
use node_part::metrics::Metrics;

use super::Neighbours;

/// The fault of a pool on the packet path after a reload has added `[fabric]`.
const NEEDS_RESTART: &str =
    "does not see the writes of other nodes, because it started without [fabric]; restart the node";
/// The fault of a pool whose servers have a marker that this node has not stored.
const FOREIGN_MARKER: &str = "caches no hot keys, because its servers have the marker of a node \
     that is not a member; `get smartswitch:writer` on a server names that node: \
     connect it to the directory, or stop it. \
     If no node stores the item, delete it on each server";
/// The note about a directory that has refused this node's names.
const DIRECTORY_IS_FULL: &str = "the directory is too full for the names of this node's pools: \
     the node is not the home node of any hot key, and gets requests about all pools; \
     let the nodes publish fewer names";
/// The problem with another node whose messages are of no use.
const INCOMPATIBLE: &str = "sends damaged messages about pools, or its version is incompatible \
     with this node's: no hot keys of their common pools are cached; install the same release on both";
/// Time for which `status` reports such a message.
const REPORT_INCOMPATIBLE_FOR: Duration = Duration::from_secs(30);

impl Neighbours {
    /// Notes a message that is damaged, or of an incompatible version. Only the first of a series is logged.
    pub(super) fn note_incompatible(&self, node: NodeId) {
        let now = self.clock.now();
        let mut incompatible = self.incompatible.lock();
        incompatible.retain(|_, last| now.since(*last) < REPORT_INCOMPATIBLE_FOR);
        if incompatible.insert(node, now).is_none() {
            tracing::warn!("node {node} {INCOMPATIBLE}");
        }
    }

    /// Notes whether the directory has taken the names of this node's pools.
    pub(super) fn note_publication(&self, is_published: bool) {
        if !self.is_refused.swap(!is_published, Ordering::Relaxed) && !is_published {
            tracing::warn!("{DIRECTORY_IS_FULL}");
        }
    }

    /// Returns a line if the pools work worse than they could.
    pub(crate) fn note(&self) -> Option<String> {
        self.is_refused.load(Ordering::Relaxed).then(|| DIRECTORY_IS_FULL.to_owned())
    }

    /// Returns whether a pool [takes no writes yet](Agreement::is_starting).
    pub(crate) fn is_starting(&self, pool: &str) -> bool {
        let pools = self.pools();
        let agreement = pools.get(pool).and_then(|pool| pool.agreement.as_ref());
        agreement.is_some_and(|agreement| agreement.is_starting(self.clock.now()))
    }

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
        for (&node, &last) in self.incompatible.lock().iter() {
            if now.since(last) < REPORT_INCOMPATIBLE_FOR {
                faults.push(format!("node {node}{} {INCOMPATIBLE}", self.address_of(node)));
            }
        }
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
        let help = "1 for each node that keeps this node from caching the pool, or `unknown` for a foreign marker. `status` has the cause.";
        let now = self.clock.now();
        for (name, pool) in self.pools().iter() {
            // The node always lists itself, so that a healthy pool has a series too.
            let mut members = BTreeMap::from([(self.node.to_string(), 0.0)]);
            let blockers = pool.agreement.iter().flat_map(|agreement| self.blockers(agreement, now));
            members.extend(blockers.map(|member| (member, 1.0)));
            for (member, value) in members {
                let labels = [("pool", name.as_str()), ("member", &member)];
                metrics.gauge("smartswitch_pool_blocked_by_member", help, &labels, value);
            }
        }
    }

    /// Returns the nodes that keep this one from caching a pool, for a cause that does not end by itself.
    fn blockers(&self, agreement: &Agreement, now: Nanos) -> Vec<String> {
        let mut blockers = Vec::from_iter(agreement.obstacles(now).iter().map(|(node, _)| node.to_string()));
        match agreement.uncounted(now) {
            None if agreement.is_blocked_by_marker() => blockers.push("unknown".to_owned()),
            None | Some(Uncounted::NewDirectory) => {}
            Some(_) => blockers.push(self.node.to_string()),
        }
        blockers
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
        None if agreement.is_blocked_by_marker() => return Some(FOREIGN_MARKER.to_owned()),
        // Each fleet begins with a new directory, and that state ends by itself.
        Some(Uncounted::NewDirectory) | None => return None,
    };
    let effect = if agreement.stores_marker(now) {
        "is written without the agreement of all nodes, so no node caches it under leases"
    } else {
        "lacks the agreement of all nodes, so the next write through this node stops their caches"
    };
    Some(format!("{effect}, because {cause}"))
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
