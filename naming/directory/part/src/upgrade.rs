//! Raises the version of the shards that this node leads, once all nodes know the new one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use naming::NodeId;
use naming_directory::catalog::VERSION;
use naming_directory_client::ShardId;
use naming_directory_transport::wire;

use crate::{Directory, Nodes};

/// The pause between two rounds of questions.
const PAUSE: Duration = Duration::from_secs(5);

pub(super) async fn keep(directory: Arc<Directory>) {
    let behind = || {
        directory.replicas.borrow().clone().into_iter().filter(|shard| shard.leads && shard.version < VERSION)
    };
    let nodes = || directory.nodes.borrow().clone();
    loop {
        tokio::time::sleep(PAUSE).await;
        // The list of nodes is complete only once it has this one.
        if !nodes().contains_key(&directory.node) {
            continue;
        }
        let asked = behind().flat_map(|shard| concerned(&shard, &nodes())).collect();
        let answers = directory.client.describe_all(asked).await;
        let known = answers.iter().map(|(node, answer)| (*node, answer.known_version)).collect();
        // Members may have changed meanwhile. A new one has not answered.
        for shard in behind() {
            let Some(version) = next_version(&shard, &nodes(), &known) else { continue };
            let shard = ShardId(shard.shard);
            match directory.client.raise_version(shard, version).await {
                Ok(()) => {
                    tracing::info!(%shard, version, "all nodes are upgraded: the shard has a new version")
                }
                Err(error) => tracing::warn!(%error, %shard, "the shard's version is not raised yet"),
            }
        }
    }
}

/// Returns the nodes that must know a shard's version: its members, and all that live, because they read it and may get a replica.
fn concerned(shard: &wire::Shard, nodes: &Nodes) -> BTreeSet<NodeId> {
    nodes
        .iter()
        .filter(|(_, neighbour)| neighbour.lives)
        .map(|(node, _)| *node)
        .chain(shard.members())
        .collect()
}

/// Returns the version that a shard can be raised to. A silent node may come back with an old release, so it allows none.
fn next_version(shard: &wire::Shard, nodes: &Nodes, known: &BTreeMap<NodeId, u32>) -> Option<u32> {
    let least = concerned(shard, nodes).iter().map(|node| known.get(node).copied().unwrap_or(0)).min()?;
    (least > shard.version).then_some(least)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Neighbour;

    #[test]
    fn the_version_is_the_least_of_all_members_and_living_nodes() {
        let id = |node| NodeId::new(node).unwrap();
        let shard = wire::Shard {
            voters: vec![1],
            learners: vec![2],
            outgoing: vec![3],
            version: 1,
            ..Default::default()
        };
        let neighbour =
            |lives| Neighbour { rack: Default::default(), addresses: Vec::new(), lives, epoch: 1 };
        let nodes = Nodes::from([(id(4), neighbour(true)), (id(5), neighbour(false))]);
        for node in (1..=4).map(id) {
            for (told, next) in
                [(None, None), (Some(0), None), (Some(1), None), (Some(2), Some(2)), (Some(4), Some(3))]
            {
                let others = (1..=4).map(id).filter(|other| *other != node).map(|other| (other, 3));
                let known = others.chain(told.map(|version| (node, version))).collect();
                assert_eq!(next_version(&shard, &nodes, &known), next, "node {node} tells {told:?}");
            }
        }
    }
}
