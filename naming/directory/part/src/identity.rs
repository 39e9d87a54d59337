//! Finds the successor of a lost directory, and reports conflicts between directories.
//!
//! Each message names its sender's directory, so it is enough that nodes talk. [`naming_directory_transport::identity`] decides.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use naming::NodeId;
use naming_directory::DirectoryId;
use naming_directory::catalog::Change;
use naming_directory_client::ShardId;
use naming_directory_transport::identity::Conflict;
use naming_directory_transport::wire::event_of;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::{Directory, peers};

/// The pause between two rounds of probes.
const PAUSE: Duration = Duration::from_secs(2);
/// Maximum number of randomly chosen nodes in a round.
const PROBED: usize = 4;

impl Directory {
    /// The identity of the directory that this node follows. `None` until the node has reached a directory.
    pub fn identity(&self) -> watch::Receiver<Option<DirectoryId>> {
        self.client.identity()
    }

    /// Names the folder with this node's superseded replicas, until the operator deletes it.
    pub(super) fn kept_store_note(&self) -> Option<String> {
        let kept = self.server.kept_store().borrow().clone().filter(|kept| kept.exists())?;
        Some(format!(
            "this node's earlier directory has been superseded; delete its replicas in {} once the fleet is healthy",
            kept.display()
        ))
    }

    /// Describes a conflict with another directory, with its remedy.
    pub(super) fn identity_fault(&self) -> Option<String> {
        Some(match self.server.fence().conflict()? {
            Conflict::Superseded { old, new } => format!(
                "this node's replicas have stopped, because their directory {old} has been superseded by {new}; the node goes on \
                 serving, but could not rename their folder. To let it vote again, stop it, empty only the folder {}, and start it",
                self.server.path().display()
            ),
            Conflict::Rival { own, node, other } => format!(
                "node {node} belongs to another directory ({other}) than this node ({own}). Stop the nodes of the unwanted \
                 directory, delete only `directory` in their data folders, and start them with a [[fabric.peer]] of the wanted one"
            ),
        })
    }
}

/// Probes a few other nodes from time to time, if that can end a split.
pub(super) async fn keep(directory: Arc<Directory>) {
    let mut identity = directory.identity();
    loop {
        if timeout(PAUSE, identity.changed()).await.is_ok()
            && let Some(followed) = *identity.borrow()
        {
            tracing::info!(directory = %followed, "the node follows a directory");
        }
        let answers = directory.client.discover(to_probe(&directory)).await;
        let Some(endpoint) = directory.endpoint() else { continue };
        // The list of nodes is still that of the old directory, which may lack the members of the new one.
        let hints = answers.into_iter().flat_map(|(_, answer)| answer.elsewhere);
        for event in hints.flat_map(|shard| shard.registrations).filter_map(|event| event_of(event).ok()) {
            if let Change::NodeUp { location, .. } = event.change
                && location.node != directory.node
                && !directory.nodes.borrow().contains_key(&location.node)
                && let Err(error) = endpoint.set_addresses(location.node, &location.addresses)
            {
                tracing::warn!(%error, node = %location.node, "a node's addresses cannot be recorded");
            }
        }
    }
}

/// Selects the nodes to probe. A node without a lease asks any others, because they may know a successor of its directory.
/// The leader of a restored directory asks the nodes that are down, and the peers that it does not list, because they may still follow the old one.
fn to_probe(directory: &Directory) -> BTreeSet<NodeId> {
    let has_lease = directory.has_lease();
    let leads_restored = directory.server.fence().followed().is_some_and(DirectoryId::is_restored)
        && directory.replicas.borrow().iter().any(|shard| shard.shard == ShardId::FIRST.0 && shard.leads);
    if has_lease && !leads_restored {
        return BTreeSet::new();
    }
    let mut nodes = peers(directory.fabric.borrow().as_ref());
    let known = directory.nodes.borrow();
    nodes.extend(known.keys());
    nodes.retain(|node| !(has_lease && known.get(node).is_some_and(|known| known.lives)));
    fastrand::choose_multiple(nodes, PROBED).into_iter().collect()
}
