//! The order in which the sources of one range are tried. The origin is always last.

use std::ops::Range;

use naming::NodeId;

use super::{Attempt, AttemptError, Layout, Need, PeerRole, Remedy, Sources};
use crate::claim::Source;
use crate::pool::Placement;
use crate::span::{Location, Order, is_part};
use crate::{Route, Stripe};

/// Maximum number of nodes of a pool that a request passes or tries before it goes to the origin.
const MAX_POOL_HOPS: usize = 4;

pub(super) struct Search<'a> {
    sources: &'a Sources,
    need: Need,
    /// The range that the request names.
    range: Range<u64>,
    /// The sources of that range as a span.
    location: Location,
}

impl<'a> Search<'a> {
    pub(super) async fn begin(sources: &'a Sources, need: Need) -> Self {
        let requester = &sources.requester;
        let range = match (&requester.fixed_range, &need) {
            (Some(range), _) | (None, Need::Range(range) | Need::Part(range) | Need::Stripe(range, _)) => {
                range.clone()
            }
            (None, Need::Whole) => 0..u64::MAX,
        };
        let mut location = Location::default();
        if let Some(route) = sources.route()
            && requester.uses_spans
            && may_be_span(route, &need).await
        {
            location = route.locate(range.clone(), requester.first_byte).await;
            let mut history = sources.history();
            history.is_span_fetcher |= location.order == Order::NoTree;
            if history.is_span_fetcher {
                location.order = Order::NoTree;
            }
        }
        Self { sources, need, range, location }
    }

    /// Returns the stripe of the first needed byte. The request goes to this node's source for that stripe.
    pub(super) fn stripe(&self) -> Stripe {
        match &self.need {
            Need::Whole => Stripe::Even,
            Need::Range(range) | Need::Part(range) => Stripe::at(range.start),
            Need::Stripe(_, stripe) => *stripe,
        }
    }

    /// Calls `send` for the best source, and notes its failure. A peer that is lost before its response is passed over.
    pub(super) async fn ask_next<T, E, F>(&self, send: &impl Fn(Attempt) -> F) -> Result<T, AttemptError<E>>
    where
        F: Future<Output = Result<T, AttemptError<E>>>,
    {
        loop {
            let attempt = self.next().await;
            let Some(result) = attempt.watch(self.stripe(), send(attempt.clone())).await else { continue };
            return result.inspect_err(|failure| match failure.remedy {
                Remedy::FailOver(fault) => attempt.report_unanswered(fault),
                // The peers may have failed only because the origin did.
                Remedy::Retry(_) => self.forget_failures(),
                Remedy::GiveUp => {}
            });
        }
    }

    /// Returns the best source that has not failed.
    async fn next(&self) -> Attempt {
        let peer = match &self.sources.layout {
            Layout::Origin | Layout::Holders(_) => None,
            Layout::Owners(placement) => self.pool_member(placement).await,
            Layout::Tree(route) => match (self.location.order, self.span_peer()) {
                (Order::NoTree, span_peer) | (Order::PeerFirst, span_peer @ Some(_)) => span_peer,
                (_, span_peer) => self.tree_peer(route).await.or(span_peer),
            },
        };
        peer.unwrap_or_else(|| self.origin())
    }

    /// Returns an attempt at a peer that the tree no longer names.
    pub(super) fn last_resort(&self, node: NodeId) -> Option<Attempt> {
        if !self.sources.is_tree() || self.sources.requester.hops.contains(&node) {
            return None;
        }
        let mut attempt = self.attempt(Some((node, PeerRole::Parent)));
        if let Need::Stripe(_, stripe) = self.need {
            attempt.stripe = Some(stripe);
        }
        Some(attempt)
    }

    /// Gives the peers outside the tree another chance for this range.
    fn forget_failures(&self) {
        self.sources.history().failures.retain(|(_, start)| *start != self.range.start);
    }

    async fn tree_peer(&self, route: &Route) -> Option<Attempt> {
        let source = route.source(self.stripe()).await;
        let node = source.node()?;
        if self.sources.requester.hops.contains(&node) {
            return None;
        }
        let role = if route.origin_node() == Some(node) { PeerRole::Gateway } else { role_of(source) };
        let stripe = self.is_striped().then(|| self.stripe());
        Some(Attempt { stripe, follows_tree: true, ..self.attempt(Some((node, role))) })
    }

    /// Whether a peer of the tree is asked for only one stripe.
    fn is_striped(&self) -> bool {
        match &self.need {
            Need::Stripe(..) => true,
            Need::Whole => self.sources.is_split(),
            Need::Part(range) => is_part(range) && (self.sources.is_split() || self.expects_split()),
            Need::Range(_) => false,
        }
    }

    /// Whether a signed range begins in stripes although both have one source, because a crowd may be forming.
    /// A later split would have to repeat the range from its start.
    fn expects_split(&self) -> bool {
        let requester = &self.sources.requester;
        requester.fixed_range.is_some()
            && requester.hops.is_empty()
            && matches!(self.location.peer, Some(Source::Parent(_)))
    }

    fn span_peer(&self) -> Option<Attempt> {
        let source = self.location.peer?;
        let node = source.node().filter(|node| !self.excluded().contains(node))?;
        Some(self.attempt(Some((node, role_of(source)))))
    }

    async fn pool_member(&self, placement: &Placement) -> Option<Attempt> {
        let excluded = self.excluded();
        let owner = placement.owner(self.range.start)?;
        if excluded.contains(&owner) || excluded.len() >= MAX_POOL_HOPS {
            return None;
        }
        let mut node = owner;
        if excluded.is_empty() && !self.sources.history().avoids_parents {
            node = placement.parent(owner, &self.range).await.unwrap_or(owner);
        }
        Some(self.attempt(Some((node, PeerRole::Pooled { owner }))))
    }

    fn origin(&self) -> Attempt {
        let is_root = self.sources.route().is_some_and(|route| route.uses(None, &Stripe::BOTH));
        Attempt { follows_tree: is_root && self.location.order != Order::NoTree, ..self.attempt(None) }
    }

    /// Returns the nodes that wait for this request, and those outside the tree that have failed for its range.
    fn excluded(&self) -> Vec<NodeId> {
        let history = self.sources.history();
        let failed = history.failures.iter().filter(|(_, start)| *start == self.range.start);
        failed.map(|(node, _)| node).chain(&self.sources.requester.hops).copied().collect()
    }

    fn attempt(&self, peer: Option<(NodeId, PeerRole)>) -> Attempt {
        Attempt {
            peer,
            stripe: None,
            sources: self.sources.clone(),
            start: self.range.start,
            follows_tree: false,
        }
    }
}

/// Whether the arbiter is asked who fetches the needed bytes.
async fn may_be_span(route: &Route, need: &Need) -> bool {
    match need {
        Need::Whole => false,
        Need::Range(_) | Need::Part(_) => true,
        // The root must not fetch a part from the origin that another node has fetched.
        Need::Stripe(range, stripe) => is_part(range) && route.source(*stripe).await == Source::Origin,
    }
}

fn role_of(source: Source) -> PeerRole {
    match source {
        Source::Holder(_) => PeerRole::Holder,
        Source::Parent(_) | Source::Origin => PeerRole::Parent,
    }
}
