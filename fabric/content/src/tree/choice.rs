//! Decides who reads from whom: the first source of a reader, and its moves to better ones.

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeSet;

use fabric_chunk::placement::mix;
use naming::NodeId;
use tokio::time::Instant;

use super::{Member, PERIOD, Racks, SUSPICION, State, Tree};
use crate::Stripe;
use crate::chunk::CHUNK_LEN;
use crate::claim::{Claim, Source};
use crate::topology::closeness;

/// The stripes that a node can send without slowing its children down: one copy of the object.
const FAIR_LOAD: usize = 2;
/// The stripes that a node sends at most, unless no other node can send them.
const MAX_LOAD: usize = 4;
/// Holders that one reader tries before it waits for a node that fetches.
const MAX_HOLDERS: usize = 2;
/// Nodes that may read from the origin although a peer could serve them.
const MAX_ORIGIN_READERS: usize = 2;
/// The bytes by which a parent may be behind its child.
const SLACK: u64 = 4 * CHUNK_LEN;
/// Slow claims in a row after which a reader accepts a more distant peer, or the origin if there is none.
const LASTING: u32 = 3;

/// The order of the candidates. The first field counts most, and less is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// This counts first, because starved CPUs make all readers unwell. They would then all go to one holder.
    is_full: bool,
    /// The candidate has failed a child lately, or its own download is slow.
    is_unwell: bool,
    closeness: Reverse<u8>,
    fit: Fit,
    /// The candidate has not fetched a span with the next byte.
    lacks_span: bool,
    /// The reader has measured a low throughput from this candidate in earlier reads.
    was_slow: bool,
    misses: u8,
    /// The candidate is the node with the origin. Any cached copy comes first.
    is_origin: bool,
    /// Inner nodes go as high as possible, which keeps the tree flat. Leaves go to the node with the least load.
    position: (u32, u32),
    given: u32,
    tie_break: u64,
}

/// How well a new child suits a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    /// The node has spare bandwidth, or leaves that can move away.
    Spare,
    Overload,
    /// The node passes on the other stripe.
    OtherStripe,
}

/// One reader's need for a source of one stripe, or of both.
struct Search<'a> {
    now: Instant,
    node: NodeId,
    claim: &'a Claim,
    stripes: &'a [Stripe],
    racks: Racks<'a>,
    /// The node that has fetched a span with the reader's next byte.
    span_fetcher: Option<NodeId>,
    /// The nodes that download the same parts as the reader.
    crowd: &'a BTreeSet<NodeId>,
}

/// Gives a source to each stripe of `node` that has none, and moves those that can do better.
pub(super) fn decide(tree: &mut Tree, now: Instant, node: NodeId, claim: &Claim, racks: Racks<'_>) {
    let position = claim.stripes[0].position.max(claim.stripes[1].position);
    let span_fetcher = tree.span_fetcher(position);
    let crowd = &tree.requests.crowd_at(now, node, position);
    let both = Search { now, node, claim, stripes: &Stripe::BOTH, racks, span_fetcher, crowd };
    if tree.members[&node].reads_origin() {
        tree.attach(node, Stripe::Odd, Some(Source::Origin));
        return both.leave_origin(tree);
    }
    if tree.members[&node].inner.is_none() {
        if !claim.demand.may_stripe && !tree.requests.is_in_crowd(node) {
            return both.settle(tree);
        }
        tree.member(node, racks).inner = Some(scarcer_stripe(tree, node));
    }
    // One connection is cheaper than two, if a node that has the bytes has nothing else to do.
    let is_idle = |member: &Member| member.load() == 0 && (member.reads_origin() || !member.is_reading());
    if claim.stripes.iter().all(|progress| progress.source.is_none())
        && both.best(tree).is_some_and(|(_, best)| is_idle(&tree.members[&best]))
    {
        return both.settle(tree);
    }
    for stripe in Stripe::BOTH {
        if !tree.members[&node].reads_origin() {
            Search { stripes: &[stripe], ..both }.settle(tree);
        }
    }
}

