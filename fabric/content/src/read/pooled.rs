//! Opens runs at the [owners](crate::pool) of a folder's file or of an HDFS block.

use std::ops::Range;
use std::sync::{Arc, Mutex};

use fabric_chunk::Keep;
use futures_util::future::BoxFuture;
use naming::NodeId;

use super::{Body, Intent, ReadError, Run, Upstream};
use crate::outside::PeerRead;
use crate::pool::{Hop, Placement, SEGMENT_LEN};
use crate::{Content, FetchedFrom, Origin, Route, Stripe, lock};

pub(super) struct Pooled {
    pub(super) content: Content,
    pub(super) origin: Arc<dyn Origin>,
    pub(super) intent: Intent,
    /// `None` if the origin is nearer than the owners. Its bytes are then borrowed like theirs.
    pub(super) placement: Option<Placement>,
    /// The segment in which a run last broke off, and the nodes that have failed there.
    pub(super) broken: Mutex<(u64, Vec<NodeId>)>,
}

impl Pooled {
    fn failed_at(&self, position: u64) -> Vec<NodeId> {
        let (segment, nodes) = &*lock(&self.broken);
        if *segment == position / SEGMENT_LEN { nodes.clone() } else { Vec::new() }
    }

    async fn next_hop(&self, range: &Range<u64>) -> Option<Hop> {
        self.placement.as_ref()?.next_hop(range, &self.failed_at(range.start)).await
    }
}

impl Upstream for Pooled {
    fn open(
        &self,
        range: Range<u64>,
        _: Option<Stripe>,
        _: Option<NodeId>,
    ) -> BoxFuture<'_, Result<Run, ReadError>> {
        Box::pin(async move {
            let (rest, budget) = (range.clone(), self.content.budget());
            let (from, frames) = match self.next_hop(&range).await.zip(self.content.routes()) {
                Some((Hop { node, owner }, routes)) => {
                    let (object, pooled) =
                        (self.origin.object().clone(), Some((owner, self.origin.ticket())));
                    let read = PeerRead {
                        object,
                        range,
                        stripe: None,
                        intent: self.intent,
                        may_fetch: false,
                        pooled,
                    };
                    (FetchedFrom::Node(node), Arc::clone(&routes.fabric.peers).read(node, read, budget))
                }
                None => (FetchedFrom::Origin, Arc::clone(&self.origin).open(range, None, budget)),
            };
            Ok(Run {
                body: Body::Frames(frames),
                from,
                stripe: None,
                rest,
                skip: 0,
                can_seek: true,
                routed: None,
            })
        })
    }

    fn route(&self) -> Option<&Route> {
        None
    }

    fn placement(&self) -> Option<&Placement> {
        self.placement.as_ref()
    }

    fn note_broken(&self, node: NodeId, position: u64) {
        let nodes = [self.failed_at(position), vec![node]].concat();
        *lock(&self.broken) = (position / SEGMENT_LEN, nodes);
    }

    fn keep(&self, from: FetchedFrom) -> Keep {
        if self.placement.is_some() && from == FetchedFrom::Origin { Keep::Disk } else { Keep::Borrowed }
    }
}
