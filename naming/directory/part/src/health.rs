//! Notices that the directory does not work for this node, and collects the evidence for the cause.
//!
//! The node's own lease tests its path to the shard of the nodes. Another shard is tested with a read, but only if its replica here has
//! no leader, or if half of its members are down. So these checks send nothing in a healthy fleet.
//!
//! | module | contents |
//! |---|---|
//! | `diagnosis` | derives the cause and the remedy from the evidence, without I/O |
//! | `replicas` | finds out why this node's own replicas do not work |
//! | `clones` | finds another machine with this node's identity |

pub(crate) mod clones;
mod diagnosis;
pub(crate) mod replicas;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use fabric_quic::Reach;
use futures_util::future::join_all;
use naming::{NameRef, NodeId, space};
use naming_directory_client::{Error, ShardId};
use naming_directory_transport::wire::{self, Freshness};
use node_part::metrics::Metrics;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::liveness::LEASE;
use crate::{Directory, peers};
use diagnosis::{Cause, Evidence, Fault};

/// The pause between two checks.
const PAUSE: Duration = Duration::from_secs(2);
/// A missing lease or leader is reported after this time. Elections and restarts take less.
const TOLERANCE: Duration = Duration::from_secs(10);
/// Maximum number of peers that are probed besides the members of a shard.
const MAX_PEERS: usize = 8;
/// Maximum number of shards that one check tests.
const MAX_SHARDS: usize = 4;

/// The results of the latest checks.
#[derive(Default)]
pub(crate) struct Health {
    /// Whether the node would found a directory, and not join one.
    pub(crate) is_founder: bool,
    faults: watch::Sender<Vec<Fault>>,
    cloned: watch::Sender<Option<Fault>>,
}

impl Health {
    pub(crate) fn new(is_founder: bool) -> Self {
        Self { is_founder, ..Self::default() }
    }

    /// A clone receives this node's replies. That looks like other faults, so those are left out.
    fn faults(&self) -> Vec<Fault> {
        self.cloned.borrow().clone().map_or_else(|| self.faults.borrow().clone(), |fault| vec![fault])
    }
}

/// Checks the directory for as long as the node runs.
pub(super) async fn keep(directory: Arc<Directory>) {
    let (mut lease_end, mut suspected) = (Instant::now() + LEASE, BTreeMap::new());
    loop {
        sleep(PAUSE).await;
        // A node that moves to another directory has no registration for a moment.
        lease_end = directory.lease_end().unwrap_or(lease_end);
        let faults = if directory.unconnected().is_some() || directory.is_revoked(directory.node) {
            // The node already reports that, and all else follows from it.
            Vec::new()
        } else if lease_end.elapsed() > TOLERANCE {
            let fault = directory.examine(directory.own_shard().as_ref()).await.explain_missing_lease();
            if directory.has_lease() { Vec::new() } else { vec![fault] }
        } else {
            directory.check_shards(&mut suspected).await
        };
        directory.health.faults.send_replace(faults);
    }
}

impl Directory {
    /// Returns each fault with its remedy.
    pub(super) fn health_troubles(&self) -> Vec<String> {
        self.health_faults().into_iter().map(|fault| fault.text).collect()
    }

    pub(super) fn collect_health(&self, metrics: &mut Metrics) {
        let help = "1 while the directory does not work for this node for this cause; `smartswitch status` has the remedy.";
        let faults = self.health_faults();
        for (label, cause) in Cause::ALL {
            let applies = faults.iter().any(|fault| fault.cause == cause);
            metrics.gauge("smartswitch_directory_fault", help, &[("cause", label)], f64::from(applies));
        }
    }

    /// A node whose own server is down may have no lease for that reason. Its advice to read the log is left out then.
    fn health_faults(&self) -> Vec<Fault> {
        let faults = self.health.faults();
        let Some(own) = self.server_fault() else { return faults };
        let others = faults.into_iter().filter(|fault| fault.cause != Cause::Unregistered);
        std::iter::once(own).chain(others).collect()
    }

    /// Returns whether [`nodes`](Self::nodes) is the directory's current list. A node that has never heard of another one needs no list.
    pub fn knows_fleet(&self) -> bool {
        let is_listed = self.nodes.borrow().contains_key(&self.node);
        (is_listed && self.has_lease()) || self.health_contacts(self.own_shard().as_ref()).is_empty()
    }

    fn lease_end(&self) -> Option<Instant> {
        self.registration.borrow().map(|registration| registration.until)
    }

