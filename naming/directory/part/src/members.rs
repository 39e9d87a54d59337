//! Adding and removing members of the directory, in all shards.

use std::collections::BTreeSet;
use std::time::Duration;

use naming::{Component, Name, NodeId, space};
use naming_directory::balance::departure::Obstacle;
use naming_directory::catalog::{Change, Event};
use naming_directory::proto::refused::Reason;
use naming_directory_client::{Client, Error, ShardId};
use naming_directory_transport::wire::Freshness;
use tokio::time::{Instant, sleep};

use crate::Directory;
use crate::liveness::LEASE;

/// How long a shard may take to change its members: a new one gets a snapshot of all the shard knows.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(600);
/// The time after which a voter without an answer counts as silent.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two checks whether a node is down.
const LOOK: Duration = Duration::from_millis(500);

/// Why the members stay as they are, or changed in some of the shards only.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum MembersError {
    #[error(
        "node {node} is not registered in the directory: start it with this node among its [[fabric.peer]], and look at its log"
    )]
    Unregistered { node: NodeId },
    #[error(
        "the directory does not know node {node}: the id is wrong, or the node was removed already; `smartswitch directory members` lists the nodes"
    )]
    Unknown { node: NodeId },
    #[error(
        "node {node} has no address for other members, because it runs without [fabric]; both nodes need that section"
    )]
    Alone { node: NodeId },
    #[error("a node does not replace itself")]
    Itself,
    #[error(
        "node {node} is the only member of shard {shard}, whose names would be lost: add another one first"
    )]
    Last { node: NodeId, shard: ShardId },
    #[error(transparent)]
    Unsafe(#[from] Obstacle),
    #[error(transparent)]
    Directory(#[from] Error),
}

/// Makes a node a member of all shards, in place of `replaced` if one is given; which shards these are. To do it again is
/// harmless, and goes on where it was interrupted.
///
/// # Errors
/// If the node is not there, does not catch up, or the directory does not answer.
pub async fn add(
    client: &Client,
    node: NodeId,
    replaced: Option<NodeId>,
) -> Result<Vec<ShardId>, MembersError> {
    if replaced == Some(node) {
        return Err(MembersError::Itself);
    }
    let nodes = client.nodes().await?;
    match registered(&nodes, node) {
        None => return Err(MembersError::Unregistered { node }),
        Some(0) => return Err(MembersError::Alone { node }),
        Some(_) => {}
    }
    let shards = client.all_shards().await?;
    for shard in &shards {
        client.members(*shard).replace(replaced, node, CHANGE_TIMEOUT).await?;
    }
    if let Some(replaced) = replaced {
        forget(client, replaced).await?;
    }
    Ok(shards)
}

/// Removes a node from all shards; which shards there are. If the node does not run, its registration, copies and origins are
/// removed, too.
///
/// # Errors
/// If it is the last member, a shard would lose its quorum, or the directory does not answer.
pub async fn remove(client: &Client, node: NodeId) -> Result<Vec<ShardId>, MembersError> {
    let shards = client.all_shards().await?;
    for shard in &shards {
        check_quorum_without(client, *shard, node).await?;
        client.members(*shard).remove(node, CHANGE_TIMEOUT).await?;
    }
    forget(client, node).await?;
    Ok(shards)
}

/// Fails unless the node is a member, is registered or revoked, or has left names behind, as after an interrupted removal.
pub(super) async fn check_known(directory: &Directory, node: NodeId) -> Result<(), MembersError> {
    let client = &directory.client;
    let is_known = directory.is_revoked(node)
        || registered(&client.registrations(Freshness::Linearizable).await?, node).is_some()
        || is_member(client, node).await?
        || has_names(client, node).await?;
    if is_known { Ok(()) } else { Err(MembersError::Unknown { node }) }
}

async fn is_member(client: &Client, node: NodeId) -> Result<bool, Error> {
    for shard in client.all_shards().await? {
        if client.members(shard).status().await?.members().any(|member| member == node) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether a node has published an origin, its own name, or the marker of its cached objects. The objects themselves are too
/// many to search.
async fn has_names(client: &Client, node: NodeId) -> Result<bool, Error> {
    let id = node.to_string();
    let is_own = |event: &Event| matches!(event.change, Change::Copy { node: holder, .. } if holder == node);
    for parts in [&["origin"][..], &["node-name", &id], &["published", &id]] {
        // These names are never too long.
        let prefix =
            Name::of(parts.iter().map(|part| Component::generic(part.as_bytes()))).unwrap_or_default();
        let (events, _) = client.list(prefix.as_name(), Freshness::Linearizable).await?;
        if events.iter().any(is_own) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Checks that a majority of a shard's other voters runs. Otherwise the removal of `node` could never be committed or undone.
async fn check_quorum_without(client: &Client, shard: ShardId, node: NodeId) -> Result<(), MembersError> {
    let status = client.members(shard).status().await?;
    if !status.voters.contains(&node.get()) {
        return Ok(());
    }
    let others: BTreeSet<NodeId> =
        status.voters.iter().filter_map(|voter| NodeId::new(*voter)).filter(|voter| *voter != node).collect();
    if others.is_empty() {
        return Err(MembersError::Last { node, shard });
    }
    let (mut unheard, deadline) = (others.clone(), Instant::now() + ANSWER_TIMEOUT);
    loop {
        client.describe_all(unheard.clone()).await.iter().for_each(|(voter, _)| _ = unheard.remove(voter));
        let Some(&silent) = unheard.first().filter(|_| 2 * unheard.len() >= others.len()) else {
            return Ok(());
        };
        if Instant::now() > deadline {
            return Err(Obstacle::SilentVoter { shard, silent }.into());
        }
        sleep(LOOK).await;
    }
}

/// Returns the number of a node's addresses, if `nodes` has its registration.
fn registered(nodes: &[Event], node: NodeId) -> Option<usize> {
    nodes.iter().find_map(|event| match &event.change {
        Change::NodeUp { location, .. } if location.node == node => Some(location.addresses.len()),
        _ => None,
    })
}

/// Removes the registration of a node, and its copies and origins. A node that runs keeps them: it would register again at once.
pub(super) async fn forget(client: &Client, node: NodeId) -> Result<(), Error> {
    let Some(index) = wait_until_down(client, node).await? else { return Ok(()) };
    match client.remove_node(node).await {
        // It never registered, or was forgotten before.
        Ok(()) | Err(Error::Refused(Reason::NotFound(_))) => {}
        Err(error) => return Err(error),
    }
    // An epoch is the log index of a registration. So this retires all past epochs, and no future one.
    let (mut epoch, deadline) = (index, Instant::now() + LEASE);
    loop {
        match client.retire_holder(node, epoch).await {
            // A leader may not know yet that the node is down. An earlier round may have retired the epoch in some shards.
            Err(Error::Rejected(_) | Error::Refused(Reason::StaleEpoch(_))) if Instant::now() < deadline => {}
            Err(error @ Error::Rejected(_)) => {
                tracing::warn!(%error, %node, "a removed node's copies are still listed: upgrade all members, and remove it again");
                return Ok(());
            }
            outcome => return outcome,
        }
        sleep(LOOK).await;
        let Some(index) = wait_until_down(client, node).await? else { return Ok(()) };
        epoch = index;
    }
}

/// Waits for the lease of a node that has just stopped to expire. Returns a log index at which the node had no lease, or `None` if
/// the node runs.
async fn wait_until_down(client: &Client, node: NodeId) -> Result<Option<u64>, Error> {
    let deadline = Instant::now() + LEASE + LEASE / 2;
    loop {
        if let Some(index) = down_at(client, node).await? {
            return Ok(Some(index));
        }
        if Instant::now() >= deadline || !client.describe_all([node].into()).await.is_empty() {
            return Ok(None);
        }
        sleep(LOOK).await;
    }
}

/// Returns the current log index if the node has no lease.
pub(super) async fn down_at(client: &Client, node: NodeId) -> Result<Option<u64>, Error> {
    let (events, positions) = client.list(space::node(node).as_name(), Freshness::Linearizable).await?;
    Ok(positions
        .values()
        .map(|position| position.index)
        .max()
        .filter(|_| registered(&events, node).is_none()))
}
