//! The other nodes of the fleet, as the directory lists them.

use fabric_content::Directory;
use naming::{Name, NameRef, NodeId};

use crate::peer::neighbours::Neighbours;

pub(super) trait Members: Directory {
    /// Whether `node` is the id of the local node.
    fn is_this(&self, node: NodeId) -> bool;
    /// Returns the live nodes among `nodes`, without this node. The nearest come first.
    fn living(&self, nodes: &[NodeId]) -> Vec<NodeId>;
    /// Returns the directory's origin entries below `prefix`, each with the node that published it.
    fn origins(&self, prefix: NameRef<'_>) -> Vec<(Name, NodeId)>;
    /// Whether this node is still waiting for the directory's list of origins, so that [`Self::origins`] may be incomplete.
    fn awaits_origins(&self) -> bool;
}

impl Members for Neighbours {
    fn is_this(&self, node: NodeId) -> bool {
        self.is_this(node)
    }

    fn living(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        self.living(nodes.iter().copied()).into_iter().map(|holder| holder.node).collect()
    }

    fn origins(&self, prefix: NameRef<'_>) -> Vec<(Name, NodeId)> {
        self.origins(prefix).unwrap_or_default()
    }

    fn awaits_origins(&self) -> bool {
        self.is_waiting()
    }
}
