//! Pools the disks of a zone. Each slice of an object has one owner, which alone fetches it and writes it to disk.
//!
//! Other nodes read the slice from its owner, and only [borrow](fabric_chunk::Keep::Borrowed) it.
//! Neither an arbiter nor the directory takes part in a read.

pub(crate) mod crowds;
pub mod offer;

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use fabric_chunk::placement::{SLICE_CHUNKS, SliceKey};
use naming::{Name, NodeId};

use crate::chunk::CHUNK_LEN;
use crate::route::Routes;
use crate::span::{MIN_SPAN, Query};

/// The bytes of an object that have one owner. It is part of the protocol between nodes.
pub const SLICE_LEN: u64 = SLICE_CHUNKS * CHUNK_LEN;

/// The nodes of a pool, each with its capacity in bytes.
pub type Members = Arc<[(NodeId, u64)]>;
/// The pools of a node's zone, by the first two components of their objects' names.
pub type Pools = HashMap<Name, Members>;

/// The owners of one object's slices, for one read.
#[derive(Clone)]
pub struct Placement {
    routes: Arc<Routes>,
    key: Name,
    members: Members,
    /// The byte whose owner has the whole read.
    anchor: Option<u64>,
    /// Whether the read asks only owners, and no parents.
    is_direct: bool,
}

impl Routes {
    /// Replaces the pools. Reads under way keep their members.
    pub fn set_pools(&self, pools: Pools) {
        *self.pools.lock() = pools;
    }

    /// Returns the placement of an object for a client. `None` if its origin is not pooled.
    pub fn placement(self: &Arc<Self>, key: &Name) -> Option<Placement> {
        let members = Arc::clone(self.pools.lock().get(key.as_name().prefix(2).as_bytes())?);
        Some(Placement {
            routes: Arc::clone(self),
            key: key.clone(),
            members,
            anchor: None,
            is_direct: false,
        })
    }

    /// Returns the placement for the request of a peer, which names the `owner`.
    pub fn placement_at(self: &Arc<Self>, key: &Name, owner: NodeId) -> Placement {
        Placement {
            routes: Arc::clone(self),
            key: key.clone(),
            members: [(owner, 1)].into(),
            anchor: None,
            is_direct: true,
        }
    }
}

impl Placement {
    /// Gives the whole read to the owner of the byte at `position`, because its request cannot be split.
    pub fn anchored(self, position: u64) -> Self {
        Self { anchor: Some(position), ..self }
    }

    /// Returns the end of the slice around `position`.
    pub fn slice_end(&self, position: u64) -> u64 {
        match self.anchor {
            Some(_) => u64::MAX,
            None => (position / SLICE_LEN + 1).saturating_mul(SLICE_LEN),
        }
    }

    /// Returns the peer that owns the byte at `position`. `None` if this node does, or if no member answers.
    pub fn owner(&self, position: u64) -> Option<NodeId> {
        // The last bytes of an object of unknown length have a position beyond all files. They go with the first slice.
        let position =
            Some(self.anchor.unwrap_or(position)).filter(|position| *position <= u64::MAX / 2).unwrap_or(0);
        let key = SliceKey::new(self.key.as_name(), position / CHUNK_LEN);
        let silent = self.routes.backed_off();
        let members = self.members.iter().filter(|(node, _)| !silent.contains(node));
        let (owner, _) = members.min_by_key(|(node, capacity)| key.cost(node.get(), *capacity))?;
        (*owner != self.routes.fabric.this).then_some(*owner)
    }

    /// Returns the slices that this node owns of an object with `length` bytes.
    pub fn owned(&self, length: u64) -> impl Iterator<Item = Range<u64>> {
        let starts = (0..length).step_by(SLICE_LEN as usize).filter(|start| self.owner(*start).is_none());
        starts.map(move |start| start..length.min(start.saturating_add(SLICE_LEN)))
    }

    /// Returns the other members.
    pub fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.members.iter().map(|(node, _)| *node).filter(|node| *node != self.routes.fabric.this)
    }

    /// Asks the owner of a range for a parent: a node that is reading the same range from it.
    pub(crate) async fn parent(&self, owner: NodeId, range: &Range<u64>) -> Option<NodeId> {
        let range = range.start..range.end.min(self.slice_end(range.start));
        if self.is_direct || range.end - range.start < MIN_SPAN {
            return None;
        }
        let names = vec![self.key.clone()];
        let query = Query { names, range, is_new_read: true, is_pooled: true, may_stripe: false };
        let location = self.routes.send_query(owner, &query).await?;
        location.node().filter(|parent| !self.routes.backed_off().contains(parent))
    }

    pub(crate) fn routes(&self) -> &Routes {
        &self.routes
    }
}
