//! Notes which node fetches each [span](crate::span), and decides how other nodes get it.

use std::ops::Range;
use std::time::Duration;

use naming::NodeId;
use tokio::time::Instant;

use super::{Racks, State, Tree};
use crate::chunk::CHUNK_LEN;
use crate::claim::Source;
use crate::span::{Location, MIN_SPAN, Order, Query, is_part};
use crate::topology::closeness;

/// Maximum number of spans of an object. The oldest one makes room.
const MAX_SPANS: usize = 4096;
/// How long readers may wait for the fetcher of a span. Later it sends only what it has cached.
const IN_FLIGHT: Duration = Duration::from_secs(30);
/// After one reader has been sent straight to a span's fetcher, others use the tree for so long. They may be a crowd.
const BUSY: Duration = Duration::from_secs(2);
/// Maximum number of nodes in the chain behind a span's fetcher. Each one adds a delay.
const MAX_CHAIN: u8 = 3;

#[derive(Clone, Debug)]
pub(super) struct Span {
    range: Range<u64>,
    fetcher: NodeId,
    began: Instant,
    busy_until: Instant,
    /// The last node of the [chain](Tree::join_chain) that begins at the fetcher, and the number of nodes behind the fetcher.
    chain_end: NodeId,
    chain_len: u8,
}

impl Tree {
    /// Returns the sources of a span for `node`, which may become its fetcher.
    pub(crate) fn locate(&mut self, now: Instant, node: NodeId, query: &Query, racks: Racks<'_>) -> Location {
        let Query { range, is_new_read, .. } = query;
        let found = self.span_at(range.start, |fetcher| racks(fetcher).is_some());
        if range.end - range.start < MIN_SPAN {
            return Location {
                peer: found.map(|index| Source::Holder(self.spans[index].fetcher)),
                order: Order::TreeFirst,
            };
        }
        let has_joined = query.may_stripe && self.requests.note(now, node, range, self.fetcher);
        // Ranges with different borders would each be fetched in full.
        let inside = range.start + CHUNK_LEN..range.end;
        self.is_shared |=
            self.spans.iter().any(|span| span.fetcher != node && inside.contains(&span.range.end));
        // A client often leaves a long range early. So its fetcher may never reach the start of another read.
        let is_same_read =
            |index: usize| !is_new_read || range.start - self.spans[index].range.start < CHUNK_LEN;
        if !self.is_shared && !found.is_some_and(is_same_read) {
            if self.spans.len() == MAX_SPANS {
                self.spans.pop_front();
            }
            let root = *self.fetcher.get_or_insert(node);
            // The root fetches the parts of a crowd. Any other fetcher would have to send them to the root and to its own children.
            let is_for_crowd = racks(root).is_some() && self.requests.continues_crowd(now, range.start);
            let fetcher = if is_for_crowd { root } else { node };
            self.spans.push_back(Span {
                range: range.clone(),
                fetcher,
                began: now,
                busy_until: now,
                chain_end: fetcher,
                chain_len: 0,
            });
            if fetcher == node {
                return self.location_for_fetcher(node, range.start);
            }
            return Location { peer: Some(Source::Parent(fetcher)), order: Order::TreeFirst };
        }
        let Some(index) = found else { return Location::default() };
        let Span { range: Range { end, .. }, fetcher, began, busy_until, .. } = self.spans[index];
        let may_wait = now < began + IN_FLIGHT && range.end <= end;
        if fetcher == node {
            return if may_wait { self.location_for_fetcher(node, range.start) } else { Location::default() };
        }
        if has_joined && let Some(parent) = self.join_chain(now, node, index, range, racks) {
            // The node's parents in the tree may be behind it in the chain, and wait for it.
            return Location { peer: Some(Source::Parent(parent)), order: Order::NoTree };
        }
        let peer =
            Some(if may_wait && !self.is_shared { Source::Parent(fetcher) } else { Source::Holder(fetcher) });
        if self.fetcher == Some(fetcher) || now < busy_until || self.has_nearer_member(node, fetcher, racks) {
            return Location { peer, order: Order::TreeFirst };
        }
        self.spans[index].busy_until = now + BUSY;
        Location { peer, order: Order::PeerFirst }
    }

    /// Appends `node` to the chain of the span at `index`, and returns the node before it. `None` if it should get `range` otherwise.
    ///
    /// Racks that begin a download at the same moment each win some of its first parts. Their fetchers send stripes in the tree too,
    /// so each can afford only one copy of its own part.
    fn join_chain(
        &mut self,
        now: Instant,
        node: NodeId,
        index: usize,
        range: &Range<u64>,
        racks: Racks<'_>,
    ) -> Option<NodeId> {
        let span = &self.spans[index];
        let is_new_part = is_part(range) && span.range == *range && now < span.began + BUSY;
        if !is_new_part
            || self.is_shared
            || self.fetcher == Some(span.fetcher)
            || span.chain_len == MAX_CHAIN
            || self.has_nearer_member(node, span.chain_end, racks)
        {
            return None;
        }
        let span = &mut self.spans[index];
        span.chain_len += 1;
        span.busy_until = now + BUSY;
        Some(std::mem::replace(&mut span.chain_end, node))
    }

    /// Whether the spans are at several nodes. The directory does not know which one has which.
    pub(crate) fn is_scattered(&self) -> bool {
        self.spans.iter().any(|span| span.fetcher != self.spans[0].fetcher)
    }

    /// Returns the node that has fetched the byte at `position` as part of a span.
    pub(super) fn span_fetcher(&self, position: u64) -> Option<NodeId> {
        self.span_at(position, |_| true).map(|index| self.spans[index].fetcher)
    }

    /// Returns the index of the span around `position` that begins nearest to it.
    fn span_at(&self, position: u64, is_usable: impl Fn(NodeId) -> bool) -> Option<usize> {
        let around = self
            .spans
            .iter()
            .enumerate()
            .filter(|(_, span)| span.range.contains(&position) && is_usable(span.fetcher));
        around.max_by_key(|(_, span)| span.range.start).map(|(index, _)| index)
    }

    /// Names one cache that the fetcher of a span tries before the origin: a node with an overlapping span, the root, or a holder.
    fn location_for_fetcher(&self, node: NodeId, position: u64) -> Location {
        let other = self.span_at(position, |fetcher| fetcher != node).map(|index| self.spans[index].fetcher);
        let holder =
            other.into_iter().chain(self.fetcher).chain(self.holders()).find(|holder| *holder != node);
        Location { peer: holder.map(Source::Holder), order: Order::NoTree }
    }

    fn has_nearer_member(&self, node: NodeId, than: NodeId, racks: Racks<'_>) -> bool {
        let [own, other] = [node, than].map(|node| racks(node).unwrap_or_default());
        let mut others =
            self.members.iter().filter(|(id, member)| **id != node && member.state != State::Empty);
        others.any(|(_, member)| closeness(&own, &member.rack) > closeness(&own, &other))
    }
}