/// Returns the stripe that fewer of the nearest readers pass on.
fn scarcer_stripe(tree: &Tree, node: NodeId) -> Stripe {
    let (rack, mut nearest, mut counts) = (&tree.members[&node].rack, 0, [0_usize; 2]);
    for member in tree.members.values().filter(|member| member.is_reading() && !member.reads_origin()) {
        let (Some(inner), near) = (member.inner, closeness(rack, &member.rack)) else { continue };
        if near > nearest {
            (nearest, counts) = (near, [0; 2]);
        }
        counts[inner.index()] += usize::from(near == nearest && !member.link(inner).is_slow());
    }
    if counts[0] <= counts[1] { Stripe::Even } else { Stripe::Odd }
}

/// Returns how many children of a node compete with a leaf, or with an inner node. Leaves give way to inner nodes.
fn rivals(parent: &Member, of_leaf: bool) -> usize {
    parent.links.iter().flat_map(|link| &link.children).filter(|child| of_leaf || !child.is_leaf).count()
}

fn origin_readers(tree: &Tree) -> usize {
    tree.members.values().filter(|member| member.reads_origin()).count()
}

impl Search<'_> {
    fn settle(&self, tree: &mut Tree) {
        let member = &tree.members[&self.node];
        let parent = member.link(self.stripes[0]).parent();
        match parent.filter(|_| self.stripes.iter().all(|stripe| member.link(*stripe).parent() == parent)) {
            None => self.find_source(tree),
            Some(parent) if self.is_held_up_by(tree, parent) => self.leave_slow(tree, parent),
            Some(parent) => self.improve(tree, parent),
        }
    }

    fn find_source(&self, tree: &mut Tree) {
        match self.best(tree) {
            Some((rank, _))
                if self.is_origin_nearer(tree, rank) && origin_readers(tree) < MAX_ORIGIN_READERS =>
            {
                self.go_to_origin(tree);
            }
            Some((_, parent)) => self.go_to(tree, parent),
            None => {
                if !self.claim.lacking.is_empty() {
                    tree.crowd.outdated_before = Some(self.now);
                }
                self.go_to_origin(tree);
            }
        }
    }

    fn is_origin_nearer(&self, tree: &Tree, than: Rank) -> bool {
        let origin = self.claim.demand.origin_rack.as_ref();
        origin.is_some_and(|origin| closeness(origin, &tree.members[&self.node].rack) > than.closeness.0)
    }

    /// Joins two trees that have grown apart, for example while the arbiter changed.
    fn leave_origin(&self, tree: &mut Tree) {
        let readers = origin_readers(tree);
        if readers < 2 || tree.crowd.bypasser == Some(self.node) {
            return;
        }
        let Some((rank, parent)) = self.best_of(tree, |node, member| self.is_on_the_way(node, member)) else {
            return;
        };
        if !rank.is_unwell
            && !rank.is_full
            && (readers > MAX_ORIGIN_READERS || !self.is_origin_nearer(tree, rank))
        {
            self.go_to(tree, parent);
        }
    }

    /// Whether the reader is slow, and its parent or the link to it may be the cause. If the nodes further up are slow too, they move first.
    fn is_held_up_by(&self, tree: &Tree, parent: NodeId) -> bool {
        let is_slow = |node: NodeId, stripe| {
            tree.members.get(&node).is_some_and(|member| member.is_reading() && member.link(stripe).is_slow())
        };
        // Concurrent parts reach their even and their odd chunks at the same time. So each stripe pauses while the other one flows.
        let tolerated = if tree.requests.is_in_crowd(self.node) { LASTING } else { 0 };
        self.stripes.iter().any(|&stripe| {
            let link = tree.members[&self.node].link(stripe);
            // The pause doubles with each move that did not help, because the reader itself may be slow.
            let may_move =
                link.moved_at.is_none_or(|at| self.now >= at + PERIOD * (1 << link.moves.min(6)) / 2);
            let grandparent = tree.members[&parent].link(stripe).parent();
            let slow_above = u32::from(is_slow(parent, stripe))
                + if grandparent.is_some_and(|node| is_slow(node, stripe)) { 2 } else { 0 };
            may_move && link.slow_claims > tolerated + slow_above
        })
    }

    fn leave_slow(&self, tree: &mut Tree, parent: NodeId) {
        let link = tree.members[&self.node].link(self.stripes[0]);
        let (is_first_move, slow_claims) = (link.moves == 0, link.slow_claims);
        let is_parent_fast = !tree.members[&parent].link(self.stripes[0]).is_slow();
        let is_ahead = |member: &Member| {
            let (wanted, has) = (link.progress.position, member.link(self.stripes[0]).progress.position);
            !member.is_reading() || has > wanted.saturating_add(SLACK)
        };
        // If no node is ahead, the origin sets the pace for all.
        let best =
            self.best_of(tree, |node, member| is_ahead(member) && self.may_have_bytes(tree, node, member));
        let is_parent_fast = is_parent_fast && is_ahead(&tree.members[&parent]);
        // A short dip is no reason to cross a border.
        let present = closeness(&tree.members[&self.node].rack, &tree.members[&parent].rack);
        let is_near_enough = |rank: &Rank| rank.closeness.0 >= present || slow_claims >= LASTING;
        match best.filter(|(rank, _)| !rank.is_unwell && !rank.is_full && is_near_enough(rank)) {
            Some((_, better)) => self.go_to(tree, better),
            None if is_first_move
                && is_parent_fast
                && slow_claims >= LASTING
                && tree.crowd.bypasser.is_none()
                && self.claim.demand.origin_node.is_none()
                && origin_readers(tree) < MAX_ORIGIN_READERS =>
            {
                tree.crowd.bypasser = Some(self.node);
                self.go_to_origin(tree);
            }
            None => return,
        }
        // A parent with a fast child has a good uplink.
        let links = Stripe::BOTH.map(|stripe| (stripe, tree.members[&parent].link(stripe)));
        let has_fast_child = links.iter().any(|(stripe, link)| {
            link.children.iter().any(|child| !tree.members[&child.node].link(*stripe).is_slow())
        });
        if is_first_move && is_parent_fast && !has_fast_child {
            tree.member(parent, self.racks).suspect_until = Some(self.now + SUSPICION);
        }
        for stripe in self.stripes {
            let link = &mut tree.member(self.node, self.racks).links[stripe.index()];
            (link.moves, link.moved_at) = (link.moves.saturating_add(1), Some(self.now));
        }
    }

    /// Moves a reader to a nearer node, or to one with spare bandwidth. That is how leaves make room for inner nodes that came after them.
    fn improve(&self, tree: &mut Tree, parent: NodeId) {
        let (reader, parent) = (&tree.members[&self.node], &tree.members[&parent]);
        let is_over_limit = parent.load() > MAX_LOAD;
        let is_crowded = self.stripes.len() == 1 && rivals(parent, self.is_leaf(reader)) > FAIR_LOAD;
        let present = closeness(&reader.rack, &parent.rack);
        let is_far = usize::from(present) < reader.rack.as_str().matches('/').count()
            && self.stripes.iter().all(|stripe| reader.link(*stripe).moves == 0);
        if !(is_over_limit || is_crowded || is_far) {
            return;
        }
        let is_better = |rank: &Rank| match rank.closeness.0.cmp(&present) {
            Ordering::Greater => true,
            Ordering::Equal => is_over_limit || is_crowded && rank.fit == Fit::Spare,
            Ordering::Less => false,
        };
        // A nearer holder has had its chance when the read began.
        let best = self.best_of(tree, |node, member| {
            self.is_on_the_way(node, member)
                || (is_over_limit || is_crowded)
                    && !member.is_reading()
                    && self.may_have_bytes(tree, node, member)
        });
        if let Some((_, better)) =
            best.filter(|(rank, _)| !rank.is_unwell && !rank.is_full && is_better(rank))
        {
            self.go_to(tree, better);
        }
    }

    fn go_to(&self, tree: &mut Tree, parent: NodeId) {
        for stripe in self.stripes {
            tree.attach(self.node, *stripe, Some(Source::Parent(parent)));
            let parent = tree.member(parent, self.racks);
            parent.given = parent.given.saturating_add(1);
        }
    }

    /// An origin sends no stripes, so both come from there.
    fn go_to_origin(&self, tree: &mut Tree) {
        Stripe::BOTH.into_iter().for_each(|stripe| tree.attach(self.node, stripe, Some(Source::Origin)));
        if tree.fetcher.is_none_or(|fetcher| self.claim.avoids(fetcher)) {
            tree.fetcher = Some(self.node);
        }
    }

    fn is_leaf(&self, reader: &Member) -> bool {
        matches!(self.stripes, [stripe] if reader.inner != Some(*stripe) && reader.link(*stripe).children.is_empty())
    }

    /// Returns the best source other than the present one.
    fn best(&self, tree: &Tree) -> Option<(Rank, NodeId)> {
        self.best_of(tree, |node, member| self.may_have_bytes(tree, node, member))
    }

    fn best_of(&self, tree: &Tree, is_candidate: impl Fn(NodeId, &Member) -> bool) -> Option<(Rank, NodeId)> {
        let reader = &tree.members[&self.node];
        let mut best: Option<(Rank, NodeId)> = None;
        for (&node, member) in &tree.members {
            let is_present = self.stripes.iter().all(|stripe| reader.link(*stripe).parent() == Some(node));
            if is_present || !is_candidate(node, member) || self.claim.avoids(node) {
                continue;
            }
            let rank = self.rank(tree, reader, node, member);
            if best.is_none_or(|(best, _)| rank < best)
                && !self.stripes.iter().any(|stripe| tree.is_below(node, self.node, *stripe))
                && (self.racks)(node).is_some()
            {
                best = Some((rank, node));
            }
        }
        best
    }

    fn may_have_bytes(&self, tree: &Tree, node: NodeId, member: &Member) -> bool {
        match member.state {
            _ if tree.fetcher == Some(node) => true,
            State::Empty => false,
            State::Holding(since) => {
                self.claim.lacking.len() < MAX_HOLDERS && tree.crowd.outdated_before < Some(since)
            }
            State::Reading(_) => self.is_on_the_way(node, member),
        }
    }

    /// Whether a candidate is downloading the object, and has reached the reader's position or is just short of it.
    fn is_on_the_way(&self, node: NodeId, member: &Member) -> bool {
        let State::Reading(claimed_at) = member.state else { return false };
        // The position of a node that reads several parts at once tells little.
        if self.crowd.contains(&node) {
            return true;
        }
        self.stripes.iter().all(|stripe| {
            let (wanted, has) = (self.claim.stripes[stripe.index()].position, member.link(*stripe).progress);
            let since_claim = (has.throughput as f64 * (self.now - claimed_at).as_secs_f64()) as u64;
            // The position of a stripe grows by two bytes for each byte that arrives.
            let reached = has.position.saturating_add(since_claim.saturating_mul(2));
            member.start <= wanted.saturating_add(SLACK) && wanted <= reached.saturating_add(SLACK)
        })
    }

    fn rank(&self, tree: &Tree, reader: &Member, node: NodeId, member: &Member) -> Rank {
        let (link, load) = (member.link(self.stripes[0]), member.load());
        let is_leaf = self.is_leaf(reader);
        let fit = match self.stripes {
            [stripe]
                if member.is_reading()
                    && !member.reads_origin()
                    && member.inner.is_some_and(|inner| inner != *stripe) =>
            {
                Fit::OtherStripe
            }
            [_] if rivals(member, is_leaf) >= FAIR_LOAD => Fit::Overload,
            _ => Fit::Spare,
        };
        let is_slow = member.is_reading() && self.stripes.iter().any(|stripe| member.link(*stripe).is_slow());
        Rank {
            is_unwell: is_slow || member.suspect_until.is_some_and(|until| self.now < until),
            is_full: load + self.stripes.len() > MAX_LOAD,
            closeness: Reverse(closeness(&reader.rack, &member.rack)),
            fit,
            lacks_span: self.span_fetcher != Some(node),
            was_slow: self.claim.slow.contains(&node),
            misses: member.misses,
            is_origin: self.claim.demand.origin_node == Some(node),
            position: if is_leaf { (load as u32, link.depth) } else { (link.depth, load as u32) },
            given: member.given,
            tie_break: mix(tree.salt, node.get()),
        }
    }
}
