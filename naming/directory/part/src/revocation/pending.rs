//! The revocations that this node has accepted and not finished. Each is an empty file `revoking/ID` in the data folder.
//!
//! A voter loses its votes before it is locked out, because the change of members may need its own vote.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use naming::NodeId;
use naming_directory::balance::departure::Obstacle;
use naming_directory_client::Client;
use naming_directory_client::balance::{HandOverError, hand_over};
use node_part::BoxError;
use tokio::sync::{Notify, watch};
use tokio::task::block_in_place;
use tokio::time::timeout;

use super::{MAX_NODES, PENDING_FOLDER, REVOCATION_PREFIX, RevokeError};
use crate::members::CHANGE_TIMEOUT;
use crate::records::Bytes;
use crate::{Directory, RecordError};

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_secs(2);
/// How long a command waits for an attempt.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Pending {
    folder: PathBuf,
    /// The nodes, each with the error of the last attempt.
    nodes: watch::Sender<BTreeMap<NodeId, Option<String>>>,
    added: Notify,
}

impl Pending {
    pub(super) fn open(data: &Path) -> Self {
        let folder = data.join(PENDING_FOLDER);
        let files = fs::read_dir(&folder).into_iter().flatten().flatten();
        let nodes = files.filter_map(|file| Some((file.file_name().to_str()?.parse().ok()?, None)));
        Self { nodes: watch::Sender::new(nodes.take(MAX_NODES).collect()), folder, added: Notify::new() }
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.nodes.borrow().contains_key(&node)
    }

    pub(super) fn add(&self, node: NodeId) -> Result<(), RevokeError> {
        if self.nodes.borrow().len() >= MAX_NODES {
            return Err(RevokeError::Full);
        }
        block_in_place(|| self.save(node)).map_err(RevokeError::Disk)?;
        self.nodes.send_modify(|nodes| _ = nodes.insert(node, None));
        self.added.notify_one();
        Ok(())
    }

    fn save(&self, node: NodeId) -> io::Result<()> {
        fs::create_dir_all(&self.folder)?;
        File::create(self.folder.join(node.to_string()))?.sync_all()?;
        [self.folder.clone(), self.folder.join("..")].iter().try_for_each(|path| File::open(path)?.sync_all())
    }

    /// Waits for the end of the next attempt, and returns its error.
    pub(super) async fn outcome(&self, node: NodeId) -> Result<(), String> {
        let mut nodes = self.nodes.subscribe();
        match timeout(COMMAND_TIMEOUT, nodes.wait_for(|nodes| nodes.get(&node) != Some(&None))).await {
            Ok(Ok(nodes)) => nodes.get(&node).cloned().flatten().map_or(Ok(()), Err),
            _ => Err("votes are still moving to other nodes; see `smartswitch directory status`".to_owned()),
        }
    }

    pub(super) fn faults(&self) -> Vec<String> {
        let fault = |(node, error): (&NodeId, &Option<String>)| {
            Some(format!("the revocation of node {node} is pending: {}", error.as_ref()?))
        };
        self.nodes.borrow().iter().filter_map(fault).collect()
    }
}

pub(super) async fn keep(directory: &Directory) {
    let pending = &directory.revocations.pending;
    loop {
        let nodes: Vec<NodeId> = pending.nodes.borrow().keys().copied().collect();
        for node in nodes {
            if let Err(error) = attempt(directory, node).await {
                pending.nodes.send_modify(|nodes| _ = nodes.insert(node, Some(error.to_string())));
                continue;
            }
            // A file that stays only repeats the revocation at the next start.
            _ = block_in_place(|| fs::remove_file(pending.folder.join(node.to_string())));
            pending.nodes.send_modify(|nodes| _ = nodes.remove(&node));
        }
        _ = timeout(PAUSE, pending.added.notified()).await;
    }
}

/// Carries a revocation out. Each step can be repeated.
async fn attempt(directory: &Directory, node: NodeId) -> Result<(), BoxError> {
    let (records, key) = (directory.records(), format!("{REVOCATION_PREFIX}{node}"));
    if records.get(&key).await?.is_none() {
        take_votes(&directory.client, node).await?;
        match records.put(&key, 0, Bytes::from(format!("by node {}", directory.node))).await {
            Ok(_) | Err(RecordError::Conflict) => {}
            Err(error) => return Err(error.into()),
        }
    }
    directory.lock_out(&[node].into());
    // The balancer may have given the node a replica just before it was locked out.
    take_votes(&directory.client, node).await?;
    Ok(())
}

/// Takes a node out of all shards. A revocation does not wait for a silent voter that the remaining quorum would need: that voter
/// loses its vote too, and the balancer may add it again when it returns.
async fn take_votes(client: &Client, node: NodeId) -> Result<(), HandOverError> {
    loop {
        match hand_over(client, node, CHANGE_TIMEOUT).await {
            Err(HandOverError::Unsafe(Obstacle::SilentVoter { shard, silent })) => {
                tracing::warn!(%shard, "node {silent} is silent and loses its vote, so that revoking node {node} keeps the quorum");
                client.members(shard).remove(silent, COMMAND_TIMEOUT).await?;
            }
            outcome => return outcome.map(drop),
        }
    }
}
