//! The names of nodes, which the directory keeps for the time when a node cannot report its own.
//!
//! A registration has no field for a name. So a node publishes `/node-name/ID/NAME` like a cached object, and the entry goes
//! with the node's other names when the node is removed.

use std::collections::BTreeMap;
use std::sync::Arc;

use naming::{Component, Digest, Name, NodeId};
use naming_directory::catalog::{Change, Event};
use naming_directory_client::client::Copy;
use naming_directory_client::watch::Seen;
use naming_directory_client::{Client, Error};
use naming_directory_transport::wire::Freshness;
use node_part::node::Node;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::Directory;

/// Returns `/node-name` followed by `parts`.
fn entry(parts: &[&str]) -> Name {
    // A node's name has at most 64 bytes, so the result is never too long.
    Name::of(["node-name"].iter().chain(parts).map(|part| Component::generic(part.as_bytes())))
        .unwrap_or_default()
}

/// Returns the names of all nodes that have published one. Needs no quorum.
pub(super) async fn list(client: &Client) -> Result<BTreeMap<NodeId, String>, Error> {
    let (events, _) = client.list(entry(&[]).as_name(), Freshness::Local).await?;
    let named = |event: &Event| {
        let Change::Copy { node, .. } = event.change else { return None };
        let name = event.name.as_name().components().nth(2)?;
        Some((node, String::from_utf8_lossy(name.value()).into_owned()))
    };
    Ok(events.iter().filter_map(named).collect())
}

/// Publishes this node's name, and again whenever the directory may have lost it. A node without `[fabric]` publishes none.
pub(super) async fn keep(directory: Arc<Directory>) {
    // The senders live as long as the directory.
    _ = directory.fabric.subscribe().wait_for(Option::is_some).await;
    _ = directory.epoch().wait_for(Option::is_some).await;
    let (client, node) = (&directory.client, directory.node);
    let (lost, mut is_lost) = watch::channel(());
    let seen = move |seen: Seen| {
        let is_retired = |event: &Event| event.change == Change::HolderRetired { node };
        match seen {
            Seen::Changes { events, .. } if !events.iter().any(is_retired) => !lost.is_closed(),
            _ => lost.send(()).is_ok(),
        }
    };
    let began = Instant::now();
    while client.watch(entry(&[&node.to_string()]), seen.clone()).await.is_err() {
        sleep(client.backoff(began)).await;
    }
    while is_lost.changed().await.is_ok() {
        let began = Instant::now();
        while let Err(error) = publish(&directory).await {
            tracing::debug!(%error, "the node's name is not published yet");
            sleep(client.backoff(began)).await;
        }
    }
}

/// Replaces this node's earlier names with the current one. The default name is not published.
async fn publish(directory: &Directory) -> Result<(), Error> {
    let (client, node, id) = (&directory.client, directory.node, directory.node.to_string());
    let name = entry(&[&id, &directory.name]);
    let (events, _) = client.list(entry(&[&id]).as_name(), Freshness::Linearizable).await?;
    let (current, earlier): (Vec<Name>, _) =
        events.into_iter().map(|event| event.name).partition(|listed| *listed == name);
    client.withdraw(node, earlier).await?;
    if current.is_empty() && directory.name != Node::default().name {
        let epoch = directory.epoch.borrow().unwrap_or_default();
        client.publish(node, epoch, vec![Copy { name, digest: Digest::of(&[]), length: 0 }]).await?;
    }
    Ok(())
}
