//! The nodes that the endpoint refuses, although their certificates are valid.
//!
//! Only QUIC connections need the check, because each TCP connection belongs to one and ends with it.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError, RwLock};

use naming::NodeId;
use quinn::ConnectionError;

use crate::error::Farewell;
use crate::shared::guard;

#[derive(Default)]
pub(crate) struct Revoked {
    /// The set only grows. The endpoint's user limits its size.
    nodes: RwLock<BTreeSet<NodeId>>,
    /// The last peer that has refused this node as revoked.
    refused_by: Mutex<Option<NodeId>>,
}

impl Revoked {
    pub(crate) fn extend(&self, nodes: &BTreeSet<NodeId>) {
        self.nodes.write().unwrap_or_else(PoisonError::into_inner).extend(nodes);
    }

    pub(crate) fn contains(&self, peer: NodeId) -> bool {
        self.nodes.read().unwrap_or_else(PoisonError::into_inner).contains(&peer)
    }

    pub(crate) fn refused_by(&self) -> Option<NodeId> {
        *guard(&self.refused_by)
    }

    /// Notes the reason why a connection with `peer` has ended.
    pub(crate) fn closed_by(&self, peer: NodeId, error: &ConnectionError) {
        if Farewell::Revoked.has_caused(error) {
            *guard(&self.refused_by) = Some(peer);
        }
    }

    /// Notes that `peer` accepts this node.
    pub(crate) fn accepted_by(&self, peer: NodeId) {
        guard(&self.refused_by).take_if(|refuser| *refuser == peer);
    }
}
