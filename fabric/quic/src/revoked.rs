//! The nodes that the endpoint refuses, although their certificates are valid.
//!
//! Only QUIC connections need the check, because each TCP connection belongs to one and ends with it.

use std::collections::BTreeSet;

use naming::NodeId;
use parking_lot::{Mutex, RwLock};
use quinn::ConnectionError;

use crate::error::Farewell;

#[derive(Default)]
pub(crate) struct Revoked {
    /// The set only grows. The endpoint's user limits its size.
    nodes: RwLock<BTreeSet<NodeId>>,
    /// The last peer that has refused this node as revoked.
    refused_by: Mutex<Option<NodeId>>,
}

impl Revoked {
    pub(crate) fn extend(&self, nodes: &BTreeSet<NodeId>) {
        self.nodes.write().extend(nodes);
    }

    pub(crate) fn contains(&self, peer: NodeId) -> bool {
        self.nodes.read().contains(&peer)
    }

    pub(crate) fn refused_by(&self) -> Option<NodeId> {
        *self.refused_by.lock()
    }

    /// Notes the reason why a connection with `peer` has ended.
    pub(crate) fn closed_by(&self, peer: NodeId, error: &ConnectionError) {
        if Farewell::Revoked.has_caused(error) {
            *self.refused_by.lock() = Some(peer);
        }
    }

    /// Notes that `peer` accepts this node.
    pub(crate) fn accepted_by(&self, peer: NodeId) {
        self.refused_by.lock().take_if(|refuser| *refuser == peer);
    }
}
