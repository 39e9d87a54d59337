//! Asks the arbiter for the sources of a [span](crate::span).

use std::ops::Range;

use naming::NodeId;
use tokio::time::Instant;

use super::{CLAIM_TIMEOUT, Route, Routes};
use crate::claim::Source;
use crate::span::{Location, MIN_SPAN, Query};
use crate::topology::closeness;

impl Routes {
    /// Answers the query of another node.
    pub async fn locate(&self, from: NodeId, query: &Query) -> Location {
        if let Some(key) = query.names.first().filter(|_| query.is_pooled) {
            let parent = self.crowds.lock().join(Instant::now(), key, &query.range, from);
            return Location { peer: parent.map(Source::Parent), ..Location::default() };
        }
        self.arbiter.locate(&self.fabric, from, query).await
    }

    pub(crate) async fn send_query(&self, arbiter: NodeId, query: &Query) -> Option<Location> {
        if arbiter == self.fabric.this {
            return Some(self.locate(arbiter, query).await);
        }
        self.fabric
            .peers
            .locate(arbiter, query, self.timeout(arbiter, CLAIM_TIMEOUT))
            .await
            .ok()
            .inspect(|_| self.experience.lock().answered(arbiter))
    }
}

impl Route {
    /// Returns the sources of a range. `first_byte` is the start of the client's read, unless the range is for a peer.
    pub(crate) async fn locate(&self, range: Range<u64>, first_byte: Option<u64>) -> Location {
        let is_new_read = first_byte == Some(range.start);
        // The tree knows only where a read began, and not which node has fetched the bytes of a later gap.
        let is_gap = first_byte.is_some() && !is_new_read;
        let is_short = range.end.saturating_sub(range.start) < MIN_SPAN;
        let follows_tree = is_short && !is_gap && !self.0.follower().has_passed_holders();
        if follows_tree || self.origin_node().is_some() {
            return Location::default();
        }
        let names = self.0.demand.names.clone();
        let query = Query { names, range, is_new_read, is_pooled: false, may_stripe: is_new_read };
        let Some((arbiter, _)) = query.names.first().map(|key| self.0.routes.choose_arbiter(key)) else {
            return Location::default();
        };
        let location = self.0.routes.send_query(arbiter, &query).await.unwrap_or_default();
        let is_useful = location.node().is_some_and(|node| self.is_worth_asking(node));
        Location { peer: location.peer.filter(|_| is_useful), ..location }
    }

    /// Whether a peer is up, and no farther away than the origin.
    fn is_worth_asking(&self, node: NodeId) -> bool {
        let Routes { fabric, experience, .. } = &*self.0.routes;
        let Some((own, other)) = fabric.peers.rack(fabric.this).zip(fabric.peers.rack(node)) else {
            return false;
        };
        node != fabric.this
            && experience.lock().backed_off(Instant::now()).all(|silent| silent != node)
            && self
                .0
                .demand
                .origin_rack
                .as_ref()
                .is_none_or(|origin| closeness(&own, origin) <= closeness(&own, &other))
    }
}