    pub(super) fn has_lease(&self) -> bool {
        self.lease_end().is_some_and(|end| Instant::now() < end)
    }

    /// Returns the known shards. An own replica takes precedence over the client's map, which counts learners as voters.
    fn shards_to_check(&self) -> Vec<wire::Shard> {
        let own = self.replicas.borrow().clone().into_iter().filter(|shard| !shard.voters.is_empty());
        let all = self.client.known_shards().into_iter().chain(own);
        all.map(|shard| (shard.shard, shard)).collect::<BTreeMap<_, _>>().into_values().collect()
    }

    /// Returns the shard that has this node's registration, if it is known.
    fn own_shard(&self) -> Option<wire::Shard> {
        let name = space::node(self.node);
        let contains = |shard: &wire::Shard| {
            *shard.from <= *name.as_bytes()
                && shard.until.as_deref().is_none_or(|until| name.as_bytes() < until)
        };
        self.shards_to_check().into_iter().filter(contains).max_by_key(|shard| shard.from.clone())
    }

    /// Returns the members of a shard and a few peers, without this node.
    fn health_contacts(&self, shard: Option<&wire::Shard>) -> BTreeSet<NodeId> {
        let configured = peers(self.fabric.borrow().as_ref());
        let listed = self.some_peers().into_keys().filter_map(|node| node.parse().ok());
        let others = configured.into_iter().chain(listed).take(MAX_PEERS);
        shard
            .into_iter()
            .flat_map(wire::Shard::members)
            .chain(others)
            .filter(|node| *node != self.node)
            .collect()
    }

    fn is_listed_as_live(&self, node: NodeId) -> bool {
        self.nodes.borrow().get(&node).is_some_and(|known| known.lives)
    }

    /// Tests the shards that have seemed to lack a quorum for a while. `suspected` has the time at which that began for each shard.
    async fn check_shards(&self, suspected: &mut BTreeMap<u64, Instant>) -> Vec<Fault> {
        let mut shards = self.shards_to_check();
        shards.retain(|shard| {
            let live = shard.members().filter(|member| self.is_listed_as_live(*member)).count();
            let is_leaderless = |own: &wire::Shard| own.shard == shard.shard && own.leader == 0;
            2 * live <= shard.members().count() || self.replicas.borrow().iter().any(is_leaderless)
        });
        let since = |shard: u64| suspected.get(&shard).copied().unwrap_or_else(Instant::now);
        *suspected = shards.iter().map(|shard| (shard.shard, since(shard.shard))).collect();
        shards.retain(|shard| suspected.get(&shard.shard).is_some_and(|since| since.elapsed() > TOLERANCE));
        let results = join_all(shards.iter().take(MAX_SHARDS).map(|shard| self.test_shard(shard))).await;
        // A shard that answers makes room for the next ones.
        for (shard, _) in shards.iter().zip(&results).filter(|(_, fault)| fault.is_none()) {
            suspected.remove(&shard.shard);
        }
        results.into_iter().flatten().collect()
    }

    /// A linearizable read succeeds only with a quorum.
    async fn test_shard(&self, shard: &wire::Shard) -> Option<Fault> {
        let name = NameRef::from_bytes(&shard.from).ok()?;
        match self.client.resolve(&[name], Freshness::Linearizable).await {
            Err(Error::NoQuorum { .. } | Error::NoServer { .. }) => {
                Some(self.examine(Some(shard)).await.explain_silent_shard(ShardId(shard.shard)))
            }
            _ => None,
        }
    }

    /// Probes the members of a shard and a few peers.
    async fn examine(&self, shard: Option<&wire::Shard>) -> Evidence {
        let probe = |node| async move { Some((node, self.endpoint()?.probe(node).await)) };
        let probes = join_all(self.health_contacts(shard).into_iter().map(probe)).await;
        let reach: BTreeMap<NodeId, Reach> = probes.into_iter().flatten().collect();
        let connected = reach.iter().filter(|(_, reach)| **reach == Reach::Connected).map(|(node, _)| *node);
        let mut without_replicas: BTreeSet<NodeId> = connected.collect();
        for (node, answer) in self.client.describe_all(without_replicas.clone()).await {
            if !answer.shards.is_empty() {
                without_replicas.remove(&node);
            }
        }
        Evidence {
            node: self.node,
            shard: shard.map(|shard| ShardId(shard.shard)),
            voters: shard.iter().flat_map(|shard| &shard.voters).copied().filter_map(NodeId::new).collect(),
            without_replicas,
            founding: self.waits().filter(|_| self.health.is_founder),
            reach,
        }
    }
}
