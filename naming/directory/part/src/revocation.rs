//! Locks revoked nodes out.
//!
//! A revocation is the record `revoked/ID`, which the directory never changes or deletes. Each node gives these ids to its endpoint:
//! those in its mirror before it listens, and further ones as they arrive.
//!
//! | module | contents |
//! |---|---|
//! | `pending` | takes a node's votes and writes its record, and tries again until that succeeds |
//! | `peers` | asks other nodes whom they lock out |

mod peers;
mod pending;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use fabric_quic::Services;
use naming::NodeId;
use naming_directory::catalog::records::REVOCATION_PREFIX;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::{Directory, Record, records};

/// The folder with the unfinished revocations, in the data folder.
pub const PENDING_FOLDER: &str = "revoking";
/// Maximum number of ids in a list of revoked nodes. The directory has capacity for slightly fewer.
const MAX_NODES: usize = 16_384;

/// The extent to which a revocation is in force. Nodes are given by their ids.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Enforcement {
    /// The reason why the directory does not have the revocation yet.
    pub pending: Option<String>,
    /// The nodes that have confirmed that they lock the node out.
    pub confirmed: Vec<String>,
    /// The nodes that answer, but have not received the revocation.
    pub behind: Vec<String>,
    /// The nodes that are down, or do not answer.
    pub silent: Vec<String>,
}

/// The reason why a revocation is refused.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum RevokeError {
    #[error("a node does not revoke itself; run the command on another node")]
    Itself,
    #[error("this node was revoked, so it cannot revoke others")]
    Revoked,
    #[error(
        "node {0} is not known here; check the id, because a revocation is final. Give --force for a node that was removed"
    )]
    Unknown(NodeId),
    #[error("{MAX_NODES} revocations are pending already; `smartswitch status` says why")]
    Full,
    #[error("the revocation cannot be saved: {0}")]
    Disk(std::io::Error),
}

/// A node's state of revocations.
pub(crate) struct Revocations {
    /// The nodes that the endpoint refuses. The set only grows.
    in_force: watch::Sender<BTreeSet<NodeId>>,
    pending: pending::Pending,
}

impl Revocations {
    /// Reads the revocations in the folder `data`.
    pub(crate) fn open(data: &Path) -> Self {
        // `Records` reports a mirror that cannot be read.
        let in_force = watch::Sender::new(revoked(&records::read_mirror(data).unwrap_or_default()));
        Self { in_force, pending: pending::Pending::open(data) }
    }

    /// Returns the nodes that the endpoint must refuse.
    pub(crate) fn nodes(&self) -> BTreeSet<NodeId> {
        self.in_force.borrow().clone()
    }

    /// Tells peers which nodes are revoked when they ask. Must be called on a tokio runtime.
    pub(crate) fn serve(&self, services: &mut Services) {
        tokio::spawn(peers::serve(services.calls(&peers::REVOKED), self.in_force.subscribe()));
    }
}

impl Directory {
    /// Returns whether a node is locked out. This node may also have learned that about itself from a peer's refusal.
    pub fn is_revoked(&self, node: NodeId) -> bool {
        self.revocations.in_force.borrow().contains(&node)
            || node == self.node && self.endpoint().is_some_and(|endpoint| endpoint.revoked_by().is_some())
    }

    /// Revokes a node, and returns how far that is in force. The rest follows by itself, also after a restart. Only with `force` may
    /// the node be unknown.
    ///
    /// # Errors
    /// If the revocation is refused. Then nothing has changed.
    pub async fn revoke(&self, node: NodeId, force: bool) -> Result<Enforcement, RevokeError> {
        let is_known = self.nodes.borrow().contains_key(&node) || self.peers().contains(&node);
        if !force && !is_known && !self.is_revoked(node) && !self.revocations.pending.contains(node) {
            return Err(RevokeError::Unknown(node));
        }
        self.begin_revocation(node)?;
        match self.revocations.pending.outcome(node).await {
            Err(reason) if !self.is_revoked(node) => {
                Ok(Enforcement { pending: Some(reason), ..Enforcement::default() })
            }
            _ => Ok(peers::confirm(self, node).await),
        }
    }

    /// Saves a revocation, which the node then carries out in the background. Waits for the disk.
    ///
    /// # Errors
    /// If the revocation is refused. Then nothing has changed.
    pub fn begin_revocation(&self, node: NodeId) -> Result<(), RevokeError> {
        if node == self.node {
            return Err(RevokeError::Itself);
        }
        // A peer's refusal does not count here, or that peer could prevent its own revocation.
        if self.revocations.in_force.borrow().contains(&self.node) {
            return Err(RevokeError::Revoked);
        }
        self.revocations.pending.add(node)
    }

    pub(crate) fn revocation_faults(&self) -> Vec<String> {
        let mut faults = self.revocations.pending.faults();
        if self.is_revoked(self.node) {
            let peer = self.endpoint().and_then(fabric_quic::Endpoint::revoked_by);
            let source = peer.map_or_else(|| "the directory".to_owned(), |peer| format!("node {peer}"));
            let remedy =
                "to use this machine again, remove its configuration and data, and add it with a new id";
            faults.insert(0, format!("this node was revoked, according to {source}; {remedy}"));
        }
        faults
    }

    fn lock_out(&self, nodes: &BTreeSet<NodeId>) {
        self.endpoint().inspect(|endpoint| endpoint.revoke(nodes));
        self.revocations.in_force.send_modify(|in_force| {
            for node in nodes.iter().filter(|node| in_force.insert(**node)) {
                tracing::info!(%node, "a revoked node is locked out");
            }
        });
    }
}

pub(super) async fn keep(directory: Arc<Directory>) {
    tokio::join!(enforce(&directory), pending::keep(&directory), peers::catch_up(&directory));
}

/// Gives the revocations in the records to the endpoint.
async fn enforce(directory: &Directory) {
    directory.connected().await;
    let mut records = directory.records().watch();
    loop {
        let nodes = revoked(&records.borrow_and_update());
        directory.lock_out(&nodes);
        if records.changed().await.is_err() {
            return;
        }
    }
}

fn revoked(records: &BTreeMap<String, Record>) -> BTreeSet<NodeId> {
    records.keys().filter_map(|key| key.strip_prefix(REVOCATION_PREFIX)?.parse().ok()).collect()
}
