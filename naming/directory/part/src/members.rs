//! Adding and removing members of the directory, in all shards.

use std::time::Duration;

use naming::{Name, NameRef, NodeId, space};
use naming_directory::catalog::{Change, Event};
use naming_directory::proto::refused::Reason;
use naming_directory_client::{Client, Error, ShardId};
use naming_directory_transport::wire::Freshness;
use tokio::time::{Instant, sleep};

use crate::liveness::LEASE;

/// How long a shard may take to change its members: a new one gets a snapshot of all the shard knows.
const PATIENCE: Duration = Duration::from_secs(600);
/// The pause between two checks whether a node is down.
const LOOK: Duration = Duration::from_millis(500);

/// Why the members stay as they are, or changed in some of the shards only.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum MembersError {
    #[error(
        "node {node} is not registered in the directory: start it with this node among its [[fabric.peer]], and look at its log"
    )]
    Unknown { node: NodeId },
    #[error(
        "node {node} says of no address where members reach it: it runs without [fabric]; give it one, and this node, too"
    )]
    Alone { node: NodeId },
    #[error("a node does not replace itself")]
    Itself,
    #[error(
        "node {node} is the only member of shard {shard}, whose names would be lost: add another one first"
    )]
    Last { node: NodeId, shard: ShardId },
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
        None => return Err(MembersError::Unknown { node }),
        Some(0) => return Err(MembersError::Alone { node }),
        Some(_) => {}
    }
    let shards = shards(client).await?;
    for shard in &shards {
        client.members(*shard).replace(replaced, node, PATIENCE).await?;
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
/// If it is the last member, or the directory does not answer.
pub async fn remove(client: &Client, node: NodeId) -> Result<Vec<ShardId>, MembersError> {
    let shards = shards(client).await?;
    for shard in &shards {
        if client.members(*shard).status().await?.voters == [node.get()] {
            return Err(MembersError::Last { node, shard: *shard });
        }
        client.members(*shard).remove(node, PATIENCE).await?;
    }
    forget(client, node).await?;
    Ok(shards)
}

/// All shards there are, as their leaders say.
///
/// # Errors
/// If one has no leader.
pub async fn shards(client: &Client) -> Result<Vec<ShardId>, Error> {
    let (mut shards, mut from) = (Vec::new(), Some(Name::root()));
    while let Some(name) = from {
        let members = client.members_of(name.as_name()).await?;
        let shard = members.status().await?;
        shards.push(members.shard());
        from = shard.until.as_ref().and_then(|until| Some(NameRef::from_bytes(until).ok()?.to_name()));
    }
    Ok(shards)
}

/// How many addresses a node has, if it is registered and lives.
fn registered(nodes: &[Event], node: NodeId) -> Option<usize> {
    nodes.iter().find_map(|event| match &event.change {
        Change::NodeUp { location, .. } if location.node == node => Some(location.addresses.len()),
        _ => None,
    })
}

/// Removes the registration of a node, and its copies and origins. A node that runs keeps them: it would register again at once.
async fn forget(client: &Client, node: NodeId) -> Result<(), Error> {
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
    let (name, deadline) = (space::node(node), Instant::now() + LEASE + LEASE / 2);
    loop {
        let (events, positions) = client.list(name.as_name(), Freshness::Linearizable).await?;
        if registered(&events, node).is_none() {
            return Ok(positions.values().map(|position| position.index).max());
        }
        if Instant::now() >= deadline || !client.describe_all([node].into()).await.is_empty() {
            return Ok(None);
        }
        sleep(LOOK).await;
    }
}
